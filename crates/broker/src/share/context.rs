//! The components that share partitions use, and the group configs.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use milena_config::value::Value;
use milena_config::{Overrides, group};
use milena_coordinator::share::DeliveryRules;
use milena_metadata::ConfigResource;
use milena_replica::partition::Isolation;
use milena_runtime::{Env, ThreadPool};

use crate::controller_channel::ControllerChannel;
use crate::coordinators::Coordinators;
use crate::metadata_cache::MetadataCache;

/// The level of `share.version` that has dead-letter queues.
const DEAD_LETTER_VERSION: i16 = 2;
/// The least time between two warnings that clients can cause.
const WARNING_INTERVAL_MS: i64 = 10_000;

/// What all share partitions use.
pub(crate) struct ShareContext {
    pub env: Env,
    pub metadata: Arc<MetadataCache>,
    pub coordinators: Arc<Coordinators>,
    pub channel: Arc<ControllerChannel>,
    pub readers: ThreadPool,
    /// In ticks.
    pub next_warning_ms: AtomicI64,
}

/// The group configs that every request needs.
#[derive(Clone, Copy)]
pub(crate) struct ShareGroupConfig {
    pub rules: DeliveryRules,
    pub isolation: Isolation,
}

impl ShareContext {
    /// The monotonic clock of acquisition locks, in ms.
    pub(super) fn ticks_ms(&self) -> i64 {
        i64::try_from(self.env.monotonic().as_millis()).unwrap_or(i64::MAX)
    }

    /// Limits the rate of warnings that clients can cause.
    pub(super) fn may_warn(&self) -> bool {
        let now_ms = self.ticks_ms();
        let is_due = now_ms >= self.next_warning_ms.load(Ordering::Relaxed);
        if is_due {
            self.next_warning_ms.store(now_ms + WARNING_INTERVAL_MS, Ordering::Relaxed);
        }
        is_due
    }

    /// Returns a function that looks up the effective configs of a group.
    pub(super) fn group_values(&self, id: &str) -> impl Fn(&str) -> Value + use<> {
        let overrides = self.metadata.image().configs().get(&ConfigResource::group(id)).cloned();
        let config = Arc::clone(&self.metadata.config());
        move |name| group::value(&config, overrides.as_deref().unwrap_or(&Overrides::new()), name)
    }

    pub(crate) fn group_config(&self, id: &str) -> ShareGroupConfig {
        let value = self.group_values(id);
        let number = |name| value(name).integer().expect("the key is an INT with a default");
        let is = |name, expected: &str| matches!(value(name), Value::String(text) if text == expected);
        let rules = DeliveryRules {
            delivery_limit: number("share.delivery.count.limit").try_into().unwrap_or(i16::MAX),
            max_in_flight: number("share.partition.max.record.locks"),
            lock_duration_ms: number("share.record.lock.duration.ms").try_into().unwrap_or(i32::MAX),
            may_renew: value("share.renew.acknowledge.enable") == Value::Boolean(true),
            has_dead_letter_queue: !is("errors.deadletterqueue.topic.name", "")
                && self.coordinators.share_version() >= DEAD_LETTER_VERSION,
        };
        let is_committed = is("share.isolation.level", "read_committed");
        ShareGroupConfig { rules, isolation: if is_committed { Isolation::Committed } else { Isolation::Uncommitted } }
    }
}

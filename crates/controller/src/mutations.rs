//! `controller_mutation_rate` (KIP-599): a token bucket over the partitions that a client creates and deletes.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use milena_config::BrokerConfig;
use milena_metadata::{ApiError, Image};
use milena_protocol::{ApiKey, ErrorCode};

use crate::request::Request;

/// Limit on the buckets that are not full, because clients choose their ids. Further clients share one.
const MAX_BUCKETS: usize = 10_000;

/// The buckets by quota account.
#[derive(Default)]
pub(crate) struct MutationBuckets(BTreeMap<u64, Bucket>);

#[derive(Default)]
struct Bucket {
    /// The tokens that were missing at `updated`.
    used: Cell<f64>,
    updated: Duration,
    /// Tokens per second.
    rate: f64,
}

impl Bucket {
    fn used_at(&self, now: Duration) -> f64 {
        (self.used.get() - self.rate * now.saturating_sub(self.updated).as_secs_f64()).max(0.0)
    }
}

/// The quota of one request.
pub(crate) struct MutationQuota<'a> {
    bucket: &'a Bucket,
    capacity: f64,
    /// The client knows THROTTLING_QUOTA_EXCEEDED. The changes of an older one succeed, and it is only throttled.
    is_strict: bool,
    pub(crate) throttle_ms: Cell<i32>,
}

impl MutationBuckets {
    /// The quota that applies to a request.
    pub(crate) fn quota(
        &mut self,
        request: &Request,
        image: &Image,
        config: &BrokerConfig,
        now: Duration,
    ) -> Option<MutationQuota<'_>> {
        let first_strict_version = match request.key {
            ApiKey::CREATE_TOPICS => 6,
            ApiKey::DELETE_TOPICS => 5,
            ApiKey::CREATE_PARTITIONS => 3,
            _ => return None,
        };

        let (user, client_id) = request.sender.client.as_ref()?;
        let quota = image.client_quotas().resolve("controller_mutation_rate", user, client_id)?;

        // A full bucket is the same as a new one, so it need not be kept.
        self.0.retain(|_, bucket| bucket.used_at(now) > 0.0);
        let fits = self.0.len() < MAX_BUCKETS || self.0.contains_key(&quota.account);
        let bucket = self.0.entry(if fits { quota.account } else { 0 }).or_default();
        *bucket = Bucket { used: bucket.used_at(now).into(), updated: now, rate: quota.limit };

        let window = config.controller_quota_window_size() * config.controller_quota_window_num().unsigned_abs();
        let capacity = quota.limit * window.as_secs_f64();
        let is_strict = request.version >= first_strict_version;
        Some(MutationQuota { bucket, capacity, is_strict, throttle_ms: Cell::new(0) })
    }
}

impl MutationQuota<'_> {
    /// Takes a token for each partition of one topic. The topic that overdraws the bucket still passes.
    pub(crate) fn charge(&self, partitions: usize) -> Result<(), ApiError> {
        let used = &self.bucket.used;
        if self.is_strict && used.get() > self.capacity {
            self.throttle();
            return Err(ApiError::described(ErrorCode::THROTTLING_QUOTA_EXCEEDED));
        }

        used.set(used.get() + partitions as f64);
        if !self.is_strict {
            self.throttle();
        }
        Ok(())
    }

    /// Sets the throttle time to the time until the bucket is no longer overdrawn.
    fn throttle(&self) {
        let seconds = (self.bucket.used.get() - self.capacity) / self.bucket.rate;
        self.throttle_ms.set((seconds * 1e3).ceil().max(0.0) as i32);
    }
}

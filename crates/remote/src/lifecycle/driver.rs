//! Runs an engine for each partition that needs one, all on one thread.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use milena_io::Rng;
use milena_metadata::Image;
use milena_protocol::Uuid;
use milena_replica::partition::Partition;
use milena_types::{Condition, LeaderEpoch};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, sleep_until};

use super::Lifecycle;
use super::engine::{Engine, Facts, Job, Lane, Now, Outcome, Role, Timing};
use super::jobs::{Context, Progress, Resources};
use super::survey::Policy;
use crate::catalog::metadata_partition;
use crate::metrics::Status;
use crate::segment::TopicIdPartition;

/// The catalog and the hosted partitions can change without a new image.
const MAX_SCAN_INTERVAL: Duration = Duration::from_secs(1);
/// A burst of images shares one scan.
const MIN_SCAN_INTERVAL: Duration = Duration::from_millis(50);
/// A hung write keeps its log locked, and all partitions share this thread. A step is put off after this wait.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);
const LOCK_RETRY_DELAY: Duration = Duration::from_secs(1);
const SWEEPS_PER_AGE: u32 = 4;
/// The lowest epoch of a quorum that `storage recover-quorum` has rebuilt.
pub(super) const REBUILT_EPOCH: LeaderEpoch = LeaderEpoch(1 << 26);

/// The facts whose change cannot wait for the next round. Reading them takes no log's lock.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Stamp {
    role: Role,
    leader_epoch: Option<LeaderEpoch>,
    is_gated: bool,
    losses: u32,
}

#[derive(Default)]
struct Signal {
    /// `None` once the partition needs no engine.
    stamp: Cell<Option<Stamp>>,
    changed: Notify,
}

#[derive(Clone, Copy)]
pub(super) struct Driver<'a> {
    pub parts: &'a Lifecycle,
    pub resources: &'a Resources,
    /// The topics with tiered replicas or remote segments that an image has had since the start.
    pub seen_topics: &'a RefCell<BTreeSet<Uuid>>,
}

impl<'a> Driver<'a> {
    pub(super) async fn run(self) {
        let mut images = self.parts.images.clone();
        let mut signals = BTreeMap::<TopicIdPartition, Rc<Signal>>::new();
        let mut engines = FuturesUnordered::new();
        loop {
            self.resources.apply_config(self.parts);
            let image = images.borrow_and_update().clone();
            self.parts.metrics.retain_topics(|name| image.topics().get(name).is_some());
            let mut stamps = self.scan(&image);
            for (id, signal) in &signals {
                let stamp = stamps.remove(id);
                if signal.stamp.replace(stamp) != stamp {
                    signal.changed.notify_one();
                }
            }
            for (id, stamp) in stamps {
                let signal = Rc::new(Signal { stamp: Cell::new(Some(stamp)), ..Signal::default() });
                signals.insert(id.clone(), Rc::clone(&signal));
                engines.push(self.run_engine(id, signal));
            }
            let scanned = Instant::now();
            let mut delay = MAX_SCAN_INTERVAL;
            loop {
                tokio::select! {
                    biased;
                    () = sleep_until(scanned + delay) => break,
                    Ok(()) = images.changed() => delay = MIN_SCAN_INTERVAL,
                    Some(id) = engines.next() => drop(signals.remove(&id)),
                }
            }
        }
    }

    /// The partitions that need an engine.
    fn scan(self, image: &Image) -> BTreeMap<TopicIdPartition, Stamp> {
        // A tiered partition is never idle.
        let active = self.parts.replicas.active();
        let tiered = active.iter().filter(|it| it.settings().log.tiering.is_some()).map(|it| TopicIdPartition {
            topic_id: it.topic.id,
            partition: it.index,
            topic: it.topic.name.as_str().into(),
        });
        let ids = tiered.chain(self.parts.catalog.partitions()).collect::<BTreeSet<_>>();
        self.seen_topics.replace_with(|seen| {
            let is_seen = |id: &Uuid| seen.contains(id) || image.topics().get_by_id(*id).is_some();
            ids.iter().map(|id| id.topic_id).filter(is_seen).collect::<BTreeSet<_>>()
        });
        let stamped = |id| {
            let replica = self.replica(&id);
            let replica = replica.as_deref();
            let stamp = Stamp {
                role: Some(self.role(image, &id, replica)).filter(|role| *role != Role::None)?,
                leader_epoch: replica.map(Partition::leader_epoch),
                is_gated: replica.is_some_and(|replica| replica.tiering().awaits_remote_check()),
                losses: self.parts.catalog.losses(&id),
            };
            Some((id, stamp))
        };
        ids.into_iter().filter_map(stamped).collect()
    }

    fn replica(self, id: &TopicIdPartition) -> Option<Arc<Partition>> {
        let topics = self.parts.replicas.topics();
        // Any client may write a record with a wrong name to the metadata topic.
        topics.by_id(id.topic_id).filter(|topic| topic.identity.name == *id.topic)?.partition(id.partition).cloned()
    }

    fn role(self, image: &Image, id: &TopicIdPartition, replica: Option<&Partition>) -> Role {
        // A rebuilt quorum may have lost the creation of a topic, or the setting that tiered it.
        let is_rebuilt = image.provenance().last_contained_epoch >= REBUILT_EPOCH;
        match replica {
            Some(replica) => match Policy::of(id.topic_id, &replica.settings()) {
                Some(policy) => Role::Replica(policy),
                // It has inherited compaction from the broker's defaults, which no validation prevents.
                None if replica.settings().log.tiered => Role::None,
                None if replica.is_leader() && (!is_rebuilt || replica.settings().log.was_tiered) => Role::Disabled,
                None => Role::None,
            },
            None if image.topics().get_by_id(id.topic_id).is_some() => Role::None,
            None if is_rebuilt && !self.seen_topics.borrow().contains(&id.topic_id) => Role::None,
            None => {
                let mut active: Vec<_> =
                    image.cluster().brokers().filter(|it| it.is_active()).map(|it| it.id).collect();
                let first = metadata_partition(id, active.len().max(1));
                active.rotate_left(first as usize);
                Role::Deleted { rank: active.iter().take_while(|id| **id != self.resources.broker).count() as u32 }
            }
        }
    }

    /// Returns once the partition needs no engine and its jobs have ended.
    async fn run_engine(self, id: TopicIdPartition, signal: Rc<Signal>) -> TopicIdPartition {
        let mut engine = Engine::new(self.timing(), self.now());
        let progress = Rc::default();
        let mut running = FuturesUnordered::new();
        loop {
            let now = self.now();
            let mut delay = LOCK_RETRY_DELAY;
            if self.replica(&id).is_none_or(|replica| replica.try_log_for(LOCK_TIMEOUT).is_some()) {
                let (context, jobs) = self.step(&id, &mut engine, now, Rc::clone(&progress));
                for (lane, job) in jobs {
                    let context = context.clone();
                    // The box keeps an idle partition small.
                    running.push(Box::pin(async move { (lane, context.run(job).await) }));
                }
                delay = engine.next_deadline(now) - now.monotonic;
            }
            if signal.stamp.get().is_none() && running.is_empty() {
                self.parts.metrics.set_status(&id, None);
                if let Some(replica) = self.replica(&id) {
                    report_future_timestamp(&replica, None);
                }
                return id;
            }
            let (lane, outcome) = tokio::select! {
                biased;
                Some(ended) = running.next() => ended,
                () = signal.changed.notified() => continue,
                () = sleep(delay) => continue,
            };
            match (engine.finish(self.now(), lane, &outcome), outcome) {
                (0, Outcome::Failed(message)) => tracing::warn!(partition = %id, "{message}"),
                (_, Outcome::Failed(message)) => tracing::debug!(partition = %id, "{message}"),
                (failures @ 1.., Outcome::Done) => tracing::info!(partition = %id, failures, "tiering has resumed"),
                _ => {}
            }
        }
    }

    fn step(
        self,
        id: &TopicIdPartition,
        engine: &mut Engine,
        now: Now,
        progress: Rc<Progress>,
    ) -> (Context<'a>, Vec<(Lane, Job)>) {
        let Self { parts, resources, .. } = self;
        let replica = self.replica(id);
        let role = self.role(&parts.images.borrow(), id, replica.as_deref());
        let log = replica.as_deref().map(|replica| replica.tiering().tiered_log()).unwrap_or_default();
        let segments = parts.catalog.segments(id).ok();
        let losses = parts.catalog.losses(id);
        let effects = engine.step(now, &Facts { role, log: &log, segments: segments.as_deref(), losses });
        if let Some((replica, offset)) = replica.as_ref().zip(effects.highest_remote_offset) {
            replica.tiering().set_highest_remote_offset(&log, offset);
        }
        if let Some(replica) = &replica {
            report_future_timestamp(replica, effects.future_timestamp);
        }
        let computation_ms = (self.now().monotonic - now.monotonic).as_millis() as u64;
        parts.metrics.set_status(id, effects.status.map(|status| Status { computation_ms, ..status }));
        (
            Context { parts, resources, id: id.clone(), role, replica, log: Arc::new(log), losses, progress },
            effects.jobs,
        )
    }

    fn now(self) -> Now {
        let env = self.parts.storage.env();
        Now { monotonic: env.monotonic(), wall_ms: env.now_ms() }
    }

    fn timing(self) -> Timing {
        let config = self.parts.config.load();
        let random = self.parts.storage.env().rng().below(2001) as f64 / 1000.0 - 1.0;
        let interval = config.remote_log_manager_task_interval();
        Timing {
            interval,
            backoff: config.remote_log_manager_task_retry_backoff(),
            max_backoff: config.remote_log_manager_task_retry_backoff_max(),
            jitter: 1.0 + random * config.remote_log_manager_task_retry_jitter(),
            sweep_interval: interval.max(config.milena_remote_sweep_age() / SWEEPS_PER_AGE),
        }
    }
}

/// The condition is not that of local retention, because each tier can wait without the other, and has its own remedy.
fn report_future_timestamp(partition: &Partition, timestamp: Option<i64>) {
    let Some(timestamp) = timestamp else {
        partition.clear_condition(Condition::RemoteFutureTimestamp);
        return;
    };
    if partition.set_condition(Condition::RemoteFutureTimestamp, format!("a record has the timestamp {timestamp}")) {
        tracing::warn!(%partition, timestamp, "old remote segments are kept, because a record has a timestamp in the future");
    }
}

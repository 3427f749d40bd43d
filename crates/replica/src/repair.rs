//! The repair thread: it scrubs the logs, checks the parts where reads have failed, and restores damaged ranges
//! from other replicas.

mod engine;
mod job;
mod scrubber;
mod sources;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use milena_log::LogError;
use milena_metadata::{Image, PartitionId};
use milena_metrics::{Collector, Exposition};
use milena_runtime::{Shutdown, Task};
use tokio::time::{Instant, timeout_at};

use crate::checks::Check;
use crate::partition::Partition;
use crate::replicas::Replicas;
use crate::retention::tiered::drop_local_copy;
use crate::settings::LiveConfig;
use crate::space::Work;
use crate::storage::Storage;
use job::{Histories, Job};
use scrubber::Scrubber;
use sources::Sources;

/// The client id of a repair's Fetch requests. With ClusterAction, it may read any replica up to its log end.
pub const CLIENT_ID: &str = "milena-repair";

/// The backoff grows by this much with each attempt.
const BACKOFF_STEP: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(3);
/// How often the other replicas are asked for records that readers do not wait for.
const SLOW_BACKOFF: Duration = Duration::from_secs(20);
/// A check is not repeated for this long, or for ten times as long as it took.
const RECHECK_DELAY: Duration = Duration::from_secs(2);

/// Why an action has stopped.
#[derive(Debug, thiserror::Error)]
enum ActionError {
    #[error("the repair needs {0} bytes")]
    NoSpace(u64),
    #[error(transparent)]
    Log(#[from] LogError),
}

struct Context {
    storage: Arc<Storage>,
    replicas: Arc<Replicas>,
    config: LiveConfig,
    image: Box<dyn Fn() -> Image + Send + Sync>,
    metrics: Arc<Metrics>,
}

#[derive(Default)]
struct Metrics {
    scrubbed_bytes: AtomicU64,
    passes: AtomicU64,
    fetched_bytes: AtomicU64,
    repairs: AtomicU64,
}

impl Collector for Metrics {
    fn collect(&self, out: &mut Exposition) {
        let mut count = |name, help, value: &AtomicU64| out.counter(name, help).value(value.load(Ordering::Relaxed));
        count("milena_log_scrubber_bytes_total", "Bytes that the scrubber has checked.", &self.scrubbed_bytes);
        count("milena_log_scrubber_passes_total", "Completed passes over the replicated logs.", &self.passes);
        count("milena_log_repair_fetched_bytes_total", "Bytes fetched for repairs.", &self.fetched_bytes);
        count("milena_log_repairs_total", "Ranges restored from other replicas.", &self.repairs);
    }
}

/// Starts the thread. `image` returns the current metadata.
///
/// # Errors
/// When no thread can be started.
pub fn start(
    storage: &Arc<Storage>,
    replicas: &Arc<Replicas>,
    config: &LiveConfig,
    image: Box<dyn Fn() -> Image + Send + Sync>,
) -> std::io::Result<Task> {
    let context = Context {
        storage: Arc::clone(storage),
        replicas: Arc::clone(replicas),
        config: Arc::clone(config),
        image,
        metrics: Arc::default(),
    };
    storage.env().metrics().register(Arc::clone(&context.metrics));

    storage.env().spawn_networked("repair", |shutdown| async move {
        let mut scrubber = Scrubber::new(&context);
        let mut queue =
            Queue { context: &context, shutdown: &shutdown, retries: BTreeMap::new(), checked: BTreeMap::new() };
        shutdown.unless_requested(async { tokio::join!(biased; queue.run(), scrubber.run()) }).await;
        scrubber.save_place();
    })
}

impl Context {
    fn partition(&self, (topic_id, index): PartitionId) -> Option<Arc<Partition>> {
        let partition = Arc::clone(self.replicas.topics().by_id(topic_id)?.partition(index)?);
        (!partition.is_retired() && !partition.directory().is_offline()).then_some(partition)
    }
}

/// The next attempt at a damaged partition.
struct Retry {
    due: Instant,
    /// Consecutive attempts without progress. They decide only the backoff.
    failures: u32,
    histories: Histories,
}

/// The partitions that wait for a check or a repair.
struct Queue<'q> {
    context: &'q Context,
    shutdown: &'q Shutdown,
    retries: BTreeMap<PartitionId, Retry>,
    /// The recent checks, each with the time until which it is not repeated.
    checked: BTreeMap<(PartitionId, Check), Instant>,
}

impl Queue<'_> {
    async fn run(&mut self) {
        let checks = self.context.storage.checks();
        loop {
            self.checked.retain(|_, until| *until > Instant::now());
            for (id, check) in checks.take() {
                let Some(partition) = self.context.partition(id) else { continue };
                if let Some(check) = check {
                    self.check(&partition, check);
                }

                // New damage ends a slow backoff, but not the backoff after a failed attempt.
                let retry =
                    self.retries.entry(id).or_insert(Retry { due: Instant::now(), failures: 0, histories: Vec::new() });
                if partition.repair().awaits_repair() && retry.failures == 0 {
                    retry.due = Instant::now();
                }
            }

            self.repair_due().await;

            // The scrubber and the shutdown share this task, and get their turn here.
            tokio::time::sleep(Duration::from_millis(10)).await;
            match self.retries.values().map(|retry| retry.due).min() {
                Some(due) => _ = timeout_at(due, checks.added.notified()).await,
                None => checks.added.notified().await,
            }
        }
    }

    fn check(&mut self, partition: &Arc<Partition>, check: Check) {
        if self.checked.contains_key(&(partition.id(), check)) {
            return;
        }

        let started = Instant::now();
        let (offset, max_bytes) = match check {
            Check::Segment(offset) => (offset, u64::MAX),
            Check::Read(offset, bytes) => (offset, bytes),
        };
        if !partition.repair().has_peers() {
            // With replication factor 1 there is no replica to fetch from, but tiered storage may have the segment.
            drop_local_copy(partition, &self.context.storage, offset + 1);
        }
        partition.repair().scrub_segment(offset, max_bytes, || self.shutdown.is_requested());

        self.checked.insert((partition.id(), check), Instant::now() + RECHECK_DELAY.max(started.elapsed() * 10));
    }

    async fn repair_due(&mut self) {
        let mut sources = Sources::new(self.context);
        let due = Vec::from_iter(self.retries.extract_if(.., |_, retry| retry.due <= Instant::now()));
        for (id, Retry { failures, mut histories, .. }) in due {
            let Some(partition) = self.context.partition(id) else { continue };
            let job = Job {
                context: self.context,
                shutdown: self.shutdown,
                partition: &partition,
                is_retry: failures > 0,
                space: RefCell::default(),
            };
            let has_progressed = job.run(&mut sources, &mut histories).await;

            if histories.iter().all(|(_, it)| it.needed_bytes.is_none()) {
                partition.space().end_wait(Work::Repair);
            }
            if has_progressed {
                histories.clear();
            }

            // Negative rounds take the same time on every replica, however long an outage before them was.
            let negative_rounds = histories.iter().map(|(_, it)| it.negative_rounds).filter(|rounds| *rounds > 0).min();
            let steps = negative_rounds.unwrap_or(failures + 1);
            let awaits_repair = partition.repair().awaits_repair();
            let (backoff, failures) = if has_progressed {
                (Duration::ZERO, 0)
            } else if awaits_repair {
                (MAX_BACKOFF.min(BACKOFF_STEP * steps), failures + 1)
            } else if partition.log().damage().next().is_some() {
                (SLOW_BACKOFF, 0)
            } else {
                continue;
            };
            self.retries.insert(id, Retry { due: Instant::now() + backoff, failures, histories });
        }
    }
}

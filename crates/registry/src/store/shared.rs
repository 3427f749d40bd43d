//! The data that the callers, the follower and the writer share.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use milena_metrics::{Collector, Counter, Exposition};
use milena_peers::topic_client::EndOffset;
use milena_rpc::RpcError;
use milena_runtime::{Env, ThreadPool};
use milena_types::BrokerId;
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, SetOnce};

use super::error::StoreError;
use super::limits::Limits;
use super::replay::Replay;
use crate::topic::SchemasTopic;

const MAX_BACKOFF: Duration = Duration::from_millis(200);

pub(super) struct Shared {
    pub env: Env,
    pub node_id: BrokerId,
    pub limits: Limits,
    pub topic: SetOnce<SchemasTopic>,
    pool: OnceLock<ThreadPool>,
    pub replay: Arc<RwLock<Replay>>,
    pub progress: Mutex<Progress>,
    pub round_requested: Notify,
    pub round_completed: Notify,
    pub is_served: AtomicBool,
    is_used: AtomicBool,
    /// Whether the registry has had schemas and a request, or the topic records of Milena's.
    pub has_claimed_topic: AtomicBool,
    pub writes: Counter,
    pub conflicts: Counter,
}

/// In each round, the follower finds the end of the log and reads up to it. All waiting requests share the next round.
#[derive(Default)]
pub(super) struct Progress {
    pub started_round: u64,
    pub completed_round: u64,
    /// The end that the last completed round has found.
    pub end: Option<EndOffset>,
    /// The error of the last round.
    pub read_error: Option<RpcError>,
    /// The error of the last attempt to write.
    pub write_error: Option<RpcError>,
    is_stopped: bool,
}

impl Shared {
    pub(super) fn new(env: &Env, node_id: BrokerId) -> Self {
        Self {
            env: env.clone(),
            node_id,
            limits: Limits::new(env),
            topic: SetOnce::new(),
            pool: OnceLock::new(),
            replay: Arc::default(),
            progress: Mutex::default(),
            round_requested: Notify::new(),
            round_completed: Notify::new(),
            is_served: AtomicBool::new(false),
            is_used: AtomicBool::new(false),
            has_claimed_topic: AtomicBool::new(false),
            writes: Counter::default(),
            conflicts: Counter::default(),
        }
    }

    /// Has one thread, the only one that changes `replay` or locks it for long.
    pub(super) fn pool(&self) -> &ThreadPool {
        self.pool.get_or_init(|| self.env.pool("registry-state", 1))
    }

    pub(super) fn is_current(&self) -> bool {
        let end = self.topic.get().and_then(|topic| topic.local_end());
        end.is_some() && end == self.end()
    }

    pub(super) fn end(&self) -> Option<EndOffset> {
        self.progress.lock().end
    }

    /// Waits for a round that starts after this call.
    pub(super) async fn sync(&self) -> Result<(), StoreError> {
        let earlier = self.progress.lock().started_round;
        self.round_requested.notify_one();
        loop {
            let completed = self.round_completed.notified();
            match &*self.progress.lock() {
                progress if progress.completed_round > earlier => return Ok(()),
                progress if progress.is_stopped => return Err(StoreError::Aborted),
                _ => {}
            }
            completed.await;
        }
    }

    /// The likely cause of a timeout.
    pub(super) fn delay(&self) -> String {
        let is_loaded = self.replay.read().is_loaded;
        let progress = self.progress.lock();
        match progress.read_error.as_ref().or(progress.write_error.as_ref()) {
            Some(error) => error.to_string(),
            None if is_loaded => "the registry is busy, or a node does not respond".to_owned(),
            None => "the topic is still loading".to_owned(),
        }
    }

    pub(super) fn note_use(&self) {
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
            self.protect_topic();
        }
    }

    pub(super) fn protect_topic(&self) {
        if self.is_served.load(Ordering::Relaxed) {
            let replay = self.replay.read();
            let is_used = self.is_used.load(Ordering::Relaxed) || replay.sequence.is_some();
            self.has_claimed_topic.fetch_or(is_used && replay.is_registry_topic(), Ordering::Relaxed);
        }
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.progress.lock().is_stopped
    }

    pub(super) fn stop(&self) {
        self.progress.lock().is_stopped = true;
        self.round_completed.notify_waiters();
        self.pool.get().into_iter().for_each(ThreadPool::stop);
    }
}

impl Collector for Shared {
    fn collect(&self, out: &mut Exposition) {
        let is_failing = match &*self.progress.lock() {
            progress if progress.started_round == 0 => return,
            progress => progress.read_error.is_some(),
        };
        let replay = self.replay.read();
        out.gauge("milena_registry_up", "1 if the schema registry has loaded _schemas and can read it.")
            .value(u8::from(replay.is_loaded && !replay.is_incomplete && !is_failing));
        out.gauge("milena_registry_offset", "The next offset of _schemas to replay.").value(replay.position.offset);
        out.gauge("milena_registry_subjects", "Subjects, including soft-deleted ones.")
            .value(replay.state.subject_count());
        out.gauge("milena_registry_schemas", "Schema ids in all contexts.").value(replay.state.schema_count());
        out.gauge("milena_registry_skipped_records", "Records of _schemas that cannot be applied.")
            .value(replay.skipped_records);
        out.counter("milena_registry_writes_total", "Writes of this node to _schemas.").value(self.writes.get());
        out.counter(
            "milena_registry_write_conflicts_total",
            "Writes that were decided again, because another came first.",
        )
        .value(self.conflicts.get());
    }
}

/// Sleeps for a time that doubles with each consecutive failure.
pub(super) async fn back_off(failures: u32) {
    tokio::time::sleep(Duration::from_millis(2_u64.saturating_pow(failures)).min(MAX_BACKOFF)).await;
}

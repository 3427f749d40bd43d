//! Replays the topic: whenever a request needs a current state, and at an interval for validation.

use std::sync::Arc;
use std::time::Duration;

use milena_peers::topic_client::EndOffset;
use milena_protocol::ErrorCode;
use milena_rpc::RpcError;
use parking_lot::RwLock;
use tokio::time::{sleep, timeout};

use super::replay::{Position, Replay};
use super::shared::{Shared, back_off};
use crate::topic::SchemasTopic;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Limit on finding the end. The next round may know another leader or ISR.
const END_TIMEOUT: Duration = Duration::from_secs(3);
/// The failed rounds before a warning. They take at least 10 s, which is longer than an election.
const FAILURES_TO_WARN: u32 = 60;
const OUT_OF_RANGE: ErrorCode = ErrorCode::OFFSET_OUT_OF_RANGE;

struct Follower<'a> {
    shared: &'a Shared,
    topic: &'a SchemasTopic,
    /// The replay that is extended: the served one, or one that replaces it when it reaches the end.
    replay: Arc<RwLock<Replay>>,
}

/// Runs rounds for ever.
pub(super) async fn run(shared: &Shared, topic: &SchemasTopic) {
    let mut follower = Follower { shared, topic, replay: Arc::default() };
    loop {
        let poll = async { if shared.end().is_some() { sleep(POLL_INTERVAL).await } else { topic.created().await } };
        tokio::select! {
            biased;
            () = shared.round_requested.notified() => {}
            () = poll => {}
        }
        let mut failures = 0;
        while let Err(error) = follower.round().await {
            failures += 1;
            if failures == FAILURES_TO_WARN {
                tracing::warn!(%error, "the schema registry cannot read _schemas; this will be retried");
            }
            shared.progress.lock().read_error = Some(error);
            back_off(failures).await;
        }
        if failures >= FAILURES_TO_WARN {
            tracing::info!("the schema registry can read _schemas again");
        }
    }
}

impl Follower<'_> {
    async fn round(&mut self) -> Result<(), RpcError> {
        let shared = self.shared;
        shared.progress.lock().started_round += 1;
        let end = timeout(END_TIMEOUT, self.topic.end()).await.map_err(|_| ErrorCode::REQUEST_TIMED_OUT)??;
        if end != shared.end() || !self.is_served() {
            self.catch_up(end).await?;
        }
        let mut progress = shared.progress.lock();
        progress.completed_round = progress.started_round;
        progress.end = end;
        progress.read_error = None;
        drop(progress);
        shared.round_completed.notify_waiters();
        Ok(())
    }

    fn is_served(&self) -> bool {
        Arc::ptr_eq(&self.replay, &self.shared.replay)
    }

    fn position(&self) -> Position {
        self.replay.read().position
    }

    async fn catch_up(&mut self, end: Option<EndOffset>) -> Result<(), RpcError> {
        match end {
            Some(end) => self.read_to(end).await.inspect_err(|error| {
                if matches!(error, RpcError::Code(OUT_OF_RANGE)) {
                    tracing::info!("_schemas was truncated or compacted ahead of the registry, which loads it again");
                    self.replay = Arc::default();
                }
            })?,
            None => self.replay = Arc::default(),
        }
        if !self.is_served() {
            self.publish().await;
        }
        self.shared.protect_topic();
        Ok(())
    }

    /// Reads at least once, so that a new leader compares its log with the position.
    async fn read_to(&mut self, end: EndOffset) -> Result<(), RpcError> {
        if self.position().topic_id != end.topic_id {
            let offset = self.topic.log.start(end).await?;
            self.replay = Arc::default();
            self.replay.write().position = Position { topic_id: end.topic_id, offset, last_epoch: None };
        }
        loop {
            let Position { offset, last_epoch, .. } = self.position();
            let bytes = self.topic.log.read(end, offset, last_epoch).await?;
            let replay = Arc::clone(&self.replay);
            let own_id = self.shared.node_id;
            let now = self.shared.env.monotonic();
            let limits = self.shared.limits.clone();
            if self.shared.pool().call(move || Replay::extend(&replay, &bytes, own_id, now, &limits)).await
                != Some(true)
            {
                return Err(OUT_OF_RANGE.into());
            }
            if self.position().offset >= end.offset {
                return Ok(());
            }
        }
    }

    /// Replaces the served replay. The old one is freed outside its lock.
    async fn publish(&mut self) {
        let served = Arc::clone(&self.shared.replay);
        let loaded = std::mem::replace(&mut self.replay, Arc::clone(&served));
        let swap = move || {
            let mut loaded = loaded.write();
            loaded.is_loaded = true;
            loaded.revision = served.read().revision + 1;
            loaded.own_write = None;
            std::mem::swap(&mut *served.write(), &mut *loaded);
        };
        self.shared.pool().call(swap).await;
    }
}

//! Decides and appends this node's writes, one at a time. Only the replay shows a write's outcome, so a lost response, a
//! repeated append and an abandoned request need no handling of their own.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use milena_config::mirror::{self, TopicMirror};
use milena_io::Rng;
use milena_protocol::ErrorCode;
use milena_rpc::RpcError;
use milena_types::BrokerId;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::batch::{self, Marker, Sequence};
use super::error::StoreError;
use super::shared::{Shared, back_off};
use crate::record::Record;
use crate::state::{Changes, Failover, State};
use crate::topic::SchemasTopic;

/// After this many conflicts in a row, the node claims the next turn.
const CONFLICTS_TO_CLAIM: u32 = 3;
/// A claim lasts for two attempts, and this much longer.
const CLAIM_MARGIN: Duration = Duration::from_millis(100);
const CLAIM_POLL_INTERVAL: Duration = Duration::from_millis(2);
/// If the leader drops this many appends while the log stands still, the batch with its sequence has been removed.
const DROPS_TO_FENCE: i16 = 10;
/// The node in the marker of a fence, which must not hide this node's last write.
const NO_NODE: BrokerId = BrokerId(-1);
const LASTING_ERRORS: [ErrorCode; 6] = [
    ErrorCode::GROUP_AUTHORIZATION_FAILED,
    ErrorCode::INVALID_CONFIG,
    ErrorCode::INVALID_RECORD,
    ErrorCode::INVALID_TIMESTAMP,
    ErrorCode::POLICY_VIOLATION,
    ErrorCode::TOPIC_AUTHORIZATION_FAILED,
];

pub(super) type Decide = Arc<dyn Fn(&State) -> Vec<Record> + Send + Sync>;

pub(super) struct Write {
    pub decide: Decide,
    pub response: oneshot::Sender<Result<(), StoreError>>,
}

pub(super) struct Writer {
    pub shared: Arc<Shared>,
    pub queue: mpsc::Receiver<Write>,
    pub confluent_group: String,
}

/// A batch, and the revision of the state that it was decided on.
struct Decision {
    batch: Vec<u8>,
    nonce: u64,
    revision: u64,
    sequence: Sequence,
}

impl Writer {
    pub(super) async fn run(mut self, topic: &SchemasTopic) {
        let mut failover = None;
        loop {
            let next = tokio::select! {
                biased;
                next = self.queue.recv() => next,
                () = topic.failover_changed(failover) => {
                    failover = topic.failover();
                    self.record_failover(topic, failover).await;
                    continue;
                }
            };
            let Some(Write { decide, mut response }) = next else { return };
            tokio::select! {
                biased;
                () = response.closed() => {}
                outcome = self.write(topic, &decide) => drop(response.send(outcome)),
            }
        }
    }

    /// Skips ids without waiting for a write, so that they stay skipped if the topic is mirrored back first.
    async fn record_failover(&self, topic: &SchemasTopic, failover: Option<Failover>) {
        let shared = &*self.shared;
        let is_needed = failover.is_some() && shared.is_served.load(Ordering::Relaxed);
        if !is_needed || shared.sync().await.is_err() || shared.replay.read().is_foreign() {
            return;
        }
        if let Err(error) = self.write(topic, &skip_ids(failover)).await {
            tracing::warn!(%error, "the schema registry skips ids for the forced promotion only before its next write");
        }
    }

    async fn write(&self, topic: &SchemasTopic, decide: &Decide) -> Result<(), StoreError> {
        let shared = &*self.shared;
        let mut conflicts = 0;
        loop {
            // A copied record has no sequence that would void a decision, so the state must be read after the promotion.
            let mirror = topic.mirror();
            self.await_turn().await?;
            if topic.mirror() != mirror {
                continue;
            }
            let started = Instant::now();
            let Some(decision) = self.decide(Arc::clone(decide)).await? else { return Ok(()) };
            check_writable(mirror.as_ref())?;
            let skip = match topic.failover() {
                None => None,
                failover => self.decide(skip_ids(failover)).await?,
            };
            let has_topic = shared.end().is_some();
            self.prepare(topic).await?;
            if !has_topic {
                continue;
            }
            if let Some(skip) = skip {
                self.commit(topic, &skip, mirror.as_ref()).await?;
                continue;
            }
            if self.commit(topic, &decision, mirror.as_ref()).await? {
                shared.writes.add(1);
                return Ok(());
            }
            shared.conflicts.add(1);
            conflicts += 1;
            if conflicts % CONFLICTS_TO_CLAIM == 0 {
                let claim = Marker::Claim { node: shared.node_id, duration: started.elapsed() * 2 + CLAIM_MARGIN };
                self.append(topic, &batch::build(&[], claim, None, shared.env.now_ms(), &shared.limits)?).await?;
            }
        }
    }

    /// Returns with a current state.
    async fn await_turn(&self) -> Result<(), StoreError> {
        let shared = &*self.shared;
        loop {
            shared.sync().await?;
            if shared.replay.read().claimant(shared.env.monotonic()).is_none_or(|node| node == shared.node_id) {
                return Ok(());
            }
            sleep(CLAIM_POLL_INTERVAL).await;
        }
    }

    /// `None` if there is nothing to write.
    async fn decide(&self, decide: Decide) -> Result<Option<Decision>, StoreError> {
        let shared = Arc::clone(&self.shared);
        let job = move || {
            let replay = shared.replay.read();
            let records = decide(&replay.state);
            if records.is_empty() {
                return Ok(None);
            }
            if replay.is_incomplete {
                return Err(StoreError::Incomplete);
            }

            let nonce = shared.env.rng().next_u64();
            let sequence = replay.sequence.unwrap_or_default();
            let marker = Marker::Write { node: shared.node_id, nonce };
            let batch = batch::build(&records, marker, Some(sequence), shared.env.now_ms(), &shared.limits)?;
            Ok(Some(Decision { batch, nonce, revision: replay.revision, sequence }))
        };
        self.shared.pool().call(job).await.ok_or(StoreError::Aborted)?
    }

    /// Checks that neither an application nor Confluent's registry owns the topic, and then makes it fit for a write.
    async fn prepare(&self, topic: &SchemasTopic) -> Result<(), StoreError> {
        if self.shared.replay.read().is_foreign() && !topic.log.is_compacted() {
            return Err(StoreError::ForeignTopic);
        }
        let group = &self.confluent_group;
        let mut failures = 0;
        loop {
            let has_members = if group.is_empty() { Ok(false) } else { topic.has_members(group).await };
            let result = match has_members {
                Ok(true) => return Err(StoreError::ConfluentRunning(group.clone())),
                Ok(false) => topic.prepare().await.map_err(RpcError::Code),
                Err(error) => Err(error),
            };
            if self.has_succeeded(result)? {
                return Ok(());
            }
            failures += 1;
            back_off(failures).await;
        }
    }

    /// Appends the batch until the state changes. Returns whether the batch was the first change.
    async fn commit(
        &self,
        topic: &SchemasTopic,
        decision: &Decision,
        mirror: Option<&TopicMirror>,
    ) -> Result<bool, StoreError> {
        let shared = &*self.shared;
        let is_open = || shared.replay.read().revision == decision.revision;
        let mut drops = 0_i16;
        let mut attempts = 0;
        let origin = mirror.and_then(|it| it.origin.as_ref());
        while is_open() {
            if topic.mirror().and_then(|it| it.origin).as_ref() != origin {
                // The topic has become a mirror, in a leader epoch that ends the earlier attempts.
                shared.sync().await?;
                break;
            }
            let has_response = if drops < DROPS_TO_FENCE {
                self.append(topic, &decision.batch).await?
            } else {
                self.fence(topic, decision.sequence.epoch.saturating_add(drops - DROPS_TO_FENCE + 1)).await?
            };
            shared.sync().await?;
            if is_open() {
                drops = drops.saturating_add(has_response.into());
                attempts += 1;
                back_off(attempts).await;
            }
        }
        Ok(shared.replay.read().own_write == Some((decision.nonce, decision.revision)))
    }

    /// Starts the sequences again in a new producer epoch. That append has no condition, so it carries no decision.
    async fn fence(&self, topic: &SchemasTopic, epoch: i16) -> Result<bool, StoreError> {
        let marker = Marker::Write { node: NO_NODE, nonce: 0 };
        let batch = batch::build(
            &[],
            marker,
            Some(Sequence { epoch, base: 0 }),
            self.shared.env.now_ms(),
            &self.shared.limits,
        )?;
        self.append(topic, &batch).await
    }

    /// Returns whether the leader has either written or dropped the batch.
    async fn append(&self, topic: &SchemasTopic, batch: &[u8]) -> Result<bool, StoreError> {
        let Some(end) = self.shared.end() else { return Ok(false) };
        self.has_succeeded(topic.log.append(end, batch).await)
    }

    /// Fails for an error that a retry does not end.
    fn has_succeeded(&self, result: Result<(), RpcError>) -> Result<bool, StoreError> {
        match result {
            Err(RpcError::Code(ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE)) => {
                Err(StoreError::TooLarge)
            }
            Err(RpcError::Code(ErrorCode::INVALID_PARTITIONS)) => Err(StoreError::SeveralPartitions),
            Err(RpcError::Code(code)) if LASTING_ERRORS.contains(&code) => Err(StoreError::Rejected(code)),
            result => {
                let is_ok = result.is_ok();
                self.shared.progress.lock().write_error = result.err();
                Ok(is_ok)
            }
        }
    }
}

fn check_writable(mirror: Option<&TopicMirror>) -> Result<(), StoreError> {
    match mirror.map(|it| it.state) {
        None | Some(mirror::State::Promoted) => Ok(()),
        Some(mirror::State::Frozen) => Err(StoreError::Frozen),
        Some(_) => Err(StoreError::Mirrored),
    }
}

fn skip_ids(failover: Option<Failover>) -> Decide {
    Arc::new(move |state| failover.map(|it| Changes::new(state).skip_ids(it)).unwrap_or_default())
}

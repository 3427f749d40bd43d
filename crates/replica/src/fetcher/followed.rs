//! The partitions of one fetcher. Nothing here takes time in proportion to the number of idle partitions.
//!
//! | state | meaning |
//! |---|---|
//! | delayed | The partition is new, has failed or is throttled. It joins the session when its delay ends. |
//! | probing | It is in the session, but fetches a record that it has, to compare the two logs (`fork.rs`). |
//! | fetching | It is in the session, at its log end offset. |
//! | unscheduled | It is outside the session until its state has arrived from tiered storage. |
//!
//! # Example
//!
//! 1. A replica in the ISR, whose log ends at offset 105, is assigned. Its delay is zero, so it fetches from 105.
//! 2. The leader has not applied its election yet, and returns UNKNOWN_LEADER_EPOCH. The partition is delayed for
//!    5 ms, while the others go on.
//! 3. The next response says that the epoch of the replica's last record ends at 103. The [`Round`] collects that
//!    truncation. Once the fetcher has applied it, the partition resumes from 103.
//! 4. The leader returns the records 103 to 109. They are appended, and the next request fetches from 110.

mod probes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use milena_log::{EpochEnd, FetchedBatches, LogError};
use milena_protocol::messages::fetch_response::PartitionData;
use milena_protocol::{ErrorCode, Records};
use milena_types::{BrokerId, LeaderEpoch, Offset};
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use super::continuity::{Continuity, Verdict};
use super::inbox::Assignment;
use super::session::{FetchSession, PartitionId};
use super::settings::Failures;
use super::space::SpaceCheck;
use crate::partition::follower::{FetchPosition, Fetched, FollowerError, Truncation};
use crate::partition::{CompactionReport, Partition};
use crate::space::NoSpace;
use crate::storage::TruncationRequest;
use probes::Probes;

/// How long a throttled partition stays out of the session before the quota is checked again.
const THROTTLE_DELAY: Duration = Duration::from_millis(100);

/// Why a partition makes no progress.
#[derive(Debug, thiserror::Error)]
pub(super) enum PartitionError {
    #[error("the leader returns {0}")]
    Leader(ErrorCode),
    #[error("the leader's response has no complete batch of its epoch or an earlier one")]
    NoBatch,
    #[error("the leader's batches skip offsets or return to an earlier leader epoch")]
    Discontinuous,
    #[error("the state of its remote segments can't be read: {0}")]
    RemoteTier(Box<dyn std::error::Error + Send + Sync>),
    #[error(transparent)]
    NoSpace(#[from] NoSpace),
    #[error(transparent)]
    Follower(#[from] FollowerError),
}

impl PartitionError {
    /// Whether the error is expected while brokers apply a metadata change at different times.
    fn is_transient(&self) -> bool {
        const TRANSIENT: [ErrorCode; 7] = [
            ErrorCode::UNKNOWN_LEADER_EPOCH,
            ErrorCode::FENCED_LEADER_EPOCH,
            ErrorCode::NOT_LEADER_OR_FOLLOWER,
            ErrorCode::UNKNOWN_TOPIC_ID,
            ErrorCode::INCONSISTENT_TOPIC_ID,
            ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            ErrorCode::OFFSET_OUT_OF_RANGE,
        ];
        match self {
            Self::Leader(code) => TRANSIENT.contains(code),
            Self::NoBatch | Self::Follower(FollowerError::Superseded) => true,
            // The partition's previous fetcher may be between a truncation and its checkpoints.
            Self::Follower(FollowerError::Log(LogError::StaleCheckpoint { .. })) => true,
            // This broker may learn of a remote segment later than the leader.
            Self::RemoteTier(_) => true,
            Self::Discontinuous | Self::NoSpace(_) | Self::Follower(_) => false,
        }
    }
}

/// The work that is left when the records of a response are appended.
#[derive(Default)]
pub(super) struct Round {
    /// The partitions to fsync before the next request.
    pub flushing: Vec<(Arc<Partition>, LeaderEpoch)>,
    /// The partitions whose fetch offset is outside of the leader's log.
    pub out_of_range: Vec<(Arc<Partition>, FetchPosition)>,
    /// The partitions whose fetch offset the leader has only in tiered storage.
    pub moved: Vec<(Arc<Partition>, FetchPosition)>,
    /// The partitions whose leader is to be asked for its compaction.
    pub compacted: Vec<(Arc<Partition>, FetchPosition)>,
    pub truncations: Vec<TruncationRequest>,
    /// The bytes that count towards `follower.replication.throttled.rate`.
    pub throttled_bytes: u64,
    /// Whether the response had a complete batch so far.
    pub has_appended: bool,
    /// Whether the response has left a partition below the leader's high watermark.
    pub is_behind: bool,
}

struct Followed {
    partition: Arc<Partition>,
    leader_epoch: LeaderEpoch,
    /// Whether the log reaches the leader's high watermark. Such a replica is never throttled.
    is_in_sync: bool,
    /// Whether the leader has accepted a position, so that the log is a prefix of the leader's.
    is_matched: bool,
    continuity: Continuity,
    space: SpaceCheck,
    failures: Failures,
    delayed_until: Option<Instant>,
}

pub(super) struct FollowedPartitions {
    pub session: FetchSession,
    node_id: BrokerId,
    leader: BrokerId,
    max_backoff: Duration,
    partitions: FxHashMap<PartitionId, Followed>,
    delayed: BTreeSet<(Instant, PartitionId)>,
    /// The partitions that leave the session when the quota is exceeded.
    throttled: BTreeSet<PartitionId>,
    /// The partitions whose records are being compared with the leader's.
    probes: BTreeMap<PartitionId, Probes>,
}

impl FollowedPartitions {
    pub(super) fn new(node_id: BrokerId, leader: BrokerId, max_backoff: Duration) -> Self {
        Self {
            session: FetchSession::default(),
            node_id,
            leader,
            max_backoff,
            partitions: FxHashMap::default(),
            delayed: BTreeSet::new(),
            throttled: BTreeSet::new(),
            probes: BTreeMap::new(),
        }
    }

    /// Adds, replaces or removes a partition. A new one joins the session with the next [`resume_due`](Self::resume_due).
    pub(super) fn assign(&mut self, id: PartitionId, assignment: Option<Assignment>) {
        self.unschedule(id);
        self.probes.remove(&id);
        let Some(Assignment { partition, leader_epoch, is_in_isr, is_new }) = assignment else {
            self.partitions.remove(&id);
            return;
        };

        // Unless another broker may have led in between, the log is still a copy of this leader's.
        let is_continued =
            |it: &Followed| Arc::ptr_eq(&it.partition, &partition) && leader_epoch <= it.leader_epoch.next();
        let mut continuity = Continuity::default();
        continuity.leader = self.partitions.remove(&id).filter(is_continued).and_then(|it| it.continuity.leader);

        let followed = Followed {
            space: SpaceCheck::new(&partition, is_new),
            partition,
            leader_epoch,
            is_in_sync: is_in_isr,
            is_matched: false,
            continuity,
            failures: Failures::default(),
            delayed_until: None,
        };
        self.partitions.insert(id, followed);
        self.delay(id, Duration::ZERO);
    }

    /// Takes a partition out of the session until it is resumed, fails or is assigned again.
    pub(super) fn unschedule(&mut self, id: PartitionId) {
        self.session.remove(id);
        self.throttled.remove(&id);
        self.end_delay(id);
    }

    fn end_delay(&mut self, id: PartitionId) {
        if let Some(until) = self.partitions.get_mut(&id).and_then(|followed| followed.delayed_until.take()) {
            self.delayed.remove(&(until, id));
        }
    }

    fn delay(&mut self, id: PartitionId, delay: Duration) {
        self.unschedule(id);
        let until = Instant::now() + delay;
        self.followed(id).delayed_until = Some(until);
        self.delayed.insert((until, id));
    }

    fn followed(&mut self, id: PartitionId) -> &mut Followed {
        self.partitions.get_mut(&id).expect("partitions are removed only between rounds, and unscheduled first")
    }

    /// When the next delay ends.
    pub(super) fn next_due(&self) -> Option<Instant> {
        self.delayed.first().map(|(until, _)| *until)
    }

    /// Returns the partitions whose delay has ended to the session. Some may need a truncation or an fsync first.
    pub(super) fn resume_due(&mut self, round: &mut Round) {
        while let Some(&(_, id)) = self.delayed.first().filter(|(until, _)| *until <= Instant::now())
            && !self.session.postpones(id)
        {
            let Some(from) = self.resume(id) else { continue };

            // The leader finds a divergence by the last fetched epoch. A log without one is safe only up to its
            // high watermark.
            let Followed { partition, is_matched, .. } = self.followed(id);
            let may_diverge = !*is_matched && from.last_epoch.is_none() && partition.high_watermark() < from.offset;
            if may_diverge {
                let truncation = Truncation::HighWatermark;
                round.truncations.push(TruncationRequest { partition: Arc::clone(partition), from, truncation });
            }
            if partition.settings().log.is_durable {
                round.flushing.push((Arc::clone(partition), from.leader_epoch));
            }
        }
    }

    /// Puts a partition in the session, and returns its log end. Returns `None` if it fails and is delayed instead.
    pub(super) fn resume(&mut self, id: PartitionId) -> Option<FetchPosition> {
        let node_id = self.node_id;
        if let Err(error) = self.followed(id).space.before_fetch() {
            self.fail(id, &error.into());
            return None;
        }

        let followed = self.followed(id);
        let is_throttled = !followed.is_in_sync && is_throttled(&followed.partition, node_id);
        let position = match followed.partition.follower().fetch_position(followed.leader_epoch) {
            Ok(position) => position,
            Err(error) => {
                self.fail(id, &error.into());
                return None;
            }
        };

        self.end_delay(id);
        let requested = self.probe_or_end(id, position);
        self.session.set(id, requested);
        self.set_throttled(id, is_throttled);
        Some(position)
    }

    fn set_throttled(&mut self, id: PartitionId, is_throttled: bool) {
        if is_throttled && !self.partitions[&id].partition.is_throttle_suspended() {
            self.throttled.insert(id);
        } else {
            self.throttled.remove(&id);
        }
    }

    /// Takes the throttled partitions out of the session if the quota `is_exceeded`.
    pub(super) fn throttle(&mut self, is_exceeded: impl FnOnce() -> bool) {
        if !self.throttled.is_empty() && is_exceeded() {
            for id in std::mem::take(&mut self.throttled) {
                self.delay(id, THROTTLE_DELAY);
            }
        }
    }

    /// Takes a partition out of the session for a backoff.
    pub(super) fn fail(&mut self, id: PartitionId, error: &PartitionError) {
        let Self { leader, max_backoff, .. } = *self;
        let Followed { partition, failures, .. } = self.followed(id);
        let (backoff, should_log) = failures.add(error.is_transient(), max_backoff);
        if should_log {
            tracing::warn!(%partition, %leader, %error, "a partition can't be replicated; it will be retried");
        }
        self.delay(id, backoff);
    }

    /// Takes the leader's report for a partition, which Kafka and earlier releases do not send.
    pub(super) fn receive_compaction(&mut self, id: PartitionId, report: Option<CompactionReport>) {
        let Followed { partition, continuity, .. } = self.followed(id);
        let caught_up_ms = partition.log().caught_up_ms();
        match caught_up_ms {
            Ok(caught_up_ms) => continuity.on_report(report, caught_up_ms),
            Err(error) => self.fail(id, &FollowerError::Log(error).into()),
        }
    }

    /// Applies one partition of a response. One that was not requested is ignored.
    pub(super) fn receive(&mut self, id: PartitionId, data: &PartitionData<'_>, now_ms: i64, round: &mut Round) {
        let Some(from) = self.session.position(id) else { return };
        if self.probes.contains_key(&id) {
            return self.receive_probe(id, data, now_ms, round);
        }
        self.apply(id, from, data, data.records.map_or(&[], |records| records.bytes()), now_ms, round);
    }

    /// Applies a partition of a response once for each of its downloaded `pieces`, while they continue the log.
    pub(super) fn receive_relayed(
        &mut self,
        id: PartitionId,
        data: &PartitionData<'_>,
        pieces: &[(Offset, Bytes)],
        now_ms: i64,
        round: &mut Round,
    ) {
        // After an error or a diverging epoch, the records are ignored and the position stays.
        for (offset, records) in pieces {
            if self.session.position(id).is_none_or(|from| from.offset != *offset) {
                break;
            }
            self.receive(id, &PartitionData { records: Some(Records::Bytes(records)), ..data.clone() }, now_ms, round);
        }
    }

    /// Acts on a partition's response. `records` are those that follow the log's end, which is at `from`.
    fn apply(
        &mut self,
        id: PartitionId,
        from: FetchPosition,
        data: &PartitionData<'_>,
        records: &[u8],
        now_ms: i64,
        round: &mut Round,
    ) {
        let epoch = LeaderEpoch(data.diverging_epoch.epoch);
        let end_offset = Offset(data.diverging_epoch.end_offset);

        match ErrorCode(data.error_code) {
            // The response's high watermark is not adopted: it may cover records that are about to be truncated.
            ErrorCode::NONE if epoch >= LeaderEpoch(0) => {
                let truncation = Truncation::DivergingEpoch(EpochEnd { epoch, end_offset });
                let partition = Arc::clone(&self.followed(id).partition);
                round.truncations.push(TruncationRequest { partition, from, truncation });
            }
            ErrorCode::NONE if ends_inside_first_batch(&from, Offset(data.log_start_offset), records) => {
                let partition = Arc::clone(&self.followed(id).partition);
                round.truncations.push(TruncationRequest {
                    partition,
                    from,
                    truncation: Truncation::LeaderStart(from.offset),
                });
            }
            ErrorCode::NONE => {
                if let Err(error) = self.append(id, &from, data, records, now_ms, round) {
                    self.fail(id, &error);
                }
            }
            ErrorCode::OFFSET_OUT_OF_RANGE => round.out_of_range.push((Arc::clone(&self.followed(id).partition), from)),
            ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE => {
                round.moved.push((Arc::clone(&self.followed(id).partition), from))
            }
            code => self.fail(id, &PartitionError::Leader(code)),
        }
    }

    fn append(
        &mut self,
        id: PartitionId,
        from: &FetchPosition,
        data: &PartitionData<'_>,
        records: &[u8],
        now_ms: i64,
        round: &mut Round,
    ) -> Result<(), PartitionError> {
        let batches = FetchedBatches::verify(records, from.leader_epoch).map_err(FollowerError::Log)?;
        // Only the first batch of a response is complete whatever its size.
        if batches.is_empty() && !records.is_empty() && !round.has_appended {
            return Err(PartitionError::NoBatch);
        }
        round.has_appended |= !batches.is_empty();

        let Self { node_id, leader, .. } = *self;
        let high_watermark = Offset(data.high_watermark);
        let Followed { partition, is_in_sync, is_matched, continuity, space, failures, .. } = self.followed(id);
        space.before_append(records.len(), from.offset < high_watermark)?;

        // Committed records may be old. They keep their age, or each move would extend it.
        let batches = if from.offset < high_watermark { batches.copied(data.written_ms, now_ms) } else { batches };
        let fetched = Fetched { batches, high_watermark, log_start: Offset(data.log_start_offset) };
        match continuity.check(partition, from, &fetched, now_ms)? {
            Verdict::Append => {}
            Verdict::Reject => return Err(PartitionError::Discontinuous),
            Verdict::AskLeader => {
                round.compacted.push((Arc::clone(partition), *from));
                self.delay(id, Duration::ZERO);
                return Ok(());
            }
        }

        let (next, awaits_flush) = space.append(from, &fetched, now_ms)?;
        if next.offset >= high_watermark {
            continuity.leader = None;
        }
        if awaits_flush {
            round.flushing.push((Arc::clone(partition), from.leader_epoch));
        }
        if failures.clear() {
            tracing::info!(%partition, %leader, "a partition is replicated again");
        }
        *is_in_sync = next.offset >= high_watermark;
        *is_matched = true;
        round.is_behind |= !*is_in_sync;

        // A listed replica in sync is not throttled, but its bytes count towards the quota.
        let is_listed = is_throttled(partition, node_id);
        if is_listed {
            round.throttled_bytes += records.len() as u64;
            if *is_in_sync {
                partition.renew_throttle_suspension();
            }
        }
        self.set_throttled(id, is_listed && next.offset < high_watermark);

        self.session.set(id, next);
        Ok(())
    }
}

/// Whether a log has only records that the leader has deleted, and ends inside the leader's first batch. They are from
/// another history, and only an empty log can take that batch.
fn ends_inside_first_batch(from: &FetchPosition, leader_start: Offset, records: &[u8]) -> bool {
    let begins_earlier =
        || matches!(milena_records::batches(records).next(), Some(Ok(first)) if first.base_offset() < from.offset.0);
    from.offset == leader_start && from.log_start < leader_start && begins_earlier()
}

/// Whether `follower.replication.throttled.replicas` names this replica.
fn is_throttled(partition: &Partition, node_id: BrokerId) -> bool {
    partition.settings().follower_throttled.contains(partition.index, node_id)
}

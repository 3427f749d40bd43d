//! Applies the source's responses to one partition. `continuity` decides, and this module reads and appends.

mod checkpoint;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use milena_config::mirror::{Checkpoint, MAX_GAP};
use milena_log::LogError;
use milena_protocol::{ErrorCode, Uuid};
use milena_replica::fetcher::FetchPosition;
use milena_replica::partition::{AppendError, CommitTicket, Interest, Waiter, WokenList, push_fillers};
use milena_runtime::Env;
use milena_types::{LeaderEpoch, Offset};
use tokio::time::Instant;

use super::batches::{self, Checked, Malformed};
use super::continuity::{self, Halt, Phase, Reading, Recovery};
use super::epochs::Lineage;
use super::remote_tail::RemoteTail;
use super::tail;
use crate::status::{Assignment, Problem, Retained};

const MIN_BACKOFF: Duration = Duration::from_millis(50);
/// The backoff doubles up to this many times.
const MAX_DOUBLINGS: u32 = 5;
/// More consecutive failures than an election causes.
const PERSISTENT_FAILURES: u32 = 8;
/// How often a log that lacks old records asks whether they are still within retention.
const LOOKUP_INTERVAL_MS: i64 = 30_000;

/// Why a partition leaves its fetch session.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error(transparent)]
    Halt(#[from] Halt),
    #[error("about to halt unless the source corrects itself: {0}")]
    Unconfirmed(Halt),
    #[error("{0}")]
    Unreachable(Arc<str>),
    #[error("the source responds with {}", .0.name())]
    Source(ErrorCode),
    #[error("the source's leader has not committed all of this log's records yet")]
    Behind,
    #[error("the source's records are malformed: {0}")]
    Malformed(#[from] Malformed),
    #[error("the copied records wait for the in-sync replicas")]
    Uncommitted,
    #[error("the copied records wait for the controller, which must store their checkpoint")]
    Unstored,
    #[error("the last records cannot be read from tiered storage: {}", .0.name())]
    Remote(ErrorCode),
    #[error("cannot append: {0}")]
    Append(#[from] AppendError),
    #[error("cannot use the local log: {0}")]
    Log(#[from] LogError),
}

impl From<ErrorCode> for Failure {
    fn from(code: ErrorCode) -> Self {
        Self::Source(code)
    }
}

/// A partition as the source's metadata has it.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Route {
    pub topic_id: Option<Uuid>,
    pub epoch: Option<LeaderEpoch>,
}

/// What holds for all partitions of a response.
pub(super) struct Round {
    pub now_ms: i64,
    /// Until this time, the session had reported all new records.
    pub confirmed_ms: Option<i64>,
}

/// The part of a response that continues the log.
pub(super) struct Accepted {
    /// It replaces the response's records.
    converted: Option<Vec<u8>>,
    checked: Checked,
    /// It must be stored before the append.
    pub checkpoint: Option<Checkpoint>,
}

pub(super) struct Copier {
    pub assignment: Arc<Assignment>,
    pub route: Route,
    /// When to look its leader up.
    pub due: Instant,
    /// Since when the source's metadata lacks it.
    pub missing_since: Option<Instant>,
    /// Whether to ask all brokers for the leader, because one may have old metadata.
    pub is_misled: bool,
    /// Kept until the next append.
    pub remote_tail: Option<RemoteTail>,
    failures: u32,
    phase: Phase,
    log_end: Offset,
    has_records: bool,
    /// What a new leader at the source has said about its log, until the comparison ends.
    lineage: Option<Lineage>,
    /// The source's `delete.retention.ms` until the log has caught up, if the topic's configs here are more lenient.
    source_retention_ms: Option<i64>,
    /// The oldest reading whose end the log has not reached. A busy source is always ahead of the newest.
    goal: Option<Reading>,
    /// A missing marker that one more reading must confirm.
    suspected: Option<Halt>,
    /// Where the log starts once the fillers before it are committed.
    start: Offset,
    next_lookup_ms: i64,
}

impl Copier {
    pub(super) fn new(assignment: Arc<Assignment>) -> Self {
        Self {
            assignment,
            route: Route::default(),
            due: Instant::now(),
            missing_since: None,
            is_misled: false,
            remote_tail: None,
            failures: 0,
            phase: Phase::Probing,
            log_end: Offset::ZERO,
            has_records: false,
            lineage: None,
            source_retention_ms: None,
            goal: None,
            suspected: None,
            start: Offset::ZERO,
            next_lookup_ms: 0,
        }
    }

    /// A partition fetches only when all its records are committed, so it cannot outrun its followers.
    pub(super) fn check_ready(&self) -> Result<(), Failure> {
        let partition = &self.assignment.partition;
        if !self.assignment.is_leading() {
            return Err(AppendError::NotLeader.into());
        }
        if partition.high_watermark() < partition.log_end_offset() { Err(Failure::Uncommitted) } else { Ok(()) }
    }

    pub(super) fn has_failed_for_long(&self) -> bool {
        self.failures >= PERSISTENT_FAILURES
    }

    pub(super) fn needs_remote_tail(&self) -> bool {
        self.remote_tail.is_none() && tail::is_remote(&self.assignment.partition)
    }

    /// Joins a session. The source's log may have changed meanwhile, so the first fetch repeats the last records.
    pub(super) fn begin(&mut self, env: &Env) -> Result<(), Failure> {
        // Local retention has just deleted them.
        if self.needs_remote_tail() {
            return Err(Failure::Remote(ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE));
        }

        let partition = &self.assignment.partition;
        self.log_end = partition.log_end_offset();
        let start = tail::start(partition)?;
        let remote_start = self.remote_tail.as_ref().and_then(|tail| Some(tail.digests.first()?.0));
        self.phase = Phase::at(remote_start.or(start).unwrap_or(self.log_end), self.log_end);
        self.has_records = start.is_some();
        self.lineage = None;
        self.goal = None;
        Ok(self.recall(env, start)?)
    }

    /// Leaves a session that had reported all new records until `confirmed_ms`.
    pub(super) fn leave(&self, confirmed_ms: Option<i64>) {
        self.confirm(confirmed_ms);
        self.assignment.progress.lock().is_current = false;
    }

    /// A session does not name an idle partition, which stays complete meanwhile.
    fn confirm(&self, confirmed_ms: Option<i64>) {
        let mut progress = self.assignment.progress.lock();
        if progress.is_current && progress.source_end == Some(self.log_end) {
            progress.complete_ms = progress.complete_ms.max(confirmed_ms);
        }
    }

    pub(super) fn position(&self) -> FetchPosition {
        let leader_epoch = LeaderEpoch(LeaderEpoch::to_wire(self.route.epoch));
        FetchPosition { leader_epoch, offset: self.phase.offset(self.log_end), last_epoch: None, log_start: Offset(-1) }
    }

    /// Compares the records that the log has. Returns the others once the source is known to continue the log.
    pub(super) fn receive(
        &mut self,
        reading: &Reading,
        records: &mut [u8],
        round: &Round,
    ) -> Result<Option<Accepted>, Failure> {
        if self.phase == Phase::Probing {
            return Err(Failure::Behind);
        }
        if reading.end < Offset::ZERO {
            return Err(ErrorCode::OFFSET_NOT_AVAILABLE.into());
        }
        self.confirm(round.confirmed_ms);
        self.assignment.progress.lock().source_end = Some(reading.end);

        let mut converted = batches::converted(&self.assignment.partition, records)?;
        let records = converted.as_deref_mut().unwrap_or(records);
        let checked = batches::check(records, self.log_end, reading.end, self.assignment.epoch)?;
        self.compare(&records[..checked.known], reading)?;
        if let Some(lineage) = &self.lineage {
            lineage.check_batches(&checked.runs)?;
        }
        if let Some(end) = checked.end.filter(|end| *end <= self.phase.offset(self.log_end)) {
            return Err(Malformed::Order(end.0 - 1).into());
        }

        self.phase = self.phase.after(checked.end, reading.end, self.log_end);
        if self.phase != Phase::Copying {
            return Ok(None);
        }
        if let Some(lineage) = self.lineage.take() {
            lineage.check_end(reading.start, self.log_end)?;
        }
        let checkpoint = self.checkpoint_for(&checked, reading);
        Ok(Some(Accepted { converted, checked, checkpoint }))
    }

    /// Appends what [`receive`](Self::receive) has accepted of these records.
    pub(super) fn apply(
        &mut self,
        Accepted { converted, checked, checkpoint }: Accepted,
        reading: &Reading,
        records: &[u8],
        round: &Round,
    ) -> Result<(), Failure> {
        if checkpoint.is_some() && self.assignment.progress.lock().checkpoint != checkpoint {
            return Err(Failure::Unstored);
        }
        if !checked.new.is_empty() {
            self.append_new(converted.as_deref().unwrap_or(records), &checked, reading, round.now_ms)?;
        }

        self.reach(reading)?;
        let mut progress = self.assignment.progress.lock();
        progress.source_start = Some(reading.start);
        progress.is_current = reading.end >= self.log_end || !checked.new.is_empty();
        // A response that only repeats the last records does not show that the next ones can be read.
        if reading.end <= self.log_end || !checked.new.is_empty() {
            progress.problem = None;
            self.failures = 0;
        }
        Ok(())
    }

    fn compare(&self, known: &[u8], reading: &Reading) -> Result<(), Failure> {
        let Some(base) = known.first_chunk().map(|base| Offset(i64::from_be_bytes(*base))) else { return Ok(()) };
        let partition = &self.assignment.partition;
        if let Some(RemoteTail { offsets, digests }) = self.remote_tail.as_ref().filter(|it| !it.digests.is_empty()) {
            let offsets = offsets.start.max(reading.start)..offsets.end;
            continuity::compare(digests, &batches::digests(partition, known, &offsets)?, Some(offsets.start))?;
        }

        let Some(start) = tail::start(partition)? else { return Ok(()) };
        let offsets = base.max(start).max(reading.start)..self.log_end;
        let local = tail::read(partition, offsets.clone())?;
        let local = batches::converted(partition, &local)?.unwrap_or(local);
        // Some batches that a source accepts cannot be decompressed.
        if batches::are_same(&local, known) {
            return Ok(());
        }
        let complete_from = (!partition.settings().log.compact).then_some(offsets.start);
        Ok(continuity::compare(
            &batches::digests(partition, &local, &offsets)?,
            &batches::digests(partition, known, &offsets)?,
            complete_from,
        )?)
    }

    fn append_new(&mut self, records: &[u8], checked: &Checked, reading: &Reading, now_ms: i64) -> Result<(), Failure> {
        if let Some(offset) = checked.first_missing {
            self.check_tombstones(offset, now_ms)?;
        }
        let gap = checked.widest_gap;
        if let Some((_, offset)) = gap.filter(|(width, _)| *width > MAX_GAP) {
            return Err(Halt::Gap(offset).into());
        }
        let new = &records[checked.new.clone()];
        let is_compacted = self.assignment.partition.settings().log.compact;
        // The file times of a compacted copy tell when it was last complete.
        let copied_ms = (!is_compacted).then(|| milena_log::write_time(new, reading.written_ms, now_ms));

        if gap.is_some() || checked.known > checked.new.start {
            let (rewritten, skipped) =
                batches::rewritten(&self.assignment.partition, new, self.log_end, self.assignment.epoch)?;
            self.append(&rewritten, if is_compacted { 0 } else { skipped }, copied_ms, now_ms)?;
        } else {
            self.append(new, 0, copied_ms, now_ms)?;
        }
        if !std::mem::replace(&mut self.has_records, true) {
            self.assignment.progress.lock().complete_ms = Some(reading.at_ms);
        }
        Ok(())
    }

    fn check_tombstones(&self, gap: Offset, now_ms: i64) -> Result<(), Halt> {
        let settings = self.assignment.partition.settings();
        let own_retention_ms = settings.log.compact.then_some(settings.compaction.delete_retention_ms);
        let Some(retention_ms) = self.source_retention_ms.into_iter().chain(own_retention_ms).min() else {
            return Ok(());
        };

        // A log that was not compacted here may have no recorded time.
        let unknown_ms = own_retention_ms.is_none().then_some(i64::MIN);
        let complete_ms = self.assignment.progress.lock().complete_ms.or(unknown_ms).filter(|_| self.has_records);
        continuity::check_compacted(gap, complete_ms, retention_ms, now_ms)
    }

    pub(super) fn has_records(&self) -> bool {
        self.has_records
    }

    /// Takes the compaction that the topic will have once its configs are copied again. The source may have changed it
    /// during a pause or an outage, and the records do not wait for the configs.
    pub(super) fn on_compaction(&mut self, is_compacted: Option<bool>, retention_ms: Option<i64>) {
        let own = self.assignment.partition.settings();
        let retention_ms = retention_ms.unwrap_or(own.compaction.delete_retention_ms);
        let is_stricter = !own.log.compact || retention_ms < own.compaction.delete_retention_ms;
        if is_compacted.unwrap_or(own.log.compact) && is_stricter {
            self.source_retention_ms = Some(retention_ms);
        }
    }

    fn append(&mut self, batches: &[u8], skipped: i64, copied_ms: Option<i64>, now_ms: i64) -> Result<(), AppendError> {
        let Assignment { partition, epoch, totals, progress, .. } = &*self.assignment;
        self.log_end = partition.mirror_writer().append(batches, *epoch, self.log_end, copied_ms, now_ms)?.end_offset;
        self.remote_tail = None;
        totals.bytes.add_exclusive(batches.len() as u64);
        totals.skipped_offsets.add_exclusive(skipped.unsigned_abs());
        let mut progress = progress.lock();
        progress.bytes += batches.len() as i64;
        progress.skipped_offsets += skipped;
        Ok(())
    }

    /// Draws the conclusions from the newest reading whose end the log has reached.
    fn reach(&mut self, newest: &Reading) -> Result<(), Failure> {
        let goal = *self.goal.get_or_insert(*newest);
        let Some(reached) = [*newest, goal].into_iter().find(|it| it.end <= self.log_end) else { return Ok(()) };
        self.source_retention_ms = None;
        self.goal = Some(*newest).filter(|it| it.end > self.log_end);
        self.assignment.progress.lock().complete_ms = Some(reached.at_ms);
        let Err(halt) = reached.check_markers(self.first_open_transaction()) else { return Ok(()) };
        // A broker may read its last stable offset after its high watermark, so the marker may be just above that.
        Err(if self.suspected.replace(halt) == Some(halt) { halt.into() } else { Failure::Unconfirmed(halt) })
    }

    fn first_open_transaction(&self) -> Option<Offset> {
        self.assignment.partition.mirror().open_transactions().into_iter().map(|(_, first)| first).min()
    }

    /// Continues after OFFSET_OUT_OF_RANGE, given the source's range.
    pub(super) fn out_of_range(&mut self, source: Range<Offset>, round: &Round) -> Result<(), Failure> {
        self.leave(round.confirmed_ms);
        self.assignment.progress.lock().source_end = Some(source.end);
        match self.phase.out_of_range(&source, self.log_end)? {
            Recovery::Continue(phase) => self.phase = phase,
            Recovery::Skip => self.skip_to(source.start, round)?,
            Recovery::Restart => return Err(ErrorCode::OFFSET_OUT_OF_RANGE.into()),
        }
        Ok(())
    }

    fn skip_to(&mut self, start: Offset, round: &Round) -> Result<(), Failure> {
        let is_new = self.log_end == Offset::ZERO;
        let keeps_records = !self.assignment.follows_start() && !is_new;
        if keeps_records {
            self.check_tombstones(self.log_end, round.now_ms)?;
            // The producer's next marker would decide on it.
            self.first_open_transaction().map_or(Ok(()), |first| Err(Halt::MissingMarker(first)))?;
        }
        let skipped = if is_new { 0 } else { start - self.log_end };
        let mut fillers = Vec::new();
        push_fillers(&mut fillers, self.log_end..start, self.assignment.epoch);
        // Fillers have no age, and leave that of their segment to its records.
        let copied_ms = (!self.assignment.partition.settings().log.compact).then_some(0);
        self.append(&fillers, skipped, copied_ms, round.now_ms)?;
        if skipped > 0 {
            let partition = &self.assignment.partition;
            tracing::warn!(%partition, skipped, %start, "the source has deleted records that the mirror had not copied");
        }
        if !keeps_records {
            self.start = start;
            self.has_records = false;
        }
        self.assignment.progress.lock().source_start = Some(start);
        self.phase = Phase::Copying;
        Ok(())
    }

    /// The time from which on the source's records are within retention, if this log may lack any such record.
    pub(super) fn retention_lookup(&self, now_ms: i64) -> Option<i64> {
        let log = &self.assignment.partition.settings().log;
        let is_due = now_ms >= self.next_lookup_ms && log.delete && log.retention_ms >= 0;
        (is_due && self.assignment.missing_offsets() > Some(0)).then(|| (now_ms - log.retention_ms).max(0))
    }

    /// Takes the result of that lookup: the first offset at or after `timestamp`, if the source has one.
    pub(super) fn on_retained(&mut self, timestamp: i64, first: Result<Option<Offset>, ErrorCode>, now_ms: i64) {
        self.next_lookup_ms = now_ms + LOOKUP_INTERVAL_MS;
        let retention_ms = self.assignment.partition.settings().log.retention_ms;

        // The retention may have changed during the request.
        if let Ok(first) = first
            && timestamp == (now_ms - retention_ms).max(0)
        {
            self.assignment.progress.lock().retained =
                Some(Retained { retention_ms, first: first.unwrap_or(self.log_end) });
        }
    }

    /// Returns when the appended records are committed, or never will be.
    pub(super) async fn committed(&self) {
        let partition = &self.assignment.partition;
        let ticket = CommitTicket { leader_epoch: self.assignment.epoch, end_offset: self.log_end };
        while partition.commit_status(ticket).is_none() {
            // A parked waiter is removed by its first wake-up, so this future may be dropped.
            let woken = Arc::<WokenList>::default();
            partition.waiters().join(Interest::Commit, Waiter::Parked(Arc::clone(&woken), (0, 0)));
            if partition.commit_status(ticket).is_none() {
                poll_fn(|cx| woken.signal.poll(cx)).await;
            }
        }
    }

    /// Ends a round, after the wait for the commit.
    pub(super) fn settle(&self) -> Result<(), Failure> {
        self.check_ready()?;
        self.assignment.partition.mirror().follow_source_start(self.start, self.assignment.epoch);
        Ok(())
    }

    pub(super) fn fail(&mut self, failure: &Failure) {
        self.due = Instant::now() + MIN_BACKOFF * (1 << self.failures.min(MAX_DOUBLINGS));
        self.failures = self.failures.saturating_add(1);
        self.is_misled |= self.failures.is_multiple_of(PERSISTENT_FAILURES)
            && matches!(failure, Failure::Unreachable(_) | Failure::Source(_));
        let partition = &self.assignment.partition;
        let problem = match failure {
            Failure::Unreachable(text) => Problem::Unreachable(Arc::clone(text)),
            Failure::Halt(reason) => {
                tracing::error!(%partition, %reason, "mirroring has halted; see `milena mirror describe`");
                Problem::Halted(reason.to_string().into())
            }
            _ => {
                if self.failures == PERSISTENT_FAILURES {
                    tracing::warn!(%partition, error = %failure, "a partition can't be mirrored; it will be retried");
                }
                Problem::Retried(failure.to_string().into())
            }
        };
        self.assignment.progress.lock().problem = Some(problem);
    }
}

//! Restores from the store what a log or the catalog has lost. These jobs change no segment, and add only
//! [those of a tail](super::tails).

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt;
use milena_log::RemoteState;
use milena_metadata::may_span_step;
use milena_replica::partition::{RemoteCheck, TieredLog};
use milena_types::{LeaderEpoch, Offset};
use tokio::time::{Instant, timeout_at};

use super::tails::Emptied;
use super::{Context, JobError, Result};
use crate::catalog::{self, Segments};
use crate::history::History;
use crate::layout::is_lasting;
use crate::lifecycle::engine::Role;
use crate::lifecycle::survey::Survey;
use crate::lineage::Lineage;
use crate::ownership::{Claim, incarnation, may_be_restored};
use crate::rebuild::{self, Found, Unreadable};
use crate::segment::{RemoteSegment, SegmentState};
use crate::stranded::{Cuts, Kept};

/// A log that agrees with the catalog leads after this time, even if the store has not responded.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(3);

impl Context<'_> {
    pub(super) async fn adopt(&self) -> Result {
        let known = self.catch_up().await?;
        self.cut_before_leading(&known).await?;

        let survey = Survey::new(&self.log, &known);
        let has_records = survey.lineage().last_epoch().is_some();
        let is_behind = successor(&self.log, &known, &self.own_cuts(&known)?).is_some();
        let agrees = self.losses == 0 && survey.gaps.is_empty() && !is_behind;
        let ask_store = async {
            self.recover().await?;
            Result::Ok(match has_records {
                true => None,
                false => self.parts.ownership.restored_start(&self.id, self.log.leader_epoch).await?,
            })
        };
        let deadline = Instant::now() + SEARCH_TIMEOUT;

        let may_be_new = agrees && self.has_witness() && self.shows_no_loss();
        let mut backed_up_start = None;
        if !has_records && self.may_have_tail() && (!may_be_new || self.store_responds(deadline).await) {
            backed_up_start = self.recover_tail().await.map_err(|error| match error {
                JobError::Store(error) => JobError::Tail(error),
                error => error,
            })?;
        }

        let restored = if agrees && self.has_witness() && (has_records || !self.shows_objects(deadline).await) {
            timeout_at(deadline, ask_store).await.ok().and_then(Result::ok).flatten()
        } else {
            ask_store.await?
        };
        let check = self.compare(restored, backed_up_start).await?;
        let storage = Arc::clone(&self.parts.storage);
        let replicas = Arc::clone(&self.parts.replicas);
        let pool = &self.resources.checkpointers;
        self.on_pool(pool, move |replica, log| storage.finish_remote_check(&replicas, replica, log, check)).await
    }

    /// Whether an empty log has most likely never had a record. The election of a sole replica leaves no step in the epochs.
    fn shows_no_loss(&self) -> bool {
        let image = self.parts.images.borrow();
        let partition = image.topics().get_by_id(self.id.topic_id).and_then(|it| it.partition(self.id.partition));
        let is_replicated = partition.is_some_and(|it| it.replicas.len() > 1);
        !self.log.epochs.is_empty() || (is_replicated && !may_span_step(LeaderEpoch(0), self.log.leader_epoch))
    }

    /// A mirror gets its records from its source again.
    fn may_have_tail(&self) -> bool {
        let uploads_segments = matches!(self.role, Role::Replica(policy) if !policy.tiering.copy_disabled);
        uploads_segments
            && self.replica.as_ref().is_some_and(|it| it.relay().is_enabled() && !it.mirror().awaits_promotion())
    }

    async fn store_responds(&self, deadline: Instant) -> bool {
        matches!(timeout_at(deadline, self.claim()).await, Ok(Ok(_)))
    }

    /// Stores and registers the records of an empty log that only the relay's objects have. Returns the log start offset of
    /// the newest backup.
    async fn recover_tail(&self) -> Result<Option<Offset>> {
        let Some(cluster) = incarnation(&self.parts.images.borrow()) else { return Ok(None) };
        match self.check_ownership().await {
            // A restore has stored the tail, and this cluster must add no segment.
            Err(JobError::Ownership(_)) => return Ok(None),
            checked => checked?,
        }

        self.recover().await?;
        let known = self.segments()?;
        let cuts = self.all_cuts(&known).await?;
        let history = self.restored_history(&known, &cuts).await?;
        let state = self.remote_end(&known, &cuts, &history).await?.map(|(_, state)| state);
        let backed_up = self.resources.log_starts.get(self.parts, &self.id).await?;
        let log_start = self.log.log_start.max(backed_up.unwrap_or_default());
        let emptied = Emptied { id: self.id.clone(), cuts, log_start, state };
        self.resources.tails.store(self.parts, cluster, emptied).await?;
        self.recover().await?;
        Ok(Some(log_start))
    }

    /// Whether the store lists an object of the partition in time. An empty log would disown them all.
    async fn shows_objects(&self, deadline: Instant) -> bool {
        let directory = self.parts.store.partition_directory(&self.id);
        matches!(timeout_at(deadline, self.parts.store.objects().list(&directory).try_next()).await, Ok(Ok(Some(_))))
    }

    /// Whether the log or the catalog has evidently kept its history. They also agree if both are lost, or are new after a
    /// restore.
    fn has_witness(&self) -> bool {
        let log = &self.log;
        let image = self.parts.images.borrow();
        let topic = image.topics().get(catalog::TOPIC);
        let shard = topic.and_then(|it| it.partition(catalog::metadata_partition(&self.id, it.partitions.len())));
        let is_replicated =
            shard.is_some_and(|it| it.replicas.len() > 1 && !may_span_step(LeaderEpoch(0), it.leader_epoch));
        log.was_opened_intact
            || !log.epochs.is_empty()
            || (is_replicated && (log.log_end > Offset::ZERO || !may_be_restored(log.leader_epoch)))
    }

    /// `restored` is the log start offset that a restore has given the partition, and `backed_up` that of a backup.
    async fn compare(&self, restored: Option<Offset>, backed_up: Option<Offset>) -> Result<RemoteCheck> {
        let known_start = restored.max(backed_up);
        let known = self.segments()?;
        let mut cuts = self.own_cuts(&known)?;
        // Only the store knows the cuts of a cluster that the topic was restored from.
        if successor(&self.log, &known, &cuts).is_some() {
            cuts = self.all_cuts(&known).await?;
        }

        let history = self.restored_history(&known, &cuts).await?;
        if let Some((newest, state)) = self.remote_end(&known, &cuts, &history).await? {
            // The epochs begin at the log start as of that copy, which excludes the segments that awaited deletion.
            let lineage = Lineage::new(state.epochs(), state.next_offset());
            let first = finished(&known).find(|segment| lineage.shared(segment).is_some()).unwrap_or(newest.segment);
            let known_start = known_start.max(self.backed_up_start().await?);
            let log_start = first.start_offset.max(known_start.unwrap_or_default());
            let state = if restored.is_some() { state.without_idle_producers() } else { state };
            return Ok(RemoteCheck::Adopt { log_start, state });
        }
        let survey = Survey::new(&self.log, &known);
        if survey.lineage().last_epoch().is_none() {
            // The offsets of expired segments are not used again, unlike those that were truncated or given up by a rejoin.
            let is_truncated = history.latest().is_some();
            let is_cut = |offset| known.iter().any(|it| it.last_offset == offset && cuts.end_of(it) <= offset);
            let highest = known.highest_offset_up_to(self.log.leader_epoch).filter(|it| !is_truncated && !is_cut(*it));
            let start = known_start.max(highest.map(|highest| highest.saturating_add(1)));
            if let Some(start) = start.filter(|start| *start > self.log.log_end) {
                return Ok(RemoteCheck::StartAt(start));
            }
        }
        Ok(RemoteCheck::Covered { remote_end: survey.highest_remote_offset().map(|highest| highest + 1) })
    }

    /// The history that a restore has followed, if the log would otherwise continue after records from before it.
    async fn restored_history(&self, known: &Segments, cuts: &Cuts) -> Result<History> {
        let Some(newest) = successor(&self.log, known, cuts).filter(|_| may_be_restored(self.log.leader_epoch)) else {
            return Ok(History::default());
        };
        let history = self.claim().await?.histories.get(&self.id.partition).cloned();
        Ok(history.filter(|it| newest.last_epoch() <= it.latest()).unwrap_or_default())
    }

    /// The segment with the last remote record of this history, and the state after that record. `None` unless the remote
    /// segments reach further than the log.
    async fn remote_end<'s>(
        &self,
        known: &'s Segments,
        cuts: &Cuts,
        history: &History,
    ) -> Result<Option<(Kept<'s>, RemoteState)>> {
        let last = successor(&self.log, known, cuts).and_then(|_| cuts.newest(history, finished(known)));
        let Some(last) = last else { return Ok(None) };
        Ok(Some((last, last.state(&self.parts.store, &Vec::from_iter(finished(known))).await?)))
    }

    /// The partition's log start offset in a current backup. A leader does not wait for one that it can never read.
    async fn backed_up_start(&self) -> Result<Option<Offset>> {
        if self.parts.config.load().milena_remote_backup_interval().is_zero() {
            return Ok(None);
        }
        match self.resources.log_starts.get(self.parts, &self.id).await {
            Err(error) if is_lasting(&error) => Ok(None),
            start => Ok(start?),
        }
    }

    pub(super) async fn complete_epochs(&self) -> Result {
        let known = self.catch_up().await?;
        let found = self.search(&known).await?;
        let epochs = match predecessor(&self.log, finished(&known).chain(&found)) {
            Some(segment) => rebuild::state_after(&self.parts.store, segment).await?.epochs().to_vec(),
            None => {
                self.check_store().await?;
                Vec::new()
            }
        };
        self.on_pool(&self.resources.checkpointers, move |replica, log| replica.tiering().complete_epochs(log, &epochs))
            .await
    }

    /// If it succeeds, the offsets that are still missing at the log start count as deleted.
    pub(super) async fn search_gaps(&self) -> Result {
        self.recover().await?;
        self.check_store().await
    }

    async fn recover(&self) -> Result {
        let before = self.catch_up().await?;
        let found = self.search(&before).await?;
        let after = self.catch_up().await?;
        self.unchanged_replica()?;
        // Those that were known and are no longer unfinished have been finished or deleted since.
        let (started, unknown): (Vec<_>, Vec<_>) = found.into_iter().partition(|it| before.get(it.id).is_some());
        let started =
            started.iter().filter_map(|it| after.get(it.id)).filter(|it| it.state == SegmentState::CopyStarted);
        self.record(SegmentState::CopyFinished, started.map(Arc::as_ref)).await?;
        self.register(&unknown).await
    }

    pub(super) async fn register(&self, found: &[RemoteSegment]) -> Result {
        if !found.is_empty() {
            self.parts.catalog.register(found).await?;
            tracing::warn!(partition = %self.id, segments = found.len(), "remote segments without metadata were registered");
        }
        Ok(())
    }

    /// The complete segments in the store that are unknown or unfinished in `known`.
    async fn search(&self, known: &Segments) -> Result<Vec<RemoteSegment>> {
        let _slot = self.resources.searches.acquire().await;
        let is_wanted = |id| known.get(id).is_none_or(|segment| segment.state == SegmentState::CopyStarted);
        let Found { mut segments, unreadable, .. } =
            self.progress.search.run(&self.parts.store, &self.id, is_wanted).await?;
        if segments.is_empty() && unreadable.is_empty() {
            return Ok(segments);
        }
        let claim = self.claim().await?;
        segments.retain(|segment| !self.is_foreign(segment, &claim));
        // Between two others, it leaves a gap. At either end, its offsets would count as deleted or be used again.
        let starts = || finished(known).chain(&segments).map(|segment| segment.start_offset);
        let first = starts().min().unwrap_or(Offset::MAX);
        let last = starts().max().unwrap_or(Offset::MIN);
        let is_inner = |it: &Unreadable| is_lasting(&it.error) && first < it.start_offset && it.start_offset < last;
        if let Some(needed) = unreadable.into_iter().find(|it| !is_inner(it) && !claim.excuses(it.id)) {
            return Err(needed.error.into());
        }
        self.progress.search.clear();
        segments.retain(|segment| segment.last_offset >= self.log.log_start);
        Ok(segments)
    }

    /// Whether the log must not continue after a segment: a restore has gone without it, or it is from a later leader,
    /// which may belong to a cluster that has restored the topic.
    pub(super) fn is_foreign(&self, segment: &RemoteSegment, claim: &Claim) -> bool {
        let lineage = Lineage::new(&self.log.epochs, self.log.log_end);
        Lineage::of_segment(segment).last_epoch() > Some(self.log.leader_epoch)
            || claim.abandoned.contains(&segment.id)
            || (claim.unreadable.contains(&segment.id) && !lineage.contains(segment))
    }
}

fn finished(segments: &Segments) -> impl Iterator<Item = &RemoteSegment> {
    segments.iter().map(Arc::as_ref).filter(|segment| segment.state == SegmentState::CopyFinished)
}

/// The newest remote segment, if it reaches further than the log.
fn successor<'s>(log: &TieredLog, segments: &'s Segments, cuts: &Cuts) -> Option<Kept<'s>> {
    cuts.newest(&History::default(), finished(segments)).filter(|newest| {
        let remote_epoch = newest.last_epoch();
        let local_epoch = Lineage::new(&log.epochs, log.log_end).last_epoch().or(remote_epoch);
        (local_epoch, log.log_end) < (remote_epoch, newest.end)
    })
}

/// The segment whose checkpoint has the epochs before those of the log. One that shares a record with the log is certain.
/// Otherwise it is the one that comes closest, in the latest epoch that can precede the log's first.
fn predecessor<'s>(log: &TieredLog, segments: impl Iterator<Item = &'s RemoteSegment>) -> Option<&'s RemoteSegment> {
    let lineage = Lineage::new(&log.epochs, log.log_end);
    let first_epoch = log.epochs.first().map_or(log.leader_epoch, |first| first.epoch);
    let rank = |segment: &RemoteSegment| {
        let offset = segment.last_offset.min(log.local_log_start - 1);
        let epoch = Lineage::of_segment(segment).epoch_at(offset).filter(|epoch| *epoch <= first_epoch);
        let is_shared = lineage.shared(segment).is_some();
        (is_shared || epoch.is_some()).then_some((is_shared, offset, epoch))
    };
    segments.filter(|segment| rank(segment).is_some()).max_by_key(|segment| rank(segment))
}

#[cfg(test)]
mod tests {
    use milena_config::mirror::RejoinPoint;
    use milena_protocol::Uuid;

    use super::*;
    use crate::lineage::tests::{epochs, segment};

    #[test]
    fn a_log_does_not_continue_after_records_that_a_rejoin_has_given_up() {
        let segments = Segments::from_iter([segment(&[(0, 0)], 10), segment(&[(0, 10)], 20)]);
        let point = RejoinPoint { epoch: LeaderEpoch(9), offset: Offset(15) };
        let cuts = Cuts::default().with(Uuid::ONE, &[point], finished(&segments));
        for (log_end, expected) in [(0, Some(15)), (14, Some(15)), (15, None)] {
            let log = TieredLog { epochs: epochs(&[(0, 0)]), log_end: Offset(log_end), ..TieredLog::default() };
            assert_eq!(successor(&log, &segments, &cuts).map(|it| it.end.0), expected, "{log_end}");
        }
    }
}

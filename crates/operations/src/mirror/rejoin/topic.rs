//! The rejoin of one topic.

use std::ops::Range;

use milena_client::admin::OffsetSpec;
use milena_client::{Admin, TopicPartition};
use milena_config::mirror::{
    Checkpoint, Halt, KEEPS_HISTORY_KEY, KEEPS_RECORDS_KEY, Origin, TOPIC_KEY, TopicMirror, rejoin_points,
};
use milena_protocol::messages::incremental_alter_configs_request::{CopiedConfig, PartitionCut, TopicChange};
use milena_types::{LeaderEpoch, Offset};

use super::history::{History, longer_limits, stricter_config};
use super::search::{Cut, Logs, Restart, Search};
use super::tombstones::Completeness;
use super::{PartitionPlan, spanning};
use crate::mirror::logs::{DELETE_RETENTION, REMOTE_STORAGE, TopicLogs, first_missing, offsets, promotion_offset};
use crate::mirror::reader::{Pair, open_transaction};
use crate::mirror::{Mirror, MirrorError, MirrorReport, Report, State, TopicReport};
use crate::{abbreviate, tiers};

/// A topic that both clusters have.
pub(super) struct Rejoined<'a> {
    pub target: &'a Admin,
    pub source: &'a Admin,
    pub report: &'a Report,
    pub mirror: &'a MirrorReport,
    /// The target's.
    pub cluster_id: &'a str,
    pub local: &'a TopicLogs,
    pub remote: &'a TopicLogs,
    pub history: History,
}

impl Rejoined<'_> {
    fn name(&self) -> &str {
        &self.local.description.name
    }

    fn reported(&self) -> Option<&TopicReport> {
        self.report.topics.get(self.name())
    }

    fn origin(&self) -> Option<&Origin> {
        self.reported()?.origin.as_ref()
    }

    pub(super) fn state(&self) -> Option<State> {
        self.reported().map(|topic| topic.state)
    }

    fn is_mirrored(&self) -> bool {
        self.state().is_some_and(State::is_mirrored)
    }

    fn is_halted(&self, index: usize) -> bool {
        self.reported().and_then(|topic| topic.partitions.get(index)).is_some_and(|partition| partition.halt.is_some())
    }

    /// Where the source has truncated what this partition had copied.
    fn truncation(&self, index: usize) -> Option<i64> {
        Some(Halt::parse(self.reported()?.partitions.get(index)?.halt.as_deref()?)?.truncation()?.0)
    }

    /// Whether the copy lacks old records that it should have. The leader's report would not tell after a restart.
    async fn is_incomplete(&self, index: usize) -> Result<bool, MirrorError> {
        if self.history == History::Keep {
            return Ok(false);
        }
        Ok(first_missing(self.source, self.report, self.mirror, [self.local, self.remote], index).await?.is_some())
    }

    fn has_kept_history(&self) -> bool {
        self.reported().is_some_and(|topic| topic.keys.contains_key(KEEPS_HISTORY_KEY))
    }

    /// Whether the operator has chosen that, now or in an earlier rejoin.
    fn keeps_history(&self) -> bool {
        self.history == History::Keep || (self.history == History::Undecided && self.has_kept_history())
    }

    /// The origin of the source's topic, if that is this cluster.
    fn source_origin(&self) -> Option<Origin> {
        TopicMirror::of(&self.remote.configs)?.origin.filter(|origin| origin.cluster_id == self.cluster_id)
    }

    /// The same, unless this topic has rejoined since.
    fn successor(&self) -> Option<Origin> {
        self.source_origin().filter(|origin| covers(origin, self.local))
    }

    /// The predicate of a sentence about the topic.
    pub(super) fn obstacle(&self) -> Option<&'static str> {
        let obstacles = [
            (self.local.configs.is_empty(), "cannot be checked without DescribeConfigs on it"),
            (self.state() == Some(State::Promoting), "is being promoted; wait for that"),
            (
                self.source_origin().is_some_and(|origin| origin.promotion.is_none()),
                "is copied from this cluster by the source; promote it there first",
            ),
            (
                self.local.ranges.len() > self.remote.ranges.len(),
                "has more partitions than at the source; add them there first",
            ),
        ];
        obstacles.into_iter().find_map(|(applies, text)| applies.then_some(text))
    }

    /// `None` if the mirror copies this partition already, and need not copy it anew.
    pub(super) async fn plan(&self, index: usize) -> Result<Option<PartitionPlan>, MirrorError> {
        let is_same = |it: &Origin| it.mirror == self.mirror.settings.name && is_of(it, self.remote);
        let is_followed = self.is_mirrored() && self.origin().is_some_and(is_same);
        let is_incomplete = is_followed && self.is_incomplete(index).await?;
        if is_followed && !is_incomplete && !self.is_halted(index) {
            return Ok(None);
        }
        self.search(index, is_incomplete).await.map(Some)
    }

    async fn search(&self, index: usize, is_incomplete: bool) -> Result<PartitionPlan, MirrorError> {
        let partition = TopicPartition::new(self.name(), index as i32);
        let [mut local, source] = [self.local, self.remote].map(|topic| topic.ranges[index].clone());
        let is_mirrored = self.is_mirrored();
        let is_compacted = self.local.is_compacted() || self.remote.is_compacted();
        let open = open_transaction(self.target, &partition, local.end).await?;
        // A halted partition may have missed a marker, so it copies its open transactions again.
        let unfinished = open.filter(|_| self.is_halted(index));
        let promotion = self.promotion_offset(&partition).await?;

        // A gap that no record follows has neither stranded nor compacted anything.
        let unused = self.own_gap(promotion, local.start);
        if local.end <= unused.end {
            local.end = local.end.min(unused.start);
        }

        let is_forgotten = self.has_source_forgotten(&partition, promotion).await?;
        let known_promotion = promotion.filter(|_| !is_forgotten);
        let completeness = self.completeness(index, promotion);
        let tombstones = completeness.tombstones(self.tombstone_retention_ms(index), self.report.now_ms);
        let mut search = Search::new(Logs {
            local: local.clone(),
            source: source.clone(),
            limit: promotion.into_iter().chain(unfinished).chain(self.truncation(index)).min(),
            copied_to: known_promotion.or(self.truncation(index)),
            tombstones: is_compacted.then_some(tombstones),
        });
        let pair = Pair { target: self.target, source: self.source, partition, is_compacted };
        while let Some(window) = search.window() {
            search.on_compared(&pair.compare(window, &|_| {}).await?);
        }

        let found = search.cut();
        let local_transaction = open.filter(|_| !is_mirrored);
        let mut cut = Cut {
            common_end: self.first_stranded(&pair.partition, found.common_end, local_transaction).await?,
            ..found
        };
        let shared = cut.common_end..found.common_end;
        if is_compacted && !shared.is_empty() {
            cut.restart.get_or_insert(Restart::Compacted);
        }
        if is_incomplete {
            cut.restart.get_or_insert(Restart::Incomplete);
        }

        // Without a common record, the whole log counts as stranded. But the source may just have expired it together with
        // its promotion, also since the plan for which the operator has chosen to keep it.
        let is_disjoint = found.restart == Some(Restart::NoCommonRecord);
        let has_expired = is_disjoint && is_forgotten && !is_compacted;
        let is_history = has_expired || (is_disjoint && self.keeps_history());
        let stranded_from =
            if is_history { local.end.min(known_promotion.unwrap_or(i64::MAX)) } else { cut.common_end };
        let mut history = local.start..source.start.min(stranded_from).max(local.start);
        if !history.is_empty() {
            history.start = self
                .local
                .first_retained(self.target, index, self.report.now_ms)
                .await?
                .clamp(history.start, history.end);
        }
        if has_expired && !history.is_empty() && local.end <= source.start && self.history != History::Delete {
            // No offset is in both logs, so all of this one can stay. Any of its records may still be stranded.
            cut = Cut { common_end: local.start, restart: None, kept_end: Some(local.end) };
        }

        let is_all_stranded = is_all_stranded(promotion.or(self.truncation(index)), local.start) && history.is_empty();
        let complete_ms = if local.end >= source.end { Some(self.report.now_ms) } else { completeness.time_ms() };
        Ok(PartitionPlan {
            cuts_remote: false,
            remote_bytes: 0,
            cuts_only_stranded: cut.restart.is_none() || is_all_stranded,
            complete_ms: complete_ms.filter(|_| is_compacted && cut.offset() > local.start),
            is_primary: !is_mirrored && promotion.is_some() && self.successor().is_none(),
            is_in_transaction: local_transaction.is_some(),
            partition: pair.partition,
            local: self.local.ranges[index].clone(),
            unused,
            source,
            cut,
            shared,
            history,
            is_mirrored,
        })
    }

    /// Steps back from the end of the equal records to the start of any transaction that may commit only here.
    async fn first_stranded(
        &self,
        partition: &TopicPartition,
        equal_to: i64,
        open: Option<i64>,
    ) -> Result<i64, MirrorError> {
        let log = &self.local.ranges[partition.partition as usize];
        if equal_to <= log.start {
            return Ok(equal_to);
        }
        let committed = spanning::first_offset(self.target, partition, log, equal_to).await?;
        Ok(committed.into_iter().chain(open).fold(equal_to, i64::min))
    }

    fn is_protected(&self) -> bool {
        self.local.policies().check_deletion(self.name()).is_err()
    }

    /// A protected topic rejoins only if it keeps all its records.
    pub(super) fn policy_obstacle(&self, plans: &[PartitionPlan]) -> Option<String> {
        let cut = abbreviate(plans.iter().filter(|plan| plan.given_up() > 0).map(|plan| &plan.partition));
        if cut.is_empty() {
            return None;
        }
        let refusal = format!("a rejoin cannot cut the records of {cut}");
        Some(self.local.policies().check_unprotected(self.name(), &refusal).err()?.to_string())
    }

    /// Why following the source would delete records that only this cluster has, or that it keeps for longer.
    pub(super) fn history_obstacle(&self, plans: &[PartitionPlan]) -> Option<String> {
        if self.history == History::Delete || self.local.keeps_log_start() {
            return None;
        }
        let name = self.name();
        let only_here = plans.iter().filter(|plan| !plan.history.is_empty());

        // Those records move to `*.cut` files, but the export of the stranded ones does not have them.
        let restarted =
            abbreviate(only_here.clone().filter(|plan| plan.cut.restart.is_some()).map(|plan| &plan.partition));
        if !restarted.is_empty() {
            return Some(format!(
                "topic {name} has old records that the source lacks in {restarted}, which must be copied anew; save them \
                 with `milena consume`, and add --delete-history"
            ));
        }

        if self.keeps_history() {
            return None;
        }

        let remedy =
            "add --keep-history to keep its records and its retention, or --delete-history to follow the source";
        let offsets =
            only_here.map(|plan| format!("{} to {} of {}", plan.history.start, plan.history.end - 1, plan.partition));
        let offsets = abbreviate(offsets);
        if !offsets.is_empty() && !self.mirror.settings.has_own_retention {
            return Some(format!(
                "topic {name} would lose the offsets {offsets}, which the source no longer has; {remedy}"
            ));
        }

        // A copy has its configs from the source anyway.
        let keeps_records = plans.iter().any(|plan| plan.cut.offset() > plan.local.start && !plan.is_mirrored);
        self.stricter_config().filter(|_| keeps_records).map(|config| {
            format!("topic {name} would follow the source's configs, and with {config} keep fewer records; {remedy}")
        })
    }

    /// The source's config with which this topic would keep fewer records than now, as `KEY=VALUE`.
    pub(super) fn stricter_config(&self) -> Option<String> {
        if self.is_protected() {
            return None;
        }

        let settings = &self.mirror.settings;
        let mut adopted = self.local.configs.clone();
        adopted.extend(settings.copy_configs(self.name(), self.remote.configs.clone()).values);
        stricter_config(&self.local.configs, &adopted, &settings.topic_configs)
    }

    /// Where one cluster has stopped copying the other. After a later rejoin of the other, that offset says nothing.
    async fn promotion_offset(&self, partition: &TopicPartition) -> Result<Option<i64>, MirrorError> {
        if let Some(origin) = self.successor() {
            return promotion_offset(self.source, partition, &origin).await.map_err(MirrorError::Source);
        }
        match self
            .origin()
            .filter(|origin| origin.cluster_id == self.mirror.settings.cluster_id && covers(origin, self.remote))
        {
            Some(origin) => Ok(promotion_offset(self.target, partition, origin).await?),
            None => Ok(None),
        }
    }

    /// The offsets that this cluster has skipped at `promotion`. A log that starts there may have forgotten where that was.
    fn own_gap(&self, promotion: Option<i64>, log_start: i64) -> Range<i64> {
        let own = self.origin().and_then(|origin| origin.promotion).filter(|_| self.successor().is_none());
        let known = promotion.filter(|offset| *offset > log_start || log_start == 0);
        known.zip(own).map_or(0..0, |(offset, promotion)| offset..offset + promotion.gap)
    }

    /// A log forgets its promotion offset with its old segments, and then gives its start. That may have moved just now.
    async fn has_source_forgotten(
        &self,
        partition: &TopicPartition,
        promotion: Option<i64>,
    ) -> Result<bool, MirrorError> {
        if promotion.is_none() || self.source_origin().is_none() {
            return Ok(false);
        }
        let starts = offsets(self.source, std::slice::from_ref(partition), OffsetSpec::Earliest).await;
        Ok(promotion <= starts.map_err(MirrorError::Source)?[partition])
    }

    /// The recorded facts about when a log had all of the source's records. `promotion` is its promotion offset.
    fn completeness(&self, index: usize, promotion: Option<i64>) -> Completeness {
        let from_here = self.successor().filter(|origin| is_of(origin, self.local));
        let promoted_ms = from_here.and_then(|origin| origin.promotion?.time_ms);

        let is_source = |it: &&Origin| it.cluster_id == self.mirror.settings.cluster_id && is_of(it, self.remote);
        let keys = self.origin().filter(is_source).and(self.reported()).map(|topic| &topic.keys);
        let points = keys.and_then(|keys| rejoin_points(keys).find(|(partition, _)| *partition == index as i32));
        Completeness {
            log_end: self.local.ranges[index].end,
            source_promotion: promotion.zip(promoted_ms),
            checkpoint: keys.and_then(|keys| Checkpoint::of(keys, index as i32)),
            rejoined_in: points.and_then(|(_, points)| Some(points.last()?.epoch)),
        }
    }

    /// The source's `delete.retention.ms`. A missed tombstone may be the cause of a halt, so it then counts as unknown.
    fn tombstone_retention_ms(&self, index: usize) -> Option<i64> {
        // This translates a vendor's value.
        let configs = Mirror::default().copy_configs(self.name(), self.remote.configs.clone()).values;
        configs.get(DELETE_RETENTION)?.parse().ok().filter(|_| !self.is_halted(index))
    }

    /// Notes which cuts reach into remote segments.
    pub(super) async fn find_remote_cuts(&self, plans: &mut [PartitionPlan]) -> Result<(), MirrorError> {
        let is_tiered = self.local.configs.get(REMOTE_STORAGE).is_some_and(|value| value.eq_ignore_ascii_case("true"));
        if !is_tiered || plans.is_empty() {
            return Ok(());
        }

        let partitions: Vec<_> = plans.iter().map(|plan| plan.partition.clone()).collect();
        let last_remote = offsets(self.target, &partitions, OffsetSpec::LatestTiered).await?;
        let first_local = offsets(self.target, &partitions, OffsetSpec::EarliestLocal).await?;
        for plan in plans {
            let first = Some(plan.cut.offset().max(plan.local.start));
            plan.cuts_remote = last_remote[&plan.partition] >= first || first_local[&plan.partition] > first;
            if plan.cuts_remote {
                let segments = tiers::segments(self.target, &plan.partition).await?.unwrap_or_default().segments;
                let stranded = segments.iter().filter(|segment| Some(segment.last_offset) >= first);
                plan.remote_bytes = stranded.map(|segment| segment.bytes.unsigned_abs()).sum();
            }
        }
        Ok(())
    }

    /// Stranded records come back from the remote tier to `*.cut` files. A whole history may not fit on the disk.
    pub(super) fn remote_obstacle(&self, plans: &[PartitionPlan]) -> Option<String> {
        let affected = plans.iter().filter(|plan| plan.cuts_remote && !plan.cuts_only_stranded);
        let affected = abbreviate(affected.map(|plan| &plan.partition));
        let remedy = "save its records with `milena consume`, and delete it here, so that it is copied anew";
        (!affected.is_empty())
            .then(|| format!("topic {} would truncate remote segments in {affected}; {remedy}", self.name()))
    }

    /// The first checkpoint of a compacted log that stays. Its leader would otherwise take the time from its files.
    fn checkpoint(&self, plan: &PartitionPlan) -> Option<CopiedConfig<'static>> {
        let index = plan.partition.partition;
        let described = self.local.description.partitions.iter().find(|it| it.partition == index)?;
        let checkpoint = Checkpoint {
            leader_epoch: LeaderEpoch(described.leader_epoch),
            log_end: Offset(plan.cut.offset()),
            complete_ms: Some(plan.complete_ms?),
            source_epochs: Vec::new(),
        };
        Some(CopiedConfig { name: Checkpoint::key(index).into(), value: Some(checkpoint.to_string().into()) })
    }

    /// `None` if the topic follows the source already as the operator wants it.
    pub(super) fn change(&self, plans: &[PartitionPlan]) -> Option<TopicChange<'static>> {
        let mut change = TopicChange {
            name: self.name().to_owned().into(),
            topic_id: self.local.description.id,
            expected: self.reported().and_then(|topic| topic.keys.get(TOPIC_KEY)).map(|text| text.clone().into()),
            ..Default::default()
        };

        let keeps_history = self.history == History::Keep;
        if self.history != History::Undecided && keeps_history != self.has_kept_history() {
            let value = keeps_history.then(|| true.to_string().into());
            change.configs.push(CopiedConfig { name: KEEPS_HISTORY_KEY.into(), value });
        }
        if plans.is_empty() {
            return (!change.configs.is_empty()).then_some(change);
        }

        if self.is_protected() && self.policy_obstacle(plans).is_none() {
            change.configs.push(CopiedConfig { name: KEEPS_RECORDS_KEY.into(), value: None });
        }

        change.configs.extend(plans.iter().filter_map(|plan| self.checkpoint(plan)));

        // The mirror sets the configs only in its next round. Until then, a shorter retention would delete what it copies.
        if !self.keeps_history() {
            let adopted = self.mirror.settings.copy_configs(self.name(), self.remote.configs.clone()).values;
            for (name, value) in longer_limits(&self.local.configs, &adopted) {
                change.configs.push(CopiedConfig { name: name.into(), value: Some(value.to_owned().into()) });
            }
        }

        // A cut at the high watermark is stored too, because a replica may have records above it.
        let cut =
            |plan: &PartitionPlan| PartitionCut { partition: plan.partition.partition, offset: plan.cut.offset() };
        Some(TopicChange {
            state: Some(State::Copying.name().into()),
            source_topic_id: self.remote.description.id,
            source_epoch: self.remote.highest_epoch(),
            cuts: plans.iter().map(cut).collect(),
            ..change
        })
    }
}

/// Whether a log that starts at `log_start` has only records from after the offset at which the clusters have parted.
fn is_all_stranded(parted_at: Option<i64>, log_start: i64) -> bool {
    parted_at.is_some_and(|offset| offset <= log_start)
}

/// Whether the foreign epochs of a copy cover those of the `other` cluster's topic. If not, that has rejoined since.
fn covers(origin: &Origin, other: &TopicLogs) -> bool {
    other.highest_epoch() < origin.foreign_epochs.end.0
}

/// Whether a copy is of this topic, and not of an earlier one with its name.
fn is_of(origin: &Origin, topic: &TopicLogs) -> bool {
    origin.topic_id.as_ref().is_none_or(|id| *id == topic.description.id.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_with_records_from_before_the_promotion_is_not_all_stranded() {
        for (parted_at, expected) in [(None, false), (Some(9), true), (Some(10), true), (Some(11), false)] {
            assert_eq!(is_all_stranded(parted_at, 10), expected, "{parted_at:?}");
        }
    }
}

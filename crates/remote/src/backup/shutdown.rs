//! What a cluster has committed between its last backup and the end of a clean stop.
//!
//! A broker writes that backup while it still serves, and no commit may wait for the store. So once it has stopped serving,
//! it also stores a snapshot of the state in which its coordinators ended. A restore adds these to the backup.
//!
//! For example, the backup has a job's offset 100. The job commits up to 120, and its transaction for 130 is decided, but
//! the stop keeps one of its markers from being written. One snapshot has the offset 120 and the pending 130, and another
//! has the decision. The restore sets 130, and adds the missing marker.

use std::collections::{BTreeMap, BTreeSet};

use milena_metadata::PartitionId;
use milena_protocol::Uuid;
use milena_types::Offset;
use serde::{Deserialize, Serialize};

use super::{Backup, CommittedEnd, GroupKind, GroupOffsets};
use crate::document;

/// How far the clocks of two brokers may differ.
const MAX_CLOCK_SKEW_MS: i64 = 10_000;

/// A broker's state after its last clean stop.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Snapshot {
    pub(crate) broker: i32,
    pub(crate) time_ms: i64,
    /// The epochs of all registered brokers. Each start changes one.
    pub(crate) broker_epochs: BTreeMap<i32, i64>,
    pub(crate) fenced_brokers: BTreeSet<i32>,
    pub(crate) metadata_offset: i64,
    pub(crate) coordinators: Vec<LastState>,
    /// The tiered ones.
    pub(crate) topics: Vec<TopicEnds>,
}

/// How the coordinator of one partition has ended. One that never finished loading has changed nothing, and has no such state.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LastState {
    /// The coordinator's topic.
    pub topic: String,
    /// Its partition.
    pub partition: i32,
    /// Its leader epoch, and the end of its log.
    pub end: CommittedEnd,
    /// `None` if it had ended before the stop began. It then only shows that the states of earlier epochs are outdated.
    pub commits: Option<Commits>,
}

/// The part of a coordinator's state that a restore needs.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Commits {
    /// The pending ones come last.
    pub offsets: Vec<Commit>,
    /// The producers whose commit is decided, but may lack markers.
    pub producer_ids: Vec<i64>,
}

/// The offsets of one group in one topic.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Commit {
    /// The group's kind.
    pub kind: GroupKind,
    /// The group id.
    pub group: String,
    /// The topic id.
    #[serde(with = "document::uuid")]
    pub topic_id: Uuid,
    /// The producer whose open transaction they belong to, unless they are committed.
    pub producer_id: Option<i64>,
    /// By partition.
    pub offsets: GroupOffsets,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct TopicEnds {
    #[serde(with = "document::uuid")]
    pub id: Uuid,
    /// Of all partitions.
    pub leader_epochs: Vec<i32>,
    /// Of the broker's own replicas.
    pub high_watermarks: BTreeMap<i32, i64>,
}

/// The transactions that a stopped cluster has committed without writing all their markers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Decisions {
    producer_ids: BTreeSet<i64>,
    high_watermarks: BTreeMap<PartitionId, Offset>,
}

impl Decisions {
    /// Whether a producer's transaction is one of them. `open` reaches from its first record to the restored end.
    ///
    /// It must have been open at the stop. In a shorter log it may be an earlier transaction, or only a part of this one.
    pub(crate) fn is_committed(&self, partition: PartitionId, producer_id: i64, open: std::ops::Range<Offset>) -> bool {
        let spans_stop = self.high_watermarks.get(&partition).is_some_and(|end| open.start < *end && *end <= open.end);
        spans_stop && self.producer_ids.contains(&producer_id)
    }
}

impl Backup {
    /// Takes the offsets from those coordinators of the snapshots that have ended after this backup read them.
    pub fn add_snapshots(&mut self, snapshots: &[Snapshot]) -> Decisions {
        let states = snapshots.iter().flat_map(|snapshot| snapshot.coordinators.iter().map(move |it| (snapshot, it)));
        let mut states = Vec::from_iter(states.filter(|(snapshot, state)| self.precedes(snapshot, state)));
        states.sort_by_key(|(_, state)| state.end.position());

        let epochs = snapshots.iter().flat_map(|snapshot| {
            snapshot.topics.iter().map(|topic| ((snapshot.broker, topic.id), &topic.leader_epochs))
        });
        let epochs = epochs.collect::<BTreeMap<_, _>>();

        // Only the last coordinator of a partition knows which transactions were open at the end.
        let stopped = self.whole_stop(snapshots);
        let mut last_states = BTreeMap::new();
        for (snapshot, state) in &states {
            let commits = state.commits.as_ref().filter(|_| stopped.contains_key(&snapshot.broker));
            last_states.insert((state.end.topic_id, state.partition), (state.end, commits));
        }
        let last_commits = last_states.values().filter_map(|(_, commits)| *commits);
        let producer_ids = last_commits.flat_map(|commits| &commits.producer_ids).copied().collect::<BTreeSet<_>>();
        self.has_stale_offsets &= stopped.is_empty() || last_states.values().any(|(_, commits)| commits.is_none());

        let mut topics =
            self.topics.values_mut().filter(|it| it.is_tiered).map(|it| (it.id, it)).collect::<BTreeMap<_, _>>();
        for (snapshot, state) in states {
            let (last_end, last_commits) = last_states[&(state.end.topic_id, state.partition)];
            let is_last = last_end == state.end && last_commits.is_some();
            let is_committed = |it: &&Commit| it.producer_id.is_none_or(|id| is_last && producer_ids.contains(&id));

            for commit in state.commits.iter().flat_map(|commits| &commits.offsets).filter(is_committed) {
                if let Some(topic) = topics.get_mut(&commit.topic_id)
                    && let Some(&epochs) = epochs.get(&(snapshot.broker, commit.topic_id))
                {
                    let groups = topic.groups.entry(commit.kind).or_default();
                    groups.entry(commit.group.clone()).or_default().extend(commit.offsets.clone());
                    topic.stale_offset_epochs.insert(commit.group.clone(), epochs.clone());
                }
            }
        }

        // If the last uploads have failed, the plan then names the records that belong to these offsets.
        let high_watermarks = high_watermarks(stopped.into_values());
        for ((topic_id, index), end) in &high_watermarks {
            if let Some(topic) = topics.get_mut(topic_id) {
                topic.recovery_points.entry(*index).or_default().high_watermark = end.0;
            }
        }
        Decisions { producer_ids, high_watermarks }
    }

    /// Whether it has no later offsets than this coordinator had. The backup of an earlier release may.
    fn precedes(&self, snapshot: &Snapshot, state: &LastState) -> bool {
        let Some(reads) = &self.coordinator_reads else { return false };
        let read = reads.get(&state.topic).and_then(|ends| ends.get(&state.partition));
        read.is_none_or(|read| {
            read.topic_id == state.end.topic_id && read.position() <= state.end.position() && !self.outdates(snapshot)
        })
    }

    /// Whether all its offsets were read after the snapshot. Positions cannot show that once a disk has been rolled back,
    /// because the cluster then uses its epochs and offsets again.
    fn outdates(&self, snapshot: &Snapshot) -> bool {
        !self.has_stale_offsets && self.time_ms - snapshot.time_ms > MAX_CLOCK_SKEW_MS
    }

    /// The snapshots by broker, if all running brokers have stopped and none has started in between or since. Otherwise none:
    /// a coordinator without a snapshot may have ended a transaction and begun the next.
    fn whole_stop<'s>(&self, snapshots: &'s [Snapshot]) -> BTreeMap<i32, &'s Snapshot> {
        let Some(last) = snapshots.iter().max_by_key(|it| it.metadata_offset) else { return BTreeMap::new() };
        let agreeing = snapshots.iter().filter(|it| it.broker_epochs == last.broker_epochs);
        let stopped = agreeing.map(|it| (it.broker, it)).collect::<BTreeMap<_, _>>();

        let is_last_backup =
            self.coordinator_reads.is_some() && self.metadata_offset <= last.metadata_offset && !self.outdates(last);

        // A broker that was down before the first one stopped had handed its coordinators over.
        let was_down = |id: &i32| stopped.values().all(|snapshot| snapshot.fenced_brokers.contains(id));
        let is_whole = last.broker_epochs.keys().all(|id| stopped.contains_key(id) || was_down(id));
        if is_last_backup && is_whole { stopped } else { BTreeMap::new() }
    }
}

impl CommittedEnd {
    fn position(&self) -> (i32, i64) {
        (self.leader_epoch, self.offset)
    }
}

/// The highest that any replica had.
fn high_watermarks<'s>(snapshots: impl Iterator<Item = &'s Snapshot>) -> BTreeMap<PartitionId, Offset> {
    let mut ends = BTreeMap::<_, Offset>::new();
    for topic in snapshots.flat_map(|snapshot| &snapshot.topics) {
        for (index, offset) in &topic.high_watermarks {
            let end = ends.entry((topic.id, *index)).or_default();
            *end = Offset(*offset).max(*end);
        }
    }
    ends
}

#[cfg(test)]
mod tests;

//! Finds writes and fsyncs that do not return, and sets the condition `Stalled`. It only samples locks and counters,
//! which costs an append nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milena_metadata::PartitionId;
use milena_replica::partition::Partition;
use milena_types::Condition;

use super::Withdrawal;
use crate::failover::syncs_appends;

/// Something that is busy, with a measure of its progress. It is stalled if every sample of a timeout finds the same.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Activity {
    /// A locked log, with its end offset.
    Log(PartitionId, i64),
    /// A poll of the metadata log's task.
    MetadataLog(u64),
    /// The index of a log directory, with its oldest pending call.
    Directory(usize, u64),
    /// The same, with its oldest sync that writes wait for.
    Sync(usize, u64),
    /// The `metadata` thread, with the offset at which it lags behind the log.
    Publisher(i64),
}

#[derive(Default)]
pub(super) struct Watchdog {
    /// The sum of the intervals between the samples. A pause of the process adds nothing to it.
    pub now: Duration,
    /// When each current activity was first seen.
    since: BTreeMap<Activity, Duration>,
    stalls: Vec<Activity>,
    /// A thread that all partitions need is stuck.
    pub blocks_all: bool,
    /// The replicas that can't acknowledge a write. Other stalled ones still can.
    pub blocked: BTreeSet<PartitionId>,
}

impl Watchdog {
    /// Takes a sample, `interval` after the previous one.
    pub(super) fn sample(&mut self, broker: &Withdrawal, interval: Duration) {
        self.now += interval;
        let first_seen = |activity| (activity, self.since.get(&activity).copied().unwrap_or(self.now));
        self.since = activities(broker).into_iter().map(first_seen).collect();
        let timeout = broker.metadata.config().milena_log_stall_timeout();
        // The `metadata` thread may be busy for long. It counts as stuck only beside a stalled call.
        let is_publisher = |activity: &Activity| matches!(activity, Activity::Publisher(_));
        let stalls = self.older_than(timeout).filter(|activity| !is_publisher(activity)).collect();
        let before = std::mem::replace(&mut self.stalls, stalls);
        match (before.first(), self.stalls.first()) {
            (None, None) => return,
            (None, Some(stall)) => tracing::error!("the storage has stalled: {}", stall.describe(broker)),
            (Some(_), None) => tracing::info!("the storage responds again"),
            (Some(_), Some(_)) => {}
        }
        let is_publisher_stuck = self.older_than(timeout / 4).any(|activity| is_publisher(&activity));
        self.blocks_all = self.stalls.iter().any(|stall| is_publisher_stuck || stall.blocks_all(broker));
        self.blocked.clear();
        for partition in broker.replicas.topics().partitions() {
            match self.stalls.iter().find(|stall| self.blocks_all || stall.affects(partition)) {
                Some(stall) => partition.set_condition(Condition::Stalled, stall.describe(broker)),
                None => partition.clear_condition(Condition::Stalled),
            };
            self.blocked.extend(self.stalls.iter().any(|stall| stall.blocks(partition)).then(|| partition.id()));
        }
    }

    fn older_than(&self, age: Duration) -> impl Iterator<Item = Activity> {
        self.since.iter().filter(move |(_, since)| self.now - **since >= age).map(|(activity, _)| *activity)
    }

    pub(super) fn is_metadata_log_stalled(&self) -> bool {
        self.stalls.iter().any(|stall| matches!(stall, Activity::MetadataLog(_)))
    }
}

fn activities(broker: &Withdrawal) -> Vec<Activity> {
    let active = broker.replicas.active();
    let locked = active.iter().filter(|partition| partition.is_log_locked());
    let mut found: Vec<_> = locked.map(|it| Activity::Log(it.id(), it.log_end_offset().0)).collect();
    found.extend(broker.progress.current_poll().map(Activity::MetadataLog));
    for directory in broker.storage.directories() {
        found.extend(directory.calls.oldest().map(|call| Activity::Directory(directory.index(), call)));
        found.extend(directory.calls.oldest_awaited().map(|call| Activity::Sync(directory.index(), call)));
    }
    let applied = broker.metadata.image().provenance().end_offset();
    let committed = broker.progress.image().provenance().end_offset();
    found.extend((applied < committed).then_some(Activity::Publisher(applied.0)));
    found
}

impl Activity {
    fn blocks_all(self, broker: &Withdrawal) -> bool {
        match self {
            // The reactors take a leader's lock.
            Self::Log(id, _) => broker.replica(id).is_ok_and(|partition| partition.is_leader()),
            Self::Directory(..) | Self::Sync(..) => false,
            Self::MetadataLog(_) | Self::Publisher(_) => true,
        }
    }

    fn blocks(self, partition: &Partition) -> bool {
        match self {
            Self::Log(id, _) => id == partition.id(),
            Self::Directory(..) => false,
            _ => self.affects(partition) && syncs_appends(partition),
        }
    }

    /// One locked log stops the checkpoints and the retention of all.
    fn affects(self, partition: &Partition) -> bool {
        !matches!(self, Self::Directory(index, _) | Self::Sync(index, _) if index != partition.directory().index())
    }

    fn describe(self, broker: &Withdrawal) -> String {
        let place = match self {
            Self::Log(id, _) => broker.replica(id).map_or_else(|_| "a removed log".to_owned(), |it| it.to_string()),
            Self::Directory(index, _) | Self::Sync(index, _) => {
                broker.storage.directories()[index].path().display().to_string()
            }
            Self::MetadataLog(_) | Self::Publisher(_) => "the metadata log".to_owned(),
        };
        format!("a write or fsync in {place} does not return")
    }
}

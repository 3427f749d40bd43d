//! Decides whether a replica should be LOST. It does no I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_isr::SLOW_DISK_FACTOR;
use milena_metadata::{Cluster, Partition, directory_lost};
use milena_protocol::Uuid;
use milena_replica::directory::SLOW_SYNC;
use milena_types::{BrokerId, LeaderEpoch, PartitionEpoch};

use crate::failover::PeerSyncTimes;

/// The time between two withdrawals from a partition for the same cause. It doubles up to the maximum, because the
/// successors may have the same fault.
const MIN_BACKOFF: Duration = Duration::from_secs(5);
const MAX_BACKOFF: Duration = Duration::from_secs(600);
/// The replicas of a leaderless partition request an election this far apart, so that one broker is fenced at a time.
const ELECTION_DELAY: Duration = Duration::from_secs(5);

/// Why a replica should not serve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// A stalled call keeps it from acknowledging writes.
    Blocked,
    DiskFull,
    Unreachable,
    Damaged,
    /// A call is stalled, but no write waits for it.
    Slow,
    /// Its directory rejects producers, and that of another in-sync replica does not.
    BelowFloor,
    /// Its writes wait for a disk that is much slower than those of the other replicas.
    SlowDisk,
}

/// A log directory of another broker.
#[derive(Debug, Clone, Copy)]
pub(super) struct PeerDirectory {
    pub id: Uuid,
    pub free: i64,
    pub floor: i64,
    pub is_full: bool,
}

impl PeerDirectory {
    /// Replicas fill at the same pace, so one that is barely above its floor would hand over again at once.
    fn has_space(&self) -> bool {
        !self.is_full && self.free > self.floor.saturating_add(self.floor / 2)
    }
}

/// The directories of the brokers that have responded. One that reports none, such as Kafka, has no floor.
pub(super) type PeerDirectories = BTreeMap<BrokerId, Vec<PeerDirectory>>;

/// This broker's replica in the newest metadata.
#[derive(Clone, Copy)]
pub(super) struct Replica<'i> {
    pub broker: BrokerId,
    pub partition: &'i Partition,
    pub cluster: &'i Cluster,
    /// Whether the controller holds an election when a real directory is reported again.
    pub elects_on_return: bool,
}

impl Replica<'_> {
    pub(super) fn is_lost(&self) -> bool {
        self.partition.directory_of(self.broker) == Some(directory_lost())
    }

    pub(super) fn leads(&self) -> bool {
        self.partition.leader == Some(self.broker)
    }

    /// The other brokers among `ids` that the controller can elect.
    pub(super) fn successors(&self, ids: &[BrokerId]) -> Vec<BrokerId> {
        let may_lead = |id: BrokerId| {
            let replica = self.cluster.broker(id).zip(self.partition.directory_of(id));
            replica.is_some_and(|(broker, directory)| broker.is_active() && broker.has_online(directory))
        };
        ids.iter().copied().filter(|id| *id != self.broker && may_lead(*id)).collect()
    }

    /// The brokers whose space decides whether this replica hands over, or stays away, when its directory is full.
    pub(super) fn relievers(&self) -> Vec<BrokerId> {
        if self.leads() || self.is_lost() { self.successors(&self.partition.isr) } else { Vec::new() }
    }

    /// Whether one of the [`relievers`](Self::relievers) would accept producers.
    pub(super) fn can_be_relieved(&self, peers: &PeerDirectories) -> bool {
        self.relievers().into_iter().filter_map(|id| peers.get_key_value(&id)).any(|(id, directories)| {
            let assigned = directories.iter().find(|it| Some(it.id) == self.partition.directory_of(*id));
            assigned.map_or_else(|| directories.iter().all(PeerDirectory::has_space), PeerDirectory::has_space)
        })
    }

    /// Whether a write that takes `own` on this replica's disk is slow, and much faster on every other in-sync replica.
    pub(super) fn has_slowest_disk(&self, own: Duration, peers: &PeerSyncTimes) -> bool {
        let time_of = |id: &BrokerId| {
            let directories = peers.get(id)?;
            let assigned = directories.iter().find(|(it, _)| Some(*it) == self.partition.directory_of(*id));
            assigned.or(directories.iter().max_by_key(|(_, time)| *time)).map(|(_, time)| *time)
        };

        let mut others = self.partition.isr.iter().filter(|id| **id != self.broker).peekable();
        own >= SLOW_SYNC
            && others.peek().is_some()
            && others.all(|id| time_of(id).is_some_and(|time| own >= time * SLOW_DISK_FACTOR))
    }

    pub(super) fn should_be_lost(&self, cause: Cause, min_isr: usize) -> bool {
        let in_sync = self.successors(&self.partition.isr).len();
        let is_spare = in_sync >= min_isr.max(1);
        let has_left = self.is_lost() || !self.partition.isr.contains(&self.broker);
        match cause {
            // Reports of several replicas have raced, or the successor has failed.
            _ if self.partition.leader.is_none() => false,
            Cause::Unreachable => self.leads(),
            // It serves, so the rest must be as safe as after the early removal of a follower.
            Cause::SlowDisk => {
                self.cluster.can_spare(&self.partition.isr, self.broker, min_isr) && in_sync >= min_isr.max(2)
            }
            Cause::Slow if self.leads() => is_spare,
            _ if self.leads() => in_sync > 0,
            // It still replicates, so it stays in the ISR, and rejoins one that needs it.
            Cause::Damaged | Cause::Slow => has_left && is_spare,
            // Staying away only keeps it from preferred elections, which is not worth the second copy.
            Cause::BelowFloor => has_left && is_spare && in_sync > 1,
            Cause::DiskFull => has_left || is_spare,
            // Shared storage stalls all replicas at once. If only leaders report, the last one stays.
            Cause::Blocked => has_left || (is_spare && self.elects_on_return),
        }
    }
}

/// What is remembered of a replica that has or had a fault. Times are the watchdog's.
#[derive(Default)]
pub(super) struct History {
    /// The last accepted report: the partition epoch that it was based on, and whether it was LOST.
    pub reported: Option<(PartitionEpoch, bool)>,
    /// The cause of the last withdrawal, and the backoff after it.
    backoff: Option<(Cause, Duration)>,
    backoff_ends: Duration,
    /// The leader epoch and the time of the eligible replicas' last fetch, and when the two were first seen.
    silence: Option<((LeaderEpoch, Option<Duration>), Duration)>,
    was_lost: bool,
    election_due: Option<Duration>,
}

impl History {
    pub(super) fn may_withdraw(&self, cause: Cause, now: Duration) -> bool {
        now >= self.backoff_ends || self.backoff.is_none_or(|(last, _)| last != cause)
    }

    pub(super) fn withdrew(&mut self, cause: Cause, now: Duration) {
        let last = self.backoff.filter(|(last, _)| *last == cause);
        let backoff = last.map_or(MIN_BACKOFF, |(_, backoff)| MAX_BACKOFF.min(backoff * 2));
        self.backoff = Some((cause, backoff));
        self.backoff_ends = now + backoff;
    }

    /// For how long `last_fetch` has been the same. It is `None` if no fetch is awaited.
    pub(super) fn silence(&mut self, last_fetch: Option<(LeaderEpoch, Option<Duration>)>, now: Duration) -> Duration {
        self.silence = last_fetch.map(|last| self.silence.filter(|(seen, _)| *seen == last).unwrap_or((last, now)));
        self.silence.map_or(Duration::ZERO, |(_, since)| now - since)
    }

    /// Whether the partition is leaderless because this replica was LOST. True once for each time that it was.
    pub(super) fn needs_election(&mut self, replica: &Replica<'_>, can_serve: bool, now: Duration) -> bool {
        let Partition { leader, isr, eligible_leader_replicas, .. } = replica.partition;
        self.was_lost = replica.is_lost() || (self.was_lost && leader.is_none());
        let waits = self.was_lost && can_serve && !replica.is_lost() && !replica.elects_on_return;
        let rank =
            (1..).zip(isr.iter().chain(eligible_leader_replicas)).find(|(_, id)| waits && **id == replica.broker);
        self.election_due = rank.map(|(rank, _)| self.election_due.unwrap_or(now + ELECTION_DELAY * rank));
        let is_due = self.election_due.is_some_and(|due| due <= now);
        self.was_lost &= !is_due;
        is_due
    }

    /// Whether a replica without a fault needs this history no more.
    pub(super) fn is_over(&self, replica: &Replica<'_>, now: Duration) -> bool {
        !self.was_lost && now >= self.backoff_ends && replica.partition.eligible_leader_replicas.is_empty()
    }
}

#[cfg(test)]
mod tests;

//! Chooses a leader when no replica is known to have all committed records, by comparing the logs that the brokers report.

use milena_metadata::{Broker, Partition, PartitionId};
use milena_types::BrokerId;

use crate::reports::ReplicaLog;
use crate::view::View;

/// The registered replicas of a partition, in the order of its assignment.
pub(super) struct Comparison<'a> {
    view: View<'a>,
    replicas: Vec<Replica<'a>>,
}

struct Replica<'a> {
    broker: &'a Broker,
    log: Option<&'a ReplicaLog>,
    may_lead: bool,
    has_directory: bool,
    /// Whether the replica had all committed records until it crashed.
    was_in_sync: bool,
}

/// The log that a broker has reported in the partition's current epoch without a leader.
pub(super) fn reported_log<'a>(
    view: View<'a>,
    id: PartitionId,
    partition: &Partition,
    replica: BrokerId,
) -> Option<&'a ReplicaLog> {
    let log = view.reports.logs(view.image.cluster().broker(replica)?)?.get(&id)?;
    (log.leader_epoch == partition.leader_epoch.0).then_some(log)
}

impl Replica<'_> {
    /// The last epoch and the end offset.
    fn reach(&self) -> Option<(Option<i32>, i64)> {
        self.log.map(|log| (log.epochs.last().map(|last| last.epoch), log.end_offset))
    }

    fn is_incomplete(&self) -> bool {
        self.log.is_some_and(|log| log.is_incomplete)
    }

    /// Whether this log has every record of `other`'s that may be committed. A higher epoch is not enough: a deposed leader
    /// can have one and lack records that were committed later.
    fn extends(&self, other: &Self) -> bool {
        let (Some(log), Some((epoch, end))) = (self.log, other.reach()) else { return false };
        let at_end = log.epochs.iter().rfind(|entry| entry.start_offset < end).map(|entry| entry.epoch);
        // Retention and compaction remove epochs, and a report has only the last ones.
        let is_same = at_end.zip(epoch).is_none_or(|(own, other)| own == other);
        log.end_offset >= end && (is_same || log.high_watermark > end)
    }

    /// Whether this log reaches further than `other`'s, by last epoch and then by end offset.
    fn outranks(&self, other: &Self) -> bool {
        match (self.reach(), other.reach()) {
            (own, theirs) if own == theirs => other.is_incomplete() && !self.is_incomplete(),
            // Retention may have removed all records, and their epochs with them.
            (Some((None, own)), Some((_, theirs))) => own > theirs,
            (Some((_, own)), Some((None, theirs))) => own >= theirs,
            (own, theirs) => own > theirs,
        }
    }
}

/// The first of the replicas whose log reaches furthest.
fn furthest<'r, 'a>(replicas: impl Iterator<Item = &'r Replica<'a>>) -> Option<&'r Replica<'a>> {
    replicas.reduce(|best, next| if next.outranks(best) { next } else { best })
}

impl<'a> Comparison<'a> {
    pub(super) fn new(
        view: View<'a>,
        id: PartitionId,
        partition: &Partition,
        replicas: &[BrokerId],
        may_lead: impl Fn(BrokerId) -> bool,
    ) -> Self {
        let registered = replicas.iter().filter_map(|replica| view.image.cluster().broker(*replica));
        let replicas = registered.map(|broker| Replica {
            broker,
            log: reported_log(view, id, partition, broker.id),
            may_lead: may_lead(broker.id),
            has_directory: partition.directory_of(broker.id).is_none_or(|directory| broker.has_online(directory)),
            was_in_sync: partition.was_in_sync(broker.id),
        });
        Self { view, replicas: replicas.collect() }
    }

    /// The replicas that may lead.
    fn available(&self) -> impl Iterator<Item = &Replica<'a>> {
        self.replicas.iter().filter(|replica| replica.may_lead)
    }

    /// The available replicas that have reported their logs.
    fn candidates(&self) -> impl Iterator<Item = &Replica<'a>> {
        self.available().filter(|replica| replica.log.is_some())
    }

    /// The candidates of the last ISR and ELR.
    fn members(&self) -> impl Iterator<Item = &Replica<'a>> {
        self.candidates().filter(|replica| replica.was_in_sync)
    }

    fn cannot_report(&self, replica: &Replica<'_>) -> bool {
        self.view.reports.cannot_report(replica.broker)
    }

    /// The furthest log of the last ISR and ELR, or the furthest that extends it.
    fn best(&self) -> Option<&Replica<'a>> {
        let member = furthest(self.members());
        furthest(self.candidates().filter(|replica| member.is_none_or(|member| replica.extends(member))))
    }

    /// Whether a replica was in sync and only its process has died. That is no proof, so a minority of the replicas gives
    /// the others a moment to start.
    pub(super) fn has_intact_member(&self) -> bool {
        let is_majority = 2 * self.candidates().count() > self.replicas.len();
        let mut intact = self.members().filter(|member| member.log.is_some_and(|log| log.is_intact));
        intact.any(|member| is_majority || self.view.reports.has_settled(member.broker))
    }

    /// The replicas that may have committed records that the best log lacks.
    pub(super) fn awaited(&self) -> Vec<BrokerId> {
        self.replicas.iter().filter(|replica| self.awaits(replica)).map(|replica| replica.broker.id).collect()
    }

    /// Whether the election waits for this replica.
    fn awaits(&self, replica: &Replica<'_>) -> bool {
        let broker = replica.broker;
        if replica.log.is_some() {
            // Its log is known, so it matters only if that is better than the best one that is available.
            let is_better = self.best().is_none_or(|best| replica.reach() != best.reach() && replica.outranks(best));
            return !replica.may_lead && is_better && !self.has_intact_member();
        }

        let is_running =
            replica.has_directory && !broker.in_controlled_shutdown && self.view.reports.is_running(broker);
        // A replica that went offline before the end of a member's log is covered by that log.
        let is_covered = self.members().filter_map(|member| member.log).any(|log| log.covered.contains(&broker.id.0));
        let cannot_help = is_covered && !replica.was_in_sync;
        let is_expected = if self.cannot_report(replica) { !cannot_help } else { !self.is_overdue() };
        (is_running && is_expected) || !(self.has_intact_member() || cannot_help)
    }

    /// Whether a running replica without a report counts as absent. Its disk may be full or hang.
    fn is_overdue(&self) -> bool {
        self.candidates().any(|candidate| self.view.reports.has_waited(candidate.broker))
    }

    /// The leader that loses nothing that another replica has. If a log cannot be compared, Kafka's choice stands in:
    /// `last_leader`, unless it is incomplete or another log extends it.
    pub(super) fn winner(&self, last_leader: Option<BrokerId>) -> Option<BrokerId> {
        let mut awaited = self.replicas.iter().filter(|replica| self.awaits(replica)).peekable();
        let winner = if awaited.peek().is_none() {
            self.best()
        } else if awaited.any(|replica| self.cannot_report(replica)) {
            self.beside_kafka(self.available().find(|replica| Some(replica.broker.id) == last_leader)?)
        } else {
            None
        };
        winner.map(|winner| winner.broker.id)
    }

    /// The winner if an awaited replica is on a broker that reports no logs, such as Kafka's.
    fn beside_kafka<'s>(&'s self, last_leader: &'s Replica<'a>) -> Option<&'s Replica<'a>> {
        let mut members = self.replicas.iter().filter(|replica| replica.was_in_sync && self.awaits(replica));
        let complete = self.best().filter(|best| !best.is_incomplete());

        if last_leader.is_incomplete() {
            let unknown = self.available().filter(|replica| self.cannot_report(replica));
            let other = complete.into_iter().chain(unknown).min_by_key(|replica| !replica.was_in_sync);
            return other.filter(|other| other.was_in_sync || members.next().is_none());
        }

        // A last leader that was not in sync has taken the place of one that has lost its disk.
        let is_substitute = !last_leader.was_in_sync;
        if is_substitute && members.any(|member| !self.cannot_report(member)) {
            return None;
        }

        if self.cannot_report(last_leader) {
            return complete.filter(|best| is_substitute && best.was_in_sync).or(Some(last_leader));
        }
        last_leader.log.and(self.best())
    }

    /// Whether the replica `id` is known to have no committed record that `winner` lacks.
    pub(super) fn rules_out(&self, id: BrokerId, winner: BrokerId) -> bool {
        let is_compared = self.best().is_some_and(|best| best.broker.id == winner);
        let is_excluded = |it: &Replica<'_>| it.broker.id == id && !self.awaits(it);
        id == winner || (is_compared && self.replicas.iter().any(is_excluded))
    }

    /// Whether an available replica is about to report a log that could change the [`unclean_winner`](Self::unclean_winner).
    pub(super) fn expects_report(&self) -> bool {
        self.available().count() > 1
            && !self.is_overdue()
            && self.available().any(|it| it.log.is_none() && !self.cannot_report(it))
    }

    /// The best of the available replicas. As in Kafka it is the first, if that one's log cannot be compared.
    pub(super) fn unclean_winner(&self) -> Option<BrokerId> {
        let first = self.available().find(|replica| !replica.is_incomplete());
        first.filter(|first| self.cannot_report(first)).or(self.best()).or(first).map(|winner| winner.broker.id)
    }
}

#[cfg(test)]
mod tests;

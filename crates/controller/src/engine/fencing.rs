//! Takes the partitions from lost brokers: at the end of their sessions, or early by the rules of [`crate::failover`].

use std::collections::BTreeSet;
use std::time::Duration;

use milena_metadata::{Broker, PartitionId, PartitionSet, is_internal};
use milena_types::BrokerId;

use super::Active;
use crate::cluster::evacuation::Evacuation;
use crate::cluster::heartbeat;
use crate::failover::SilentBroker;
use crate::partitions::change::{BrokerChange, PartitionChangeBuilder, elect_all};
use crate::view::{Records, View};

impl Active {
    /// When [`replace_lost`](Self::replace_lost) has work, apart from silent brokers. Their witnesses cause steps.
    pub(super) fn next_replacement(&self) -> Option<Duration> {
        let is_due = self.evacuation.is_some() || self.next_refusing().is_some();
        if is_due { Some(Duration::ZERO) } else { self.sessions.next_expiry() }
    }

    /// The records of the next decision on a lost broker. `local` is this node's id.
    ///
    /// Brokers that were lost earlier come first. Otherwise one of them could be left as the last member of an ISR.
    pub(super) fn replace_lost(&mut self, now: Duration, local: BrokerId) -> Option<Records> {
        self.evacuate(now, local)
            .or_else(|| self.fence_due(now, local))
            .or_else(|| self.replace_refusing(now, local))
            .or_else(|| self.fence_silent())
    }

    /// The records of the next step of an evacuation, which begins if sessions have expired.
    fn evacuate(&mut self, now: Duration, local: BrokerId) -> Option<Records> {
        let cluster = self.pending.image.cluster();
        let lost =
            Vec::from_iter(self.sessions.expired(now).filter(|id| cluster.broker(*id).is_some_and(|it| !it.fenced)));

        // The successor of this node's previous process waits for its fencing.
        if !lost.contains(&local)
            && self.sessions.ending().next().is_none()
            && let Some(evacuation) = Evacuation::plan(&self.pending.image, &lost, &BTreeSet::new())
        {
            tracing::info!(brokers = ?lost, "fencing brokers whose sessions have timed out");
            lost.iter().for_each(|id| self.sessions.begin_ending(*id, now));
            self.evacuation = Some(evacuation);
        }

        let records = self.evacuation.as_mut()?.step(self.pending.view(&self.reports), &self.sessions);
        self.evacuation.take_if(|_| records.is_none());
        records
    }

    /// The records for the first broker whose time is up, and for which that has consequences.
    fn fence_due(&mut self, now: Duration, local: BrokerId) -> Option<Records> {
        while let Some(id) = self.sessions.next_to_fence(now) {
            if let Some(records) = self.fence_lost(id, now, local) {
                return Some(records);
            }
        }
        None
    }

    /// The records for a broker whose session has expired, or whose ending is due.
    pub(super) fn fence_lost(&mut self, id: BrokerId, now: Duration, local: BrokerId) -> Option<Records> {
        let was_ending = self.sessions.finish_ending(id);

        // After a refusal the broker may be alive, so its session goes on.
        if !self.sessions.expired(now).any(|expired| expired == id) {
            let broker = self.pending.image.cluster().broker(id).filter(|broker| !broker.fenced)?;
            self.reports.failover.on_fenced(broker, self.pending.end_offset);
            return Some(heartbeat::fence(self.pending.view(&self.reports), broker));
        }

        self.sessions.end(id);
        let was_fenced_early = self.reports.failover.on_session_ended(id);
        let view = self.pending.view(&self.reports);
        let broker = view.image.cluster().broker(id)?;
        if !broker.fenced {
            // The session of this node's previous process has not timed out. It was expired from the start.
            if id != local && !was_ending {
                tracing::info!(broker = id.0, "fencing a broker whose session has timed out");
            }
            return Some(heartbeat::fence(view, broker));
        }

        // Unclean elections have waited for the end of this session.
        was_fenced_early.then(|| elect_all(view, BrokerChange::Leaving(id), |it| it.leader.is_none()))
    }

    /// A refusing broker waits until those that were lost earlier are fenced.
    fn next_refusing(&self) -> Option<&Broker> {
        let broker = self.reports.failover.refusing_broker(self.pending.image.cluster())?;
        self.sessions.ending().next().is_none().then_some(broker)
    }

    /// The first records that replace a broker which refuses connections. It may be alive and serve its clients, so it
    /// keeps its coordinators, and stays unfenced, until its lease has run out.
    fn replace_refusing(&mut self, now: Duration, local: BrokerId) -> Option<Records> {
        let id = self.next_refusing()?.id;
        let broker = self.pending.image.cluster().broker(id)?;
        if only_rejects_writes(self.pending.view(&self.reports), id) {
            // Another replica may yet join the ISR.
            self.reports.failover.on_needed(broker);
            return None;
        }

        let lease = self.reports.failover.begin_replacement(broker);
        tracing::info!(broker = id.0, "fencing a broker that refuses connections; its process has probably ended");

        let view = self.pending.view(&self.reports);
        let kept = if lease.is_zero() { BTreeSet::new() } else { coordinators(view, id) };
        self.sessions.begin_ending(id, if kept.is_empty() { now } else { now + lease });

        self.evacuation = Evacuation::plan(view.image, &[id], &kept);
        if self.evacuation.is_some() || kept.is_empty() {
            return self.replace_lost(now, local);
        }

        let hosted = view.partitions_in(PartitionSet::OnBroker(id));
        let moved = hosted.filter(|(topic, index, it)| it.isr.contains(&id) && !kept.contains(&(topic.id, *index)));
        let changes = moved.filter_map(|(topic, index, partition)| {
            PartitionChangeBuilder::new(view, topic, index, partition).leaving_unfenced(id).build()
        });
        Some(changes.map(Into::into).collect())
    }

    /// The records that fence one silent broker early, by the rules of [`crate::failover`]. Its session goes on,
    /// because the broker may be alive.
    fn fence_silent(&mut self) -> Option<Records> {
        let cluster = self.pending.image.cluster();
        let silent = Vec::from_iter(self.reports.failover.silent_brokers(cluster));
        let &SilentBroker { broker, witness } =
            silent.iter().find(|it| self.reports.failover.may_fence(cluster, it.broker))?;
        if is_needed(self.pending.view(&self.reports), broker.id, &silent) {
            self.reports.failover.on_needed(broker);
            return None;
        }

        tracing::warn!(
            "Fencing broker {} early: neither this controller nor broker {witness} hears from it",
            broker.id
        );

        // If a whole ISR is silent, all its members stay eligible.
        for SilentBroker { broker, .. } in &silent {
            self.reports.record_silence(broker.id);
        }

        self.reports.failover.on_fenced(broker, self.pending.end_offset);
        Some(heartbeat::fence(self.pending.view(&self.reports), broker))
    }
}

/// The partitions of the coordinators that a broker runs.
fn coordinators(view: View<'_>, id: BrokerId) -> BTreeSet<PartitionId> {
    let hosted = view.partitions_in(PartitionSet::OnBroker(id));
    let led = hosted.filter(|(topic, _, partition)| partition.leader == Some(id) && is_internal(&topic.name));
    led.map(|(topic, index, _)| (topic.id, index)).collect()
}

/// Whether a broker leads nothing, and an ISR would fall below its minimum without it. One that leads has probably ended,
/// so its consumers gain by its fencing even if no write does.
fn only_rejects_writes(view: View<'_>, id: BrokerId) -> bool {
    let hosted = || view.partitions_in(PartitionSet::OnBroker(id));
    hosted().all(|(.., partition)| partition.leader != Some(id))
        && hosted().any(|(topic, index, partition)| {
            let min_isr = PartitionChangeBuilder::new(view, topic, index, partition).min_isr();
            partition.isr.contains(&id) && partition.isr.len() == min_isr
        })
}

/// Whether the partitions are better off waiting for one of the `silent` brokers.
fn is_needed(view: View<'_>, id: BrokerId, silent: &[SilentBroker<'_>]) -> bool {
    let is_heard = |member: &&BrokerId| silent.iter().all(|it| it.broker.id != **member);
    let (mut rejects_writes, mut resumes_writes) = (false, false);

    let hosted = view.partitions_in(PartitionSet::OnBroker(id));
    for (topic, index, partition) in hosted.filter(|(.., it)| it.isr.contains(&id)) {
        let min_isr = PartitionChangeBuilder::new(view, topic, index, partition).min_isr();
        // The other replica would commit alone.
        if partition.isr.len() == 2 && min_isr <= 1 {
            return true;
        }

        rejects_writes |= partition.isr.len() == min_isr;
        resumes_writes |= partition.leader == Some(id) && partition.isr.iter().filter(is_heard).count() >= min_isr;
    }

    // Writes that wait succeed when the broker is back, and rejected ones may not be retried. Where it only follows, the
    // leader removes it without a fencing.
    rejects_writes && !resumes_writes
}

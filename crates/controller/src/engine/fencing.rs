//! Takes the partitions from lost brokers: at the end of their sessions, or early by the rules of [`crate::failover`].

use std::time::Duration;

use milena_metadata::PartitionSet;
use milena_types::BrokerId;

use super::Active;
use crate::cluster::evacuation::Evacuation;
use crate::cluster::heartbeat;
use crate::failover::SilentBroker;
use crate::partitions::change::{BrokerChange, PartitionChangeBuilder, elect_all};
use crate::view::{Records, View};

impl Active {
    /// The records of the next decision on a lost broker. `local` is this node's id.
    pub(super) fn replace_lost(&mut self, now: Duration, local: BrokerId) -> Option<Records> {
        self.evacuate(now, local).or_else(|| self.expire_session(now, local)).or_else(|| self.fence_silent())
    }

    /// Starts to evacuate these unfenced brokers, unless they have few partitions or others are not fenced yet. Their
    /// sessions then stay expired, so a tick is due until they are fenced.
    pub(super) fn begin_evacuation(&mut self, lost: &[BrokerId], now: Duration) -> bool {
        if self.sessions.ending().next().is_some() {
            return false;
        }

        self.evacuation = Evacuation::plan(&self.pending.image, lost);
        for id in lost.iter().filter(|_| self.evacuation.is_some()) {
            self.sessions.begin_ending(*id, now);
        }
        self.evacuation.is_some()
    }

    /// The records of the next step of an evacuation, which begins if sessions have expired.
    fn evacuate(&mut self, now: Duration, local: BrokerId) -> Option<Records> {
        let cluster = self.pending.image.cluster();
        let lost =
            Vec::from_iter(self.sessions.expired(now).filter(|id| cluster.broker(*id).is_some_and(|it| !it.fenced)));
        // The successor of this node's previous process waits for its fencing.
        if !lost.contains(&local) && self.begin_evacuation(&lost, now) {
            tracing::info!(brokers = ?lost, "fencing brokers whose sessions have timed out");
        }

        let records = self.evacuation.as_mut()?.step(self.pending.view(&self.reports), &self.sessions);
        self.evacuation.take_if(|_| records.is_none());
        records
    }

    /// The records for the first expired session that has consequences.
    fn expire_session(&mut self, now: Duration, local: BrokerId) -> Option<Records> {
        while let Some(id) = self.sessions.next_to_fence(now) {
            let is_evacuated = self.sessions.is_ending(id);
            self.sessions.end(id);
            let was_fenced_early = self.reports.failover.on_session_ended(id);
            let view = self.pending.view(&self.reports);
            let Some(broker) = view.image.cluster().broker(id) else { continue };

            if !broker.fenced {
                // The session of this node's previous process has not timed out. It was expired from the start.
                if id != local && !is_evacuated {
                    tracing::info!(broker = id.0, "fencing a broker whose session has timed out");
                }
                return Some(heartbeat::fence(view, broker));
            }

            // Unclean elections have waited for the end of this session.
            if was_fenced_early {
                return Some(elect_all(view, BrokerChange::Leaving(id), |it| it.leader.is_none()));
            }
        }
        None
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

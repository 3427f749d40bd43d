//! Returns the leaderships that this broker holds in place of one that was replaced and is back. Kafka would not have
//! moved them, so their return must lose nothing: the leader stops taking writes, waits until the ISR has all records,
//! and only then asks the controller for the election.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use milena_isr::{Barrier, CommitTicket};
use milena_protocol::messages::broker_heartbeat_request::Handover;
use milena_replica::partition::{Drain, Partition};
use milena_replica::replicas::Replicas;
use milena_runtime::Env;
use milena_types::BrokerId;
use tokio::time::sleep;

use super::{Failover, POLL_INTERVAL, Registration};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The time that it takes to find a broker slow. It is also the pause between two attempts.
const WELL_FOR: Duration = Duration::from_secs(10);
/// Limit on the wait for the followers, during which producers are turned away.
pub(crate) const MAX_DRAIN: Duration = Duration::from_secs(2);
/// Limit on the partitions of one heartbeat.
const MAX_HANDOVERS: usize = 1000;

impl Failover {
    /// Runs until it is dropped.
    pub(crate) async fn return_leaderships(&self, env: &Env, replicas: &Replicas) {
        let mut due_at = BTreeMap::new();
        loop {
            if due_at.is_empty() {
                self.peer_returned.notified().await;
            }
            sleep(CHECK_INTERVAL).await;

            let returned = self.returned_peers();
            due_at.retain(|peer, _| returned.contains(peer));
            for peer in returned {
                if *due_at.entry(peer).or_insert(env.monotonic() + WELL_FOR) <= env.monotonic() {
                    for partitions in self.owed_to(peer, replicas).chunks(MAX_HANDOVERS) {
                        self.hand_over(env, partitions, peer.0).await;
                    }
                    due_at.remove(&peer);
                }
            }
        }
    }

    /// The brokers that want their leaderships back, and are neither silent nor slow.
    fn returned_peers(&self) -> Vec<Registration> {
        let state = self.state.lock();
        let well = state.report.peers.iter().filter(|it| !it.is_silent && !it.is_slow).map(|it| (it.id, it.epoch));
        well.filter(|peer| state.prober(*peer).is_some_and(|prober| prober.has_returned)).collect()
    }

    fn owed_to(&self, peer: Registration, replicas: &Replicas) -> Vec<Arc<Partition>> {
        let topics = replicas.topics();
        let absences = self.absences.lock();
        let owed = absences.iter().filter(|(_, absence)| absence.leader == Some(peer));
        let led = owed.filter_map(|(&(topic, index), _)| topics.by_id(topic)?.leader(index).ok().cloned());
        led.filter(|partition| !Drain::would_lose_writes(partition)).collect()
    }

    async fn hand_over(&self, env: &Env, partitions: &[Arc<Partition>], successor: BrokerId) {
        // Without a controller, the writes would stop for nothing.
        let barrier = self.state.lock().lease.next_barrier();
        if self.state.lock().is_controller_kafka || !self.pass(env, barrier).await {
            return;
        }

        let mut draining =
            Vec::from_iter(partitions.iter().filter_map(|it| Some((it, it.handover().begin(successor)?))));
        let deadline = env.monotonic() + MAX_DRAIN;
        while !draining.is_empty() && env.monotonic() < deadline {
            sleep(POLL_INTERVAL).await;
            let drained = draining.extract_if(.., |(it, end)| it.commit_status(*end) == Some(Ok(())));
            let drained = Vec::from_iter(drained.filter(|(partition, _)| partition.handover().confirm()));
            if !drained.is_empty() {
                self.elect(env, &drained, successor).await;
            }
        }
        partitions.iter().for_each(|partition| partition.handover().end());
    }

    /// Returns once this broker has applied the controller's decision.
    async fn elect(&self, env: &Env, drained: &[(&Arc<Partition>, CommitTicket)], successor: BrokerId) {
        let handovers = drained.iter().map(|(partition, end)| Handover {
            topic_id: partition.topic.id,
            partition: partition.index,
            leader_epoch: end.leader_epoch.0,
            successor: successor.0,
        });
        let barrier = self.change(|state| {
            // The successor's coordinators may respond before this broker has applied the election.
            state.lease.revoke();
            let barrier = state.lease.next_barrier();
            state.handovers = Some((barrier, handovers.collect()));
            barrier
        });

        self.pass(env, barrier).await;
        self.change(|state| state.handovers = None);
    }

    /// Waits for a barrier for at most a session, and returns whether it is passed.
    async fn pass(&self, env: &Env, barrier: Barrier) -> bool {
        while !self.poll_barrier(&mut self.state.lock(), barrier, env.monotonic()) {
            sleep(POLL_INTERVAL).await;
        }
        self.state.lock().lease.has_passed(barrier)
    }
}

//! Which brokers have left the ISRs and the leaderships of this broker's partitions. Each replica reads that from the
//! metadata, so it survives a change of the leader and of the controller.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_metadata::{Cluster, Delta, Image, Partition, PartitionId};
use milena_peers::metadata_cache::MetadataCache;
use milena_replica::replicas::Replicas;
use milena_types::BrokerId;

use super::{Failover, Registration};

/// By partition. One without an absence has no entry.
pub(super) type Absences = BTreeMap<PartitionId, Absence>;

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Absence {
    /// The processes that have left the ISR, and when.
    followers: Vec<(Registration, Duration)>,
    /// The first leader that has left it since the last planned election.
    pub leader: Option<Registration>,
}

impl Absence {
    /// That of a partition which is new to this broker. Its first leader may have left it in the same batch of metadata.
    fn of_new(cluster: &Cluster, new: &Partition) -> Self {
        let absent = new.replicas.first().filter(|id| !new.isr.contains(id));
        Self { followers: Vec::new(), leader: absent.and_then(|id| Some((*id, cluster.broker(*id)?.epoch))) }
    }

    /// Follows a change of the partition. `cluster` is from before it.
    fn update(&mut self, cluster: &Cluster, old: &Partition, new: &Partition, now: Duration) {
        let process = |id| cluster.broker(id).map(|broker| (id, broker.epoch));
        let is_replica = |it: &Registration| new.replicas.contains(&it.0) && process(it.0) == Some(*it);

        let left = old.isr.iter().filter(|id| !new.isr.contains(id));
        self.followers.extend(left.filter_map(|id| Some((process(*id)?, now))));
        self.followers.retain(|(it, _)| is_replica(it) && !new.isr.contains(&it.0));

        self.leader = match old.leader.filter(|_| new.leader != old.leader) {
            // A leader stays in the ISR only if the election was planned, and that choice stands.
            Some(id) if new.leader.is_some() && new.isr.contains(&id) => None,
            Some(id) => self.leader.filter(is_replica).or(process(id)),
            None => self.leader,
        };
        // Nothing is taken from the preferred replica: the operator could not elect it, because it leads already.
        let is_preferred = new.leader == new.replicas.first().copied();
        self.leader = self.leader.filter(|it| is_replica(it) && new.leader != Some(it.0) && !is_preferred);
    }
}

impl Failover {
    /// Call before `image` becomes visible.
    pub(crate) fn record_absences(
        &self,
        metadata: &MetadataCache,
        replicas: &Replicas,
        image: &Image,
        delta: &Delta,
        now: Duration,
    ) {
        if !self.state.lock().rules.shrinks_early {
            return self.absences.lock().clear();
        }
        for id in delta.topics.deleted.keys() {
            self.absences.lock().extract_if((*id, 0)..=(*id, i32::MAX), |_, _| true).for_each(drop);
        }

        let before = metadata.image();
        let topics = replicas.topics();
        let own = metadata.node.id;
        let (mut leads_again, mut has_left) = (false, false);
        for (&topic, index) in delta.topics.changed.iter().flat_map(|(id, it)| it.iter().map(move |at| (id, *at))) {
            let mut absences = self.absences.lock();
            let mut absence = absences.remove(&(topic, index)).unwrap_or_default();
            let states = [before.topics(), image.topics()].map(|it| it.get_by_id(topic)?.partition(index));
            let [old, Some(new)] = states else { continue };
            let Some(hosted) = topics.by_id(topic).and_then(|it| it.partition(index)) else { continue };

            leads_again |= new.leader == Some(own) && absence.leader.is_some_and(|(id, _)| id == own);
            if old.is_some_and(|old| old.isr.contains(&own)) && !new.isr.contains(&own) {
                has_left = true;
                hosted.suspend_throttle(metadata.config().replica_lag_time_max());
            }

            if let Some(former) = old.and_then(|old| old.leader).filter(|id| *id != own && new.leader == Some(own)) {
                self.take_over_exemption(image.cluster(), former, now);
            }

            match old {
                Some(old) => absence.update(before.cluster(), old, new, now),
                None => absence = Absence::of_new(before.cluster(), new),
            }
            if absence != Absence::default() {
                absences.insert((topic, index), absence);
            }
        }

        // After a refusal, the coordinators follow the other partitions, however often this broker fetches meanwhile.
        if has_left {
            self.change(|state| state.lease.revoke());
        }

        // The exemption counts from the return of the leaderships.
        let exemption = &mut self.state.lock().exemption;
        if leads_again && exemption.has_returned() {
            exemption.on_returned(now);
        }
    }

    /// When the running process of a broker left a partition's ISR, unless it has returned or was never in it.
    pub(crate) fn left_isr_at(&self, cluster: &Cluster, partition: PartitionId, id: BrokerId) -> Option<Duration> {
        let process = (id, cluster.broker(id)?.epoch);
        self.absences.lock().get(&partition)?.followers.iter().find(|(it, _)| *it == process).map(|(_, at)| *at)
    }
}

#[cfg(test)]
mod tests {
    use milena_replica::testing::image::{broker, image, topic};

    use super::*;

    /// A leader and its ISR.
    type Step = (i32, &'static [i32]);

    #[test]
    fn a_leadership_is_owed_to_the_first_leader_that_left_unless_an_election_was_planned() {
        let image = image([1, 2, 3].map(|id| broker(id, false)).into_iter().chain(topic("t", 1, &[&[1, 2, 3]])));
        let rows: [(&[Step], i32, &[i32]); 10] = [
            (&[(1, &[1, 2])], -1, &[3]),
            (&[(2, &[1, 2, 3])], -1, &[]),
            (&[(2, &[2, 3])], 1, &[1]),
            (&[(2, &[2, 3]), (2, &[1, 2, 3])], 1, &[]),
            (&[(2, &[2, 3]), (3, &[3])], 1, &[1, 2]),
            (&[(2, &[2, 3]), (3, &[2, 3])], -1, &[1]),
            (&[(2, &[2, 3]), (2, &[1, 2, 3]), (1, &[1, 3])], -1, &[2]),
            (&[(2, &[1, 2, 3]), (3, &[1, 3])], 2, &[2]),
            (&[(2, &[1, 2, 3]), (1, &[1, 3])], -1, &[2]),
            (&[(-1, &[]), (3, &[3])], 1, &[1, 2]),
        ];
        for (steps, leader, followers) in rows {
            let mut absence = Absence::default();
            let mut old = Partition::clone(image.topics().get("t").unwrap().partition(0).unwrap());
            for &(leader, isr) in steps {
                let isr = BrokerId::list_from_wire(isr).to_vec();
                let new = Partition { leader: BrokerId::from_wire(leader), isr: isr[..].into(), ..old.clone() };
                absence.update(image.cluster(), &old, &new, Duration::ZERO);
                old = new;
            }
            assert_eq!(BrokerId::to_wire(absence.leader.map(|(id, _)| id)), leader, "{steps:?}");
            assert_eq!(Vec::from_iter(absence.followers.iter().map(|((id, _), _)| id.0)), followers, "{steps:?}");
        }
    }

    #[test]
    fn a_new_partition_is_owed_to_its_preferred_replica_if_that_has_left_already() {
        let image = image([1, 2, 3].map(|id| broker(id, false)).into_iter().chain(topic("t", 1, &[&[1, 2, 3]])));
        let created = image.topics().get("t").unwrap().partition(0).unwrap();
        for (isr, owed_to) in [(&[1, 2, 3][..], -1), (&[1, 2], -1), (&[2, 3], 1)] {
            let isr = BrokerId::list_from_wire(isr).to_vec();
            let new = Partition { leader: Some(isr[0]), isr: isr[..].into(), ..Partition::clone(created) };
            let absence = Absence::of_new(image.cluster(), &new);
            assert_eq!(BrokerId::to_wire(absence.leader.map(|(id, _)| id)), owed_to, "{new:?}");
        }
    }
}

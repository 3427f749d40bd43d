//! The former leaders of the coordinators' partitions. The controller waits for a [lease](milena_isr::Lease) only when it fences a
//! broker. After any other election the new coordinator waits instead, or the former one could give an offset that is older than
//! an acknowledged one.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_isr::MAX_SILENCE;
use milena_metadata::{Delta, Image, PartitionId, is_internal};
use milena_replica::partition::Partition;
use milena_types::BrokerId;

use super::Failover;

/// Those that may still have a lease, and until when.
pub(super) type Predecessors = BTreeMap<(PartitionId, BrokerId), Duration>;

impl Failover {
    /// Call before the coordinators follow `image`.
    pub(crate) fn record_predecessors(&self, before: &Image, image: &Image, delta: &Delta, now: Duration) {
        let mut predecessors = self.predecessors.lock();
        for (id, indexes) in &delta.topics.changed {
            let Some(topic) = image.topics().get_by_id(*id).filter(|topic| is_internal(&topic.name)) else { continue };
            for (index, new) in indexes.iter().filter_map(|index| Some((*index, topic.partition(*index)?))) {
                let Some(old) = before.topics().get_by_id(*id).and_then(|it| it.partition(index)) else { continue };

                // One update may span several elections.
                let mut former = Vec::from_iter(old.leader);
                if new.leader_epoch.0 - old.leader_epoch.0 > 1 {
                    former.extend(old.replicas.iter().chain(&new.replicas));
                }
                former.retain(|broker| Some(*broker) != new.leader);
                predecessors.extend(former.into_iter().map(|broker| (((*id, index), broker), now + MAX_SILENCE)));
                if let Some(leader) = new.leader {
                    predecessors.remove(&((*id, index), leader));
                }
            }
        }

        // A broker that is fenced has no lease, and one that stops has given it up.
        let may_have_lease = |id| image.cluster().broker(id).is_none_or(|broker| broker.is_active());
        predecessors.retain(|(_, broker), until| *until > now && may_have_lease(*broker));
    }

    /// Whether a former leader may not know of its successor yet. One that has fetched from it does.
    pub(crate) fn awaits_predecessor(&self, partition: &Partition, now: Duration) -> bool {
        let id = partition.id();
        let predecessors = self.predecessors.lock();
        let of_partition = predecessors.range((id, BrokerId(0))..=(id, BrokerId(i32::MAX)));
        let leased = Vec::from_iter(of_partition.filter(|(_, until)| **until > now).map(|((_, broker), _)| *broker));
        drop(predecessors);

        leased.iter().any(|broker| !partition.has_fetched(*broker)) && self.state.lock().rules.fences_early
    }
}

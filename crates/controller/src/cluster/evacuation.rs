//! Takes lost brokers out of many partitions in steps, ahead of their fencing.
//!
//! One decision for all of a broker's partitions would delay every new leader until the last ISR has shrunk, and would
//! copy each topic once for every broker of a lost rack. An evacuation visits the partitions of all lost brokers together,
//! in the order of their ids: first for new leaders, and then for the ISRs. Other requests are served between its steps.
//!
//! It is only a head start. The fencing that follows changes whatever is left, such as the partitions with several lost
//! replicas, whose outcome depends on the order of the fencings.

use std::collections::BTreeSet;

use milena_metadata::{Image, PartitionId, PartitionSet};
use milena_types::BrokerId;

use super::sessions::BrokerSessions;
use crate::partitions::change::PartitionChangeBuilder;
use crate::view::{Records, View};

/// The records of one step. Brokers with fewer replicas together are fenced at once.
const STEP_RECORDS: usize = if cfg!(test) { 100 } else { 4000 };

pub(crate) struct Evacuation {
    /// Each partition with exactly one lost replica, ascending.
    replicas: Vec<(PartitionId, BrokerId)>,
    /// Counts through `replicas` twice.
    visited: usize,
}

impl Evacuation {
    /// `None` if these brokers have too few replicas for it. The `kept` partitions are left to the fencing.
    pub(crate) fn plan(image: &Image, lost: &[BrokerId], kept: &BTreeSet<PartitionId>) -> Option<Self> {
        let hosted = |id: BrokerId| image.topics().ids_in(PartitionSet::OnBroker(id)).map(move |it| (it, id));
        let mut all = Vec::from_iter(lost.iter().copied().flat_map(hosted).filter(|(it, _)| !kept.contains(it)));

        // A stable sort merges the brokers' lists, which are in order already.
        all.sort_by_key(|(partition, _)| *partition);
        let alone = all.chunk_by(|one, other| one.0 == other.0).filter(|replicas| replicas.len() == 1);
        let replicas = Vec::from_iter(alone.map(|replicas| replicas[0]));
        (replicas.len() > STEP_RECORDS).then_some(Self { replicas, visited: 0 })
    }

    /// The records of the next step; `None` at the end.
    pub(crate) fn step(&mut self, view: View<'_>, sessions: &BrokerSessions) -> Option<Records> {
        let count = self.replicas.len();
        let mut records = Records::with_capacity(STEP_RECORDS);
        while self.visited < 2 * count && records.len() < STEP_RECORDS {
            let ((topic_id, index), id) = self.replicas[self.visited % count];
            let is_first_pass = self.visited < count;
            self.visited += 1;

            // Since the plan, the topic may have been deleted, or a new process may have replaced the broker.
            if let Some(topic) = view.image.topics().get_by_id(topic_id)
                && let Some(partition) = topic.partition(index)
                && (if is_first_pass { partition.leader == Some(id) } else { partition.isr.contains(&id) })
                && sessions.is_ending(id)
            {
                let builder = PartitionChangeBuilder::new(view, topic, index, partition);
                records.extend(builder.leaving_unfenced(id).build().map(Into::into));
            }

            // The second pass must see the changes of the first.
            if self.visited == count && !records.is_empty() {
                break;
            }
        }
        (!records.is_empty()).then_some(records)
    }
}

//! The sizes of the logs in one directory. The sizes of idle partitions are remembered.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_ordered::CollectOrdered;
use milena_protocol::Uuid;

use crate::partition::Partition;
use crate::replicas::{Changes, Replicas, Visit};
use crate::topic::TopicIdentity;

/// The bytes of each topic.
pub(super) type Sizes = BTreeMap<Uuid, (Arc<TopicIdentity>, u64)>;

#[derive(Default)]
pub(super) struct LogSizes {
    visit: Visit,
    /// The bytes by partition index; `None` for a log that is elsewhere.
    topics: BTreeMap<Uuid, (Arc<TopicIdentity>, Vec<Option<u64>>)>,
}

impl LogSizes {
    /// The topics that have a log in the directory.
    pub(super) fn measure(&mut self, directory: usize, replicas: &Replicas) -> Sizes {
        if let Some(Changes { removed, changed }) = replicas.changed_since(&mut self.visit) {
            for (topic, index) in removed {
                if let Some(bytes) = self.topics.get_mut(&topic.id).and_then(|(_, logs)| logs.get_mut(index as usize)) {
                    *bytes = None;
                }
            }
            self.topics.retain(|_, (_, logs)| logs.iter().any(Option::is_some));
            for partition in changed.iter() {
                self.read(directory, partition);
            }
        } else {
            self.topics.clear();
            for partition in replicas.topics().partitions() {
                self.read(directory, partition);
            }
        }

        let totals = self.topics.values().filter_map(|(topic, logs)| {
            let bytes = logs.iter().flatten().copied().reduce(u64::saturating_add)?;
            Some((topic.id, (Arc::clone(topic), bytes)))
        });
        totals.collect_map()
    }

    fn read(&mut self, directory: usize, partition: &Partition) {
        let (_, logs) =
            self.topics.entry(partition.topic.id).or_insert_with(|| (Arc::clone(&partition.topic), Vec::new()));
        let index = partition.index as usize;
        logs.resize(logs.len().max(index + 1), None);
        logs[index] = (partition.directory().index == directory).then(|| partition.observe_log().size());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::image::id;
    use crate::testing::partitions::{append, topic};

    #[test]
    fn idle_logs_count_until_their_topic_is_removed() {
        let replicas = topic(&[&[&[1]], &[&[1]]]);
        let partitions = Vec::from_iter(replicas.topics().partitions().cloned());
        let batch = partitions[0].log().size();
        let mut sizes = LogSizes::default();
        for batches in 2..5 {
            for partition in replicas.active().iter() {
                (0..2).for_each(|_| partition.age_recent());
                partition.rest(0, false);
            }
            assert_eq!(sizes.measure(0, &replicas)[&id(1)].1, batches * batch);
            append(&partitions[1], &[1]);
        }
        assert!(LogSizes::default().measure(1, &replicas).is_empty());
        replicas.remove([id(1)]);
        assert!(sizes.measure(0, &replicas).is_empty());
    }
}

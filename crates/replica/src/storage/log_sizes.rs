//! The sizes of the logs in one directory. The sizes of idle partitions are remembered.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_protocol::Uuid;

use super::trend::Writes;
use crate::partition::Partition;
use crate::replicas::{Changes, Replicas, Visit};
use crate::topic::TopicIdentity;

/// The bytes of each topic.
pub(super) type Sizes = BTreeMap<Uuid, (Arc<TopicIdentity>, u64)>;

/// The last reading of one log.
#[derive(Clone, Copy)]
struct Reading {
    bytes: u64,
    is_in_sync: bool,
}

#[derive(Default)]
pub(super) struct LogSizes {
    visit: Visit,
    /// The logs by partition index; `None` for one that is elsewhere.
    topics: BTreeMap<Uuid, (Arc<TopicIdentity>, Vec<Option<Reading>>)>,
    /// The changes of the logs that were here and in sync at two readings in a row. That leaves out the copy of a replica,
    /// which ends by itself.
    pub(super) writes: Writes,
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
            let hosted = replicas.topics();
            self.topics.retain(|id, (_, logs)| {
                let Some(topic) = hosted.by_id(*id) else { return false };
                for (_, log) in (0..).zip(logs).filter(|(index, _)| topic.partition(*index).is_none()) {
                    *log = None;
                }
                true
            });
            for partition in hosted.partitions() {
                self.read(directory, partition);
            }
        }

        let totals = self.topics.values().filter_map(|(topic, logs)| {
            let bytes = logs.iter().flatten().map(|log| log.bytes).reduce(u64::saturating_add)?;
            Some((topic.id, (Arc::clone(topic), bytes)))
        });
        totals.collect()
    }

    fn read(&mut self, directory: usize, partition: &Partition) {
        let (_, logs) =
            self.topics.entry(partition.topic.id).or_insert_with(|| (Arc::clone(&partition.topic), Vec::new()));
        let index = partition.index as usize;
        logs.resize(logs.len().max(index + 1), None);

        let read = || Reading { bytes: partition.observe_log().size(), is_in_sync: partition.is_in_sync() };
        let current = (partition.directory().index == directory).then(read);
        if let (Some(before), Some(after)) = (std::mem::replace(&mut logs[index], current), current)
            && before.is_in_sync
            && after.is_in_sync
        {
            self.writes.add(before.bytes, after.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use milena_types::BrokerId;

    use super::*;
    use crate::partition::Leadership;
    use crate::testing::image::id;
    use crate::testing::partitions::{EPOCH, append, led_by, topic};

    #[test]
    fn the_copy_of_a_replica_is_no_write() {
        let replicas = topic(&[&[&[1]]]);
        let partition = Arc::clone(replicas.topics().partitions().next().unwrap());
        let batch = partition.log().size();
        let mut sizes = LogSizes::default();
        let mut written = || {
            // Without the last visit, all logs are read.
            sizes.visit = Visit::default();
            sizes.measure(0, &replicas);
            sizes.writes.grown
        };
        assert_eq!(written(), 0);
        append(&partition, &[1]);
        assert_eq!(written(), batch);

        // The append stands for those of a follower outside the ISR.
        append(&partition, &[1]);
        let outside = Leadership { replicas: BrokerId::list_from_wire(&[1, 2]).to_vec(), ..led_by(2, EPOCH + 1, &[2]) };
        partition.apply_leadership(&outside).unwrap();
        assert_eq!(written(), batch);

        // What it has copied until it was in sync does not count either.
        partition.apply_leadership(&led_by(1, EPOCH + 2, &[1])).unwrap();
        append(&partition, &[1]);
        assert_eq!(written(), batch);
        append(&partition, &[1]);
        assert_eq!(written(), 2 * batch);
    }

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

//! The recent changes of topics that groups must notice: creations, deletions, added partitions and moved replicas. Groups
//! compare them with their subscriptions in their heartbeats. Leaders and ISRs do not affect an assignment.

use std::collections::VecDeque;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use milena_metadata::{Delta, Image};
use milena_types::{BrokerId, Offset};

/// Limit on the remembered changes. A group that has missed more examines all of its topics.
const MAX_CHANGES: usize = 256;

/// Versions are offsets in the metadata log. It is empty until the first update.
#[derive(Default)]
pub(super) struct TopicChanges(ArcSwapOption<History>);

#[derive(Clone)]
struct History {
    /// All changes after this version are in `changes`.
    start: i64,
    /// Versions and topic names, ascending by version.
    changes: VecDeque<(i64, Arc<str>)>,
}

impl TopicChanges {
    /// The version of a visible image.
    pub(super) fn version(&self, image: &Image) -> i64 {
        let last = self.0.load().as_ref().map(|it| it.changes.back().map_or(it.start, |(version, _)| *version));
        // The last change may be in an image that is not visible yet.
        last.unwrap_or(i64::MAX).min(last_offset(image))
    }

    /// The topics that have changed after `version`, if they are known.
    pub(super) fn since(&self, version: i64) -> Option<Vec<Arc<str>>> {
        let history = self.0.load_full().filter(|history| history.start <= version)?;
        let later = history.changes.iter().rev().take_while(|(changed_in, _)| *changed_in > version);
        Some(later.map(|(_, name)| Arc::clone(name)).collect())
    }

    /// Records the changes from `old` to `new`. Only the thread that applies metadata calls this.
    pub(super) fn record(&self, old: &Image, new: &Image, delta: &Delta) {
        let starting_at = |image| Arc::new(History { start: last_offset(image), changes: VecDeque::new() });
        if delta.brokers.iter().any(|id| rack(old, *id) != rack(new, *id)) {
            return self.0.store(Some(starting_at(new)));
        }
        let mut history = self.0.load_full().unwrap_or_else(|| starting_at(old));
        for name in changed_topics(old, new, delta) {
            let History { start, changes } = Arc::make_mut(&mut history);
            if changes.len() == MAX_CHANGES {
                *start = changes.pop_front().expect("it is full").0;
            }
            changes.push_back((last_offset(new), Arc::clone(name)));
        }
        self.0.store(Some(history));
    }
}

fn changed_topics<'i>(old: &Image, new: &'i Image, delta: &'i Delta) -> impl Iterator<Item = &'i Arc<str>> {
    let changed = delta.topics.changed.iter().filter_map(|(id, indexes)| {
        let topic = new.topics().get_by_id(*id)?;
        let Some(before) = old.topics().get_by_id(*id) else { return Some(topic) };
        let differs = |index: &i32| {
            before.partition(*index).map(|it| &it.replicas) != topic.partition(*index).map(|it| &it.replicas)
        };
        indexes.iter().any(differs).then_some(topic)
    });
    delta.topics.deleted.values().chain(changed).map(|topic| &topic.name)
}

fn rack(image: &Image, broker: BrokerId) -> Option<&str> {
    image.cluster().broker(broker)?.rack.as_deref()
}

/// The offset of an image's last record, or -1.
fn last_offset(image: &Image) -> i64 {
    Offset::to_wire(image.provenance().last_contained_offset)
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::{PartitionChangeRecord, RegisterBrokerRecord, RemoveTopicRecord};
    use milena_replica::testing::image::{broker, id, topic};

    use super::MAX_CHANGES;
    use crate::coordinators::testing::TestCluster;

    /// The names of the topics that groups see changed after `change`.
    fn changed_by(cluster: &TestCluster, change: impl FnOnce()) -> Option<String> {
        let before = cluster.coordinators.groups().settings().metadata.version();
        change();
        let metadata = cluster.coordinators.groups().settings().metadata;
        let names = metadata.changed_since(before).map(|names| names.concat());
        assert_eq!(metadata.version() == before, names.as_deref() == Some(""));
        names
    }

    #[test]
    fn groups_notice_partitions_replicas_and_racks_but_no_fencing() {
        TestCluster::run(async |cluster| {
            let change = || PartitionChangeRecord { topic_id: id(9), partition_id: 0, ..Default::default() };
            for (records, expected) in [
                (topic("u", 9, &[&[2, 3]]), Some("u")),
                (vec![PartitionChangeRecord { leader: 3, ..change() }.into(), broker(2, true)], Some("")),
                (topic("u", 9, &[&[2, 3], &[3]]).split_off(2), Some("u")),
                (vec![PartitionChangeRecord { replicas: Some(vec![3].into()), ..change() }.into()], Some("u")),
                (
                    vec![RegisterBrokerRecord { broker_id: 3, rack: Some("r".into()), ..Default::default() }.into()],
                    None,
                ),
                (vec![RemoveTopicRecord { topic_id: id(9) }.into()], Some("u")),
            ] {
                assert_eq!(changed_by(&cluster, || cluster.apply(&records)).as_deref(), expected, "{records:?}");
            }
        });
    }

    #[test]
    fn changes_beyond_the_limit_are_unknown() {
        TestCluster::run(async |cluster| {
            let mut topics = [8, 9].into_iter().cycle().map(|last| topic("u", last, &[&[2]]));
            let mut replace = |times| topics.by_ref().take(times).for_each(|records| cluster.apply(&records));
            assert_eq!(changed_by(&cluster, || replace(MAX_CHANGES)), Some("u".repeat(MAX_CHANGES)));
            assert_eq!(changed_by(&cluster, || replace(MAX_CHANGES + 1)), None);
        });
    }
}

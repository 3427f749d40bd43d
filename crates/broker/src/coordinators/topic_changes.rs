//! The recent changes of topics that groups must notice: creations, deletions, added partitions and moved replicas. Groups
//! compare them with their subscriptions in their heartbeats. Leaders and ISRs do not affect an assignment.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use milena_metadata::{Delta, Image};
use milena_types::{BrokerId, Offset};
use parking_lot::Mutex;

/// The history has one change for each topic of the cluster, and this many more. A group that has missed even more
/// examines all topics, which costs no more than the changes would.
const EXTRA_CHANGES: usize = 256;

/// Versions are offsets in the metadata log.
pub(super) struct TopicChanges {
    /// The last version of `history`. Each request reads it, so it needs no lock.
    last: AtomicI64,
    /// `None` until the first update.
    history: Mutex<Option<History>>,
}

struct History {
    /// All changes after this version are in `changes`.
    start: i64,
    /// Versions and topic names, ascending by version.
    changes: VecDeque<(i64, Arc<str>)>,
}

impl Default for TopicChanges {
    fn default() -> Self {
        Self { last: i64::MAX.into(), history: Mutex::default() }
    }
}

impl TopicChanges {
    /// The version of a visible image.
    pub(super) fn version(&self, image: &Image) -> i64 {
        // The last change may be in an image that is not visible yet.
        self.last.load(Ordering::Acquire).min(last_offset(image))
    }

    /// The topics that have changed after `version`, if they are known.
    pub(super) fn since(&self, version: i64) -> Option<Vec<Arc<str>>> {
        let history = self.history.lock();
        let history = history.as_ref().filter(|history| history.start <= version)?;
        let later = history.changes.iter().rev().take_while(|(changed_in, _)| *changed_in > version);
        Some(later.map(|(_, name)| Arc::clone(name)).collect())
    }

    /// Records the changes from `old` to `new`. Only the thread that applies metadata calls this.
    pub(super) fn record(&self, old: &Image, new: &Image, delta: &Delta) {
        let starting_at = |image| History { start: last_offset(image), changes: VecDeque::new() };
        let mut history = self.history.lock();
        let history = history.get_or_insert_with(|| starting_at(old));

        if delta.brokers.iter().any(|id| rack(old, *id) != rack(new, *id)) {
            *history = starting_at(new);
        } else {
            history.changes.extend(changed_topics(old, new, delta).map(|name| (last_offset(new), Arc::clone(name))));
        }
        while history.changes.len() > new.topics().len() + EXTRA_CHANGES {
            history.start = history.changes.pop_front().expect("it is over the limit").0;
        }

        let last = history.changes.back().map_or(history.start, |(version, _)| *version);
        self.last.store(last, Ordering::Release);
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
    use milena_protocol::Uuid;
    use milena_protocol::messages::{
        PartitionChangeRecord, PartitionRecord, RegisterBrokerRecord, RemoveTopicRecord, TopicRecord,
    };
    use milena_replica::testing::image::{broker, id, topic};

    use super::EXTRA_CHANGES;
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
            replace(1);
            let limit = cluster.coordinators.shared.metadata.image().topics().len() + EXTRA_CHANGES;
            assert_eq!(changed_by(&cluster, || replace(limit)), Some("u".repeat(limit)));
            assert_eq!(changed_by(&cluster, || replace(limit + 1)), None);
        });
    }

    #[test]
    fn topics_that_are_created_one_by_one_are_all_known_and_can_be_listed_from_any_name() {
        TestCluster::run(async |cluster| {
            let names = Vec::from_iter((0..2 * EXTRA_CHANGES).map(|number| format!("u{number:03}")));
            let create = || {
                for (number, name) in (1_000_u128..).zip(&names) {
                    let topic_id = Uuid::from_bytes(number.to_be_bytes());
                    let partition = PartitionRecord {
                        topic_id,
                        partition_id: 0,
                        replicas: vec![2].into(),
                        isr: vec![2].into(),
                        leader: 2,
                        directories: vec![id(102)].into(),
                        ..Default::default()
                    };
                    cluster.apply(&[TopicRecord { name: name.clone().into(), topic_id }.into(), partition.into()]);
                }
            };
            assert_eq!(changed_by(&cluster, create), Some(names.iter().rev().cloned().collect()));

            let metadata = cluster.coordinators.groups().settings().metadata;
            let next = |name| metadata.names_after(name).next();
            assert_eq!([next("u"), next("u000"), next("u511")], [Some("u000".into()), Some("u001".into()), None]);
        });
    }
}

//! The index of partitions agrees with a scan.

use milena_metadata::{Image, Partition, PartitionSet};
use milena_protocol::messages::{PartitionChangeRecord, PartitionRecord, RemoveTopicRecord, TopicRecord};
use milena_protocol::{MetadataRecord, Uuid};
use milena_types::BrokerId;

/// Enough for several chunks in each set.
const PARTITIONS: i32 = 200;

/// Creates, deletes, replaces or changes one of four topics.
fn random_records(image: &Image, rng: &mut fastrand::Rng) -> Vec<MetadataRecord<'static>> {
    let name = rng.u8(..4).to_string();
    match (image.topics().get(&name).map(|topic| topic.id), rng.u8(..6)) {
        (None, _) | (_, 0) => {
            let topic_id = Uuid::from_bytes(rng.u128(..).to_be_bytes());
            let partitions = (0..PARTITIONS).map(|partition_id| {
                PartitionRecord { topic_id, partition_id, replicas: vec![0, 1].into(), ..Default::default() }.into()
            });
            [TopicRecord { name: name.into(), topic_id }.into()].into_iter().chain(partitions).collect()
        }
        (Some(topic_id), 1) => vec![RemoveTopicRecord { topic_id }.into()],
        (Some(topic_id), _) => Vec::from_iter((0..PARTITIONS).map(|_| {
            let (partition_id, leader) = (rng.i32(0..PARTITIONS), rng.i32(-2..3));
            let [replicas, eligible_leader_replicas, adding_replicas] =
                [(); 3].map(|()| rng.bool().then(|| (0..3).filter(|_| rng.bool()).collect()));
            let change = PartitionChangeRecord { topic_id, partition_id, leader, ..Default::default() };
            PartitionChangeRecord { replicas, eligible_leader_replicas, adding_replicas, ..change }.into()
        })),
    }
}

fn check(image: &Image, set: PartitionSet, is_member: impl Fn(&Partition) -> bool) {
    let topics = image.topics();
    let all = topics.iter().flat_map(|topic| (0..).zip(&topic.partitions).map(|(index, it)| ((topic.id, index), it)));
    let mut scanned: Vec<_> = all.filter(|(_, partition)| is_member(partition)).map(|(id, _)| id).collect();
    scanned.sort_unstable();
    assert_eq!(
        Vec::from_iter(topics.partitions_in(set).map(|(topic, index, _)| (topic.id, index))),
        scanned,
        "{set:?}"
    );
    if let rest @ [from, ..] = &scanned[scanned.len() / 2..] {
        assert_eq!(topics.partitions_from(set, *from).count(), rest.len(), "{set:?}");
    }
}

#[test]
fn every_image_of_a_random_history_lists_the_partitions_that_a_scan_finds() {
    let mut rng = fastrand::Rng::with_seed(1);
    let next = |image: &Image| Some(image.apply(&random_records(image, &mut rng)).unwrap().0);
    let history: Vec<_> = std::iter::successors(Some(Image::default()), next).take(50).collect();
    for image in &history {
        check(image, PartitionSet::Leaderless, |it| it.leader.is_none());
        check(image, PartitionSet::Imbalanced, |it| it.leader.is_some() && it.leader != it.replicas.first().copied());
        check(image, PartitionSet::Reassigning, |it| !it.adding_replicas.is_empty());
        check(image, PartitionSet::Degraded, |it| !it.eligible_leader_replicas.is_empty());
        for id in (0..3).map(BrokerId) {
            check(image, PartitionSet::OnBroker(id), |it| {
                it.replicas.contains(&id) || it.eligible_leader_replicas.contains(&id)
            });
        }
    }
}

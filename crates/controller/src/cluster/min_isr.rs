//! What a broker's registration changes for the [raised minimum](milena_metadata::Image::raises_min_isr) of in-sync replicas.

use milena_metadata::{ConfigResource, ConfigResourceType, MIN_ISR_VERSION, PartitionSet};
use milena_protocol::MetadataRecord;
use milena_protocol::messages::{ConfigRecord, RegisterBrokerRecord};
use milena_types::BrokerId;
use milena_types::min_isr::{DERIVED, KEY, ORIGIN_KEY, SAFE_REPLICAS};

use crate::partitions::change::PartitionChangeBuilder;
use crate::view::{Records, View};

/// The records that go between the `earlier` ones of a request and its `registration`.
pub(super) fn before_registration(
    view: View<'_>,
    earlier: &[MetadataRecord<'static>],
    registration: &RegisterBrokerRecord<'static>,
) -> Records {
    let id = BrokerId(registration.broker_id);
    if registration.features.iter().any(|feature| feature.name == MIN_ISR_VERSION) {
        return Vec::from_iter(may_derive(view, id).then(derived));
    }
    if !view.image.cluster().raises_min_isr(id) {
        return Records::new();
    }

    // The leaders of its partitions may commit alone from now on, so no other replica stays eligible.
    let records = earlier.iter().cloned().chain([registration.clone().into()]).collect::<Records>();
    let (image, _) = view.image.apply(&records).expect("the records were built from this image");
    let view = View { image: &image, ..view };
    let hosted = view.partitions_in(PartitionSet::OnBroker(id));
    let degraded = hosted.filter(|(.., it)| !it.isr.is_empty() && !it.eligible_leader_replicas.is_empty());
    let changes = degraded.filter_map(|(topic, index, it)| PartitionChangeBuilder::new(view, topic, index, it).build());
    changes.map(Into::into).collect()
}

/// Whether the minimum is derived from now on. A single node has no use for it. Partitions that have three replicas already
/// keep their minimum of 1, which may be deliberate, and so does the rest of their cluster.
fn may_derive(view: View<'_>, id: BrokerId) -> bool {
    let image = view.image;
    let stored = |key| image.configs().value(&ConfigResource::default_broker(), key);
    // Without ELR, only a user stores a default.
    let is_chosen = view.config.has_static_min_isr_of_1() || (stored(KEY).is_some() && !image.features().elr_enabled());

    let mut partitions = view.work.scan(image.topics().iter().flat_map(|topic| &topic.partitions));
    stored(ORIGIN_KEY).is_none()
        && !is_chosen
        && image.cluster().brokers().any(|other| other.id != id)
        && partitions.all(|it| it.replicas.len() < SAFE_REPLICAS + it.adding_replicas.len())
}

fn derived() -> MetadataRecord<'static> {
    let resource_type = ConfigResourceType::BROKER.0;
    ConfigRecord { resource_type, resource_name: "".into(), name: ORIGIN_KEY.into(), value: Some(DERIVED.into()) }
        .into()
}

#[cfg(test)]
mod tests {
    use milena_metadata::registered_features;
    use milena_protocol::Uuid;
    use milena_protocol::messages::register_broker_record::BrokerFeature;
    use milena_protocol::messages::{PartitionChangeRecord, PartitionRecord, TopicRecord};
    use milena_types::min_isr::CHOSEN;

    use super::*;
    use crate::testing::{TestNode, config, image};

    fn register(node: &mut TestNode, broker_id: i32, is_milena: bool) {
        let features = registered_features().filter(|it| is_milena || it.name != MIN_ISR_VERSION);
        let features = features.map(|it| BrokerFeature {
            name: it.name.into(),
            min_supported_version: it.min,
            max_supported_version: it.max,
        });
        let record = RegisterBrokerRecord { broker_id, features: features.collect(), ..Default::default() };
        node.commit(&before_registration(node.view(), &[], &record));
        node.commit(&[record.into()]);
    }

    fn create(node: &mut TestNode, replicas: &[i32], adding: &[i32]) {
        let partition = PartitionRecord {
            topic_id: Uuid::ONE,
            partition_id: 0,
            leader: replicas[0],
            replicas: replicas.into(),
            isr: replicas.into(),
            adding_replicas: adding.into(),
            ..Default::default()
        };
        node.commit(&[TopicRecord { name: "t".into(), topic_id: Uuid::ONE }.into(), partition.into()]);
    }

    fn set(node: &mut TestNode, topic: &str, name: &str, value: &str) {
        let kind = if topic.is_empty() { ConfigResourceType::BROKER } else { ConfigResourceType::TOPIC };
        let record = ConfigRecord {
            resource_type: kind.0,
            resource_name: topic.into(),
            name: name.into(),
            value: Some(value.into()),
        };
        node.commit(&[record.into()]);
    }

    fn min_isr(node: &TestNode) -> usize {
        let topic = node.image.topics().get("t").unwrap();
        PartitionChangeBuilder::new(node.view(), topic, 0, &topic.partitions[0]).min_isr()
    }

    fn cluster_of_three(settings: &str) -> TestNode {
        let mut node = TestNode { image: image([]), config: config(settings), ..TestNode::new() };
        set(&mut node, "", KEY, "1");
        (1..=3).for_each(|id| register(&mut node, id, true));
        node
    }

    #[test]
    fn three_replicas_need_two_unless_a_user_has_set_the_minimum() {
        type Case = (&'static str, &'static [i32], &'static [i32], fn(&mut TestNode), usize);
        let cases: [Case; 9] = [
            ("nothing is set", &[1, 2, 3], &[], |_| {}, 2),
            ("two replicas", &[1, 2], &[], |_| {}, 1),
            ("the third is being added", &[1, 2, 3], &[3], |_| {}, 1),
            ("a broker is unregistered", &[1, 2, 4], &[], |_| {}, 2),
            ("a replica is on Kafka", &[1, 2, 4], &[], |node| register(node, 4, false), 1),
            ("another broker is Kafka", &[1, 2, 3], &[], |node| register(node, 4, false), 2),
            ("the topic has 1", &[1, 2, 3], &[], |node| set(node, "t", KEY, "1"), 1),
            ("a request has set 1", &[1, 2, 3], &[], |node| set(node, "", ORIGIN_KEY, CHOSEN), 1),
            ("the default is 3", &[1, 2, 3], &[], |node| set(node, "", KEY, "3"), 3),
        ];
        for (case, replicas, adding, change, expected) in cases {
            let mut node = cluster_of_three("");
            create(&mut node, replicas, adding);
            change(&mut node);
            assert_eq!(min_isr(&node), expected, "{case}");
        }

        let mut node = cluster_of_three("min.insync.replicas=1");
        create(&mut node, &[1, 2, 3], &[]);
        assert_eq!(min_isr(&node), 1);
    }

    #[test]
    fn a_cluster_that_has_three_replicas_before_its_upgrade_keeps_its_minimum() {
        let mut node = TestNode { image: image([]), ..TestNode::new() };
        (1..=3).for_each(|id| register(&mut node, id, false));
        create(&mut node, &[1, 2, 3], &[]);
        (1..=3).for_each(|id| register(&mut node, id, true));
        assert_eq!(min_isr(&node), 1);
    }

    #[test]
    fn a_registration_that_lowers_the_minimum_clears_the_elr_beside_a_leader() {
        for (isr, expected) in [(&[1][..], &[][..]), (&[], &[BrokerId(2)])] {
            let mut node = cluster_of_three("");
            create(&mut node, &[1, 2, 3], &[]);
            let shrink = PartitionChangeRecord {
                topic_id: Uuid::ONE,
                partition_id: 0,
                leader: isr.first().copied().unwrap_or(-1),
                isr: Some(isr.into()),
                eligible_leader_replicas: Some(vec![2].into()),
                ..Default::default()
            };
            node.commit(&[shrink.into()]);

            register(&mut node, 3, false);
            assert_eq!(node.image.topics().get("t").unwrap().partitions[0].eligible_leader_replicas, expected);
        }
    }
}

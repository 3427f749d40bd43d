//! ConsumerGroupDescribe.

use std::collections::BTreeMap;

use milena_protocol::Uuid;
use milena_protocol::messages::consumer_group_describe_response::{
    Assignment, DescribedGroup, Member as Described, TopicPartitions,
};

use super::member::Member;
use super::{Change, ConsumerGroup, Metadata};

/// Member types: classic protocol and consumer protocol.
const CLASSIC_MEMBER: i8 = 0;
const CONSUMER_MEMBER: i8 = 1;

impl ConsumerGroup {
    pub(in crate::group) fn describe(&self, id: &str, metadata: &dyn Metadata) -> DescribedGroup<'static> {
        DescribedGroup {
            group_id: id.to_owned().into(),
            group_state: self.state().into(),
            group_epoch: self.epochs.group,
            assignment_epoch: self.epochs.target,
            assignor_name: self.assignor(Change::default(), metadata).into(),
            members: self.members.values().map(|member| self.described(member, metadata)).collect(),
            ..Default::default()
        }
    }

    fn described(&self, member: &Member, metadata: &dyn Metadata) -> Described<'static> {
        // Partitions pending revocation count as owned until the member confirms the revocation.
        let mut owned: BTreeMap<Uuid, Vec<i32>> = BTreeMap::new();
        for (topic, partitions) in member.assigned.iter().chain(&member.revoking) {
            owned.entry(*topic).or_default().extend(partitions.keys());
        }

        let target = self.targets.get(&member.id).into_iter().flatten();
        Described {
            member_id: member.id.to_string().into(),
            instance_id: member.instance.clone().map(Into::into),
            rack_id: member.rack.clone().map(Into::into),
            member_epoch: member.epoch,
            client_id: member.client_id.clone().into(),
            client_host: member.client_host.clone().into(),
            subscribed_topic_names: member.names.iter().map(|name| name.clone().into()).collect(),
            subscribed_topic_regex: Some(member.regex.clone().into()),
            assignment: named(owned, metadata),
            target_assignment: named(target.map(|(id, all)| (*id, all.iter().copied().collect())), metadata),
            member_type: if member.classic.is_some() { CLASSIC_MEMBER } else { CONSUMER_MEMBER },
        }
    }
}

/// Adds topic names to an assignment and omits topics that no longer exist.
fn named(partitions: impl IntoIterator<Item = (Uuid, Vec<i32>)>, metadata: &dyn Metadata) -> Assignment<'static> {
    let topic = |(topic_id, partitions): (Uuid, Vec<i32>)| {
        Some(TopicPartitions { topic_id, topic_name: metadata.name(topic_id)?.into(), partitions: partitions.into() })
    };
    Assignment { topic_partitions: partitions.into_iter().filter_map(topic).collect() }
}

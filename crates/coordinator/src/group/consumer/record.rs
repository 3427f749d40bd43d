//! The records of a consumer group: one for the group epoch, one for the assignment epoch, and three per member.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_config::group_key::{self, GroupKey};
use milena_protocol::messages::consumer_group_current_member_assignment_value::TopicPartitions;
use milena_protocol::messages::consumer_group_member_metadata_value::{ClassicMemberMetadata, ClassicProtocol};
use milena_protocol::messages::{
    ConsumerGroupCurrentMemberAssignmentValue, ConsumerGroupMemberMetadataValue, ConsumerGroupMetadataValue,
    ConsumerGroupRegularExpressionKey, ConsumerGroupRegularExpressionValue,
};
use milena_protocol::{DecodeError, Str};

use super::member::{ClassicSide, Member, Owned};
use super::{ConsumerGroup, GroupWriter, Resolved};
use crate::engine::Replayed;
use crate::group::classic::Protocols;
use crate::group::membership::{Epochs, MemberState, Protocol};
use crate::group::record::{RecordTypes, target_value, value};
use crate::records::decode;

/// The number of [`MemberState::Stable`].
const FIRST_STATE: i8 = 0;

/// Types of the records.
const GROUP: i16 = 3;
const PARTITION_METADATA: i16 = 4;
const MEMBER: i16 = 5;
const TARGET_EPOCH: i16 = 6;
const TARGET: i16 = 7;
const CURRENT: i16 = 8;
const REGEX: i16 = 16;

impl GroupWriter<'_> {
    pub(super) fn epoch(&mut self, epoch: i32, metadata_hash: i64) {
        self.put(GROUP, &ConsumerGroupMetadataValue { epoch, metadata_hash });
    }

    /// Writes the member's metadata and subscription.
    pub(super) fn member(&mut self, member: &Member) {
        let value = ConsumerGroupMemberMetadataValue {
            instance_id: member.instance.as_deref().map(Into::into),
            rack_id: member.rack.as_deref().map(Into::into),
            client_id: member.client_id.as_str().into(),
            client_host: member.client_host.as_str().into(),
            subscribed_topic_names: member.names.iter().map(|name| name.as_str().into()).collect(),
            subscribed_topic_regex: Some(member.regex.as_str().into()),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            server_assignor: member.assignor.as_deref().map(Into::into),
            classic_member_metadata: member.classic.as_ref().map(recorded_classic),
        };
        self.put_for(MEMBER, &member.id, &value);
    }

    /// Writes the member's current assignment.
    pub(super) fn current(&mut self, member: &Member) {
        let value = ConsumerGroupCurrentMemberAssignmentValue {
            member_epoch: member.epoch,
            previous_member_epoch: member.previous_epoch,
            state: member.state.number(FIRST_STATE),
            assigned_partitions: recorded(&member.assigned),
            partitions_pending_revocation: recorded(&member.revoking),
        };
        self.put_for(CURRENT, &member.id, &value);
    }

    pub(super) fn regex(&mut self, regex: &str, resolved: &Resolved) {
        let value = ConsumerGroupRegularExpressionValue {
            topics: resolved.topics.iter().map(|topic| topic.as_str().into()).collect(),
            version: resolved.version,
            timestamp: resolved.timestamp,
        };
        self.put_for(REGEX, regex, &value);
    }

    pub(super) fn remove_regex(&mut self, regex: &str) {
        self.remove_for(REGEX, regex);
    }

    /// Writes tombstones for all records of a group with these members.
    pub(in crate::group) fn remove_group<'m>(
        &mut self,
        group: &ConsumerGroup,
        members: impl Iterator<Item = &'m str> + Clone,
    ) {
        for member in members.clone() {
            self.remove_for(CURRENT, member);
        }
        for member in members.clone() {
            self.remove_for(TARGET, member);
        }
        self.remove(TARGET_EPOCH);
        for member in members {
            self.remove_for(MEMBER, member);
        }

        // Kafka before 4.1 stored the topic metadata in a separate record.
        self.remove(PARTITION_METADATA);
        for regex in group.subscriptions.resolved().keys() {
            self.remove_regex(regex);
        }
        self.remove(GROUP);
    }
}

fn recorded_classic(classic: &ClassicSide) -> ClassicMemberMetadata<'_> {
    let protocol = |(name, metadata)| ClassicProtocol { name: Str::from(name), metadata: Cow::from(metadata) };
    ClassicMemberMetadata {
        session_timeout_ms: classic.session_timeout_ms,
        supported_protocols: classic.protocols.iter().map(protocol).collect(),
    }
}

fn classic_side(recorded: &ClassicMemberMetadata<'_>) -> ClassicSide {
    let protocols = recorded.supported_protocols.iter();
    ClassicSide {
        session_timeout_ms: recorded.session_timeout_ms,
        protocols: Protocols::pairs(protocols.map(|known| (known.name.to_string(), known.metadata.to_vec()))),
    }
}

fn recorded(owned: &Owned) -> Vec<TopicPartitions<'static>> {
    let topics = owned.iter().map(|(topic_id, partitions)| TopicPartitions {
        topic_id: *topic_id,
        partitions: partitions.keys().copied().collect::<Vec<_>>().into(),
        assignment_epochs: Some(partitions.values().copied().collect::<Vec<_>>().into()),
    });
    topics.collect()
}

/// The inverse of [`recorded`]. A partition without a recorded assignment epoch gets `epoch`.
fn owned(recorded: &[TopicPartitions<'_>], epoch: i32) -> Owned {
    let topics = recorded.iter().map(|topic| {
        let epochs: Vec<i32> = topic.assignment_epochs.iter().flat_map(|epochs| epochs.iter().copied()).collect();
        let partitions = topic.partitions.iter().copied().enumerate();
        let partitions = partitions.map(|(at, partition)| (partition, epochs.get(at).copied().unwrap_or(epoch)));
        (topic.topic_id, partitions.collect::<BTreeMap<_, _>>())
    });
    topics.collect()
}

impl Protocol for ConsumerGroup {
    const RECORDS: RecordTypes = RecordTypes {
        group: GROUP,
        target_epoch: TARGET_EPOCH,
        member: MEMBER,
        target: TARGET,
        current: CURRENT,
        own: REGEX,
    };
    const SESSION_TIMEOUT: GroupKey<i64> = group_key::CONSUMER_SESSION_TIMEOUT_MS;
    const HEARTBEAT_INTERVAL: GroupKey<i64> = group_key::CONSUMER_HEARTBEAT_INTERVAL_MS;
    const ASSIGNMENT_INTERVAL: GroupKey<i64> = group_key::CONSUMER_ASSIGNMENT_INTERVAL_MS;

    fn epochs_mut(&mut self) -> &mut Epochs {
        &mut self.epochs
    }

    fn replay(&mut self, id: &str, record: &Replayed<'_>) -> Result<(), DecodeError> {
        match record.kind {
            GROUP => {
                let value: ConsumerGroupMetadataValue = value(record)?.unwrap_or_default();
                self.epochs.group = value.epoch;
                self.epochs.metadata_hash = value.metadata_hash;
            }
            MEMBER => match value(record)? {
                Some(value) => self.replay_member(id, &value),
                None => self.forget(id),
            },
            TARGET => match target_value(record)? {
                Some(target) => {
                    self.targets.insert(id.into(), target);
                }
                None => {
                    self.targets.remove(id);
                }
            },
            CURRENT => self.replay_current(id, &value(record)?.unwrap_or_default()),
            REGEX => {
                let regex = decode::<ConsumerGroupRegularExpressionKey<'_>>(record.key, 0)?.regular_expression;
                let resolved =
                    value(record)?.map(|ConsumerGroupRegularExpressionValue { topics, version, timestamp }| Resolved {
                        topics: topics.into_iter().map(String::from).collect(),
                        version,
                        timestamp,
                    });
                self.subscriptions.set_resolved(&regex, resolved);
            }
            _ => {}
        }
        Ok(())
    }
}

impl ConsumerGroup {
    fn replay_member(&mut self, id: &str, value: &ConsumerGroupMemberMetadataValue<'_>) {
        let text = |text: &Option<Str<'_>>| text.as_deref().map(str::to_owned);
        let known = self.members.get(id).cloned().unwrap_or_else(|| Member::new(id.into()));
        self.insert(Member {
            instance: text(&value.instance_id),
            rack: text(&value.rack_id),
            assignor: text(&value.server_assignor),
            names: Arc::new(value.subscribed_topic_names.iter().map(ToString::to_string).collect::<BTreeSet<_>>()),
            regex: text(&value.subscribed_topic_regex).unwrap_or_default(),
            client_id: value.client_id.to_string(),
            client_host: value.client_host.to_string(),
            rebalance_timeout_ms: value.rebalance_timeout_ms,
            classic: value.classic_member_metadata.as_ref().map(classic_side),
            ..known
        });
    }

    fn replay_current(&mut self, id: &str, value: &ConsumerGroupCurrentMemberAssignmentValue<'_>) {
        self.release(id);

        let member = self.member_or_new(id);
        member.epoch = value.member_epoch;
        member.previous_epoch = value.previous_member_epoch;
        member.state = MemberState::of(value.state, FIRST_STATE);
        member.assigned = owned(&value.assigned_partitions, value.member_epoch);
        member.revoking = owned(&value.partitions_pending_revocation, value.member_epoch);

        self.claim(id);
    }

    fn forget(&mut self, id: &str) {
        self.release(id);
        let Some(member) = self.members.remove(id) else { return };

        self.subscriptions.remove(&member);
        if let Some(instance) = &member.instance
            && self.static_members.get(instance) == Some(&member.id)
        {
            self.static_members.remove(instance);
        }
    }
}

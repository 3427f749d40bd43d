//! The records of a share group.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_config::group_key::{self, GroupKey};
use milena_protocol::DecodeError;
use milena_protocol::messages::share_group_current_member_assignment_value::TopicPartitions;
use milena_protocol::messages::share_group_state_partition_metadata_value::{TopicInfo, TopicPartitionsInfo};
use milena_protocol::messages::{
    ShareGroupCurrentMemberAssignmentValue, ShareGroupMemberMetadataValue, ShareGroupMetadataValue,
    ShareGroupStatePartitionMetadataValue,
};

use super::{GroupWriter, Member, ShareGroup, StatePartitions};
use crate::engine::Replayed;
use crate::group::Metadata;
use crate::group::membership::{Epochs, Partitions, Protocol};
use crate::group::record::{RecordTypes, listed, target_value, value};

const MEMBER: i16 = 10;
const GROUP: i16 = 11;
const TARGET_EPOCH: i16 = 12;
const TARGET: i16 = 13;
const CURRENT: i16 = 14;
const STATE_PARTITIONS: i16 = 15;

impl GroupWriter<'_> {
    pub(super) fn epoch(&mut self, epoch: i32, metadata_hash: i64) {
        self.put(GROUP, &ShareGroupMetadataValue { epoch, metadata_hash });
    }

    pub(super) fn member(&mut self, id: &str, member: &Member) {
        let value = ShareGroupMemberMetadataValue {
            rack_id: member.rack.as_ref().map(Into::into),
            client_id: member.client_id.as_str().into(),
            client_host: member.client_host.as_str().into(),
            subscribed_topic_names: member.names.iter().map(Into::into).collect(),
        };
        self.put_for(MEMBER, id, &value);
    }

    pub(super) fn current(&mut self, id: &str, member: &Member) {
        let topics = member.assigned.iter().map(|(id, all)| TopicPartitions { topic_id: *id, partitions: listed(all) });
        let value = ShareGroupCurrentMemberAssignmentValue {
            member_epoch: member.epoch,
            previous_member_epoch: member.previous_epoch,
            assigned_partitions: topics.collect(),
            ..Default::default()
        };
        self.put_for(CURRENT, id, &value);
    }

    /// Writes the partitions that have state, without deleted topics. The share coordinator removes their state
    /// by itself.
    pub(super) fn state_partitions(&mut self, partitions: &StatePartitions, metadata: &dyn Metadata) {
        let named = |topics: &Partitions| {
            let topics = topics.iter().filter(|(_, all)| !all.is_empty()).filter_map(|(id, all)| {
                Some(TopicPartitionsInfo {
                    topic_id: *id,
                    topic_name: metadata.name(*id)?.into(),
                    partitions: listed(all),
                })
            });
            topics.collect()
        };
        let topic = |topic_id| Some(TopicInfo { topic_id, topic_name: metadata.name(topic_id)?.into() });

        let value = ShareGroupStatePartitionMetadataValue {
            initializing_topics: named(&partitions.initializing),
            initialized_topics: named(&partitions.initialized),
            deleting_topics: partitions.deleting.iter().copied().filter_map(topic).collect(),
        };
        self.put(STATE_PARTITIONS, &value);
    }

    /// Writes the tombstones of a group without members.
    pub(in crate::group) fn remove_group(&mut self) {
        for kind in [TARGET_EPOCH, STATE_PARTITIONS, GROUP] {
            self.remove(kind);
        }
    }
}

impl ShareGroup {
    fn member_or_new(&mut self, id: &str) -> &mut Member {
        let new = || Member { names: self.subscriptions.add(Arc::default()), ..Member::default() };
        self.members.entry(id.into()).or_insert_with(new)
    }
}

impl Protocol for ShareGroup {
    const RECORDS: RecordTypes = RecordTypes {
        group: GROUP,
        target_epoch: TARGET_EPOCH,
        member: MEMBER,
        target: TARGET,
        current: CURRENT,
        own: STATE_PARTITIONS,
    };
    const SESSION_TIMEOUT: GroupKey<i64> = group_key::SHARE_SESSION_TIMEOUT_MS;
    const HEARTBEAT_INTERVAL: GroupKey<i64> = group_key::SHARE_HEARTBEAT_INTERVAL_MS;
    const ASSIGNMENT_INTERVAL: GroupKey<i64> = group_key::SHARE_ASSIGNMENT_INTERVAL_MS;

    fn epochs_mut(&mut self) -> &mut Epochs {
        &mut self.epochs
    }

    fn replay(&mut self, id: &str, record: &Replayed<'_>) -> Result<(), DecodeError> {
        if record.kind != CURRENT {
            self.settled_version = None;
        }
        if record.kind == TARGET
            && let Some(findings) = &mut self.findings
        {
            findings.is_assigned = false;
        }

        match record.kind {
            GROUP => {
                let value: ShareGroupMetadataValue = value(record)?.unwrap_or_default();
                self.epochs.group = value.epoch;
                self.epochs.metadata_hash = value.metadata_hash;
            }
            MEMBER => match value::<ShareGroupMemberMetadataValue<'_>>(record)? {
                Some(value) => {
                    let names = value.subscribed_topic_names.into_iter().map(String::from).collect::<BTreeSet<_>>();
                    let names = self.subscriptions.add(Arc::new(names));
                    let member = self.member_or_new(id);
                    member.rack = value.rack_id.map(String::from);
                    member.client_id = value.client_id.into();
                    member.client_host = value.client_host.into();
                    let before = std::mem::replace(&mut member.names, names);
                    self.subscriptions.remove(&before);
                }
                None => {
                    if let Some(member) = self.members.remove(id) {
                        self.subscriptions.remove(&member.names);
                    }
                }
            },
            TARGET => match target_value(record)? {
                Some(target) => {
                    self.targets.insert(id.into(), target);
                }
                None => {
                    self.targets.remove(id);
                }
            },
            CURRENT => {
                if let Some(value) = value::<ShareGroupCurrentMemberAssignmentValue<'_>>(record)? {
                    let member = self.member_or_new(id);
                    member.epoch = value.member_epoch;
                    member.previous_epoch = value.previous_member_epoch;
                    let topics = value.assigned_partitions.iter();
                    member.assigned = topics
                        .map(|it| (it.topic_id, it.partitions.iter().copied().collect::<BTreeSet<_>>()))
                        .collect();
                }
            }
            STATE_PARTITIONS => {
                let value: ShareGroupStatePartitionMetadataValue<'_> = value(record)?.unwrap_or_default();
                let topic = |it: &TopicPartitionsInfo<'_>| {
                    (it.topic_id, it.partitions.iter().copied().collect::<BTreeSet<_>>())
                };
                self.findings = None;
                self.partitions = StatePartitions {
                    initializing: value.initializing_topics.iter().map(topic).collect(),
                    initialized: value.initialized_topics.iter().map(topic).collect(),
                    deleting: value.deleting_topics.iter().map(|topic| topic.topic_id).collect(),
                };
            }
            _ => {}
        }
        Ok(())
    }
}

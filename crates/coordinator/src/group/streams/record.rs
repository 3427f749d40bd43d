//! The records of a Streams group.

use std::sync::Arc;

use milena_config::group_key::{self, GroupKey};
use milena_protocol::DecodeError;
use milena_protocol::messages::streams_group_member_metadata_value::{Endpoint, KeyValue};
use milena_protocol::messages::streams_group_metadata_value::LastAssignmentConfig;
use milena_protocol::messages::{
    StreamsGroupCurrentMemberAssignmentValue as CurrentValue, StreamsGroupMemberMetadataValue as MemberValue,
    StreamsGroupMetadataValue as GroupValue, StreamsGroupTargetAssignmentMemberValue as TargetValue,
    streams_group_current_member_assignment_value as current, streams_group_target_assignment_member_value as target,
};

use super::member::{Member, MemberMetadata, ROLES, Role, Tasks, by_role, tasks_of};
use super::{GroupWriter, StreamsGroup, Topology};
use crate::engine::Replayed;
use crate::group::membership::{Epochs, MemberState, Protocol, owned_str};
use crate::group::record::{RecordTypes, value};

const GROUP: i16 = 17;
const MEMBER: i16 = 19;
const TARGET_EPOCH: i16 = 20;
const TARGET: i16 = 21;
const CURRENT: i16 = 22;
const TOPOLOGY: i16 = 23;

/// The number of [`MemberState::Stable`].
const FIRST_STATE: i8 = 1;

impl GroupWriter<'_> {
    pub(super) fn epoch(&mut self, value: &GroupValue<'_>) {
        self.put(GROUP, value);
    }

    pub(super) fn topology(&mut self, topology: &Topology) {
        self.put(TOPOLOGY, &topology.record);
    }

    pub(super) fn member(&mut self, id: &str, member: &MemberMetadata) {
        let value = MemberValue {
            instance_id: member.instance.as_ref().map(Into::into),
            rack_id: member.rack.as_ref().map(Into::into),
            client_id: member.client_id.as_str().into(),
            client_host: member.client_host.as_str().into(),
            rebalance_timeout_ms: member.rebalance_timeout_ms,
            topology_epoch: member.topology_epoch,
            process_id: member.process.as_str().into(),
            user_endpoint: member.endpoint.as_ref().map(|(host, port)| Endpoint { host: host.into(), port: *port }),
            client_tags: member
                .tags
                .iter()
                .map(|(key, value)| KeyValue { key: key.into(), value: value.into() })
                .collect(),
        };
        self.put_for(MEMBER, id, &value);
    }

    pub(super) fn target_tasks(&mut self, id: &str, tasks: &Tasks) {
        let [active_tasks, standby_tasks, warmup_tasks] =
            by_role(tasks, |id, all| target::TaskIds { subtopology_id: owned_str(id), partitions: all.into() });
        self.put_for(TARGET, id, &TargetValue { active_tasks, standby_tasks, warmup_tasks });
    }

    pub(super) fn current(&mut self, id: &str, member: &Member) {
        let recorded = |tasks| {
            let mut lists = by_role(tasks, |id, all| current::TaskIds {
                subtopology_id: owned_str(id),
                partitions: all.into(),
                ..Default::default()
            });
            for active in &mut lists[Role::Active as usize] {
                let tasks = tasks_of(&active.subtopology_id, &active.partitions);
                active.assignment_epochs = tasks.map(|task| member.active_since.get(&task).copied()).collect();
            }
            lists
        };

        let mut value = CurrentValue {
            member_epoch: member.epoch,
            previous_member_epoch: member.previous_epoch,
            state: member.state.number(FIRST_STATE),
            ..Default::default()
        };
        [value.active_tasks, value.standby_tasks, value.warmup_tasks] = recorded(&member.assigned);
        [
            value.active_tasks_pending_revocation,
            value.standby_tasks_pending_revocation,
            value.warmup_tasks_pending_revocation,
        ] = recorded(&member.revoking);
        self.put_for(CURRENT, id, &value);
    }

    /// Writes the tombstones of a group without members.
    pub(in crate::group) fn remove_group(&mut self) {
        for kind in [TARGET_EPOCH, GROUP, TOPOLOGY] {
            self.remove(kind);
        }
    }
}

impl Protocol for StreamsGroup {
    const RECORDS: RecordTypes = RecordTypes {
        group: GROUP,
        target_epoch: TARGET_EPOCH,
        member: MEMBER,
        target: TARGET,
        current: CURRENT,
        own: TOPOLOGY,
    };
    const SESSION_TIMEOUT: GroupKey<i64> = group_key::STREAMS_SESSION_TIMEOUT_MS;
    const HEARTBEAT_INTERVAL: GroupKey<i64> = group_key::STREAMS_HEARTBEAT_INTERVAL_MS;
    const ASSIGNMENT_INTERVAL: GroupKey<i64> = group_key::STREAMS_ASSIGNMENT_INTERVAL_MS;

    fn epochs_mut(&mut self) -> &mut Epochs {
        &mut self.epochs
    }

    fn replay(&mut self, id: &str, record: &Replayed<'_>) -> Result<(), DecodeError> {
        match record.kind {
            GROUP => {
                self.recorded = group_value(&value(record)?.unwrap_or_default());
                self.epochs.group = self.recorded.epoch;
                self.epochs.metadata_hash = self.recorded.metadata_hash;
            }
            TOPOLOGY => {
                self.topology = value(record)?.map(|value| Arc::new(Topology::from_record(&value)));
                self.layout = None;
            }
            MEMBER => match value(record)? {
                Some(value) => {
                    Arc::make_mut(self.members.entry(id.into()).or_default()).metadata = member_metadata(value)
                }
                None => self.forget(id),
            },
            TARGET => match value(record)? {
                Some(value) => {
                    self.targets.insert(id.into(), target_tasks(value));
                }
                None => {
                    self.targets.remove(id);
                }
            },
            CURRENT => {
                if let Some(value) = value(record)? {
                    self.release(id);
                    Arc::make_mut(self.members.entry(id.into()).or_default()).replay_current(value);
                    self.claim(id);
                }
            }
            _ => {}
        }

        if matches!(record.kind, MEMBER | CURRENT) {
            self.endpoints.reset(id, self.members.get(id).map(Arc::as_ref));
        }
        Ok(())
    }
}

fn group_value(value: &GroupValue<'_>) -> GroupValue<'static> {
    let configs = value.last_assignment_configs.iter().flatten();
    let configs = configs.map(|it| LastAssignmentConfig { key: owned_str(&it.key), value: owned_str(&it.value) });
    GroupValue {
        epoch: value.epoch,
        metadata_hash: value.metadata_hash,
        validated_topology_epoch: value.validated_topology_epoch,
        last_assignment_configs: Some(configs.collect()),
        // These two describe the store of a Kafka coordinator's plugin, and are only passed on.
        stored_description_topology_epoch: value.stored_description_topology_epoch,
        failed_description_topology_epoch: value.failed_description_topology_epoch,
    }
}

fn member_metadata(value: MemberValue<'_>) -> MemberMetadata {
    MemberMetadata {
        instance: value.instance_id.map(String::from),
        rack: value.rack_id.map(String::from),
        client_id: value.client_id.into(),
        client_host: value.client_host.into(),
        rebalance_timeout_ms: value.rebalance_timeout_ms,
        topology_epoch: value.topology_epoch,
        process: value.process_id.into(),
        endpoint: value.user_endpoint.map(|endpoint| (endpoint.host.into(), endpoint.port)),
        tags: value.client_tags.into_iter().map(|tag| (tag.key.into(), tag.value.into())).collect(),
    }
}

fn target_tasks(value: TargetValue<'_>) -> Tasks {
    let mut tasks = Tasks::new();
    for (list, role) in [value.active_tasks, value.standby_tasks, value.warmup_tasks].iter().zip(ROLES) {
        tasks.extend(list.iter().flat_map(|it| tasks_of(&it.subtopology_id, &it.partitions)).map(|task| (task, role)));
    }
    tasks
}

impl Member {
    fn replay_current(&mut self, value: CurrentValue<'_>) {
        self.epoch = value.member_epoch;
        self.previous_epoch = value.previous_member_epoch;
        self.state = MemberState::of(value.state, FIRST_STATE);
        self.active_since.clear();

        let assigned = [value.active_tasks, value.standby_tasks, value.warmup_tasks];
        let revoking = [
            value.active_tasks_pending_revocation,
            value.standby_tasks_pending_revocation,
            value.warmup_tasks_pending_revocation,
        ];
        for (tasks, lists) in [(&mut self.assigned, assigned), (&mut self.revoking, revoking)] {
            tasks.clear();
            for (list, role) in lists.iter().zip(ROLES) {
                tasks.extend(
                    list.iter().flat_map(|it| tasks_of(&it.subtopology_id, &it.partitions)).map(|task| (task, role)),
                );
            }

            for active in &lists[Role::Active as usize] {
                // Older releases of Kafka recorded no assignment epochs.
                let epochs = active.assignment_epochs.as_deref().unwrap_or_default().iter().copied();
                let epochs = epochs.chain(std::iter::repeat(self.epoch));
                self.active_since.extend(tasks_of(&active.subtopology_id, &active.partitions).zip(epochs));
            }
        }
    }
}

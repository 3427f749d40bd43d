//! Listing, describing and deleting groups, and removing their members.

use milena_protocol::messages::consumer_group_describe_response as described;
use milena_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use milena_protocol::messages::leave_group_request::MemberIdentity;
use milena_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerProtocolAssignment, DeleteGroupsRequest, DescribeGroupsRequest,
    LeaveGroupRequest, ListGroupsRequest,
};
use milena_protocol::{ErrorCode, Message, Reader};

use super::{Admin, Outcomes, TopicPartition};
use crate::call::Target;
use crate::coordinators::CoordinatorKind;
use crate::downgrade;
use crate::error::{Error, check};

/// The protocol type of consumer groups.
const CONSUMER: &str = "consumer";

/// Identifies a member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberName {
    /// By its member id.
    Id(String),
    /// A static member, by its `group.instance.id`.
    Instance(String),
}

/// A summary of a group. Types and states use Kafka's names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupListing {
    /// The group id.
    pub id: String,
    /// `consumer`, `connect`, …; empty for a group that only stores offsets.
    pub protocol_type: String,
    /// The group state, such as `Stable`. Empty if the broker does not report it.
    pub state: String,
    /// The group type: `classic`, `consumer`, `share` or `streams`. Empty if the broker does not report it.
    pub kind: String,
}

/// A group and its members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupDescription {
    /// The group id.
    pub id: String,
    /// `classic`, `consumer`, `share` or `streams`.
    pub kind: &'static str,
    /// `consumer`, `connect`, …; empty for a group that only stores offsets.
    pub protocol_type: String,
    /// The group state, such as `Stable`.
    pub state: String,
    /// The name of the partition assignor.
    pub assignor: String,
    /// The group epoch; `None` for a classic group.
    pub epoch: Option<i32>,
    /// The group epoch that the target assignment was computed for; `None` for a classic group.
    pub assignment_epoch: Option<i32>,
    /// The group's members.
    pub members: Vec<GroupMember>,
}

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMember {
    /// The member id.
    pub id: String,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The member's `client.id`.
    pub client_id: String,
    /// The host that the member connects from.
    pub host: String,
    /// The member epoch; `None` in a classic group.
    pub epoch: Option<i32>,
    /// The member's current assignment.
    pub assignment: Vec<TopicPartition>,
    /// The member's target assignment; `None` in a classic or share group.
    pub target: Option<Vec<TopicPartition>>,
    /// Whether the member uses the `consumer` protocol rather than the classic one; `None` if the broker does not
    /// report it.
    pub upgraded: Option<bool>,
}

impl Admin {
    /// Lists the groups on all brokers, sorted by id. `states` and `kinds` filter the result unless they are empty.
    ///
    /// # Errors
    /// When a broker does not respond.
    pub async fn list_groups(&self, states: &[String], kinds: &[String]) -> Result<Vec<GroupListing>, Error> {
        let request = ListGroupsRequest {
            states_filter: states.iter().map(|state| state.as_str().into()).collect(),
            types_filter: kinds.iter().map(|kind| kind.as_str().into()).collect(),
        };
        let oldest = if states.is_empty() { 0 } else { 4 };
        let list = |broker| {
            let call = self.client.call(Target::Broker(broker), &request).versions(oldest..);
            call.downgrade(downgrade::list_groups).read(|response| {
                check(response.error_code, None)?;
                let listing = |group: &milena_protocol::messages::list_groups_response::ListedGroup<'_>| GroupListing {
                    id: group.group_id.to_string(),
                    protocol_type: group.protocol_type.to_string(),
                    state: group.group_state.to_string(),
                    kind: group.group_type.to_string(),
                };
                Ok(response.groups.iter().map(listing).collect::<Vec<_>>())
            })
        };
        let mut groups = self.call_all_brokers(list).await?;
        // A broker that reports no group types has ignored the type filter, and has only classic groups.
        let includes_classic = kinds.is_empty() || kinds.iter().any(|kind| kind.eq_ignore_ascii_case("classic"));
        groups.retain(|group| includes_classic || !group.kind.is_empty());
        groups.sort_by(|one, other| one.id.cmp(&other.id));
        groups.dedup_by(|one, other| one.id == other.id);
        Ok(groups)
    }

    /// Describes classic and consumer groups.
    ///
    /// # Errors
    /// Never. Errors, such as an unknown group, are returned per group.
    pub async fn describe_groups(&self, ids: &[String]) -> Result<Outcomes<String, GroupDescription>, Error> {
        let mut groups = Vec::new();
        for id in ids {
            groups.push((id.clone(), self.describe_group(id).await));
        }
        Ok(groups)
    }

    /// Describes a group of any type. The assignment of a Streams member is the input of its active tasks.
    ///
    /// # Errors
    /// `GROUP_ID_NOT_FOUND` when the group does not exist.
    pub async fn describe_any_group(&self, id: &str) -> Result<GroupDescription, Error> {
        let not_found = match Box::pin(self.describe_group(id)).await {
            Err(error) if may_have_other_type(&error) => error,
            other => return other,
        };
        match Box::pin(self.describe_share_group(id)).await {
            Err(error) if may_have_other_type(&error) => {}
            other => return other,
        }
        match Box::pin(self.describe_streams_group(id)).await {
            Err(error) if may_have_other_type(&error) => Err(not_found),
            other => Ok(other?.to_group()),
        }
    }

    async fn describe_group(&self, id: &str) -> Result<GroupDescription, Error> {
        match self.describe_consumer_group(id).await {
            Err(error) if may_have_other_type(&error) => self.describe_classic_group(id).await,
            other => other,
        }
    }

    async fn describe_consumer_group(&self, id: &str) -> Result<GroupDescription, Error> {
        let request = ConsumerGroupDescribeRequest { group_ids: vec![id.into()], ..Default::default() };
        let read = self.client.call(Target::Coordinator(CoordinatorKind::Group, id), &request);
        read.read(|response| {
            let group = response.groups.first().ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
            check(group.error_code, group.error_message.as_deref())?;
            Ok(GroupDescription {
                id: group.group_id.to_string(),
                kind: CONSUMER,
                protocol_type: CONSUMER.to_owned(),
                state: group.group_state.to_string(),
                assignor: group.assignor_name.to_string(),
                epoch: Some(group.group_epoch),
                assignment_epoch: Some(group.assignment_epoch),
                members: group.members.iter().map(member).collect(),
            })
        })
        .await
    }

    async fn describe_classic_group(&self, id: &str) -> Result<GroupDescription, Error> {
        let request = DescribeGroupsRequest { groups: vec![id.into()], ..Default::default() };
        let read = self.client.call(Target::Coordinator(CoordinatorKind::Group, id), &request);
        read.read(|response| {
            let group = response.groups.first().ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
            check(group.error_code, group.error_message.as_deref())?;
            Ok(classic(group))
        })
        .await
    }

    /// Removes a member from its group, so that its partitions are reassigned before its session times out. A member
    /// that is still running rejoins.
    ///
    /// # Errors
    /// `UNKNOWN_MEMBER_ID` when the group has no such member.
    pub async fn remove_member(&self, group: &str, member: &MemberName) -> Result<(), Error> {
        let (member_id, group_instance_id, oldest) = match member {
            MemberName::Id(id) => (id.as_str().into(), None, 0),
            MemberName::Instance(instance) => ("".into(), Some(instance.as_str().into()), 3),
        };
        let reason = Some("member was removed by an admin".into());
        let members = vec![MemberIdentity { member_id, group_instance_id, reason }];
        let request = LeaveGroupRequest { group_id: group.into(), members, ..Default::default() };
        let call = self.client.call(Target::Coordinator(CoordinatorKind::Group, group), &request);
        let read = call.versions(oldest..).downgrade(downgrade::leave_group).read(|response| {
            check(response.error_code, None)?;
            response.members.iter().try_for_each(|member| check(member.error_code, None))
        });
        read.await
    }

    /// Deletes groups and their committed offsets. A group must be empty.
    ///
    /// # Errors
    /// Never. Errors are returned per group.
    pub async fn delete_groups(&self, ids: &[String]) -> Result<Outcomes<String, ()>, Error> {
        let mut deleted = Vec::new();
        for id in ids {
            let request = DeleteGroupsRequest { groups_names: vec![id.as_str().into()] };
            let read = self.client.call(Target::Coordinator(CoordinatorKind::Group, id), &request).read(|response| {
                let outcome = response.results.first().ok_or(ErrorCode::UNKNOWN_SERVER_ERROR)?;
                check(outcome.error_code, outcome.error_message.as_deref())
            });
            deleted.push((id.clone(), read.await));
        }
        Ok(deleted)
    }
}

/// Whether the API of another group type may find the group after this error.
fn may_have_other_type(error: &Error) -> bool {
    let codes = [ErrorCode::GROUP_ID_NOT_FOUND, ErrorCode::UNSUPPORTED_VERSION];
    matches!(error, Error::UnsupportedVersion { .. }) || error.code().is_some_and(|code| codes.contains(&code))
}

fn member(member: &described::Member<'_>) -> GroupMember {
    let partitions = |assignment: &described::Assignment<'_>| {
        let all = assignment.topic_partitions.iter().flat_map(|topic| {
            topic.partitions.iter().map(|partition| TopicPartition::new(topic.topic_name.as_ref(), *partition))
        });
        all.collect::<Vec<_>>()
    };
    GroupMember {
        id: member.member_id.to_string(),
        instance_id: member.instance_id.as_deref().map(str::to_owned),
        client_id: member.client_id.to_string(),
        host: member.client_host.to_string(),
        epoch: Some(member.member_epoch),
        assignment: partitions(&member.assignment),
        target: Some(partitions(&member.target_assignment)),
        upgraded: (member.member_type >= 0).then_some(member.member_type == 1),
    }
}

fn classic(group: &DescribedGroup<'_>) -> GroupDescription {
    let of_consumers = group.protocol_type.is_empty() || group.protocol_type == CONSUMER;
    let member = |member: &DescribedGroupMember<'_>| GroupMember {
        id: member.member_id.to_string(),
        instance_id: member.group_instance_id.as_deref().map(str::to_owned),
        client_id: member.client_id.to_string(),
        host: member.client_host.to_string(),
        epoch: None,
        assignment: if of_consumers { assignment(&member.member_assignment) } else { Vec::new() },
        target: None,
        upgraded: None,
    };
    GroupDescription {
        id: group.group_id.to_string(),
        kind: "classic",
        protocol_type: group.protocol_type.to_string(),
        state: group.group_state.to_string(),
        assignor: group.protocol_data.to_string(),
        epoch: None,
        assignment_epoch: None,
        members: group.members.iter().map(member).collect(),
    }
}

/// Decodes a classic member's assignment as the group leader encoded it. Returns no partitions if it is malformed.
fn assignment(bytes: &[u8]) -> Vec<TopicPartition> {
    let mut reader = Reader::new(bytes);
    let version = reader.i16().unwrap_or(-1).min(ConsumerProtocolAssignment::MAX_VERSION);
    let Ok(assignment) = ConsumerProtocolAssignment::decode(&mut reader, version) else { return Vec::new() };
    let all = assignment.assigned_partitions.iter().flat_map(|topic| {
        topic.partitions.iter().map(|partition| TopicPartition::new(topic.topic.as_ref(), *partition))
    });
    all.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_classic_members_assignment_is_read_whatever_its_version() {
        // Version, one topic "ab" with partitions 1 and 7, no user data.
        let bytes = [0, 9, 0, 0, 0, 1, 0, 2, b'a', b'b', 0, 0, 0, 2, 0, 0, 0, 1, 0, 0, 0, 7, 0xff, 0xff, 0xff, 0xff];
        assert_eq!(assignment(&bytes), [TopicPartition::new("ab", 1), TopicPartition::new("ab", 7)]);
        for cut in 0..bytes.len() {
            assert_eq!(assignment(&bytes[..cut]), [], "{cut} bytes");
        }
    }
}

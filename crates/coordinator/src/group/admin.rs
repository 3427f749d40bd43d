//! Admin requests: ListGroups, DescribeGroups, DeleteGroups and OffsetDelete.

use std::collections::BTreeSet;

use milena_protocol::ErrorCode;
use milena_protocol::messages::describe_groups_response::DescribedGroup;
use milena_protocol::messages::list_groups_response::ListedGroup;
use milena_protocol::messages::offset_delete_response::{OffsetDeleteResponsePartition, OffsetDeleteResponseTopic};
use milena_protocol::messages::{OffsetDeleteRequest, OffsetDeleteResponse};

use super::api::{ListFilter, Reply};
use super::classic::ClassicGroup;
use super::expire::offset_key;
use super::map::Group;
use super::{After, GroupCx, Groups, events};
use crate::engine::Ticket;

/// State of a group that does not exist.
const DEAD: &str = "Dead";

impl ListFilter {
    fn matches(&self, group: &Group) -> bool {
        let allows =
            |filter: &BTreeSet<String>, found: &str| filter.is_empty() || filter.contains(&found.to_ascii_lowercase());

        let state = group.state();
        // Kafka's filter spells this state differently from its response.
        let is_not_ready = state == "NotReady" && self.states.contains("not_ready");
        (is_not_ready || allows(&self.states, state)) && allows(&self.types, group.type_name())
    }
}

/// A group's protocol type in ListGroups. Only in a classic group do the members choose it.
fn protocol_type(group: &Group) -> &str {
    match group {
        Group::Classic(classic) => classic.protocol_type().unwrap_or_default(),
        _ => group.type_name(),
    }
}

impl Groups {
    pub(super) fn list(&self, ticket: Ticket, filter: &ListFilter, from: &str, cx: &mut GroupCx<'_, '_>) {
        let page = self.groups.page(from).filter_map(|(id, group)| {
            filter.matches(group).then(|| ListedGroup {
                group_id: id.to_string().into(),
                protocol_type: protocol_type(group).to_owned().into(),
                group_state: group.state().into(),
                group_type: group.type_name().into(),
            })
        });
        cx.reply_when_committed(ticket, Reply::List(page));
    }

    pub(super) fn describe(&self, ticket: Ticket, id: &str, cx: &mut GroupCx<'_, '_>) {
        let described = match self.groups.require::<ClassicGroup>(id) {
            Ok(group) => group.describe(),
            Err(error) => DescribedGroup {
                group_id: id.to_owned().into(),
                group_state: DEAD.into(),
                // Only a group of another type gets a message.
                error_message: self.groups.any(id).and(error.message),
                ..Default::default()
            },
        };
        cx.reply_when_committed(ticket, Reply::Describe(described));
    }

    pub(super) fn delete(&self, ticket: Ticket, id: &str, cx: &mut GroupCx<'_, '_>) {
        let mut records = cx.records();
        let error = match self.groups.any(id) {
            None => ErrorCode::GROUP_ID_NOT_FOUND,
            Some(group) if !group.is_empty() => ErrorCode::NON_EMPTY_GROUP,
            Some(Group::Share(group)) => return group.delete_state(ticket, id, None, cx),
            Some(group) => {
                for (topic, partition) in self.offsets.keys_of_group(id) {
                    records.remove(&offset_key(id, topic, partition));
                }
                group.remove(id, &mut records);
                events::group_deleted(id, "DeleteGroups request");
                ErrorCode::NONE
            }
        };

        cx.write(records, After::Reply(ticket, Reply::deleted(id, error)));
    }

    pub(super) fn delete_offsets(&self, ticket: Ticket, request: &OffsetDeleteRequest<'_>, cx: &mut GroupCx<'_, '_>) {
        let id = &*request.group_id;
        let group = self.groups.any(id);
        let rejected = match group {
            None | Some(Group::Share(_)) => Some(ErrorCode::GROUP_ID_NOT_FOUND),
            Some(Group::Classic(group)) if !group.may_delete_offsets() => Some(ErrorCode::NON_EMPTY_GROUP),
            Some(_) => None,
        };
        if let Some(error) = rejected {
            let response = OffsetDeleteResponse { error_code: error.0, ..Default::default() };
            return cx.reply(ticket, Reply::DeleteOffsets(response));
        }

        let mut records = cx.records();
        let mut topics = Vec::with_capacity(request.topics.len());
        for topic in &request.topics {
            let subscribed = group.is_some_and(|group| group.is_subscribed_to(&topic.name));
            let error = if subscribed { ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC } else { ErrorCode::NONE };

            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for requested in &topic.partitions {
                let topic = &*topic.name;
                let partition = requested.partition_index;
                let known =
                    self.offsets.get(id, topic, partition).is_some() || self.offsets.is_pending(id, topic, partition);
                if !subscribed && known {
                    records.remove(&offset_key(id, topic, partition));
                }
                partitions.push(OffsetDeleteResponsePartition { partition_index: partition, error_code: error.0 });
            }
            topics.push(OffsetDeleteResponseTopic { name: topic.name.to_string().into(), partitions });
        }

        let response = OffsetDeleteResponse { topics, ..Default::default() };
        cx.write(records, After::Reply(ticket, Reply::DeleteOffsets(response)));
    }
}

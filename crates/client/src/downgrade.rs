//! Requests in the form that older brokers understand, where a version has moved or lacks a field that the encoder cannot drop.

use milena_protocol::messages::offset_fetch_request::{OffsetFetchRequestTopic, OffsetFetchRequestTopics};
use milena_protocol::messages::{
    DeleteTopicsRequest, InitProducerIdRequest, LeaveGroupRequest, ListGroupsRequest, OffsetFetchRequest,
};

/// Returns the request to send in a version instead of the given one; `None` when the given one fits.
pub(crate) type Downgrade<R, Older = R> = fn(&R, i16) -> Option<Older>;

/// Before v8 (Kafka 3.0) the only group is at the top level. Before v7 (2.5) open transactions cannot be waited for.
pub(crate) fn offset_fetch<'a>(request: &OffsetFetchRequest<'a>, version: i16) -> Option<OffsetFetchRequest<'a>> {
    let group = request.groups.first().filter(|_| version < 8)?;
    let topic = |topic: &OffsetFetchRequestTopics<'a>| OffsetFetchRequestTopic {
        name: topic.name.clone(),
        partition_indexes: topic.partition_indexes.clone(),
    };
    Some(OffsetFetchRequest {
        group_id: group.group_id.clone(),
        topics: group.topics.as_ref().map(|topics| topics.iter().map(topic).collect()),
        groups: Vec::new(),
        require_stable: request.require_stable && version >= 7,
    })
}

/// Before v3 (Kafka 2.4) the only member is at the top level, and is named by its member id.
pub(crate) fn leave_group<'a>(request: &LeaveGroupRequest<'a>, version: i16) -> Option<LeaveGroupRequest<'a>> {
    let member = request.members.first().filter(|_| version < 3)?;
    Some(LeaveGroupRequest {
        group_id: request.group_id.clone(),
        member_id: member.member_id.clone(),
        members: Vec::new(),
    })
}

/// Before v5 (Kafka 3.8) there is no filter by type, and every group is a classic one.
pub(crate) fn list_groups<'a>(request: &ListGroupsRequest<'a>, version: i16) -> Option<ListGroupsRequest<'a>> {
    (version < 5).then(|| ListGroupsRequest { states_filter: request.states_filter.clone(), ..Default::default() })
}

/// Before v6 (Kafka 2.8) topics are only in `topic_names`.
pub(crate) fn delete_topics<'a>(request: &DeleteTopicsRequest<'a>, version: i16) -> Option<DeleteTopicsRequest<'a>> {
    (version < 6).then(|| DeleteTopicsRequest { topics: Vec::new(), ..request.clone() })
}

/// Before v3 (Kafka 2.5) a producer cannot send its current epoch, and gets the next one as a new producer does.
pub(crate) fn init_producer_id<'a>(
    request: &InitProducerIdRequest<'a>,
    version: i16,
) -> Option<InitProducerIdRequest<'a>> {
    (version < 3).then(|| InitProducerIdRequest { producer_id: -1, producer_epoch: -1, ..request.clone() })
}

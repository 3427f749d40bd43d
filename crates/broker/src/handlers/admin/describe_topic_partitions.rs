//! DescribeTopicPartitions. v0: paginated, with a cursor that marks the start of the next page.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::ControlFlow;

use milena_acl::{Caller, OPERATIONS_OMITTED, Operation, ResourceType};
use milena_metadata::is_internal;
use milena_metadata::{Partition, Topic};
use milena_net::Outgoing;
use milena_protocol::messages::describe_topic_partitions_request::{
    Cursor as RequestCursor, DescribeTopicPartitionsRequest, TopicRequest,
};
use milena_protocol::messages::describe_topic_partitions_response::{
    Cursor, DescribeTopicPartitionsResponse, DescribeTopicPartitionsResponsePartition,
    DescribeTopicPartitionsResponseTopic,
};
use milena_protocol::{ApiKey, ErrorCode};

use super::metadata::missing;
use crate::cluster_view::ClusterView;
use crate::guarded::{GuardedImage, GuardedMetadata};
use milena_api::ListenerKind;
use milena_api::{Api, Cost, Handler};
use milena_api::{Call, RequestError};
use milena_types::BrokerId;

/// Describes topics and their partitions, one page at a time.
pub(in crate::handlers) const API: Api<GuardedMetadata> = Api::per_resource(
    ApiKey::DESCRIBE_TOPIC_PARTITIONS,
    0..=0,
    ListenerKind::Broker,
    Cost::Admin,
    Handler::Now(handle),
);

fn handle(call: &Call<'_>, metadata: &GuardedMetadata, out: &mut Outgoing) -> Result<(), RequestError> {
    let request: DescribeTopicPartitionsRequest<'_> = call.request()?;
    let image = metadata.image(&call.session.caller);
    let limit = metadata.config().max_request_partition_size_limit();
    call.respond(out, &response(&request, &image, &call.session.peer.listener, limit))
}

/// `limit` is the broker's limit on partitions per response.
fn response<'r>(
    request: &'r DescribeTopicPartitionsRequest<'r>,
    image: &'r GuardedImage<'_>,
    listener: &str,
    limit: i32,
) -> DescribeTopicPartitionsResponse<'r> {
    if let Some(cursor) = &request.cursor
        && !is_within(cursor, &request.topics)
    {
        return rejected(&request.topics);
    }
    let mut page = Page {
        caller: image.caller,
        view: ClusterView::new(image.cluster(), listener),
        cursor: request.cursor.as_ref(),
        left: usize::try_from(request.response_partition_limit.min(limit)).unwrap_or(0).max(1),
        topics: Vec::new(),
        next: None,
    };
    let from = page.cursor.map_or("", |cursor| &*cursor.topic_name);
    if request.topics.is_empty() {
        let _ = image.visible_topics(from).try_for_each(|topic| page.add(&topic.name, Some(topic)));
    } else {
        let names =
            request.topics.iter().map(|topic| &*topic.name).filter(|&name| name >= from).collect::<BTreeSet<_>>();
        let found = names.into_iter().map(|name| (name, image.topic(Operation::Describe, name)));
        let denial = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
        let (denied, allowed): (Vec<_>, Vec<_>) = found.partition(|(_, topic)| topic.err() == Some(denial));
        let _ = allowed.into_iter().try_for_each(|(name, topic)| page.add(name, topic.ok().map(|topic| &**topic)));
        page.topics.extend(denied.into_iter().map(|(name, _)| failed(name, denial)));
    }
    DescribeTopicPartitionsResponse { topics: page.topics, next_cursor: page.next, ..Default::default() }
}

/// Whether the cursor names a requested topic and a non-negative partition.
fn is_within(cursor: &RequestCursor<'_>, topics: &[TopicRequest<'_>]) -> bool {
    let is_named = topics.is_empty() || topics.iter().any(|topic| topic.name == cursor.topic_name);
    is_named && cursor.partition_index >= 0
}

fn rejected<'r>(topics: &'r [TopicRequest<'r>]) -> DescribeTopicPartitionsResponse<'r> {
    let topics = topics.iter().map(|topic| failed(&topic.name, ErrorCode::INVALID_REQUEST));
    DescribeTopicPartitionsResponse { topics: topics.collect(), ..Default::default() }
}

fn failed(name: &str, error: ErrorCode) -> DescribeTopicPartitionsResponseTopic<'_> {
    DescribeTopicPartitionsResponseTopic {
        error_code: error.0,
        name: Some(Cow::Borrowed(name)),
        topic_authorized_operations: OPERATIONS_OMITTED,
        ..Default::default()
    }
}

/// A response page under construction.
struct Page<'r> {
    caller: &'r Caller,
    view: ClusterView<'r>,
    cursor: Option<&'r RequestCursor<'r>>,
    left: usize,
    topics: Vec<DescribeTopicPartitionsResponseTopic<'r>>,
    next: Option<Cursor<'r>>,
}

impl<'r> Page<'r> {
    /// Adds as many of the topic's partitions as fit. Breaks when the rest belongs on the next page.
    fn add(&mut self, name: &'r str, topic: Option<&'r Topic>) -> ControlFlow<()> {
        if self.left == 0 {
            return self.go_on_with(name, 0);
        }
        let mut result = DescribeTopicPartitionsResponseTopic {
            name: Some(Cow::Borrowed(name)),
            is_internal: is_internal(name),
            topic_authorized_operations: self.caller.operations(ResourceType::Topic, name, true),
            ..Default::default()
        };
        let Some(topic) = topic else {
            result.error_code = missing(name).0;
            self.topics.push(result);
            return ControlFlow::Continue(());
        };
        let first = self.cursor.filter(|cursor| cursor.topic_name == name).map_or(0, |cursor| cursor.partition_index);
        let partitions = (0..).zip(&topic.partitions).skip(first as usize).take(self.left);
        result.topic_id = topic.id;
        result.partitions = partitions.map(|(index, partition)| describe(index, partition, &self.view)).collect();
        self.left -= result.partitions.len();
        let next = result.partitions.last().map(|last| last.partition_index + 1);
        self.topics.push(result);
        match next {
            Some(next) if (next as usize) < topic.partitions.len() => self.go_on_with(name, next),
            _ => ControlFlow::Continue(()),
        }
    }

    fn go_on_with(&mut self, name: &'r str, partition_index: i32) -> ControlFlow<()> {
        self.next = Some(Cursor { topic_name: Cow::Borrowed(name), partition_index });
        ControlFlow::Break(())
    }
}

fn describe<'r>(
    index: i32,
    partition: &'r Partition,
    view: &ClusterView<'r>,
) -> DescribeTopicPartitionsResponsePartition<'r> {
    DescribeTopicPartitionsResponsePartition {
        // Unlike in Metadata, a missing leader is no error.
        error_code: ErrorCode::NONE.0,
        partition_index: index,
        leader_id: BrokerId::to_wire(view.leader(partition).ok()),
        leader_epoch: partition.leader_epoch.0,
        replica_nodes: Cow::Borrowed(BrokerId::list_to_wire(&partition.replicas)),
        isr_nodes: Cow::Borrowed(BrokerId::list_to_wire(&partition.isr)),
        eligible_leader_replicas: Some(Cow::Borrowed(BrokerId::list_to_wire(&partition.eligible_leader_replicas))),
        last_known_elr: Some(Cow::Borrowed(BrokerId::list_to_wire(&partition.last_known_elr))),
        offline_replicas: Cow::Owned(view.offline_replicas(partition)),
    }
}

#[cfg(test)]
mod tests;

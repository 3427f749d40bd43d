//! Metadata. v1: null requests all topics, an empty list none; controller, rack, internal topics. v2: cluster id. v3:
//! throttle time. v4: whether topics may be created. v5: offline replicas. v6: LISTENER_NOT_FOUND. v7: leader epochs.
//! v8: authorized operations. v9: flexible. v10: topic ids in responses. v11: no cluster authorized operations. v12:
//! topics by id. v13: top-level error.
//!
//! The partitions of a topic are encoded once for each image, version and listener; the rest is borrowed from the image.

use std::borrow::Cow;
use std::collections::HashSet;
use std::sync::Arc;

use milena_acl::{Authorized, Caller, Operation, ResourceType, kind};
use milena_api::ListenerKind;
use milena_api::{Api, Cost, Handler, MAX_INLINE_ITEMS, Pool};
use milena_api::{Call, RequestError};
use milena_metadata::{Partition, Topic};
use milena_metadata::{is_internal, validate_topic_name};
use milena_net::Outgoing;
use milena_peers::metadata_cache::NodeIdentity;
use milena_protocol::messages::metadata_request::{MetadataRequest, MetadataRequestTopic};
use milena_protocol::messages::metadata_response::{
    MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use milena_protocol::{ApiKey, DecodeError, EncodeError, ErrorCode, Message, Reader, Structs, Uuid};
use milena_types::BrokerId;

use crate::auto_topics::AutoTopics;
use crate::cluster_view::ClusterView;
use crate::guarded::{GuardedImage, GuardedMetadata};
use crate::handlers::scan::{array_len, has_tags};

type State = (GuardedMetadata, Arc<AutoTopics>);

/// Returns brokers, topics and partition leaders, and may auto-create topics.
pub(in crate::handlers) const API: Api<State> = Api::per_resource(
    ApiKey::METADATA,
    0..=13,
    ListenerKind::Broker,
    Cost::Counted(Pool::Admin, cost),
    Handler::Now(handle),
);

/// First version in which an empty list requests no topics.
const FIRST_NULL_IS_ALL_VERSION: i16 = 1;
/// First version that distinguishes a missing listener from a missing leader.
const FIRST_LISTENER_ERROR_VERSION: i16 = 6;
/// First version whose requested topics have a field for the id.
const FIRST_ID_FIELD_VERSION: i16 = 10;
/// First version that may name topics by id.
const FIRST_TOPIC_ID_VERSION: i16 = 12;

/// The partitions that count as one item. Most are copied from the image's encoded form.
const PARTITIONS_PER_ITEM: usize = 4;

/// The topics and partitions of the response, as far as they decide where the request runs.
fn cost(call: &Call<'_>, (metadata, _): &State) -> usize {
    if call.size_in_items() > MAX_INLINE_ITEMS {
        return call.size_in_items();
    }

    // The handler rejects a malformed request.
    count_items(call, &metadata.image(&call.session.caller)).unwrap_or(0)
}

fn count_items(call: &Call<'_>, image: &GuardedImage<'_>) -> Result<usize, DecodeError> {
    let version = call.header.version;
    let is_flexible = version >= MetadataRequest::FLEXIBLE_FROM;
    let items = |partitions: usize| 1 + partitions / PARTITIONS_PER_ITEM;

    let mut reader = Reader::new(call.body);
    let count = array_len(&mut reader, is_flexible)?.filter(|count| *count > 0 || version >= FIRST_NULL_IS_ALL_VERSION);
    let Some(count) = count else {
        let topics = image.topic_count();
        return Ok(if topics > MAX_INLINE_ITEMS { topics } else { image.partition_counts().map(items).sum() });
    };

    let mut total = 0;
    for _ in 0..count {
        let id = if version >= FIRST_ID_FIELD_VERSION { reader.uuid()? } else { Uuid::ZERO };
        total += items(image.partition_count(reader.opt_string(is_flexible)?.as_deref(), id));
        if has_tags(&mut reader, is_flexible)? {
            return Ok(usize::MAX);
        }
    }
    Ok(total)
}

fn handle(call: &Call<'_>, (metadata, auto_topics): &State, out: &mut Outgoing) -> Result<(), RequestError> {
    let request: MetadataRequest<'_> = call.request()?;
    let version = call.header.version;
    let topics = request.topics.as_deref().unwrap_or_default();
    if are_unaddressed(topics, version) {
        return call.respond(out, &rejected(topics));
    }
    let image = metadata.routing_image(&call.session.caller);
    let mut requested = Requested::of(&request, version, &image);
    if request.allow_auto_topic_creation && metadata.config().auto_create_topics_enable() {
        auto_topics.create(requested.creatable(image.caller), call, &metadata.config());
    }
    let view = ClusterView::new(image.cluster(), &call.session.peer.listener);
    let partitions =
        |topic: &Arc<Topic>| encoded_partitions(topic, &image, &view, &call.session.peer.listener, version);
    let response = response(&request, &requested, image.caller, &view, partitions, metadata.node())?;
    call.respond(out, &response)
}

/// Whether topics are identified in a way that the version does not support. If any topic has an id, the others need no
/// name.
fn are_unaddressed(topics: &[MetadataRequestTopic<'_>], version: i16) -> bool {
    let (has_id, nameless) = (has_id(topics), topics.iter().any(|topic| topic.name.is_none()));
    if version < FIRST_TOPIC_ID_VERSION { has_id || nameless } else { !has_id && nameless }
}

fn has_id(topics: &[MetadataRequestTopic<'_>]) -> bool {
    topics.iter().any(|topic| topic.topic_id != Uuid::ZERO)
}

/// The response to an invalid request: an error for each topic, and no cluster information.
fn rejected<'r>(topics: &'r [MetadataRequestTopic<'r>]) -> MetadataResponse<'r> {
    let topic = |topic: &'r MetadataRequestTopic<'r>| MetadataResponseTopic {
        error_code: ErrorCode::INVALID_REQUEST.0,
        name: Some(Cow::Borrowed(topic.name.as_deref().unwrap_or_default())),
        topic_id: topic.topic_id,
        ..Default::default()
    };
    MetadataResponse { topics: topics.iter().map(topic).collect(), controller_id: -1, ..Default::default() }
}

/// The requested topics, deduplicated.
#[derive(Default)]
struct Requested<'r> {
    /// Ids that are unknown or denied.
    failed_ids: Vec<(Uuid, ErrorCode)>,
    /// Topics that exist.
    topics: Vec<&'r Arc<Topic>>,
    /// Names that no topic has.
    unknown_names: Vec<&'r str>,
    /// Names that the client may not describe, or would have to create and may not.
    denied_names: Vec<&'r str>,
}

impl<'r> Requested<'r> {
    fn of(request: &'r MetadataRequest<'r>, version: i16, image: &'r GuardedImage<'_>) -> Self {
        match request.topics.as_deref() {
            None => Self::all(image),
            Some([]) if version < FIRST_NULL_IS_ALL_VERSION => Self::all(image),
            Some(topics) if has_id(topics) => Self::by_id(topics, image),
            Some(topics) => Self::by_name(topics, image),
        }
    }

    fn all(image: &'r GuardedImage<'_>) -> Self {
        Self { topics: image.visible_topics("").collect(), ..Default::default() }
    }

    /// If any topic is requested by id, topics without an id are ignored.
    fn by_id(topics: &[MetadataRequestTopic<'_>], image: &'r GuardedImage<'_>) -> Self {
        let mut requested = Self::default();
        let mut seen = HashSet::new();
        let ids = topics.iter().map(|topic| topic.topic_id).filter(|&id| id != Uuid::ZERO);
        for id in ids.filter(|&id| seen.insert(id)) {
            match image.topic_by_id(Operation::Describe, id) {
                Ok(topic) => requested.topics.push(topic),
                Err(error) => requested.failed_ids.push((id, error)),
            }
        }
        requested
    }

    fn by_name(topics: &'r [MetadataRequestTopic<'r>], image: &'r GuardedImage<'_>) -> Self {
        let mut requested = Self::default();
        let mut seen = HashSet::new();
        let names = topics.iter().filter_map(|topic| topic.name.as_deref());
        for name in names.filter(|&name| seen.insert(name)) {
            match image.topic(Operation::Describe, name) {
                Ok(topic) => requested.topics.push(topic),
                Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => requested.denied_names.push(name),
                Err(_) => requested.unknown_names.push(name),
            }
        }
        requested
    }

    /// Unknown names that are valid for a new topic. Those that `caller` may not create become denied.
    fn creatable(&mut self, caller: &'r Caller) -> Vec<Authorized<'r, kind::Topic>> {
        let mut creatable = Vec::new();
        let is_denied = |name: &mut &'r str| {
            caller.cluster_or_topic(Operation::Create, name).map(|topic| creatable.push(topic)).is_err()
        };
        self.denied_names.extend(self.unknown_names.extract_if(.., is_denied));
        creatable.retain(|topic| validate_topic_name(topic.name()).is_ok());
        creatable
    }
}

fn response<'r>(
    request: &MetadataRequest<'_>,
    requested: &Requested<'r>,
    caller: &Caller,
    view: &ClusterView<'r>,
    partitions: impl Fn(&'r Arc<Topic>) -> Result<Structs<MetadataResponsePartition<'r>>, EncodeError>,
    node: &'r NodeIdentity,
) -> Result<MetadataResponse<'r>, EncodeError> {
    let operations =
        |name: &str| caller.operations(ResourceType::Topic, name, request.include_topic_authorized_operations);
    let failed_ids = requested.failed_ids.iter().map(|&(topic_id, error)| MetadataResponseTopic {
        error_code: error.0,
        name: None,
        topic_id,
        ..Default::default()
    });
    let known = requested.topics.iter().map(|&topic| {
        Ok(MetadataResponseTopic {
            name: Some(Cow::Borrowed(&topic.name)),
            topic_id: topic.id,
            is_internal: is_internal(&topic.name),
            partitions: partitions(topic)?,
            topic_authorized_operations: operations(&topic.name),
            ..Default::default()
        })
    });
    let unknown_names = requested.unknown_names.iter().map(|&name| MetadataResponseTopic {
        error_code: missing(name).0,
        name: Some(Cow::Borrowed(name)),
        is_internal: is_internal(name),
        topic_authorized_operations: operations(name),
        ..Default::default()
    });
    let denied_names = requested.denied_names.iter().map(|&name| MetadataResponseTopic {
        error_code: ErrorCode::TOPIC_AUTHORIZATION_FAILED.0,
        name: Some(Cow::Borrowed(name)),
        ..Default::default()
    });
    let topics = failed_ids.map(Ok).chain(known).chain(unknown_names.chain(denied_names).map(Ok));
    Ok(MetadataResponse {
        brokers: brokers(view),
        cluster_id: Some(Cow::Borrowed(&node.cluster_id)),
        controller_id: BrokerId::to_wire(view.controller_id(node.id)),
        topics: topics.collect::<Result<_, _>>()?,
        cluster_authorized_operations: caller.cluster_operations(request.include_cluster_authorized_operations),
        ..Default::default()
    })
}

/// The error for a topic name that does not exist.
pub(super) fn missing(name: &str) -> ErrorCode {
    validate_topic_name(name).err().map_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, |rejection| rejection.code)
}

fn brokers<'r>(view: &ClusterView<'r>) -> Vec<MetadataResponseBroker<'r>> {
    let broker =
        |(broker, endpoint): (&'r milena_metadata::Broker, &'r milena_metadata::Endpoint)| MetadataResponseBroker {
            node_id: broker.id.0,
            host: Cow::Borrowed(&endpoint.host),
            port: i32::from(endpoint.port),
            rack: broker.rack.as_deref().map(Cow::Borrowed),
        };
    view.alive().map(broker).collect()
}

fn encoded_partitions<'r>(
    topic: &Topic,
    image: &GuardedImage<'_>,
    view: &ClusterView<'_>,
    listener: &Arc<str>,
    version: i16,
) -> Result<Structs<MetadataResponsePartition<'r>>, EncodeError> {
    let encode = || partitions(topic, view, version).encode(version);
    image.encoded_partitions(topic, listener, version, encode).map(Structs::Encoded)
}

fn partitions<'r>(topic: &'r Topic, view: &ClusterView<'r>, version: i16) -> Structs<MetadataResponsePartition<'r>> {
    let numbered = (0..).zip(&topic.partitions);
    Structs::Items(numbered.map(|(index, partition)| partition_of(index, partition, view, version)).collect())
}

fn partition_of<'r>(
    index: i32,
    partition: &'r Partition,
    view: &ClusterView<'r>,
    version: i16,
) -> MetadataResponsePartition<'r> {
    let leader = view.leader(partition).map_err(|error| match error {
        ErrorCode::LISTENER_NOT_FOUND if version < FIRST_LISTENER_ERROR_VERSION => ErrorCode::LEADER_NOT_AVAILABLE,
        error => error,
    });
    let mut result = MetadataResponsePartition {
        error_code: leader.err().map_or(0, |error| error.0),
        partition_index: index,
        leader_id: BrokerId::to_wire(leader.ok()),
        leader_epoch: partition.leader_epoch.0,
        replica_nodes: Cow::Borrowed(BrokerId::list_to_wire(&partition.replicas)),
        isr_nodes: Cow::Borrowed(BrokerId::list_to_wire(&partition.isr)),
        offline_replicas: Cow::Owned(view.offline_replicas(partition)),
    };
    if version == 0 {
        leave_out_unreachable(&mut result, view);
    }
    result
}

/// V0 clients fail on a replica without an endpoint. Such replicas are omitted, and the partition gets
/// REPLICA_NOT_AVAILABLE unless it already has an error.
fn leave_out_unreachable(partition: &mut MetadataResponsePartition<'_>, view: &ClusterView<'_>) {
    for list in [&mut partition.replica_nodes, &mut partition.isr_nodes] {
        if list.iter().any(|&id| !view.is_alive(BrokerId(id))) {
            list.to_mut().retain(|&id| view.is_alive(BrokerId(id)));
            if partition.error_code == ErrorCode::NONE.0 {
                partition.error_code = ErrorCode::REPLICA_NOT_AVAILABLE.0;
            }
        }
    }
}

#[cfg(test)]
mod tests;

//! OffsetFetch. v2: all topics, top-level error. v3: throttle time. v5: leader epochs. v6: flexible. v7: require stable
//! offsets. v8: several groups. v9: members of consumer groups. v10: topics by id.

use std::sync::Arc;

use milena_acl::{Caller, Operation};
use milena_coordinator::group::{FetchedGroup, FetchedOffset, Reply as GroupReply, Request};
use milena_protocol::messages::offset_fetch_request::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use milena_protocol::messages::offset_fetch_response::{
    OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition, OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use milena_protocol::{ApiKey, ErrorCode};

use crate::failover::Failover;
use crate::guarded::{GuardedCoordinators, GuardedImage, GuardedMetadata};
use milena_api::ListenerKind;
use milena_api::frame;
use milena_api::{Api, Cost, Handler, HandlerFuture, Pool};
use milena_api::{Call, MAX_INLINE_ITEMS, OwnedRequest, RequestError, ResponseBudget, Session, YieldBudget};

type State = (Arc<GuardedCoordinators>, GuardedMetadata, Arc<Failover>);

/// Returns the committed offsets of groups.
pub(in crate::handlers) const API: Api<State> = Api::per_resource(
    ApiKey::OFFSET_FETCH,
    1..=10,
    ListenerKind::Broker,
    Cost::Counted(Pool::Admin, cost),
    Handler::Later(handle),
);

/// First version with a top-level error.
const FIRST_ERROR_VERSION: i16 = 2;
/// First version with several groups.
const FIRST_GROUPS_VERSION: i16 = 8;
/// First version that names topics by id.
const FIRST_TOPIC_ID_VERSION: i16 = 10;

/// A request for all offsets of a group is a listing. Consumers name their partitions.
fn cost(call: &Call<'_>, _: &State) -> usize {
    let lists = |request| in_groups(request, call.header.version).iter().any(|group| group.topics.is_none());
    match call.size_in_indexes() {
        ..=MAX_INLINE_ITEMS if call.request().is_ok_and(lists) => usize::MAX,
        items => items,
    }
}

fn handle(request: OwnedRequest, state: State) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let version = call.header.version;
        let requested: OffsetFetchRequest<'_> = call.request()?;
        let require_stable = requested.require_stable;
        let mut groups = Vec::new();
        let mut budget = ResponseBudget::new(call.session);
        let mut yields = YieldBudget::default();
        for group in in_groups(requested, version) {
            yields.tick().await;
            groups.push(fetch(group, require_stable, version, &call.session.caller, &state, &mut budget).await?);
        }

        // librdkafka's `committed` fails at NOT_COORDINATOR, but retries after a lost connection. An application must not
        // get that error from a move that Kafka would not have made.
        let (.., failover) = &state;
        let has_moved = groups.iter().any(|group| group.error_code == ErrorCode::NOT_COORDINATOR.0);
        if has_moved && is_librdkafka(call.session) && failover.is_recent() {
            return Err(RequestError::CoordinatorMoved);
        }

        let response = if version < FIRST_GROUPS_VERSION {
            of_one_group(groups.pop().unwrap_or_default())
        } else {
            OffsetFetchResponse { groups, ..Default::default() }
        };
        frame(|out| call.respond(out, &response))
    })
}

/// Confluent's bindings report their own names.
fn is_librdkafka(session: &Session) -> bool {
    session.software.get().is_some_and(|[name, _]| name.contains("rdkafka") || name.starts_with("confluent-kafka"))
}

/// The groups of a request. Before v8 there is exactly one.
fn in_groups(requested: OffsetFetchRequest<'_>, version: i16) -> Vec<OffsetFetchRequestGroup<'_>> {
    if version >= FIRST_GROUPS_VERSION {
        return requested.groups;
    }
    let topics = requested.topics.map(|topics| topics.into_iter().map(with_name).collect());
    vec![OffsetFetchRequestGroup { group_id: requested.group_id, topics, ..Default::default() }]
}

fn with_name(topic: OffsetFetchRequestTopic<'_>) -> OffsetFetchRequestTopics<'_> {
    OffsetFetchRequestTopics { name: topic.name, partition_indexes: topic.partition_indexes, ..Default::default() }
}

async fn fetch<'r>(
    mut group: OffsetFetchRequestGroup<'r>,
    require_stable: bool,
    version: i16,
    caller: &Caller,
    (coordinators, metadata, _): &State,
    budget: &mut ResponseBudget,
) -> Result<OffsetFetchResponseGroup<'r>, RequestError> {
    budget.take(bytes_of(&group))?;
    let group_id = group.group_id.clone();
    let authorized = caller.group(Operation::Describe, &group_id);
    let unknown = match authorized {
        Ok(_) => resolve_topics(&mut group, &metadata.image(caller), version >= FIRST_TOPIC_ID_VERSION),
        Err(_) => Vec::new(),
    };
    let requested = group.topics.clone();
    let request = Request::Fetch { group, require_stable, max_bytes: budget.left() };
    let result = async { coordinators.groups().request(&authorized?, request).get().await }.await;
    Ok(match result {
        Ok(GroupReply::Fetch(fetched)) if fetched.error == ErrorCode::NONE => {
            budget.take(fetched.bytes())?;
            let mut topics = results(fetched, version, &metadata.image(caller));
            topics.extend(unknown);
            OffsetFetchResponseGroup { group_id, topics, error_code: 0 }
        }
        other => {
            let error = match other {
                Ok(GroupReply::Fetch(rejected)) => rejected.error,
                other => other.err().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR),
            };
            let topics = if version < FIRST_ERROR_VERSION {
                requested.into_iter().flatten().map(|topic| rejected(topic, error)).collect()
            } else {
                Vec::new()
            };
            OffsetFetchResponseGroup { group_id, topics, error_code: error.0 }
        }
    })
}

/// Lower bound on the memory used by a group's response, in bytes.
fn bytes_of(requested: &OffsetFetchRequestGroup<'_>) -> usize {
    let partitions: usize = requested.topics.iter().flatten().map(|topic| topic.partition_indexes.len()).sum();
    size_of::<OffsetFetchResponseGroup<'_>>() + partitions * size_of::<OffsetFetchResponsePartitions<'_>>()
}

/// Resolves topic ids to names. Returns error responses for unknown ids and denied topics.
fn resolve_topics<'r>(
    group: &mut OffsetFetchRequestGroup<'r>,
    image: &GuardedImage<'_>,
    by_id: bool,
) -> Vec<OffsetFetchResponseTopics<'r>> {
    let mut unknown = Vec::new();
    let Some(topics) = &mut group.topics else { return unknown };
    let mut known = Vec::with_capacity(topics.len());
    for mut topic in std::mem::take(topics) {
        let resolved = match by_id {
            true => {
                image.topic_by_id(Operation::Describe, topic.topic_id).map(|it| topic.name = it.name.to_string().into())
            }
            false => image.caller.topic(Operation::Describe, &topic.name).map(drop),
        };
        match resolved {
            Ok(()) => known.push(topic),
            Err(error) => unknown.push(rejected(topic, error)),
        }
    }
    *topics = known;
    unknown
}

fn rejected<'r>(topic: OffsetFetchRequestTopics<'r>, error: ErrorCode) -> OffsetFetchResponseTopics<'r> {
    let partition = |partition_index: &i32| OffsetFetchResponsePartitions {
        partition_index: *partition_index,
        committed_offset: -1,
        metadata: Some("".into()),
        error_code: error.0,
        ..Default::default()
    };
    let partitions = topic.partition_indexes.iter().map(partition).collect();
    OffsetFetchResponseTopics { name: topic.name, topic_id: topic.topic_id, partitions }
}

/// Converts fetched offsets to response topics. From v10 on, a deleted topic is omitted because it has no id.
fn results(fetched: FetchedGroup, version: i16, image: &GuardedImage<'_>) -> Vec<OffsetFetchResponseTopics<'static>> {
    let topic = |(name, offsets): (String, Vec<FetchedOffset>)| {
        let topic_id = match image.topic(Operation::Describe, &name) {
            Ok(topic) => topic.id,
            Err(_) if version >= FIRST_TOPIC_ID_VERSION => return None,
            Err(_) => Default::default(),
        };
        let partitions = offsets.into_iter().map(|offset| OffsetFetchResponsePartitions {
            partition_index: offset.partition,
            committed_offset: offset.offset,
            committed_leader_epoch: offset.leader_epoch,
            metadata: Some(offset.metadata.into()),
            error_code: offset.error.0,
        });
        Some(OffsetFetchResponseTopics { name: name.into(), topic_id, partitions: partitions.collect() })
    };
    fetched.topics.into_iter().filter_map(topic).collect()
}

fn of_one_group(group: OffsetFetchResponseGroup<'_>) -> OffsetFetchResponse<'_> {
    let partition = |partition: OffsetFetchResponsePartitions<'_>| OffsetFetchResponsePartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        metadata: partition.metadata.map(|text| text.into_owned().into()),
        error_code: partition.error_code,
    };
    let topic = |topic: OffsetFetchResponseTopics<'_>| OffsetFetchResponseTopic {
        name: topic.name.into_owned().into(),
        partitions: topic.partitions.into_iter().map(partition).collect(),
    };
    OffsetFetchResponse {
        topics: group.topics.into_iter().map(topic).collect(),
        error_code: group.error_code,
        ..Default::default()
    }
}

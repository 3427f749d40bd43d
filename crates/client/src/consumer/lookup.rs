//! Position lookups: committed offsets (OffsetFetch), offset resets (ListOffsets) and validation after a leader change
//! (OffsetForLeaderEpoch). Lookups are batched per broker, and the caller retries them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_protocol::ErrorCode;
use milena_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use milena_protocol::messages::offset_for_leader_epoch_request::{OffsetForLeaderPartition, OffsetForLeaderTopic};
use milena_protocol::messages::{ListOffsetsRequest, OffsetForLeaderEpochRequest};

use super::commit;
use super::config::ConsumerConfig;
use super::link::Waiting;
use super::partitions::{Position, Reset, Slot, State};
use crate::call::Target;
use crate::client::Client;
use crate::error::{Error, check};
use crate::producer::GroupMetadata;
use crate::topic_partition::TopicPartition;

/// First version of OffsetForLeaderEpoch that does not require broker permissions.
const FOR_CONSUMERS: i16 = 3;
/// ListOffsets timestamps that select the earliest and the latest offset.
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

/// A lookup for one partition.
#[derive(Debug, Clone)]
pub(super) struct LookupRequest {
    pub(super) slot: Slot,
    pub(super) position_version: u32,
    pub(super) name: TopicPartition,
    /// The partition state that this lookup resolves.
    pub(super) state: State,
    pub(super) position: Position,
    /// The leader and its epoch, if the request goes to the leader.
    pub(super) leader: Option<(i32, i32)>,
}

/// The result of a lookup.
#[derive(Debug)]
pub(super) struct LookupResponse {
    pub(super) slot: Slot,
    pub(super) position_version: u32,
    pub(super) found: Result<Found, Error>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Found {
    /// The group's committed offset, if any.
    Committed(Option<Position>),
    /// The group has none, but it has one in another partition of the topic.
    OtherPartitions,
    /// The listed offset, if any.
    Offset(Option<Position>),
    /// The response of the leader in `leader_epoch`. `end` is the requested epoch, or an earlier one, and its end
    /// offset.
    EpochEnd { leader_epoch: i32, end: Option<(i32, i64)> },
}

/// Returns one future per request needed for these lookups.
pub(super) fn begin(
    client: &Client,
    config: &Arc<ConsumerConfig>,
    name: &GroupMetadata,
    lookups: Vec<LookupRequest>,
) -> Vec<Waiting<Vec<LookupResponse>>> {
    let (mut group, mut offsets, mut epochs) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
    for lookup in lookups {
        match (lookup.state, lookup.leader) {
            (State::Validate, Some((leader, _))) => epochs.entry(leader).or_insert_with(Vec::new).push(lookup),
            (State::Reset(_), Some((leader, _))) => offsets.entry(leader).or_insert_with(Vec::new).push(lookup),
            _ => group.push(lookup),
        }
    }
    let mut started: Vec<Waiting<Vec<LookupResponse>>> = Vec::new();
    if !group.is_empty() {
        let (client, name) = (client.clone(), name.clone());
        let has_reset = config.offset_reset.is_some();
        started.push(Box::pin(async move {
            let found = match committed(&client, &name, &group).await {
                Ok(found) if !has_reset => with_other_partitions(&client, &name, found).await,
                found => found,
            };
            responses(group, found)
        }));
    }
    for (leader, requested) in offsets {
        let (client, isolation) = (client.clone(), config.isolation.code());
        started.push(Box::pin(async move {
            let found = list_offsets(&client, leader, isolation, &requested).await;
            responses(requested, found)
        }));
    }
    for (leader, requested) in epochs {
        let client = client.clone();
        started.push(Box::pin(async move {
            let found = epoch_ends(&client, leader, &requested).await;
            responses(requested, found)
        }));
    }
    started
}

type LookupResults = BTreeMap<TopicPartition, Result<Found, Error>>;

fn responses(lookups: Vec<LookupRequest>, found: Result<LookupResults, Error>) -> Vec<LookupResponse> {
    let response = |lookup: LookupRequest| {
        let found = match &found {
            // A partition that is missing from the response counts as unknown.
            Ok(found) => found.get(&lookup.name).cloned().unwrap_or(Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.into())),
            Err(error) => Err(error.clone()),
        };
        LookupResponse { slot: lookup.slot, position_version: lookup.position_version, found }
    };
    lookups.into_iter().map(response).collect()
}

async fn committed(client: &Client, group: &GroupMetadata, lookups: &[LookupRequest]) -> Result<LookupResults, Error> {
    let names: Vec<TopicPartition> = lookups.iter().map(|lookup| lookup.name.clone()).collect();
    let fetched = commit::fetch(client, group, &names).await?;
    let found = |(name, offset): (TopicPartition, Result<Option<crate::admin::CommittedOffset>, Error>)| {
        let position = |offset: crate::admin::CommittedOffset| Position {
            offset: offset.offset,
            leader_epoch: offset.leader_epoch,
        };
        (name, offset.map(|offset| Found::Committed(offset.map(position))))
    };
    Ok(fetched.into_iter().map(found).collect())
}

/// Finds the partitions without an offset in a topic that the group reads. They were added later, or had no record then, so
/// their end would skip records.
async fn with_other_partitions(
    client: &Client,
    group: &GroupMetadata,
    mut found: LookupResults,
) -> Result<LookupResults, Error> {
    let lacks_offset = |found: &Result<Found, Error>| matches!(found, Ok(Found::Committed(None)));
    let topics = found.iter().filter(|(_, it)| lacks_offset(it)).map(|(name, _)| &name.topic).collect::<BTreeSet<_>>();

    let mut others = Vec::new();
    for topic in topics {
        // The metadata of a missing topic is awaited by the lookup that follows.
        let Ok(described) = client.topic(topic, false).await else { continue };
        let partitions = described.partitions.iter().map(|it| TopicPartition::new(Arc::clone(topic), it.index));
        others.extend(partitions.filter(|name| !found.contains_key(name)));
    }

    let has_offset = |(name, it): (&TopicPartition, &Result<Found, Error>)| {
        matches!(it, Ok(Found::Committed(Some(_)))).then(|| Arc::clone(&name.topic))
    };
    let mut read = found.iter().filter_map(has_offset).collect::<BTreeSet<_>>();
    for (name, offset) in commit::fetch(client, group, &others).await? {
        // An open transaction is committing one.
        let is_pending = offset.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::UNSTABLE_OFFSET_COMMIT));
        if is_pending || matches!(offset, Ok(Some(_))) {
            read.insert(name.topic);
        }
    }

    for (_, outcome) in found.iter_mut().filter(|(name, it)| lacks_offset(it) && read.contains(&name.topic)) {
        *outcome = Ok(Found::OtherPartitions);
    }
    Ok(found)
}

/// Groups lookups by topic.
fn by_topic(lookups: &[LookupRequest]) -> BTreeMap<&str, Vec<&LookupRequest>> {
    let mut topics = BTreeMap::<&str, Vec<&LookupRequest>>::new();
    for lookup in lookups {
        topics.entry(&lookup.name.topic).or_default().push(lookup);
    }
    topics
}

async fn list_offsets(
    client: &Client,
    leader: i32,
    isolation_level: i8,
    lookups: &[LookupRequest],
) -> Result<LookupResults, Error> {
    let partition = |lookup: &&LookupRequest| ListOffsetsPartition {
        partition_index: lookup.name.partition,
        current_leader_epoch: lookup.leader.map_or(-1, |(_, epoch)| epoch),
        timestamp: match lookup.state {
            State::Reset(Reset::Earliest | Reset::After(_)) => EARLIEST,
            State::Reset(Reset::Time(time)) => time,
            _ => LATEST,
        },
    };
    let topic = |(name, lookups): (&str, Vec<&LookupRequest>)| ListOffsetsTopic {
        name: name.to_owned().into(),
        partitions: lookups.iter().map(partition).collect(),
    };
    let request = ListOffsetsRequest {
        replica_id: -1,
        isolation_level,
        topics: by_topic(lookups).into_iter().map(topic).collect(),
        timeout_ms: i32::try_from(client.config().request_timeout.as_millis()).unwrap_or(i32::MAX),
        ..Default::default()
    };
    let call = client
        .call(Target::Broker(leader), &request)
        .versions(1..)
        .once_at_leader_of(lookups.iter().map(|lookup| &lookup.name));
    let call = call.read(|response| {
        let topics = response.topics.iter();
        let all = topics.flat_map(|topic| topic.partitions.iter().map(|partition| (&topic.name, partition)));
        let found = all.map(|(topic, partition)| {
            // No leader epoch: no record has been read that a later leader could have truncated.
            let position = Position { offset: partition.offset, leader_epoch: None };
            let position = (partition.offset >= 0).then_some(position);
            let found = check(partition.error_code, None).map(|()| Found::Offset(position));
            (TopicPartition::new(topic.as_ref(), partition.partition_index), found)
        });
        Ok(found.collect::<BTreeMap<_, _>>())
    });
    call.await
}

async fn epoch_ends(client: &Client, leader: i32, lookups: &[LookupRequest]) -> Result<LookupResults, Error> {
    let partition = |lookup: &&LookupRequest| OffsetForLeaderPartition {
        partition: lookup.name.partition,
        current_leader_epoch: lookup.leader.map_or(-1, |(_, epoch)| epoch),
        leader_epoch: lookup.position.leader_epoch.unwrap_or(-1),
    };
    let topic = |(name, lookups): (&str, Vec<&LookupRequest>)| OffsetForLeaderTopic {
        topic: name.to_owned().into(),
        partitions: lookups.iter().map(partition).collect(),
    };
    let topics = by_topic(lookups).into_iter().map(topic).collect();
    let request = OffsetForLeaderEpochRequest { replica_id: -1, topics };
    let epochs = lookups.iter().filter_map(|lookup| Some((&lookup.name, lookup.leader?.1))).collect::<BTreeMap<_, _>>();
    let call = client
        .call(Target::Broker(leader), &request)
        .versions(FOR_CONSUMERS..)
        .once_at_leader_of(lookups.iter().map(|lookup| &lookup.name));
    let call = call.read(|response| {
        let topics = response.topics.iter();
        let all = topics.flat_map(|topic| topic.partitions.iter().map(|partition| (&topic.topic, partition)));
        let found = all.map(|(topic, partition)| {
            let name = TopicPartition::new(topic.as_ref(), partition.partition);
            let leader_epoch = epochs.get(&name).copied().unwrap_or(-1);
            let known = partition.end_offset >= 0 && partition.leader_epoch >= 0;
            let end = known.then_some((partition.leader_epoch, partition.end_offset));
            let found = check(partition.error_code, None).map(|()| Found::EpochEnd { leader_epoch, end });
            (name, found)
        });
        Ok(found.collect::<BTreeMap<_, _>>())
    });
    call.await
}

//! The steps that ShareFetch and ShareAcknowledge have in common.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_acl::Operation;
use milena_api::{Call, Session};
use milena_coordinator::share::{Acknowledgement, ShareError};
use milena_protocol::{ErrorCode, Str};

use crate::guarded::{GuardedMetadata, GuardedReplicas, GuardedTopics};
use crate::handlers::data::leader_hints::{LeaderHints, LeaderLookup};
use crate::handlers::services::Readers;
use crate::share::{
    AcknowledgeResponse, SessionMember, SessionRequest, ShareGroupConfig, ShareSessions, TopicIdPartition,
};

pub(in crate::handlers) type State = (Arc<ShareSessions>, GuardedReplicas, GuardedMetadata, Readers);

/// Kafka's limit on the length of a member id: that of a UUID.
const MAX_MEMBER_ID_CHARS: usize = 36;
/// Limit on the partitions that a request names.
const MAX_REQUEST_PARTITIONS: usize = 50_000;
/// The approximate memory of a partition in a waiting request.
pub(super) const PARTITION_BYTES: usize = 256;

/// The acknowledgements of each partition in a request. If a partition is repeated, its last entry counts.
pub(super) type RequestedPartitions<'r> = BTreeMap<TopicIdPartition, Vec<Acknowledgement<'r>>>;

/// Collects the [`RequestedPartitions`] of either request.
macro_rules! requested_partitions {
    ($request:expr) => {{
        let mut requested = $crate::handlers::share::acknowledgements::RequestedPartitions::new();
        for topic in &$request.topics {
            for partition in &topic.partitions {
                let batches = partition.acknowledgement_batches.iter().map(|batch| {
                    let (first_offset, last_offset, types) =
                        (batch.first_offset, batch.last_offset, &*batch.acknowledge_types);
                    milena_coordinator::share::Acknowledgement { first_offset, last_offset, types }
                });
                requested.insert((topic.topic_id, partition.partition_index), batches.collect());
            }
        }
        requested
    }};
}
pub(super) use requested_partitions;

/// The size of a request and of its session. Both requests begin with the group and the member.
pub(super) fn cost(call: &Call<'_>, (sessions, ..): &State) -> usize {
    let mut reader = milena_protocol::Reader::new(call.body);
    let (Ok(Some(group)), Ok(Some(member))) = (reader.opt_string(true), reader.opt_string(true)) else {
        return call.size_in_items();
    };
    call.size_in_items().max(sessions.partition_count(&group, &member))
}

/// Checks the feature level, the group, the member and the number of partitions, in Kafka's order.
pub(super) fn admit<'r>(
    call: &Call<'r>,
    metadata: &GuardedMetadata,
    [group, member]: [&'r Option<Str<'r>>; 2],
    epoch: i32,
    partitions: usize,
) -> Result<SessionRequest<'r>, ErrorCode> {
    if metadata.image(&call.session.caller).features().share_version() == 0 {
        return Err(ErrorCode::UNSUPPORTED_VERSION);
    }
    let group = call.session.caller.group(Operation::Read, group.as_deref().ok_or(ErrorCode::INVALID_REQUEST)?)?;
    let member = member.as_deref().unwrap_or_default();
    if !(1..=MAX_MEMBER_ID_CHARS).contains(&member.encode_utf16().count()) || partitions > MAX_REQUEST_PARTITIONS {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    Ok(SessionRequest { group, member, epoch, connection: call.session.peer.id })
}

/// Acknowledgements whose state writes may still be in flight.
#[derive(Default)]
pub(super) struct PendingAcknowledgements(Vec<(TopicIdPartition, AcknowledgeResponse)>);

impl PendingAcknowledgements {
    /// Applies the acknowledgements of a request.
    pub(super) fn start(
        requested: &RequestedPartitions<'_>,
        is_renewal: bool,
        (sessions, topics): (&ShareSessions, &GuardedTopics<'_>),
        member: &SessionMember,
        config: &ShareGroupConfig,
    ) -> Self {
        let apply = |(topic, index), batches: &[Acknowledgement<'_>]| {
            let partition = topics.by_id(topic).and_then(|topic| topic.leader(index));
            if !matches!(partition, Err(ErrorCode::UNKNOWN_TOPIC_ID)) {
                Acknowledgement::validate(batches, is_renewal)?;
            }
            if batches.is_empty() && matches!(partition, Ok(_) | Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)) {
                return Ok(None);
            }
            let share = sessions.get(member, partition?).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
            share.acknowledge(member, batches, config)
        };
        Self(requested.iter().map(|(id, batches)| (*id, apply(*id, batches))).collect())
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }

    /// Waits for the writes, and returns each partition's error code and message, ordered by partition.
    pub(super) async fn finish(self) -> Vec<(TopicIdPartition, ErrorCode, Option<Str<'static>>)> {
        let mut results = Vec::with_capacity(self.0.len());
        for (id, response) in self.0 {
            results.push(match response {
                Ok(None) => (id, ErrorCode::NONE, None),
                Ok(Some(write)) => (id, write.await.unwrap_or(ErrorCode::NOT_LEADER_OR_FOLLOWER), None),
                Err(ShareError { code, message }) => (id, code, Some(message)),
            });
        }
        results
    }
}

pub(super) fn leader_hints<'s>((_, replicas, metadata, _): &'s State, client: &'s Session) -> LeaderHints<'s> {
    let (caller, listener) = (&client.caller, &*client.peer.listener);
    LeaderHints::new(LeaderLookup { replicas, metadata, caller, operation: Operation::Read, listener })
}

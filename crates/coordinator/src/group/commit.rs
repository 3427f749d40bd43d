//! OffsetCommit and TxnOffsetCommit: validation and the offset records.
//!
//! A commit is one batch, with a record for each partition. The offsets are stored when the batch is replayed (see
//! `offsets`), and the response is sent when it is committed.

use milena_protocol::messages::offset_commit_request::OffsetCommitRequestPartition;
use milena_protocol::messages::offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic};
use milena_protocol::messages::{OffsetCommitKey, OffsetCommitRequest, OffsetCommitValue};
use milena_protocol::{ErrorCode, Str, Uuid};

use super::api::Reply;
use super::map::Group;
use super::{After, GroupCx, Groups, State, identity};
use crate::engine::Ticket;
use crate::transaction::Producer;

/// The member epoch of a mirror, which Kafka treats like an admin client's -1. Its commits are recorded as mirrored,
/// and its OffsetFetch gets this value as the leader epoch of each mirrored offset.
pub const MIRROR_EPOCH: i32 = -10_000;

/// First OffsetCommit version that returns GROUP_ID_NOT_FOUND for an unknown group.
const FIRST_GROUP_ID_NOT_FOUND_VERSION: i16 = 9;
/// First TxnOffsetCommit version that returns GROUP_ID_NOT_FOUND and STALE_MEMBER_EPOCH.
const FIRST_GROUP_ID_NOT_FOUND_TXN_VERSION: i16 = 6;
/// Version of the offset record. An explicit expiry timestamp needs the older version below.
const OFFSET_COMMIT_VERSION: i16 = 4;
const EXPIRING_OFFSET_COMMIT_VERSION: i16 = 1;
/// The client specifies no retention time.
const DEFAULT_RETENTION: i64 = -1;

/// The API through which a commit arrived.
#[derive(Debug, Clone, Copy)]
pub(super) enum Origin {
    /// OffsetCommit.
    Client {
        /// The request version.
        version: i16,
    },
    /// TxnOffsetCommit. The offsets take effect when the producer's transaction commits.
    Transaction {
        /// The transaction's producer.
        producer: Producer,
        /// The request version.
        version: i16,
    },
}

impl Origin {
    /// The OffsetCommit version whose rules apply to the member epoch. No TxnOffsetCommit version is too old for one.
    fn offset_commit_version(self) -> i16 {
        match self {
            Self::Client { version } => version,
            Self::Transaction { .. } => i16::MAX,
        }
    }

    /// Whether the request's version has the errors GROUP_ID_NOT_FOUND and STALE_MEMBER_EPOCH.
    fn has_group_errors(self) -> bool {
        match self {
            Self::Client { version } => version >= FIRST_GROUP_ID_NOT_FOUND_VERSION,
            Self::Transaction { version, .. } => version >= FIRST_GROUP_ID_NOT_FOUND_TXN_VERSION,
        }
    }
}

/// The response to send once the commit's records are committed.
#[derive(Debug)]
pub struct Response(Vec<OffsetCommitResponseTopic<'static>>);

impl Response {
    /// Returns the response, with the write's error on every partition if the write failed.
    pub(super) fn or_failed(mut self, outcome: Result<(), ErrorCode>) -> Vec<OffsetCommitResponseTopic<'static>> {
        if let Err(error) = outcome {
            for topic in &mut self.0 {
                for partition in &mut topic.partitions {
                    partition.error_code = error.0;
                }
            }
        }
        self.0
    }
}

impl Groups {
    /// Handles OffsetCommit and TxnOffsetCommit.
    pub(super) fn commit(
        &mut self,
        ticket: Ticket,
        request: &OffsetCommitRequest<'_>,
        origin: Origin,
        cx: &mut GroupCx<'_, '_>,
    ) {
        if let Err(error) = self.may_commit(request, origin) {
            return cx.reply(ticket, Reply::Commit(rejected(request, error)));
        }

        // An OffsetCommit from a member of a classic group also counts as its heartbeat.
        if let Origin::Client { .. } = origin
            && let Some(group) = self.group(&request.group_id)
            && matches!(group.state(), State::Stable | State::PreparingRebalance)
        {
            group.renew_session(&request.member_id, cx);
        }

        let max_metadata_len = cx.settings().offset_metadata_max_bytes;
        let now_ms = cx.now().wall_ms;
        // As in Kafka, a huge retention time overflows to an expiry in the past.
        let expire_timestamp =
            (request.retention_time_ms != DEFAULT_RETENTION).then(|| now_ms.wrapping_add(request.retention_time_ms));
        let version = if expire_timestamp.is_some() { EXPIRING_OFFSET_COMMIT_VERSION } else { OFFSET_COMMIT_VERSION };

        let mut records = cx.records();
        if let Origin::Transaction { producer, .. } = origin {
            records = records.transactional(producer.id, producer.epoch);
        }

        let mut response = Vec::with_capacity(request.topics.len());
        for topic in &request.topics {
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for partition in &topic.partitions {
                let metadata = partition.committed_metadata.as_deref().unwrap_or("");
                if is_longer(metadata, max_metadata_len) {
                    partitions.push(partition_response(partition, ErrorCode::OFFSET_METADATA_TOO_LARGE));
                    continue;
                }
                partitions.push(partition_response(partition, ErrorCode::NONE));

                let key = OffsetCommitKey {
                    group: request.group_id.as_ref().into(),
                    topic: topic.name.as_ref().into(),
                    partition: partition.partition_index,
                };
                let value = OffsetCommitValue {
                    offset: partition.committed_offset,
                    leader_epoch: partition.committed_leader_epoch,
                    metadata: metadata.into(),
                    commit_timestamp: now_ms,
                    expire_timestamp: expire_timestamp.unwrap_or(-1),
                    topic_id: topic.topic_id,
                    is_copied: request.generation_id_or_member_epoch == MIRROR_EPOCH,
                };
                records.put(&key, &value, version);
            }
            response.push(topic_response(&topic.name, topic.topic_id, partitions));
        }

        cx.write(records, After::Commit(ticket, Response(response)));
    }

    /// Checks that the sender may commit.
    fn may_commit(&self, request: &OffsetCommitRequest<'_>, origin: Origin) -> Result<(), ErrorCode> {
        let epoch = request.generation_id_or_member_epoch;
        let sender = identity(&request.member_id, request.group_instance_id.as_deref());
        // Older clients send no member identity in a transactional commit.
        let is_unnamed = epoch < 0 && sender.member.is_empty() && sender.instance.is_none();
        let in_transaction = matches!(origin, Origin::Transaction { .. });
        let version = origin.offset_commit_version();

        let checked = match self.groups.any(&request.group_id) {
            Some(Group::Share(_)) => return Err(ErrorCode::GROUP_ID_NOT_FOUND),
            Some(_) if in_transaction && is_unnamed => Ok(()),
            Some(Group::Classic(group)) if in_transaction => group.may_commit_in_transaction(sender, epoch),
            Some(Group::Classic(group)) => group.may_commit(sender, epoch),
            // An admin client, or a consumer with manual assignment. The first commit creates the group.
            group if epoch < 0 && group.is_none_or(Group::is_empty) => Ok(()),
            Some(Group::Consumer(group)) => group.may_commit(request, version),
            Some(Group::Streams(group)) => group.may_commit(request, version),
            None => Err(ErrorCode::GROUP_ID_NOT_FOUND),
        };

        match checked {
            Err(ErrorCode::GROUP_ID_NOT_FOUND | ErrorCode::STALE_MEMBER_EPOCH) if !origin.has_group_errors() => {
                Err(ErrorCode::ILLEGAL_GENERATION)
            }
            checked => checked,
        }
    }
}

/// The response that has `error` for every partition of the request.
fn rejected(request: &OffsetCommitRequest<'_>, error: ErrorCode) -> Vec<OffsetCommitResponseTopic<'static>> {
    let topics = request.topics.iter().map(|topic| {
        let partitions = topic.partitions.iter().map(|partition| partition_response(partition, error)).collect();
        topic_response(&topic.name, topic.topic_id, partitions)
    });
    topics.collect()
}

fn partition_response(partition: &OffsetCommitRequestPartition<'_>, error: ErrorCode) -> OffsetCommitResponsePartition {
    OffsetCommitResponsePartition { partition_index: partition.partition_index, error_code: error.0 }
}

fn topic_response(
    name: &Str<'_>,
    topic_id: Uuid,
    partitions: Vec<OffsetCommitResponsePartition>,
) -> OffsetCommitResponseTopic<'static> {
    OffsetCommitResponseTopic { name: name.to_string().into(), topic_id, partitions }
}

/// Whether `text` is longer than `max_len` UTF-16 units.
fn is_longer(text: &str, max_len: usize) -> bool {
    // No character has more UTF-16 units than UTF-8 bytes, so short text needs no counting.
    text.len() > max_len && text.encode_utf16().count() > max_len
}

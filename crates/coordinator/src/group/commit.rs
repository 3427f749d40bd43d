//! OffsetCommit and TxnOffsetCommit: validation and the offset records.

use milena_protocol::messages::offset_commit_request::OffsetCommitRequestPartition;
use milena_protocol::messages::offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic};
use milena_protocol::messages::{OffsetCommitKey, OffsetCommitRequest, OffsetCommitValue};
use milena_protocol::{ErrorCode, Str, Uuid};

use super::api::Reply;
use super::consumer::Member;
use super::{After, GroupCx, Groups, State, identity};
use crate::engine::Ticket;
use crate::transaction::Producer;

/// First OffsetCommit version that returns GROUP_ID_NOT_FOUND for an unknown group.
const FIRST_GROUP_ID_NOT_FOUND_VERSION: i16 = 9;
/// First TxnOffsetCommit version that does so.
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

/// The response to send once the commit's records are committed.
#[derive(Debug)]
pub struct Response(Vec<OffsetCommitResponseTopic<'static>>);

impl Response {
    /// Returns the response, with the write's error on every partition if the write failed.
    pub(super) fn or_failed(mut self, outcome: Result<(), ErrorCode>) -> Vec<OffsetCommitResponseTopic<'static>> {
        if let Err(error) = outcome {
            let partitions = self.0.iter_mut().flat_map(|topic| &mut topic.partitions);
            partitions.for_each(|partition| partition.error_code = error.0);
        }
        self.0
    }
}

impl Groups {
    pub(super) fn commit(
        &mut self,
        ticket: Ticket,
        request: &OffsetCommitRequest<'_>,
        origin: Origin,
        cx: &mut GroupCx<'_, '_>,
    ) {
        let stale_member = match self.may_commit(request, origin) {
            Ok(stale_member) => stale_member,
            Err(error) => {
                let topics = request.topics.iter().map(|topic| {
                    let all = topic.partitions.iter().map(|partition| partition_response(partition, error)).collect();
                    topic_response(&topic.name, topic.topic_id, all)
                });
                return cx.reply(ticket, Reply::Commit(topics.collect()));
            }
        };
        let epoch = request.generation_id_or_member_epoch;
        let is_stale = |topic: Uuid, partition: i32| {
            stale_member.as_ref().is_some_and(|member| !member.may_commit_in(epoch, topic, partition))
        };
        if let Origin::Client { .. } = origin
            && let Some(group) = self.group(&request.group_id)
            && matches!(group.state(), State::Stable | State::PreparingRebalance)
        {
            group.renew_session(&request.member_id, cx);
        }
        let longest = cx.settings().offset_metadata_max_bytes;
        let now_ms = cx.now().wall_ms;
        // As in Kafka, a huge retention time overflows to an expiry in the past.
        let expires =
            (request.retention_time_ms != DEFAULT_RETENTION).then(|| now_ms.wrapping_add(request.retention_time_ms));
        let mut records = cx.records();
        if let Origin::Transaction { producer, .. } = origin {
            records = records.transactional(producer.id, producer.epoch);
        }
        let mut response = Vec::with_capacity(request.topics.len());
        for topic in &request.topics {
            let mut partitions = Vec::with_capacity(topic.partitions.len());
            for partition in &topic.partitions {
                let metadata = partition.committed_metadata.as_deref().unwrap_or("");
                if is_longer(metadata, longest) {
                    partitions.push(partition_response(partition, ErrorCode::OFFSET_METADATA_TOO_LARGE));
                    continue;
                }
                if is_stale(topic.topic_id, partition.partition_index) {
                    partitions.push(partition_response(partition, ErrorCode::STALE_MEMBER_EPOCH));
                    continue;
                }
                partitions.push(partition_response(partition, ErrorCode::NONE));
                let index = partition.partition_index;
                let key = OffsetCommitKey {
                    group: request.group_id.as_ref().into(),
                    topic: topic.name.as_ref().into(),
                    partition: index,
                };
                let value = OffsetCommitValue {
                    offset: partition.committed_offset,
                    leader_epoch: partition.committed_leader_epoch,
                    metadata: metadata.into(),
                    commit_timestamp: now_ms,
                    expire_timestamp: expires.unwrap_or(-1),
                    topic_id: topic.topic_id,
                };
                let version = expires.map_or(OFFSET_COMMIT_VERSION, |_| EXPIRING_OFFSET_COMMIT_VERSION);
                records.put(&key, &value, version);
            }
            response.push(topic_response(&topic.name, topic.topic_id, partitions));
        }
        cx.write(records, After::Commit(ticket, Response(response)));
    }

    /// Checks that the sender may commit. Returns the member if it belongs to a consumer group and sent an old epoch.
    /// Such a member may commit only for partitions that it has owned since that epoch.
    fn may_commit(&self, request: &OffsetCommitRequest<'_>, origin: Origin) -> Result<Option<Member>, ErrorCode> {
        let epoch = request.generation_id_or_member_epoch;
        let sender = identity(&request.member_id, request.group_instance_id.as_deref());
        // Older clients send no member identity in a transactional commit.
        let is_unnamed = epoch < 0 && sender.member.is_empty() && sender.instance.is_none();
        let version = match origin {
            Origin::Client { version } => version,
            Origin::Transaction { .. } => i16::MAX,
        };
        if let Some(group) = self.consumers.get(&*request.group_id) {
            return match origin {
                Origin::Transaction { .. } if is_unnamed => Ok(None),
                _ => group.may_commit(&request.member_id, epoch, version),
            };
        }
        if let Some(group) = self.others.get(&*request.group_id) {
            let in_transaction = matches!(origin, Origin::Transaction { .. });
            return group.may_commit(epoch, in_transaction && is_unnamed).map(|()| None);
        }
        match (self.groups.get(&*request.group_id), origin) {
            (Some(_), Origin::Transaction { .. }) if is_unnamed => Ok(None),
            (Some(group), Origin::Transaction { .. }) => group.may_commit_in_transaction(sender, epoch).map(|()| None),
            (Some(group), Origin::Client { .. }) => group.may_commit(sender, epoch).map(|()| None),
            // The first commit creates the group.
            (None, _) if epoch < 0 => Ok(None),
            (None, Origin::Client { .. }) if version >= FIRST_GROUP_ID_NOT_FOUND_VERSION => {
                Err(ErrorCode::GROUP_ID_NOT_FOUND)
            }
            (None, Origin::Transaction { version, .. }) if version >= FIRST_GROUP_ID_NOT_FOUND_TXN_VERSION => {
                Err(ErrorCode::GROUP_ID_NOT_FOUND)
            }
            (None, _) => Err(ErrorCode::ILLEGAL_GENERATION),
        }
    }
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
    text.len() > max_len && text.encode_utf16().count() > max_len
}

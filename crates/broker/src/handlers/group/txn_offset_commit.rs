//! TxnOffsetCommit. v1: throttle time. v2: leader epochs. v3: members, flexible. v4: TRANSACTION_ABORTABLE. v5: the broker
//! adds the group's partition to the transaction. v6: topics by id.

use std::sync::Arc;

use milena_acl::Operation;
use milena_coordinator::coordinator_error;
use milena_coordinator::group::{Reply, Request};
use milena_coordinator::transaction::Producer;
use milena_net::Outgoing;
use milena_protocol::messages::OffsetCommitRequest;
use milena_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use milena_protocol::messages::txn_offset_commit_request::{TxnOffsetCommitRequest, TxnOffsetCommitRequestTopic};
use milena_protocol::messages::txn_offset_commit_response::{
    TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use milena_protocol::{ApiKey, ErrorCode};

use super::offset_commit::{TopicResults, empty_results, merge_results, sort};
use crate::coordinators::TransactionSupportedOperation;
use crate::guarded::{GuardedCoordinators, GuardedMetadata};
use milena_api::ListenerKind;
use milena_api::{Api, Cost, Handler, HandlerFuture, OwnedRequest, frame};
use milena_api::{Header, RequestError, write_response};

type State = (Arc<GuardedCoordinators>, GuardedMetadata);

/// Commits a group's offsets as part of a transaction.
pub(in crate::handlers) const API: Api<State> =
    Api::per_resource(ApiKey::TXN_OFFSET_COMMIT, 0..=6, ListenerKind::Broker, Cost::Size, Handler::Later(handle));

/// First version that names members.
const FIRST_MEMBER_VERSION: i16 = 3;
/// First version whose clients know TRANSACTION_ABORTABLE.
const FIRST_ABORTABLE_VERSION: i16 = 4;
/// First version whose clients leave adding the partition to the broker.
const FIRST_IMPLICIT_VERSION: i16 = 5;
/// First version that names topics by id.
const FIRST_TOPIC_ID_VERSION: i16 = 6;

fn handle(request: OwnedRequest, state: State) -> HandlerFuture {
    Box::pin(async move {
        let ((coordinators, metadata), call) = (&state, request.call());
        let mut requested: TxnOffsetCommitRequest<'_> = call.request()?;
        let version = call.header.version;
        let topics: Vec<_> = std::mem::take(&mut requested.topics).into_iter().map(topic).collect();
        let caller = &call.session.caller;
        let transaction = caller.transactional_id(Operation::Write, &requested.transactional_id);
        let (id, group) = match transaction.and_then(|id| Ok((id, caller.group(Operation::Read, &requested.group_id)?)))
        {
            Ok(proofs) => proofs,
            Err(error) => return frame(|out| write(&call.header, Err(error), empty_results(&topics), Vec::new(), out)),
        };
        let (good, rejected) = sort(topics, &metadata.image(caller), version >= FIRST_TOPIC_ID_VERSION);
        let all = empty_results(&good);
        let reply = if good.is_empty() {
            Ok(Reply::Commit(Vec::new()))
        } else if group.name().is_empty() {
            Err(ErrorCode::INVALID_GROUP_ID)
        } else {
            let producer = Producer { id: requested.producer_id, epoch: requested.producer_epoch };
            match coordinators.verify_offsets(&id, producer, support(version), &group).await {
                Ok(guard) => {
                    let request = Request::CommitInTransaction {
                        request: as_commit(&requested, good, version),
                        version,
                        producer,
                    };
                    coordinators.groups().request_verified(&group, request, guard).get().await
                }
                Err(error) => Err(coordinator_error(error)),
            }
        };
        frame(|out| write(&call.header, reply, all, rejected, out))
    })
}

fn support(version: i16) -> TransactionSupportedOperation {
    match version {
        FIRST_IMPLICIT_VERSION.. => TransactionSupportedOperation::Implicit,
        FIRST_ABORTABLE_VERSION.. => TransactionSupportedOperation::Abortable,
        _ => TransactionSupportedOperation::Plain,
    }
}

fn topic(requested: TxnOffsetCommitRequestTopic<'_>) -> OffsetCommitRequestTopic<'_> {
    let partitions = requested.partitions.into_iter().map(|partition| OffsetCommitRequestPartition {
        partition_index: partition.partition_index,
        committed_offset: partition.committed_offset,
        committed_leader_epoch: partition.committed_leader_epoch,
        committed_metadata: partition.committed_metadata,
    });
    OffsetCommitRequestTopic { name: requested.name, topic_id: requested.topic_id, partitions: partitions.collect() }
}

fn as_commit<'r>(
    requested: &'r TxnOffsetCommitRequest<'_>,
    topics: Vec<OffsetCommitRequestTopic<'r>>,
    version: i16,
) -> OffsetCommitRequest<'r> {
    let mut commit = OffsetCommitRequest {
        group_id: requested.group_id.as_ref().into(),
        generation_id_or_member_epoch: -1,
        topics,
        ..Default::default()
    };
    if version >= FIRST_MEMBER_VERSION {
        commit.generation_id_or_member_epoch = requested.generation_id_or_member_epoch;
        commit.member_id = requested.member_id.as_ref().into();
        commit.group_instance_id = requested.group_instance_id.as_deref().map(Into::into);
    }
    commit
}

fn write(
    header: &Header<'_>,
    reply: Result<Reply, ErrorCode>,
    all: TopicResults,
    rejected: TopicResults,
    out: &mut Outgoing,
) -> Result<(), RequestError> {
    let topics = merge_results(reply, all, rejected).into_iter().map(|topic| TxnOffsetCommitResponseTopic {
        name: topic.name,
        topic_id: topic.topic_id,
        partitions: topic
            .partitions
            .iter()
            .map(|partition| TxnOffsetCommitResponsePartition {
                partition_index: partition.partition_index,
                error_code: partition.error_code,
            })
            .collect(),
    });
    let response = TxnOffsetCommitResponse { topics: topics.collect(), ..Default::default() };
    write_response(header, out, &response).map(drop)
}

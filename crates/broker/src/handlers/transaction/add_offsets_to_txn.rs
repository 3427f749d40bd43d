//! AddOffsetsToTxn. v1: throttle time. v2: PRODUCER_FENCED. v3: flexible. v4: TRANSACTION_ABORTABLE.
//!
//! Adds the group's `__consumer_offsets` partition to the transaction.

use std::sync::Arc;

use milena_acl::Operation;
use milena_coordinator::partition_for;
use milena_coordinator::transaction::{Producer, Reply, Request};
use milena_net::{Outgoing, Replies};
use milena_protocol::messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use milena_protocol::{ApiKey, ErrorCode};

use super::end_txn::{FIRST_FENCED_VERSION, fenced};
use crate::coordinators::CoordinatorResponse;
use crate::coordinators::Coordinators;
use crate::coordinators::GROUPS_TOPIC;
use crate::guarded::GuardedMetadata;
use milena_api::ListenerKind;
use milena_api::{Api, Handler};
use milena_api::{Call, Header, RequestError, write_response};

type State = (Arc<Coordinators>, GuardedMetadata);

/// Lets a transaction commit a group's offsets.
pub(in crate::handlers) const API: Api<State> =
    Api::per_resource(ApiKey::ADD_OFFSETS_TO_TXN, 0..=4, ListenerKind::Broker, Handler::MaybeDeferred(serve));

fn serve(call: &Call<'_>, (coordinators, metadata): &State, replies: &mut Replies<'_>) -> Result<(), RequestError> {
    let requested: AddOffsetsToTxnRequest<'_> = call.request()?;
    let caller = &call.session.caller;
    let id = caller.transactional_id(Operation::Write, &requested.transactional_id);
    let id = match id.and_then(|id| caller.group(Operation::Read, &requested.group_id).map(|_| id)) {
        Ok(id) => id,
        Err(error) => return CoordinatorResponse::Now(Err(error)).send(call, replies, write),
    };
    let created = || partition_for(&requested.group_id, metadata.config().offsets_topic_num_partitions());
    let partition = coordinators.groups().partition_of(&requested.group_id).unwrap_or_else(created);
    let results = if requested.transactional_id.is_empty() {
        CoordinatorResponse::Now(Err(ErrorCode::INVALID_REQUEST))
    } else {
        let request = Request::Add {
            id: &requested.transactional_id,
            producer: Producer { id: requested.producer_id, epoch: requested.producer_epoch },
            partitions: &[(GROUPS_TOPIC.into(), partition)],
            client_version: 0,
        };
        coordinators.transactions().request(&id, request)
    };
    results.send(call, replies, write)
}

fn write(header: &Header<'_>, reply: Result<Reply, ErrorCode>, out: &mut Outgoing) -> Result<(), RequestError> {
    let error = match reply {
        Ok(Reply::Done(outcome)) => outcome.err().unwrap_or(ErrorCode::NONE),
        other => other.err().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR),
    };
    let error = fenced(error, header.version, FIRST_FENCED_VERSION);
    write_response(header, out, &AddOffsetsToTxnResponse { error_code: error.0, ..Default::default() }).map(drop)
}

//! AddOffsetsToTxn. v1: throttle time. v2: PRODUCER_FENCED. v3: flexible. v4: TRANSACTION_ABORTABLE.
//!
//! Adds the group's `__consumer_offsets` partition to the transaction.

use std::sync::Arc;

use milena_acl::Operation;
use milena_coordinator::transaction::{Producer, Reply};
use milena_net::{Outgoing, Replies};
use milena_protocol::messages::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use milena_protocol::{ApiKey, ErrorCode};

use super::end_txn::{FIRST_FENCED_VERSION, fenced};
use crate::coordinators::CoordinatorResponse;
use crate::guarded::GuardedCoordinators;
use milena_api::ListenerKind;
use milena_api::{Api, Cost, Handler};
use milena_api::{Call, Header, RequestError, write_response};

/// Lets a transaction commit a group's offsets.
pub(in crate::handlers) const API: Api<Arc<GuardedCoordinators>> = Api::per_resource(
    ApiKey::ADD_OFFSETS_TO_TXN,
    0..=4,
    ListenerKind::Broker,
    Cost::Size,
    Handler::MaybeDeferred(serve),
);

fn serve(
    call: &Call<'_>,
    coordinators: &Arc<GuardedCoordinators>,
    replies: &mut Replies<'_>,
) -> Result<(), RequestError> {
    let requested: AddOffsetsToTxnRequest<'_> = call.request()?;
    let caller = &call.session.caller;
    let id = caller.transactional_id(Operation::Write, &requested.transactional_id);
    let producer = Producer { id: requested.producer_id, epoch: requested.producer_epoch };
    let response = match id.and_then(|id| Ok((id, caller.group(Operation::Read, &requested.group_id)?))) {
        Err(error) => CoordinatorResponse::Now(Err(error)),
        Ok((id, _)) if id.name().is_empty() => CoordinatorResponse::Now(Err(ErrorCode::INVALID_REQUEST)),
        Ok((id, group)) => coordinators.add_offsets(&id, producer, &group),
    };
    response.send(call, replies, write)
}

fn write(header: &Header<'_>, reply: Result<Reply, ErrorCode>, out: &mut Outgoing) -> Result<(), RequestError> {
    let error = match reply {
        Ok(Reply::Done(outcome)) => outcome.err().unwrap_or(ErrorCode::NONE),
        other => other.err().unwrap_or(ErrorCode::UNKNOWN_SERVER_ERROR),
    };
    let error = fenced(error, header.version, FIRST_FENCED_VERSION);
    write_response(header, out, &AddOffsetsToTxnResponse { error_code: error.0, ..Default::default() }).map(drop)
}

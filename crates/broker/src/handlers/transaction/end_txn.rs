//! EndTxn. v1: throttle time. v2: PRODUCER_FENCED. v3: flexible. v4: TRANSACTION_ABORTABLE. v5: transaction version 2,
//! which returns the producer's next id and epoch.

use std::sync::Arc;

use milena_acl::{Caller, Operation};
use milena_coordinator::transaction::{End, Producer, Reply as TransactionReply, Request};
use milena_protocol::messages::{EndTxnRequest, EndTxnResponse};
use milena_protocol::{ApiKey, ErrorCode};

use crate::guarded::GuardedCoordinators;
use milena_api::ListenerKind;
use milena_api::OwnedRequest;
use milena_api::frame;
use milena_api::{Api, Cost, Handler, HandlerFuture};

/// Commits or aborts a transaction.
pub(in crate::handlers) const API: Api<Arc<GuardedCoordinators>> =
    Api::per_resource(ApiKey::END_TXN, 0..=5, ListenerKind::Broker, Cost::Size, Handler::Later(handle));

/// First version of AddPartitionsToTxn, AddOffsetsToTxn and EndTxn with PRODUCER_FENCED.
pub(super) const FIRST_FENCED_VERSION: i16 = 2;
/// First version that bumps the producer epoch after every transaction.
const FIRST_EPOCH_BUMP_VERSION: i16 = 5;
/// Transaction version that bumps the epoch.
const EPOCH_BUMP: i16 = 2;

fn handle(request: OwnedRequest, coordinators: Arc<GuardedCoordinators>) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let requested: EndTxnRequest<'_> = call.request()?;
        let version = call.header.version;
        let client_version = if version >= FIRST_EPOCH_BUMP_VERSION { EPOCH_BUMP } else { 0 };
        let end = End {
            id: &requested.transactional_id,
            producer: Producer { id: requested.producer_id, epoch: requested.producer_epoch },
            committed: requested.committed,
            client_version,
            fresh_id: None,
        };
        let mut response = EndTxnResponse { producer_id: -1, producer_epoch: -1, ..Default::default() };
        match send(end, &call.session.caller, &coordinators).await {
            Ok(_) if client_version == 0 => {}
            Ok(Producer { id, epoch }) => (response.producer_id, response.producer_epoch) = (id, epoch),
            Err(error) => response.error_code = fenced(error, version, FIRST_FENCED_VERSION).0,
        }
        frame(|out| call.respond(out, &response))
    })
}

/// Sends the request to the coordinator, and retries once if the coordinator needs a new producer id.
async fn send(
    mut end: End<'_>,
    caller: &Caller,
    coordinators: &Arc<GuardedCoordinators>,
) -> Result<Producer, ErrorCode> {
    let id = caller.transactional_id(Operation::Write, end.id)?;
    if end.id.is_empty() {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    loop {
        match coordinators.transactions().request(&id, Request::End(end)).get().await? {
            TransactionReply::Producer(given) => return given,
            TransactionReply::ProducerIdRequired if end.fresh_id.is_none() => {
                end.fresh_id = Some(coordinators.next_producer_id(id.producer_id()).await?);
            }
            _ => return Err(ErrorCode::UNKNOWN_SERVER_ERROR),
        }
    }
}

/// Maps PRODUCER_FENCED to INVALID_PRODUCER_EPOCH for versions that predate it.
pub(super) fn fenced(error: ErrorCode, version: i16, first_fenced_version: i16) -> ErrorCode {
    match error {
        ErrorCode::PRODUCER_FENCED if version < first_fenced_version => ErrorCode::INVALID_PRODUCER_EPOCH,
        error => error,
    }
}

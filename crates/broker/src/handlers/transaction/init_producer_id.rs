//! InitProducerId. v2: flexible. v3: the producer's current id and epoch. v4: PRODUCER_FENCED. v5: transaction version
//! 2. v6 (unstable): two-phase commit (KIP-939).

use std::sync::Arc;

use milena_acl::{Authorized, Caller, Operation, kind};
use milena_coordinator::transaction::{Init, Producer, Reply as TransactionReply, Request};
use milena_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse};
use milena_protocol::{ApiKey, ErrorCode};

use super::end_txn::fenced;
use crate::guarded::{GuardedCoordinators, GuardedMetadata};
use milena_api::ListenerKind;
use milena_api::OwnedRequest;
use milena_api::frame;
use milena_api::{Api, Cost, Handler, HandlerFuture};

type State = (Arc<GuardedCoordinators>, GuardedMetadata);

/// Gives an idempotent or transactional producer its id and epoch.
pub(in crate::handlers) const API: Api<State> =
    Api::per_resource(ApiKey::INIT_PRODUCER_ID, 0..=5, ListenerKind::Broker, Cost::Size, Handler::Later(handle))
        .unstable(6);

/// First version with PRODUCER_FENCED.
const FIRST_FENCED_VERSION: i16 = 4;

fn handle(request: OwnedRequest, (coordinators, metadata): State) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let requested: InitProducerIdRequest<'_> = call.request()?;
        let limits = Limits {
            longest_ms: metadata.config().transaction_max_timeout_ms(),
            two_phases: metadata.config().transaction_two_phase_commit_enable(),
        };
        let given = async {
            let caller = &call.session.caller;
            let id = authorize_transaction(&requested, caller)?;
            let producer_id = id.as_ref().map_or_else(|| caller.producer_id(), |id| Ok(id.producer_id()))?;
            match id.zip(check(&requested, &limits)?) {
                None => coordinators.next_producer_id(producer_id).await.map(|id| Producer { id, epoch: 0 }),
                Some((id, init)) => send(&id, init, &coordinators).await,
            }
        };
        let response = match given.await {
            Ok(Producer { id, epoch }) => {
                InitProducerIdResponse { producer_id: id, producer_epoch: epoch, ..Default::default() }
            }
            Err(error) => rejected(fenced(error, call.header.version, FIRST_FENCED_VERSION)),
        };
        frame(|out| call.respond(out, &response))
    })
}

/// Returns the transactional id, if the request has one.
fn authorize_transaction<'r>(
    requested: &'r InitProducerIdRequest<'_>,
    caller: &'r Caller,
) -> Result<Option<Authorized<'r, kind::TransactionalId>>, ErrorCode> {
    let Some(id) = &requested.transactional_id else { return Ok(None) };
    if requested.enable2_pc {
        caller.transactional_id(Operation::TwoPhaseCommit, id)?;
    }
    caller.transactional_id(Operation::Write, id).map(Some)
}

/// Sends the request to the coordinator, and retries once if the coordinator needs a new producer id.
async fn send(
    id: &Authorized<'_, kind::TransactionalId>,
    mut init: Init<'_>,
    coordinators: &GuardedCoordinators,
) -> Result<Producer, ErrorCode> {
    loop {
        match coordinators.transactions().request(id, Request::Init(init)).get().await? {
            TransactionReply::Producer(given) => return given,
            TransactionReply::ProducerIdRequired if init.fresh_id.is_none() => {
                init.fresh_id = Some(coordinators.next_producer_id(id.producer_id()).await?);
            }
            _ => return Err(ErrorCode::UNKNOWN_SERVER_ERROR),
        }
    }
}

/// Broker configs that constrain the request.
struct Limits {
    /// Maximum transaction timeout, in ms.
    longest_ms: i32,
    /// Two-phase commit is enabled. Such transactions have no timeout.
    two_phases: bool,
}

/// Validates a request in Kafka's order. Returns the coordinator request if there is a transactional id.
///
/// # Errors
/// The error code for the response.
fn check<'r>(requested: &'r InitProducerIdRequest<'r>, limits: &Limits) -> Result<Option<Init<'r>>, ErrorCode> {
    if (requested.producer_id == -1) != (requested.producer_epoch == -1) {
        return Err(ErrorCode::INVALID_REQUEST);
    }
    match requested.transactional_id.as_deref() {
        None => Ok(None),
        Some("") => Err(ErrorCode::INVALID_REQUEST),
        Some(_) if requested.enable2_pc && !limits.two_phases => Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
        // Kafka does not implement this yet either.
        Some(_) if requested.keep_prepared_txn => Err(ErrorCode::UNSUPPORTED_VERSION),
        Some(_) if !requested.enable2_pc && !(1..=limits.longest_ms).contains(&requested.transaction_timeout_ms) => {
            Err(ErrorCode::INVALID_TRANSACTION_TIMEOUT)
        }
        Some(id) => {
            let expected = Producer { id: requested.producer_id, epoch: requested.producer_epoch };
            let expected = (requested.producer_id != -1).then_some(expected);
            let timeout_ms = if requested.enable2_pc { i32::MAX } else { requested.transaction_timeout_ms };
            Ok(Some(Init { id, timeout_ms, expected, fresh_id: None }))
        }
    }
}

fn rejected(error: ErrorCode) -> InitProducerIdResponse {
    InitProducerIdResponse { error_code: error.0, producer_id: -1, producer_epoch: -1, ..Default::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the request goes to the coordinator, and the producer id that it expects.
    fn check_of(
        id: Option<&'static str>,
        timeout: i32,
        producer: (i64, i16),
    ) -> Result<(bool, Option<i64>), ErrorCode> {
        let requested = InitProducerIdRequest {
            transactional_id: id.map(Into::into),
            transaction_timeout_ms: timeout,
            producer_id: producer.0,
            producer_epoch: producer.1,
            ..Default::default()
        };
        let checked = check(&requested, &Limits { longest_ms: 900_000, two_phases: false })?;
        Ok((checked.is_some(), checked.and_then(|init| init.expected).map(|expected| expected.id)))
    }

    #[test]
    fn without_a_transactional_id_only_half_a_producer_is_rejected() {
        assert_eq!(check_of(None, -5, (-1, -1)), Ok((false, None)));
        assert_eq!(check_of(None, 0, (7, 3)), Ok((false, None)));
        for half in [(7, -1), (-1, 3)] {
            assert_eq!(check_of(None, 0, half), Err(ErrorCode::INVALID_REQUEST));
        }
    }

    #[test]
    fn two_phase_commit_needs_its_setting_and_prepared_transactions_are_never_kept() {
        let checked = |enable2_pc, keep_prepared_txn, two_phases| {
            let requested = InitProducerIdRequest {
                transactional_id: Some("x".into()),
                transaction_timeout_ms: 0,
                enable2_pc,
                keep_prepared_txn,
                ..Default::default()
            };
            let init = check(&requested, &Limits { longest_ms: 900_000, two_phases })?;
            Ok(init.map(|init| init.timeout_ms))
        };
        assert_eq!(checked(true, true, false), Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED));
        assert_eq!(checked(true, false, true), Ok(Some(i32::MAX)));
        assert_eq!([checked(true, true, true), checked(false, true, true)], [Err(ErrorCode::UNSUPPORTED_VERSION); 2]);
        assert_eq!(checked(false, false, true), Err(ErrorCode::INVALID_TRANSACTION_TIMEOUT));
    }

    #[test]
    fn a_transactional_id_is_not_empty_and_its_timeout_is_1_to_the_longest() {
        assert_eq!(check_of(Some(""), 0, (-1, -1)), Err(ErrorCode::INVALID_REQUEST));
        for timeout in [0, -1, 900_001] {
            assert_eq!(check_of(Some("x"), timeout, (-1, -1)), Err(ErrorCode::INVALID_TRANSACTION_TIMEOUT));
        }
        assert_eq!(check_of(Some("x"), 900_000, (-1, -1)), Ok((true, None)));
        assert_eq!(check_of(Some("x"), 1, (7, 3)), Ok((true, Some(7))));
    }
}

//! Verifies that a transaction may write to partitions (KIP-890): its coordinator, on this or another broker, must
//! already have them in the transaction, or adds them now.

mod peer;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use milena_coordinator::transaction::{Producer, Reply, Request};
use milena_protocol::{ErrorCode, Str};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::transactions::busy_wait;
use super::{CoordinatorResponse, Coordinators};
pub(super) use peer::PeerVerification;

/// The transaction features that a client's version supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransactionSupportedOperation {
    /// The client adds partitions itself and does not support TRANSACTION_ABORTABLE.
    Plain,
    /// The client adds partitions itself and supports TRANSACTION_ABORTABLE.
    Abortable,
    /// The client relies on the broker to add partitions.
    Implicit,
}

/// The transaction that wants to write.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VerificationRequest<'r> {
    /// The transactional id.
    pub id: &'r str,
    /// The producer id and epoch.
    pub producer: Producer,
    /// The features that the client supports.
    pub support: TransactionSupportedOperation,
}

/// The transaction version in which the broker adds partitions.
const IMPLICIT_VERSION: i16 = 2;

/// The coordinator's decision on a transaction's partitions: an error code for each, in their order.
pub(crate) enum Verification {
    /// Available immediately.
    Now(Vec<ErrorCode>),
    /// It waits for a commit or for another broker.
    Later(Pin<Box<dyn Future<Output = Vec<ErrorCode>> + Send>>),
}

impl Verification {
    /// Waits for the decision.
    pub(crate) async fn get(self) -> Vec<ErrorCode> {
        match self {
            Self::Now(errors) => errors,
            Self::Later(errors) => errors.await,
        }
    }
}

impl Coordinators {
    /// Verifies that a transaction may write to `partitions`. The caller maps the errors for its client; see
    /// [`TransactionSupportedOperation`].
    pub(crate) fn verify(
        self: &Arc<Self>,
        request: &VerificationRequest<'_>,
        partitions: &[(Str<'_>, i32)],
    ) -> Verification {
        let VerificationRequest { producer, support, .. } = *request;
        let mut response = self.request_verification(request, partitions);
        if let CoordinatorResponse::Now(reply) = response {
            let errors = partition_errors(reply, partitions.len());
            if !support.retries(&errors) {
                return Verification::Now(errors);
            }
            response = CoordinatorResponse::Now(Ok(Reply::Verified(errors)));
        }
        let (coordinators, id, started) = (Arc::clone(self), request.id.to_owned(), Instant::now());
        let partitions: Vec<_> = partitions.iter().map(|(topic, index)| (topic.to_string().into(), *index)).collect();
        Verification::Later(Box::pin(async move {
            loop {
                let errors = partition_errors(response.get().await, partitions.len());
                let backoff = support.retries(&errors).then(|| coordinators.retry_backoff(started.elapsed()));
                let Some(backoff) = backoff.flatten() else { return errors };
                tokio::time::sleep(backoff).await;
                response =
                    coordinators.request_verification(&VerificationRequest { id: &id, producer, support }, &partitions);
            }
        }))
    }

    /// The backoff after CONCURRENT_TRANSACTIONS; `None` when the producer has waited long enough. Milena's
    /// coordinators wait for the previous transaction themselves, but Kafka's fail at once.
    fn retry_backoff(&self, waited: Duration) -> Option<Duration> {
        let config = self.shared.metadata.config();
        (waited < busy_wait(&config)).then(|| config.add_partitions_to_txn_retry_backoff())
    }

    fn request_verification(
        &self,
        request: &VerificationRequest<'_>,
        partitions: &[(Str<'_>, i32)],
    ) -> CoordinatorResponse<Reply> {
        let VerificationRequest { id, producer, support } = *request;
        let verify_only = support != TransactionSupportedOperation::Implicit;
        if id.is_empty() {
            return CoordinatorResponse::Now(Err(ErrorCode::INVALID_REQUEST));
        }
        let request = match verify_only {
            true => Request::Verify { id, producer, partitions },
            false => Request::Add { id, producer, partitions, client_version: IMPLICIT_VERSION },
        };
        let local = self.transactions.request(id, request);
        if !matches!(local, CoordinatorResponse::Now(Err(ErrorCode::NOT_COORDINATOR))) {
            return local;
        }
        let Some(coordinator) = self.transactions.remote_broker(id) else {
            return CoordinatorResponse::Now(Err(ErrorCode::COORDINATOR_NOT_AVAILABLE));
        };
        let (response, receive) = oneshot::channel();
        let partitions = partitions.iter().map(|(topic, index)| (topic.to_string(), *index)).collect();
        let entry = PeerVerification { id: id.to_owned(), producer, verify_only, partitions, response };
        self.verifications.push(coordinator, entry);
        CoordinatorResponse::Later(receive)
    }
}

/// An error code for each partition of an add or a verification.
pub(crate) fn partition_errors(reply: Result<Reply, ErrorCode>, partitions: usize) -> Vec<ErrorCode> {
    match reply {
        Ok(Reply::Verified(errors)) => errors,
        Ok(Reply::Done(outcome)) => vec![outcome.err().unwrap_or(ErrorCode::NONE); partitions],
        Ok(_) => vec![ErrorCode::UNKNOWN_SERVER_ERROR; partitions],
        Err(error) => vec![error; partitions],
    }
}

impl TransactionSupportedOperation {
    /// Whether the broker asks the coordinator again, which costs less than the client's retry.
    fn retries(self, errors: &[ErrorCode]) -> bool {
        self == Self::Implicit && errors.contains(&ErrorCode::CONCURRENT_TRANSACTIONS)
    }

    /// Maps the error of a verification to a code that the client supports in a Produce response.
    pub(crate) fn produce_error(self, error: ErrorCode) -> ErrorCode {
        match error {
            ErrorCode::CONCURRENT_TRANSACTIONS if self == Self::Implicit => error,
            // Every client retries NOT_ENOUGH_REPLICAS without refreshing its metadata.
            ErrorCode::CONCURRENT_TRANSACTIONS
            | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            | ErrorCode::COORDINATOR_NOT_AVAILABLE
            | ErrorCode::NOT_COORDINATOR
            | ErrorCode::NETWORK_EXCEPTION
            // The coordinator's broker does not know another partition of the request yet.
            | ErrorCode::OPERATION_NOT_ATTEMPTED => ErrorCode::NOT_ENOUGH_REPLICAS,
            error => self.client_error(error),
        }
    }

    /// Maps the error of a verification to a code that the client supports in a TxnOffsetCommit response.
    pub(crate) fn offset_commit_error(self, error: ErrorCode) -> ErrorCode {
        match error {
            // Every client retries this error without looking for the group's coordinator.
            ErrorCode::NETWORK_EXCEPTION => ErrorCode::COORDINATOR_LOAD_IN_PROGRESS,
            // Older clients do not retry it here.
            ErrorCode::CONCURRENT_TRANSACTIONS if self != Self::Implicit => ErrorCode::COORDINATOR_NOT_AVAILABLE,
            error => self.client_error(error),
        }
    }

    fn client_error(self, error: ErrorCode) -> ErrorCode {
        match error {
            ErrorCode::PRODUCER_FENCED => ErrorCode::INVALID_PRODUCER_EPOCH,
            ErrorCode::TRANSACTION_ABORTABLE if self == Self::Plain => ErrorCode::INVALID_TXN_STATE,
            error => error,
        }
    }
}

#[cfg(test)]
mod tests;

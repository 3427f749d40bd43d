//! Verifies that a transaction may write to partitions (KIP-890): its coordinator must already have them in the
//! transaction, or adds them now. Errors are mapped to codes that the client's version supports.

use milena_coordinator::transaction::{Producer, Reply, Request};
use milena_protocol::{ErrorCode, Str};

use super::{CoordinatorResponse, Coordinators};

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
pub(crate) struct Begin<'r> {
    /// The transactional id.
    pub id: &'r str,
    /// The producer id and epoch.
    pub producer: Producer,
    /// The features that the client supports.
    pub support: TransactionSupportedOperation,
}

/// The transaction version in which the broker adds partitions.
const IMPLICIT_VERSION: i16 = 2;

/// The coordinator's decision on a transaction's partitions. It comes later if it has to be committed first.
pub(crate) struct Verification {
    response: CoordinatorResponse<Reply>,
    partitions: usize,
    support: TransactionSupportedOperation,
}

impl Coordinators {
    /// Verifies that a transaction may write to `partitions`.
    pub(crate) fn verify(&self, begin: &Begin<'_>, partitions: &[(Str<'_>, i32)]) -> Verification {
        let Begin { id, producer, support } = *begin;
        let request = match support {
            TransactionSupportedOperation::Implicit => {
                Request::Add { id, producer, partitions, client_version: IMPLICIT_VERSION }
            }
            TransactionSupportedOperation::Plain | TransactionSupportedOperation::Abortable => {
                Request::Verify { id, producer, partitions }
            }
        };
        let response = if id.is_empty() {
            CoordinatorResponse::Now(Err(ErrorCode::INVALID_REQUEST))
        } else {
            self.transactions().request(id, request)
        };
        Verification { response, partitions: partitions.len(), support }
    }
}

impl Verification {
    /// An error code for each partition, in their order.
    ///
    /// # Errors
    /// The verification itself, while it waits.
    pub(crate) fn now(self) -> Result<Vec<ErrorCode>, Self> {
        match self.response {
            CoordinatorResponse::Now(reply) => Ok(errors(reply, self.partitions, self.support)),
            CoordinatorResponse::Later(_) => Err(self),
        }
    }

    /// Waits for an error code for each partition, in their order.
    pub(crate) async fn get(self) -> Vec<ErrorCode> {
        errors(self.response.get().await, self.partitions, self.support)
    }
}

fn errors(
    reply: Result<Reply, ErrorCode>,
    partitions: usize,
    support: TransactionSupportedOperation,
) -> Vec<ErrorCode> {
    let errors = match reply {
        Ok(Reply::Verified(errors)) => errors,
        Ok(Reply::Done(outcome)) => vec![outcome.err().unwrap_or(ErrorCode::NONE); partitions],
        Ok(_) => vec![ErrorCode::UNKNOWN_SERVER_ERROR; partitions],
        Err(error) => vec![error; partitions],
    };
    errors.into_iter().map(|error| support.error(error)).collect()
}

impl TransactionSupportedOperation {
    /// Maps an error to a code that the client's version supports.
    fn error(self, error: ErrorCode) -> ErrorCode {
        match error {
            ErrorCode::PRODUCER_FENCED => ErrorCode::INVALID_PRODUCER_EPOCH,
            ErrorCode::TRANSACTION_ABORTABLE if self == Self::Plain => ErrorCode::INVALID_TXN_STATE,
            ErrorCode::CONCURRENT_TRANSACTIONS if self == Self::Implicit => error,
            // Every client retries this error without refreshing its metadata.
            ErrorCode::CONCURRENT_TRANSACTIONS
            | ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            | ErrorCode::COORDINATOR_NOT_AVAILABLE
            | ErrorCode::NOT_COORDINATOR => ErrorCode::NOT_ENOUGH_REPLICAS,
            error => error,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_are_mapped_to_codes_that_the_client_supports() {
        let listed = |error| {
            [
                TransactionSupportedOperation::Plain,
                TransactionSupportedOperation::Abortable,
                TransactionSupportedOperation::Implicit,
            ]
            .map(|support| support.error(error))
        };
        let (abortable, concurrent) = (ErrorCode::TRANSACTION_ABORTABLE, ErrorCode::CONCURRENT_TRANSACTIONS);
        let retry = ErrorCode::NOT_ENOUGH_REPLICAS;
        assert_eq!(listed(abortable), [ErrorCode::INVALID_TXN_STATE, abortable, abortable]);
        assert_eq!(listed(concurrent), [retry, retry, concurrent]);
        assert_eq!(listed(ErrorCode::NOT_COORDINATOR), [retry; 3]);
        assert_eq!(listed(ErrorCode::PRODUCER_FENCED), [ErrorCode::INVALID_PRODUCER_EPOCH; 3]);
        assert_eq!(listed(ErrorCode::INVALID_PRODUCER_ID_MAPPING), [ErrorCode::INVALID_PRODUCER_ID_MAPPING; 3]);
    }
}

//! Transaction verification. Before a transaction's first batch is written to a partition, the coordinator must confirm
//! that the partition was added to it. Batches of a transaction that is already open there cost one lookup in the
//! partition.

use milena_coordinator::transaction::Producer;
use milena_log::VerificationStart;
use milena_protocol::ErrorCode;
use milena_records::Batch;

use super::ProduceState;
use super::plan::{Plan, ProducePart};
use crate::coordinators::{TransactionSupportedOperation, Verification};

/// First version whose clients know TRANSACTION_ABORTABLE.
const FIRST_ABORTABLE_VERSION: i16 = 11;
/// First version whose clients leave adding partitions to the broker.
const FIRST_IMPLICIT_VERSION: i16 = 12;

const NOT_ADDED: &str = "The partition was not added to the transaction";
const NOT_VERIFIED: &str = "It can't be verified at present that the partition was added to the transaction";

/// A request whose verification waits for the coordinator.
pub(super) struct PendingVerification {
    /// The request's index in the plan.
    request: usize,
    /// The parts that open a transaction in their partition.
    opening: Vec<usize>,
    support: TransactionSupportedOperation,
    verification: Verification,
}

impl PendingVerification {
    /// Waits for the result and applies it. Returns the index of the next request to verify.
    pub(super) async fn complete(self, plan: &mut Plan) -> usize {
        apply(&self.opening, self.verification.get().await, self.support, &mut plan.parts);
        self.request + 1
    }
}

/// Rejects batches whose transaction may not start in their partition, and gives the others a verification guard. Begins
/// with request `from`, and stops at the first one that has to wait. With
/// `transaction.partition.verification.enable=false`, only requests that add partitions implicitly are handled.
pub(super) fn verify(
    frames: &[&mut [u8]],
    plan: &mut Plan,
    from: usize,
    state: &ProduceState,
) -> Option<PendingVerification> {
    let always_verify = state.metadata.config().transaction_partition_verification_enable();
    let now_ms = state.clock.now_ms();

    let Plan { requests, parts, .. } = plan;
    for (index, request) in requests.iter().enumerate().skip(from) {
        let support = support(request.version);
        let is_verified = always_verify || support == TransactionSupportedOperation::Implicit;
        let Some(id) = request.transactional_id.as_ref().filter(|_| is_verified) else { continue };

        let mut opening = Vec::new();
        let mut producer = None;
        for at in request.parts.clone() {
            let part = &mut parts[at];
            if let Some(own) = begin(part, &frames[part.frame][part.batch.clone()], support, now_ms) {
                // The batches of one request are known to have a single producer.
                producer = Some(own);
                opening.push(at);
            }
        }
        let Some(producer) = producer else { continue };

        let partitions = opening.iter().map(|&at| parts[at].partition.as_deref().expect("`begin` has found it"));
        match state.coordinators.verify(&id.get(), producer, support, partitions) {
            Verification::Now(errors) => apply(&opening, errors, support, parts),
            verification => return Some(PendingVerification { request: index, opening, support, verification }),
        }
    }
    None
}

fn support(version: i16) -> TransactionSupportedOperation {
    match version {
        FIRST_IMPLICIT_VERSION.. => TransactionSupportedOperation::Implicit,
        FIRST_ABORTABLE_VERSION.. => TransactionSupportedOperation::Abortable,
        _ => TransactionSupportedOperation::Plain,
    }
}

/// The producer of a batch whose transaction is not known to be open in the partition.
fn begin(
    part: &mut ProducePart,
    batch: &[u8],
    support: TransactionSupportedOperation,
    now_ms: i64,
) -> Option<Producer> {
    let partition = part.partition.as_ref().filter(|_| part.is_accepted())?;
    // A batch without a producer id belongs to no transaction, even if its transactional flag is set.
    let batch = Batch::parse(batch).ok().filter(|batch| batch.is_transactional() && batch.producer_id() >= 0)?;

    let producer = Producer { id: batch.producer_id(), epoch: batch.producer_epoch() };
    let start = VerificationStart {
        producer_id: producer.id,
        epoch: producer.epoch,
        base_sequence: batch.base_sequence(),
        epoch_bumps: support == TransactionSupportedOperation::Implicit,
        now_ms,
    };

    match partition.begin_verification(&start) {
        // Without a guard, the transaction is already open in the partition.
        Ok(guard) => {
            part.guard = guard;
            guard.map(|_| producer)
        }
        Err(_) => {
            part.fail(ErrorCode::INVALID_PRODUCER_EPOCH, None);
            None
        }
    }
}

/// Rejects the parts that failed verification.
fn apply(opening: &[usize], errors: Vec<ErrorCode>, support: TransactionSupportedOperation, parts: &mut [ProducePart]) {
    for (at, error) in opening.iter().zip(errors) {
        let error = support.produce_error(error);
        let message = match error {
            ErrorCode::NONE => continue,
            ErrorCode::INVALID_TXN_STATE => Some(NOT_ADDED),
            ErrorCode::NOT_ENOUGH_REPLICAS => Some(NOT_VERIFIED),
            _ => None,
        };
        parts[*at].fail(error, message);
    }
}

//! Transaction verification. Before a transaction's first batch is written to a partition, the coordinator must confirm
//! that the partition was added to it. Batches of a transaction that is already open there cost one lookup in the
//! partition.

use milena_coordinator::transaction::Producer;
use milena_log::VerificationStart;
use milena_protocol::{ErrorCode, Str};
use milena_records::Batch;

use super::plan::{Part, Plan, Request, Topic};
use crate::coordinators::{Begin, Coordinators, TransactionSupportedOperation};

/// First version whose clients know TRANSACTION_ABORTABLE.
const FIRST_ABORTABLE_VERSION: i16 = 11;
/// First version whose clients leave adding partitions to the broker.
const FIRST_IMPLICIT_VERSION: i16 = 12;

const NOT_ADDED: &str = "The partition was not added to the transaction";
const NOT_VERIFIED: &str = "It can't be verified at present that the partition was added to the transaction";

/// Rejects batches whose transaction may not start in their partition, and gives the others a verification guard. With
/// `always_verify` off, only requests that add partitions implicitly are handled.
pub(super) fn verify(
    frames: &[&mut [u8]],
    plan: &mut Plan,
    coordinators: &Coordinators,
    always_verify: bool,
    now_ms: i64,
) {
    let Plan { requests, topics, parts } = plan;
    for request in requests.iter().filter(|request| request.transactional_id.is_some()) {
        let support = support(request.version);
        if !always_verify && support != TransactionSupportedOperation::Implicit {
            continue;
        }
        let topics = &topics[request.topics.clone()];
        let begun: Vec<(usize, Producer)> = topics
            .iter()
            .flat_map(|topic| topic.parts.clone())
            .filter_map(|at| {
                let part = &mut parts[at];
                begin(part, &frames[part.frame][part.batch.clone()], support, now_ms).map(|producer| (at, producer))
            })
            .collect();
        ask(request, topics, &begun, parts, support, coordinators);
    }
}

fn support(version: i16) -> TransactionSupportedOperation {
    match version {
        FIRST_IMPLICIT_VERSION.. => TransactionSupportedOperation::Implicit,
        FIRST_ABORTABLE_VERSION.. => TransactionSupportedOperation::Abortable,
        _ => TransactionSupportedOperation::Plain,
    }
}

/// The producer of a batch whose transaction is not known to be open in the partition.
fn begin(part: &mut Part, batch: &[u8], support: TransactionSupportedOperation, now_ms: i64) -> Option<Producer> {
    let partition = part.partition.as_ref().filter(|_| part.is_good())?;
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
        Ok(guard) => {
            part.guard = guard;
            guard.map(|_| producer)
        }
        Err(_) => {
            part.refuse(ErrorCode::INVALID_PRODUCER_EPOCH, None);
            None
        }
    }
}

/// Verifies all new partitions of one request in one coordinator call. Its batches are known to have a single producer.
fn ask(
    request: &Request,
    topics: &[Topic],
    begun: &[(usize, Producer)],
    parts: &mut [Part],
    support: TransactionSupportedOperation,
    coordinators: &Coordinators,
) {
    let (Some(id), Some((_, producer))) = (request.transactional_id.as_deref(), begun.first()) else { return };
    let names = topics.iter().flat_map(|topic| topic.parts.clone().map(move |at| (at, topic.name.as_str())));
    // Both are in the order of the parts.
    let mut wanted = begun.iter().map(|(at, _)| *at).peekable();
    let names: Vec<(usize, &str)> = names.filter(|(at, _)| wanted.next_if_eq(at).is_some()).collect();
    let partitions: Vec<(Str<'_>, i32)> = names.iter().map(|(at, name)| ((*name).into(), parts[*at].index)).collect();
    let verified = coordinators.verify(&Begin { id, producer: *producer, support }, &partitions);
    for ((at, _), error) in begun.iter().zip(verified) {
        let message = match error {
            ErrorCode::NONE => continue,
            ErrorCode::INVALID_TXN_STATE => Some(NOT_ADDED),
            ErrorCode::NOT_ENOUGH_REPLICAS => Some(NOT_VERIFIED),
            _ => None,
        };
        parts[*at].refuse(error, message);
    }
}

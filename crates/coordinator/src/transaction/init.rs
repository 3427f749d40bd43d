//! InitProducerId: a producer takes over a transactional id, and the previous producer is fenced.

use std::sync::Arc;

use milena_protocol::ErrorCode;

use super::api::{Init, Producer, Reply};
use super::end::Requester;
use super::state::{LAST_EPOCH, NO_EPOCH, NOT_STARTED, Partitions, State, Transaction};
use super::{After, TransactionCx, Transactions};
use crate::engine::Ticket;

impl Transactions {
    pub(super) fn init(&mut self, ticket: Ticket, request: &Init<'_>, cx: &mut TransactionCx<'_, '_>) {
        let Some((id, known)) = self.all.get_key_value(request.id) else {
            return self.init_new(ticket, request, cx);
        };
        let id = Arc::clone(id);
        if known.is_busy() {
            return cx.reply(ticket, Reply::Producer(Err(ErrorCode::CONCURRENT_TRANSACTIONS)));
        }
        if request.expected.is_some_and(|expected| !may_be(expected, known)) {
            return cx.reply(ticket, Reply::Producer(Err(ErrorCode::PRODUCER_FENCED)));
        }

        // The previous producer's transaction must end first. The new producer gets CONCURRENT_TRANSACTIONS,
        // and retries.
        if known.state == State::Ongoing {
            return self.abort(&id, Some(Requester::Successor(ticket)), request.fresh_id, cx);
        }

        // A new epoch fences the previous producer. If the epochs are exhausted, a new producer id does.
        let is_current_epoch = request.expected.is_none_or(|expected| expected.epoch == known.producer.epoch);
        let (producer, last_epoch) = if known.is_exhausted() && is_current_epoch {
            let Some(fresh_id) = request.fresh_id else { return cx.reply(ticket, Reply::ProducerIdRequired) };
            let last_epoch = if request.expected.is_some() { known.producer.epoch } else { NO_EPOCH };
            (Producer { id: fresh_id, epoch: 0 }, last_epoch)
        } else {
            match next_epoch(request.expected, known) {
                Ok((epoch, last_epoch)) => (Producer { epoch, ..known.producer }, last_epoch),
                Err(error) => return cx.reply(ticket, Reply::Producer(Err(error))),
            }
        };

        let next = empty(known, producer, last_epoch, request, cx);
        self.write(&id, &[next], After::Initialized(ticket, Arc::clone(&id)), cx);
    }

    /// Gives an unknown transactional id its first producer.
    fn init_new(&mut self, ticket: Ticket, request: &Init<'_>, cx: &mut TransactionCx<'_, '_>) {
        let Some(fresh_id) = request.fresh_id else { return cx.reply(ticket, Reply::ProducerIdRequired) };

        let placeholder = Transaction::placeholder(fresh_id);
        let producer = Producer { id: fresh_id, epoch: 0 };
        let next = empty(&placeholder, producer, NO_EPOCH, request, cx);
        let id: Arc<str> = request.id.into();
        self.write(&id, &[next], After::Initialized(ticket, Arc::clone(&id)), cx);
    }
}

/// Returns the Empty state with a new producer id or epoch.
fn empty(
    known: &Transaction,
    producer: Producer,
    last_epoch: i16,
    request: &Init<'_>,
    cx: &TransactionCx<'_, '_>,
) -> Transaction {
    Transaction {
        producer,
        last_epoch,
        timeout_ms: request.timeout_ms,
        partitions: Partitions::new(),
        started_ms: NOT_STARTED,
        ..known.next(State::Empty, cx.now().wall_ms)
    }
}

/// Checks the producer id only; the epoch is checked later. A retry may carry the id that the producer had before it
/// exhausted its epochs.
fn may_be(expected: Producer, known: &Transaction) -> bool {
    expected.id == known.producer.id || (expected.id == known.previous_id && expected.epoch >= LAST_EPOCH)
}

/// Returns the producer's new epoch, and the last epoch, which a retry may carry.
fn next_epoch(expected: Option<Producer>, known: &Transaction) -> Result<(i16, i16), ErrorCode> {
    let current = known.producer.epoch;
    match expected.map(|expected| expected.epoch) {
        // A retry gets the epoch that the first attempt has created.
        Some(epoch) if epoch == known.last_epoch && epoch != current => Ok((current, known.last_epoch)),
        Some(epoch) if epoch != current => Err(ErrorCode::PRODUCER_FENCED),
        Some(_) => Ok((current + 1, current)),
        None => Ok((current + 1, NO_EPOCH)),
    }
}

//! EndTxn, and the abort of transactions that time out or whose producer is replaced.
//!
//! With transaction version 2, every commit or abort bumps the producer epoch, so late writes of an ended transaction
//! are recognised by their epoch. A producer that exhausts its epochs gets a new producer id.

use std::sync::Arc;

use milena_protocol::ErrorCode;

use super::api::{Effect, End, Producer, Reply};
use super::state::{LAST_EPOCH, NO_EPOCH, NO_PRODUCER_ID, State, Transaction};
use super::{After, Timer, TransactionCx, Transactions};
use crate::cost::{Page, starting_at};
use crate::engine::Ticket;

/// First transaction version in which ending a transaction bumps the epoch.
const FIRST_EPOCH_BUMP: i16 = 2;

/// The request to reply to once the commit or abort is decided.
#[derive(Debug, Clone, Copy)]
pub enum Requester {
    /// The producer's EndTxn.
    Producer(Ticket),
    /// A new producer's InitProducerId, which must be retried.
    Successor(Ticket),
}

/// The result of validating an EndTxn.
enum EndAction {
    /// Write the decision. A transaction without partitions begins and ends at the same time.
    Decide { begins: bool },
    /// The request is a retry of a decision that was already made.
    Retry,
}

impl Transactions {
    pub(super) fn end(&mut self, ticket: Ticket, end: &End<'_>, cx: &mut TransactionCx<'_, '_>) {
        let Some((id, known)) = self.all.get_key_value(end.id) else {
            return cx.reply(ticket, Reply::Producer(Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING)));
        };

        let bumps = end.client_version >= FIRST_EPOCH_BUMP;
        let action = if bumps { validate_end(end, known) } else { validate_end_without_bump(end, known) };
        let begins = match action {
            Ok(EndAction::Decide { begins }) => begins,
            Ok(EndAction::Retry) => return cx.reply(ticket, Reply::Producer(Ok(known.producer))),
            Err(error) => return cx.reply(ticket, Reply::Producer(Err(error))),
        };
        if bumps && known.is_exhausted() && end.fresh_id.is_none() {
            return cx.reply(ticket, Reply::ProducerIdRequired);
        }

        let state = if end.committed { State::PrepareCommit } else { State::PrepareAbort };
        let mut next = decided(known, state, bumps, end.fresh_id, cx.now().wall_ms);
        if begins {
            next.started_ms = next.updated_ms;
        }

        let id = Arc::clone(id);
        self.write(&id, &[next], After::Decided(Some(Requester::Producer(ticket)), Arc::clone(&id)), cx);
    }

    /// Aborts an open transaction and fences its producer. The abort uses the cluster's transaction version, regardless
    /// of the client's. There is no `requester` after a timeout.
    pub(super) fn abort(
        &mut self,
        id: &Arc<str>,
        requester: Option<Requester>,
        fresh_id: Option<i64>,
        cx: &mut TransactionCx<'_, '_>,
    ) {
        let Some(known) = self.all.get(id) else { return };
        let bumps = cx.settings().version >= FIRST_EPOCH_BUMP;

        // A producer without further epochs needs a new id. The driver supplies one, and the abort is repeated.
        if bumps && known.is_exhausted() && fresh_id.is_none() {
            return match requester {
                Some(Requester::Producer(ticket) | Requester::Successor(ticket)) => {
                    cx.reply(ticket, Reply::ProducerIdRequired)
                }
                None => cx.effect(Effect::ProducerIdRequired(Arc::clone(id))),
            };
        }

        let mut next = decided(known, State::PrepareAbort, bumps, fresh_id, cx.now().wall_ms);
        if requester.is_none() {
            let transactional_id = &**id;
            let producer_id = known.producer.id;
            let timeout_ms = known.timeout_ms;
            tracing::info!(transactional_id, producer_id, timeout_ms, "transaction aborted by timeout");
        }

        // Before transaction version 2 the decision keeps the epoch, but only a higher one fences the producer.
        if !bumps {
            next.producer.epoch += 1;
            next.last_epoch = NO_EPOCH;
        }
        self.write(id, &[next], After::Decided(requester, Arc::clone(id)), cx);
    }

    pub(super) fn schedule_timeouts(cx: &mut TransactionCx<'_, '_>) {
        let interval = cx.settings().timeouts_interval_ms;
        cx.set_timer(Timer::Timeouts, interval.into());
    }

    /// Scans one page for transactions that have timed out, and schedules the next page or the next scan.
    pub(super) fn abort_all_overdue(&mut self, cx: &mut TransactionCx<'_, '_>) {
        let now = cx.now();
        // The record of an abort lists all partitions.
        let size = |(_, known): &(_, &Transaction)| if known.is_overdue(now) { known.len() } else { 1 };
        let page = Page::take(starting_at(&self.all, &self.timeouts_from), size, |(id, _)| Arc::clone(id));
        let page = page.filter_map(|(id, known)| (known.state == State::Ongoing).then(|| Arc::clone(id)));

        for id in &page.entries {
            let known = self.all.get_mut(id).expect("an abort removes no id");
            known.set_deadline(now);
            if known.is_overdue(now) {
                self.abort(id, None, None, cx);
            }
        }

        match page.next {
            Some(_) => cx.set_timer(Timer::Timeouts, 0),
            None => Self::schedule_timeouts(cx),
        }
        self.timeouts_from = page.next.unwrap_or_default();
    }

    /// Repeats an abort that needed a new producer id, if the transaction is still overdue.
    pub(super) fn abort_overdue(&mut self, ticket: Ticket, id: &str, fresh_id: i64, cx: &mut TransactionCx<'_, '_>) {
        let now = cx.now();
        let overdue = self.all.get_key_value(id).filter(|(_, known)| known.is_overdue(now));
        if let Some(id) = overdue.map(|(id, _)| Arc::clone(id)) {
            self.abort(&id, None, Some(fresh_id), cx);
        }
        cx.reply(ticket, Reply::Done(Ok(())));
    }

    /// Handles the commit or failure of the PrepareCommit or PrepareAbort record.
    pub(super) fn decided(
        &mut self,
        requester: Option<Requester>,
        id: &Arc<str>,
        outcome: Result<(), ErrorCode>,
        cx: &mut TransactionCx<'_, '_>,
    ) {
        self.written(id);
        if outcome.is_ok() {
            self.write_markers(id, cx);
        }

        // The decision is final, so the reply does not wait for the markers.
        let producer = self.all.get(id).map(Transaction::final_producer).ok_or(ErrorCode::UNKNOWN_SERVER_ERROR);
        match requester {
            Some(Requester::Producer(ticket)) => cx.reply(ticket, Reply::Producer(outcome.and(producer))),
            Some(Requester::Successor(ticket)) => {
                let error = outcome.err().unwrap_or(ErrorCode::CONCURRENT_TRANSACTIONS);
                cx.reply(ticket, Reply::Producer(Err(error)));
            }
            None => {}
        }
    }
}

/// Returns the transaction moved to PrepareCommit or PrepareAbort.
fn decided(known: &Transaction, state: State, bumps: bool, fresh_id: Option<i64>, now_ms: i64) -> Transaction {
    let mut next = known.next(state, now_ms);
    next.next_id = NO_PRODUCER_ID;
    next.client_version = 0;
    if bumps {
        next.client_version = FIRST_EPOCH_BUMP;
        next.last_epoch = known.producer.epoch;
        next.producer.epoch += 1;
        if known.is_exhausted() {
            next.next_id = fresh_id.unwrap_or(NO_PRODUCER_ID);
        }
    }
    next
}

impl Transaction {
    /// The producer id and epoch after the transaction completes.
    pub(super) fn final_producer(&self) -> Producer {
        if self.next_id == NO_PRODUCER_ID { self.producer } else { Producer { id: self.next_id, epoch: 0 } }
    }
}

/// Validates an EndTxn under transaction version 2, in which a retry carries the previous epoch.
fn validate_end(end: &End<'_>, known: &Transaction) -> Result<EndAction, ErrorCode> {
    if known.is_busy() {
        return Err(ErrorCode::CONCURRENT_TRANSACTIONS);
    }

    // If the last EndTxn has exhausted the epochs, its retry still carries the previous producer id.
    let Producer { id, epoch } = end.producer;
    let has_new_id = known.previous_id == id && epoch == LAST_EPOCH && known.producer.epoch == 0;
    if id != known.producer.id && !has_new_id {
        return Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
    }

    let is_current = epoch == known.producer.epoch;
    let is_previous = has_new_id || i32::from(epoch) + 1 == i32::from(known.producer.epoch);
    let is_retry = is_previous && matches!(known.state, State::CompleteCommit | State::CompleteAbort);
    if !is_current && !is_retry {
        return Err(ErrorCode::PRODUCER_FENCED);
    }

    match known.state {
        State::Ongoing => Ok(EndAction::Decide { begins: false }),
        _ if is_retry && known.state.is_commit() == end.committed => Ok(EndAction::Retry),
        // A transaction without partitions can be aborted, which bumps the epoch, but not committed.
        _ if !is_retry && !end.committed => Ok(EndAction::Decide { begins: true }),
        _ => Err(ErrorCode::INVALID_TXN_STATE),
    }
}

/// Validates an EndTxn under transaction versions before 2.
fn validate_end_without_bump(end: &End<'_>, known: &Transaction) -> Result<EndAction, ErrorCode> {
    if known.is_busy() {
        return Err(ErrorCode::CONCURRENT_TRANSACTIONS);
    }
    if end.producer.id != known.producer.id {
        return Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
    }
    if end.producer.epoch != known.producer.epoch {
        return Err(ErrorCode::PRODUCER_FENCED);
    }

    match known.state {
        State::Ongoing => Ok(EndAction::Decide { begins: false }),
        State::CompleteCommit if end.committed => Ok(EndAction::Retry),
        State::CompleteAbort if !end.committed => Ok(EndAction::Retry),
        _ => Err(ErrorCode::INVALID_TXN_STATE),
    }
}

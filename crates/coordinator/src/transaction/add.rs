//! Adding partitions to a transaction, and verifying them. A transaction that commits offsets includes
//! `__consumer_offsets` partitions.
//!
//! With replication, an add normally finds its transactional id busy: the previous transaction's markers are in flight,
//! or another partition's add is not committed yet. The add then waits, which saves its sender a backoff, and all
//! waiting adds share one record.

use std::sync::Arc;

use milena_protocol::{ErrorCode, Str};

use super::api::{Producer, Reply, TopicPartitions};
use super::state::{State, Transaction};
use super::{After, Timer, TransactionCx, Transactions};
use crate::engine::Ticket;

/// Limit on the adds that wait for one transactional id.
const MAX_DEFERRED_ADDS: usize = 256;

/// An add that waits for a busy transactional id.
#[derive(Debug)]
pub(super) struct DeferredAdd {
    ticket: Ticket,
    producer: Producer,
    pub(super) partitions: Vec<(Str<'static>, i32)>,
    client_version: i16,
}

impl Transactions {
    pub(super) fn add(
        &mut self,
        ticket: Ticket,
        id: &str,
        producer: Producer,
        partitions: TopicPartitions<'_>,
        client_version: i16,
        cx: &mut TransactionCx<'_, '_>,
    ) {
        if let Some((id, wait_ms)) = self.may_defer(id, producer, cx) {
            let partitions = partitions.iter().map(|(topic, at)| (topic.to_string().into(), *at)).collect();
            cx.set_timer_if_absent(Timer::Deferred(Arc::clone(&id)), wait_ms);
            let add = DeferredAdd { ticket, producer, partitions, client_version };
            self.deferred.entry(id).or_default().push(add);
            return;
        }

        let (id, known) = match self.find(id, producer) {
            Ok(found) => found,
            Err(error) => return cx.reply(ticket, Reply::Done(Err(error))),
        };
        // The id is not busy, so its state is committed, and the reply need not wait.
        if known.is_open_in(partitions) {
            return cx.reply(ticket, Reply::Done(Ok(())));
        }

        let id = Arc::clone(id);
        let next = known.with_added(partitions, client_version, cx.now().wall_ms);
        self.write(&id, &[next], After::Added(vec![ticket], Arc::clone(&id)), cx);
    }

    /// For how long an add may wait for its transactional id, ms; `None` if it gets a reply now. The time counts from
    /// the id's last change, because a waiting add delays a broker's other adds: a stuck transaction does that only once.
    fn may_defer(&self, id: &str, producer: Producer, cx: &TransactionCx<'_, '_>) -> Option<(Arc<str>, i64)> {
        let (id, known) = self.all.get_key_value(id).filter(|(_, known)| known.is_busy())?;
        let busy_ms = cx.now().wall_ms.saturating_sub(known.updated_ms);
        let limit_ms = cx.settings().busy_wait_ms;
        let has_space = self.deferred.get(id).is_none_or(|adds| adds.len() < MAX_DEFERRED_ADDS);

        // Only the producer that owns the id after the current transaction can succeed by waiting.
        let may_wait = known.final_producer() == producer && has_space && (0..limit_ms).contains(&busy_ms);
        may_wait.then(|| (Arc::clone(id), limit_ms - busy_ms))
    }

    /// Applies the waiting adds to `base`, and replies to those that change nothing. Returns the resulting state, unless
    /// it is the same, and the adds that wait for it to be committed.
    pub(super) fn take_deferred(
        &mut self,
        id: &Arc<str>,
        base: &Transaction,
        cx: &mut TransactionCx<'_, '_>,
    ) -> (Option<Transaction>, Vec<Ticket>) {
        let Some(adds) = self.deferred.remove(id) else { return (None, Vec::new()) };
        cx.cancel_timer(&Timer::Deferred(Arc::clone(id)));

        let mut next: Option<Transaction> = None;
        let mut tickets = Vec::new();
        for DeferredAdd { ticket, producer, partitions, client_version } in adds {
            let checked = check_producer(base, producer);
            if checked.is_err() || base.is_open_in(&partitions) {
                cx.reply(ticket, Reply::Done(checked));
                continue;
            }

            let next = next.get_or_insert_with(|| base.with_added(&[], client_version, cx.now().wall_ms));
            next.client_version = client_version;
            next.add(&partitions);
            cx.await_commit(ticket);
            tickets.push(ticket);
        }
        (next, tickets)
    }

    /// Handles the commit or failure of a write with these adds, and writes the adds that have arrived since.
    pub(super) fn added(
        &mut self,
        tickets: &[Ticket],
        id: &Arc<str>,
        outcome: Result<(), ErrorCode>,
        cx: &mut TransactionCx<'_, '_>,
    ) {
        self.written(id);
        for ticket in tickets {
            cx.reply(*ticket, Reply::Done(outcome));
        }

        let Some(known) = self.all.get(id).filter(|_| self.deferred.contains_key(id)).cloned() else { return };
        if let (Some(next), tickets) = self.take_deferred(id, &known, cx) {
            self.write(id, &[next], After::Added(tickets, Arc::clone(id)), cx);
        }
    }

    /// Fails the adds whose transactional id has stayed busy for too long.
    pub(super) fn reject_deferred(&mut self, id: &str, cx: &mut TransactionCx<'_, '_>) {
        for add in self.deferred.remove(id).unwrap_or_default() {
            cx.reply(add.ticket, Reply::Done(Err(ErrorCode::CONCURRENT_TRANSACTIONS)));
        }
    }

    /// Looks up a transactional id, and checks that it belongs to this producer and is not busy.
    fn find(&self, id: &str, producer: Producer) -> Result<(&Arc<str>, &Transaction), ErrorCode> {
        let (id, known) = self.all.get_key_value(id).ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING)?;
        if known.is_busy() {
            return Err(ErrorCode::CONCURRENT_TRANSACTIONS);
        }
        check_producer(known, producer)?;
        Ok((id, known))
    }

    /// Checks that the partitions belong to the producer's transaction. The reply waits for a commit only if this
    /// transactional id has a write in flight.
    pub(super) fn verify(
        &self,
        ticket: Ticket,
        id: &str,
        producer: Producer,
        partitions: TopicPartitions<'_>,
        cx: &mut TransactionCx<'_, '_>,
    ) {
        let known = self.all.get(id).ok_or(ErrorCode::INVALID_PRODUCER_ID_MAPPING);
        let is_committed = known.is_ok_and(|known| known.pending.is_none());
        let known = known.and_then(|known| check_producer(known, producer).map(|()| known));

        let verified = partitions.iter().map(|(topic, partition)| match known {
            Ok(known) if known.has(topic, *partition) => ErrorCode::NONE,
            Ok(_) => ErrorCode::TRANSACTION_ABORTABLE,
            Err(error) => error,
        });
        let reply = Reply::Verified(verified.collect());
        if is_committed { cx.reply(ticket, reply) } else { cx.reply_when_committed(ticket, reply) }
    }
}

impl Transaction {
    /// Whether the transaction is open and has all these partitions.
    fn is_open_in(&self, partitions: TopicPartitions<'_>) -> bool {
        self.state == State::Ongoing && self.has_all(partitions)
    }

    /// Returns a copy that is open and also has these partitions.
    fn with_added(&self, partitions: TopicPartitions<'_>, client_version: i16, now_ms: i64) -> Self {
        let started_ms = if self.state == State::Ongoing { self.started_ms } else { now_ms };
        let mut next = Self { started_ms, client_version, ..self.next(State::Ongoing, now_ms) };
        next.add(partitions);
        next
    }
}

fn check_producer(known: &Transaction, producer: Producer) -> Result<(), ErrorCode> {
    if known.producer.id != producer.id {
        Err(ErrorCode::INVALID_PRODUCER_ID_MAPPING)
    } else if known.producer.epoch != producer.epoch {
        Err(ErrorCode::PRODUCER_FENCED)
    } else if known.state.is_decided() {
        Err(ErrorCode::CONCURRENT_TRANSACTIONS)
    } else {
        Ok(())
    }
}

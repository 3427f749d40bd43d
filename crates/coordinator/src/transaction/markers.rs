//! Transaction markers. A decided transaction is complete once each of its partitions has a marker. Partitions succeed,
//! fail and are retried independently. Each has at most one attempt in flight, because before transaction version 2 a
//! duplicate marker could end the producer's next transaction.

use std::sync::Arc;

use milena_protocol::ErrorCode;

use super::api::{Effect, Ended, Producer, TopicPartitions};
use super::state::{NO_PRODUCER_ID, Partitions, Transaction};
use super::{After, Timer, TransactionCx, Transactions};
use crate::engine::Ticket;

/// Backoff before the first retry of a marker, ms. It doubles with each retry.
const MIN_RETRY_MS: i64 = 10;
/// Limit on the backoff, ms. Also the backoff after a failed write of CompleteCommit or CompleteAbort.
const MAX_RETRY_MS: i64 = 250;
/// The retry that is logged. A leader change needs fewer.
const LOGGED_RETRY: u32 = 10;

/// The failed markers of one transaction.
#[derive(Debug, Default)]
pub(super) struct MarkerRetries {
    /// The partitions that wait for the next retry.
    partitions: Vec<(String, i32)>,
    /// The number of retries so far.
    count: u32,
    /// A partition has seen a newer coordinator, which completes the transaction.
    is_fenced: bool,
}

impl Transactions {
    /// The producers whose commit is decided, but may lack markers.
    pub fn committing_producers(&self) -> impl Iterator<Item = i64> {
        self.all
            .values()
            .filter(|known| known.awaits_markers() && known.state.is_commit())
            .map(|known| known.producer.id)
    }

    /// Requests the markers that are due, or completes the transaction if none is missing.
    pub(super) fn write_markers(&mut self, id: &Arc<str>, cx: &mut TransactionCx<'_, '_>) {
        let Some(known) = self.all.get(id).filter(|known| known.awaits_markers()) else { return };
        if known.partitions.is_empty() {
            return self.complete(id, cx);
        }

        // The first attempt covers all partitions. A retry covers only the failed ones, because the others may
        // still have an attempt in flight.
        let partitions = match self.retries.get_mut(id) {
            Some(retries) if retries.is_fenced => return,
            Some(retries) => std::mem::take(&mut retries.partitions),
            None => {
                let topics = known.partitions.iter();
                topics.flat_map(|(topic, indexes)| indexes.iter().map(move |at| (topic.to_string(), *at))).collect()
            }
        };
        cx.effect(Effect::WriteMarkers(Ended {
            id: Arc::clone(id),
            producer: known.producer,
            committed: known.state.is_commit(),
            version: known.client_version,
            partitions,
        }));
    }

    /// The transactional id, if it waits for this producer's markers.
    fn awaiting_markers(&self, id: &str, producer: Producer) -> Option<Arc<str>> {
        let (id, known) = self.all.get_key_value(id)?;
        (known.awaits_markers() && known.producer == producer).then(|| Arc::clone(id))
    }

    /// Records committed markers, and completes the transaction after the last one.
    pub(super) fn marked(
        &mut self,
        id: &str,
        producer: Producer,
        partitions: TopicPartitions<'_>,
        cx: &mut TransactionCx<'_, '_>,
    ) {
        let Some(id) = self.awaiting_markers(id, producer) else { return };
        let Some(known) = self.all.get_mut(&id) else { return };

        known.remove(partitions);
        if known.partitions.is_empty() {
            self.retries.remove(&id);
            self.complete(&id, cx);
        }
    }

    /// Schedules a retry of failed markers, unless a newer coordinator has taken over.
    pub(super) fn markers_failed(
        &mut self,
        id: &str,
        producer: Producer,
        partitions: TopicPartitions<'_>,
        error: ErrorCode,
        cx: &mut TransactionCx<'_, '_>,
    ) {
        let Some(id) = self.awaiting_markers(id, producer) else { return };
        let Some((topic, index)) = partitions.first() else { return };
        let retries = self.retries.entry(Arc::clone(&id)).or_default();
        if retries.is_fenced {
            return;
        }

        let transactional_id = &*id;
        let topic = &**topic;
        if error == ErrorCode::TRANSACTION_COORDINATOR_FENCED {
            retries.is_fenced = true;
            tracing::info!(transactional_id, topic, index, "a newer coordinator has taken over a transaction");
            return;
        }

        // The first failure since the last retry sets the timer, and later ones join that retry.
        if retries.partitions.is_empty() {
            let backoff_ms = MIN_RETRY_MS.saturating_mul(2_i64.saturating_pow(retries.count)).min(MAX_RETRY_MS);
            cx.set_timer(Timer::Markers(Arc::clone(&id)), backoff_ms);
            retries.count = retries.count.saturating_add(1);
            if retries.count == LOGGED_RETRY {
                let error = error.name();
                tracing::warn!(transactional_id, topic, index, error, "a marker can't be written; it will be retried");
            }
        }
        retries.partitions.extend(partitions.iter().map(|(topic, index)| (topic.to_string(), *index)));
    }

    /// Writes CompleteCommit or CompleteAbort. Waiting adds open the next transaction in the same batch, which saves a
    /// round of replication.
    fn complete(&mut self, id: &Arc<str>, cx: &mut TransactionCx<'_, '_>) {
        let Some(known) = self.all.get(id) else { return };
        let complete = Transaction {
            producer: known.final_producer(),
            next_id: NO_PRODUCER_ID,
            partitions: Partitions::new(),
            ..known.next(known.state.completed(), cx.now().wall_ms)
        };

        let (opened, tickets) = self.take_deferred(id, &complete, cx);
        let after = After::Completed(tickets, Arc::clone(id));
        match opened {
            Some(opened) => self.write(id, &[complete, opened], after, cx),
            None => self.write(id, &[complete], after, cx),
        }
    }

    /// Handles the commit or failure of the CompleteCommit or CompleteAbort record.
    pub(super) fn completed(
        &mut self,
        adds: &[Ticket],
        id: &Arc<str>,
        outcome: Result<(), ErrorCode>,
        cx: &mut TransactionCx<'_, '_>,
    ) {
        self.added(adds, id, outcome, cx);

        // The transaction is still decided and lacks no marker, so this timer repeats only the write.
        if outcome.is_err() {
            cx.set_timer(Timer::Markers(Arc::clone(id)), MAX_RETRY_MS);
        }
    }
}

impl Transaction {
    /// Whether the decision is committed and the transaction is not complete.
    fn awaits_markers(&self) -> bool {
        self.state.is_decided() && self.pending.is_none()
    }
}

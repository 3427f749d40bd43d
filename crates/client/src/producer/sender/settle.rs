//! Handles the result of each batch: completes, retries, splits or fails it.

use std::sync::Arc;

use bytes::Bytes;
use milena_protocol::messages::ProduceRequest;
use milena_protocol::{ErrorCode, Uuid};
use milena_records::add_sequence;
use rustc_hash::FxHashMap;
use tokio::time::Instant;

use super::Sender;
use super::link::InFlight;
use super::out_of_sequence::{Facts, Remedy};
use super::request::{self, PartitionResult};
use crate::connection::decode;
use crate::error::{Error, OTHER_RECORDS_INVALID};
use crate::metadata::{LeaderHint, Topic};
use crate::metrics::ms;
use crate::producer::accumulator::{Key, OpenBatch};
use crate::producer::batch::SealedBatch;
use crate::producer::config::MAX_RETRIES;
use crate::producer::delivery::Outcome;

impl Sender {
    /// Handles a request's response or failure.
    pub(super) fn handle_response(&mut self, request: InFlight, result: Result<Bytes, Error>) {
        let InFlight { version, sent_at, batches, throttle, .. } = request;
        let frame = match result {
            Ok(frame) => frame,
            Err(error) => return self.handle_unknown_result(batches, &error),
        };
        if self.config.acks.code() == 0 {
            for (_, batch) in batches {
                self.request_completed(&batch);
                self.written(batch, None, None);
            }
            return;
        }
        let topic_indexes: FxHashMap<&str, usize> =
            batches.iter().map(|(topic, batch)| (&*topic.name, batch.key.0)).collect();
        let ids: FxHashMap<Uuid, usize> = batches.iter().map(|(topic, batch)| (topic.id, batch.key.0)).collect();
        let response = match decode::<ProduceRequest<'_>>(&frame, version) {
            Ok(response) => response,
            Err(error) => return self.handle_unknown_result(batches, &error),
        };
        if let Some(wait) = throttle.record(&response) {
            self.accumulator.metrics.produce_throttle_time_ms.record(ms(wait));
        }
        self.accumulator.acknowledged(topic_indexes.values().copied(), sent_at.elapsed());
        let mut results = request::results(&response, |name, id| {
            if name.is_empty() { ids.get(&id).copied() } else { topic_indexes.get(name).copied() }
        });
        let (mut hinted, mut hints) = (Vec::new(), Vec::new());
        for (topic, batch) in batches {
            let Some(result) = results.remove(&batch.key) else {
                self.handle_unknown_result(vec![(topic, batch)], &ErrorCode::UNKNOWN_SERVER_ERROR.into());
                continue;
            };
            if is_stale_metadata(result.code)
                && let Some(hint) = LeaderHint::new(&topic, batch.key.1, result.leader.0, result.leader.1)
            {
                hinted.push(batch.key.0);
                hints.push(hint);
            }
            self.settle(&topic, batch, result);
        }
        if !hints.is_empty() {
            self.follow_leader_hints(&hinted, &hints, &response);
        }
    }

    /// Handles batches whose result is unknown. Retries them if the error is retriable.
    fn handle_unknown_result(&mut self, batches: Vec<(Arc<Topic>, SealedBatch)>, error: &Error) {
        for (topic, mut batch) in batches {
            self.refresh.request(batch.key.0, &topic);
            batch.in_doubt = true;
            self.request_completed(&batch);
            self.retry_if_retriable(batch, error);
        }
    }

    /// Handles batches that were not sent.
    pub(super) fn not_sent(&mut self, batches: Vec<(Arc<Topic>, SealedBatch)>, error: &Error) {
        for (_, batch) in batches {
            self.request_completed(&batch);
            self.retry_if_retriable(batch, error);
        }
    }

    fn request_completed(&mut self, batch: &SealedBatch) {
        self.partitions.entry(batch.key).or_default().request_completed();
    }

    /// Handles the broker's response for one batch.
    fn settle(&mut self, topic: &Topic, batch: SealedBatch, result: PartitionResult) {
        self.request_completed(&batch);
        let error = || Error::Broker { code: result.code, message: result.message.clone() };
        match result.code {
            ErrorCode::NONE | ErrorCode::DUPLICATE_SEQUENCE_NUMBER => {
                let known = |number: i64| (number >= 0).then_some(number);
                self.written(batch, known(result.base_offset), known(result.append_time));
            }
            // A batch that has grown may also exceed `segment.bytes`.
            ErrorCode::MESSAGE_TOO_LARGE | ErrorCode::RECORD_LIST_TOO_LARGE
                if batch.records > 1 && !batch.completion.is_done() =>
            {
                self.split(batch)
            }
            // A broker names only so many invalid records in one response.
            ErrorCode::INVALID_RECORD | ErrorCode::INVALID_TIMESTAMP
                if result.records.is_empty() && self.may_separate(&batch) =>
            {
                self.split(batch);
            }
            ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER | ErrorCode::UNKNOWN_PRODUCER_ID if self.config.idempotence => {
                self.settle_out_of_sequence(batch, error());
            }
            ErrorCode::INVALID_PRODUCER_EPOCH if self.config.idempotence && self.transactional.is_none() => {
                // Another producer has this id, or its state was taken over. Request a new id.
                self.identity = None;
                self.fail(batch, error());
            }
            _ => self.settle_error(topic, batch, &result),
        }
    }

    fn settle_out_of_sequence(&mut self, mut batch: SealedBatch, error: Error) {
        let partition = self.partitions.entry(batch.key).or_default();
        let facts = Facts {
            follows_retry: !partition.is_first(&batch),
            is_transactional: self.transactional.is_some(),
            is_producer_unknown: error.code() == Some(ErrorCode::UNKNOWN_PRODUCER_ID),
            is_in_doubt: batch.in_doubt,
            has_successor_in_doubt: partition.retry_queue.iter().any(|it| it.in_doubt && !it.awaits_successor),
            follows_abandoned: partition.sequences.may_have_gap(),
        };

        match facts.remedy() {
            Remedy::Retry => self.retry(batch, error),
            Remedy::Fail => self.fail(batch, error),
            Remedy::NewEpoch => {
                // The broker has lost the sequence, so the success of a later batch says nothing of this one.
                batch.awaits_successor = false;
                partition.sequences.lost();
                self.retry(batch, error);
            }
            Remedy::AwaitSuccessor => {
                batch.awaits_successor = true;
                self.retry(batch, error);
            }
            Remedy::FailInDoubt => {
                // The earlier batches have waited for this one, which can no longer confirm them.
                for earlier in &mut partition.retry_queue {
                    earlier.awaits_successor = false;
                }
                let after = self.config.delivery_timeout;
                self.fail(batch, Error::timeout("the delivery of an earlier record", after, Some(error)));
            }
        }
    }

    /// Handles an error that needs no change of the batch or of the producer's id.
    fn settle_error(&mut self, topic: &Topic, mut batch: SealedBatch, result: &PartitionResult) {
        let code = result.code;
        let error = Error::Broker { code, message: result.message.clone() };
        batch.in_doubt |= may_follow_append(code);
        self.partitions.entry(batch.key).or_default().rejection = code.is_retriable().then(|| Box::new(error.clone()));
        if is_stale_metadata(code) {
            self.refresh.request(batch.key.0, topic);
        }
        if self.resend_valid_records(&batch, result) {
            return;
        }

        let failed = if result.records.is_empty() {
            Outcome::Failed { error, records: None }
        } else {
            let reason = result.records.iter().find_map(|(_, message)| message.as_deref());
            let reason = reason.map(|reason| format!(": {reason}")).unwrap_or_default();
            let message = Some(format!("{OTHER_RECORDS_INVALID}{reason}").into());
            let records = Some(Arc::new(record_errors(result)));
            Outcome::Failed { error: Error::Broker { code, message }, records }
        };
        if code.is_retriable() { self.retry_or(batch, failed) } else { self.give_up(batch, failed) }
    }

    /// Whether the records of a rejected batch may be sent apart. The broker may have an earlier attempt at one in doubt.
    fn may_separate(&self, batch: &SealedBatch) -> bool {
        self.config.has_independent_records && batch.records > 1 && !batch.in_doubt && !batch.completion.is_done()
    }

    /// Queues the records of a rejected batch that the broker has not named, if records are independent. Returns whether it has.
    fn resend_valid_records(&mut self, batch: &SealedBatch, result: &PartitionResult) -> bool {
        if result.records.is_empty() || !self.may_separate(batch) {
            return false;
        }
        let rest = batch.sift(&record_errors(result), &self.accumulator, &self.template, &mut self.compressor);
        let Some(mut rest) = rest else { return false };

        self.accumulator.metrics.record_error_total.increment((batch.records - rest.records).unsigned_abs().into());
        let partition = self.partitions.entry(batch.key).or_default();
        // The renumbering that closes the gap waits for a batch in doubt, so this one may be sent before it.
        if let Some(identity) = partition.sequences.identity().filter(|_| self.config.idempotence) {
            rest.set_producer_state(identity, batch.sequence);
        }
        partition.sequences.rejected();
        partition.enqueue_retry(rest);
        self.retry_queue.insert(batch.key);
        true
    }

    fn written(&mut self, batch: SealedBatch, base_offset: Option<i64>, append_time: Option<i64>) {
        let partition = self.partitions.entry(batch.key).or_default();
        partition.failures = 0;
        partition.rejection = None;
        partition.sequences.written(add_sequence(batch.sequence, batch.records));
        let confirmed =
            partition.retry_queue.iter().take_while(|it| it.awaits_successor && it.order < batch.order).count();
        for earlier in partition.retry_queue.drain(..confirmed).collect::<Vec<_>>() {
            self.finish(earlier, Outcome::Written { base_offset: None, append_time: None });
        }
        self.finish(batch, Outcome::Written { base_offset, append_time });
    }

    fn finish(&mut self, batch: SealedBatch, outcome: Outcome) {
        batch.completion.complete(outcome);
        self.accumulator.finished(batch.number, batch.memory);
    }

    fn retry_if_retriable(&mut self, batch: SealedBatch, error: &Error) {
        if error.is_retriable() { self.retry(batch, error.clone()) } else { self.fail(batch, error.clone()) }
    }

    /// Retries a batch while it has retries and time left, and then fails it with `error`.
    fn retry(&mut self, batch: SealedBatch, error: Error) {
        self.retry_or(batch, Outcome::Failed { error, records: None });
    }

    fn fail(&mut self, batch: SealedBatch, error: Error) {
        self.give_up(batch, Outcome::Failed { error, records: None });
    }

    fn retry_or(&mut self, batch: SealedBatch, failed: Outcome) {
        if self.refresh.is_orphan(&batch) {
            return self.fail(batch, ErrorCode::UNKNOWN_TOPIC_ID.into());
        }
        if batch.sent > self.config.retries || batch.completion.is_done() {
            return self.give_up(batch, failed);
        }
        self.accumulator.metrics.record_retry_total.increment(batch.records.unsigned_abs().into());

        // Short delays would use up a limited number of retries.
        let is_prompt = self.config.retries == MAX_RETRIES
            && matches!(&failed, Outcome::Failed { error, .. } if error.awaits_transaction());
        let partition = self.partitions.entry(batch.key).or_default();
        let wait = self.client.retry_delay(if is_prompt { 1 } else { partition.failures + 1 });

        // The batches that were in flight together count as one failure.
        partition.failures += u32::from(partition.is_idle());
        partition.not_before = Some(Instant::now() + wait);
        self.retry_queue.insert(batch.key);
        partition.enqueue_retry(batch);
    }

    fn give_up(&mut self, batch: SealedBatch, failed: Outcome) {
        let partition = self.partitions.entry(batch.key).or_default();
        if batch.in_doubt {
            partition.sequences.abandoned();
        } else if batch.sent > 0 {
            partition.sequences.rejected();
        }

        let failed = match failed {
            Outcome::Failed { error, .. }
                if batch.in_doubt && self.config.has_independent_records && !error.is_retriable() =>
            {
                let message =
                    Some(format!("an earlier attempt may have been written, and the last has failed: {error}").into());
                Outcome::Failed { error: Error::Broker { code: ErrorCode::REQUEST_TIMED_OUT, message }, records: None }
            }
            failed => failed,
        };
        self.batch_failed(&failed, batch.records);
        self.finish(batch, failed);
    }

    /// Counts the records of a failed batch, and fails its transaction.
    fn batch_failed(&mut self, failed: &Outcome, records: i32) {
        self.accumulator.metrics.record_error_total.increment(records.unsigned_abs().into());
        if let Outcome::Failed { error, .. } = failed
            && !matches!(error, Error::Aborted)
        {
            self.fail_transaction(error, is_fatal_for_batch(error));
        }
    }

    /// Splits a batch that the broker rejected as a whole, and queues the parts.
    fn split(&mut self, batch: SealedBatch) {
        self.accumulator.metrics.batch_split_total.increment(1);
        tracing::debug!(bytes = batch.bytes.len(), "a rejected batch is split");
        let size = self.accumulator.rejected(batch.key.0, batch.bytes.len());
        let (key, mut sequence) = (batch.key, batch.sequence);
        let parts = batch.split(&self.accumulator, &self.template, size, &mut self.compressor);
        let partition = self.partitions.entry(key).or_default();
        match parts {
            Ok(parts) => {
                for mut part in parts {
                    if let Some(identity) = partition.sequences.identity().filter(|_| self.config.idempotence) {
                        part.set_producer_state(identity, sequence);
                        sequence = add_sequence(sequence, part.records);
                    }
                    partition.enqueue_retry(part);
                }
                self.retry_queue.insert(key);
            }
            Err(failed) => self.fail(failed.0, failed.1),
        }
    }

    /// Fails the batches that are older than `delivery.timeout.ms`.
    pub(super) fn expire(&mut self, now: Instant) {
        let Some(oldest) = now.checked_sub(self.config.delivery_timeout) else { return };
        for open in self.accumulator.take_older_than(oldest) {
            let error = self.delivery_timeout(open.key);
            self.fail_open(open, error);
        }
        let mut expired = Vec::new();
        for key in &self.retry_queue {
            let Some(partition) = self.partitions.get_mut(key) else { continue };
            while partition.retry_queue.front().is_some_and(|batch| batch.created_at <= oldest) {
                expired.extend(partition.retry_queue.pop_front());
            }
        }
        for batch in expired {
            let error = self.delivery_timeout(batch.key);
            self.fail(batch, error);
        }
        // In-flight batches fail now, but stay tracked until their requests complete.
        let in_flight = self.links.values().flat_map(|link| &link.in_flight).flat_map(|request| &request.batches);
        let mut last_error = None;
        for (_, batch) in in_flight.filter(|(_, batch)| batch.created_at <= oldest && !batch.completion.is_done()) {
            let error = self.delivery_timeout(batch.key);
            batch.completion.complete(Outcome::Failed { error: error.clone(), records: None });
            last_error = Some(error);
        }
        // The broker may still write them, and a commit must not include records that were reported as failed.
        if let Some(error) = last_error {
            self.fail_transaction(&error, false);
        }
    }

    fn delivery_timeout(&self, key: Key) -> Error {
        let last = self.partitions.get(&key).and_then(|partition| partition.rejection.as_deref());
        Error::timeout("the delivery of a record", self.config.delivery_timeout, last.cloned())
    }

    /// When the next batch expires.
    pub(super) fn next_expiry(&self) -> Option<Instant> {
        let in_flight = self.links.values().flat_map(|link| &link.in_flight).flat_map(|request| &request.batches);
        let in_flight = in_flight.map(|(_, batch)| batch).filter(|batch| !batch.completion.is_done());
        let retry_queue = self.retry_queue.iter().filter_map(|key| self.partitions.get(key)?.retry_queue.front());
        let oldest = in_flight.chain(retry_queue).map(|batch| batch.created_at).chain(self.accumulator.oldest()).min();
        oldest.map(|created_at| created_at + self.config.delivery_timeout)
    }

    /// When the next retry is due.
    pub(super) fn next_retry(&self, now: Instant) -> Option<Instant> {
        let due = self.retry_queue.iter().filter_map(|key| self.partitions.get(key)?.not_before);
        due.filter(|at| *at > now).min()
    }

    /// Fails a batch that was never sent.
    pub(super) fn fail_open(&mut self, open: OpenBatch, error: Error) {
        let memory = open.builder.uncompressed_size();
        let failed = Outcome::Failed { error, records: None };
        self.batch_failed(&failed, open.builder.count());
        open.completion.complete(failed);
        self.accumulator.finished(open.number, memory);
    }

    /// Fails the queued batches of a topic that cannot be written to.
    pub(super) fn fail_topic(&mut self, topic_index: usize, error: &Error) {
        let open = self.accumulator.take_where(|key| key.0 == topic_index);
        self.fail_waiting(open, |key| key.0 == topic_index, error);
    }

    /// Fails all batches that are not in flight.
    pub(super) fn fail_unsent(&mut self, error: &Error) {
        let open = self.accumulator.take_where(|_| true);
        self.fail_waiting(open, |_| true, error);
    }

    /// Handles a fatal error: fails all batches that are not in flight, and rejects new records.
    pub(super) fn fail_all(&mut self, error: &Error) {
        if std::mem::replace(&mut self.failed, true) {
            return;
        }
        if let Some(transactional) = &self.transactional {
            transactional.shared.fail_fatally(error);
        }
        self.accumulator.end(error.clone());
        self.fail_unsent(error);
    }

    pub(super) fn fail_waiting(&mut self, open: Vec<OpenBatch>, which: impl Fn(&(usize, i32)) -> bool, error: &Error) {
        for open in open {
            self.fail_open(open, error.clone());
        }
        let keys: Vec<_> = self.retry_queue.iter().copied().filter(|key| which(key)).collect();
        for key in keys {
            let Some(partition) = self.partitions.get_mut(&key) else { continue };
            for batch in std::mem::take(&mut partition.retry_queue) {
                self.fail(batch, error.clone());
            }
        }
    }
}

/// Whether this batch error is fatal for a transactional producer. Other errors only require an abort.
fn is_fatal_for_batch(error: &Error) -> bool {
    let codes = [
        ErrorCode::PRODUCER_FENCED,
        ErrorCode::INVALID_PRODUCER_ID_MAPPING,
        ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
        ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
    ];
    matches!(error, Error::UnsupportedVersion { .. }) || error.code().is_some_and(|code| codes.contains(&code))
}

/// Whether a leader can return this code for a batch that it has appended, such as when the replication times out or
/// its leadership ends.
fn may_follow_append(code: ErrorCode) -> bool {
    (code.is_retriable() && code != ErrorCode::NOT_ENOUGH_REPLICAS) || code == ErrorCode::UNKNOWN_SERVER_ERROR
}

/// Whether the code indicates stale metadata: another leader, or a changed topic.
fn is_stale_metadata(code: ErrorCode) -> bool {
    matches!(
        code,
        ErrorCode::NOT_LEADER_OR_FOLLOWER
            | ErrorCode::LEADER_NOT_AVAILABLE
            | ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
            | ErrorCode::UNKNOWN_TOPIC_ID
            | ErrorCode::INCONSISTENT_TOPIC_ID
            | ErrorCode::REPLICA_NOT_AVAILABLE
            | ErrorCode::KAFKA_STORAGE_ERROR
            | ErrorCode::FENCED_LEADER_EPOCH
            | ErrorCode::NETWORK_EXCEPTION
    )
}

/// The per-record errors of a rejected batch. Its other records failed only because of these.
fn record_errors(result: &PartitionResult) -> FxHashMap<i32, Error> {
    let error = |message: &Option<Arc<str>>| {
        let message = message.clone().or_else(|| result.message.clone());
        Error::Broker { code: result.code, message }
    };
    result.records.iter().map(|(index, message)| (*index, error(message))).collect()
}

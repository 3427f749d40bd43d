//! The producer's background task. It takes ready batches, sends them to their leaders and handles the responses. It
//! polls all its futures together and never blocks.

mod link;
mod metadata;
mod out_of_sequence;
mod partition;
mod request;
mod settle;
mod transaction;

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};

use milena_protocol::messages::InitProducerIdRequest;
use milena_records::{BatchBuilder, Compressor};
use rustc_hash::{FxHashMap, FxHashSet};
use tokio::time::{Instant, sleep_until};

use super::accumulator::{Accumulator, Key, OpenBatch};
use super::batch::SealedBatch;
use super::config::ProducerConfig;
use super::sequences::ProducerIdAndEpoch;
use super::transaction::{Phase, Transactions};
use crate::call::Target;
use crate::client::Client;
use crate::error::{Error, check};
use crate::metadata::Topic;
use crate::metrics::ms;
use link::{Event, Link};
use metadata::Refresh;
use partition::Partition;
use transaction::Transactional;

type Waiting<T> = Pin<Box<dyn Future<Output = T> + Send>>;

impl Drop for Sender {
    fn drop(&mut self) {
        self.accumulator.abandon(&Error::Closed);
        if let Some(transactional) = &self.transactional {
            transactional.shared.fail_fatally(&Error::Closed);
        }

        // Only now is the epoch sure to be the last. A successor with the same one would have its batches taken for duplicates.
        if let Some((succession, identity)) = self.config.succession.as_ref().zip(self.identity) {
            (succession.on_end)(identity);
        }
    }
}

/// One round of sends: a request per broker, with at most one batch per partition.
struct Round {
    now: Instant,
    requests: FxHashMap<i32, Vec<(Arc<Topic>, SealedBatch)>>,
    /// The size of each broker's batches, in bytes.
    sizes: FxHashMap<i32, usize>,
}

pub(super) struct Sender {
    client: Client,
    config: Arc<ProducerConfig>,
    accumulator: Arc<Accumulator>,
    template: BatchBuilder,
    compressor: Compressor,
    links: FxHashMap<i32, Link>,
    partitions: FxHashMap<Key, Partition>,
    /// Partitions with batches to retry.
    retry_queue: FxHashSet<Key>,
    /// The producer id and epoch of an idempotent producer, once assigned.
    identity: Option<ProducerIdAndEpoch>,
    init_request: Option<Waiting<Result<(ProducerIdAndEpoch, bool), Error>>>,
    transactional: Option<Transactional>,
    /// Whether a fatal error has occurred.
    failed: bool,
    refresh: Refresh,
    /// The end of the backoff after a failed InitProducerId or EndTxn.
    not_before: Option<Instant>,
    failures: u32,
    /// No batch expires before this.
    expires_at: Instant,
}

impl Sender {
    pub(super) fn new(
        client: Client,
        config: Arc<ProducerConfig>,
        accumulator: Arc<Accumulator>,
        transactions: Option<Arc<Transactions>>,
    ) -> Self {
        let expires_at = Instant::now() + config.delivery_timeout;
        let template = accumulator.template().clone();
        let id = config.transactional_id.clone();
        let transactional = transactions.zip(id).map(|(shared, id)| Transactional::new(shared, id));
        let identity = config.succession.as_ref().and_then(|succession| succession.previous?.next());
        Self {
            client,
            config,
            accumulator,
            template,
            compressor: Compressor::new(),
            links: FxHashMap::default(),
            partitions: FxHashMap::default(),
            retry_queue: FxHashSet::default(),
            identity,
            init_request: None,
            transactional,
            failed: false,
            refresh: Refresh::default(),
            not_before: None,
            failures: 0,
            expires_at,
        }
    }

    /// Runs until the producer is closed and all records have completed.
    pub(super) async fn run(mut self) {
        loop {
            let now = Instant::now();
            if self.expires_at <= now {
                self.expire(now);
                self.expires_at = self.next_expiry().unwrap_or(now + self.config.delivery_timeout);
            }
            if self.config.has_independent_records {
                self.fail_replaced();
            }
            self.init_producer_id(now);
            self.advance_transaction(now);
            let wake_at = self.send_ready(now);
            self.advance_transaction(now);
            self.start_refresh(now);
            if self.is_drained() {
                return;
            }
            let paused = self.links.values().filter_map(|link| link.paused_until(now)).min();
            let backoffs = [self.not_before, self.refresh.not_before].map(|until| until.filter(|at| *at > now));
            let dues = [wake_at, backoffs[0], backoffs[1], self.next_retry(now), paused, self.check_overdue(now)];
            let until = dues.into_iter().flatten().fold(self.expires_at, Instant::min);
            self.accumulator.sender_waits(until);
            self.wait(until).await;
        }
    }

    /// Whether the producer is closed, all records have completed and no transaction is ending.
    fn is_drained(&self) -> bool {
        let ending = |transactional: &Transactional| matches!(transactional.shared.phase(), Phase::Ending { .. });
        self.accumulator.is_drained() && !self.transactional.as_ref().is_some_and(ending)
    }

    /// Waits for an event or for `until`, and handles all events that are ready.
    async fn wait(&mut self, until: Instant) {
        let accumulator = Arc::clone(&self.accumulator);
        let mut work = pin!(accumulator.work.notified());
        let mut timer = pin!(sleep_until(until));
        poll_fn(|cx| {
            let mut progressed = work.as_mut().poll(cx).is_ready();
            progressed |= self.poll_links(cx);
            progressed |= self.poll_init_request(cx);
            progressed |= self.poll_transaction(cx);
            progressed |= self.poll_refresh(cx);
            if progressed || timer.as_mut().poll(cx).is_ready() { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }

    fn poll_links(&mut self, cx: &mut Context<'_>) -> bool {
        let mut events = Vec::new();
        for (broker, link) in &mut self.links {
            while let Poll::Ready(event) = link.poll(cx) {
                events.push((*broker, event));
            }
        }
        let progressed = !events.is_empty();
        for (broker, event) in events {
            match event {
                Event::NotConnected(error) => self.not_connected(broker, &error),
                // With acks=0, closing the connection is the broker's only way to signal that it is not the leader.
                Event::Closed if self.config.acks.code() == 0 => self.refresh_topics_led_by(broker),
                Event::Connected | Event::Closed | Event::Overdue => {}
                Event::Completed(request, response) => self.handle_response(request, response),
            }
        }
        progressed
    }

    fn not_connected(&mut self, broker: i32, error: &Error) {
        tracing::debug!(broker, %error, "cannot connect to the leader");
        self.client.handle_error(Target::Broker(broker), error);
        if let Some(link) = self.links.get_mut(&broker) {
            link.not_before = Some(Instant::now() + self.client.retry_delay(1));
        }
        self.refresh_topics_led_by(broker);
    }

    fn refresh_topics_led_by(&mut self, broker: i32) {
        for (topic_index, topic) in self.accumulator.topics_led_by(broker) {
            self.refresh.request(topic_index, &topic);
        }
    }

    fn back_off(&mut self) {
        self.failures += 1;
        self.not_before = Some(Instant::now() + self.client.retry_delay(self.failures));
    }

    fn may_try(&self, now: Instant) -> bool {
        self.not_before.is_none_or(|not_before| not_before <= now)
    }

    /// Sends all batches that are ready and may be sent. Returns when the next batch becomes ready.
    fn send_ready(&mut self, now: Instant) -> Option<Instant> {
        loop {
            let mut round = Round { now, requests: FxHashMap::default(), sizes: FxHashMap::default() };
            self.take_retries(&mut round);
            let wake_at = self.take_ready(&mut round);
            if round.requests.is_empty() {
                return wake_at;
            }
            for (broker, batches) in round.requests {
                self.send(broker, batches);
            }
        }
    }

    /// Adds the batches whose retry is due to the round.
    fn take_retries(&mut self, round: &mut Round) {
        let keys: Vec<Key> = self.retry_queue.iter().copied().collect();
        for key in keys {
            let topic = self.accumulator.topic(key.0);
            let Some(size) = self
                .partitions
                .get(&key)
                .and_then(|p| p.retry_queue.get(p.next_retry()))
                .map(|batch| batch.bytes.len())
            else {
                self.retry_queue.remove(&key);
                continue;
            };
            let Some(broker) = self.ready_broker(key, &topic, size, true, round) else { continue };
            if let Some(partition) = self.partitions.get_mut(&key)
                && let Some(batch) = partition.retry_queue.remove(partition.next_retry())
            {
                partition.sending(broker);
                round.requests.entry(broker).or_default().push((topic, batch));
            }
        }
    }

    /// Adds new ready batches to the round. Returns when the next batch becomes ready.
    fn take_ready(&mut self, round: &mut Round) -> Option<Instant> {
        let accumulator = Arc::clone(&self.accumulator);
        let mut brokers = Vec::new();
        let ready = accumulator.take_ready(round.now, |key, topic, size| {
            // One batch per partition, and retries take precedence.
            let has_retry = || round.requests.values().flatten().any(|(_, batch)| batch.key == key);
            if !self.retry_queue.is_empty() && has_retry() {
                return false;
            }
            let broker = self.ready_broker(key, topic, size, false, round);
            brokers.extend(broker.map(|broker| (Arc::clone(topic), broker)));
            broker.is_some()
        });
        for ((topic, broker), open) in brokers.into_iter().zip(ready.batches) {
            self.partitions.entry(open.key).or_default().sending(broker);
            if let Some(batch) = self.seal(open) {
                round.requests.entry(broker).or_default().push((topic, batch));
            }
        }
        ready.wake_at
    }

    /// The partition's leader, if a batch of this size can be sent to it.
    fn ready_broker(
        &mut self,
        key: Key,
        topic: &Arc<Topic>,
        size: usize,
        is_retry: bool,
        round: &mut Round,
    ) -> Option<i32> {
        // Stale metadata stays in use during its refresh, so that one partition's trouble does not stall the others.
        if !topic.is_fresh(self.client.oldest()) {
            self.refresh.request(key.0, topic);
        }
        let Some(broker) = topic.leader(key.1) else {
            self.refresh.request(key.0, topic);
            return None;
        };
        let partition = self.partitions.entry(key).or_default();
        if !partition.may_send(broker, is_retry, round.now) {
            return None;
        }
        if self.config.idempotence && !self.settle_sequences(key) {
            return None;
        }
        let link = self.links.entry(broker).or_default();
        if link.in_flight.len() >= self.config.max_in_flight || link.not_before.is_some_and(|at| at > round.now) {
            return None;
        }
        let connection = link.connection(&self.client, broker)?;
        if connection.throttle().until(round.now).is_some() {
            return None;
        }
        let sum = round.sizes.entry(broker).or_default();
        if *sum > 0 && *sum + size > self.config.max_request_size {
            return None;
        }
        if self.transactional.as_mut().is_some_and(|transactional| !transactional.may_send(key)) {
            return None;
        }
        *sum += size;
        Some(broker)
    }

    /// Whether the partition's sequence numbers allow sending. Bumps the producer epoch if they need it.
    fn settle_sequences(&mut self, key: Key) -> bool {
        let Some(identity) = self.identity else { return false };
        let partition = self.partitions.entry(key).or_default();
        if !partition.is_idle() {
            return partition.sequences.allow_pipelining(identity);
        }
        if self.transactional.is_none() && partition.must_retry_unchanged() {
            return true;
        }
        // A transactional producer gets its new epoch when the transaction is aborted.
        if partition.settle(identity) || self.transactional.is_some() {
            return partition.sequences.are_valid(identity);
        }
        tracing::debug!(?key, "bumping the producer epoch");
        self.identity = identity.next();
        self.identity.is_some_and(|identity| self.partitions.entry(key).or_default().settle(identity))
    }

    /// Compresses a batch and assigns its base sequence.
    fn seal(&mut self, open: OpenBatch) -> Option<SealedBatch> {
        let (key, size) = (open.key, open.builder.uncompressed_size());
        let partition = self.partitions.entry(key).or_default();
        let records = open.builder.count();
        let identity = partition.sequences.identity().filter(|_| self.config.idempotence);
        let producer_state = identity.map(|identity| (identity, partition.sequences.assign(records)));
        match SealedBatch::seal(open, producer_state, &mut self.compressor) {
            Ok(batch) => {
                self.accumulator.update_ratio(key.0, size, batch.bytes.len());
                self.accumulator.metrics.compression_rate.record(batch.bytes.len() as f64 / size as f64);
                Some(batch)
            }
            Err(failed) => {
                let (open, error) = *failed;
                partition.request_completed();
                partition.sequences.rejected();
                self.fail_open(open, error);
                None
            }
        }
    }

    fn send(&mut self, broker: i32, mut batches: Vec<(Arc<Topic>, SealedBatch)>) {
        let timeout = self.client.config().request_timeout;
        // Group the batches by topic, because the request lists each topic once.
        batches.sort_by_key(|(_, batch)| batch.key);
        for (_, batch) in &mut batches {
            batch.sent += 1;
        }
        self.count_sent(&batches);
        let Some(link) = self.links.get_mut(&broker) else { return };
        let Some(connection) = link.connection(&self.client, broker).cloned() else {
            let lost = Error::disconnected(&"the broker".into(), std::io::ErrorKind::NotConnected.into());
            return self.not_sent(batches, &lost);
        };
        let ids = batches.iter().all(|(topic, _)| topic.id != milena_protocol::Uuid::ZERO);
        let correlation = connection.next_correlation_id();
        let timeout_ms = i32::try_from(timeout.as_millis()).unwrap_or(i32::MAX);
        let version_2 = self.transactional.as_ref().is_some_and(|transactional| transactional.shared.is_version_2());
        let frame = request::version(connection.versions(), &self.config, ids, version_2).and_then(|version| {
            let name = connection.client_id();
            Ok((version, request::encode(&batches, &self.config, timeout_ms, version, correlation, name)?))
        });
        match frame {
            Ok((version, frame)) => {
                let expects_response = self.config.acks.code() != 0;
                let throttle = connection.throttle().clone();
                let response = connection.exchange_frame(frame, correlation, timeout, expects_response);
                link.send(response, version, batches, throttle);
            }
            Err(error) => self.not_sent(batches, &error),
        }
    }

    fn count_sent(&self, batches: &[(Arc<Topic>, SealedBatch)]) {
        let metrics = &self.accumulator.metrics;
        let now = Instant::now();
        for (_, batch) in batches {
            metrics.batch_size.record(batch.bytes.len() as f64);
            if batch.sent == 1 {
                metrics.record_queue_time_ms.record(ms(now - batch.created_at));
            }
        }
        let records = batches.iter().map(|(_, batch)| batch.records.unsigned_abs()).sum::<u32>();
        metrics.record_send_total.increment(records.into());
        metrics.records_per_request.record(f64::from(records));
    }

    /// Requests a producer id if one is needed.
    fn init_producer_id(&mut self, now: Instant) {
        if self.failed
            || !self.config.idempotence
            || self.identity.is_some()
            || self.init_request.is_some()
            || !self.may_try(now)
        {
            return;
        }
        if let Some(transactional) = &self.transactional {
            if transactional.shared.phase() != Phase::Starting {
                return;
            }
            let timeout_ms = i32::try_from(self.config.transaction_timeout.as_millis()).unwrap_or(i32::MAX);
            self.init_request = Some(transactional.init_producer_id(&self.client, timeout_ms));
            return;
        }
        let client = self.client.clone();
        self.init_request = Some(Box::pin(async move {
            let request = InitProducerIdRequest {
                transactional_id: None,
                transaction_timeout_ms: i32::MAX,
                ..Default::default()
            };
            let identity = client.call(Target::Any, &request).read(|response| {
                check(response.error_code, None)?;
                Ok((ProducerIdAndEpoch { id: response.producer_id, epoch: response.producer_epoch }, false))
            });
            identity.await
        }));
    }

    fn poll_init_request(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(init_request) = &mut self.init_request else { return false };
        let Poll::Ready(identity) = init_request.as_mut().poll(cx) else { return false };
        self.init_request = None;
        match identity {
            Ok((identity, version_2)) => {
                tracing::debug!(id = identity.id, epoch = identity.epoch, "producer id");
                (self.identity, self.failures) = (Some(identity), 0);
                if let Some(transactional) = &self.transactional {
                    transactional.shared.initialized(identity, version_2);
                }
            }
            Err(error) if error.is_retriable() => self.back_off(),
            Err(error) => self.fail_all(&error),
        }
        true
    }
}

//! Keeps the sender's topics up to date, from Metadata responses and from leader hints (KIP-951).

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use milena_protocol::ErrorCode;
use milena_protocol::messages::ProduceResponse;
use rustc_hash::{FxHashMap, FxHashSet};
use tokio::time::Instant;

use super::{Sender, Waiting};
use crate::client::Role;
use crate::error::Error;
use crate::metadata::{Broker, LeaderHint, Topic};
use crate::producer::accumulator::{Accumulator, Replaced};
use crate::producer::batch::SealedBatch;
use crate::topic_partition::TopicPartition;

/// A broker that lags does not know a new topic either.
const MISSES_OF_A_DELETED_TOPIC: u32 = 4;

/// The result of a refresh for each topic, by its index in the accumulator.
type Refreshed = Vec<(usize, Result<Arc<Topic>, Error>)>;

/// The topics that need new metadata, and the request for it.
#[derive(Default)]
pub(super) struct Refresh {
    stale: FxHashSet<usize>,
    in_flight: Option<Waiting<Refreshed>>,
    /// Consecutive refreshes that failed or left a partition without a leader.
    failures: u32,
    pub(super) not_before: Option<Instant>,
    /// Consecutive refreshes that have not found a topic, by its index.
    misses: FxHashMap<usize, u32>,
    /// For the topics that were created again: the first batch that is for the present one.
    first_batches: FxHashMap<usize, u64>,
}

impl Refresh {
    /// Includes a topic in the next refresh.
    pub(super) fn request(&mut self, topic_index: usize, topic: &Topic) {
        topic.expire();
        self.stale.insert(topic_index);
    }

    /// Whether the batch is for an earlier topic of the same name.
    pub(super) fn is_orphan(&self, batch: &SealedBatch) -> bool {
        self.first_batches.get(&batch.key.0).is_some_and(|first| batch.order.0 < *first)
    }

    fn shows_deletion(&mut self, topic_index: usize, result: &Result<Arc<Topic>, Error>) -> bool {
        let is_missing =
            result.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
        let misses = self.misses.entry(topic_index).or_default();
        *misses = if is_missing { *misses + 1 } else { 0 };
        *misses >= MISSES_OF_A_DELETED_TOPIC
    }
}

impl Sender {
    /// Fails the waiting batches of topics that were created again. Those in flight fail when they return.
    pub(super) fn fail_replaced(&mut self) {
        for Replaced { topic_index, next_number, batches } in self.accumulator.take_replaced() {
            self.refresh.first_batches.insert(topic_index, next_number);
            self.fail_waiting(batches, |key| key.0 == topic_index, &ErrorCode::UNKNOWN_TOPIC_ID.into());
        }
    }

    pub(super) fn start_refresh(&mut self, now: Instant) {
        let refresh = &mut self.refresh;
        if refresh.stale.is_empty() || refresh.in_flight.is_some() || refresh.not_before.is_some_and(|at| at > now) {
            return;
        }
        let topics: Vec<_> =
            refresh.stale.drain().map(|topic_index| (topic_index, self.accumulator.topic(topic_index))).collect();
        let client = self.client.clone();
        let create = self.config.create_topics;
        refresh.in_flight = Some(Box::pin(async move {
            let mut refreshed = Vec::with_capacity(topics.len());
            for (topic_index, topic) in topics {
                refreshed.push((topic_index, client.topic(&topic.name, create).await));
            }
            refreshed
        }));
    }

    /// Whether a refresh has ended.
    pub(super) fn poll_refresh(&mut self, cx: &mut Context<'_>) -> bool {
        let Some(in_flight) = &mut self.refresh.in_flight else { return false };
        let Poll::Ready(refreshed) = in_flight.as_mut().poll(cx) else { return false };
        self.refresh.in_flight = None;
        let mut failed = false;
        for (topic_index, topic) in refreshed {
            if self.config.has_independent_records && self.refresh.shows_deletion(topic_index, &topic) {
                self.fail_topic(topic_index, &ErrorCode::UNKNOWN_TOPIC_ID.into());
            }
            match topic {
                Ok(topic) => {
                    // A recreated topic may lack partitions that have queued batches.
                    failed |= topic.partitions.len() < self.accumulator.partition_queues(topic_index);
                    failed |= topic.partitions.iter().any(|partition| partition.leader.is_none());
                    self.accumulator.put_topic(topic, &self.client.known());
                }
                Err(error) if error.is_retriable() => failed = true,
                Err(error) => self.fail_topic(topic_index, &error),
            }
        }
        self.refresh.failures = if failed { self.refresh.failures + 1 } else { 0 };
        self.refresh.not_before = failed.then(|| Instant::now() + self.client.retry_delay(self.refresh.failures));
        true
    }

    /// Asks the cluster about the brokers that are overdue. Returns when the next one is.
    pub(super) fn check_overdue(&mut self, now: Instant) -> Option<Instant> {
        let waiting = self.links.iter_mut().filter(|(_, link)| link.is_waiting());
        let dues = waiting.filter_map(|(broker, link)| {
            link.watchdog.start(now, Duration::ZERO);
            if link.watchdog.is_due(now) {
                let batches = link.in_flight.iter().flat_map(|request| &request.batches);
                let sent = batches.map(|(topic, batch)| TopicPartition::new(Arc::clone(&topic.name), batch.key.1));
                let role = if link.in_flight.is_empty() {
                    Role::LeaderOfAll(partitions_led_by(&self.accumulator, *broker))
                } else if self.config.idempotence {
                    Role::LeaderOfAll(sent.collect())
                } else {
                    Role::LeaderOfAny(sent.collect())
                };
                link.watchdog.check(&self.client, *broker, role, now);
            }
            link.watchdog.due()
        });
        dues.min()
    }

    /// Retries rejected batches at their new leaders, without backoff. `topic_indexes` has the accumulator index of each
    /// hint's topic.
    pub(super) fn follow_leader_hints(
        &mut self,
        topic_indexes: &[usize],
        hints: &[LeaderHint],
        response: &ProduceResponse<'_>,
    ) {
        let endpoints = response.node_endpoints.iter();
        let endpoints: Vec<_> =
            endpoints.map(|node| Broker::new(node.node_id, &node.host, node.port, node.rack.as_deref())).collect();
        let known = self.client.apply_leader_hints(hints, &endpoints);
        for (topic_index, hint) in topic_indexes.iter().zip(hints) {
            let Some(topic) = known.topic(&hint.topic.name) else { continue };
            self.accumulator.put_topic(Arc::clone(topic), &known);
            self.partitions.entry((*topic_index, hint.partition)).or_default().not_before = None;
        }
    }
}

fn partitions_led_by(accumulator: &Accumulator, broker: i32) -> Vec<TopicPartition> {
    let mut partitions = Vec::new();
    for (_, topic) in accumulator.topics_led_by(broker) {
        let led = topic.partitions.iter().filter(|partition| partition.leader == Some(broker));
        partitions.extend(led.map(|partition| TopicPartition::new(Arc::clone(&topic.name), partition.index)));
    }
    partitions
}

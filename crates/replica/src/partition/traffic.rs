//! A partition's part in the metrics.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

use milena_log::Appended;
use milena_types::Route;
use parking_lot::Mutex;

use super::Partition;
use crate::metrics::{FIRST_ROUTE, Hosting, ReplicaMetrics, TopicTraffic, Traffic};

/// The state of [`TrafficView`].
pub(super) struct TrafficState {
    /// Shared by the partitions of the topic.
    counters: Arc<TopicTraffic>,
    /// `None` once the partition is retired.
    hosting: Mutex<Option<Arc<Hosting>>>,
    follower_lag: AtomicI64,
}

impl TrafficState {
    pub(super) fn new(metrics: &ReplicaMetrics, topic: &str) -> Self {
        let (counters, hosting) = metrics.topic(topic);
        Self { counters, hosting: Mutex::new(Some(hosting)), follower_lag: AtomicI64::new(0) }
    }
}

/// The partition's traffic counters.
#[derive(Clone, Copy)]
pub struct TrafficView<'a> {
    partition: &'a Partition,
    traffic: &'a TrafficState,
}

impl Partition {
    /// See [`TrafficView`].
    #[inline]
    pub fn traffic(&self) -> TrafficView<'_> {
        TrafficView { partition: self, traffic: &self.traffic }
    }

    /// The counters of all replicas of this broker.
    pub fn metrics(&self) -> &ReplicaMetrics {
        &self.flusher.metrics
    }
}

impl TrafficView<'_> {
    /// Counts those of `batches` that the leader has written.
    #[inline]
    pub(super) fn count_appended(self, batches: &[&mut [u8]], appended: &Appended) {
        let received: usize = batches.iter().map(|batch| batch.len()).sum();
        let rejected: usize = appended.rejected.iter().map(|(index, _)| batches[*index].len()).sum();
        let counters = self.traffic.counters.local();
        counters[Traffic::MessagesIn as usize].add((appended.last_offset.0 + 1 - appended.first_offset.0) as u64);
        counters[Traffic::BytesIn as usize].add((received - rejected) as u64);
        counters[Traffic::BatchesIn as usize].add((batches.len() - appended.rejected.len()) as u64);
    }

    /// Counts the batches that the leader has copied from a mirror's source.
    pub(super) fn count_mirrored(self, bytes: &[u8]) {
        let counters = self.traffic.counters.local();
        counters[Traffic::BytesIn as usize].add(bytes.len() as u64);
        for batch in milena_records::batches(bytes).flatten() {
            counters[Traffic::MessagesIn as usize].add(u64::try_from(batch.count()).unwrap_or(0));
            counters[Traffic::BatchesIn as usize].add(1);
        }
    }

    /// Counts the bytes that this follower has appended, and records the committed records that it still lacks.
    #[inline]
    pub(super) fn count_replicated(self, bytes: usize, lag: i64) {
        self.traffic.counters.local()[Traffic::ReplicationBytesIn as usize].add(bytes as u64);
        self.traffic.follower_lag.store(lag, Ordering::Relaxed);
    }

    /// Call when the partition is retired. A topic has series only while the broker hosts one of its partitions.
    pub(super) fn end_hosting(self) {
        *self.traffic.hosting.lock() = None;
    }

    /// Counts the records in a response to a consumer or a follower.
    #[inline]
    pub fn count_fetched(self, bytes: usize, is_follower: bool) {
        let counters = self.traffic.counters.local();
        let sent = if is_follower { Traffic::ReplicationBytesOut } else { Traffic::BytesOut };
        counters[sent as usize].add(bytes as u64);
        counters[Traffic::Fetches as usize].add(1);
    }

    /// Counts the records for a follower in another rack.
    #[inline]
    pub fn count_cross_rack(self, route: Route, bytes: usize) {
        self.traffic.counters.local()[FIRST_ROUTE + route as usize].add(bytes as u64);
    }

    /// The sum of those counts in the partition's topic.
    pub fn cross_rack_bytes(self, route: Route) -> u64 {
        self.traffic.counters.iter().map(|counters| counters[FIRST_ROUTE + route as usize].get()).sum()
    }

    /// Counts a request that has failed for this partition.
    #[cold]
    pub fn count_failure(self, kind: Traffic) {
        self.traffic.counters.local()[kind as usize].add(1);
    }

    /// The committed records that a follower lacked after its last fetch.
    pub fn follower_lag(self) -> i64 {
        if self.partition.is_leader() { 0 } else { self.traffic.follower_lag.load(Ordering::Relaxed).max(0) }
    }
}

#[cfg(test)]
mod tests {
    use milena_metrics::{Collector, Exposition};
    use tokio::time::Instant;

    use crate::testing::partitions::topic;

    #[test]
    fn a_topic_has_no_series_once_its_partitions_are_retired_though_they_are_still_referenced() {
        let replicas = topic(&[&[&[1]]]);
        let partition = replicas.topics().partitions().next().cloned().unwrap();
        let has_series = || {
            let mut out = Exposition::new(Instant::now().into_std());
            partition.flusher.metrics.collect(&mut out);
            out.finish().contains(r#"topic="t""#)
        };
        let totals = partition.flusher.metrics.traffic();

        assert!(has_series());
        partition.retire();
        assert!(!has_series());
        assert_eq!(partition.flusher.metrics.traffic(), totals);
    }
}

//! A partition's part in the metrics.

use std::sync::atomic::Ordering;

use milena_log::Appended;
use milena_types::Route;

use super::Partition;
use crate::metrics::{FIRST_ROUTE, ReplicaMetrics, Traffic};

impl Partition {
    /// The counters of all replicas of this broker.
    pub fn metrics(&self) -> &ReplicaMetrics {
        &self.flusher.metrics
    }

    /// Counts those of `batches` that the leader has written.
    #[inline]
    pub(super) fn count_appended(&self, batches: &[&mut [u8]], appended: &Appended) {
        let received: usize = batches.iter().map(|batch| batch.len()).sum();
        let rejected: usize = appended.rejected.iter().map(|(index, _)| batches[*index].len()).sum();
        let counters = self.traffic.local();
        counters[Traffic::MessagesIn as usize].add((appended.last_offset.0 + 1 - appended.first_offset.0) as u64);
        counters[Traffic::BytesIn as usize].add((received - rejected) as u64);
        counters[Traffic::BatchesIn as usize].add((batches.len() - appended.rejected.len()) as u64);
    }

    /// Counts the batches that the leader has copied from a mirror's source.
    pub(super) fn count_mirrored(&self, bytes: &[u8]) {
        let counters = self.traffic.local();
        counters[Traffic::BytesIn as usize].add(bytes.len() as u64);
        for batch in milena_records::batches(bytes).flatten() {
            counters[Traffic::MessagesIn as usize].add(u64::try_from(batch.count()).unwrap_or(0));
            counters[Traffic::BatchesIn as usize].add(1);
        }
    }

    /// Counts the records in a response to a consumer or a follower.
    #[inline]
    pub fn count_fetched(&self, bytes: usize, is_follower: bool) {
        let counters = self.traffic.local();
        let sent = if is_follower { Traffic::ReplicationBytesOut } else { Traffic::BytesOut };
        counters[sent as usize].add(bytes as u64);
        counters[Traffic::Fetches as usize].add(1);
    }

    /// Counts the records for a follower in another rack.
    #[inline]
    pub fn count_cross_rack(&self, route: Route, bytes: usize) {
        self.traffic.local()[FIRST_ROUTE + route as usize].add(bytes as u64);
    }

    /// The sum of those counts in the partition's topic.
    pub fn cross_rack_bytes(&self, route: Route) -> u64 {
        self.traffic.iter().map(|counters| counters[FIRST_ROUTE + route as usize].get()).sum()
    }

    /// Counts a request that has failed for this partition.
    #[cold]
    pub fn count_failure(&self, kind: Traffic) {
        self.traffic.local()[kind as usize].add(1);
    }

    /// The committed records that a follower lacked after its last fetch.
    pub fn follower_lag(&self) -> i64 {
        if self.is_leader() { 0 } else { self.follower_lag.load(Ordering::Relaxed).max(0) }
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

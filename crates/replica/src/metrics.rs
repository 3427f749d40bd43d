//! The counters of a broker's replicas: traffic by topic, fsyncs and ISR changes.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use milena_metrics::{Collector, Counter, Distribution, Exposition, Histogram, Labels, Striped, Window};
use milena_types::Route;
use parking_lot::Mutex;

/// How long a reader for monitoring waits for locks, because a write to a failing disk can hold one for minutes.
pub const LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// The time from which a scrape leaves out the values that are behind a held lock.
pub fn lock_deadline(out: &Exposition) -> Instant {
    out.now + LOCK_TIMEOUT
}

/// Writes the number of `requests` of one kind that wait, and of the `partitions` that they watch.
pub fn collect_purgatory(operation: &str, requests: usize, partitions: usize, out: &mut Exposition) {
    let labels = Labels::new("delayedOperation", operation);
    out.gauge("kafka_server_delayedoperationpurgatory_numdelayedoperations", "Requests that wait.")
        .sample(&labels, requests);
    out.gauge("kafka_server_delayedoperationpurgatory_purgatorysize", "Partitions that those requests watch.")
        .sample(&labels, partitions);
}

/// A count of a topic's traffic.
#[derive(Debug, Clone, Copy)]
pub enum Traffic {
    /// Records appended as the leader.
    MessagesIn,
    /// Their stored size.
    BytesIn,
    /// Their batches.
    BatchesIn,
    /// Bytes sent to consumers.
    BytesOut,
    /// Partitions with records in Fetch responses.
    Fetches,
    /// Bytes appended as a follower.
    ReplicationBytesIn,
    /// Bytes sent to followers.
    ReplicationBytesOut,
    /// Partitions that failed in Produce requests.
    FailedProduces,
    /// Partitions that failed in Fetch requests.
    FailedFetches,
}

/// The samples that are reported for a count.
#[derive(PartialEq, Eq)]
enum Samples {
    Total,
    /// The request metrics have the total, which includes the topics that are not hosted.
    ByTopic,
    Both,
}

/// In the order of [`Traffic`].
const TRAFFIC: [(&str, &str, Samples); 9] = [
    ("messagesin", "Records appended as the leader.", Samples::Both),
    ("bytesin", "Bytes appended as the leader.", Samples::Both),
    ("totalproducerequests", "Batches appended as the leader.", Samples::Both),
    ("bytesout", "Record bytes sent to consumers.", Samples::Both),
    ("totalfetchrequests", "Partitions with records in fetch responses.", Samples::Both),
    ("replicationbytesin", "Bytes appended as a follower.", Samples::Total),
    ("replicationbytesout", "Record bytes sent to followers.", Samples::Total),
    ("failedproducerequests", "Partitions that failed in a request.", Samples::ByTopic),
    ("failedfetchrequests", "Partitions that failed in a request.", Samples::ByTopic),
];

pub(crate) const FIRST_ROUTE: usize = TRAFFIC.len();
const COUNTS: usize = FIRST_ROUTE + Route::ALL.len();

/// The partitions of a topic share these counters, so the counts outlast a reassignment.
pub(crate) type TopicTraffic = Striped<[Counter; COUNTS]>;
/// A topic has series while one of its partitions holds this. A reference to the counters would not do, because a
/// removed partition lives on in idle fetch sessions.
pub(crate) struct Hosting;
/// Indexed by [`Traffic`]. The bytes of each [`Route`] follow.
pub type TrafficCounts = [u64; COUNTS];

/// How appends have become durable.
#[derive(Debug, Clone, Copy)]
pub(crate) enum SyncPath {
    Journal,
    InPlace,
}

/// The counters of all replicas.
#[derive(Default)]
pub struct ReplicaMetrics {
    topics: Mutex<Topics>,
    pub(crate) flushes: Histogram,
    flush_window: Mutex<Window<Distribution>>,
    /// Those of the flushes that appends have waited for.
    syncs: Histogram,
    /// By [`SyncPath`].
    synced_bytes: [Counter; 2],
    /// Accepted proposals to shrink an ISR.
    pub isr_shrinks: Counter,
    /// Accepted proposals to expand an ISR.
    pub isr_expands: Counter,
    /// Rejected proposals.
    pub isr_failures: Counter,
}

#[derive(Default)]
struct Topics {
    by_name: BTreeMap<Box<str>, Topic>,
    /// The traffic of the topics that are no longer hosted.
    removed: TrafficCounts,
    /// The number of topics at which to prune, on a node that is never scraped.
    prune_at: usize,
}

#[derive(Default)]
struct Topic {
    traffic: Arc<TopicTraffic>,
    hosting: Weak<Hosting>,
}

fn plus(mut sums: TrafficCounts, traffic: &TopicTraffic) -> TrafficCounts {
    for counts in traffic.iter() {
        for (sum, count) in sums.iter_mut().zip(counts) {
            *sum += count.get();
        }
    }
    sums
}

impl Topics {
    fn prune(&mut self) {
        let unused = self.by_name.extract_if(.., |_, topic| topic.hosting.strong_count() == 0);
        self.removed = unused.fold(self.removed, |sums, (_, topic)| plus(sums, &topic.traffic));
        self.prune_at = 2 * self.by_name.len();
    }
}

impl ReplicaMetrics {
    pub(crate) fn topic(&self, name: &str) -> (Arc<TopicTraffic>, Arc<Hosting>) {
        let mut topics = self.topics.lock();
        if topics.by_name.len() > topics.prune_at {
            topics.prune();
        }

        let topic = topics.by_name.entry(name.into()).or_default();
        let hosting = topic.hosting.upgrade().unwrap_or_else(|| Arc::new(Hosting));
        topic.hosting = Arc::downgrade(&hosting);
        (Arc::clone(&topic.traffic), hosting)
    }

    /// Records a sync that appends have waited for, with the size of their batches.
    pub(crate) fn count_sync(&self, path: SyncPath, time: Duration, bytes: u64) {
        self.flushes.record(time, 1);
        self.syncs.record(time, 1);
        self.synced_bytes[path as usize].add(bytes);
    }

    /// The traffic of all topics since the start.
    pub fn traffic(&self) -> TrafficCounts {
        let topics = self.topics.lock();
        topics.by_name.values().fold(topics.removed, |sums, topic| plus(sums, &topic.traffic))
    }

    fn traffic_by_topic(&self) -> Vec<(Labels, TrafficCounts)> {
        let mut topics = self.topics.lock();
        topics.prune();
        topics
            .by_name
            .iter()
            .map(|(name, it)| (Labels::new("topic", name), plus(Default::default(), &it.traffic)))
            .collect()
    }
}

impl Collector for ReplicaMetrics {
    fn collect(&self, out: &mut Exposition) {
        let topics = self.traffic_by_topic();
        let totals = self.traffic();
        for (index, (name, help, samples)) in TRAFFIC.into_iter().enumerate() {
            let name = format!("kafka_server_brokertopicmetrics_{name}_total");
            let mut family = out.counter(&name, help);
            if samples != Samples::ByTopic {
                family.value(totals[index]);
            }
            if samples != Samples::Total {
                for (labels, counts) in &topics {
                    family.sample(labels, counts[index]);
                }
            }
        }

        let mut family =
            out.counter("milena_replication_cross_rack_bytes_total", "Record bytes for followers in other racks.");
        for (labels, counts) in topics.iter().filter(|(_, counts)| counts[FIRST_ROUTE..].iter().any(|it| *it > 0)) {
            for (route, bytes) in Route::ALL.iter().zip(&counts[FIRST_ROUTE..]) {
                family.sample(&labels.with("route", route.name()), bytes);
            }
        }

        for (name, help, counter) in [
            ("isrshrinks", "Times that an ISR shrank at this leader's request.", &self.isr_shrinks),
            ("isrexpands", "Times that an ISR grew.", &self.isr_expands),
            ("failedisrupdates", "ISR changes that the controller rejected.", &self.isr_failures),
        ] {
            out.counter(&format!("kafka_server_replicamanager_{name}_total"), help).value(counter.get());
        }

        let name = "kafka_log_logflushstats_logflushrateandtimems";
        let mut flushes = Distribution::default();
        flushes.include(&self.flushes);
        out.summary(name, "Time to fsync a log.", &Labels::default(), &flushes, &mut self.flush_window.lock());

        let mut syncs = Distribution::default();
        syncs.include(&self.syncs);
        out.histogram("milena_log_sync_seconds", "Time of a sync that appends wait for.", &Labels::default(), &syncs);
        let mut family = out.counter("milena_log_synced_bytes_total", "Bytes that those syncs have made durable.");
        for (path, bytes) in ["journal", "in_place"].into_iter().zip(&self.synced_bytes) {
            family.sample(&Labels::new("path", path), bytes.get());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_topics_free_their_counters_and_stay_in_the_total() {
        let metrics = ReplicaMetrics::default();
        (0..100).for_each(|number| metrics.topic(&number.to_string()).0.local()[0].add(1));
        assert_eq!(metrics.topics.lock().by_name.len(), 1);
        assert_eq!(metrics.traffic()[0], 100);
    }
}

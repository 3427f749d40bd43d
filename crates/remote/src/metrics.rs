//! The metrics of tiered storage, and the status of each tiered partition that this broker leads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use milena_metrics::{Collector, Counter, Distribution, Exposition, Histogram, Labels, Window};
use milena_replica::metrics::collect_purgatory;
use parking_lot::Mutex;
use rpds::RedBlackTreeMapSync;
use tokio::time::Instant;

use crate::segment::TopicIdPartition;

/// A count by topic.
#[derive(Debug, Clone, Copy)]
pub enum Meter {
    /// Bytes of the copied segments.
    CopyBytes,
    /// Attempts to copy a segment.
    CopyRequests,
    /// Those that failed.
    CopyErrors,
    /// Bytes that remote reads returned.
    FetchBytes,
    /// Remote reads.
    FetchRequests,
    /// Those that failed.
    FetchErrors,
    /// Attempts to delete a segment.
    DeleteRequests,
    /// Those that failed.
    DeleteErrors,
    /// Attempts to start a replica from a remote segment.
    AuxStateRequests,
    /// Those that failed.
    AuxStateErrors,
}

/// In the order of [`Meter`].
const METERS: [(&str, &str); 10] = [
    ("remotecopybytes", "Bytes of the segments copied to remote storage."),
    ("remotecopyrequests", "Attempts to copy a segment."),
    ("remotecopyerrors", "Failed attempts to copy a segment."),
    ("remotefetchbytes", "Record bytes that remote reads returned."),
    ("remotefetchrequests", "Remote reads."),
    ("remotefetcherrors", "Failed remote reads."),
    ("remotedeleterequests", "Attempts to delete a remote segment."),
    ("remotedeleteerrors", "Failed attempts to delete remote segments."),
    ("buildremotelogauxstaterequests", "Attempts to start a replica from a remote segment."),
    ("buildremotelogauxstateerrors", "Failed attempts to start a replica from a remote segment."),
];

type Gauge = fn(&Status) -> u64;

const GAUGES: [(&str, &str, Gauge); 7] = [
    ("remotecopylagbytes", "Bytes of the rolled segments that are not copied.", |it| it.copy_lag.bytes),
    ("remotecopylagsegments", "Rolled segments that are not copied.", |it| it.copy_lag.segments),
    ("remotedeletelagbytes", "Bytes of the remote segments that await deletion.", |it| it.delete_lag.bytes),
    ("remotedeletelagsegments", "Remote segments that await deletion.", |it| it.delete_lag.segments),
    ("remotelogsizebytes", "Bytes of the readable remote segments.", |it| it.remote.bytes),
    ("remotelogmetadatacount", "Remote segments in any state.", |it| it.known_segments),
    ("remotelogsizecomputationtime", "Time to compute the remote size, in ms.", |it| it.computation_ms),
];

/// Work that is counted while it lasts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    /// The copy of a segment.
    Task,
    /// A remote read that waits for its turn.
    QueuedRead,
    /// A remote read.
    Read,
    /// A Fetch request that waits for remote reads.
    DelayedFetch,
    /// A ListOffsets request that waits for remote reads.
    DelayedListOffsets,
}

/// A number of segments and their size.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Amount {
    /// The number.
    pub segments: u64,
    /// The size of their logs.
    pub bytes: u64,
}

impl Amount {
    /// Adds up segments of these sizes.
    pub fn of(sizes: impl IntoIterator<Item = u64>) -> Self {
        sizes
            .into_iter()
            .fold(Self::default(), |sum, size| Self { segments: sum.segments + 1, bytes: sum.bytes + size })
    }
}

/// Why a partition's segments are not copied, deleted or found.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The time of the first of the consecutive errors.
    pub since_ms: i64,
    /// The last error.
    pub message: String,
}

/// Limits the text of a failure. It can quote a store's response, and a report repeats it for each partition.
pub(crate) fn shorten(mut text: String) -> String {
    const MAX_BYTES: usize = 600;
    text.truncate(text.floor_char_boundary(MAX_BYTES));
    text
}

/// A tiered partition, as its leader last saw it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Status {
    /// The finished segments that hold records of the log.
    pub remote: Amount,
    /// The rolled segments that are not copied. Zero while copying is disabled.
    pub copy_lag: Amount,
    /// The remote segments that await deletion.
    pub delete_lag: Amount,
    /// The current failure.
    pub failure: Option<Failure>,
    /// How long it had lasted, in ms.
    pub failing_ms: i64,
    /// Whether the leader serves no request, because it has yet to compare its log with the remote segments.
    pub is_gated: bool,
    /// The remote segments in any state.
    pub known_segments: u64,
    /// The size of both tiers relative to `retention.bytes`, or 0 without that limit.
    pub retention_percent: u64,
    /// The local size relative to `local.retention.bytes`, or 0 without that limit.
    pub local_retention_percent: u64,
    /// The time that computing this status took.
    pub computation_ms: u64,
}

/// The metrics of one broker.
#[derive(Default)]
pub struct RemoteMetrics {
    /// Fetch requests whose remote reads timed out.
    pub expired_fetches: Counter,
    /// ListOffsets requests whose remote reads timed out.
    pub expired_list_offsets: Counter,
    /// The delays by the fetch quota.
    pub fetch_throttle: Histogram,
    /// The delays by the copy quota.
    pub copy_throttle: Histogram,
    reads: Histogram,
    windows: Mutex<[Window<Distribution>; 3]>,
    counts: Mutex<Counts>,
    /// The bytes that were copied and fetched.
    rates: Mutex<[Rate; 2]>,
    /// Indexed by [`Activity`].
    loads: Mutex<[Load; 5]>,
    statuses: Mutex<BTreeMap<TopicIdPartition, Status>>,
}

#[derive(Default, Clone)]
struct Counts {
    total: [u64; METERS.len()],
    /// Persistent, because fetches wait while a scrape copies it.
    by_topic: RedBlackTreeMapSync<Box<str>, [u64; METERS.len()]>,
}

/// The growth of a total per second, from the first scrape on.
#[derive(Default)]
struct Rate {
    first: Option<(std::time::Instant, u64)>,
    window: Window<(Duration, u64)>,
}

impl Rate {
    fn per_second(&mut self, out: &Exposition, total: u64) -> f64 {
        let (began, initial) = *self.first.get_or_insert((out.now, total));
        let elapsed = out.now - began;
        let count = total.saturating_sub(initial);
        let (start, earlier) = *self.window.advance(out.now, &(elapsed, count));
        count.saturating_sub(earlier) as f64 / elapsed.saturating_sub(start).as_secs_f64().max(1.0)
    }
}

#[derive(Default)]
struct Load {
    active: u32,
    limit: u32,
    changed: Option<Instant>,
    /// The integrals of `active` and of `limit` over time.
    busy: Duration,
    available: Duration,
    window: Window<(Duration, Duration)>,
}

impl Load {
    fn advance(&mut self) -> &mut Self {
        let now = Instant::now();
        let elapsed = now - self.changed.replace(now).unwrap_or(now);
        self.busy = self.busy.saturating_add(elapsed * self.active.min(self.limit));
        self.available = self.available.saturating_add(elapsed * self.limit);
        self
    }

    fn idle_share(&mut self, out: &Exposition) -> f64 {
        self.advance();
        let (busy, available) = *self.window.advance(out.now, &(self.busy, self.available));
        1.0 - (self.busy - busy).div_duration_f64((self.available - available).max(Duration::from_nanos(1)))
    }
}

/// An [`Activity`] in progress. Dropping it ends the activity.
pub struct Active {
    metrics: Arc<RemoteMetrics>,
    activity: Activity,
    began: Instant,
}

impl Drop for Active {
    fn drop(&mut self) {
        self.metrics.loads.lock()[self.activity as usize].advance().active -= 1;
        if self.activity == Activity::Read {
            self.metrics.reads.record(self.began.elapsed(), 1);
        }
    }
}

impl RemoteMetrics {
    /// Adds `count` to a topic's meter.
    pub fn count(&self, topic: &str, meter: Meter, count: u64) {
        let mut counts = self.counts.lock();
        counts.total[meter as usize] += count;
        if !counts.by_topic.contains_key(topic) {
            counts.by_topic.insert_mut(topic.into(), Default::default());
        }
        counts.by_topic.get_mut(topic).expect("it exists or was just inserted")[meter as usize] += count;
    }

    /// Drops the meters of deleted topics. Their counts stay in the totals.
    pub fn retain_topics(&self, exists: impl Fn(&str) -> bool) {
        let by_topic = self.counts.lock().by_topic.clone();
        for topic in by_topic.keys().filter(|topic| !exists(topic)) {
            self.counts.lock().by_topic.remove_mut(topic);
        }
    }

    /// Starts an activity.
    pub fn begin(self: &Arc<Self>, activity: Activity) -> Active {
        self.loads.lock()[activity as usize].advance().active += 1;
        Active { metrics: Arc::clone(self), activity, began: Instant::now() }
    }

    /// Sets the concurrency at which an activity's idle share is 0.
    pub fn set_limit(&self, activity: Activity, limit: i32) {
        self.loads.lock()[activity as usize].advance().limit = limit.unsigned_abs();
    }

    /// The status of a partition, if this broker leads it.
    pub fn status(&self, partition: &TopicIdPartition) -> Option<Status> {
        self.statuses.lock().get(partition).cloned()
    }

    /// The status of each tiered partition that this broker leads.
    pub fn statuses(&self) -> Vec<(TopicIdPartition, Status)> {
        self.statuses.lock().clone().into_iter().collect()
    }

    /// Replaces or removes a partition's status.
    pub fn set_status(&self, partition: &TopicIdPartition, status: Option<Status>) {
        match status {
            Some(status) => self.statuses.lock().insert(partition.clone(), status),
            None => self.statuses.lock().remove(partition),
        };
    }

    fn collect_counts(&self, out: &mut Exposition) {
        let counts = self.counts.lock().clone();
        for (index, (name, help)) in METERS.into_iter().enumerate() {
            let name = format!("kafka_server_brokertopicmetrics_{name}_total");
            let mut family = out.counter(&name, help);
            family.value(counts.total[index]);
            counts.by_topic.iter().for_each(|(topic, it)| family.sample(&Labels::new("topic", topic), it[index]));
        }
        let quotas = [("copy", Meter::CopyBytes), ("fetch", Meter::FetchBytes)];
        for ((quota, meter), rate) in quotas.into_iter().zip(&mut *self.rates.lock()) {
            let rate = rate.per_second(out, counts.total[meter as usize]);
            out.gauge(&format!("kafka_server_rlm{quota}_byte_rate"), "Bytes per second under the quota.").value(rate);
        }
        for (request, expired) in [("fetch", &self.expired_fetches), ("listoffsets", &self.expired_list_offsets)] {
            let name = format!("kafka_server_delayedremote{request}metrics_expires_total");
            out.counter(&name, "Requests whose remote reads timed out.").value(expired.get());
        }
    }

    fn collect_statuses(&self, out: &mut Exposition) {
        // A deleted topic and its successor must not give two samples with the same labels.
        let by_name = |(id, status): (TopicIdPartition, _)| ((id.topic, id.partition), status);
        let statuses = self.statuses().into_iter().map(by_name).collect::<BTreeMap<_, _>>();
        for (name, help, gauge) in GAUGES {
            let mut sums = BTreeMap::<&str, u64>::new();
            statuses.iter().for_each(|((topic, _), status)| *sums.entry(topic).or_default() += gauge(status));
            let name = format!("kafka_server_brokertopicmetrics_{name}");
            let mut family = out.gauge(&name, help);
            family.value(sums.values().sum::<u64>());
            sums.iter().for_each(|(topic, sum)| family.sample(&Labels::new("topic", topic), sum));
        }
        for ((topic, partition), status) in &statuses {
            let labels = Labels::new("topic", topic).with("partition", partition);
            let name = "kafka_log_remote_remotelogmanager_retentionsizeinpercent";
            out.gauge(name, "Size of both tiers relative to retention.bytes.")
                .sample(&labels, status.retention_percent);
            let name = "kafka_log_remote_remotelogmanager_localretentionsizeinpercent";
            out.gauge(name, "Local size relative to its limit.").sample(&labels, status.local_retention_percent);
        }
        let failing_ms = statuses.values().map(|status| status.failing_ms).max().unwrap_or(0);
        out.gauge(
            "milena_remote_failing_seconds",
            "The longest time for which tiering has failed for a led partition.",
        )
        .value(failing_ms as f64 / 1e3);
    }

    fn collect_loads(&self, out: &mut Exposition) {
        let [tasks, queued, reads, fetches, list_offsets] = &mut *self.loads.lock();
        let idle = tasks.idle_share(out);
        let name = "kafka_log_remote_remotelogmanager_remotelogmanagertasksavgidlepercent";
        out.gauge(name, "Unused share of the concurrent copies, from 0 to 1.").value(idle);
        let idle = reads.idle_share(out);
        let name = "kafka_log_remote_remotestoragethreadpool_remotelogreaderavgidlepercent";
        out.gauge(name, "Unused share of the concurrent remote reads, from 0 to 1.").value(idle);
        let name = "kafka_log_remote_remotestoragethreadpool_remotelogreadertaskqueuesize";
        out.gauge(name, "Remote reads that wait for their turn.").value(queued.active);
        for (operation, load) in [("RemoteFetch", fetches), ("RemoteListOffsets", list_offsets)] {
            collect_purgatory(operation, load.active as usize, load.active as usize, out);
        }
    }

    fn collect_times(&self, out: &mut Exposition) {
        let times = [
            (
                "kafka_log_remote_remotelogmanager_remotelogreaderfetchrateandtimems",
                "Time of a remote read.",
                &self.reads,
            ),
            ("kafka_server_remotelogmanager_remote_fetch_throttle_time", "Delay by the quota.", &self.fetch_throttle),
            ("kafka_server_remotelogmanager_remote_copy_throttle_time", "Delay by the quota.", &self.copy_throttle),
        ];
        for ((name, help, histogram), window) in times.into_iter().zip(&mut *self.windows.lock()) {
            let mut values = Distribution::default();
            values.include(histogram);
            out.summary(name, help, &Labels::default(), &values, window);
        }
    }
}

impl Collector for RemoteMetrics {
    fn collect(&self, out: &mut Exposition) {
        self.collect_counts(out);
        self.collect_statuses(out);
        self.collect_loads(out);
        self.collect_times(out);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// The value of the sample whose name and labels end with `suffix`.
    pub(crate) fn sample(metrics: &RemoteMetrics, suffix: &str) -> Option<f64> {
        let mut out = Exposition::new(Instant::now().into_std());
        metrics.collect(&mut out);
        let text = out.finish();
        let (_, value) =
            text.lines().filter_map(|line| line.split_once(' ')).find(|(name, _)| name.ends_with(suffix))?;
        value.parse().ok()
    }

    #[test]
    fn a_deleted_topic_stays_only_in_the_total() {
        let metrics = RemoteMetrics::default();
        metrics.count("a", Meter::FetchBytes, 1);
        metrics.count("b", Meter::FetchBytes, 2);
        metrics.retain_topics(|topic| topic == "b");
        assert_eq!(sample(&metrics, "remotefetchbytes_total"), Some(3.0));
        assert_eq!(sample(&metrics, "remotefetchbytes_total{topic=\"a\"}"), None);
        assert_eq!(sample(&metrics, "remotefetchbytes_total{topic=\"b\"}"), Some(2.0));
    }

    #[tokio::test(start_paused = true)]
    async fn a_byte_rate_covers_the_recent_scrapes() {
        let metrics = RemoteMetrics::default();
        for (bytes, rate) in [(7, 0.0), (600, 10.0), (0, 0.0)] {
            metrics.count("a", Meter::CopyBytes, bytes);
            tokio::time::sleep(Duration::from_secs(60)).await;
            assert_eq!(sample(&metrics, "rlmcopy_byte_rate"), Some(rate));
            assert_eq!(sample(&metrics, "rlmfetch_byte_rate"), Some(0.0));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_idle_share_counts_work_that_has_not_ended() {
        let metrics = Arc::new(RemoteMetrics::default());
        metrics.set_limit(Activity::Read, 4);
        let _read = metrics.begin(Activity::Read);
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(sample(&metrics, "readeravgidlepercent"), Some(0.75));
    }

    #[test]
    fn deleted_topics_are_found_without_the_lock_that_fetches_take() {
        let metrics = RemoteMetrics::default();
        metrics.count("kept", Meter::FetchBytes, 1);
        metrics.count("deleted", Meter::FetchBytes, 2);

        metrics.retain_topics(|topic| {
            assert!(!metrics.counts.is_locked());
            topic == "kept"
        });

        assert_eq!(sample(&metrics, r#"remotefetchbytes_total{topic="kept"}"#), Some(1.0));
        assert_eq!(sample(&metrics, r#"remotefetchbytes_total{topic="deleted"}"#), None);
    }
}

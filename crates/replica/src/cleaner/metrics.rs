//! The log cleaner's metrics.

use std::time::Duration;

use milena_log::Cleaned;
use milena_metrics::{Collector, Exposition, Labels};

use super::Shared;
use super::manager::LogToClean;

/// The results of the last search for a dirty log, and of the last cleaning.
#[derive(Default)]
pub(super) struct CleanerMetrics {
    /// On the monotonic clock.
    searched_at: Option<Duration>,
    dirty_ratio: f64,
    delay_ms: i64,
    time: Duration,
    map_utilization: f64,
    recopy_ratio: f64,
    /// The bytes that all cleanings have read and written.
    io_bytes: u64,
}

impl CleanerMetrics {
    pub(super) fn on_search(&mut self, now: Duration, chosen: Option<&LogToClean>) {
        self.searched_at = Some(now);
        self.dirty_ratio = chosen.map_or(0.0, |it| it.cleanable.ratio());
        self.delay_ms = chosen.map_or(0, |it| it.cleanable.delay_ms);
    }

    pub(super) fn on_cleaned(&mut self, Cleaned { stats, .. }: &Cleaned) {
        self.time = stats.time;
        self.map_utilization = stats.map_utilization;
        self.recopy_ratio = stats.bytes_written as f64 / stats.bytes_read.max(1) as f64;
        self.io_bytes += stats.map_bytes_read + stats.bytes_read + stats.bytes_written;
    }
}

impl Collector for Shared {
    fn collect(&self, out: &mut Exposition) {
        let Some(uncleanable) = self.manager.uncleanable(&self.replicas, crate::metrics::lock_deadline(out)) else {
            return;
        };

        let name = "kafka_log_logcleanermanager_uncleanable_partitions_count";
        for directory in self.storage.directories() {
            let count = uncleanable.iter().filter(|partition| partition.directory().id == directory.id).count();
            let labels = Labels::new("logDirectory", directory.absolute_path().display());
            out.gauge(name, "Logs that cannot be compacted.").sample(&labels, count);
        }

        let last = self.metrics.lock();
        let Some(searched_at) = last.searched_at else { return };
        let idle_ms = self.storage.env().monotonic().saturating_sub(searched_at).as_millis() as f64;

        let mut gauge = |name: &str, help, value: f64| out.gauge(&format!("kafka_log_{name}"), help).value(value);
        gauge("logcleanermanager_time_since_last_run_ms", "Time since the search for a dirty log.", idle_ms);
        gauge("logcleanermanager_max_dirty_percent", "Dirty part of the log that was due.", 100.0 * last.dirty_ratio);
        gauge("logcleaner_max_compaction_delay_secs", "Time past its deadline.", last.delay_ms.max(0) as f64 / 1e3);
        gauge("logcleaner_max_clean_time_secs", "Duration of the last cleaning.", last.time.as_secs_f64());
        gauge("logcleaner_max_buffer_utilization_percent", "Last use of the key map.", 100.0 * last.map_utilization);
        gauge("logcleaner_cleaner_recopy_percent", "Part that the last cleaning kept.", 100.0 * last.recopy_ratio);
        out.counter("kafka_utils_throttler_cleaner_io_count", "Bytes read and written by compaction.")
            .value(last.io_bytes);
    }
}

//! Counts and logs the records that reach the delivery limit in a group without a dead-letter queue.

use milena_coordinator::share::Discarded;
use milena_metrics::{Collector, Counter, Exposition};
use milena_replica::partition::Partition;

/// The least time between two lines of one share partition.
const LOG_INTERVAL_MS: i64 = 10_000;

/// The discarded records of all groups. Clients choose the groups, so a label for them would have no limit.
#[derive(Default)]
pub(crate) struct DiscardedRecords(pub(super) Counter);

impl Collector for DiscardedRecords {
    fn collect(&self, out: &mut Exposition) {
        let help = "Records that share groups have discarded, and that no dead-letter queue has.";
        out.counter("milena_share_discarded_records_total", help).value(self.0.get());
    }
}

/// The discarded records of one share partition that are not logged yet.
#[derive(Default)]
pub(super) struct DiscardLog {
    pub pending: Discarded,
    /// In ticks.
    next_line_ms: i64,
}

impl DiscardLog {
    /// Logs the pending records, unless the last line is too recent.
    pub(super) fn write_if_due(&mut self, group: &str, partition: &Partition, now_ms: i64) {
        if now_ms >= self.next_line_ms {
            self.next_line_ms = now_ms + LOG_INTERVAL_MS;
            self.write(group, partition);
        }
    }

    /// Logs the pending records, if there are any.
    pub(super) fn write(&mut self, group: &str, partition: &Partition) {
        let Discarded { count, offsets: Some(offsets) } = std::mem::take(&mut self.pending) else { return };
        tracing::warn!(
            ?group,
            %partition,
            count,
            first_offset = offsets.start.0,
            last_offset = offsets.end.0 - 1,
            "records have reached the delivery limit and are archived unprocessed; the share group has no dead-letter queue"
        );
    }
}

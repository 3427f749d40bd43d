//! The steps of the write path as TRACE lines. Their targets belong to the loggers under which Kafka reports the same
//! steps: ReplicaManager (this module), LogSegment and UnifiedLog.

use tokio::time::Instant;

use milena_log::Appended;
use milena_records::Batch;
use tracing::{Level, enabled, trace};

use milena_replica::partition::Partition;
use milena_types::Offset;

const SEGMENT: &str = "milena_broker::write_path::segment";
const LOG: &str = "milena_broker::write_path::log";

/// One append to a partition that is being traced.
pub(super) struct AppendTrace {
    started: Instant,
    thread: String,
}

impl AppendTrace {
    /// Logs the start of an append; `None` when no step is traced.
    #[inline]
    pub(super) fn begin(partition: &Partition, batches: &[&mut [u8]]) -> Option<Self> {
        let is_enabled =
            enabled!(Level::TRACE) || enabled!(target: SEGMENT, Level::TRACE) || enabled!(target: LOG, Level::TRACE);
        is_enabled.then(|| Self::begin_enabled(partition, batches))
    }

    #[cold]
    fn begin_enabled(partition: &Partition, batches: &[&mut [u8]]) -> Self {
        let thread = std::thread::current().name().unwrap_or_default().to_owned();
        let bytes: usize = batches.iter().map(|batch| batch.len()).sum();
        trace!(%thread, %partition, batches = batches.len(), bytes, "appending to the local log");
        Self { started: Instant::now(), thread }
    }

    /// Logs the offsets and file positions of the appended batches.
    #[cold]
    pub(super) fn end(self, partition: &Partition, batches: &[&mut [u8]], appended: &Appended) {
        let thread = self.thread;
        let time_ms = self.started.elapsed().as_secs_f64() * 1e3;

        for (index, bytes) in batches.iter().enumerate() {
            if let Some((_, reason)) = appended.rejected.iter().find(|(rejected, _)| *rejected == index) {
                trace!(target: LOG, %thread, %partition, ?reason, "batch not appended");
            } else if let Ok(batch) = Batch::parse(bytes) {
                written(&thread, partition, &batch);
            }
        }

        let Appended { first_offset, last_offset, .. } = *appended;
        trace!(target: LOG, %thread, %partition, offset = partition.high_watermark().0, "high watermark after the append");
        let time_ms = format_args!("{time_ms:.3}");
        trace!(%thread, %partition, first_offset = first_offset.0, last_offset = last_offset.0, time_ms, "appended to the local log");
    }
}

fn written(thread: &str, partition: &Partition, batch: &Batch<'_>) {
    let first_offset = batch.base_offset();
    let next_offset = batch.next_offset();

    // Retention or a deletion may have removed the batch already.
    let slice = partition.log().read(Offset(first_offset), 0, Offset(next_offset), true);
    if let Ok(Some(slice)) = slice {
        let segment = format_args!("{:020}.log", slice.segment);
        trace!(target: SEGMENT, %thread, %partition, segment, position = slice.position, bytes = batch.size(), "batch written");
    }

    let records = batch.count();
    let leader_epoch = partition.leader_epoch().0;
    trace!(target: LOG, %thread, %partition, first_offset, next_offset, records, leader_epoch, "batch appended");
}

//! Closes idle logs early, in the background, so that the time of a shutdown depends on the active logs only.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use milena_io::background::yield_if_due;
use milena_log::EarlyClose;
use milena_metadata::PartitionId;
use parking_lot::Mutex;

use super::{MAX_SEPARATE_FSYNCS, Storage};
use crate::directory::Directory;
use crate::partition::Partition;

/// The logs that share a sync of the file system. The directory's flushes and a shutdown wait for one such batch.
const BATCH_LOGS: usize = 2000;

/// The idle logs that a shutdown would have to write, by the index of their directory.
#[derive(Default)]
pub(super) struct UnclosedLogs(Mutex<BTreeMap<usize, Unclosed>>);

#[derive(Default)]
struct Unclosed {
    /// By when they are due, in ms since 1970.
    logs: BTreeMap<(i64, PartitionId), Weak<Partition>>,
    /// A batch is queued or running.
    is_closing: bool,
}

impl Unclosed {
    /// The next batch, if more than `few` logs are due.
    fn take(&mut self, now_ms: i64, few: usize) -> Option<Vec<Arc<Partition>>> {
        let due = self.logs.keys().take(BATCH_LOGS).take_while(|(due_ms, _)| *due_ms <= now_ms).count();
        self.is_closing = due > few;
        self.is_closing.then(|| (0..due).filter_map(|_| self.logs.pop_first()?.1.upgrade()).collect())
    }
}

impl Storage {
    /// Call when a partition has become idle.
    pub(crate) fn note_idle(&self, partition: &Arc<Partition>) {
        let Some(due_ms) = partition.observe_log().early_close_due_ms() else { return };
        let mut unclosed = self.unclosed.0.lock();
        unclosed
            .entry(partition.directory().index)
            .or_default()
            .logs
            .insert((due_ms, partition.id()), Arc::downgrade(partition));
    }

    /// Starts to close the idle logs that are due.
    pub(crate) fn close_idle_logs(self: &Arc<Self>) {
        for directory in self.online() {
            let is_closing = self.unclosed.0.lock().entry(directory.index).or_default().is_closing;
            if !is_closing {
                self.queue_early_closes(Arc::clone(directory));
            }
        }
    }

    /// Queues one batch, which queues the next.
    fn queue_early_closes(self: &Arc<Self>, directory: Arc<Directory>) {
        // A shutdown closes a few logs within a moment. The simulator has no more, and would never take this path.
        let few = if self.env.is_simulated() { 0 } else { MAX_SEPARATE_FSYNCS };
        let batch = self.unclosed.0.lock().entry(directory.index).or_default().take(self.env.now_ms(), few);
        let Some(batch) = batch else { return };

        let storage = Arc::clone(self);
        self.flusher.run_in_background(directory.id, move || {
            storage.close_early(&directory, batch);
            storage.queue_early_closes(directory);
        });
    }

    /// A log that is left out is closed by the shutdown, or is listed again when it next becomes idle.
    fn close_early(&self, directory: &Directory, batch: Vec<Arc<Partition>>) {
        let _guard = self.env.fatal().guard("flusher");
        if directory.is_offline() || directory.is_near_floor() || !directory.can_sync_jointly() {
            return;
        }

        let begun =
            batch.into_iter().filter_map(|partition| Some((self.begin_early_close(directory, &partition)?, partition)));
        let closes = Vec::from_iter(begun);
        if closes.is_empty() || !self.sync_jointly(directory, closes.iter().map(|(close, _)| &close.flush)) {
            return;
        }

        for (close, partition) in closes {
            yield_if_due();
            // The partition stays idle. Its recovery point may rise, which only the shutdown's checkpoint needs.
            partition.log_mutex().lock().end_early_close(close);
        }
    }

    fn begin_early_close(&self, directory: &Directory, partition: &Partition) -> Option<EarlyClose> {
        yield_if_due();
        let mut log = partition.idle_log().filter(|_| partition.directory().index == directory.index)?;
        let _call = directory.calls.begin();
        let begun = log.begin_early_close(self.env.now_ms());
        drop(log);

        begun.inspect_err(|error| partition.note_error(error)).ok()?
    }
}

//! What a start does about the page cache of the previous run: it replays the journals before any log is read, and
//! syncs the recovered logs before any is served.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use milena_log::{LogError, Replayed, journal_files, remove_journal, replay};
use parking_lot::Mutex;

use super::{MAX_SEPARATE_FSYNCS, Storage};
use crate::directory::Directory;
use crate::partition::{Partition, sync_jointly};

/// Each attempt reads the whole journal, and thousands of partitions may wait for it.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// The replays that have run out of space, by the index of their directory.
#[derive(Default)]
pub(super) struct UnfinishedReplays(Mutex<ByDirectory>);

type ByDirectory = BTreeMap<usize, Unfinished>;

struct Unfinished {
    /// The journal's files from this number on are those of the present run.
    end: u64,
    /// The names of the partitions.
    waiting: BTreeSet<String>,
    retry_at: Duration,
}

impl Storage {
    /// Replays and removes the journal of the previous run. With the clean-shutdown marker, which Kafka may have
    /// written since, no log needs it.
    pub(super) fn replay_journal(&self, directory: &Directory, is_clean: bool) -> Result<(), LogError> {
        let files = journal_files(&*self.disk, directory.path())?;
        let Some(end) = files.iter().map(|(number, _)| number + 1).max() else { return Ok(()) };
        if is_clean {
            return remove_journal(&*self.disk, directory.path(), end);
        }
        self.replay_below(directory, end, &mut self.unfinished_replays.0.lock())
    }

    fn replay_below(&self, directory: &Directory, end: u64, unfinished: &mut ByDirectory) -> Result<(), LogError> {
        let began = self.env.monotonic();
        let Replayed { logs, bytes, restored_bytes, untagged, damage, waiting } = replay(&directory.files, end)?;

        let path = directory.path().display();
        let ms = self.env.monotonic().saturating_sub(began).as_millis();
        tracing::info!(%path, logs, bytes, restored_bytes, ms, "replayed the journal");
        if !untagged.is_empty() {
            tracing::warn!(
                %path, partitions = ?untagged,
                "the journal has further records of these partitions, but their journal-*.deleted is gone, so those are \
                 not replayed; that is right after a truncation, and otherwise Kafka or a cleanup has removed the file"
            );
        }
        for (file, range) in damage {
            tracing::error!(file = %file.display(), from = range.start, to = range.end, "the journal is damaged; the logs may lack the records in these bytes");
        }

        if waiting.is_empty() {
            unfinished.remove(&directory.index);
        } else {
            let retry_at = self.env.monotonic() + RETRY_INTERVAL;
            unfinished.insert(directory.index, Unfinished { end, waiting, retry_at });
        }
        Ok(())
    }

    /// Call before the log at `path` is opened. Repeats a replay that had no space for it.
    ///
    /// # Errors
    /// One that [is a full disk](LogError::is_disk_full), if the log must go on waiting.
    pub(super) fn finish_replay(&self, directory: &Directory, path: &Path) -> Result<(), LogError> {
        let awaited = |unfinished: &ByDirectory| {
            let Unfinished { end, waiting, retry_at } = unfinished.get(&directory.index)?;
            waiting.contains(path.file_name()?.to_str()?).then_some((*end, *retry_at))
        };

        // The lock is held throughout, because logs are opened in parallel.
        let mut unfinished = self.unfinished_replays.0.lock();
        if let Some((end, retry_at)) = awaited(&unfinished)
            && self.env.monotonic() >= retry_at
        {
            self.replay_below(directory, end, &mut unfinished)?;
        }
        if awaited(&unfinished).is_some() {
            let source = io::ErrorKind::StorageFull.into();
            return Err(LogError::Io { operation: "replaying the journal to", path: path.to_owned(), source });
        }
        Ok(())
    }

    /// Makes the batches durable that recovery has found above the recovery points. Their producers may retry, and
    /// would be acknowledged without an append.
    pub(super) fn sync_recovered(&self, partitions: &[Arc<Partition>], threads: usize) {
        for directory in self.online() {
            let here = partitions.iter().filter(|partition| partition.directory().index == directory.index);
            let mut unsynced = Vec::from_iter(here.filter(|partition| partition.flushes().claim_sync()).cloned());
            if unsynced.len() > MAX_SEPARATE_FSYNCS && directory.can_sync_jointly() {
                unsynced = sync_jointly(directory, unsynced);
            }
            if !unsynced.is_empty() {
                self.map_parallel(&unsynced, threads, |partition| partition.flushes().sync_in_place());
            }
        }
    }
}

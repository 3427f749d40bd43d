//! A log directory: its lock, its metadata files and its partitions.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_io::{Disk, DiskLock, OpenMode};
use milena_types::{BrokerEpoch, Offset};
use parking_lot::Mutex;

use crate::epochs::EpochCache;
use crate::error::{IoContext, LogError, Result};
use crate::log::{Log, remove_partition_dir};
use crate::names::{DirKind, EPOCHS, PartitionDirName};
use crate::properties::MetaProperties;
use crate::text::{Replacement, bad, format_checkpoint, parse_checkpoint, read_file, read_text, replace_file};

const LOCK: &str = ".lock";
const META_PROPERTIES: &str = "meta.properties";
const CLEAN_MARKER: &str = ".kafka_cleanshutdown";
const REMOTE_INDEX_CACHE: &str = "remote-log-index-cache";
pub(crate) const METADATA_PARTITION: &str = "__cluster_metadata-0";
/// Fewer logs are closed within a moment.
const MIN_LOGS_PER_THREAD: usize = 256;

/// The offset checkpoints of a log directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Checkpoint {
    /// `recovery-point-offset-checkpoint`: where recovery starts after an unclean shutdown. Lists every log.
    RecoveryPoint,
    /// `log-start-offset-checkpoint`: only logs that start above their first segment's base offset.
    LogStart,
    /// `replication-offset-checkpoint`: high watermarks.
    HighWatermark,
    /// `cleaner-offset-checkpoint`: first offset not yet compacted.
    Cleaner,
}

impl Checkpoint {
    /// All four, in the order of their declaration.
    pub const ALL: [Checkpoint; 4] =
        [Checkpoint::RecoveryPoint, Checkpoint::LogStart, Checkpoint::HighWatermark, Checkpoint::Cleaner];

    /// Name of the file.
    pub fn file_name(self) -> &'static str {
        match self {
            Checkpoint::RecoveryPoint => "recovery-point-offset-checkpoint",
            Checkpoint::LogStart => "log-start-offset-checkpoint",
            Checkpoint::HighWatermark => "replication-offset-checkpoint",
            Checkpoint::Cleaner => "cleaner-offset-checkpoint",
        }
    }
}

/// Offsets by partition: the content of a checkpoint.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CheckpointOffsets(BTreeMap<String, BTreeMap<i32, Offset>>);

impl CheckpointOffsets {
    /// The offset of a partition.
    pub fn get(&self, topic: &str, partition: i32) -> Option<Offset> {
        self.0.get(topic)?.get(&partition).copied()
    }

    /// The number of offsets.
    pub fn count(&self) -> usize {
        self.0.values().map(BTreeMap::len).sum()
    }

    /// Sets the offset of a partition, and returns the earlier one.
    pub fn insert(&mut self, topic: &str, partition: i32, offset: Offset) -> Option<Offset> {
        match self.0.get_mut(topic) {
            Some(partitions) => partitions.insert(partition, offset),
            None => self.0.entry(topic.to_owned()).or_default().insert(partition, offset),
        }
    }

    /// Removes the offset of a partition, and returns it.
    pub fn remove(&mut self, topic: &str, partition: i32) -> Option<Offset> {
        let partitions = self.0.get_mut(topic)?;
        let removed = partitions.remove(&partition);
        if partitions.is_empty() {
            self.0.remove(topic);
        }
        removed
    }

    /// Topic, partition and offset, sorted.
    pub fn iter(&self) -> impl Iterator<Item = (&str, i32, Offset)> {
        self.0.iter().flat_map(|(topic, partitions)| {
            partitions.iter().map(move |(partition, offset)| (topic.as_str(), *partition, *offset))
        })
    }

    fn parse(path: &Path, text: &str) -> Result<CheckpointOffsets> {
        let entries = parse_checkpoint(path, text, |fields| {
            let &[topic, partition, offset] = fields else { return None };
            Some((topic.to_owned(), partition.parse().ok()?, offset.parse().ok()?))
        })?;
        let mut offsets = CheckpointOffsets::default();
        for (topic, partition, offset) in entries {
            offsets.insert(&topic, partition, offset);
        }
        Ok(offsets)
    }

    fn format(&self) -> String {
        let line = |(topic, partition, offset)| std::fmt::from_fn(move |f| write!(f, "{topic} {partition} {offset}"));
        format_checkpoint(self.count(), self.iter().map(line))
    }
}

/// The content of a clean-shutdown marker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CleanMarker {
    /// Epoch of the broker that shut down, if the file has one.
    pub broker_epoch: Option<BrokerEpoch>,
}

/// A partition's directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionDir {
    /// The parsed directory name.
    pub name: PartitionDirName,
    /// The directory's path.
    pub path: PathBuf,
}

/// A log directory that this process has locked.
///
/// I/O order over a broker's run:
/// 1. *lock*.
/// 2. *unmark* ([`take_clean_marker`](Self::take_clean_marker)), durably and before any log is opened, so that a later
///    crash is detected.
/// 3. The logs are opened, and checkpoints are replaced periodically.
/// 4. At shutdown every log is closed, then the checkpoints are written.
/// 5. *mark* ([`write_clean_marker`](Self::write_clean_marker)), only if all earlier steps succeeded.
/// 6. *unlock*.
#[derive(Debug)]
pub struct LogDirectory {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    lock: Mutex<Option<Box<dyn DiskLock>>>,
}

impl LogDirectory {
    /// Creates the directory if it is missing and locks it. The lock also excludes Kafka.
    ///
    /// # Errors
    /// [`LogError::Locked`] if another process holds the lock.
    pub fn open(disk: Arc<dyn Disk>, path: &Path) -> Result<LogDirectory> {
        disk.create_dir_all(path).context("creating", path)?;
        let lock_file = path.join(LOCK);
        match disk.lock(&lock_file).context("locking", &lock_file)? {
            Some(lock) => Ok(LogDirectory { disk, path: path.to_owned(), lock: Mutex::new(Some(lock)) }),
            None => Err(LogError::Locked { dir: path.to_owned() }),
        }
    }

    /// Opens without a lock, for tools that only read or that run where no broker can.
    pub fn unlocked(disk: Arc<dyn Disk>, path: &Path) -> LogDirectory {
        LogDirectory { disk, path: path.to_owned(), lock: Mutex::new(None) }
    }

    /// The directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The disk that holds the directory.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// `meta.properties`; `None` in a directory that was never formatted.
    ///
    /// # Errors
    /// [`LogError::BadFile`], [`LogError::Io`].
    pub fn meta_properties(&self) -> Result<Option<MetaProperties>> {
        let path = self.path.join(META_PROPERTIES);
        read_file(&*self.disk, &path)?.map(|bytes| MetaProperties::parse(&path, &bytes)).transpose()
    }

    /// Replaces `meta.properties`; `now_ms` goes into its comment, ms since 1970.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn write_meta_properties(&self, meta: &MetaProperties, now_ms: i64) -> Result<()> {
        replace_file(&*self.disk, &self.path.join(META_PROPERTIES), meta.format(now_ms).as_bytes())
    }

    /// Reads the clean-shutdown marker and durably removes it. `None` means that the last shutdown was unclean.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn take_clean_marker(&self) -> Result<Option<CleanMarker>> {
        let path = self.path.join(CLEAN_MARKER);
        let Some(bytes) = read_file(&*self.disk, &path)? else { return Ok(None) };
        self.disk.remove_file(&path).context("removing", &path)?;
        self.disk.sync_dir(&self.path).context("syncing", &self.path)?;
        Ok(Some(CleanMarker { broker_epoch: broker_epoch(&bytes).and_then(BrokerEpoch::from_wire) }))
    }

    /// Writes the clean-shutdown marker. Every log must be closed and every checkpoint written before.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn write_clean_marker(&self, broker_epoch: Option<BrokerEpoch>) -> Result<()> {
        let broker_epoch = BrokerEpoch::to_wire(broker_epoch);
        let content = format!("{{\"version\":0,\"brokerEpoch\":{broker_epoch}}}");
        replace_file(&*self.disk, &self.path.join(CLEAN_MARKER), content.as_bytes())
    }

    /// Reads a checkpoint. A missing file is an empty checkpoint.
    ///
    /// # Errors
    /// [`LogError::BadFile`], [`LogError::Io`]. At startup, Kafka continues with an empty checkpoint.
    pub fn read_checkpoint(&self, checkpoint: Checkpoint) -> Result<CheckpointOffsets> {
        let path = self.path.join(checkpoint.file_name());
        let Some(text) = read_text(&*self.disk, &path)? else { return Ok(CheckpointOffsets::default()) };
        CheckpointOffsets::parse(&path, &text)
    }

    /// The offsets that [`write_checkpoint`](Self::write_checkpoint) has last written. Kafka and earlier releases may
    /// have changed the checkpoint since. `None` if the copy is missing or unreadable.
    pub fn read_checkpoint_copy(&self, checkpoint: Checkpoint) -> Option<CheckpointOffsets> {
        let path = self.copy_path(checkpoint);
        CheckpointOffsets::parse(&path, &read_text(&*self.disk, &path).ok()??).ok()
    }

    fn copy_path(&self, checkpoint: Checkpoint) -> PathBuf {
        self.path.join(checkpoint.file_name()).with_extension("copy")
    }

    /// Where the checkpointed leader epochs of a partition begin; `None` if none can be read.
    pub fn first_epoch_offset(&self, topic: &str, partition: i32) -> Option<Offset> {
        let path = self.path.join(PartitionDirName::format(topic, partition, DirKind::Current, 0)).join(EPOCHS);
        let epochs = EpochCache::parse(&path, &read_text(&*self.disk, &path).ok()??).ok()?;
        epochs.entries().first().map(|entry| entry.start_offset)
    }

    /// Replaces a checkpoint and its copy. Kafka's format has no place for a checksum.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn write_checkpoint(&self, checkpoint: Checkpoint, offsets: &CheckpointOffsets) -> Result<()> {
        let disk = &*self.disk;
        let content = offsets.format().into_bytes();

        // The fsync of the directory below covers both renames.
        let copy = Replacement::write(disk, &self.copy_path(checkpoint), &content)?;
        copy.sync(disk)?;
        copy.rename(disk)?;

        replace_file(disk, &self.path.join(checkpoint.file_name()), &content)
    }

    /// Writes, fsyncs and removes the temporary file of a checkpoint, to find out whether the disk still works.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn probe_checkpoint(&self, checkpoint: Checkpoint) -> Result<()> {
        let disk = &*self.disk;
        let probe = Replacement::write(disk, &self.path.join(checkpoint.file_name()), b"0\n")?;
        probe.sync(disk)?;
        probe.discard(disk)
    }

    /// Creates missing checkpoints as empty files, as Kafka does at startup, and the copies of empty ones.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn create_checkpoints(&self, which: &[Checkpoint]) -> Result<()> {
        for checkpoint in which {
            let path = self.path.join(checkpoint.file_name());
            let len = self.disk.open(&path, OpenMode::Create).and_then(|file| file.len()).context("creating", &path)?;
            if len == 0 {
                let copy = self.copy_path(*checkpoint);
                self.disk.open(&copy, OpenMode::Create).context("creating", &copy)?;
            }
        }
        Ok(())
    }

    /// The partition directories, sorted by name. Excludes the metadata log, which the broker does not own.
    ///
    /// # Errors
    /// [`LogError::BadFile`] for a directory without a valid partition name. Kafka would also refuse to start.
    pub fn partitions(&self) -> Result<Vec<PartitionDir>> {
        let mut found = Vec::new();
        for entry in self.disk.list(&self.path).context("listing", &self.path)? {
            if !entry.is_dir || entry.name == REMOTE_INDEX_CACHE || entry.name == METADATA_PARTITION {
                continue;
            }

            let path = self.path.join(&entry.name);
            let Some(name) = PartitionDirName::parse(&entry.name) else {
                return Err(bad(
                    &path,
                    "is not named topic-partition; a log directory must contain only partition directories",
                ));
            };
            found.push(PartitionDir { name, path });
        }
        Ok(found)
    }

    /// Closes these logs of this directory as [`Log::close`] does, with two file system syncs instead of several fsyncs
    /// per log. A log that those syncs would not cover fsyncs its own files. If one log fails, the others are still
    /// closed.
    ///
    /// # Errors
    /// The first failure. The caller must then not write the clean-shutdown marker.
    pub fn close_logs(&self, logs: &mut [&mut Log], threads: usize) -> Result<()> {
        let begun = map_on_threads(logs, threads, |log| {
            if log.syncs_with(&self.path) { log.begin_close() } else { log.close().map(|()| None) }
        });

        let mut result = Ok(());
        let mut closing = Vec::new();
        for (begun, log) in begun.into_iter().zip(logs) {
            match begun {
                Ok(Some(begun)) => closing.push((log, begun)),
                // The log is closed already.
                Ok(None) => {}
                Err(error) => result = result.and(Err(error)),
            }
        }
        if closing.is_empty() {
            return result;
        }

        // The first sync covers the data and the temporary files, which must be durable before they are renamed. The
        // second covers the renames.
        let synced = self.sync_file_system();
        let renamed = match &synced {
            Ok(()) => map_on_threads(&mut closing, threads, |(log, begun)| log.rename_closing(begun)),
            Err(_) => Vec::new(),
        };
        let synced = synced.and_then(|()| self.sync_file_system());
        if let Err(error) = synced {
            for (log, _) in &closing {
                log.poison();
            }
            return result.and(Err(error));
        }

        for ((log, _), renamed) in closing.into_iter().zip(renamed) {
            result = result.and(log.end_close(renamed));
        }
        result
    }

    /// Removes the directory of a deleted partition, see `remove_partition_dir`.
    ///
    /// # Errors
    /// Any I/O error.
    pub fn remove_partition(&self, dir: &Path) -> std::io::Result<()> {
        remove_partition_dir(&*self.disk, dir)
    }

    /// Syncs the directory's whole file system. Uses the lock file's descriptor, which reports every writeback error
    /// since startup. An fsync of a log whose pages were lost earlier would succeed.
    ///
    /// # Errors
    /// [`LogError::Io`]. Each failure is reported once.
    pub fn sync_file_system(&self) -> Result<()> {
        let synced = match &*self.lock.lock() {
            Some(lock) => lock.sync_file_system(),
            None => self.disk.sync_file_system(&self.path),
        };
        synced.context("syncing", &self.path)
    }

    /// Releases the lock and removes its file, as in a clean shutdown. Dropping releases the lock but leaves the file.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn unlock(&self) -> Result<()> {
        let Some(lock) = self.lock.lock().take() else { return Ok(()) };
        lock.release().context("unlocking", &self.path)
    }
}

/// Divides the logs among up to `threads` threads. The results are in the order of the logs.
fn map_on_threads<L: Send, T: Send>(logs: &mut [L], threads: usize, work: impl Fn(&mut L) -> T + Sync) -> Vec<T> {
    let share = logs.len().div_ceil(threads).max(MIN_LOGS_PER_THREAD);
    let run = |logs: &mut [L]| Vec::from_iter(logs.iter_mut().map(&work));
    if logs.len() <= share {
        return run(logs);
    }

    let mut results = Vec::from_iter(logs.chunks(share).map(|_| Vec::new()));
    let helpers = results.len() - 1;
    let queue = Mutex::new(logs.chunks_mut(share).zip(&mut results));
    let drain = || {
        loop {
            // A `while let` would hold the lock during the work.
            let Some((logs, results)) = queue.lock().next() else { break };
            *results = run(logs);
        }
    };

    std::thread::scope(|scope| {
        for _ in 0..helpers {
            // If a thread cannot be started, the others take its share.
            _ = std::thread::Builder::new().spawn_scoped(scope, drain);
        }
        drain();
    });
    results.into_iter().flatten().collect()
}

/// The number after `"brokerEpoch":` in the marker's JSON.
fn broker_epoch(bytes: &[u8]) -> Option<i64> {
    let text = std::str::from_utf8(bytes).ok()?;
    let rest = text.split_once("\"brokerEpoch\"")?.1.trim_start().strip_prefix(':')?.trim_start();
    let end = rest.find(|char: char| char != '-' && !char.is_ascii_digit()).unwrap_or(rest.len());
    rest[..end].parse().ok()
}

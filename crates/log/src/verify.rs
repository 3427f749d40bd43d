//! Read-only verification of a log directory: finds data that a broker would fail to read or would misread. Also works
//! while a broker is appending to the files. This module checks a partition, `segment` a segment, `cursor` an index,
//! and `directory` a log directory with its checkpoints.

mod cursor;
mod directory;
mod segment;

use std::collections::HashSet;
use std::ops::AddAssign;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_io::Disk;
use milena_types::Offset;

pub use directory::{verify_directory, verify_snapshot};

use crate::compacted::CompactionRecord;
use crate::directory::{Checkpoint, LogDirectory};
use crate::epochs::EpochCache;
use crate::error::{IoContext, LogError, Result};
use crate::names::{
    CLEANED, DELETED, EPOCHS, LOG, PartitionDirName, PartitionFiles, RESUME_POINT, SNAPSHOT, SWAP, offset_before,
    segment_offset,
};
use crate::partition_metadata::read_topic_id;
use crate::producers::snapshot;
use crate::resume::ResumePoint;
use crate::text::{read_file, read_text};

/// The state of the broker that owns the directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BrokerCondition {
    /// Running: file ends may be torn, and counts may be stale.
    Running,
    /// Shut down cleanly: all files must be consistent.
    Stopped,
    /// The process or machine crashed: the next startup recovers the last segment of each log.
    Crashed,
}

/// A problem or notice found by verification.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    /// The affected file or directory.
    pub path: PathBuf,
    /// Byte position in the file, if known.
    pub position: Option<u64>,
    /// True for a problem. False for a notice, which implies no data loss.
    pub is_problem: bool,
    /// The description.
    pub description: String,
}

/// Receives findings and progress.
pub trait VerifyReport {
    /// Reports a finding.
    fn found(&mut self, finding: Finding);
    /// Another `bytes` of `.log` files have been read.
    fn progress(&mut self, bytes: u64);
}

/// Counts of the data verified.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Verified {
    /// Partitions.
    pub partitions: u64,
    /// Segments.
    pub segments: u64,
    /// Batches.
    pub batches: u64,
    /// Bytes of batches.
    pub bytes: u64,
}

impl AddAssign for Verified {
    fn add_assign(&mut self, other: Self) {
        self.partitions += other.partitions;
        self.segments += other.segments;
        self.batches += other.batches;
        self.bytes += other.bytes;
    }
}

/// Bytes of the `.log` files in a partition's directory, which [`verify_partition`] will read.
///
/// # Errors
/// [`LogError::Io`].
pub fn log_bytes(disk: &dyn Disk, dir: &Path) -> Result<u64> {
    let mut bytes = 0;
    for entry in disk.list(dir).context("listing", dir)? {
        if segment_offset(&entry.name, LOG).is_some() {
            let path = dir.join(&entry.name);
            bytes += disk.metadata(&path).context("checking", &path)?.map_or(0, |found| found.len);
        }
    }
    Ok(bytes)
}

/// Checks a partition: batches and their checksums, offsets, indexes, aborted transactions, epochs, producer
/// snapshots, the topic's id.
///
/// With `only` it checks just the segment with this base offset. Returns what was read, and the log end offset.
///
/// # Errors
/// [`LogError::Io`] when the directory can't be listed. Files that can't be read are findings.
pub fn verify_partition(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    condition: BrokerCondition,
    only: Option<Offset>,
    report: &mut dyn VerifyReport,
) -> Result<(Verified, Offset)> {
    let files = PartitionFiles { disk: Arc::clone(disk), dir: dir.to_owned() };
    let entries = disk.list(dir).context("listing", dir)?;
    let compacted = CompactionRecord::read(&files, &entries).ok().flatten().unwrap_or_default().compacted;
    let names: Vec<String> = entries.into_iter().map(|entry| entry.name).collect();
    let mut bases: Vec<Offset> = names.iter().filter_map(|name| segment_offset(name, LOG)).collect();
    bases.sort_unstable();

    let in_transaction = HashSet::new();
    let resume_offset = ResumePoint::read(&files).map(|point| point.boundary.next_offset);
    let mut partition =
        Partition { files: &files, condition, report, names: &names, epochs: None, resume_offset, in_transaction };

    if resume_offset.is_none() && names.iter().any(|name| name == RESUME_POINT) {
        partition.notice(&dir.join(RESUME_POINT), "is damaged; a recovery scans the whole segment".to_owned());
    }
    partition.epochs = partition.read_epochs();
    partition.small_files(&bases, only);

    let mut verified = Verified { partitions: 1, ..Verified::default() };
    let mut end = bases.first().copied().unwrap_or(Offset::ZERO);
    for (at, &base) in bases.iter().enumerate() {
        if only.is_some_and(|only| only != base) {
            continue;
        }

        // Overlaps and gaps show only if the previous segment was read too.
        if only.is_none() && base < end {
            let path = files.segment_file(base, LOG);
            let description = format!("begins at offset {base}, where the segment before ends at {end}");
            partition.problem(&path, Some(0), description);
        }
        if only.is_none() && base > end.max(compacted.rewritten_to) {
            partition.gap(end, base);
        }

        let is_last = at + 1 == bases.len();
        let checked = partition.segment(base, bases.get(at + 1).copied(), is_last);
        end = checked.next_offset.max(end);
        verified += checked.verified;
    }
    Ok((verified, end))
}

/// The state of one partition's verification.
struct Partition<'v> {
    files: &'v PartitionFiles,
    condition: BrokerCondition,
    report: &'v mut dyn VerifyReport,
    names: &'v [String],
    /// `None` if the checkpoint is missing or unparsable.
    epochs: Option<EpochCache>,
    /// The first offset after the resume point, if there is an intact one.
    resume_offset: Option<Offset>,
    /// Producers with transactional records scanned but no marker yet.
    in_transaction: HashSet<i64>,
}

impl Partition<'_> {
    fn found(&mut self, path: &Path, position: Option<u64>, is_problem: bool, description: String) {
        self.report.found(Finding { path: path.to_owned(), position, is_problem, description });
    }

    fn problem(&mut self, path: &Path, position: Option<u64>, description: String) {
        self.found(path, position, true, description);
    }

    /// Reports a finding about a whole file that is no problem.
    fn notice(&mut self, path: &Path, description: String) {
        self.found(path, None, false, description);
    }

    /// The partition's entry in the cleaner's checkpoint, if that can be read.
    fn cleaned_to(&self) -> Option<Offset> {
        let name = PartitionDirName::parse(self.files.dir.file_name()?.to_str()?)?;
        let directory = LogDirectory::unlocked(Arc::clone(&self.files.disk), self.files.dir.parent()?);
        directory.read_checkpoint(Checkpoint::Cleaner).ok()?.get(&name.topic, name.partition)
    }

    /// Reports an offset gap between segments. Compaction leaves such gaps, and the cleaner checkpoint may not account
    /// for all of them.
    fn gap(&mut self, from: Offset, to: Offset) {
        if self.cleaned_to().is_none_or(|cleaned_to| from >= cleaned_to) {
            let description =
                format!("the offsets {from} to {} before it are lost, unless the log was compacted", to - 1);
            self.notice(&self.files.segment_file(to, LOG), description);
        }
    }

    /// Reports an unreadable or invalid file. A file that vanishes under a running broker was deleted by it and is only
    /// a notice.
    fn failed(&mut self, path: &Path, error: &LogError) {
        let deleted = error.is_not_found() && self.condition == BrokerCondition::Running;
        let (position, description) = match error {
            LogError::BadFile { reason, .. } => (None, reason.clone()),
            LogError::Corrupt { position, reason, .. } => (Some(*position), reason.clone()),
            LogError::Io { operation, source, .. } => (None, format!("{operation}: {source}")),
            other => (None, other.to_string()),
        };
        self.found(path, position, !deleted, description);
    }

    fn read_epochs(&mut self) -> Option<EpochCache> {
        let path = self.files.dir.join(EPOCHS);
        let epochs = read_text(&*self.files.disk, &path)
            .and_then(|text| text.map(|text| EpochCache::parse(&path, &text)).transpose());
        match epochs {
            Ok(epochs) => epochs,
            Err(error) => {
                self.failed(&path, &error);
                None
            }
        }
    }

    /// Checks the files that are not part of a segment.
    fn small_files(&mut self, bases: &[Offset], only: Option<Offset>) {
        if only.is_none()
            && let Err(error) = read_topic_id(&*self.files.disk, &self.files.dir)
        {
            self.failed(&self.files.dir.join("partition.metadata"), &error);
        }

        for name in self.names {
            let path = self.files.dir.join(name);
            if let Some(offset) = segment_offset(name, SNAPSHOT) {
                if only.is_none_or(|only| only == offset) {
                    self.snapshot(&path);
                }
            } else if let Some(offset) = offset_before(name, "") {
                if !bases.contains(&offset) && only.is_none() {
                    self.notice(&path, "belongs to no segment".to_owned());
                }
            } else if only.is_none() {
                self.leftover(&path, name);
            }
        }
    }

    fn leftover(&mut self, path: &Path, name: &str) {
        let description = if offset_before(name, DELETED).is_some() {
            "is pending deletion"
        } else if offset_before(name, CLEANED).is_some() {
            "is left from an unfinished compaction; the next startup removes it"
        } else if offset_before(name, SWAP).is_some() {
            "is the result of a compaction; the next startup swaps it in"
        } else if name.ends_with(".tmp") {
            "is a temporary file; the next write replaces it"
        } else {
            return;
        };
        self.notice(path, description.to_owned());
    }

    /// Checks a producer snapshot. The next startup skips one that a crash has torn.
    fn snapshot(&mut self, path: &Path) {
        match read_file(&*self.files.disk, path) {
            Err(error) => self.failed(path, &error),
            Ok(Some(bytes)) if snapshot::parse(&bytes).is_none() => {
                let is_problem = self.condition == BrokerCondition::Stopped;
                let description = "is not a valid producer snapshot; the next startup skips it";
                self.found(path, None, is_problem, description.to_owned());
            }
            Ok(_) => {}
        }
    }
}

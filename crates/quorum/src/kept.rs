//! The `*.cut` files that keep what follows damage. Their intact batches return to the log once it reaches them.

use std::ops::Range;
use std::path::{Path, PathBuf};

use milena_io::{Disk, File, FileExt, OpenMode};
use milena_raft::OffsetAndEpoch;
use milena_records::batches;
use milena_types::{LeaderEpoch, Offset};

use crate::batches::{MAX_BATCH_BYTES, begins_epoch, continues, end_of};
use crate::error::{IoContext, QuorumError};
use crate::integrity::{ValidRange, for_each_intact, segments, window};

/// Limit on the runs in memory.
const MAX_RUNS: usize = 10_000;
/// Precedes the number in the name of a file whose batches never return.
const ROLLBACK: &str = "rollback-";

/// Consecutive intact batches of one file, few enough to be read at once.
struct Run {
    path: PathBuf,
    bytes: Range<u64>,
    /// The end of the batch before them, if that is known.
    previous: Option<OffsetAndEpoch>,
    start: Offset,
    end: OffsetAndEpoch,
}

#[derive(Default)]
pub(crate) struct KeptRecords {
    runs: Vec<Run>,
}

impl KeptRecords {
    /// Finds the kept batches from `offset` on.
    pub(crate) fn find(disk: &dyn Disk, dir: &Path, offset: Offset) -> Result<Self, QuorumError> {
        let mut runs: Vec<Run> = Vec::new();
        let mut last = None;
        for path in restorable_files(disk, dir)? {
            let mut intact_to = 0;
            for_each_intact(disk, &path, 0, |position, batch| {
                let end = end_of(batch);
                let previous = last.replace(end).filter(|last| continues(*last, batch));
                let bytes = position..position + batch.size() as u64;
                let skipped = std::mem::replace(&mut intact_to, bytes.end)..position;
                let start = Offset(batch.base_offset());
                let previous = previous
                    .or_else(|| Some(OffsetAndEpoch { end_offset: start, epoch: stated_epoch(disk, &path, skipped)? }));
                let is_adjacent = |run: &&mut Run| Some(run.end) == previous && run.bytes.end == position;
                let run = runs.last_mut().filter(is_adjacent).filter(|run| run.path == path);
                if let Some(run) = run.filter(|run| position - run.bytes.start < MAX_BATCH_BYTES as u64) {
                    run.bytes.end = bytes.end;
                    run.end = end;
                } else if end.end_offset > offset && runs.len() < MAX_RUNS {
                    runs.push(Run { path: path.clone(), bytes, previous, start, end });
                }
            })?;
        }
        // A file of an earlier accident may end with records that were never committed.
        runs.sort_by_key(|run| std::cmp::Reverse(run.end.rank()));
        Ok(Self { runs })
    }

    pub(crate) fn reach_beyond(&self, offset: Offset) -> bool {
        self.runs.iter().any(|run| run.end.end_offset > offset)
    }

    /// Batches that continue a log that ends at `end`; empty if there are none.
    pub(crate) fn read_after(&self, disk: &dyn Disk, end: OffsetAndEpoch) -> Result<Vec<u8>, QuorumError> {
        for run in self.runs.iter().filter(|run| (run.start..run.end.end_offset).contains(&end.end_offset)) {
            let mut bytes = vec![0; (run.bytes.end - run.bytes.start) as usize];
            let file = disk.open(&run.path, OpenMode::Read).context("cannot open", &run.path)?;
            file.read_exact_at(&mut bytes, run.bytes.start).context("cannot read", &run.path)?;
            let mut previous = run.previous;
            let mut position = 0;
            for batch in batches(&bytes).map_while(Result::ok) {
                // An epoch and an offset identify the whole log before them, but any epoch can precede a new one.
                if continues(end, &batch) && (previous == Some(end) || !begins_epoch(&batch)) {
                    return Ok(bytes[position..].to_vec());
                }
                previous = Some(end_of(&batch));
                position += batch.size();
            }
        }
        Ok(Vec::new())
    }
}

fn restorable_files(disk: &dyn Disk, dir: &Path) -> Result<Vec<PathBuf>, QuorumError> {
    let names = disk.list(dir).context("cannot list", dir)?.into_iter().map(|entry| entry.name);
    let names = names.filter(|name| name.contains(".log.") && name.ends_with(".cut") && !name.contains(ROLLBACK));
    Ok(names.map(|name| dir.join(name)).collect())
}

/// Keeps all kept batches out of the log for good. After a rollback, their epochs and offsets may be issued again.
pub(crate) fn abandon(disk: &dyn Disk, dir: &Path) -> Result<(), QuorumError> {
    for path in restorable_files(disk, dir)? {
        let renamed = unused_name(disk, &path.with_extension("").with_extension(""), ROLLBACK)?;
        disk.rename(&path, &renamed).context("cannot rename", &path)?;
        tracing::warn!("keeping {} as {}", path.display(), renamed.display());
    }
    disk.sync_dir(dir).context("cannot fsync", dir)
}

/// The epoch in the header of a damaged batch, if that batch fills the `range` of the file.
fn stated_epoch(disk: &dyn Disk, path: &Path, range: Range<u64>) -> Option<LeaderEpoch> {
    let len = usize::try_from(range.end - range.start).ok()?;
    let mut bytes = vec![0; len.min(MAX_BATCH_BYTES)];
    disk.open(path, OpenMode::Read).ok()?.read_exact_at(&mut bytes, range.start).ok()?;
    let batch = batches(&bytes).next()?.ok()?;
    (batch.size() == len).then(|| end_of(&batch).epoch)
}

/// Moves everything from the corruption of a checked log on into `*.cut` files. The log must be opened afterwards.
pub(crate) fn cut(disk: &dyn Disk, dir: &Path, range: &ValidRange) -> Result<(), QuorumError> {
    let Some(QuorumError::Corrupt { path, position, .. }) = &range.corruption else { return Ok(()) };
    for (base_offset, segment) in segments(disk, dir)?.iter().rev().take_while(|(_, segment)| segment >= path) {
        if segment > path || (*position == 0 && *base_offset != range.end) {
            set_aside(disk, segment)?;
            continue;
        }
        let kept = unused_name(disk, path, "")?;
        let file = disk.open(path, OpenMode::Write).context("cannot open", path)?;
        // On a full disk, each start would otherwise leave another partial copy.
        copy_tail(disk, &*file, *position, &kept).inspect_err(|_| _ = disk.remove_file(&kept))?;
        disk.sync_dir(dir).context("cannot fsync", dir)?;
        file.truncate(*position).and_then(|()| file.sync_data()).context("cannot truncate", path)?;
        tracing::warn!("the metadata from offset {} on is kept in {}", range.end, kept.display());
    }
    disk.sync_dir(dir).context("cannot fsync", dir)
}

fn copy_tail(disk: &dyn Disk, file: &dyn File, from: u64, to: &Path) -> Result<(), QuorumError> {
    let copy = disk.open(to, OpenMode::CreateNew).context("cannot create", to)?;
    let mut len = 0;
    loop {
        let bytes = window(file, from + len, to)?;
        if bytes.is_empty() {
            return copy.sync_data().context("cannot fsync", to);
        }
        copy.write_at(&bytes, len).context("cannot write", to)?;
        len += bytes.len() as u64;
    }
}

/// Renames a segment or snapshot to a `*.cut` file.
pub(crate) fn set_aside(disk: &dyn Disk, path: &Path) -> Result<(), QuorumError> {
    let kept = unused_name(disk, path, "")?;
    tracing::warn!("keeping {} as {}", path.display(), kept.display());
    disk.rename(path, &kept).context("cannot rename", path)
}

fn unused_name(disk: &dyn Disk, path: &Path, prefix: &str) -> Result<PathBuf, QuorumError> {
    let mut number = 1;
    loop {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".{prefix}{number}.cut"));
        if disk.metadata(name.as_ref()).context("cannot stat", path)?.is_none() {
            return Ok(name.into());
        }
        number += 1;
    }
}

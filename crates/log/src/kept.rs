//! Quarantines possibly valid records that recovery truncates. These *kept* records go into `.cut` files in the
//! partition's directory, which both Kafka and Milena ignore.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use milena_io::{Disk, File, FileExt, OpenMode};
use milena_types::Offset;

use crate::error::{IoContext, Result};
use crate::names::{CLEANED, LOG, PartitionFiles, segment_name};
use crate::scan::has_valid_batch_after;
use crate::segment::Segment;

const CUT: &str = ".cut";
/// Bytes copied at once.
const CHUNK: u64 = 1 << 20;

/// The size of the `.cut` files in a partition's directory.
///
/// # Errors
/// [`LogError::Io`](crate::LogError::Io).
pub fn kept_bytes(disk: &dyn Disk, dir: &Path) -> Result<u64> {
    kept_names(disk, dir)?.iter().map(|name| file_len(disk, &dir.join(name))).sum()
}

/// Removes a partition's files, except for the `.cut` files and the one with their topic's id.
///
/// # Errors
/// Any I/O error.
pub fn remove_all_but_kept(disk: &dyn Disk, dir: &Path) -> std::io::Result<()> {
    for entry in disk.list(dir)? {
        if !entry.is_dir && !entry.name.ends_with(CUT) && entry.name != "partition.metadata" {
            disk.remove_file(&dir.join(&entry.name))?;
        }
    }
    Ok(())
}

fn kept_names(disk: &dyn Disk, dir: &Path) -> Result<Vec<String>> {
    let entries = disk.list(dir).context("listing", dir)?;
    Ok(entries.into_iter().map(|entry| entry.name).filter(|name| name.ends_with(CUT)).collect())
}

/// The first offset of each `.cut` file in a partition's directory.
///
/// # Errors
/// [`LogError::Io`](crate::LogError::Io).
pub fn kept_offsets(disk: &dyn Disk, dir: &Path) -> Result<Vec<Offset>> {
    Ok(kept_names(disk, dir)?.iter().filter_map(|name| name.split('.').next()?.parse().ok()).collect())
}

/// 0 if the file does not exist.
fn file_len(disk: &dyn Disk, path: &Path) -> Result<u64> {
    Ok(disk.metadata(path).context("checking", path)?.map_or(0, |file| file.len))
}

/// The name of a `.cut` file that a move has yet to copy between these partition directories.
///
/// # Errors
/// [`LogError::Io`](crate::LogError::Io).
pub fn uncopied_kept_file(disk: &dyn Disk, from: &Path, to: &Path) -> Result<Option<String>> {
    for name in kept_names(disk, from)? {
        if file_len(disk, &from.join(&name))? != file_len(disk, &to.join(&name))? {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

/// Durably copies one [uncopied](uncopied_kept_file) file. Returns its size; 0 if there is none.
///
/// # Errors
/// [`LogError::Io`](crate::LogError::Io).
pub fn copy_kept_file(disk: &dyn Disk, from: &Path, to: &Path) -> Result<u64> {
    let Some(name) = uncopied_kept_file(disk, from, to)? else { return Ok(0) };
    let path = from.join(&name);
    let file = disk.open(&path, OpenMode::Read).context("opening", &path)?;
    let len = file.len().context("checking", &path)?;

    // Startup removes a partial copy. That of a failed attempt may still exist.
    let partial = to.join(format!("{name}{CLEANED}"));
    _ = disk.remove_file(&partial);
    copy_bytes(disk, &*file, &path, 0..len, &partial)?;

    disk.rename(&partial, &to.join(name)).context("renaming", &partial)?;
    disk.sync_dir(to).context("syncing", to)?;
    Ok(len)
}

/// A `.cut` file whose batches come from elsewhere than the disk. It gets its name only when it is whole.
pub struct KeptFile {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    offset: Offset,
    partial: PathBuf,
    file: Arc<dyn File>,
    len: u64,
}

impl KeptFile {
    /// Begins the file for the batches from `offset` on, in a partition's directory.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io).
    pub fn create(disk: Arc<dyn Disk>, dir: PathBuf, offset: Offset) -> Result<Self> {
        // Startup removes a partial file. That of a failed attempt may still exist.
        let partial = dir.join(segment_name(offset, &format!("{LOG}{CUT}{CLEANED}")));
        _ = disk.remove_file(&partial);
        let file = disk.open(&partial, OpenMode::CreateNew).context("creating", &partial)?;
        Ok(Self { disk, dir, offset, partial, file, len: 0 })
    }

    /// The partition's directory when the file was begun.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Adds batches.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io).
    pub fn append(&mut self, bytes: &[u8]) -> Result<()> {
        self.file.write_at(bytes, self.len).context("writing", &self.partial)?;
        self.len += bytes.len() as u64;
        Ok(())
    }

    /// Makes the batches durable in a `.cut` file. That is an existing one if it has the same bytes, as it has after a
    /// crash, or after a truncation of the same segment.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io).
    pub fn finish(&self) -> Result<()> {
        let mut number = 1;
        loop {
            let path = self.dir.join(numbered_name(self.offset, number));
            if self.disk.metadata(&path).context("checking", &path)?.is_none() {
                if self.len > 0 {
                    self.file.sync_data().context("syncing", &self.partial)?;
                    self.disk.rename(&self.partial, &path).context("renaming to", &path)?;
                }
                break;
            }

            let existing = self.disk.open(&path, OpenMode::Write).context("opening", &path)?;
            if self.equals(&*existing).context("comparing with", &path)? {
                existing.sync_data().context("syncing", &path)?;
                break;
            }
            number += 1;
        }

        _ = self.disk.remove_file(&self.partial);
        self.disk.sync_dir(&self.dir).context("syncing", &self.dir)
    }

    fn equals(&self, other: &dyn File) -> std::io::Result<bool> {
        if other.len()? != self.len {
            return Ok(false);
        }

        for at in (0..self.len).step_by(CHUNK as usize) {
            let mut ours = vec![0; CHUNK.min(self.len - at) as usize];
            let mut theirs = ours.clone();
            self.file.read_exact_at(&mut ours, at)?;
            other.read_exact_at(&mut theirs, at)?;
            if ours != theirs {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

fn numbered_name(offset: Offset, number: u32) -> String {
    segment_name(offset, &format!("{LOG}.{number}{CUT}"))
}

/// An unused file name for data truncated from `offset` on.
fn free_name(files: &PartitionFiles, offset: Offset) -> Result<PathBuf> {
    let mut number = 1;
    loop {
        let path = files.dir.join(numbered_name(offset, number));
        if files.disk.metadata(&path).context("checking", &path)?.is_none() {
            return Ok(path);
        }
        number += 1;
    }
}

/// Removes a segment and saves its `.log` as a `.cut` file; `None` if it is empty. The caller fsyncs the directory.
pub(crate) fn keep_segment(files: &PartitionFiles, segment: &Segment) -> Result<Option<PathBuf>> {
    let kept = if segment.size > 0 {
        let to = free_name(files, segment.base_offset)?;
        files.disk.rename(&segment.path(files), &to).context("renaming to", &to)?;
        Some(to)
    } else {
        None
    };
    segment.remove(files)?;
    Ok(kept)
}

/// Durably copies the bytes from the segment's end to `len`, if they contain a valid batch or `force` is set. `end` is
/// the log end offset at the segment's end.
pub(crate) fn keep_tail(
    files: &PartitionFiles,
    segment: &Segment,
    len: u64,
    end: Offset,
    force: bool,
) -> Result<Option<PathBuf>> {
    let from = segment.size;
    let path = segment.path(files);
    let file = segment.file(files)?;
    if from >= len || !(force || has_valid_batch_after(&**file, from, len, end).context("reading", &path)?) {
        return Ok(None);
    }
    keep_bytes(files, segment, from..len, end).map(Some)
}

/// Durably copies bytes of a segment, which begin at `offset`.
pub(crate) fn keep_bytes(
    files: &PartitionFiles,
    segment: &Segment,
    bytes: Range<u64>,
    offset: Offset,
) -> Result<PathBuf> {
    let to = free_name(files, offset)?;
    copy_bytes(&*files.disk, &**segment.file(files)?, &segment.path(files), bytes, &to)?;
    files.disk.sync_dir(&files.dir).context("syncing", &files.dir)?;
    Ok(to)
}

/// Writes bytes of `file`, which is at `path`, to a new file, and fsyncs that.
fn copy_bytes(disk: &dyn Disk, file: &dyn File, path: &Path, bytes: Range<u64>, to: &Path) -> Result<()> {
    let Range { start: from, end } = bytes;
    let copy = disk.open(to, OpenMode::CreateNew).context("creating", to)?;

    let mut at = from;
    let mut chunk = vec![0; CHUNK.min(end - from) as usize];
    while at < end {
        let limit = CHUNK.min(end - at) as usize;
        let read = file.read_at(&mut chunk[..limit], at).context("reading", path)?;
        if read == 0 {
            break;
        }

        if let Err(error) = copy.write_at(&chunk[..read], at - from) {
            // On a full disk, each retry would otherwise leave another partial copy.
            _ = disk.remove_file(to);
            return Err(error).context("writing", to);
        }
        at += read as u64;
    }

    copy.sync_data().context("syncing", to)
}

//! Rebuilds the producer state at the log end from the newest valid snapshot and the batch headers after it.

use std::path::Path;

use milena_io::{Disk, FileExt, OpenMode};
use milena_types::Offset;

use super::{ProducerBatch, Producers, snapshot};
use crate::aborted::AbortedTxn;
use crate::error::{IoContext, LogError, Result};
use crate::names::{PartitionFiles, SNAPSHOT, segment_offset};
use crate::scan::ScanError;
use crate::segment::Segment;
use crate::text::read_file;

/// The log to rebuild producer state from.
#[derive(Clone, Copy)]
pub(crate) struct RestoreSource<'l> {
    pub(crate) files: &'l PartitionFiles,
    pub(crate) segments: &'l [Segment],
    /// Log end offset.
    pub(crate) end: Offset,
    /// The shutdown was clean, so having no snapshot means having no producers.
    pub(crate) clean: bool,
    /// Wall clock and `producer.id.expiration.ms`, to drop expired producers from the snapshot.
    pub(crate) expire: Option<(i64, i64)>,
}

/// The restored state.
#[derive(Debug, Default)]
pub(crate) struct Restored {
    pub(crate) producers: Producers,
    /// Offset of the snapshot that was loaded.
    pub(crate) snapshot: Option<Offset>,
}

/// Rebuilds the state at the log end. Deletes snapshots that are corrupt, unneeded or past the end. The deletion is
/// durable, so that none reappears after the log has regrown to its offset with different data.
///
/// An unreadable snapshot is skipped, because the log has the same information. Batches below the log start offset
/// count while they exist. `snapshots` are the offsets of the snapshot files. `known` is the state at some offset,
/// which replaces an older snapshot.
pub(crate) fn restore(
    source: &RestoreSource<'_>,
    snapshots: &[Offset],
    known: Option<(Offset, Producers)>,
) -> Result<Restored> {
    if source.clean && snapshots.is_empty() {
        return Ok(Restored::default());
    }

    let (restored, useless) = read_state(source, snapshots, known)?;

    let disk = &*source.files.disk;
    let dir = &source.files.dir;
    if !useless.is_empty() {
        for offset in useless {
            remove(disk, &source.files.segment_file(offset, SNAPSHOT))?;
        }
        disk.sync_dir(dir).context("syncing", dir)?;
    }
    Ok(restored)
}

/// The state at the base offset of the segment at index `at`. Read-only.
pub(crate) fn state_at(source: &RestoreSource<'_>, at: usize, snapshots: &[Offset]) -> Result<Producers> {
    let end = source.segments[at].base_offset;
    let below = RestoreSource { segments: &source.segments[..=at], end, ..*source };
    read_state(&below, snapshots, None).map(|(restored, _)| restored.producers)
}

/// The state at the log end, and the corrupt or unneeded snapshots.
fn read_state(
    source: &RestoreSource<'_>,
    snapshots: &[Offset],
    known: Option<(Offset, Producers)>,
) -> Result<(Restored, Vec<Offset>)> {
    let (useful, mut useless) = sorted(source, snapshots);

    // Load the newest valid snapshot, which leaves the fewest batches to replay.
    let mut restored = Restored::default();
    let disk = &*source.files.disk;
    for &offset in useful.iter().rev() {
        let bytes = match read_file(disk, &source.files.segment_file(offset, SNAPSHOT)) {
            Ok(bytes) => bytes,
            // A lack of descriptors says nothing about the file, and the caller can retry.
            Err(error) if error.is_out_of_files() => return Err(error),
            Err(_) => continue,
        };
        if let Some(states) = bytes.as_deref().and_then(snapshot::parse) {
            restored.producers = Producers::from_states(states);
            restored.snapshot = Some(offset);
            break;
        }
        useless.push(offset);
    }

    if let Some((now_ms, expiration_ms)) = source.expire {
        restored.producers.assume_write_times(source.files, source.segments);
        restored.producers.expire(i64::MIN..=i64::MAX, now_ms, expiration_ms);
    }

    let first = source.segments.first().map_or(source.end, |first| first.base_offset);
    let mut from = restored.snapshot.unwrap_or(first);
    if let Some((offset, producers)) = known.filter(|(offset, _)| *offset > from) {
        from = offset;
        restored.producers = producers;
    }
    replay(source, from, &mut restored.producers, |_| Ok(()))?;
    Ok((restored, useless))
}

/// Splits the snapshots into usable ones, ascending, and unneeded ones. Usable are those at segment base offsets, and
/// the newest one in the last segment.
fn sorted(source: &RestoreSource<'_>, snapshots: &[Offset]) -> (Vec<Offset>, Vec<Offset>) {
    let newest = snapshots.iter().copied().filter(|offset| *offset <= source.end).max();
    let last_base = source.segments.last().map_or(Offset::MAX, |last| last.base_offset);
    let (mut useful, useless): (Vec<Offset>, Vec<Offset>) = snapshots.iter().partition(|offset| {
        let at_base = source.segments.binary_search_by_key(*offset, |segment| segment.base_offset).is_ok();
        **offset <= source.end && (at_base || (newest == Some(**offset) && **offset >= last_base))
    });
    useful.sort_unstable();
    (useful, useless)
}

/// Replays the batches starting at `from` and calls `aborted` for each aborted transaction. Skips the rest of a segment
/// after corruption, as every reader of the log does.
pub(crate) fn replay(
    source: &RestoreSource<'_>,
    from: Offset,
    producers: &mut Producers,
    mut aborted: impl FnMut(AbortedTxn) -> Result<()>,
) -> Result<()> {
    for (at, segment) in source.segments.iter().enumerate() {
        let end = source.segments.get(at + 1).map_or(source.end, |next| next.base_offset);
        if end <= from || segment.base_offset >= end || segment.size == 0 {
            continue;
        }

        let mut scan = segment.scan(source.files, replay_position(segment, source.files, from)?)?;
        loop {
            match scan.next() {
                Ok(Some(mut header)) if header.base_offset >= from => {
                    let marker = scan.end_transaction(&header).context_at("reading", || segment.path(source.files))?;
                    if marker.is_some() && header.last_offset >= end {
                        // The offset is damaged, and would hold back the last stable offset until the log reaches it.
                        header.base_offset = end - 1;
                        header.last_offset = end - 1;
                    }

                    if let Some(batch) = ProducerBatch::of_header(&header, marker)
                        && let Some(transaction) = producers.apply(&batch)
                    {
                        aborted(transaction)?;
                    }
                }
                Ok(Some(_)) => {}
                Ok(None) | Err(ScanError::Corrupt { .. }) => break,
                Err(ScanError::Io(error)) => return Err(error).context("reading", &segment.path(source.files)),
            }
        }
    }
    Ok(())
}

/// The position in `segment` at which a replay from the offset `from` begins.
fn replay_position(segment: &Segment, files: &PartitionFiles, from: Offset) -> Result<u64> {
    if segment.base_offset >= from {
        return Ok(0);
    }

    match segment.locate(files, from) {
        Ok(Some(header)) => Ok(header.position),
        Err(error @ LogError::Io { .. }) => Err(error),
        // The replay skips the batches below `from`, so it can also begin at the start.
        Ok(None) | Err(_) => Ok(0),
    }
}

/// Writes a snapshot at `offset` without an fsync. The checksum detects a torn file.
pub(crate) fn write_snapshot(files: &PartitionFiles, offset: Offset, producers: &Producers) -> Result<()> {
    let path = files.segment_file(offset, SNAPSHOT);
    let file = files.disk.open(&path, OpenMode::Create).context("creating", &path)?;
    if file.len().context("checking the size of", &path)? > 0 {
        file.truncate(0).context("truncating", &path)?;
    }
    file.write_at(&snapshot::format(producers.states()), 0).context("writing", &path)
}

/// Removes all snapshots of a log; the directory is synced by the caller.
pub(crate) fn remove_snapshots(files: &PartitionFiles) -> Result<()> {
    for entry in files.disk.list(&files.dir).context("listing", &files.dir)? {
        if segment_offset(&entry.name, SNAPSHOT).is_some() {
            remove(&*files.disk, &files.dir.join(&entry.name))?;
        }
    }
    Ok(())
}

fn remove(disk: &dyn Disk, path: &Path) -> Result<()> {
    match disk.remove_file(path) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(()),
        result => result.context("removing", path),
    }
}

//! Reads the records of an object from their logs. It blocks.

use std::ops::Range;

use bytes::Bytes;
use milena_io::FileExt;
use milena_log::FetchedBatches;
use milena_objects::Buffers;
use milena_records::crc32c;
use milena_replica::partition::{AppendedRange, Isolation, StoredRange};
use milena_types::Offset;

use super::object::{self, Entry};

/// The pieces of the object, and the place of each range. Records that their log no longer has, or that a remote segment
/// has by now, are left out. A range whose last records are left out has no place.
pub(super) fn assemble(ranges: &[AppendedRange], buffers: &Buffers) -> (Vec<Bytes>, Vec<StoredRange>) {
    let mut buffer = buffers.take(ranges.iter().map(|range| range.bytes).sum());
    let mut entries = Vec::with_capacity(ranges.len());
    let mut indexes = Vec::with_capacity(ranges.len());
    let mut position = 0;
    for (index, range) in ranges.iter().enumerate() {
        let is_in_remote_tier = || range.partition.tiering().highest_remote_offset() >= Some(range.offsets.end - 1);
        if range.followers.is_empty() && is_in_remote_tier() {
            continue;
        }

        let space = &mut buffer.as_mut()[position..position + range.bytes];
        let found = read_local(range, space);
        let reaches_end = found.as_ref().is_some_and(|(offsets, _)| offsets.end == range.offsets.end);
        if !reaches_end && local_start(range) < range.offsets.end {
            range.partition.relay().note_gap(range.offsets.end);
        }
        let Some((offsets, length)) = found else { continue };
        let records = &space[..length];

        let is_whole = offsets == range.offsets;
        let entry = Entry {
            partition: range.partition.id(),
            epoch: range.epoch,
            previous_epoch: if offsets.start == range.offsets.start { range.previous_epoch } else { Some(range.epoch) },
            offsets,
            position: position as u64,
            length: records.len() as u32,
            checksum: crc32c(records),
        };

        // A follower's pointer stands for the whole range.
        entries.push((entry, if is_whole { &*range.followers } else { &[] }));
        indexes.push(reaches_end.then_some(index));
        position += records.len();
    }

    let (pieces, places) = object::encode(&buffer.freeze(), &entries);
    let mut stored = vec![StoredRange::default(); ranges.len()];
    for (index, place) in indexes.into_iter().zip(places) {
        if let Some(index) = index {
            stored[index] = place;
        }
    }
    (pieces, stored)
}

/// The first offset of a range that is on the disk. The earlier ones are deleted, or in a remote segment.
fn local_start(range: &AppendedRange) -> Offset {
    range.offsets.start.max(range.partition.log_start_offset()).max(range.partition.local_log_start_offset())
}

/// Reads the part of a range that is on the disk. Retention may remove a segment meanwhile, and the read then begins again.
fn read_local(range: &AppendedRange, buffer: &mut [u8]) -> Option<(Range<Offset>, usize)> {
    loop {
        let start = local_start(range);
        let found = read(range, start, buffer);
        let is_complete = found.as_ref().is_some_and(|(offsets, _)| offsets.end == range.offsets.end);
        if is_complete || start >= range.offsets.end || local_start(range) <= start {
            return found;
        }
    }
}

/// Reads the batches of a range from `start` on, as far as its log still has them, and returns their offsets and their size.
/// A leader that has been replaced truncates its uncommitted records, and no other broker uploads those before them.
fn read(range: &AppendedRange, start: Offset, buffer: &mut [u8]) -> Option<(Range<Offset>, usize)> {
    let mut first = None;
    let mut offset = start;
    let mut filled = 0;
    while offset < range.offsets.end
        && let Some((offsets, length)) = read_once(range, offset, &mut buffer[filled..])
    {
        // Only the log start can be inside of a batch.
        let earliest = if first.is_none() { range.offsets.start } else { offset };
        if !(earliest..=offset).contains(&offsets.start) || offsets.end > range.offsets.end {
            break;
        }

        first.get_or_insert(offsets.start);
        offset = offsets.end;
        filled += length;
    }
    Some((first?..offset, filled))
}

/// Reads from one segment, and returns the offsets and the size of the batches of the range's epoch. The log may have been
/// written again, but an offset has only one record in each leader epoch.
fn read_once(range: &AppendedRange, from: Offset, buffer: &mut [u8]) -> Option<(Range<Offset>, usize)> {
    if range.partition.is_retired() {
        return None;
    }
    let slice =
        range.partition.read_range(from..range.offsets.end, buffer.len(), false, Isolation::LogEnd).ok()??.slice;
    let bytes = buffer.get_mut(..slice.len)?;
    slice.file.read_exact_at(bytes, slice.position).ok()?;

    let batches = FetchedBatches::verify(bytes, range.epoch).ok()?;
    let offsets = batches.offsets()?;
    let is_intact = !batches.has_gap(offsets.start, false) && !batches.has_descending_epoch(Some(range.epoch));
    is_intact.then(|| (offsets, batches.bytes().len()))
}

//! Reads the records of an object from their logs. It blocks.

use bytes::Bytes;
use milena_io::FileExt;
use milena_log::{FetchedBatches, Slice};
use milena_objects::Buffers;
use milena_records::crc32c;
use milena_replica::partition::{AppendedRange, Isolation, StoredRange};
use milena_types::Offset;

use super::object::{self, Entry};

/// The pieces of the object, and the place of each range. Records that their log no longer has, or that a remote segment
/// has by now, are left out.
pub(super) fn assemble(ranges: &[AppendedRange], buffers: &Buffers) -> (Vec<Bytes>, Vec<StoredRange>) {
    let mut buffer = buffers.take(ranges.iter().map(|range| range.bytes).sum());
    let mut entries = Vec::with_capacity(ranges.len());
    let mut indexes = Vec::with_capacity(ranges.len());
    let mut position = 0;
    for (index, range) in ranges.iter().enumerate() {
        let start = range.offsets.start.max(range.partition.log_start_offset());
        let is_copied = || range.partition.highest_remote_offset() >= Some(range.offsets.end - 1);
        if start >= range.offsets.end || (range.followers.is_empty() && is_copied()) {
            continue;
        }

        let Some((start, records)) = read(range, start, &mut buffer.as_mut()[position..position + range.bytes]) else {
            range.partition.note_relay_gap(range.offsets.end);
            continue;
        };
        let is_whole = start == range.offsets.start;
        let entry = Entry {
            partition: range.partition.id(),
            epoch: range.epoch,
            previous_epoch: if is_whole { range.previous_epoch } else { Some(range.epoch) },
            offsets: start..range.offsets.end,
            position: position as u64,
            length: records.len() as u32,
            checksum: crc32c(records),
        };

        // A follower's pointer stands for the whole range.
        entries.push((entry, if is_whole { &*range.followers } else { &[] }));
        indexes.push(index);
        position += records.len();
    }
    let (pieces, places) = object::encode(&buffer.freeze(), &entries);
    let mut stored = vec![StoredRange::default(); ranges.len()];
    indexes.into_iter().zip(places).for_each(|(index, place)| stored[index] = place);
    (pieces, stored)
}

/// The batches of a range that have its records from `start` on, and their first offset. The log may have been truncated
/// and written again, but an offset has only one record in each leader epoch.
fn read<'b>(range: &AppendedRange, start: Offset, buffer: &'b mut [u8]) -> Option<(Offset, &'b [u8])> {
    let mut first = None;
    let mut offset = start;
    let mut filled = 0;
    while offset < range.offsets.end {
        let slice = locate(range, offset)?;
        let bytes = buffer.get_mut(filled..filled + slice.len)?;
        slice.file.read_exact_at(bytes, slice.position).ok()?;

        let batches = FetchedBatches::verify(bytes, range.epoch).ok()?;
        let offsets = batches.offsets()?;
        // Only the log start can be inside of a batch.
        let earliest = if first.is_none() { range.offsets.start } else { offset };
        let is_intact = !batches.has_gap(offsets.start, false) && !batches.has_descending_epoch(Some(range.epoch));
        if !is_intact || !(earliest..=offset).contains(&offsets.start) {
            return None;
        }

        first.get_or_insert(offsets.start);
        offset = offsets.end;
        filled += batches.bytes().len();
    }
    first.filter(|_| offset == range.offsets.end).map(|first| (first, &buffer[..filled]))
}

fn locate(AppendedRange { partition, offsets, bytes, .. }: &AppendedRange, from: Offset) -> Option<Slice> {
    if partition.is_retired() {
        return None;
    }
    Some(partition.read_range(from..offsets.end, *bytes, false, Isolation::LogEnd).ok()??.slice)
}

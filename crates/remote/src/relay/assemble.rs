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
        if range.followers.is_empty() && range.partition.highest_remote_offset() >= Some(range.offsets.end - 1) {
            continue;
        }

        let Some(records) = read(range, &mut buffer.as_mut()[position..position + range.bytes]) else {
            range.partition.note_relay_gap(range.offsets.end);
            continue;
        };
        let entry = Entry {
            partition: range.partition.id(),
            epoch: range.epoch,
            previous_epoch: range.previous_epoch,
            offsets: range.offsets.clone(),
            position: position as u64,
            length: records.len() as u32,
            checksum: crc32c(records),
        };
        position += records.len();
        entries.push((entry, &*range.followers));
        indexes.push(index);
    }
    let (pieces, places) = object::encode(&buffer.freeze(), &entries);
    let mut stored = vec![StoredRange::default(); ranges.len()];
    indexes.into_iter().zip(places).for_each(|(index, place)| stored[index] = place);
    (pieces, stored)
}

/// The log may have been truncated and written again, but an offset has only one record in each leader epoch.
fn read<'b>(range: &AppendedRange, buffer: &'b mut [u8]) -> Option<&'b [u8]> {
    let mut offset = range.offsets.start;
    let mut filled = 0;
    while offset < range.offsets.end {
        let slice = locate(range, offset)?;
        let bytes = buffer.get_mut(filled..filled + slice.len)?;
        slice.file.read_exact_at(bytes, slice.position).ok()?;
        let batches = FetchedBatches::verify(bytes, range.epoch).ok()?;
        let is_intact = !batches.has_gap(offset, false) && !batches.has_descending_epoch(Some(range.epoch));
        offset = batches.offsets().filter(|offsets| is_intact && offsets.start == offset)?.end;
        filled += batches.bytes().len();
    }
    (offset == range.offsets.end).then_some(&buffer[..filled])
}

fn locate(AppendedRange { partition, offsets, bytes, .. }: &AppendedRange, from: Offset) -> Option<Slice> {
    if partition.is_retired() {
        return None;
    }
    Some(partition.read_range(from..offsets.end, *bytes, false, Isolation::LogEnd).ok()??.slice)
}

//! The format of a relay object: a header, an index, and a section of record batches for each follower. Integers are
//! big-endian.
//!
//! The header has `MRLY`, and as 32 bits each the version, the number of entries, and their CRC-32C.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use milena_metadata::PartitionId;
use milena_protocol::Uuid;
use milena_records::crc32c;
use milena_replica::partition::StoredRange;
use milena_types::{BrokerId, LeaderEpoch, Offset};

use crate::layout::corrupt;

const MAGIC: &[u8] = b"MRLY";
const VERSION: u32 = 1;
const HEADER_BYTES: usize = 16;
const ENTRY_BYTES: usize = 60;
/// Far more than the smallest batches that fill an object.
const MAX_ENTRIES: u32 = 1 << 20;

/// Whole, consecutive batches of one partition and leader epoch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Entry {
    pub partition: PartitionId,
    pub epoch: LeaderEpoch,
    /// That of the record before them.
    pub previous_epoch: Option<LeaderEpoch>,
    pub offsets: Range<Offset>,
    pub position: u64,
    pub length: u32,
    pub checksum: u32,
}

impl Entry {
    pub(super) fn bytes(&self) -> Range<u64> {
        self.position..self.position.saturating_add(self.length.into())
    }

    fn encode(&self, position: u64, out: &mut Vec<u8>) {
        out.put_slice(self.partition.0.as_bytes());
        out.put_i32(self.partition.1);
        out.put_i32(self.epoch.0);
        out.put_i32(LeaderEpoch::to_wire(self.previous_epoch));
        out.put_i64(self.offsets.start.0);
        out.put_i64(self.offsets.end.0);
        out.put_u64(position);
        out.put_u32(self.length);
        out.put_u32(self.checksum);
    }

    fn decode(mut bytes: &[u8]) -> Self {
        Self {
            partition: (Uuid::from_bytes(bytes.get_u128().to_be_bytes()), bytes.get_i32()),
            epoch: LeaderEpoch(bytes.get_i32()),
            previous_epoch: LeaderEpoch::from_wire(bytes.get_i32()),
            offsets: Offset(bytes.get_i64())..Offset(bytes.get_i64()),
            position: bytes.get_u64(),
            length: bytes.get_u32(),
            checksum: bytes.get_u32(),
        }
    }
}

/// Lays out an object without copying records. Each entry has its position in `records`, and comes with its followers.
/// Returns the object's pieces, and the places of the entries.
pub(super) fn encode(records: &Bytes, entries: &[(Entry, &[BrokerId])]) -> (Vec<Bytes>, Vec<StoredRange>) {
    // The entries that only a restore reads have a section too.
    let mut wanted = BTreeMap::<_, Vec<_>>::new();
    for (index, (_, followers)) in entries.iter().enumerate() {
        for reader in followers.iter().copied().map(Some).chain(followers.is_empty().then_some(None)) {
            wanted.entry(reader).or_default().push(index);
        }
    }
    let mut sections = BTreeMap::<_, Vec<_>>::new();
    wanted.into_iter().for_each(|(reader, section)| sections.entry(section).or_default().extend(reader));

    let unplaced =
        |(it, _): &(Entry, _)| StoredRange { positions: Vec::new(), length: it.length, checksum: it.checksum };
    let mut stored = Vec::from_iter(entries.iter().map(unplaced));
    let mut positions = vec![0; entries.len()];
    let mut position = (HEADER_BYTES + entries.len() * ENTRY_BYTES) as u64;
    let mut runs = Vec::<Range<u64>>::new();
    for (section, followers) in sections {
        for index in section {
            let entry = &entries[index].0;
            stored[index].positions.extend(followers.iter().map(|follower| (*follower, position)));
            positions[index] = position;
            position += u64::from(entry.length);
            let start = runs.pop_if(|run| run.end == entry.position).map_or(entry.position, |run| run.start);
            runs.push(start..entry.bytes().end);
        }
    }
    let mut index = Vec::new();
    entries.iter().zip(positions).for_each(|((entry, _), position)| entry.encode(position, &mut index));
    let header = [VERSION, entries.len() as u32, crc32c(&index)].map(u32::to_be_bytes);
    let head = Bytes::from([MAGIC, header.as_flattened(), &index].concat());
    let sections = runs.into_iter().map(|run| records.slice(run.start as usize..run.end as usize));
    ([head].into_iter().chain(sections).collect(), stored)
}

/// The size of the header and the index of the object that begins with `start`.
pub(super) fn index_end(key: &str, start: &[u8]) -> io::Result<usize> {
    let header = start.get(..HEADER_BYTES).and_then(|header| header.strip_prefix(MAGIC));
    match header.map(|mut header| (header.get_u32(), header.get_u32())) {
        Some((VERSION, count @ ..=MAX_ENTRIES)) => Ok(HEADER_BYTES + count as usize * ENTRY_BYTES),
        Some((version, _)) if version > VERSION => {
            let message = format!("{key} has version {version}, which needs a later release of Milena");
            Err(io::Error::new(io::ErrorKind::Unsupported, message))
        }
        _ => Err(corrupt(key, "has no valid header")),
    }
}

/// The index of the object that begins with `start`.
pub(super) fn decode(key: &str, start: &[u8]) -> io::Result<Vec<Entry>> {
    let index = start.get(HEADER_BYTES..index_end(key, start)?);
    let index = index.filter(|index| start[..HEADER_BYTES].ends_with(&crc32c(index).to_be_bytes()));
    let index = index.ok_or_else(|| corrupt(key, "has a damaged index"))?;
    Ok(index.chunks_exact(ENTRY_BYTES).map(Entry::decode).collect())
}

/// A range of downloaded bytes, if they have it with this checksum.
pub(super) fn verified(key: &str, bytes: &Bytes, range: Range<usize>, checksum: u32) -> io::Result<Bytes> {
    let records = bytes.get(range).filter(|records| crc32c(records) == checksum);
    Ok(bytes.slice_ref(records.ok_or_else(|| corrupt(key, "does not have the bytes that were uploaded"))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RECORDS: &[u8] = b"abcd";

    /// Entry `n` is byte `n` of the records.
    fn object(followers: &[&[i32]]) -> (Vec<u8>, Vec<StoredRange>) {
        let entries = followers.iter().enumerate().map(|(at, followers)| {
            let entry = Entry {
                partition: (Uuid::from_bytes([7; 16]), 1),
                epoch: LeaderEpoch(2),
                previous_epoch: None,
                offsets: Offset(3)..Offset(4),
                position: at as u64,
                length: 1,
                checksum: 5,
            };
            (entry, BrokerId::list_from_wire(followers))
        });
        let (pieces, stored) = encode(&Bytes::from(RECORDS), &Vec::from_iter(entries));
        (pieces.concat(), stored)
    }

    #[test]
    fn each_follower_has_one_section_and_equal_ones_are_stored_once() {
        let cases: [(&[&[i32]], &str); 4] = [
            (&[], ""),
            (&[&[2, 3], &[3, 2]], "ab"),
            (&[&[2, 3], &[], &[2, 3]], "acb"),
            (&[&[2, 3], &[3, 4], &[2, 5], &[3]], "abdacbc"),
        ];
        for (followers, sections) in cases {
            let (bytes, stored) = object(followers);
            assert_eq!(&bytes[index_end("", &bytes).unwrap()..], sections.as_bytes());
            let entries = decode("", &bytes).unwrap();
            for (at, followers) in followers.iter().enumerate() {
                assert_eq!(stored[at].positions.len(), followers.len());
                let mut positions = stored[at].positions.iter().map(|it| it.1).chain([entries[at].position]);
                assert!(positions.all(|position| bytes[position as usize] == RECORDS[at]));
            }
        }
    }

    #[test]
    fn version_1_keeps_its_layout() {
        let words = [1, 2, u32::MAX, 0, 3, 0, 4, 0, 76, 1, 5].map(u32::to_be_bytes);
        let index = [&[7; 16], words.as_flattened()].concat();
        let expected = [&b"MRLY\0\0\0\x01\0\0\0\x01"[..], &crc32c(&index).to_be_bytes(), &index, b"a"].concat();
        assert_eq!(object(&[&[2]]).0, expected);
        let mut again = Vec::new();
        decode("", &expected).unwrap()[0].encode(76, &mut again);
        assert_eq!(again, index);
    }

    #[test]
    fn any_change_of_the_index_is_noticed() {
        let (bytes, _) = object(&[&[2], &[]]);
        for at in 0..index_end("", &bytes).unwrap() {
            let mut changed = bytes.clone();
            changed[at] ^= 2;
            let kind = if (4..8).contains(&at) { io::ErrorKind::Unsupported } else { io::ErrorKind::InvalidData };
            assert_eq!(decode("", &changed).unwrap_err().kind(), kind, "{at}");
            assert!(decode("", &bytes[..at]).is_err());
        }
    }
}

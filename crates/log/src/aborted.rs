//! The transaction index, `.txnindex`: the aborted transactions whose markers are in a segment. The file exists only if
//! there are any.

use std::fmt;
use std::ops::Range;

use milena_types::Offset;

use crate::error::{IoContext, Result};
use crate::index::{Index, IndexEntry};
use crate::names::{PartitionFiles, TXN_INDEX};
use crate::scan::field;

/// An aborted transaction, as reported to `read_committed` consumers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AbortedTxn {
    /// The producer whose records must be skipped.
    pub producer_id: i64,
    /// Offset of its first record.
    pub first_offset: Offset,
    /// Offset of its marker.
    pub last_offset: Offset,
    /// The last stable offset after its marker.
    pub last_stable_offset: Offset,
}

impl fmt::Display for AbortedTxn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { producer_id, first_offset, last_offset, last_stable_offset } = self;
        write!(f, "the transaction of producer {producer_id} ")?;
        write!(f, "(offsets {first_offset} to {last_offset}, last stable offset {last_stable_offset})")
    }
}

const VERSION: i16 = 0;

impl IndexEntry for AbortedTxn {
    const SIZE: usize = 34;
    const SUFFIX: &'static str = TXN_INDEX;

    fn encode(&self, _base_offset: Offset, out: &mut Vec<u8>) {
        out.extend(VERSION.to_be_bytes());
        for number in [self.producer_id, self.first_offset.0, self.last_offset.0, self.last_stable_offset.0] {
            out.extend(number.to_be_bytes());
        }
    }

    /// An entry of an unknown version decodes to one that fails [`is_valid`](AbortedTxn::is_valid).
    fn decode(_base_offset: Offset, bytes: &[u8]) -> Self {
        let known = i16::from_be_bytes(field(bytes, 0)) == VERSION;
        let number = |at| i64::from_be_bytes(field(bytes, at));
        Self {
            producer_id: if known { number(2) } else { -1 },
            first_offset: Offset(number(10)),
            last_offset: Offset(number(18)),
            last_stable_offset: Offset(number(26)),
        }
    }

    fn offset(&self) -> Offset {
        self.last_offset
    }
}

impl AbortedTxn {
    /// The entries of the transaction index of a segment with these offsets; `None` if one is invalid.
    pub fn parse_index(index: &[u8], offsets: Range<Offset>) -> Option<Vec<Self>> {
        let mut entries = Vec::new();
        let mut previous = offsets.start.saturating_add(-1);
        for bytes in index.chunks(Self::SIZE) {
            let mut entry = Self::decode(offsets.start, bytes.get(..Self::SIZE)?);
            // A Kafka follower that appends several batches at once can record the start of a transaction after the
            // marker. Such a value must not end a search.
            if entry.last_stable_offset > entry.last_offset.saturating_add(1) {
                entry.last_stable_offset = Offset::ZERO;
            }

            if !entry.is_valid(previous, offsets.end) {
                return None;
            }
            previous = entry.last_offset;
            entries.push(entry);
        }
        Some(entries)
    }

    /// Whether this entry is valid after one with last offset `previous`, in a segment that ends at `end`.
    pub(crate) fn is_valid(&self, previous: Offset, end: Offset) -> bool {
        let began = self.producer_id >= 0 && (Offset::ZERO..self.last_offset).contains(&self.first_offset);
        let stable = (Offset::ZERO..=self.last_offset.saturating_add(1)).contains(&self.last_stable_offset);
        began && stable && previous < self.last_offset && self.last_offset < end
    }
}

impl Index<AbortedTxn> {
    /// Loads and validates the index; `None` if an entry is invalid. `end` is the next segment's base offset or the log
    /// end offset.
    pub(crate) fn load_valid(files: &PartitionFiles, base_offset: Offset, end: Offset) -> Result<Option<Self>> {
        let index = Self::load(files, base_offset)?;
        let len = index
            .file(files)?
            .len()
            .context_at("checking the size of", || files.segment_file(base_offset, TXN_INDEX))?;

        let is_whole = len == index.len() * Self::ENTRY;
        Ok((is_whole && index.is_valid(files, base_offset, end)?).then_some(index))
    }

    /// Whether all entries are valid in a segment with these offsets.
    pub(crate) fn is_valid(&self, files: &PartitionFiles, base_offset: Offset, end: Offset) -> Result<bool> {
        let mut previous = base_offset - 1;
        let mut valid = true;
        let mut check = |entry: AbortedTxn| {
            valid &= entry.is_valid(previous, end);
            previous = entry.last_offset;
            valid
        };
        self.for_each_after(files, |_| false, &mut check)?;
        Ok(valid)
    }

    /// Adds the transactions that overlap offsets `from` to `upper` (exclusive). Returns whether later segments may
    /// have more.
    pub(crate) fn collect(
        &self,
        files: &PartitionFiles,
        from: Offset,
        upper: Offset,
        found: &mut Vec<AbortedTxn>,
    ) -> Result<bool> {
        // The index is in marker order, so the transactions that ended before `from` come first.
        let ended_before = |entry: &AbortedTxn| entry.last_offset < from;

        let mut may_have_more = true;
        self.for_each_after(files, ended_before, |entry| {
            if entry.first_offset < upper {
                found.push(entry);
            }

            // Later aborted transactions start at or after this last stable offset, so the scan can stop once it
            // reaches `upper`.
            may_have_more = entry.last_stable_offset < upper;
            may_have_more
        })?;
        Ok(may_have_more)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kafkas_entry_is_read_and_written_alike() {
        let mut kafkas = vec![0, 0];
        for number in [1000i64, 4, 9, 10] {
            kafkas.extend(number.to_be_bytes());
        }
        let entry = AbortedTxn {
            producer_id: 1000,
            first_offset: Offset(4),
            last_offset: Offset(9),
            last_stable_offset: Offset(10),
        };
        assert_eq!(AbortedTxn::decode(Offset(0), &kafkas), entry);
        let mut written = Vec::new();
        entry.encode(Offset(0), &mut written);
        assert_eq!((written.len(), written), (AbortedTxn::SIZE, kafkas));
    }

    #[test]
    fn a_last_stable_offset_beyond_the_marker_is_ignored() {
        let index = [&[0, 0], [2_i64, 1276, 1278, 1283].map(i64::to_be_bytes).as_flattened()].concat();
        let entries = AbortedTxn::parse_index(&index, Offset(1265)..Offset(1296)).unwrap();
        assert_eq!(entries[0].last_stable_offset, Offset::ZERO);
    }

    #[test]
    fn zeroed_and_inconsistent_entries_are_invalid() {
        let valid = AbortedTxn {
            producer_id: 7,
            first_offset: Offset(4),
            last_offset: Offset(9),
            last_stable_offset: Offset(3),
        };
        assert!(valid.is_valid(Offset(8), Offset(10)));
        assert!(!valid.is_valid(Offset(9), Offset(10)), "it does not follow the previous entry");
        assert!(!valid.is_valid(Offset(8), Offset(9)), "it ends after the segment");
        let broken = [
            AbortedTxn { producer_id: -1, ..valid },
            AbortedTxn { first_offset: Offset(9), ..valid },
            AbortedTxn { first_offset: Offset(-1), ..valid },
            AbortedTxn { last_stable_offset: Offset(11), ..valid },
            AbortedTxn { last_stable_offset: Offset(-1), ..valid },
            AbortedTxn::decode(Offset(0), &[0; 34]),
            AbortedTxn::decode(Offset(0), &[1; 34]),
        ];
        for entry in broken {
            assert!(!entry.is_valid(Offset(-1), Offset(10)), "{entry:?}");
        }
    }
}

//! Derives whole index files from batch headers, in memory.

use milena_types::Offset;

use super::{IndexEntry, OffsetEntry, TimeEntry};
use crate::scan::Header;

/// The contents of a segment's index files, as appends would have written them.
pub(crate) struct IndexFiles {
    pub(crate) base_offset: Offset,
    /// The offset and the position after the last batch.
    pub(crate) next_offset: Offset,
    pub(crate) size: u64,
    pub(crate) offsets: Vec<u8>,
    pub(crate) times: Vec<u8>,
    pub(crate) aborted: Vec<u8>,
    pub(crate) newest: TimeEntry,
    pub(crate) indexed_position: u64,
    pub(crate) indexed_timestamp: i64,
}

impl IndexFiles {
    pub(crate) fn new(base_offset: Offset) -> Self {
        Self {
            base_offset,
            next_offset: base_offset,
            size: 0,
            offsets: Vec::new(),
            times: Vec::new(),
            aborted: Vec::new(),
            newest: TimeEntry { timestamp: -1, offset: base_offset },
            indexed_position: 0,
            indexed_timestamp: -1,
        }
    }

    /// Accounts for the next batch, and indexes it if it begins more than `interval` bytes after the last entry.
    pub(crate) fn add(&mut self, batch: &Header, interval: u64) {
        let Header { last_offset: offset, max_timestamp: timestamp, position, .. } = *batch;
        self.next_offset = offset + 1;
        self.size = batch.end();
        if timestamp > self.newest.timestamp {
            self.newest = TimeEntry { timestamp, offset };
        }

        if position - self.indexed_position > interval {
            OffsetEntry { offset, position }.encode(self.base_offset, &mut self.offsets);
            self.indexed_position = position;
            self.add_time();
        }
    }

    /// Adds a time entry if the largest timestamp has risen since the last one.
    pub(crate) fn add_time(&mut self) {
        if self.newest.timestamp > self.indexed_timestamp {
            self.newest.encode(self.base_offset, &mut self.times);
            self.indexed_timestamp = self.newest.timestamp;
        }
    }
}

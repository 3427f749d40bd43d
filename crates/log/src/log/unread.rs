//! Finds the oldest record that a consumer at an offset has not read. Only batch headers are read.

use milena_types::Offset;

use super::{LogView, segment_at};
use crate::error::Result;
use crate::scan::Header;

/// After this many batches without data, the search gives up.
const MAX_SKIPPED_BATCHES: usize = 64;

/// What waits for a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unread {
    /// No data. There may be markers, empty batches, gaps and aborted transactions.
    Nothing,
    /// The first batch with data. Its transaction may be open.
    Batch {
        /// Its last offset.
        last_offset: Offset,
        /// Its largest timestamp, which is negative if it has none.
        max_timestamp: i64,
    },
    /// The search has given up.
    Unknown,
}

impl LogView {
    /// The first data from `offset` up to `high_watermark`. Requires
    /// [`Log::view_of_committed_from`](super::Log::view_of_committed_from).
    ///
    /// # Errors
    /// A damaged or unreadable file.
    pub fn unread(&self, offset: Offset, high_watermark: Offset) -> Result<Unread> {
        if offset < self.local_log_start_offset {
            return Ok(Unread::Unknown);
        }

        let mut skipped = 0;
        for (at, segment) in self.segments.iter().enumerate().skip(segment_at(&self.segments, offset)) {
            let Some(mut header) = segment.locate(&self.files, offset)? else { continue };
            let mut scan = segment.scan(&self.files, header.end())?;
            loop {
                if header.last_offset >= high_watermark {
                    return Ok(Unread::Nothing);
                }
                if self.has_data(at, &header, high_watermark)? {
                    return Ok(Unread::Batch { last_offset: header.last_offset, max_timestamp: header.max_timestamp });
                }

                skipped += 1;
                if skipped > MAX_SKIPPED_BATCHES {
                    return Ok(Unread::Unknown);
                }
                let Some(next) = segment.next_header(&self.files, &mut scan)? else { break };
                header = next;
            }
        }

        // A view has only some of the segments.
        Ok(if self.end_offset >= high_watermark { Unread::Nothing } else { Unread::Unknown })
    }

    /// `at` is the index of the batch's segment.
    fn has_data(&self, at: usize, header: &Header, high_watermark: Offset) -> Result<bool> {
        if header.is_control() || (header.count == 0 && !header.is_legacy()) {
            return Ok(false);
        }
        if !header.is_transactional() {
            return Ok(true);
        }

        let mut overlapping = Vec::new();
        for index in self.aborted_from(at) {
            let may_have_more =
                index.collect(&self.files, header.base_offset, header.last_offset + 1, &mut overlapping)?;
            if !may_have_more {
                break;
            }
        }
        // Until its marker is committed, a transaction holds its readers.
        Ok(!overlapping.iter().any(|txn| txn.producer_id == header.producer_id && txn.last_offset < high_watermark))
    }
}

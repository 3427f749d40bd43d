//! Hides the empty batches of a copy from consumers.
//!
//! Kafka has few empty batches, and clients depend on that. kafka-go panics at two in a row, and goes back to offset 1
//! after a response that has only one. KafkaJS never passes a response without a record. So a consumer gets a bare gap,
//! as compaction leaves it. That includes the batches that the source's compaction has emptied, because the copy's
//! segments end elsewhere, and so do its responses.
//!
//! A gap cannot end a log, because the consumer's position would never reach the log end. There, a transaction marker
//! stands in for the gap's last offset.
//!
//! ```text
//! stored    0..2  (2..10)  (10..11)  11..12  (12..1000)
//! served    0..2                     11..12       marker at 999
//! ```

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;

use milena_config::mirror::EPOCH_LEAD;
use milena_io::FileExt;
use milena_log::{LogError, Slice};
use milena_records::layout::{LEADER_EPOCH_AT, LENGTH_AT, MAGIC_AT};
use milena_records::{BATCH_OVERHEAD, Batch, EndTransaction, LOG_OVERHEAD, MAGIC};
use milena_types::{LeaderEpoch, Offset};

use super::MirrorView;
use crate::buffer::Buffer;
use crate::partition::{FetchedSlice, Isolation};

/// Records are sent from their file if this many bytes precede the next empty batch. Shorter runs are copied together,
/// because a compacted topic may have a gap after every batch, and each would otherwise cost a round trip.
const MIN_SENT_BYTES: usize = 128 << 10;
/// The bytes of the log that such a copy covers.
const MAX_COPIED_BYTES: usize = 2 * MIN_SENT_BYTES;
/// After a batch below this size, reading ahead costs less than a system call for each header.
const SMALL_BATCH_BYTES: usize = 2 << 10;
const READ_AHEAD_BYTES: usize = 16 << 10;
/// The producer of the marker that ends a gap. No cluster allocates this id.
const MARKER_PRODUCER_ID: i64 = i64::MAX;
const NO_TIMESTAMP: i64 = -1;

/// What a consumer gets of a slice.
#[derive(Debug)]
pub enum Visible {
    /// Batches with records. The first is that of the slice.
    Records(Slice),
    /// The slice begins with empty batches, so the read must be repeated after them.
    After(Gap),
}

/// Consecutive empty batches.
#[derive(Debug, Clone, Copy)]
pub struct Gap {
    /// The offset after the last one.
    pub end: Offset,
    /// The leader epoch of the last one.
    epoch: LeaderEpoch,
}

impl MirrorView<'_> {
    /// Whether the log may ever have been a copy. The leader epoch tells, because unlike the topic's state it survives a
    /// restore.
    #[inline]
    pub fn may_have_fillers(self) -> bool {
        self.partition.leader_epoch() >= LeaderEpoch(EPOCH_LEAD)
    }

    /// As [`read_range`](crate::partition::Partition::read_range), without empty batches. It reads the batch headers,
    /// and so may block on disk I/O.
    ///
    /// # Errors
    /// As `read_range`, and [`LogError::Damaged`] if the headers cannot be read.
    pub fn read_for_consumer(
        self,
        Range { start: mut offset, end }: Range<Offset>,
        max_bytes: usize,
        at_least_one: bool,
        isolation: Isolation,
    ) -> Result<Option<FetchedSlice>, LogError> {
        let partition = self.partition;
        while let Some(found) = partition.read_range(offset..end, max_bytes, at_least_one, isolation)? {
            match self.visible(&found.slice, offset) {
                Ok(Visible::Records(slice)) => return Ok(Some(FetchedSlice { slice, ..found })),
                Ok(Visible::After(gap)) if gap.end < end => offset = gap.end,
                Ok(Visible::After(gap)) => {
                    let marker = self.end_marker(gap).filter(|marker| at_least_one || marker.len <= max_bytes);
                    return Ok(marker.map(|slice| FetchedSlice { slice, aborted: Vec::new() }));
                }
                Err(error) => {
                    // A follower may have truncated the range away.
                    if partition.is_leader() || error.kind() != ErrorKind::UnexpectedEof {
                        partition.read_failed(found.slice.segment, error);
                    }
                    return Err(LogError::Damaged { offset });
                }
            }
        }
        Ok(None)
    }

    /// Removes the empty batches from a slice that was read for `offset`. The result may end earlier.
    ///
    /// # Errors
    /// If the slice cannot be read.
    pub fn visible(self, slice: &Slice, offset: Offset) -> io::Result<Visible> {
        let mut headers = Headers { slice, buffer: Vec::new(), buffer_at: 0, reads_ahead: false };
        if let Some(gap) = headers.leading_gap(offset)? {
            return Ok(Visible::After(gap));
        }

        let promotion = self.partition.settings().mirror.as_ref().and_then(|mirror| mirror.promotion);
        let visible = match headers.first_empty(promotion.map(|promotion| promotion.epoch))? {
            None => slice.clone(),
            Some(len @ MIN_SENT_BYTES..) => Slice { len, ..slice.clone() },
            Some(_) => in_memory(copy_records(slice)?, slice.segment),
        };
        Ok(Visible::Records(visible))
    }

    /// The marker for the last offset of a gap at the log end. `None` before other batches, which will take the consumer
    /// past the gap once they are visible.
    pub fn end_marker(self, gap: Gap) -> Option<Slice> {
        if gap.end != self.partition.log_end_offset() {
            return None;
        }

        let offset = gap.end - 1;
        let marker = EndTransaction { committed: true, coordinator_epoch: 0 };
        let builder = marker.marker(MARKER_PRODUCER_ID, 0, NO_TIMESTAMP).base_offset(offset.0);
        let bytes = builder.leader_epoch(gap.epoch.0).build().expect("a marker can be built");
        Some(in_memory(bytes, offset))
    }
}

fn in_memory(bytes: Vec<u8>, segment: Offset) -> Slice {
    let len = bytes.len();
    let file = Buffer(vec![bytes.into()]).into_file(&Arc::default());
    Slice { file, position: 0, len, segment, cold: false, missing: None }
}

/// The whole batches with records at the start of a slice.
fn copy_records(slice: &Slice) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; slice.len.min(MAX_COPIED_BYTES)];
    slice.file.read_exact_at(&mut bytes, slice.position)?;

    let mut position = 0;
    let mut len = 0;
    while let Some(header) = Header::parse(&bytes[position..]).filter(|it| it.size <= bytes.len() - position) {
        if header.empty.is_none() {
            bytes.copy_within(position..position + header.size, len);
            len += header.size;
        }
        position += header.size;
    }

    bytes.truncate(len);
    bytes.shrink_to_fit();
    Ok(bytes)
}

/// The start of a batch, or of a message of format 0 or 1.
struct Header {
    size: usize,
    /// `None` in the formats 0 and 1.
    epoch: Option<LeaderEpoch>,
    /// The offsets of an empty batch.
    empty: Option<Range<Offset>>,
}

impl Header {
    /// `None` if the header is partial or has an impossible length.
    fn parse(bytes: &[u8]) -> Option<Self> {
        let int = |at: usize| Some(i32::from_be_bytes(*bytes.get(at..)?.first_chunk()?));
        let size = LOG_OVERHEAD + usize::try_from(int(LENGTH_AT)?).ok()?;
        let has_epoch = bytes.get(MAGIC_AT)?.cast_signed() >= MAGIC;
        let epoch = int(LEADER_EPOCH_AT).filter(|_| has_epoch).map(LeaderEpoch);

        // The checksum keeps a damaged batch from being taken for an empty one, which would hide the loss.
        let batch = bytes.get(..BATCH_OVERHEAD).filter(|_| size == BATCH_OVERHEAD).and_then(|it| Batch::parse(it).ok());
        let empty = batch.filter(|batch| batch.count() == 0 && batch.verify_crc().is_ok());
        Some(Self { size, epoch, empty: empty.map(|batch| Offset(batch.base_offset())..Offset(batch.next_offset())) })
    }
}

/// Reads the headers of a slice, at ascending positions.
struct Headers<'s> {
    slice: &'s Slice,
    buffer: Vec<u8>,
    /// The position of `buffer` in the slice.
    buffer_at: usize,
    reads_ahead: bool,
}

impl Headers<'_> {
    fn at(&mut self, position: usize) -> io::Result<Option<Header>> {
        let Some(left @ 1..) = self.slice.len.checked_sub(position) else { return Ok(None) };
        if position + left.min(BATCH_OVERHEAD) > self.buffer_at + self.buffer.len() {
            self.buffer.resize(left.min(if self.reads_ahead { READ_AHEAD_BYTES } else { BATCH_OVERHEAD }), 0);
            self.slice.file.read_exact_at(&mut self.buffer, self.slice.position + position as u64)?;
            self.buffer_at = position;
        }

        let header = Header::parse(&self.buffer[position - self.buffer_at..]);
        self.reads_ahead = header.as_ref().is_some_and(|header| header.size < SMALL_BATCH_BYTES);
        Ok(header)
    }

    /// The empty batches at the start of a slice that was read for `offset`.
    fn leading_gap(&mut self, offset: Offset) -> io::Result<Option<Gap>> {
        let mut gap: Option<Gap> = None;
        let mut position = 0;
        while let Some(Header { size, epoch: Some(epoch), empty: Some(offsets) }) = self.at(position)? {
            // No checksum covers the base offset. The read has checked that of its first batch, and any other must
            // continue its predecessor.
            if !gap.map_or(offsets.end > offset, |gap| offsets.start == gap.end && offsets.end > gap.end) {
                break;
            }
            gap = Some(Gap { end: offsets.end, epoch });
            position += size;
        }
        Ok(gap)
    }

    /// The position of the first empty batch after the first batch. The search ends at the records of local producers,
    /// which begin in `promotion_epoch` and follow the last filler.
    fn first_empty(&mut self, promotion_epoch: Option<LeaderEpoch>) -> io::Result<Option<usize>> {
        let mut position = 0;
        while let Some(header) = self.at(position)? {
            if header.empty.is_some() && position > 0 {
                return Ok(Some(position));
            }
            if promotion_epoch.is_some() && header.epoch >= promotion_epoch {
                break;
            }
            position += header.size;
        }
        Ok(None)
    }
}

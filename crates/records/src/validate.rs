//! Scans all records of a batch, skipping keys and values, to collect the facts that a leader needs before appending
//! it. A compressed body is scanned piece by piece while it is in the CPU cache, and is never buffered whole. The
//! broker decides which findings are errors for a topic.

mod contents;
mod fast_path;

use crate::compression::{Mode, Pieces};
use crate::record_error::{RecordError, RecordFault};
use crate::{Batch, CompressionError, Decompressor, varint};
pub use contents::walk_contents;

/// The findings of one walk over a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WalkSummary {
    /// Offset deltas are 0, 1, 2, and so on.
    pub offsets_sequential: bool,
    /// Smallest timestamp, in ms since 1970 (base timestamp plus delta, wrapping). -1 without records.
    pub min_timestamp: i64,
    /// Largest timestamp, defined like `min_timestamp`.
    pub max_timestamp: i64,
    /// Every record has a key.
    pub keyed: bool,
    /// Every record's length field matches its fields. Kafka accepts a mismatch in a compressed batch. In an
    /// uncompressed batch it is an error.
    pub lengths_fit: bool,
    /// Total decompressed size of the records, in bytes.
    pub records_size: u64,
}

/// The metadata of one record, without its key, value and header bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordShape {
    /// Index in the batch, from 0.
    pub index: i32,
    /// The attributes byte as received. Unused by Kafka.
    pub attributes: i8,
    /// Timestamp minus the batch's base timestamp, in ms.
    pub timestamp_delta: i64,
    /// Offset minus the batch's base offset.
    pub offset_delta: i32,
    /// Key length in bytes, or `None` for a null key.
    pub key_length: Option<usize>,
    /// Value length in bytes, or `None` for a null value.
    pub value_length: Option<usize>,
    /// Number of headers.
    pub header_count: i32,
    /// Whether the length field matches the size of the fields.
    pub length_fits: bool,
}

/// Walks over all records of `batch`. Memory use stays small, however large the decompressed body is.
///
/// # Errors
/// [`RecordError`] for the first malformed or missing record, for bytes after the last record, and for exceeding the
/// decompressor's body or record size limit. A body that Kafka's Java decoders cannot read is an error too, even if
/// [`Batch::records`] can read it.
pub fn walk(batch: &Batch<'_>, decompressor: &mut Decompressor) -> Result<WalkSummary, RecordError> {
    let (records_size, summing) = visit_all(Mode::Produced, batch, decompressor, SummaryBuilder::new(batch))?;
    Ok(WalkSummary { records_size, ..summing.summary })
}

/// Calls `visit` for each record of `batch`, for example to list invalid records. Returns the decompressed size in
/// bytes.
///
/// # Errors
/// As [`walk`]. The records before the failing one have been visited.
pub fn walk_each(
    batch: &Batch<'_>,
    decompressor: &mut Decompressor,
    visit: impl FnMut(&RecordShape),
) -> Result<u64, RecordError> {
    visit_all(Mode::Produced, batch, decompressor, visit).map(|(records_size, _)| records_size)
}

/// Like [`walk_each`], for a batch of a log. It ends at a wrong length field, as [`Batch::records`] does.
pub(crate) fn walk_stored(
    batch: &Batch<'_>,
    decompressor: &mut Decompressor,
    mut visit: impl FnMut(&RecordShape),
) -> Result<(), RecordError> {
    let mut misfit = None;
    let walked = visit_all(Mode::Stored, batch, decompressor, |record: &RecordShape| match misfit {
        None if record.length_fits => visit(record),
        None => misfit = Some(RecordFault::WrongLength.at(record.index)),
        Some(_) => {}
    })
    .map(drop);
    misfit.map_or(walked, Err)
}

/// A record visitor, which is passed and returned by value.
trait Visit {
    fn record(&mut self, record: &RecordShape);
}

impl<F: FnMut(&RecordShape)> Visit for F {
    fn record(&mut self, record: &RecordShape) {
        self(record);
    }
}

/// The summary of the records so far.
struct SummaryBuilder {
    base_timestamp: i64,
    summary: WalkSummary,
}

impl SummaryBuilder {
    #[inline]
    fn new(batch: &Batch<'_>) -> Self {
        let (min_timestamp, max_timestamp) = if batch.count() > 0 { (i64::MAX, i64::MIN) } else { (-1, -1) };
        let summary = WalkSummary {
            offsets_sequential: true,
            min_timestamp,
            max_timestamp,
            keyed: true,
            lengths_fit: true,
            records_size: 0,
        };
        Self { base_timestamp: batch.base_timestamp(), summary }
    }
}

impl Visit for SummaryBuilder {
    #[inline]
    fn record(&mut self, record: &RecordShape) {
        let (summary, timestamp) = (&mut self.summary, self.base_timestamp.wrapping_add(record.timestamp_delta));
        summary.min_timestamp = summary.min_timestamp.min(timestamp);
        summary.max_timestamp = summary.max_timestamp.max(timestamp);
        summary.offsets_sequential &= record.offset_delta == record.index;
        summary.keyed &= record.key_length.is_some();
        summary.lengths_fit &= record.length_fits;
    }
}

/// Returns the decompressed size in bytes, and the visitor.
fn visit_all<V: Visit>(
    mode: Mode,
    batch: &Batch<'_>,
    decompressor: &mut Decompressor,
    visit: V,
) -> Result<(u64, V), RecordError> {
    let codec = batch.codec()?;
    let count = batch.checked_count()?;
    let max_size = decompressor.max_record_size();
    match decompressor.open(mode, codec, batch.body()) {
        None => walk_plain(batch.body(), count, visit),
        Some(pieces) => walk_compressed(Window::new(pieces), count, max_size, visit),
    }
}

/// Walks over an uncompressed body. The fast path takes as many records as it can, `read_shape` takes the one at
/// which it has stopped, and so on in turn.
fn walk_plain<V: Visit>(body: &[u8], count: i32, mut visit: V) -> Result<(u64, V), RecordError> {
    let (mut bytes, mut index) = (SliceSource { rest: body }, 0);
    loop {
        (bytes.rest, index, visit) = fast_path::walk(bytes.rest, index, count, i32::MAX, visit);
        match (index < count, bytes.rest.is_empty()) {
            (true, false) => {}
            (true, true) => return Err(RecordError::Missing { index, count }),
            (false, false) => return Err(RecordError::LeftOver { count }),
            (false, true) => return Ok((body.len() as u64, visit)),
        }

        visit.record(&read_shape::<_, true>(&mut bytes, index, i32::MAX).map_err(|stop| stop.at(index))?);
        index += 1;
    }
}

/// Most records lie within one piece and are read directly from it. A record that spans pieces is read again byte by
/// byte, fetching further pieces as needed.
fn walk_compressed<V: Visit>(
    mut window: Window<'_>,
    count: i32,
    max_size: i32,
    mut visit: V,
) -> Result<(u64, V), RecordError> {
    let mut index = 0;
    while index < count {
        if window.at_end()? {
            return Err(RecordError::Missing { index, count });
        }

        let mut piece = SliceSource { rest: &window.pieces.current()[window.at..] };
        (piece.rest, index, visit) = fast_path::walk(piece.rest, index, count, max_size, visit);
        window.at = window.pieces.current().len() - piece.rest.len();
        if index == count || piece.rest.is_empty() {
            continue;
        }

        // The fast path has stopped before a record. If that reaches past the piece, the window is still at its
        // start, and reads it again across pieces.
        let mut shape = read_shape::<_, false>(&mut piece, index, max_size);
        match shape {
            Err(Stop::Fault(RecordFault::Truncated)) => shape = read_shape::<_, false>(&mut window, index, max_size),
            _ => window.at = window.pieces.current().len() - piece.rest.len(),
        }
        visit.record(&shape.map_err(|stop| stop.at(index))?);
        index += 1;
    }

    if window.at_end()? { Ok((window.mark(), visit)) } else { Err(RecordError::LeftOver { count }) }
}

/// Why a record could not be read.
enum Stop {
    Fault(RecordFault),
    Compression(CompressionError),
}

impl Stop {
    #[cold]
    fn at(self, index: i32) -> RecordError {
        match self {
            Stop::Fault(fault) => fault.at(index),
            Stop::Compression(error) => RecordError::Compression(error),
        }
    }
}

impl<T: Into<RecordFault>> From<T> for Stop {
    fn from(fault: T) -> Self {
        Stop::Fault(fault.into())
    }
}

/// A forward-only byte source.
trait Source {
    fn varint(&mut self) -> Result<i32, Stop>;
    fn varlong(&mut self) -> Result<i64, Stop>;
    fn byte(&mut self) -> Result<u8, Stop>;
    fn skip(&mut self, bytes: usize) -> Result<(), Stop>;
    /// Marks the current position, for [`Self::read_since`].
    fn mark(&self) -> u64;
    /// Bytes read since `mark`.
    fn read_since(&self, mark: u64) -> u64;
    /// Bytes known to be available.
    fn available(&self) -> usize;

    /// Skips a length-prefixed field. Returns its length, or `None` for null.
    #[inline]
    fn field(&mut self) -> Result<Option<usize>, Stop> {
        match usize::try_from(self.varint()?) {
            Ok(length) => self.skip(length).map(|()| Some(length)),
            Err(_) => Ok(None),
        }
    }
}

/// Reads one record. With `STRICT`, the length field must fit the available bytes and match the size of the fields.
#[inline]
fn read_shape<S: Source, const STRICT: bool>(source: &mut S, index: i32, max_size: i32) -> Result<RecordShape, Stop> {
    let length = source.varint()?;
    if length < 0 {
        return Err(RecordFault::NegativeLength(length).into());
    }
    if length > max_size {
        return Err(RecordFault::TooLarge { length, limit: max_size }.into());
    }

    let size = u64::from(length.unsigned_abs());
    let available = source.available();
    if STRICT && size > available as u64 {
        return Err(RecordFault::LengthBeyondBytes { length, available }.into());
    }

    let start = source.mark();
    let attributes = source.byte()?.cast_signed();
    let timestamp_delta = source.varlong()?;
    let offset_delta = source.varint()?;
    let key_length = source.field()?;
    let value_length = source.field()?;

    let header_count = source.varint()?;
    if header_count < 0 {
        return Err(RecordFault::NegativeHeaderCount(header_count).into());
    }
    for _ in 0..header_count {
        source.field()?.ok_or(RecordFault::NullHeaderKey)?;
        source.field()?;
    }

    // Kafka accepts a wrong length field in a compressed batch, so there the mismatch is only reported.
    let length_fits = source.read_since(start) == size;
    if STRICT && !length_fits {
        return Err(RecordFault::LengthMismatch { length }.into());
    }

    Ok(RecordShape {
        index,
        attributes,
        timestamp_delta,
        offset_delta,
        key_length,
        value_length,
        header_count,
        length_fits,
    })
}

/// A source over one contiguous slice.
struct SliceSource<'a> {
    rest: &'a [u8],
}

impl Source for SliceSource<'_> {
    #[inline]
    fn varint(&mut self) -> Result<i32, Stop> {
        Ok(varint::take_varint(&mut self.rest)?)
    }

    #[inline]
    fn varlong(&mut self) -> Result<i64, Stop> {
        Ok(varint::take_varlong(&mut self.rest)?)
    }

    #[inline]
    fn byte(&mut self) -> Result<u8, Stop> {
        let (byte, rest) = self.rest.split_first().ok_or(RecordFault::Truncated)?;
        self.rest = rest;
        Ok(*byte)
    }

    #[inline]
    fn skip(&mut self, bytes: usize) -> Result<(), Stop> {
        self.rest = self.rest.get(bytes..).ok_or(RecordFault::Truncated)?;
        Ok(())
    }

    #[inline]
    fn mark(&self) -> u64 {
        self.rest.len() as u64
    }

    #[inline]
    fn read_since(&self, mark: u64) -> u64 {
        mark - self.rest.len() as u64
    }

    #[inline]
    fn available(&self) -> usize {
        self.rest.len()
    }
}

/// A source over a compressed body: the current piece and the position in it.
struct Window<'a> {
    pieces: Pieces<'a>,
    at: usize,
    /// Bytes of the pieces before this one.
    dropped: u64,
}

impl<'a> Window<'a> {
    fn new(pieces: Pieces<'a>) -> Window<'a> {
        Window { pieces, at: 0, dropped: 0 }
    }

    /// Whether the body is exhausted. If not, the current piece has at least one unread byte.
    #[inline]
    fn at_end(&mut self) -> Result<bool, CompressionError> {
        if self.at < self.pieces.current().len() { Ok(false) } else { self.next_piece().map(|more| !more) }
    }

    /// Advances to the next piece. Returns false at the end of the body.
    #[cold]
    fn next_piece(&mut self) -> Result<bool, CompressionError> {
        self.dropped += self.at as u64;
        self.at = 0;
        self.pieces.next_piece()
    }

    /// Collects the bytes of a varint, which may span pieces. Returns them with their count.
    fn number(&mut self, max_bytes: usize) -> Result<([u8; varint::MAX_VARLONG], usize), Stop> {
        let mut bytes = [0; varint::MAX_VARLONG];
        for at in 0..max_bytes {
            bytes[at] = self.byte()?;
            if bytes[at] < 0x80 {
                return Ok((bytes, at + 1));
            }
        }
        Err(RecordFault::VarintTooLong.into())
    }
}

impl Source for Window<'_> {
    fn varint(&mut self) -> Result<i32, Stop> {
        let (bytes, size) = self.number(varint::MAX_VARINT)?;
        Ok(varint::take_varint(&mut &bytes[..size])?)
    }

    fn varlong(&mut self) -> Result<i64, Stop> {
        let (bytes, size) = self.number(varint::MAX_VARLONG)?;
        Ok(varint::take_varlong(&mut &bytes[..size])?)
    }

    fn byte(&mut self) -> Result<u8, Stop> {
        if self.at_end().map_err(Stop::Compression)? {
            return Err(RecordFault::Truncated.into());
        }
        let byte = self.pieces.current()[self.at];
        self.at += 1;
        Ok(byte)
    }

    fn skip(&mut self, bytes: usize) -> Result<(), Stop> {
        let mut left = bytes;
        while left > 0 {
            if self.at_end().map_err(Stop::Compression)? {
                return Err(RecordFault::Truncated.into());
            }
            let step = left.min(self.available());
            self.at += step;
            left -= step;
        }
        Ok(())
    }

    fn mark(&self) -> u64 {
        self.dropped + self.at as u64
    }

    fn read_since(&self, mark: u64) -> u64 {
        self.mark() - mark
    }

    fn available(&self) -> usize {
        self.pieces.current().len() - self.at
    }
}

#[cfg(test)]
#[path = "validate_tests.rs"]
mod tests;

//! The walk for callers that also read keys, values and headers. Only a record that spans pieces is copied.

use super::{RecordShape, Source, Stop, SummaryBuilder, Visit, WalkSummary, Window};
use crate::compression::Mode;
use crate::{Batch, Decompressor, Record, RecordError, RecordFault};

/// Like [`walk`](super::walk), and calls `visit` with each record and its index.
///
/// # Errors
/// As `walk`. A length field that does not match its record is an error also in a compressed batch.
pub fn walk_contents(
    batch: &Batch<'_>,
    decompressor: &mut Decompressor,
    visit: &mut dyn FnMut(i32, &Record<'_>),
) -> Result<WalkSummary, RecordError> {
    let mut summing = SummaryBuilder::new(batch);
    let mut add = |index: i32, record: &Record<'_>| {
        summing.record(&shape(index, record));
        visit(index, record);
    };

    let max_size = decompressor.max_record_size();
    let Some(pieces) = decompressor.open(Mode::Produced, batch.codec()?, batch.body()) else {
        // The body is not compressed, so the records are read in place.
        for (record, index) in batch.plain_records()?.zip(0..) {
            add(index, &record?);
        }
        return Ok(WalkSummary { records_size: batch.body().len() as u64, ..summing.summary });
    };

    let count = batch.checked_count()?;
    let mut window = Window::new(pieces);
    let mut joined = Vec::new();
    for index in 0..count {
        if window.at_end()? {
            return Err(RecordError::Missing { index, count });
        }
        add(index, &next_record(&mut window, max_size, &mut joined).map_err(|stop| stop.at(index))?);
    }

    if !window.at_end()? {
        return Err(RecordError::LeftOver { count });
    }
    Ok(WalkSummary { records_size: window.mark(), ..summing.summary })
}

/// Parses the next record in place, or from a copy in `joined` if it spans pieces.
fn next_record<'r>(window: &'r mut Window<'_>, limit: i32, joined: &'r mut Vec<u8>) -> Result<Record<'r>, Stop> {
    let length = window.varint()?;
    let size = usize::try_from(length).map_err(|_| RecordFault::NegativeLength(length))?;
    if length > limit {
        return Err(RecordFault::TooLarge { length, limit }.into());
    }

    let bytes = if size <= window.available() {
        take(window, size)
    } else {
        // The copy grows only as bytes arrive, so a false length field cannot cause a large allocation.
        joined.clear();
        while joined.len() < size {
            if window.at_end().map_err(Stop::Compression)? {
                return Err(RecordFault::Truncated.into());
            }
            let step = window.available().min(size - joined.len());
            window.pieces.hold(joined.len() + step).map_err(Stop::Compression)?;
            joined.extend_from_slice(take(window, step));
        }
        joined.as_slice()
    };
    Ok(Record::parse(bytes, length)?)
}

/// The next `size` bytes, which the current piece must have.
fn take<'r>(window: &'r mut Window<'_>, size: usize) -> &'r [u8] {
    window.at += size;
    &window.pieces.current()[window.at - size..window.at]
}

fn shape(index: i32, record: &Record<'_>) -> RecordShape {
    RecordShape {
        index,
        attributes: record.attributes,
        timestamp_delta: record.timestamp_delta,
        offset_delta: record.offset_delta,
        key_length: record.key.map(<[u8]>::len),
        value_length: record.value.map(<[u8]>::len),
        header_count: record.headers.len() as i32,
        length_fits: true,
    }
}

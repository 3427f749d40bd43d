//! Turns the records of a Fetch response into batches for the local log. Most need only the local leader epoch, which is
//! outside the checksum.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::ops::Range;

use milena_config::mirror::MAX_GAP;
use milena_records::{
    AnyBatch, Batch, BatchBuilder, BatchError, BatchMut, BuildError, Compressor, Decompressor, RebuildError,
    RecordError, add_sequence, any_batches, batches, max_whole_bytes,
};
use milena_replica::partition::{Partition, decompression_share, decompressor, push_fillers};
use milena_types::{LeaderEpoch, Offset};

use super::continuity::Digest;
use super::epochs::Run;
use super::pace::MAX_FETCH_BYTES;

/// A response is used up to this many of the source's epochs, which keeps its checkpoint short.
const MAX_EPOCHS: usize = 8;

#[derive(Debug, thiserror::Error)]
pub(super) enum Malformed {
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error(transparent)]
    Record(#[from] RecordError),
    #[error(transparent)]
    Conversion(#[from] RebuildError),
    #[error(transparent)]
    Build(#[from] BuildError),
    #[error("the batch at offset {0} is out of order")]
    Order(i64),
}

/// Conversions and fillers end at this size. The next fetch gets the rest again.
fn max_rewritten_bytes(partition: &Partition) -> usize {
    max_whole_bytes(decompression_share(partition)).min(4 * MAX_FETCH_BYTES)
}

/// The same records as batches of format 2, if any has an older format. Those have no leader epoch.
pub(super) fn converted(partition: &Partition, records: &[u8]) -> Result<Option<Vec<u8>>, Malformed> {
    if !batches(records).any(|batch| matches!(batch, Err(BatchError::LegacyMagic(_)))) {
        return Ok(None);
    }
    let mut decompressor = decompressor(partition);
    let mut out = Vec::new();
    for entry in any_batches(records) {
        let appended =
            entry.map_err(Malformed::from).and_then(|entry| append_converted(entry, &mut decompressor, &mut out));
        match appended {
            Err(Malformed::Batch(BatchError::Truncated { .. })) => break,
            Err(error) if out.is_empty() => return Err(error),
            Ok(()) if out.len() < max_rewritten_bytes(partition) => {}
            _ => break,
        }
    }
    Ok(Some(out))
}

fn append_converted(entry: AnyBatch<'_>, decompressor: &mut Decompressor, out: &mut Vec<u8>) -> Result<(), Malformed> {
    match entry {
        AnyBatch::Batch(batch) => out.extend_from_slice(batch.bytes()),
        AnyBatch::Legacy(message) => {
            message.verify_crc()?;
            out.extend(message.to_batch(decompressor)?);
        }
    }
    Ok(())
}

/// The usable batches at the start of a response. Positions are in bytes.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Checked {
    /// The end of the batches that begin below the log end.
    pub known: usize,
    /// The batches that end above the log end.
    pub new: Range<usize>,
    /// The offset after the last batch.
    pub end: Option<Offset>,
    /// The most offsets between two new batches, and where they end.
    pub widest_gap: Option<(i64, Offset)>,
    /// The first new offset that may lack a record, also inside a batch.
    pub first_missing: Option<Offset>,
    /// The epochs that the batches have at the source.
    pub runs: Vec<Run>,
}

/// Checks checksums and order, and stamps `epoch` on the batches. It stops before a bad batch, which fails once it is first.
pub(super) fn check(
    mut records: &mut [u8],
    log_end: Offset,
    source_end: Offset,
    epoch: LeaderEpoch,
) -> Result<Checked, Malformed> {
    let mut checked = Checked::default();
    loop {
        let next = BatchMut::split_first(records)
            .and_then(|(batch, rest)| batch.as_batch().verify_crc().map(|()| (batch, rest)));
        let (mut batch, rest) = match next {
            Ok(next) => next,
            Err(BatchError::Truncated { .. }) => return Ok(checked),
            Err(error) => return if checked.end.is_some() { Ok(checked) } else { Err(error.into()) },
        };
        let source_epoch = LeaderEpoch(batch.as_batch().partition_leader_epoch());
        batch.set_partition_leader_epoch(epoch.0);
        let batch = batch.as_batch();
        let base = Offset(batch.base_offset());
        let end = Offset(batch.next_offset());
        let expected = checked.end.map_or(log_end, |end| end.max(log_end));
        // No checksum covers the base offset, so a gap is believed only if the next batch or the source's end agrees.
        let is_doubtful = base > expected
            && match rest.first_chunk().map(|next| Offset(i64::from_be_bytes(*next))) {
                Some(next) => next < end || end > source_end,
                None => end > source_end || (end < source_end && checked.end.is_some()),
            };
        if is_doubtful || base < checked.end.unwrap_or(Offset::ZERO) || end <= base {
            return if checked.end.is_some() { Ok(checked) } else { Err(Malformed::Order(base.0)) };
        }
        if let Some(run) = checked.runs.last_mut().filter(|run| run.epoch == source_epoch) {
            run.offsets.end = end;
        } else if checked.runs.len() < MAX_EPOCHS {
            checked.runs.push(Run { epoch: source_epoch, offsets: checked.end.unwrap_or(base.min(log_end))..end });
        } else {
            return Ok(checked);
        }
        checked.end = Some(end);
        checked.new.end += batch.size();
        if base < log_end {
            checked.known = checked.new.end;
        }
        if end <= log_end {
            checked.new.start = checked.new.end;
        } else if base > expected || batch.count() <= batch.last_offset_delta() {
            checked.first_missing.get_or_insert(expected);
            checked.widest_gap = checked.widest_gap.max((base > expected).then(|| (base - expected, base)));
        }
        records = rest;
    }
}

/// Trims a first batch that overlaps the log end, and puts fillers into the gaps. Also returns their offsets.
pub(super) fn rewritten(
    partition: &Partition,
    new: &[u8],
    mut next: Offset,
    epoch: LeaderEpoch,
) -> Result<(Vec<u8>, i64), Malformed> {
    let mut out = Vec::with_capacity(new.len());
    let mut skipped = 0;
    for batch in batches(new) {
        let batch = batch?;
        let base = Offset(batch.base_offset());
        if base > next {
            push_fillers(&mut out, next..base, epoch);
            skipped += base - next;
        }
        if base < next {
            trim(partition, &batch, next, &mut out)?;
        } else {
            out.extend_from_slice(batch.bytes());
        }
        next = Offset(batch.next_offset());
        if out.len() >= max_rewritten_bytes(partition) || skipped >= MAX_GAP {
            break;
        }
    }
    Ok((out, skipped))
}

/// Appends the records of `batch` from an offset inside it.
fn trim(partition: &Partition, batch: &Batch<'_>, from: Offset, out: &mut Vec<u8>) -> Result<(), Malformed> {
    let dropped = i32::try_from(from.0 - batch.base_offset()).expect("the offset is inside the batch");
    let mut builder = BatchBuilder::new().like(batch).base_offset(from.0);
    if batch.base_sequence() >= 0 {
        builder.set_base_sequence(add_sequence(batch.base_sequence(), dropped));
    }
    let mut next = dropped;
    let mut decompressor = decompressor(partition);
    for record in batch.records(&mut decompressor)? {
        let record = record?;
        if (next..=batch.last_offset_delta()).contains(&record.offset_delta) {
            builder.push_record(record.offset_delta - dropped, record.timestamp(batch), &record);
            next = record.offset_delta.saturating_add(1);
        } else if record.offset_delta >= dropped {
            return Err(Malformed::Order(batch.base_offset()));
        }
    }
    if builder.is_empty() {
        let epoch = LeaderEpoch(batch.partition_leader_epoch());
        push_fillers(out, from..Offset(batch.next_offset()), epoch);
        return Ok(());
    }
    builder.set_last_offset_delta(batch.last_offset_delta() - dropped);
    builder.finish(&mut Compressor::new(), out)?;
    Ok(())
}

/// The records of whole batches whose offsets are in `offsets`.
pub(super) fn digests(partition: &Partition, bytes: &[u8], offsets: &Range<Offset>) -> Result<Vec<Digest>, Malformed> {
    let mut decompressor = decompressor(partition);
    let mut digests = Vec::new();
    let is_wanted = |batch: &Batch<'_>| batch.count() > 0 && Offset(batch.next_offset()) > offsets.start;
    for batch in batches(bytes).map_while(Result::ok).filter(is_wanted) {
        batch.verify_crc()?;
        for record in batch.records(&mut decompressor)? {
            let record = record?;
            let mut hasher = DefaultHasher::new();
            if batch.is_control() {
                // A coordinator that repeats a lost marker gives it a new timestamp and epoch.
                (batch.producer_id(), record.key).hash(&mut hasher);
            } else {
                (record.timestamp(&batch), record.key, record.value).hash(&mut hasher);
            }
            let offset = Offset(record.offset(&batch));
            digests.extend(offsets.contains(&offset).then(|| (offset, hasher.finish())));
        }
    }
    Ok(digests)
}

/// Whether the batches of `source` are the first ones of `local`, apart from their leader epochs.
pub(super) fn are_same(local: &[u8], source: &[u8]) -> bool {
    let identity = |batch: Batch<'_>| (batch.base_offset(), batch.crc(), batch.size());
    let mut local = batches(local).map_while(Result::ok).map(identity);
    batches(source).map_while(Result::ok).all(|batch| local.next() == Some(identity(batch)))
}

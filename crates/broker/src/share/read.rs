//! Finds batches in the log and acquires their records. Only batch headers are read, without the share partition's lock.
//! The records go from the file to the socket.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use milena_api::Session;
use milena_coordinator::share::{AcquireLimits, LogBatch};
use milena_io::{CachedOnly, FileExt, Guess};
use milena_log::{LogError, Slice};
use milena_protocol::ErrorCode;
use milena_protocol::messages::share_fetch_response::AcquiredRecords;
use milena_records::layout::{COUNT_AT, LAST_OFFSET_DELTA_AT, LENGTH_AT, MAGIC_AT, MAX_TIMESTAMP_AT, PRODUCER_ID_AT};
use milena_records::{BATCH_OVERHEAD, LOG_OVERHEAD, MAGIC, NO_PRODUCER_ID};
use milena_remote::read::RemoteReads;
use milena_replica::checks::Check;
use milena_replica::partition::FetchedSlice;
use milena_types::Offset;

use super::task::MAX_SLEEP_MS;
use super::{HostedShare, SessionMember, ShareGroupConfig};

/// After a batch below this size, reading ahead costs less than a system call for each header.
const SMALL_BATCH_BYTES: usize = 2 << 10;
const READ_AHEAD_BYTES: usize = 16 << 10;
/// Limit on one read from tiered storage. A fetch usually acquires far less than its `max_bytes`.
const REMOTE_READ_BYTES: usize = 1 << 20;
/// Limit on one read of local records that may block, because all of it may be verified.
const OLD_READ_BYTES: usize = 4 << 20;
/// The position of the timestamp in a message of format 1.
const LEGACY_TIMESTAMP_AT: usize = 18;

/// The parameters of a ShareFetch, with the remainder of its limits.
pub(crate) struct ShareRead {
    pub member: Arc<SessionMember>,
    pub config: ShareGroupConfig,
    pub limits: AcquireLimits,
    pub max_bytes: usize,
    /// Until the response has records, a batch may exceed `max_bytes`.
    pub has_records: bool,
    /// The client, if quotas apply.
    pub metered: Option<Arc<Session>>,
    /// The throttle time for the response.
    pub throttle_ms: i32,
    /// Set by the first offset that is only in tiered storage.
    pub remote: Option<Box<RemoteReads>>,
}

/// Acquired records, and the batches that contain them.
pub(crate) struct AcquiredSlice {
    pub slice: Slice,
    pub ranges: Vec<AcquiredRecords>,
}

/// The result of reading one share partition.
pub(crate) enum ReadOutcome {
    Nothing,
    /// The records are not recent or not cached, so the read must be repeated where it may block.
    NeedsDisk,
    /// Only aborted, removed or delayed records were found. Others may follow.
    Skipped,
    /// The records would exceed the quota.
    Throttled,
    Acquired(AcquiredSlice),
}

/// What a fetch wants from the log.
struct Wanted {
    offsets: Range<Offset>,
    /// The records from here on have had no delivery, so the group's delay applies to them.
    first_new: Offset,
    delay_ms: i64,
}

/// What a read needs to know of a batch.
struct Header {
    offsets: Range<Offset>,
    size: usize,
    producer_id: Option<i64>,
    max_timestamp: Option<i64>,
}

impl HostedShare {
    /// The offsets to read; `None` if there is nothing to acquire.
    fn offsets_to_read(&self, read: &ShareRead) -> Result<Option<Wanted>, ErrorCode> {
        let mut state = self.lock();
        self.configure(&mut state, &read.config);
        let delay_ms = state.delay_ms;
        let is_verified = state.pending_checks == 0;
        let Some(engine) = state.engine.as_mut().map_err(|code| *code)?.as_mut().filter(|_| is_verified) else {
            return Ok(None);
        };
        let log_start = self.context.earliest_offset(&self.partition);
        if engine.next_offset().is_some_and(|next| next < log_start) {
            engine.skip_to(log_start);
            self.work_due.notify_one();
        }
        let readable_to = self.partition.readable_to(read.config.isolation);
        if engine.make_way(readable_to) {
            self.work_due.notify_one();
        }
        let offsets = engine.offsets_to_read(read.limits.max_records);
        let offsets = offsets.filter(|it| it.start < readable_to && !read.member.is_closed());
        Ok(offsets.map(|offsets| Wanted { offsets, first_new: engine.first_new_offset(), delay_ms }))
    }

    /// The bytes that count towards `min_bytes`. Old records and errors satisfy any minimum.
    pub(crate) fn available_bytes(&self, read: &ShareRead) -> usize {
        match self.offsets_to_read(read) {
            Ok(None) => 0,
            Ok(Some(Wanted { offsets, .. })) if self.partition.is_recent(offsets.start) => {
                let visible = offsets.start..self.partition.readable_to(read.config.isolation);
                let found = self.partition.read_range_as(false, visible, read.max_bytes, true, read.config.isolation);
                found.map_or(read.max_bytes, |found| found.map_or(0, |found| found.slice.len))
            }
            _ => read.max_bytes,
        }
    }

    /// Acquires records, and deducts them from the limits of `read`.
    ///
    /// # Errors
    /// The partition's error code for the response.
    pub(crate) fn acquire(self: &Arc<Self>, read: &mut ShareRead, may_block: bool) -> Result<ReadOutcome, ErrorCode> {
        while let Some(wanted) = self.offsets_to_read(read)? {
            let offsets = &wanted.offsets;
            if !may_block && !self.partition.is_recent(offsets.start) {
                return Ok(ReadOutcome::NeedsDisk);
            }
            let ShareRead { max_bytes, has_records, config: ShareGroupConfig { isolation, .. }, .. } = *read;
            let local_bytes = if may_block { max_bytes.min(OLD_READ_BYTES) } else { max_bytes };
            let visible = offsets.start..self.partition.readable_to(isolation);
            let found = match self.context.remote_for(&self.partition, offsets.start) {
                Some(reader) => {
                    let reads = read.remote.get_or_insert_with(|| Box::new(RemoteReads::new(reader, max_bytes, 1)));
                    reads.read(&self.partition, offsets.start, REMOTE_READ_BYTES, max_bytes, !has_records, isolation)?
                }
                None => match self.partition.read_range_as(may_block, visible, local_bytes, !has_records, isolation) {
                    Ok(found) => found,
                    Err(LogError::NotCached) => return Ok(ReadOutcome::NeedsDisk),
                    // The local log start offset has just moved.
                    Err(LogError::OffsetOutOfRange { .. }) => return Ok(ReadOutcome::Skipped),
                    // The damage was logged when it was found.
                    Err(LogError::Damaged { .. }) => return Err(self.partition.failure_error()),
                    Err(error) => return Err(self.read_error(&error, matches!(error, LogError::Corrupt { .. }))),
                },
            };
            let Some(found) = found else { break };
            let Some(batches) = self.scan(&found, &wanted, may_block)? else { return Ok(ReadOutcome::NeedsDisk) };
            let due_bytes = batches.iter().rfind(|batch| batch.due_ms.is_none()).map_or(0, |batch| batch.bytes.end);
            let now_ms = self.context.ticks_ms();
            let mut state = self.lock();
            let ranges = match &mut state.engine {
                Ok(Some(engine)) if engine.next_offset() == Some(offsets.start) && !read.member.is_closed() => {
                    // Before the acquisition, because withholding acquired records would use up their deliveries.
                    read.throttle_ms =
                        read.metered.as_ref().map_or(0, |client| client.throttle.try_charge_fetch(due_bytes));
                    if read.throttle_ms > 0 {
                        return Ok(ReadOutcome::Throttled);
                    }
                    engine.acquire(&read.member.id, read.limits, &batches, now_ms)
                }
                // Another request came first.
                _ => continue,
            };
            self.watch_deadlines(&state, now_ms);
            self.flush(state);
            if let Some(reads) = &mut read.remote {
                reads.collect(&self.partition, due_bytes);
            }
            let (Some(first), Some(last)) = (ranges.first(), ranges.last()) else { return Ok(ReadOutcome::Skipped) };
            // A range that ends in a gap gets the next batch too, because clients ignore ranges without batches.
            let batch_at = |offset| &batches[batches.partition_point(|batch| batch.offsets.end.0 <= offset)].bytes;
            let bytes = batch_at(first.first_offset).start..batch_at(last.last_offset).end;
            read.limits.max_records -= ranges.iter().map(|it| it.last_offset - it.first_offset + 1).sum::<i64>();
            (read.max_bytes, read.has_records) = (read.max_bytes.saturating_sub(bytes.len()), true);
            let slice = Slice { position: found.slice.position + bytes.start as u64, len: bytes.len(), ..found.slice };
            return Ok(ReadOutcome::Acquired(AcquiredSlice { slice, ranges }));
        }
        Ok(ReadOutcome::Nothing)
    }

    /// When to look at a batch again, in ticks, if the group's delay holds it. That is soon also for a long delay, because
    /// the setting, the wall clock or the log start may change.
    fn due_ms(&self, wanted: &Wanted, header: &Header) -> Option<i64> {
        let timestamp =
            header.max_timestamp.filter(|_| wanted.delay_ms > 0 && header.offsets.start >= wanted.first_new)?;
        let left_ms = timestamp.saturating_add(wanted.delay_ms) - self.context.env.now_ms();
        (left_ms > 0).then(|| self.context.ticks_ms() + left_ms.min(MAX_SLEEP_MS))
    }

    /// `None` if that needs the disk, and must not block.
    fn scan(&self, found: &FetchedSlice, wanted: &Wanted, may_block: bool) -> Result<Option<Vec<LogBatch>>, ErrorCode> {
        let offsets = &wanted.offsets;
        let cached_only = (!may_block).then(|| CachedOnly::begin(Guess::Cached));
        let scanned =
            scan_headers(found, offsets, self.partition.high_watermark(), |header| self.due_ms(wanted, header));
        if cached_only.is_some_and(CachedOnly::has_missed) {
            return Ok(None);
        }

        match scanned {
            // A follower may have truncated the file.
            _ if !self.partition.is_leader() => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            Ok(batches) if batches.is_empty() => {
                self.partition.repair().request_check(Check::Read(offsets.start, 0));
                Err(self.read_error(&format!("the batch at offset {} has an invalid header", offsets.start), true))
            }
            Ok(batches) => Ok(Some(batches)),
            Err(error) => {
                let code = self.read_error(&error, false);
                self.partition.read_failed(found.slice.segment, error);
                Err(code)
            }
        }
    }

    fn read_error(&self, error: &dyn std::fmt::Display, is_corrupt: bool) -> ErrorCode {
        tracing::error!(partition = %self.partition, %error, "a read failed");
        if is_corrupt && !self.partition.repair().may_be_repaired() {
            ErrorCode::CORRUPT_MESSAGE
        } else {
            self.partition.failure_error()
        }
    }
}

/// Lists the batches of a slice that cover as many offsets as `wanted`, up to the first incomplete or invalid one. A
/// batch that is not due is the last.
fn scan_headers(
    found: &FetchedSlice,
    wanted: &Range<Offset>,
    high_watermark: Offset,
    due_ms: impl Fn(&Header) -> Option<i64>,
) -> io::Result<Vec<LogBatch>> {
    let slice = &found.slice;
    let mut batches = Vec::<LogBatch>::new();
    let (mut buffer, mut buffer_at) = (Vec::new(), 0);
    let (mut position, mut next, mut until) = (0, wanted.start, wanted.end);
    while position < slice.len && next < until {
        if (position + BATCH_OVERHEAD).min(slice.len) > buffer_at + buffer.len() {
            let is_small = batches.last().is_some_and(|batch| batch.bytes.len() < SMALL_BATCH_BYTES);
            buffer.resize((slice.len - position).min(if is_small { READ_AHEAD_BYTES } else { BATCH_OVERHEAD }), 0);
            slice.file.read_exact_at(&mut buffer, slice.position + position as u64)?;
            buffer_at = position;
        }
        let Some(header) = parse_header(&buffer[position - buffer_at..], next) else { break };
        let due_ms = due_ms(&header);
        let Header { offsets, size, producer_id, .. } = header;
        if position + size > slice.len || offsets.is_empty() || offsets.end > high_watermark {
            break;
        }
        if batches.is_empty() {
            // A leading gap does not count.
            until = until.saturating_add(offsets.start - next);
        }
        let mut aborted = found.aborted.iter().filter(|txn| Some(txn.producer_id) == producer_id);
        let is_aborted = aborted.any(|txn| (txn.first_offset..txn.last_offset).contains(&offsets.start));
        next = offsets.end;
        batches.push(LogBatch { offsets, bytes: position..position + size, is_aborted, due_ms });
        position += size;
        if due_ms.is_some() {
            break;
        }
    }
    Ok(batches)
}

/// The offsets begin at `next` or later.
fn parse_header(header: &[u8], next: Offset) -> Option<Header> {
    let int = |at: usize| Some(i32::from_be_bytes(*header.get(at..)?.first_chunk()?));
    let long = |at: usize| Some(i64::from_be_bytes(*header.get(at..)?.first_chunk()?));
    let offset = Offset(long(0)?);
    let size = LOG_OVERHEAD + usize::try_from(int(LENGTH_AT)?).ok()?;
    let timestamp = |at| long(at).filter(|ms| *ms >= 0);
    let magic = header.get(MAGIC_AT)?.cast_signed();
    if magic < MAGIC {
        // A message of format 0 or 1 states only its last offset.
        let max_timestamp = timestamp(LEGACY_TIMESTAMP_AT).filter(|_| magic == 1);
        return Some(Header { offsets: next..offset.saturating_add(1), size, producer_id: None, max_timestamp });
    }
    let end = offset.saturating_add(i64::from(int(LAST_OFFSET_DELTA_AT)?) + 1);
    // A mirror's filler can span billions of offsets. As a gap before its last one, they are passed in one step.
    let is_filler = int(COUNT_AT) == Some(0) && long(PRODUCER_ID_AT) == Some(NO_PRODUCER_ID);
    let start = if is_filler { end.saturating_add(-1) } else { offset };
    Some(Header {
        offsets: start.max(next)..end,
        size,
        producer_id: long(PRODUCER_ID_AT),
        max_timestamp: timestamp(MAX_TIMESTAMP_AT),
    })
}

#[cfg(test)]
mod tests {
    use milena_replica::partition::push_fillers;
    use milena_types::LeaderEpoch;

    use super::*;

    #[test]
    fn only_the_last_offset_of_a_filler_is_acquired() {
        let mut filler = Vec::new();
        push_fillers(&mut filler, Offset(5)..Offset(1_000_000), LeaderEpoch(0));
        assert_eq!(parse_header(&filler, Offset(7)).unwrap().offsets, Offset(999_999)..Offset(1_000_000));
    }
}

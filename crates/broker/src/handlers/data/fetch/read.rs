//! Executes the reads of a Fetch. For each partition it locates a file range and does not load the records.

use std::sync::Arc;

use milena_log::{AbortedTxn, EpochEnd, LogError, Slice};
use milena_protocol::messages::fetch_response::RelayPointer;
use milena_protocol::reuse::Reused;
use milena_protocol::{ErrorCode, reused};
use milena_replica::buffer::leased;
use milena_replica::fetcher::RelayMode;
use milena_types::{BrokerId, Offset, Route};

use super::context::{Fetch, RemoteUse, SessionUse};
use super::relay;
use super::sessions::Slot;
use milena_replica::partition::{FetchedSlice, Isolation, Partition, Relayed};

/// The read result of one partition.
pub(super) struct PartitionRead {
    /// The partition's error code.
    pub error: ErrorCode,
    /// Offset after the last record that the whole ISR has, or -1.
    pub high_watermark: i64,
    /// Offset of the first record of an open transaction, else the high watermark, or -1.
    pub last_stable_offset: i64,
    /// First offset of the log, or -1.
    pub log_start: i64,
    /// The epoch and end offset at which the client's log diverges from this one.
    pub diverging: Option<EpochEnd>,
    /// The follower that the consumer should read from instead.
    pub preferred_replica: Option<BrokerId>,
    /// File range of the records.
    pub slice: Option<Slice>,
    /// When their segment was last written, or -1.
    pub written_ms: i64,
    /// The partition that the records belong to.
    pub partition: Option<Arc<Partition>>,
    /// Aborted transactions in the range, for read-committed consumers.
    pub aborted: Vec<AbortedTxn>,
    /// The partition does not exist. This is known without reading, and does not end the wait.
    pub unknown: bool,
    /// The lookup needs the disk, and must not block.
    pub is_uncached: bool,
    /// The route of the records, if the relay has chosen it.
    pub route: Option<Route>,
}

impl PartitionRead {
    /// A result without offsets or records.
    pub(super) fn new(error: ErrorCode, unknown: bool) -> Self {
        Self {
            error,
            high_watermark: -1,
            last_stable_offset: -1,
            log_start: -1,
            diverging: None,
            preferred_replica: None,
            slice: None,
            written_ms: -1,
            partition: None,
            aborted: Vec::new(),
            unknown,
            is_uncached: false,
            route: None,
        }
    }

    #[inline(always)]
    fn set_records(&mut self, partition: &Arc<Partition>, found: Option<FetchedSlice>) {
        if let Some(FetchedSlice { slice, aborted }) = found {
            self.slice = Some(slice);
            self.partition = Some(Arc::clone(partition));
            self.aborted = aborted;
        }
    }

    /// Replaces the result with an error.
    pub(super) fn fail(&mut self, error: ErrorCode) {
        *self = Self::new(error, false);
    }

    /// Whether the client has to truncate its log or to fetch from another broker.
    pub(super) fn is_redirected(&self) -> bool {
        self.diverging.is_some() || self.preferred_replica.is_some()
    }

    /// Whether it has records, or pointers to them.
    pub(super) fn has_records(&self) -> bool {
        self.slice.is_some() || self.route == Some(Route::Store)
    }

    /// Whether it has nothing but offsets for the client.
    #[inline]
    pub(super) fn is_idle(&self) -> bool {
        !self.has_records() && self.error == ErrorCode::NONE && !self.is_redirected()
    }

    /// Bytes of records.
    pub(super) fn len(&self) -> usize {
        self.slice.as_ref().map_or(0, |slice| slice.len)
    }
}

/// Whether a read may block on the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadSource {
    /// Only recent records that are cached. Returns immediately.
    Memory,
    /// Any records. May block on the disk.
    Disk,
}

/// How much the next partition may add to the response.
#[derive(Clone, Copy)]
struct ReadLimit {
    source: ReadSource,
    /// The remainder of the request's `max_bytes`.
    bytes_left: i64,
    /// The response has no records yet. Its first batch may exceed all limits, so that the client makes progress.
    at_least_one: bool,
}

/// The read results of all partitions, in the order of the fetch's slots.
pub(super) struct Read {
    /// One for each slot.
    pub partitions: Reused<PartitionRead>,
    /// The records that the follower downloads.
    pub pointers: Vec<RelayPointer>,
    /// Bytes of records in all partitions.
    bytes: i64,
    /// A partition has a result other than records that the client must get at once.
    pub ends_wait: bool,
    /// The fetch has no partition that could get records, and is not an idle fetcher's poll.
    nothing_to_wait_for: bool,
    /// Some records are not in memory. This result is unusable, and the read must be repeated with [`ReadSource::Disk`],
    /// or after the fetch is prepared for tiered storage.
    pub wants_disk: bool,
}

impl Read {
    /// Whether any partition has records.
    pub(super) fn has_records(&self) -> bool {
        self.bytes > 0
    }

    /// Whether this result completes the fetch without waiting for more data.
    pub(super) fn is_complete(&self, fetch: &Fetch) -> bool {
        if self.wants_disk {
            return false;
        }
        fetch.max_wait.is_zero()
            || self.ends_wait
            || self.nothing_to_wait_for
            || self.bytes >= fetch.min_bytes
            || matches!(fetch.session, SessionUse::Rejected(_))
    }
}

/// Whether a [`read`] is certain to find nothing that completes the fetch. It costs a few loads for each partition.
pub(super) fn must_wait(fetch: &Fetch) -> bool {
    if fetch.min_bytes <= 0
        || fetch.max_wait.is_zero()
        || !fetch.closer_brokers.is_empty()
        || fetch.relay == RelayMode::Pointers
    {
        return false;
    }

    let isolation = fetch.isolation();
    let mut partitions = fetch.partitions.lock();
    !partitions.is_empty() && partitions.slots().iter().all(|slot| has_nothing(slot, fetch, isolation))
}

/// Whether the client is at the end of a partition that this broker leads, and would get no error, no new log start
/// offset and no diverging epoch.
#[inline]
fn has_nothing(slot: &Slot, fetch: &Fetch, isolation: Isolation) -> bool {
    let Ok(partition) = &slot.partition else { return false };
    let epochs = slot.epochs();
    slot.offset == partition.readable_to(isolation)
        && partition.reaches(slot.offset)
        && !partition.is_retired()
        && partition.check_leader(epochs.current).is_ok()
        && slot.follower_error.is_none()
        && !(0..partition.log_start_offset().0).contains(&slot.sent_log_start)
        && epochs.last_fetched.is_none_or(|epoch| fetch.diverging_epoch(partition, epoch, slot.offset) == Ok(None))
}

/// Reads all partitions within the limits of the request.
pub(super) fn read(fetch: &Fetch, source: ReadSource) -> Read {
    let mut partitions = fetch.partitions.lock();
    let has_parked = partitions.has_parked();
    let mut read = match source {
        ReadSource::Memory => read_slots(partitions.slots(), fetch, source),
        ReadSource::Disk => {
            // Release the lock, so that the session's next request does not wait for the disk. Building the response
            // detects such a request.
            let slots = partitions.slots().to_vec();
            drop(partitions);
            let mut read = read_slots(&slots, fetch, source);

            // Filtered records may end before the limit although more follow, so a wait would not add to them.
            let mut found = read.partitions.iter().filter_map(|read| read.partition.as_ref());
            read.ends_wait |= found.any(|partition| is_filtered(partition, fetch));
            read
        }
    };

    // A parked partition has no slot, but may get records during the wait.
    read.nothing_to_wait_for &= !has_parked;
    read
}

fn read_slots(slots: &[Slot], fetch: &Fetch, source: ReadSource) -> Read {
    let mut read = Read {
        partitions: reused!(PartitionRead),
        pointers: Vec::new(),
        bytes: 0,
        ends_wait: false,
        nothing_to_wait_for: fetch.relay != RelayMode::Idle,
        wants_disk: false,
    };
    read.partitions.reserve(slots.len());

    let mut bytes_left = fetch.max_bytes;
    for slot in slots {
        if source == ReadSource::Memory && needs_disk(slot, fetch) {
            read.wants_disk = true;
            break;
        }

        // The result is filled in place, because moving it costs more than reading an idle partition.
        read.partitions.push(PartitionRead::new(ErrorCode::NONE, false));
        let part = read.partitions.last_mut().expect("one was just added");
        let limit = ReadLimit { source, bytes_left, at_least_one: read.bytes == 0 };
        read_slot(part, slot, fetch, limit);
        if fetch.is_relayed(slot) {
            read.ends_wait |= read_relayed(part, slot, fetch, limit, &mut read.pointers);
        }

        read.wants_disk |= part.is_uncached;
        read.nothing_to_wait_for &= part.unknown;
        if part.error != ErrorCode::NONE {
            read.ends_wait |= !part.unknown;
            // A follower gets this error. Any other fetch is prepared for tiered storage, and read again.
            read.wants_disk |= part.error == ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE && fetch.follower.is_none();
        }
        read.ends_wait |= part.is_redirected();
        // DeleteRecords waits for the followers to take over the log start offset.
        read.ends_wait |= fetch.follower.is_some() && (0..part.log_start).contains(&slot.sent_log_start);

        let len = part.len() as i64;
        read.bytes += len;
        if !part.unknown {
            bytes_left = (bytes_left - len).max(0);
        }
    }

    if !read.pointers.is_empty() {
        relay::keep_oldest_objects(&mut read.pointers);
    }
    read
}

/// Whether the slot has records to return that may not be in memory.
#[inline]
fn needs_disk(slot: &Slot, fetch: &Fetch) -> bool {
    let Ok(partition) = &slot.partition else { return false };
    !partition.is_recent(slot.offset) && slot.offset < partition.readable_to(fetch.isolation()) && !slot.is_throttled
}

/// Adds the released records of a partition, or pointers to them. Returns whether the follower must get the response now.
#[inline(never)]
fn read_relayed(
    read: &mut PartitionRead,
    slot: &Slot,
    fetch: &Fetch,
    limit: ReadLimit,
    pointers: &mut Vec<RelayPointer>,
) -> bool {
    let (Ok(partition), Some(follower)) = (&slot.partition, fetch.follower) else { return false };
    if read.error != ErrorCode::NONE || read.is_redirected() {
        return false;
    }

    match partition.relay().lookup(follower.id, slot.offset, pointers) {
        Relayed::Held => {}
        Relayed::Stored => read.route = Some(Route::Store),
        Relayed::Direct(end, route) => {
            read.route = Some(route);
            if let Err(error) = read_records(read, partition, slot, fetch, end, limit) {
                read.fail(error);
            }
        }
    }

    // A new high watermark ends a relayed fetch, because the follower's consumers would otherwise wait for the
    // next object.
    read.route == Some(Route::Store)
        || (read.high_watermark > slot.sent_high_watermark && partition.relay().is_relaying())
}

fn read_slot(read: &mut PartitionRead, slot: &Slot, fetch: &Fetch, limit: ReadLimit) {
    match &slot.partition {
        // The partition was deleted, or its log directory failed, while the fetch waited.
        Ok(partition) if partition.is_retired() => read.fail(partition.retired_error()),
        Ok(partition) => {
            if let Err(error) = read_partition(read, partition, slot, fetch, limit) {
                read.fail(error);
            }
        }
        Err(error @ (ErrorCode::INCONSISTENT_TOPIC_ID | ErrorCode::NOT_LEADER_OR_FOLLOWER)) => read.fail(*error),
        Err(error) => *read = PartitionRead::new(*error, true),
    }
}

/// Checks that this replica may serve the fetch.
#[inline(always)]
pub(super) fn check_serves(partition: &Partition, slot: &Slot, fetch: &Fetch) -> Result<(), ErrorCode> {
    match slot.epochs().current {
        current if !fetch.allows_follower => partition.check_leader(current),
        // The replica looks like a follower, but its offsets may be those of a lost log.
        _ if partition.tiering().awaits_remote_check() && !fetch.is_repair => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
        Some(current) => partition.check_leader_epoch(current),
        None => Ok(()),
    }
}

/// Checks that this replica may serve the fetch, and then reads its offsets and records.
fn read_partition(
    read: &mut PartitionRead,
    partition: &Arc<Partition>,
    slot: &Slot,
    fetch: &Fetch,
    limit: ReadLimit,
) -> Result<(), ErrorCode> {
    check_serves(partition, slot, fetch)?;
    if let Some(error) = slot.follower_error {
        return Err(error);
    }

    // The last stable offset is loaded first, so that it is never above the high watermark.
    read.last_stable_offset = partition.last_stable_offset().0;
    read.high_watermark = partition.high_watermark().0;
    read.log_start = partition.log_start_offset().0;

    if !fetch.closer_brokers.is_empty() {
        read.preferred_replica = partition.preferred_read_replica(&fetch.closer_brokers, slot.offset);
    }
    if let Some(last_fetched) = slot.epochs().last_fetched.filter(|_| slot.offset >= partition.log_start_offset()) {
        read.diverging = fetch.diverging_epoch(partition, last_fetched, slot.offset)?;
    }
    if read.is_redirected() {
        return Ok(());
    }

    if !partition.reaches(slot.offset) {
        // A consumer that has come from a mirror's source waits for the copy. An error would reset its offset.
        if fetch.is_consumer()
            && partition.mirror().awaits_promotion()
            && slot.offset >= partition.local_log_start_offset()
        {
            return Ok(());
        }
        return read_remote(read, partition, slot, fetch, limit);
    }

    let end = partition.readable_to(fetch.isolation());
    if slot.offset >= end || slot.is_throttled {
        return Ok(());
    }

    // A copy of committed records keeps their age.
    if fetch.is_mirror || (fetch.follower.is_some() && slot.offset.0 < read.high_watermark) {
        read.written_ms = written_ms(partition, slot.offset, limit.source);
    }

    // A relayed follower gets its records from `read_relayed`.
    if fetch.is_relayed(slot) { Ok(()) } else { read_records(read, partition, slot, fetch, end, limit) }
}

/// When the segment with this offset was last written. If that is unknown, the copy counts as new, and so stays for longer.
fn written_ms(partition: &Partition, offset: Offset, source: ReadSource) -> i64 {
    let written_ms = match source {
        ReadSource::Memory => partition.log().known_written_ms(offset),
        ReadSource::Disk => partition.read_view(|log| log.view_from(offset), |view| view.written_ms(offset).ok()),
    };
    written_ms.unwrap_or(i64::MAX)
}

#[inline(always)]
fn read_records(
    read: &mut PartitionRead,
    partition: &Arc<Partition>,
    slot: &Slot,
    fetch: &Fetch,
    end: Offset,
    limit: ReadLimit,
) -> Result<(), ErrorCode> {
    // Kafka rejects a negative limit only when it starts to read.
    let max_bytes = i64::from(slot.max_bytes).min(limit.bytes_left);
    let max_bytes = usize::try_from(max_bytes).map_err(|_| ErrorCode::UNKNOWN_SERVER_ERROR)?;
    if max_bytes == 0 && !limit.at_least_one {
        return Ok(());
    }

    let may_block = limit.source == ReadSource::Disk;
    match partition.read_range_as(may_block, slot.offset..end, max_bytes, limit.at_least_one, fetch.isolation()) {
        // An empty batch is never recent.
        Ok(Some(found)) if found.slice.cold && is_filtered(partition, fetch) => {
            return read_filtered(read, partition, slot, fetch, limit);
        }
        Ok(found) => read.set_records(partition, found),
        Err(LogError::NotCached) => read.is_uncached = true,
        // The local segment may just have been deleted.
        Err(LogError::OffsetOutOfRange { .. }) => return read_remote(read, partition, slot, fetch, limit),
        Err(error) => return Err(code_of(partition, fetch, &error)),
    }
    Ok(())
}

/// Whether the partition may have empty batches that the client must not get.
#[inline]
fn is_filtered(partition: &Partition, fetch: &Fetch) -> bool {
    partition.mirror().may_have_fillers() && fetch.hides_empty_batches()
}

/// Reads a mirror's copy without its empty batches.
#[cold]
fn read_filtered(
    read: &mut PartitionRead,
    partition: &Arc<Partition>,
    slot: &Slot,
    fetch: &Fetch,
    limit: ReadLimit,
) -> Result<(), ErrorCode> {
    let max_bytes = usize::try_from(i64::from(slot.max_bytes).min(limit.bytes_left)).unwrap_or(0);

    let offsets = slot.offset..partition.readable_to(fetch.isolation());
    let find = |max_bytes| {
        partition.mirror().read_for_consumer(offsets.clone(), max_bytes, limit.at_least_one, fetch.isolation())
    };

    let mut found = find(max_bytes);
    if let Ok(Some(FetchedSlice { slice, .. })) = &mut found
        && slice.file.in_memory(0).is_some()
        && let Some(copies) = &fetch.copies
    {
        match copies.try_take(slice.len).ok().filter(|_| milena_net::free_for_copies(copies) > 0) {
            Some(lease) => slice.file = leased(Arc::clone(&slice.file), lease),
            // A single batch needs no copy.
            None => found = find(1),
        }
    }

    match found {
        Ok(found) => read.set_records(partition, found),
        Err(LogError::OffsetOutOfRange { .. }) => return read_remote(read, partition, slot, fetch, limit),
        Err(error) => return Err(code_of(partition, fetch, &error)),
    }
    Ok(())
}

/// Reads an offset outside the local log.
#[cold]
fn read_remote(
    read: &mut PartitionRead,
    partition: &Arc<Partition>,
    slot: &Slot,
    fetch: &Fetch,
    limit: ReadLimit,
) -> Result<(), ErrorCode> {
    if !partition.is_remote(slot.offset) || matches!(fetch.remote, RemoteUse::Disabled) {
        return Err(ErrorCode::OFFSET_OUT_OF_RANGE);
    }

    let Some(mut reads) = fetch.remote.reads() else {
        // Only a follower gets this error. Any other fetch is prepared and read again.
        read.error = ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE;
        read.last_stable_offset = -1;
        return Ok(());
    };

    let ReadLimit { bytes_left, at_least_one, .. } = limit;
    let max_bytes = usize::try_from(slot.max_bytes).map_err(|_| ErrorCode::UNKNOWN_SERVER_ERROR)?;
    let bytes_left = usize::try_from(bytes_left).map_err(|_| ErrorCode::UNKNOWN_SERVER_ERROR)?;
    if slot.offset < partition.readable_to(fetch.isolation()) && (at_least_one || max_bytes.min(bytes_left) > 0) {
        let found = reads.read(partition, slot.offset, max_bytes, bytes_left, at_least_one, fetch.isolation())?;
        if fetch.is_mirror && found.is_some() {
            read.written_ms = reads.written_ms(partition, slot.offset).unwrap_or(-1);
        }
        read.set_records(partition, found);
    }
    Ok(())
}

fn code_of(partition: &Partition, fetch: &Fetch, error: &LogError) -> ErrorCode {
    match error {
        LogError::Damaged { .. } if fetch.is_repair => return ErrorCode::CORRUPT_MESSAGE,
        LogError::Damaged { .. } => return partition.failure_error(),
        _ => {}
    }

    tracing::error!(%partition, %error, "a read failed");
    match error {
        LogError::Corrupt { .. } if !partition.repair().may_be_repaired() => ErrorCode::CORRUPT_MESSAGE,
        _ => partition.failure_error(),
    }
}

#[cfg(test)]
mod tests {
    use milena_types::Offset;

    use std::sync::Arc;
    use std::time::Duration;

    use milena_io::{SimDisk, StepKind};
    use milena_log::{TxnMarker, VerificationStart};
    use milena_net::Outgoing;
    use milena_records::{BatchBuilder, EndTransaction};
    use parking_lot::Mutex;

    use super::super::reply;
    use super::*;
    use crate::handlers::data::fetch::sessions::{FetchPartitions, TopicKey};
    use milena_replica::replicas::Replicas;
    use milena_replica::testing::partitions::{EPOCH, append, topic_on};

    /// Partition `t-0` with offsets 0 to 3. The first three were written before a restart.
    fn partition(disk: &Arc<SimDisk>) -> Arc<Partition> {
        topic_on(disk, &[&[&[1, 2], &[3]]]);
        only(&topic_on(disk, &[&[&[4]]]))
    }

    fn only(replicas: &Replicas) -> Arc<Partition> {
        Arc::clone(replicas.topics().by_name("t").unwrap().partition(0).unwrap())
    }

    fn fetch(partition: &Arc<Partition>, offset: i64) -> Fetch {
        let mut partitions = FetchPartitions::default();
        let slot = || Slot::new(Arc::clone(&partition.topic), 0, Ok(Arc::clone(partition)));
        let mut slots = partitions.topic(TopicKey::Name("t".into()));
        let slot = slots.entry(0, slot);
        (slot.offset, slot.max_bytes, slot.current_leader_epoch, slot.last_fetched_epoch) =
            (Offset(offset), 1 << 20, -1, -1);
        Fetch {
            version: 12,
            correlation_id: 1,
            logged: None,
            max_wait: Duration::from_secs(9),
            min_bytes: 1,
            max_bytes: 1 << 20,
            isolation: 0,
            partitions: Arc::new(Mutex::new(partitions)),
            session: SessionUse::None,
            ..Fetch::default()
        }
    }

    #[test]
    fn only_recent_records_are_read_without_the_disk() {
        let partition = partition(&Arc::new(SimDisk::new(0)));
        assert_eq!(
            [-1, 0, 2, 3, 4, 5].map(|offset| partition.is_recent(Offset(offset))),
            [true, false, false, true, true, true]
        );
        for (offset, is_far) in [(0, true), (2, true), (3, false)] {
            let fetch = fetch(&partition, offset);
            let at_once = read(&fetch, ReadSource::Memory);
            assert_eq!((at_once.wants_disk, at_once.is_complete(&fetch)), (is_far, !is_far));
            let read = read(&fetch, ReadSource::Disk);
            assert!(read.is_complete(&fetch));
            let slice = read.partitions[0].slice.as_ref().unwrap();
            assert_eq!((slice.cold, slice.position > 0), (is_far, offset > 1));
        }
    }

    #[test]
    fn recent_records_that_were_evicted_are_neither_located_nor_copied_on_a_reactor() {
        let disk = Arc::new(SimDisk::new(0));
        let partition = only(&topic_on(&disk, &[&[&[1, 2]]]));
        disk.evict();
        let reads = disk.reads();

        // The position of a batch is known, but an offset within it needs a lookup.
        let (known, looked_up) = (fetch(&partition, 0), fetch(&partition, 1));
        assert!(read(&looked_up, ReadSource::Memory).wants_disk);
        let mut found = read(&known, ReadSource::Memory);
        assert!(found.is_complete(&known));
        let state = super::super::tests::state(Replicas::default(), &[]);
        reply::respond(&known, &mut found, &state, &mut Outgoing::new()).unwrap();
        assert_eq!((found.partitions[0].error, disk.reads()), (ErrorCode::NONE, reads));

        assert!(read(&looked_up, ReadSource::Disk).has_records());
    }

    #[test]
    fn the_end_of_a_log_that_was_not_written_for_long_is_left_to_the_disk() {
        let partition = partition(&Arc::new(SimDisk::new(0)));
        let wants_disk = |offset| read(&fetch(&partition, offset), ReadSource::Memory).wants_disk;
        partition.age_recent();
        assert!(!wants_disk(3));
        partition.age_recent();
        assert_eq!([3, 4].map(wants_disk), [true, false]);
        append(&partition, &[5]);
        assert_eq!([3, 4].map(wants_disk), [true, false]);
    }

    #[test]
    fn a_read_that_waits_for_the_disk_holds_no_append_up() {
        milena_testkit::wait::arm_watchdog();

        let disk = Arc::new(SimDisk::new(0));
        let partition = partition(&disk);
        let fetch = fetch(&partition, 0);
        disk.hold(StepKind::Read);
        let read = std::thread::scope(|scope| {
            let reading = scope.spawn(|| read(&fetch, ReadSource::Disk));
            milena_testkit::wait::wait_until("the read", || disk.held(StepKind::Read) > 0);
            append(&partition, &[5]);
            disk.release(StepKind::Read);
            reading.join().unwrap()
        });
        assert_eq!((read.partitions[0].high_watermark, partition.high_watermark()), (4, Offset(5)));
        assert!(read.partitions[0].len() > 0);
    }

    #[test]
    fn compacted_offsets_are_not_reported_missing_after_a_policy_change() {
        let disk = Arc::new(SimDisk::new(0));
        {
            let partition = only(&topic_on(&disk, &[&[&[1]]]));
            let mut builder = BatchBuilder::new().base_offset(10).leader_epoch(EPOCH);
            builder.push(2, None, Some(b"value"), &[]);
            let mut log = partition.bare_log();
            log.append_copy(&builder.build().unwrap(), 0).unwrap();
            log.close().unwrap();
        }
        let partition = only(&topic_on(&disk, &[&[]]));
        let missing = || {
            let found = partition.read(Offset(5), 1 << 20, true, Isolation::Uncommitted).unwrap().unwrap();
            found.slice.missing.map(|missing| (missing.from, missing.to))
        };
        assert_eq!(missing(), Some((Offset(5), Offset(10))));
        for (cleaned_to, expected) in [(10, None), (6, None), (5, Some((Offset(5), Offset(10))))] {
            partition.compaction().set_cleaned_to(Some(Offset(cleaned_to)));
            assert_eq!(missing(), expected, "{cleaned_to}");
        }
    }

    #[test]
    fn collecting_aborted_transactions_does_not_block_appends() {
        milena_testkit::wait::arm_watchdog();

        let disk = Arc::new(SimDisk::new(0));
        {
            let partition = only(&topic_on(&disk, &[&[&[1]]]));
            let start = VerificationStart { producer_id: 7, epoch: 0, base_sequence: 0, epoch_bumps: false, now_ms: 0 };
            let guard = partition.begin_verification(&start).unwrap();
            let mut builder = BatchBuilder::new().producer(7, 0, 0).transactional(true);
            builder.push(2, None, Some(b"value"), &[]);
            partition.append_as_leader(&mut [&mut builder.build().unwrap()], &[guard], 0).unwrap();
            let marker = TxnMarker {
                producer_id: 7,
                producer_epoch: 0,
                end: EndTransaction { committed: false, coordinator_epoch: 0 },
                transaction_version: 1,
                log_append_time: false,
            };
            partition.append_marker(&marker, None, 0).unwrap().unwrap();
            partition.bare_log().close().unwrap();
        }
        let partition = only(&topic_on(&disk, &[&[&[4]]]));
        let fetch = Fetch { isolation: 1, ..fetch(&partition, 0) };
        disk.hold_where(StepKind::Read, ".txnindex");
        let read = std::thread::scope(|scope| {
            let reading = scope.spawn(|| read(&fetch, ReadSource::Disk));
            milena_testkit::wait::wait_until("the read", || disk.held(StepKind::Read) > 0);
            append(&partition, &[5]);
            disk.release(StepKind::Read);
            reading.join().unwrap()
        });
        assert_eq!(partition.high_watermark(), Offset(5));
        let aborted: Vec<_> = read.partitions[0].aborted.iter().map(|it| (it.producer_id, it.first_offset)).collect();
        assert_eq!(aborted, [(7, Offset(1))]);
    }

    #[test]
    fn a_session_can_be_resumed_while_its_records_are_read() {
        milena_testkit::wait::arm_watchdog();

        let disk = Arc::new(SimDisk::new(0));
        let partition = partition(&disk);
        let fetch = fetch(&partition, 0);
        let while_held = |read: &(dyn Fn() + Sync)| {
            disk.hold(StepKind::Read);
            std::thread::scope(|scope| {
                let reading = scope.spawn(read);
                milena_testkit::wait::wait_until("the read", || disk.held(StepKind::Read) > 0);
                let is_free = fetch.partitions.try_lock().is_some();
                disk.release(StepKind::Read);
                reading.join().unwrap();
                is_free
            })
        };
        let found = Mutex::new(None);
        assert!(while_held(&|| *found.lock() = Some(read(&fetch, ReadSource::Disk))));
        // The records are copied into the response.
        assert!(while_held(&|| {
            let (state, mut out) = (super::super::tests::state(Replicas::default(), &[]), Outgoing::new());
            reply::respond(&fetch, found.lock().as_mut().unwrap(), &state, &mut out).unwrap();
            assert!(out.bytes.len() > 61);
        }));
    }
}

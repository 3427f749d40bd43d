//! Builds Fetch responses. Small slices of records are copied into the response buffer. Larger ones are sent from the
//! file to the socket, and so are those that are not cached, or for which the memory of responses has no room.

use milena_acl::Operation;
use milena_types::BrokerId;
use std::borrow::Cow;
use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::sync::Arc;
use tokio::time::Instant;

use milena_io::{CachedOnly, FileExt, Guess};
use milena_log::{AbortedTxn, Slice, TailBudget};
use milena_net::{FileOwner, FileRange, Outgoing, free_for_copies};
use milena_protocol::messages::fetch_request::FetchRequest;
use milena_protocol::messages::fetch_response::{
    AbortedTransaction, EpochEndOffset, FetchResponse, FetchableTopicResponse, LeaderIdAndEpoch, NodeEndpoint,
    PartitionData, RelayPointer,
};
use milena_protocol::reuse::Reused;
use milena_protocol::{ErrorCode, Gap, Records, Writer, reused};

use super::context::{FIRST_TOPIC_ID_VERSION, Fetch, SessionUse};
use super::read::{PartitionRead, Read};
use super::sessions::{FetchPartitions, FetchSessions, Slot};
use super::success::{self, Content};
use super::{FetchState, consumer, follower, relay, usage};
use crate::handlers::data::leader_hints::{LeaderHints, LeaderLookup};
use milena_api::{Call, RequestError, is_failure, write_response};
use milena_replica::metrics::Traffic;
use milena_replica::partition::{Isolation, Partition};

/// First version that returns the current leader with a leadership error.
const FIRST_LEADER_VERSION: i16 = 16;
/// Slices up to this many bytes are copied, because each file range costs a system call.
const COPY_UP_TO: usize = 32 << 10;
/// A response copies at most this many slices of that size, and one in so many bytes of the memory of responses. Each thread
/// keeps a buffer of that size.
const COPY_DIVISOR: usize = 32;

/// Writes the response to `out`, and records the reported offsets in the session.
///
/// # Errors
/// If the response exceeds the maximum frame size.
pub(super) fn respond(
    fetch: &Fetch,
    read: &mut Read,
    state: &FetchState,
    out: &mut Outgoing,
) -> Result<(), RequestError> {
    if let Some(throttle_time_ms @ 1..) = fetch.throttle_ms.map(|ms| throttle(fetch, read, ms)) {
        return put_throttled(fetch, throttle_time_ms, out);
    }
    if let SessionUse::Rejected(error) = fetch.session {
        return fail_all(fetch, 0, error, out);
    }
    redirect_out_of_range(&mut read.partitions, fetch, state);

    // Copying may block where the kernel cannot tell what is cached, so it happens before the lock is taken.
    let tail_budget = fetch.follower.map(|_| &state.tail_budget);
    let copied = Copied::small(&mut read.partitions, max_copied(fetch, state), tail_budget);
    let mut partitions = fetch.partitions.lock();
    let incremental = match fetch.session {
        // A later request has used the session meanwhile, so the reads may no longer match its slots.
        SessionUse::Incremental { id, request } if request != partitions.newest_request() => {
            return fail_all(fetch, id, ErrorCode::INVALID_FETCH_SESSION_EPOCH, out);
        }
        SessionUse::Incremental { .. } => true,
        _ => false,
    };

    let session_id = session_id(fetch, &partitions, &state.sessions);
    let listed = select_slots(partitions.slots(), &read.partitions, incremental);
    let content = Content { fetch, session_id, slots: partitions.slots(), reads: &read.partitions, listed: &listed };
    let gaps = if success::applies(&content) && read.pointers.is_empty() {
        put_success(&content, &copied, out)?
    } else {
        put_message(&content, &copied, &read.pointers, state, out)?
    };

    // Each slice that was not copied has left a gap, in the order of the response.
    let large = listed.iter().filter(|&&at| copied.ranges[at].is_none()).map(|&at| &read.partitions[at]);
    let large = large.filter_map(|read| read.slice.as_ref().zip(read.partition.as_ref()));
    fill_gaps(out, &gaps, large);
    out.is_replication |= !fetch.is_consumer();

    for read in &*read.partitions {
        if let Some(partition) = &read.partition {
            partition.traffic().count_fetched(read.len(), fetch.follower.is_some());
        }
    }
    if let Some(follower) = fetch.follower {
        follower::note_response(follower, fetch.relay, partitions.slots(), &read.partitions, state, out);
        if fetch.crosses_racks {
            relay::count(fetch.relay, partitions.slots(), read);
        }
    } else if fetch.is_consumer() {
        usage::record(fetch, incremental, &mut partitions, &read.partitions);
    }

    if incremental {
        prepare_next_round(fetch, read, &mut partitions);
    }
    Ok(())
}

/// Moves the partitions that had records to the back, and parks the idle ones.
#[inline]
fn prepare_next_round(fetch: &Fetch, read: &Read, partitions: &mut FetchPartitions) {
    let is_parking_consumer = partitions.may_park() && fetch.is_consumer();
    if is_parking_consumer {
        consumer::note_response(partitions.slots(), &read.partitions);
    }
    if read.has_records() {
        partitions.rotate(|at| read.partitions[at].len() > 0);
    }

    if is_parking_consumer {
        consumer::park_idle(fetch, partitions);
    } else if fetch.follower.is_some() {
        follower::park_idle(fetch, partitions);
    }
}

/// The most bytes of records to copy into a response. Consumers leave a part of the memory to followers.
#[inline]
fn max_copied(fetch: &Fetch, state: &FetchState) -> usize {
    let share = &state.responses;
    let free = if fetch.follower.is_some() { share.free() } else { free_for_copies(share) };
    free.min(share.limit() / COPY_DIVISOR).min(COPY_UP_TO * COPY_DIVISOR)
}

/// Responds with only a throttle time. Nothing is recorded as sent, so the session's next response has all of it.
fn put_throttled(fetch: &Fetch, throttle_time_ms: i32, out: &mut Outgoing) -> Result<(), RequestError> {
    let mut response = FetchResponse { throttle_time_ms, ..Default::default() };
    match fetch.session {
        SessionUse::Incremental { id, .. } => response.session_id = id,
        SessionUse::Rejected(error) => response.error_code = error.0,
        SessionUse::None | SessionUse::Begin => {}
    }
    write_response(&fetch.header(), out, &response).map(drop)
}

/// Replaces a consumer's OFFSET_OUT_OF_RANGE with NOT_LEADER_OR_FOLLOWER while an early failover may have given this
/// broker a successor. The consumer would otherwise reset an offset that is valid there.
#[inline]
fn redirect_out_of_range(reads: &mut [PartitionRead], fetch: &Fetch, state: &FetchState) {
    for read in reads {
        if read.error == ErrorCode::OFFSET_OUT_OF_RANGE
            && fetch.is_consumer()
            && state.failover.may_have_successor(state.clock.monotonic())
        {
            read.error = ErrorCode::NOT_LEADER_OR_FOLLOWER;
        }
    }
}

/// Encodes a response that [`success::applies`] to. Returns the gaps for its large slices.
fn put_success(content: &Content<'_>, copied: &Copied, out: &mut Outgoing) -> Result<Reused<Gap>, RequestError> {
    let mut gaps = reused!(Gap);
    let mut writer = Writer { buf: std::mem::take(&mut out.bytes), gaps: std::mem::take(&mut *gaps) };
    let encoded = success::encode(content, |at| copied.records(content.reads, at), &mut writer);
    out.bytes = writer.buf;
    *gaps = writer.gaps;
    encoded?;
    Ok(gaps)
}

/// Builds any response as a message, and encodes that. Returns the gaps for its large slices.
fn put_message(
    &Content { fetch, session_id, slots, reads, listed }: &Content<'_>,
    copied: &Copied,
    pointers: &[RelayPointer],
    state: &FetchState,
    out: &mut Outgoing,
) -> Result<Reused<Gap>, RequestError> {
    let failed = listed.iter().filter(|&&at| is_failure(reads[at].error));
    for partition in failed.flat_map(|&at| &slots[at].partition) {
        partition.traffic().count_failure(Traffic::FailedFetches);
    }

    let responses = topics(fetch, slots, listed, reads, copied);
    let mut response = FetchResponse { session_id, responses, pointers: pointers.to_vec(), ..Default::default() };
    if fetch.version >= FIRST_LEADER_VERSION && reads.iter().any(|read| is_misdirected(read.error)) {
        let caller = &fetch.client.caller;
        let leaders = LeaderLookup {
            replicas: &state.replicas,
            metadata: &state.metadata,
            caller: fetch.follower.and_then(|_| caller.as_broker().ok()).unwrap_or(caller),
            operation: Operation::Read,
            listener: &fetch.client.peer.listener,
        };
        add_leaders(&mut response, LeaderHints::new(leaders));
        if fetch.follower.is_some() {
            // A broker has the addresses in its metadata.
            response.node_endpoints.clear();
        }
    }

    let gaps = write_response(&fetch.header(), out, &response);
    response.recycle();
    gaps
}

/// Charges the response to the fetch quota, or mutes the connection and returns the throttle time.
#[inline(never)]
fn throttle(fetch: &Fetch, read: &Read, request_throttle_ms: i32) -> i32 {
    let throttle_ms = match request_throttle_ms {
        0 => fetch.client.throttle.try_charge_fetch(read.partitions.iter().map(PartitionRead::len).sum()),
        ms => ms,
    };
    fetch.client.throttle.mute(throttle_ms);
    throttle_ms
}

fn is_misdirected(error: ErrorCode) -> bool {
    matches!(error, ErrorCode::NOT_LEADER_OR_FOLLOWER | ErrorCode::FENCED_LEADER_EPOCH)
}

#[cold]
fn add_leaders(response: &mut FetchResponse<'_>, mut hints: LeaderHints<'_>) {
    for topic in &mut response.responses {
        for data in topic.partitions.iter_mut().filter(|data| is_misdirected(ErrorCode(data.error_code))) {
            let (leader_id, leader_epoch) = hints.current_leader(&topic.topic, topic.topic_id, data.partition_index);
            data.current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
        }
    }
    response.node_endpoints = hints.endpoints(|node_id, host, port, rack| NodeEndpoint { node_id, host, port, rack });
}

/// Rejects an invalid isolation level with a top-level error. Versions without topic ids repeat the error for each
/// requested partition.
pub(super) fn reject_isolation(call: &Call<'_>, out: &mut Outgoing) -> Result<(), RequestError> {
    let request: FetchRequest<'_> = call.request()?;
    let error_code = ErrorCode::UNKNOWN_SERVER_ERROR.0;

    let mut responses = Vec::new();
    if call.header.version < FIRST_TOPIC_ID_VERSION {
        for topic in &request.topics {
            let partitions = topic.partitions.iter().map(|requested| PartitionData {
                partition_index: requested.partition,
                error_code,
                high_watermark: -1,
                records: Some(Records::Bytes(&[])),
                ..Default::default()
            });
            responses.push(FetchableTopicResponse {
                topic: Cow::Owned(topic.topic.to_string()),
                partitions: partitions.collect(),
                ..Default::default()
            });
        }
    }

    let response = FetchResponse { error_code, session_id: request.session_id, responses, ..Default::default() };
    write_response(&call.header, out, &response).map(drop)
}

/// Responds with only a top-level error.
fn fail_all(fetch: &Fetch, session_id: i32, error: ErrorCode, out: &mut Outgoing) -> Result<(), RequestError> {
    let response = FetchResponse { error_code: error.0, session_id, ..Default::default() };
    write_response(&fetch.header(), out, &response).map(drop)
}

/// The session id of the response, or 0. It creates the session that the request has asked for.
fn session_id(fetch: &Fetch, partitions: &FetchPartitions, sessions: &FetchSessions) -> i32 {
    match fetch.session {
        SessionUse::Begin => {
            let by_id = fetch.version >= FIRST_TOPIC_ID_VERSION;
            let size = partitions.size();
            sessions.begin(&fetch.client, &fetch.partitions, size, by_id, fetch.follower.is_some(), Instant::now())
        }
        SessionUse::Incremental { id, .. } => id,
        _ => 0,
    }
}

/// Selects the slots to include in the response, and records the offsets reported for each. A full response has all
/// slots. An incremental one has those with records, an error or changed offsets. Known partitions come first, then
/// unknown topic ids, then other unknown partitions.
fn select_slots(slots: &mut [Slot], reads: &[PartitionRead], incremental: bool) -> Reused<usize> {
    let mut listed = reused!(usize);
    for (at, (slot, read)) in slots.iter_mut().zip(reads).enumerate() {
        let moved = slot.sent_high_watermark != read.high_watermark || slot.sent_log_start != read.log_start;
        let changed = moved || read.has_records() || read.error != ErrorCode::NONE || read.is_redirected();
        if changed || !incremental {
            slot.sent_high_watermark = read.high_watermark;
            slot.sent_log_start = read.log_start;
            listed.push(at);
        }
    }

    if reads.iter().any(|read| read.unknown) {
        listed.sort_by_key(|&at| reads[at].unknown.then_some(reads[at].error != ErrorCode::UNKNOWN_TOPIC_ID));
    }
    listed
}

thread_local! {
    /// Buffer for small slices. It keeps its length, so that it is not zeroed for each response.
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// Small slices of records, copied from their files or tail caches.
struct Copied {
    buffer: Vec<u8>,
    /// Bytes of `buffer` in use.
    len: usize,
    /// The place of each read's records in `buffer`; `None` if they are sent from their file.
    ranges: Reused<Option<Range<usize>>>,
}

impl Copied {
    fn small(reads: &mut [PartitionRead], max_bytes: usize, tail_budget: Option<&TailBudget>) -> Self {
        let mut copied = Self { buffer: BUFFER.take(), len: 0, ranges: reused!(Option<Range<usize>>) };
        for read in reads {
            let range = copied.copy(read, max_bytes, tail_budget);
            copied.ranges.push(range);
        }
        copied
    }

    /// The copy of a read's records, or a gap for them.
    #[inline]
    fn records(&self, reads: &[PartitionRead], at: usize) -> Records<'_> {
        match &self.ranges[at] {
            Some(range) => Records::Bytes(&self.buffer[range.clone()]),
            None => Records::Gap(reads[at].len()),
        }
    }

    /// Copies the records of a read if they are small and cached. A read whose copy fails gets an error and an empty range.
    fn copy(
        &mut self,
        read: &mut PartitionRead,
        max_bytes: usize,
        tail_budget: Option<&TailBudget>,
    ) -> Option<Range<usize>> {
        let start = self.len;
        let Some(slice) = &read.slice else { return Some(start..start) };
        let end = start + slice.len;
        if slice.len > COPY_UP_TO || end > max_bytes {
            return None;
        }

        self.buffer.resize(self.buffer.len().max(end), 0);
        let buffer = &mut self.buffer[start..end];
        let is_cached = read.partition.as_ref().is_some_and(|it| it.copy_cached(slice, buffer, tail_budget));
        if !is_cached && let Err(error) = read_cached(slice, buffer)? {
            // A replica that has become a follower may have truncated the range away.
            if error.kind() == ErrorKind::UnexpectedEof && read.partition.as_ref().is_some_and(|it| !it.is_leader()) {
                read.fail(ErrorCode::NOT_LEADER_OR_FOLLOWER);
                return Some(start..start);
            }

            tracing::error!(segment = slice.segment.0, position = slice.position, %error, "records can't be read");
            if let Some(partition) = &read.partition {
                partition.read_failed(slice.segment, error);
            }
            read.fail(ErrorCode::KAFKA_STORAGE_ERROR);
            return Some(start..start);
        }

        self.len = end;
        Some(start..end)
    }
}

/// Reads a slice from the page cache; `None` if it is not there.
#[inline]
fn read_cached(slice: &Slice, buffer: &mut [u8]) -> Option<io::Result<()>> {
    let cached_only = CachedOnly::begin(Guess::Cached);
    let read = slice.file.read_exact_at(buffer, slice.position);
    (!cached_only.has_missed()).then_some(read)
}

impl Drop for Copied {
    fn drop(&mut self) {
        BUFFER.set(std::mem::take(&mut self.buffer));
    }
}

/// Groups the listed slots by topic. A topic appears again if its slots are not neighbours.
fn topics<'r>(
    fetch: &Fetch,
    slots: &'r [Slot],
    listed: &[usize],
    reads: &[PartitionRead],
    copied: &'r Copied,
) -> Vec<FetchableTopicResponse<'r>> {
    let by_id = fetch.version >= FIRST_TOPIC_ID_VERSION;
    let mut topics = FetchableTopicResponse::list();
    let mut last = None;

    for &at in listed {
        let slot = &slots[at];
        if last != Some(&slot.topic) {
            last = Some(&slot.topic);
            let name = if by_id { "" } else { slot.topic.name.as_str() };
            topics.push(FetchableTopicResponse {
                topic: Cow::Borrowed(name),
                topic_id: slot.topic.id,
                partitions: PartitionData::list(),
            });
        }

        let topic = topics.last_mut().expect("a topic was pushed for the first slot");
        topic.partitions.push(partition(fetch, slot, &reads[at], copied.records(reads, at)));
    }
    topics
}

fn partition<'r>(fetch: &Fetch, slot: &Slot, read: &PartitionRead, records: Records<'r>) -> PartitionData<'r> {
    let was_read = read.error == ErrorCode::NONE && !read.is_redirected();
    let lists_aborted = read.unknown || (fetch.isolation() == Isolation::Committed && was_read);
    PartitionData {
        partition_index: slot.index,
        error_code: read.error.0,
        high_watermark: read.high_watermark,
        last_stable_offset: read.last_stable_offset,
        log_start_offset: read.log_start,
        diverging_epoch: read
            .diverging
            .map_or_else(Default::default, |end| EpochEndOffset { epoch: end.epoch.0, end_offset: end.end_offset.0 }),
        preferred_read_replica: BrokerId::to_wire(read.preferred_replica),
        aborted_transactions: lists_aborted.then(|| read.aborted.iter().map(aborted).collect()),
        records: Some(records),
        written_ms: read.written_ms,
        ..Default::default()
    }
}

fn aborted(found: &AbortedTxn) -> AbortedTransaction {
    AbortedTransaction { producer_id: found.producer_id, first_offset: found.first_offset.0 }
}

/// Inserts file ranges into the gaps of an encoded response.
fn fill_gaps<'r>(out: &mut Outgoing, gaps: &[Gap], large: impl Iterator<Item = (&'r Slice, &'r Arc<Partition>)>) {
    for (gap, (slice, partition)) in gaps.iter().zip(large) {
        let file = Arc::clone(&slice.file);
        let owner: Arc<dyn FileOwner> = Arc::<Partition>::clone(partition);
        let range =
            FileRange { file, position: slice.position, len: gap.len as u64, cold: slice.cold, owner: Some(owner) };
        out.file_at(gap.at, range);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use milena_protocol::{ApiKey, Message, Reader, Uuid};
    use milena_types::Offset;
    use parking_lot::Mutex;

    use super::super::read;
    use super::*;
    use crate::handlers::data::fetch::sessions::TopicKey;
    use milena_replica::partition::TopicIdentity;

    const VERSION: i16 = 12;

    fn add(partitions: &Mutex<FetchPartitions>, index: i32) {
        let topic = Arc::new(TopicIdentity { name: "t".into(), id: Uuid::ZERO });
        let slot = || Slot::new(topic, index, Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION));
        partitions.lock().topic(TopicKey::Name("t".into())).entry(index, slot);
    }

    #[test]
    fn a_directly_encoded_response_has_the_bytes_of_the_generated_message() {
        let state = super::super::tests::state(Default::default(), &[]);
        // The first topic returns after the second, whose array length takes two bytes.
        let slots = Vec::from_iter((0..200).map(|index| {
            let id = milena_replica::testing::image::id(if index % 199 == 0 { 1 } else { 2 });
            Slot::new(Arc::new(TopicIdentity { name: id.to_string(), id }), index, Err(ErrorCode::NONE))
        }));
        let aborted = |producer_id| AbortedTxn {
            producer_id,
            first_offset: Offset(4),
            last_offset: Offset(5),
            last_stable_offset: Offset(6),
        };
        let reads = Vec::from_iter((0..200).map(|at| PartitionRead {
            high_watermark: 3000 + at,
            last_stable_offset: 2000,
            log_start: 1000,
            aborted: (0..at % 3).map(aborted).collect(),
            ..PartitionRead::new(ErrorCode::NONE, false)
        }));
        let ranges = reused!(Option<Range<usize>>).with((0..200).map(|at| Some(0..at)));
        let copied = Copied { buffer: (0..200).collect(), len: 200, ranges };
        let newest = milena_protocol::apis().find(|api| api.key == ApiKey::FETCH).unwrap().stable_max();
        for version in FIRST_TOPIC_ID_VERSION..=newest {
            for (isolation, listed) in [(0, 0..0), (0, 7..9), (0, 0..200), (1, 0..200)] {
                let fetch = Fetch { version, correlation_id: 7, isolation, ..Fetch::default() };
                let listed = Vec::from_iter(listed);
                let content = Content { fetch: &fetch, session_id: 9, slots: &slots, reads: &reads, listed: &listed };
                assert!(success::applies(&content));
                let mut direct = Outgoing::new();
                put_success(&content, &copied, &mut direct).unwrap();
                let mut generated = Outgoing::new();
                put_message(&content, &copied, &[], &state, &mut generated).unwrap();
                assert_eq!(direct.bytes, generated.bytes, "v{version}");
            }
        }
    }

    #[test]
    fn a_fetch_is_rejected_when_a_later_request_has_used_its_session() {
        let partitions = Arc::<Mutex<FetchPartitions>>::default();
        add(&partitions, 0);
        let request = partitions.lock().begin_request();
        let fetch = Fetch {
            version: VERSION,
            max_wait: Duration::ZERO,
            min_bytes: 1,
            max_bytes: 1,
            isolation: 0,
            partitions: Arc::clone(&partitions),
            session: SessionUse::Incremental { id: 7, request },
            ..Default::default()
        };
        let mut read = read::read(&fetch, read::ReadSource::Memory);
        add(&partitions, 1);
        partitions.lock().begin_request();
        let mut out = Outgoing::new();
        respond(&fetch, &mut read, &super::super::tests::state(Default::default(), &[]), &mut out).unwrap();
        // Skip the size, the correlation id and the empty tagged fields.
        let response = FetchResponse::decode(&mut Reader::new(&out.bytes[9..]), VERSION).unwrap();
        let rejected = (ErrorCode::INVALID_FETCH_SESSION_EPOCH.0, 7);
        assert_eq!((response.error_code, response.session_id), rejected);
        assert!(response.responses.is_empty());
    }
}

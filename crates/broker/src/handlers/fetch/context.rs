//! What one Fetch request is about: its limits, its session, its partitions.

use std::sync::Arc;
use std::time::{Duration, Instant};

use milena_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use milena_protocol::{ApiKey, ErrorCode, Uuid, reused};
use parking_lot::Mutex;

use crate::fetch_sessions::{FINAL_EPOCH, FetchPartitions, FetchSessions, INITIAL_EPOCH, Slot, TopicKey, TopicName};
use crate::partition::{Isolation, TopicIdentity};
use crate::replicas::{HostedTopic, Topics};
use crate::request::{Call, Header, RequestError};
use crate::request_log::LoggedRequest;
use crate::services::Services;

/// First version with sessions.
const FIRST_SESSION_VERSION: i16 = 7;
/// First version that names topics by id.
pub(super) const FIRST_TOPIC_ID_VERSION: i16 = 13;
/// First version that gives the replica's state instead of its id.
const FIRST_REPLICA_STATE_VERSION: i16 = 15;

/// Most bytes of records in an answer, whatever is configured: its length prefix has 31 bits.
const MAX_BYTES: i32 = 1 << 30;
/// Most bytes that a session, or a fetch that waits, keeps for partitions that do not exist: there is an end to those that do, and
/// none to those that a client makes up.
const MAX_UNKNOWN_BYTES: usize = 256 << 10;

/// A Fetch request, independent of the bytes it came in.
#[cfg_attr(test, derive(Default))]
pub(super) struct Fetch {
    /// Version of the request.
    pub version: i16,
    /// The node that leads what it serves.
    pub node_id: i32,
    /// Comes back with the response.
    pub correlation_id: i32,
    /// Its entry in the request log.
    pub logged: Option<Arc<LoggedRequest>>,
    /// How long it may wait.
    pub max_wait: Duration,
    /// How many bytes it waits for.
    pub min_bytes: i64,
    /// About how many bytes it takes.
    pub max_bytes: i64,
    /// 0 read uncommitted, 1 read committed, anything else is refused as soon as there is something to read.
    pub isolation: i8,
    /// The replica that asks; -1 for a consumer.
    pub replica: i32,
    /// What it fetches.
    pub partitions: Arc<Mutex<FetchPartitions>>,
    /// Its session.
    pub session: SessionUse,
}

impl Fetch {
    /// The header to respond with.
    pub(super) fn header(&self) -> Header<'static> {
        Header { logged: self.logged.clone(), ..Header::new(ApiKey::FETCH, self.version, self.correlation_id, None) }
    }

    /// Whether the isolation level is none that exists. Kafka looks at it only when there is a partition to read from.
    pub(super) fn isolation_is_refused(&self) -> bool {
        !(0..=1).contains(&self.isolation) && self.partitions.lock().slots().iter().any(|slot| !slot.is_unknown())
    }

    /// What the client wants to see.
    pub(super) fn isolation(&self) -> Isolation {
        if self.isolation == 0 { Isolation::Uncommitted } else { Isolation::Committed }
    }

    /// It is answered: one without a session leaves its memory to the next.
    pub(super) fn recycle(self) {
        if self.session == SessionUse::None {
            FetchPartitions::recycle(self.partitions);
        }
    }
}

/// How a request uses a session.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum SessionUse {
    /// Not at all.
    #[default]
    None,
    /// Begins one with the answer.
    Begin,
    /// Goes on with one: only what changed is answered.
    Incremental {
        /// The session's id.
        id: i32,
        /// Number of this request, see [`FetchPartitions::begin_request`].
        request: u64,
    },
    /// Asks for one that can't be had: nothing but this error is answered.
    Refused(ErrorCode),
}

/// A topic of a request, and what is here of it.
type Wanted<'r> = (&'r FetchTopic<'r>, Option<&'r Arc<HostedTopic>>);

/// Reads a request and opens its session.
///
/// # Errors
/// When its bytes are not a Fetch request.
pub(super) fn open(call: &Call<'_>, services: &Services) -> Result<Fetch, RequestError> {
    let mut request: FetchRequest<'_> = call.request()?;
    let version = call.header.version;
    let (partitions, session) =
        open_session(&mut request, version, &services.replicas.topics(), &services.fetch_sessions);
    let replica =
        if version >= FIRST_REPLICA_STATE_VERSION { request.replica_state.replica_id } else { request.replica_id };
    let max_bytes = request.max_bytes.min(services.config().fetch_max_bytes()).min(MAX_BYTES);
    let fetch = Fetch {
        version,
        node_id: services.node.id,
        correlation_id: call.header.correlation_id,
        logged: call.header.logged.clone(),
        max_wait: Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0)),
        min_bytes: i64::from(request.min_bytes.min(max_bytes)),
        max_bytes: i64::from(max_bytes),
        isolation: request.isolation_level,
        replica,
        partitions,
        session,
    };
    request.recycle();
    Ok(fetch)
}

/// A request with too many partitions that do not exist is served as by a broker without room for its session, and does not wait.
fn open_session(
    request: &mut FetchRequest<'_>,
    version: i16,
    topics: &Topics,
    sessions: &FetchSessions,
) -> (Arc<Mutex<FetchPartitions>>, SessionUse) {
    let by_id = version >= FIRST_TOPIC_ID_VERSION;
    let find = |topic: &FetchTopic<'_>| if by_id { topics.by_id(topic.topic_id) } else { topics.by_name(&topic.topic) };
    let named = request.topics.iter().filter(|topic| !topic.partitions.is_empty());
    let wanted = reused!(Wanted<'static>).with(named.map(|topic| (topic, find(topic))));
    let unknown: usize = wanted.iter().copied().map(unknown_bytes).sum();
    let may_be_kept = unknown <= MAX_UNKNOWN_BYTES;
    if !may_be_kept {
        request.max_wait_ms = 0;
    }
    let full = |session| {
        let partitions = if session == SessionUse::None { FetchPartitions::recycled() } else { Arc::default() };
        add(&mut partitions.lock(), &wanted, by_id);
        (partitions, session)
    };
    if version < FIRST_SESSION_VERSION {
        return full(SessionUse::None);
    }
    let (id, epoch) = (request.session_id, request.session_epoch);
    if epoch == INITIAL_EPOCH || epoch == FINAL_EPOCH {
        if id != 0 {
            sessions.end(id);
        }
        return full(if epoch == INITIAL_EPOCH && may_be_kept { SessionUse::Begin } else { SessionUse::None });
    }
    match sessions.resume(id, epoch, by_id, Instant::now()) {
        Ok(partitions) if unknown > 0 && unknown + kept_unknown_bytes(&partitions) > MAX_UNKNOWN_BYTES => {
            sessions.end(id);
            (Arc::default(), SessionUse::Refused(ErrorCode::FETCH_SESSION_ID_NOT_FOUND))
        }
        Ok(partitions) => match apply_incremental_fetch(&partitions, request, &wanted, by_id, topics, sessions) {
            Some(session) => (partitions, session),
            None => full(SessionUse::None),
        },
        Err(error) => (Arc::default(), SessionUse::Refused(error)),
    }
}

/// Memory that those partitions of a request's topic would take which are not served, at most.
fn unknown_bytes((wanted, found): Wanted<'_>) -> usize {
    let is_unknown = |it: &&FetchPartition| found.is_none_or(|topic| topic.served(it.partition).is_err());
    wanted.partitions.iter().filter(is_unknown).count() * (size_of::<Slot>() + wanted.topic.len())
}

/// The same of those that a session has already.
fn kept_unknown_bytes(partitions: &Mutex<FetchPartitions>) -> usize {
    let mut partitions = partitions.lock();
    let unknown = partitions.slots().iter().filter(|slot| slot.place.is_err());
    unknown.map(|slot| size_of::<Slot>() + slot.topic.name.len()).sum()
}

/// Brings a session up to date with an incremental request. One that has no partitions left is over, and the request is answered
/// without it.
fn apply_incremental_fetch(
    partitions: &Mutex<FetchPartitions>,
    request: &FetchRequest<'_>,
    wanted: &[Wanted<'_>],
    by_id: bool,
    topics: &Topics,
    sessions: &FetchSessions,
) -> Option<SessionUse> {
    let mut partitions = partitions.lock();
    let size = partitions.slots().len();
    add(&mut partitions, wanted, by_id);
    let forgotten = request.forgotten_topics_data.iter();
    partitions
        .forget(forgotten.map(|topic| (key(topic.topic_id, &topic.topic, by_id), topic.partitions.iter().copied())));
    if partitions.is_empty() {
        sessions.end(request.session_id);
        return None;
    }
    if partitions.slots().len() != size {
        sessions.resized(request.session_id, partitions.slots().len());
    }
    for slot in partitions.slots() {
        refresh(slot, by_id, topics);
    }
    Some(SessionUse::Incremental { id: request.session_id, request: partitions.begin_request() })
}

fn key(id: Uuid, name: &str, by_id: bool) -> TopicKey {
    if by_id { TopicKey::Id(id) } else { TopicKey::Name(name.into()) }
}

/// Adds what a request names, or updates what is there.
fn add(partitions: &mut FetchPartitions, wanted: &[Wanted<'_>], by_id: bool) {
    for &(topic, found) in wanted {
        let identity = match found {
            Some(found) => Arc::clone(&found.identity),
            None => Arc::new(TopicIdentity { name: topic.topic.to_string(), id: topic.topic_id }),
        };
        let key = if by_id { TopicKey::Id(topic.topic_id) } else { TopicKey::Name(TopicName(Arc::clone(&identity))) };
        let mut slots = partitions.topic(key);
        for partition in &topic.partitions {
            let index = partition.partition;
            let slot = slots.entry(index, || {
                let unknown = if by_id && found.is_none() {
                    ErrorCode::UNKNOWN_TOPIC_ID
                } else {
                    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION
                };
                let place = found.ok_or(unknown).and_then(|topic| topic.served(index)).cloned();
                Slot::new(Arc::clone(&identity), index, place)
            });
            update(slot, partition);
        }
    }
}

fn update(slot: &mut Slot, wanted: &FetchPartition) {
    slot.offset = wanted.fetch_offset;
    slot.max_bytes = wanted.partition_max_bytes;
    slot.current_leader_epoch = wanted.current_leader_epoch;
    slot.last_fetched_epoch = wanted.last_fetched_epoch;
}

/// Looks again for a partition that was not there, or that is gone since. A session by id stays with the topic that it
/// found under that id, and tells when another one has its name; a session by name takes whatever has the name.
fn refresh(slot: &mut Slot, by_id: bool, topics: &Topics) {
    if slot.place.as_ref().is_ok_and(|partition| !partition.is_retired()) {
        return;
    }
    let is_resolved = !slot.topic.name.is_empty();
    let found = if by_id && !is_resolved { topics.by_id(slot.topic.id) } else { topics.by_name(&slot.topic.name) };
    slot.place = match found {
        Some(found) if by_id && found.identity.id != slot.topic.id => Err(ErrorCode::INCONSISTENT_TOPIC_ID),
        Some(found) => {
            slot.topic = Arc::clone(&found.identity);
            found.served(slot.index).cloned()
        }
        None if by_id && !is_resolved => Err(ErrorCode::UNKNOWN_TOPIC_ID),
        None => Err(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION),
    };
}

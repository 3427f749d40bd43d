//! The context of one Fetch request: its limits, session and partitions.

use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

use milena_acl::Operation;
use milena_log::EpochEnd;
use milena_memory::Share;
use milena_protocol::messages::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use milena_protocol::{ApiKey, ErrorCode, Uuid, reused};
use milena_remote::read::RemoteReads;
use parking_lot::{Mutex, MutexGuard};

use super::FetchState;
use super::follower::Follower;
use super::sessions::{FINAL_EPOCH, FetchPartitions, FetchSessions, INITIAL_EPOCH, Slot, Terms, TopicKey, TopicName};
use crate::guarded::{GuardedMetadata, GuardedTopics};
use milena_api::request_log::LoggedRequest;
use milena_api::{Call, Header, RequestError, Session};
use milena_config::BrokerConfig;
use milena_config::effect::RACK_AWARE_SELECTOR;
use milena_replica::fetcher::RelayMode;
use milena_replica::millis::millis;
use milena_replica::partition::{Isolation, Partition, TopicIdentity};
use milena_replica::replicas::HostedTopic;
use milena_types::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};

/// First version with sessions.
const FIRST_SESSION_VERSION: i16 = 7;
/// First version in which a consumer may read from a follower (KIP-392).
const FIRST_RACK_VERSION: i16 = 11;
/// The replica id of a tool that may read from any replica.
const DEBUGGING: i32 = -2;
/// The name that Milena's client gives in ApiVersions, in every release.
const OWN_SOFTWARE: &str = "milena";
/// First version that names topics by id.
pub(super) const FIRST_TOPIC_ID_VERSION: i16 = 13;
/// First version with a replica state instead of a replica id.
const FIRST_REPLICA_STATE_VERSION: i16 = 15;

/// Hard limit on record bytes per response, regardless of config, because the size prefix has 31 bits.
const MAX_BYTES: i32 = 1 << 30;
/// Memory limit for unknown partitions in a session or a waiting fetch, in bytes. Existing partitions are finite, but a
/// client can invent any number of others.
const MAX_UNKNOWN_BYTES: usize = 256 << 10;
/// Up to this many slots are scanned for a partition, which costs less than hashing its key.
const MAX_SCANNED_SLOTS: usize = 32;

/// A decoded Fetch request that does not borrow from its frame.
#[cfg_attr(test, derive(Default))]
pub(super) struct Fetch {
    /// Version of the request.
    pub version: i16,
    /// Echoed in the response.
    pub correlation_id: i32,
    /// The entry in the request log.
    pub logged: Option<Arc<LoggedRequest>>,
    /// Maximum time to wait for `min_bytes`.
    pub max_wait: Duration,
    /// Record bytes to wait for.
    pub min_bytes: i64,
    /// Soft limit on record bytes in the response.
    pub max_bytes: i64,
    /// 0 is read uncommitted and 1 is read committed. Other values are rejected if any partition exists.
    pub isolation: i8,
    /// The fetching replica; `None` for a consumer.
    pub follower: Option<Follower>,
    /// How a follower uses the relay.
    pub relay: RelayMode,
    /// Whether a mirror asks when the records were written.
    pub is_mirror: bool,
    /// Whether the follower is in another rack.
    pub crosses_racks: bool,
    /// Whether the request comes from another broker's repair.
    pub is_repair: bool,
    /// Whether a follower may serve the request.
    pub allows_follower: bool,
    /// The brokers that the consumer would rather read from.
    pub closer_brokers: Vec<BrokerId>,
    /// The version of the ACLs before they were asked, if they can deny a topic.
    pub acls_version: Option<u64>,
    /// The connection that the request came in on.
    pub client: Arc<Session>,
    /// The throttle time of the request quota; `None` if quotas do not apply.
    pub throttle_ms: Option<i32>,
    /// The partitions to fetch.
    pub partitions: Arc<Mutex<FetchPartitions>>,
    /// How the request uses a fetch session.
    pub session: SessionUse,
    /// How the request reads tiered storage.
    pub remote: RemoteUse,
    /// The memory for copies of a mirror's records. It is set for a read from the disk, which alone makes them.
    pub copies: Option<Share>,
}

impl Fetch {
    /// The header to respond with.
    pub(super) fn header(&self) -> Header<'static> {
        Header { logged: self.logged.clone(), ..Header::new(ApiKey::FETCH, self.version, self.correlation_id, None) }
    }

    /// Whether the isolation level is invalid. Kafka checks it only when there is a partition to read from.
    pub(super) fn has_invalid_isolation(&self) -> bool {
        !(0..=1).contains(&self.isolation) && self.partitions.lock().slots().iter().any(|slot| !slot.is_unknown())
    }

    /// The requested isolation level.
    pub(super) fn isolation(&self) -> Isolation {
        match self.isolation {
            _ if self.follower.is_some() => Isolation::LogEnd,
            _ if self.is_repair => Isolation::Repair,
            0 => Isolation::Uncommitted,
            _ => Isolation::Committed,
        }
    }

    /// Where the sender's records diverge from the partition's. Only a consumer may bring the epoch of a mirror's source.
    pub(super) fn diverging_epoch(
        &self,
        partition: &Partition,
        last_fetched: LeaderEpoch,
        offset: Offset,
    ) -> Result<Option<EpochEnd>, ErrorCode> {
        if self.is_consumer() {
            partition.mirror().consumers_diverging_epoch(last_fetched, offset)
        } else {
            partition.diverging_epoch(last_fetched, offset)
        }
    }

    /// Whether the relay decides what the follower gets of a partition. One that is not in the ISR catches up directly.
    #[inline]
    pub(super) fn is_relayed(&self, slot: &Slot) -> bool {
        self.relay == RelayMode::Pointers && slot.is_in_sync
    }

    pub(super) fn is_consumer(&self) -> bool {
        self.follower.is_none() && !self.is_repair
    }

    /// Whether the client must not get the empty batches of a mirror's copy. Milena's own client gets the log as it is
    /// stored, because a mirror needs the producers' state from them, and must not copy a marker that only stands in for
    /// one.
    pub(super) fn hides_empty_batches(&self) -> bool {
        self.is_consumer() && self.client.software.get().is_none_or(|[name, _]| &**name != OWN_SOFTWARE)
    }

    /// What the request's results depend on, apart from its partitions.
    pub(super) fn terms(&self) -> Terms {
        Terms {
            follower: self.follower.map(|follower| follower.id),
            isolation: self.isolation,
            allows_follower: self.allows_follower,
            closer_brokers: self.closer_brokers.clone(),
            acls: self.acls_version.map(|version| (version, self.client.peer.remote.ip())),
        }
    }

    /// Limits a consumer's response to what its quota can admit. Followers have no quotas.
    fn apply_quota(&mut self) {
        if self.follower.is_some() || self.is_repair {
            self.throttle_ms = None;
            return self.client.throttle.exempt();
        }

        self.max_bytes = self.max_bytes.min(self.client.throttle.max_fetch_bytes());
        self.min_bytes = self.min_bytes.min(self.max_bytes);
    }

    /// Call after responding. A sessionless fetch passes its memory on to the next one.
    pub(super) fn recycle(self) {
        if self.session == SessionUse::None {
            FetchPartitions::recycle(self.partitions);
        }
    }
}

/// How a request uses a session.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum SessionUse {
    /// No session.
    #[default]
    None,
    /// The response creates a session.
    Begin,
    /// Continues a session. The response has only the partitions that changed.
    Incremental {
        /// The session's id.
        id: i32,
        /// Number of this request, see [`FetchPartitions::begin_request`].
        request: u64,
    },
    /// The session can't be used. The response has only this error.
    Rejected(ErrorCode),
}

/// How a request reads offsets that are only in tiered storage.
#[derive(Default)]
pub(super) enum RemoteUse {
    /// The request has met no such offset so far.
    #[default]
    Unprepared,
    /// The broker has no store, so such offsets are out of range.
    Disabled,
    Reading(Box<Mutex<RemoteReads>>),
}

impl RemoteUse {
    pub(super) fn reads(&self) -> Option<MutexGuard<'_, RemoteReads>> {
        match self {
            Self::Reading(reads) => Some(reads.lock()),
            Self::Unprepared | Self::Disabled => None,
        }
    }
}

/// A requested topic, and the hosted topic that it resolves to.
type RequestedTopic<'r> = (&'r FetchTopic<'r>, Result<&'r Arc<HostedTopic>, ErrorCode>);

/// The session id and epoch of a request, which are read without decoding the rest.
pub(super) fn peek_session(call: &Call<'_>) -> Option<[i32; 2]> {
    // The replica id precedes the wait, the two limits on bytes and the isolation level.
    let position = match call.header.version {
        ..FIRST_SESSION_VERSION => return None,
        FIRST_SESSION_VERSION..FIRST_REPLICA_STATE_VERSION => 17,
        FIRST_REPLICA_STATE_VERSION.. => 13,
    };
    let int = |at: usize| call.body.get(at..)?.first_chunk().copied().map(i32::from_be_bytes);
    Some([int(position)?, int(position + size_of::<i32>())?])
}

/// Decodes a request and opens its session.
///
/// # Errors
/// If the request is malformed.
pub(super) fn open(call: &Call<'_>, state: &FetchState, config: &BrokerConfig) -> Result<Fetch, RequestError> {
    let mut request: FetchRequest<'_> = call.request()?;
    let version = call.header.version;
    let replica =
        if version >= FIRST_REPLICA_STATE_VERSION { request.replica_state.replica_id } else { request.replica_id };

    // Any client can send a replica id. It counts as a follower or a repair only with ClusterAction on the
    // cluster.
    let caller = &call.session.caller;
    let claims_repair =
        replica == DEBUGGING && call.header.client_id.as_deref() == Some(milena_replica::repair::CLIENT_ID);
    let broker = if replica < 0 && !claims_repair { None } else { caller.cluster(Operation::ClusterAction).ok() };
    let is_repair = claims_repair && broker.is_some();
    let topics = if replica < 0 && !is_repair {
        state.replicas.topics(caller, Operation::Read)
    } else {
        state.replicas.for_follower(broker.as_ref())
    };

    let acls_version = if topics.is_restricted() { caller.acls_version() } else { None };
    let (partitions, session) = open_session(&mut request, call, &topics, &state.sessions);

    let max_bytes = request.max_bytes.min(config.fetch_max_bytes()).min(MAX_BYTES);
    let relay = if replica >= 0 && broker.is_some() { RelayMode::from_wire(request.relay) } else { RelayMode::Off };
    let follower = BrokerId::from_wire(replica)
        .zip(broker)
        .map(|(id, broker)| Follower::new(broker, id, BrokerEpoch::from_wire(request.replica_state.replica_epoch)));
    let mut fetch = Fetch {
        version,
        correlation_id: call.header.correlation_id,
        logged: call.header.logged.clone(),
        max_wait: millis(request.max_wait_ms),
        min_bytes: i64::from(request.min_bytes.min(max_bytes)),
        max_bytes: i64::from(max_bytes),
        isolation: request.isolation_level,
        relay,
        is_mirror: request.is_mirror,
        crosses_racks: false,
        follower,
        is_repair,
        allows_follower: replica == DEBUGGING || (replica < 0 && version >= FIRST_RACK_VERSION),
        closer_brokers: if replica < 0 && !request.rack_id.is_empty() {
            closer_brokers(&request.rack_id, call.session, &state.metadata)
        } else {
            Vec::new()
        },
        acls_version,
        client: Arc::clone(call.session),
        throttle_ms: call.header.throttle_ms,
        partitions,
        session,
        remote: RemoteUse::Unprepared,
        copies: None,
    };

    if let SessionUse::Incremental { .. } = fetch.session {
        review_session(&mut fetch, &topics);
    }
    if fetch.throttle_ms.is_some() {
        fetch.apply_quota();
    }
    request.recycle();
    Ok(fetch)
}

/// The brokers in a consumer's rack, if the rack-aware replica selector is configured and this broker is in another.
fn closer_brokers(rack: &str, client: &Session, metadata: &GuardedMetadata) -> Vec<BrokerId> {
    let config = metadata.config();
    if config.replica_selector_class() != Some(RACK_AWARE_SELECTOR) || config.broker_rack() == Some(rack) {
        return Vec::new();
    }

    let image = metadata.image(&client.caller);
    let listener = &client.peer.listener;
    let reachable = image.cluster().brokers().filter(|broker| !broker.fenced && broker.listener(listener).is_some());
    reachable.filter(|broker| broker.rack.as_deref() == Some(rack)).map(|broker| broker.id).collect()
}

/// The partitions to read, and how the request uses a session. A request with too many unknown partitions gets no
/// session, as if the session cache were full, and does not wait.
fn open_session(
    request: &mut FetchRequest<'_>,
    call: &Call<'_>,
    topics: &GuardedTopics<'_>,
    sessions: &FetchSessions,
) -> (Arc<Mutex<FetchPartitions>>, SessionUse) {
    let version = call.header.version;
    let client = call.session;
    let by_id = version >= FIRST_TOPIC_ID_VERSION;
    let find = |topic: &FetchTopic<'_>| if by_id { topics.by_id(topic.topic_id) } else { topics.by_name(&topic.topic) };
    let named = request.topics.iter().filter(|topic| !topic.partitions.is_empty());
    let requested = reused!(RequestedTopic<'static>).with(named.map(|topic| (topic, find(topic))));

    let unknown: usize = requested.iter().copied().map(unknown_bytes).sum();
    let may_be_cached = unknown <= MAX_UNKNOWN_BYTES;
    if !may_be_cached {
        request.max_wait_ms = 0;
    }

    let full = |session| {
        let partitions = if session == SessionUse::None { FetchPartitions::recycled() } else { Arc::default() };
        add(&mut partitions.lock(), &requested, by_id);
        (partitions, session)
    };
    if version < FIRST_SESSION_VERSION {
        return full(SessionUse::None);
    }

    // A full request ends the session that it names. With the initial epoch, it also asks for a new one.
    let id = request.session_id;
    let epoch = request.session_epoch;
    if epoch == INITIAL_EPOCH || epoch == FINAL_EPOCH {
        if id != 0 {
            sessions.close(id, client);
        }
        return full(if epoch == INITIAL_EPOCH && may_be_cached { SessionUse::Begin } else { SessionUse::None });
    }

    match sessions.resume(id, client, epoch, by_id, Instant::now()) {
        Ok(partitions) if unknown > 0 && unknown + cached_unknown_bytes(&partitions) > MAX_UNKNOWN_BYTES => {
            sessions.end(id);
            (Arc::default(), SessionUse::Rejected(ErrorCode::FETCH_SESSION_ID_NOT_FOUND))
        }
        Ok(partitions) => match apply_incremental_fetch(&partitions, request, &requested, by_id, sessions) {
            Some(rejected @ SessionUse::Rejected(_)) => (Arc::default(), rejected),
            Some(session) => (partitions, session),
            None => full(SessionUse::None),
        },
        Err(error) => (Arc::default(), SessionUse::Rejected(error)),
    }
}

/// Upper bound on the memory needed for the topic's requested partitions that are not served here.
fn unknown_bytes((requested, found): RequestedTopic<'_>) -> usize {
    let is_unknown = |it: &&FetchPartition| found.ok().is_none_or(|topic| topic.replica(it.partition).is_err());
    requested.partitions.iter().filter(is_unknown).count() * (size_of::<Slot>() + requested.topic.len())
}

/// Memory used by the unknown partitions that are already in a session.
fn cached_unknown_bytes(partitions: &Mutex<FetchPartitions>) -> usize {
    let mut partitions = partitions.lock();
    let unknown = partitions.slots().iter().filter(|slot| slot.partition.is_err());
    unknown.map(|slot| size_of::<Slot>() + slot.topic.name.len()).sum()
}

/// Applies an incremental request to its session. If no partitions remain, the session is closed and the request is
/// served without one. So it is if it outgrows the memory of sessions, and the request is rejected.
fn apply_incremental_fetch(
    partitions: &Mutex<FetchPartitions>,
    request: &FetchRequest<'_>,
    requested: &[RequestedTopic<'_>],
    by_id: bool,
    sessions: &FetchSessions,
) -> Option<SessionUse> {
    let mut partitions = partitions.lock();
    let size = partitions.len();
    partitions.unpark_woken(usize::MAX);
    add(&mut partitions, requested, by_id);
    let forgotten = request.forgotten_topics_data.iter();
    partitions
        .forget(forgotten.map(|topic| (key(topic.topic_id, &topic.topic, by_id), topic.partitions.iter().copied())));

    if partitions.is_empty() {
        sessions.end(request.session_id);
        return None;
    }
    let is_resized = partitions.len() != size || !request.forgotten_topics_data.is_empty();
    if is_resized && !sessions.resize(request.session_id, partitions.size(), Instant::now()) {
        sessions.end(request.session_id);
        return Some(SessionUse::Rejected(ErrorCode::FETCH_SESSION_ID_NOT_FOUND));
    }
    Some(SessionUse::Incremental { id: request.session_id, request: partitions.begin_request() })
}

/// Checks the partitions of a continued session again: the ACLs or the topics may have changed since they were resolved.
fn review_session(fetch: &mut Fetch, topics: &GuardedTopics<'_>) {
    let mut partitions = fetch.partitions.lock();
    if partitions.has_parked() && !partitions.apply_terms(&fetch.terms()) {
        // The next request returns them to the slots, so it should come soon.
        fetch.max_wait = Duration::ZERO;
    }

    if topics.is_restricted() {
        partitions.authorize_again(topics);
    }
    for slot in partitions.slots() {
        refresh(slot, fetch.version >= FIRST_TOPIC_ID_VERSION, topics);
    }
}

fn key(id: Uuid, name: &str, by_id: bool) -> TopicKey {
    if by_id { TopicKey::Id(id) } else { TopicKey::Name(name.into()) }
}

/// Adds the requested partitions, or updates those already present.
fn add(partitions: &mut FetchPartitions, requested: &[RequestedTopic<'_>], by_id: bool) {
    for &(topic, found) in requested {
        if found.is_ok_and(|found| update_few(partitions.slots(), &found.identity, &topic.partitions)) {
            continue;
        }

        let identity = match found {
            Ok(found) => Arc::clone(&found.identity),
            Err(_) => Arc::new(TopicIdentity { name: topic.topic.to_string(), id: topic.topic_id }),
        };
        let key = if by_id { TopicKey::Id(topic.topic_id) } else { TopicKey::Name(TopicName(Arc::clone(&identity))) };

        let mut slots = partitions.topic(key);
        for partition in &topic.partitions {
            let index = partition.partition;
            let slot = slots.entry(index, || {
                let resolved = found.and_then(|topic| topic.replica(index)).cloned();
                Slot::new(Arc::clone(&identity), index, resolved)
            });
            update(slot, partition);
        }
    }
}

/// Updates the slots of a small session without hashing. Returns whether it has found all partitions.
fn update_few(slots: &mut [Slot], topic: &Arc<TopicIdentity>, requested: &[FetchPartition]) -> bool {
    if slots.len() > MAX_SCANNED_SLOTS {
        return false;
    }

    for requested in requested {
        let slot = slots.iter_mut().find(|slot| slot.index == requested.partition && Arc::ptr_eq(&slot.topic, topic));
        let Some(slot) = slot else { return false };
        update(slot, requested);
    }
    true
}

fn update(slot: &mut Slot, requested: &FetchPartition) {
    slot.offset = Offset(requested.fetch_offset);
    slot.idle_rounds = 0;
    slot.log_start = Offset(requested.log_start_offset);
    slot.max_bytes = requested.partition_max_bytes;
    slot.current_leader_epoch = requested.current_leader_epoch;
    slot.last_fetched_epoch = requested.last_fetched_epoch;
}

/// Resolves a partition again if it was unknown, denied or has been removed. A session by id keeps its topic id, and reports
/// INCONSISTENT_TOPIC_ID if another topic has taken the name. A session by name follows the name.
fn refresh(slot: &mut Slot, by_id: bool, topics: &GuardedTopics<'_>) {
    if slot.partition.as_ref().is_ok_and(|partition| !partition.is_retired()) {
        return;
    }

    let is_resolved = !slot.topic.name.is_empty();
    let found = if by_id && !is_resolved { topics.by_id(slot.topic.id) } else { topics.by_name(&slot.topic.name) };
    slot.partition = match found {
        Ok(found) if by_id && found.identity.id != slot.topic.id => Err(ErrorCode::INCONSISTENT_TOPIC_ID),
        Ok(found) => {
            slot.topic = Arc::clone(&found.identity);
            found.replica(slot.index).cloned()
        }
        Err(error) => Err(error),
    };
}

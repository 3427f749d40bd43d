//! Broker sessions: when each broker was last heard from, and how far it has read the metadata log. Sessions are not
//! recorded in the log, so a new active controller starts them all afresh.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_metadata::{Broker, Image};
use milena_protocol::Uuid;
use milena_types::{BrokerId, Offset};

/// The session of one broker process.
pub(crate) struct BrokerSession {
    incarnation_id: Uuid,
    /// `None` for the broker in this process, which cannot die without the controller.
    expires_at: Option<Duration>,
    /// The broker has begun to lose its partitions, and is fenced at this time whatever it does. An
    /// [evacuation](super::evacuation) finishes first.
    ending_at: Option<Duration>,
    /// The record that the broker must read to be caught up: its registration, or a record after its fencing.
    pub(crate) required_offset: Offset,
    /// The last metadata offset that the broker has reported.
    pub(crate) metadata_offset: Option<Offset>,
    /// Offset of the last record of its controlled shutdown, which all active brokers must read before it may stop.
    pub(crate) shutdown_offset: Option<Offset>,
}

pub(crate) struct BrokerSessions {
    /// The id of this node.
    local_id: BrokerId,
    /// The incarnation id of this process.
    local_incarnation_id: Uuid,
    /// `broker.session.timeout.ms`.
    timeout: Duration,
    sessions: BTreeMap<BrokerId, BrokerSession>,
}

impl BrokerSessions {
    /// Starts a session for every unfenced broker. A broker with this node's id but another incarnation id ran in this
    /// process's predecessor and is known to be dead, so its session expires at once.
    pub(crate) fn new(
        local_id: BrokerId,
        local_incarnation_id: Uuid,
        timeout: Duration,
        image: &Image,
        now: Duration,
    ) -> Self {
        let mut sessions = Self { local_id, local_incarnation_id, timeout, sessions: BTreeMap::new() };
        sessions.restore(image, now);

        if let Some(session) = sessions.sessions.get_mut(&local_id)
            && session.incarnation_id != local_incarnation_id
        {
            session.expires_at = Some(now);
        }
        sessions
    }

    /// Matches the sessions to `image` after uncommitted records were discarded. A broker whose fencing was among them
    /// gets a new session, so the fencing is retried after one timeout.
    pub(crate) fn restore(&mut self, image: &Image, now: Duration) {
        for broker in image.cluster().brokers() {
            if !broker.fenced && self.get(broker).is_none() {
                self.touch(broker, now);
            }

            // Both offsets may name discarded records.
            if let Some(session) = self.sessions.get_mut(&broker.id) {
                session.shutdown_offset = None;
                if session.incarnation_id == broker.incarnation_id {
                    session.required_offset = Offset(broker.epoch.0);
                }
            }
        }
    }

    /// Whether this is the broker in the controller's own process.
    pub(crate) fn is_local(&self, id: BrokerId, incarnation_id: Uuid) -> bool {
        id == self.local_id && incarnation_id == self.local_incarnation_id
    }

    /// The session of a registered broker, unless it has expired.
    pub(crate) fn get(&self, broker: &Broker) -> Option<&BrokerSession> {
        self.sessions.get(&broker.id).filter(|session| session.incarnation_id == broker.incarnation_id)
    }

    /// Starts the session of a broker whose registration is at `registration_offset`.
    pub(crate) fn start(&mut self, id: BrokerId, incarnation_id: Uuid, registration_offset: Offset, now: Duration) {
        let expires_at = (!self.is_local(id, incarnation_id)).then(|| now + self.timeout);
        let session = BrokerSession {
            incarnation_id,
            expires_at,
            ending_at: None,
            required_offset: registration_offset,
            metadata_offset: None,
            shutdown_offset: None,
        };
        self.sessions.insert(id, session);
    }

    /// Extends or starts the session of a registered broker.
    pub(crate) fn touch(&mut self, broker: &Broker, now: Duration) -> &mut BrokerSession {
        let id = broker.id;
        if self.get(broker).is_none() {
            self.start(id, broker.incarnation_id, Offset(broker.epoch.0), now);
        }

        let session = self.sessions.get_mut(&id).expect("the session was started above");
        if let Some(expires_at) = session.expires_at.as_mut().filter(|_| session.ending_at.is_none()) {
            *expires_at = now + self.timeout;
        }
        session
    }

    /// Ends the session of a fenced broker.
    pub(crate) fn end(&mut self, id: BrokerId) {
        self.sessions.remove(&id);
    }

    /// When there is a [next broker to fence](Self::next_to_fence).
    pub(crate) fn next_expiry(&self) -> Option<Duration> {
        self.sessions.values().flat_map(|session| [session.expires_at, session.ending_at]).flatten().min()
    }

    /// The brokers whose sessions have expired, ascending.
    pub(crate) fn expired(&self, now: Duration) -> impl Iterator<Item = BrokerId> {
        self.sessions.iter().filter(move |(_, it)| it.expires_at.is_some_and(|at| at <= now)).map(|(id, _)| *id)
    }

    /// Has a broker fenced at the time `at`. Until then, its heartbeats do not extend its session.
    pub(crate) fn begin_ending(&mut self, id: BrokerId, at: Duration) {
        if let Some(session) = self.sessions.get_mut(&id) {
            session.ending_at = Some(at);
        }
    }

    /// Records the fencing of a broker, and returns whether it was [ending](Self::begin_ending).
    pub(crate) fn finish_ending(&mut self, id: BrokerId) -> bool {
        self.sessions.get_mut(&id).and_then(|session| session.ending_at.take()).is_some()
    }

    pub(crate) fn is_ending(&self, id: BrokerId) -> bool {
        self.sessions.get(&id).is_some_and(|session| session.ending_at.is_some())
    }

    /// The brokers that are [ending](Self::begin_ending).
    pub(crate) fn ending(&self) -> impl Iterator<Item = BrokerId> {
        self.ending_by(Duration::MAX)
    }

    /// Those whose fencing is due at this time.
    pub(crate) fn ending_by(&self, time: Duration) -> impl Iterator<Item = BrokerId> {
        self.sessions.iter().filter(move |(_, it)| it.ending_at.is_some_and(|at| at <= time)).map(|(id, _)| *id)
    }

    /// A broker whose fencing is due, or whose session has expired. Those that are ending were lost earlier.
    pub(crate) fn next_to_fence(&self, now: Duration) -> Option<BrokerId> {
        self.ending_by(now).chain(self.expired(now)).next()
    }
}

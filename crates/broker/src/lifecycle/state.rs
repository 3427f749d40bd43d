//! The broker's lifecycle as a state machine (KIP-631): registration, heartbeats and controlled shutdown. It does no I/O,
//! and has one request in flight at a time.

use std::time::Duration;

use milena_metadata::MetadataVersion;
use milena_protocol::{ErrorCode, Uuid};
use milena_types::Offset;

/// Backoff after a failed request.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// The heartbeat interval while the broker waits for the controller to let it proceed.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The stages of a broker's life, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum BrokerState {
    /// Registering, and catching up with the metadata log.
    Starting,
    /// Opening the logs, still fenced.
    Recovery,
    /// Unfenced.
    Running,
    /// Waiting for the controller to move the leaderships away.
    PendingControlledShutdown,
    /// Fenced again.
    ShuttingDown,
}

/// The settings of the state machine.
#[derive(Debug, Clone, Copy)]
pub(super) struct Timeouts {
    /// `broker.heartbeat.interval.ms`.
    pub heartbeat_interval: Duration,
    /// `initial.broker.registration.timeout.ms`.
    pub registration: Duration,
    /// `log.dir.failure.timeout.ms`.
    pub log_dir_failure: Duration,
}

/// The facts about the broker that decide what it sends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct BrokerFacts {
    /// The last offset in the broker's metadata image.
    pub metadata_offset: Option<Offset>,
    pub metadata_version: MetadataVersion,
    pub offline_dirs: Vec<Uuid>,
    pub cordoned_dirs: Vec<Uuid>,
    pub logs_recovered: bool,
    pub shutdown_requested: bool,
}

/// The contents of a BrokerHeartbeat request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Heartbeat {
    pub metadata_offset: Option<Offset>,
    pub want_fence: bool,
    pub want_shut_down: bool,
    pub offline_dirs: Vec<Uuid>,
    /// `None` until the logs are recovered.
    pub cordoned_dirs: Option<Vec<Uuid>>,
}

/// The contents of a successful BrokerHeartbeat response.
#[derive(Debug, Clone, Copy)]
pub(super) struct HeartbeatReply {
    pub is_caught_up: bool,
    pub is_fenced: bool,
    pub should_shut_down: bool,
}

pub(super) enum Event {
    /// The current facts. Send it when they change, and at the deadline.
    Facts(BrokerFacts),
    Registered(Result<(), ErrorCode>),
    Heartbeat(Result<HeartbeatReply, ErrorCode>),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Register,
    Heartbeat(Heartbeat),
    /// Startup or controlled shutdown has failed. No request follows.
    Failed(ErrorCode),
    /// The controller has not learned of a failed log directory within `log.dir.failure.timeout.ms`.
    LogDirFailureTimeout(Duration),
}

pub(super) struct Lifecycle {
    timeouts: Timeouts,
    state: BrokerState,
    facts: BrokerFacts,
    started: Duration,
    /// The metadata version under which the broker last registered. A newer one may store more of the registration.
    registered_in: Option<MetadataVersion>,
    /// The last heartbeat sent, and the last one that the controller accepted.
    sent: Option<Heartbeat>,
    accepted: Option<Heartbeat>,
    in_flight: bool,
    has_failed: bool,
    /// When the next request is due, even if nothing changes.
    due: Duration,
    /// The last request failed, so a change does not advance the next one.
    backing_off: bool,
    /// Since when the controller lacks a failed directory.
    unreported_since: Option<Duration>,
}

impl Lifecycle {
    pub(super) fn new(timeouts: Timeouts, facts: BrokerFacts, now: Duration) -> Self {
        Self {
            timeouts,
            state: BrokerState::Starting,
            facts,
            started: now,
            registered_in: None,
            sent: None,
            accepted: None,
            in_flight: false,
            has_failed: false,
            due: now,
            backing_off: false,
            unreported_since: None,
        }
    }

    pub(super) fn state(&self) -> BrokerState {
        self.state
    }

    /// When to send [`Event::Facts`] at the latest.
    pub(super) fn next_deadline(&self) -> Option<Duration> {
        (!self.in_flight && !self.has_failed && self.state != BrokerState::ShuttingDown).then_some(self.due)
    }

    pub(super) fn step(&mut self, now: Duration, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Facts(facts) => self.observe(now, facts),
            Event::Registered(Ok(())) => {
                (self.registered_in, self.in_flight) = (Some(self.facts.metadata_version), false);
                (self.due, self.backing_off) = (now, false);
            }
            Event::Heartbeat(Ok(reply)) => self.heartbeat_accepted(now, reply),
            Event::Registered(Err(error)) | Event::Heartbeat(Err(error)) => self.request_failed(now, error, effects),
        }
        let reported = self.accepted.as_ref().map_or(&[][..], |accepted| &accepted.offline_dirs);
        if self.facts.offline_dirs == reported {
            self.unreported_since = None;
        } else if now - *self.unreported_since.get_or_insert(now) >= self.timeouts.log_dir_failure && self.backing_off {
            effects.push(Effect::LogDirFailureTimeout(self.timeouts.log_dir_failure));
        }
        effects.extend(self.next_request(now));
    }

    fn observe(&mut self, now: Duration, facts: BrokerFacts) {
        if facts.shutdown_requested && self.state < BrokerState::PendingControlledShutdown {
            let is_unfenced = self.state == BrokerState::Running;
            self.state = if is_unfenced { BrokerState::PendingControlledShutdown } else { BrokerState::ShuttingDown };
            (self.due, self.backing_off) = (now, false);
        }
        self.facts = facts;
    }

    fn heartbeat_accepted(&mut self, now: Duration, reply: HeartbeatReply) {
        let sent = self.sent.as_ref().expect("a response follows a request");
        self.state = match self.state {
            BrokerState::Starting if reply.is_caught_up => BrokerState::Recovery,
            BrokerState::Recovery if !reply.is_fenced && !sent.want_fence => BrokerState::Running,
            BrokerState::PendingControlledShutdown if reply.should_shut_down => BrokerState::ShuttingDown,
            state => state,
        };
        let interval = self.timeouts.heartbeat_interval;
        self.due = now + if self.is_waiting() { POLL_INTERVAL.min(interval) } else { interval };
        (self.accepted, self.in_flight, self.backing_off) = (self.sent.clone(), false, false);
    }

    fn request_failed(&mut self, now: Duration, error: ErrorCode, effects: &mut Vec<Effect>) {
        use ErrorCode as E;
        let is_unregistered = matches!(error, E::STALE_BROKER_EPOCH | E::BROKER_ID_NOT_REGISTERED);
        let is_transient = matches!(
            error,
            E::NOT_CONTROLLER | E::REQUEST_TIMED_OUT | E::NETWORK_EXCEPTION | E::DUPLICATE_BROKER_REGISTRATION
        );
        let is_late = self.registered_in.is_none() && now - self.started >= self.timeouts.registration;
        match self.state {
            // An unregistered broker has no leadership to hand over.
            BrokerState::PendingControlledShutdown if is_unregistered => self.state = BrokerState::ShuttingDown,
            BrokerState::Running | BrokerState::ShuttingDown => {}
            BrokerState::Starting | BrokerState::Recovery if is_transient && !is_late => {}
            _ => {
                self.has_failed = true;
                effects.push(Effect::Failed(error));
            }
        }
        (self.due, self.in_flight, self.backing_off) = (now + RETRY_BACKOFF, false, true);
    }

    /// Whether the next stage depends only on the controller's consent, which comes as the metadata advances.
    fn is_waiting(&self) -> bool {
        match self.state {
            BrokerState::Starting | BrokerState::PendingControlledShutdown => true,
            BrokerState::Recovery => self.facts.logs_recovered,
            BrokerState::Running | BrokerState::ShuttingDown => false,
        }
    }

    fn next_request(&mut self, now: Duration) -> Option<Effect> {
        if self.next_deadline()? > now && self.backing_off {
            return None;
        }
        let is_stopping = self.state == BrokerState::PendingControlledShutdown;
        if self.registered_in != Some(self.facts.metadata_version) && !is_stopping {
            self.in_flight = true;
            return Some(Effect::Register);
        }
        let facts = &self.facts;
        let heartbeat = Heartbeat {
            metadata_offset: facts.metadata_offset,
            want_fence: !facts.logs_recovered,
            want_shut_down: is_stopping,
            offline_dirs: facts.offline_dirs.clone(),
            cordoned_dirs: facts.logs_recovered.then(|| facts.cordoned_dirs.clone()),
        };
        // A running broker's metadata offset can wait for the next regular heartbeat.
        let is_same = |accepted: &Heartbeat| {
            let metadata_offset = if self.is_waiting() { heartbeat.metadata_offset } else { accepted.metadata_offset };
            *accepted == Heartbeat { metadata_offset, ..heartbeat.clone() }
        };
        if self.due > now && self.accepted.as_ref().is_some_and(is_same) {
            return None;
        }
        (self.sent, self.in_flight) = (Some(heartbeat.clone()), true);
        Some(Effect::Heartbeat(heartbeat))
    }
}

#[cfg(test)]
mod tests;

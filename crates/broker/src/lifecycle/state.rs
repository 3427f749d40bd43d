//! The broker's lifecycle as a state machine (KIP-631): registration, heartbeats, reports on replicas and controlled
//! shutdown. It does no I/O. One registration or heartbeat is in flight at a time, and beside it one report.

use std::sync::Arc;
use std::time::Duration;

use milena_metadata::{Endpoint, MetadataVersion};
use milena_protocol::{ErrorCode, Uuid};
use milena_types::{BrokerEpoch, Offset};

use crate::failover::FailoverReport;

/// Backoff after a failed request. It doubles with each further failure, up to the maximum.
const MIN_RETRY_BACKOFF: Duration = Duration::from_millis(50);
const MAX_RETRY_BACKOFF: Duration = Duration::from_millis(500);
/// Limit on a controlled shutdown that the controller does not grant, as in Kafka.
const CONTROLLED_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a controlled shutdown waits while the quorum lacks a majority. A voter may only have dropped a connection.
const NO_MAJORITY_TIMEOUT: Duration = Duration::from_secs(1);
/// The heartbeat interval while the broker waits for the controller to let it proceed.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The heartbeat interval while the report on other brokers is urgent.
const URGENT_INTERVAL: Duration = Duration::from_millis(250);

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
    /// `broker.session.timeout.ms`.
    pub session: Duration,
    /// `initial.broker.registration.timeout.ms`.
    pub registration: Duration,
    /// `log.dir.failure.timeout.ms`.
    pub log_dir_failure: Duration,
}

/// The facts about the broker that decide what it sends.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct BrokerFacts {
    /// The last offset in the broker's metadata image.
    pub metadata_offset: Option<Offset>,
    pub metadata_version: MetadataVersion,
    /// The advertised listeners. A change renews the registration.
    pub listeners: Arc<Vec<Endpoint>>,
    /// Whether the opened logs add a report to the registration, which renews it too.
    pub reports_rollback: bool,
    /// Whether the image has this broker unfenced.
    pub is_unfenced: bool,
    /// Whether another broker is in controlled shutdown, which ends only when this one has reported a new enough offset.
    pub peer_is_stopping: bool,
    pub offline_dirs: Vec<Uuid>,
    pub cordoned_dirs: Vec<Uuid>,
    /// Changes when the controller lacks the log of a leaderless partition.
    pub leaderless_version: u64,
    pub failover: FailoverReport,
    /// A change causes a heartbeat, whose response names the brokers to probe.
    pub active_peers: Vec<BrokerEpoch>,
    pub logs_recovered: bool,
    pub shutdown_requested: bool,
    /// Whether too few voters are reachable to elect a controller. Nothing announces a change.
    pub lacks_majority: bool,
}

/// The facts that a registration carries.
#[derive(Clone, Default, PartialEq, Eq)]
struct RegisteredFacts {
    listeners: Arc<Vec<Endpoint>>,
    reports_rollback: bool,
}

/// The contents of a BrokerHeartbeat request.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Heartbeat {
    pub metadata_offset: Option<Offset>,
    pub want_fence: bool,
    pub want_shut_down: bool,
    pub offline_dirs: Vec<Uuid>,
    /// `None` until the logs are recovered.
    pub cordoned_dirs: Option<Vec<Uuid>>,
    pub leaderless_version: u64,
    pub failover: FailoverReport,
    pub active_peers: Vec<BrokerEpoch>,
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
    Reported(Result<(), ErrorCode>),
}

#[derive(Debug, PartialEq)]
pub(super) enum Effect {
    Register,
    Heartbeat(Heartbeat),
    /// Send the reports on replicas, if there are any.
    Report,
    /// The broker shuts down without the controller's consent.
    ControlledShutdownAbandoned,
    /// Startup or controlled shutdown has failed. No request follows.
    Failed(ErrorCode),
    /// The controller has not learned of a failed log directory within `log.dir.failure.timeout.ms`.
    LogDirFailureTimeout(Duration),
}

/// The timing of requests of which one is in flight at a time.
#[derive(Default)]
struct Schedule {
    in_flight: bool,
    due: Duration,
    /// Set if the last request failed. A change then does not advance the next one.
    backoff: Option<Duration>,
}

impl Schedule {
    fn succeeded(&mut self, due: Duration) {
        *self = Self { in_flight: false, due, backoff: None };
    }

    fn failed(&mut self, now: Duration) {
        let backoff = self.backoff.map_or(MIN_RETRY_BACKOFF, |last| MAX_RETRY_BACKOFF.min(last * 2));
        *self = Self { in_flight: false, due: now + backoff, backoff: Some(backoff) };
    }

    fn deadline(&self) -> Option<Duration> {
        (!self.in_flight).then_some(self.due)
    }
}

pub(super) struct Lifecycle {
    timeouts: Timeouts,
    state: BrokerState,
    facts: BrokerFacts,
    /// When startup began, and later the controlled shutdown.
    began: Duration,
    /// The metadata version under which the broker last registered. A newer one may store more of the registration.
    registered_in: Option<MetadataVersion>,
    /// The last registration sent, and the last one accepted.
    sent_registration: RegisteredFacts,
    accepted_registration: RegisteredFacts,
    /// When a rejected renewal of the registration is tried again. Heartbeats continue until then.
    register_at: Duration,
    /// The last heartbeat sent, and the last one that the controller accepted.
    sent: Option<Heartbeat>,
    accepted: Option<Heartbeat>,
    accepted_at: Duration,
    heartbeats: Schedule,
    reports: Schedule,
    /// Whether there may be something to report.
    wants_report: bool,
    /// Whether the logs are recovered and their directories reported. Unfencing any earlier would leave the unreported
    /// replicas without a leader.
    is_ready: bool,
    /// Whether the controller has unfenced the broker.
    was_unfenced: bool,
    has_failed: bool,
    /// Since when the controller lacks a failed directory.
    unreported_since: Option<Duration>,
    /// When the facts were last observed.
    observed_at: Duration,
    /// Since when the controlled shutdown has been without a majority.
    no_majority_since: Option<Duration>,
}

impl Lifecycle {
    pub(super) fn new(timeouts: Timeouts, facts: BrokerFacts, now: Duration) -> Self {
        Self {
            timeouts,
            state: BrokerState::Starting,
            facts,
            began: now,
            registered_in: None,
            sent_registration: RegisteredFacts::default(),
            accepted_registration: RegisteredFacts::default(),
            sent: None,
            accepted: None,
            accepted_at: now,
            heartbeats: Schedule::default(),
            reports: Schedule::default(),
            wants_report: false,
            is_ready: false,
            register_at: Duration::ZERO,
            was_unfenced: false,
            has_failed: false,
            unreported_since: None,
            observed_at: now,
            no_majority_since: None,
        }
    }

    pub(super) fn state(&self) -> BrokerState {
        self.state
    }

    /// When to send [`Event::Facts`] at the latest.
    pub(super) fn next_deadline(&self) -> Option<Duration> {
        // A heartbeat to a silent controller takes seconds to fail, so the majority is checked meanwhile.
        let is_stopping = self.state == BrokerState::PendingControlledShutdown;
        let majority_check = is_stopping.then(|| self.observed_at + POLL_INTERVAL);
        [self.heartbeat_deadline(), self.report_deadline(), majority_check].into_iter().flatten().min()
    }

    pub(super) fn step(&mut self, now: Duration, event: Event, effects: &mut Vec<Effect>) {
        match event {
            Event::Facts(facts) => self.observe(now, facts),
            Event::Registered(Ok(())) => {
                self.registered_in = Some(self.facts.metadata_version);
                self.accepted_registration = self.sent_registration.clone();
                self.heartbeats.succeeded(now);
            }
            Event::Registered(Err(_)) if self.state == BrokerState::Running => {
                self.register_at = now + self.timeouts.session;
                self.heartbeats.failed(now);
            }
            Event::Heartbeat(Ok(reply)) => self.heartbeat_accepted(now, reply),
            Event::Registered(Err(error)) | Event::Heartbeat(Err(error)) => self.request_failed(now, error, effects),
            Event::Reported(result) => self.reported(now, result, effects),
        }
        // A broker that serves is in its own Metadata responses.
        if self.state == BrokerState::Recovery && self.was_unfenced && self.facts.is_unfenced {
            (self.state, self.wants_report) = (BrokerState::Running, true);
        }
        self.check_timeouts(now, effects);
        if self.report_deadline().is_some_and(|due| due <= now) {
            (self.reports.in_flight, self.wants_report) = (true, false);
            effects.push(Effect::Report);
        }
        effects.extend(self.next_request(now));
    }

    fn heartbeat_deadline(&self) -> Option<Duration> {
        self.heartbeats.deadline().filter(|_| !self.has_failed && self.state != BrokerState::ShuttingDown)
    }

    fn report_deadline(&self) -> Option<Duration> {
        let may_report = self.facts.logs_recovered && !self.facts.shutdown_requested && !self.has_failed;
        self.reports.deadline().filter(|_| self.wants_report && may_report)
    }

    fn observe(&mut self, now: Duration, facts: BrokerFacts) {
        if facts.shutdown_requested && self.state < BrokerState::PendingControlledShutdown {
            let is_unfenced = self.state == BrokerState::Running;
            self.state = if is_unfenced { BrokerState::PendingControlledShutdown } else { BrokerState::ShuttingDown };
            (self.began, self.heartbeats.due, self.heartbeats.backoff) = (now, now, None);
        }

        let is_blocked = facts.lacks_majority && self.state == BrokerState::PendingControlledShutdown;
        self.no_majority_since = is_blocked.then(|| self.no_majority_since.unwrap_or(now));
        self.observed_at = now;
        (self.facts, self.wants_report) = (facts, true);
    }

    fn heartbeat_accepted(&mut self, now: Duration, reply: HeartbeatReply) {
        let sent = self.sent.as_ref().expect("a response follows a request");
        self.was_unfenced |= !reply.is_fenced && !sent.want_fence;
        self.state = match self.state {
            BrokerState::Starting if reply.is_caught_up => BrokerState::Recovery,
            BrokerState::PendingControlledShutdown if reply.should_shut_down => BrokerState::ShuttingDown,
            state => state,
        };
        // A broker that was fenced early is unfenced only once it has read that.
        let is_urgent = sent.failover.is_urgent || (reply.is_fenced && !sent.want_fence);
        let interval = self.timeouts.heartbeat_interval.min(if is_urgent { URGENT_INTERVAL } else { Duration::MAX });
        self.heartbeats.succeeded(now + if self.is_waiting() { POLL_INTERVAL.min(interval) } else { interval });
        (self.accepted, self.accepted_at) = (self.sent.clone(), now);
    }

    fn request_failed(&mut self, now: Duration, error: ErrorCode, effects: &mut Vec<Effect>) {
        use ErrorCode as E;
        let is_unregistered = matches!(error, E::STALE_BROKER_EPOCH | E::BROKER_ID_NOT_REGISTERED);
        let is_transient =
            is_unanswered(error) || matches!(error, E::NETWORK_EXCEPTION | E::DUPLICATE_BROKER_REGISTRATION);
        let is_late = self.registered_in.is_none() && now - self.began >= self.timeouts.registration;
        match self.state {
            // An unregistered broker has no leadership to move.
            BrokerState::PendingControlledShutdown if is_unregistered => self.state = BrokerState::ShuttingDown,
            BrokerState::PendingControlledShutdown if is_unanswered(error) => {
                // A controller that runs has fenced the broker by now.
                if now - self.accepted_at >= self.timeouts.session {
                    self.abandon_controlled_shutdown(effects);
                }
            }
            BrokerState::Running | BrokerState::ShuttingDown => {}
            BrokerState::Starting | BrokerState::Recovery if is_transient && !is_late => {}
            _ => self.fail(error, effects),
        }
        self.heartbeats.failed(now);
    }

    fn reported(&mut self, now: Duration, result: Result<(), ErrorCode>, effects: &mut Vec<Effect>) {
        let Err(error) = result else {
            self.is_ready = true;
            return self.reports.succeeded(now);
        };
        self.reports.failed(now);
        self.wants_report = true;
        if !self.is_ready && !is_unanswered(error) {
            self.fail(error, effects);
        }
    }

    fn fail(&mut self, error: ErrorCode, effects: &mut Vec<Effect>) {
        self.has_failed = true;
        effects.push(Effect::Failed(error));
    }

    fn abandon_controlled_shutdown(&mut self, effects: &mut Vec<Effect>) {
        self.state = BrokerState::ShuttingDown;
        effects.push(Effect::ControlledShutdownAbandoned);
    }

    fn check_timeouts(&mut self, now: Duration, effects: &mut Vec<Effect>) {
        let is_late = now - self.began >= CONTROLLED_SHUTDOWN_TIMEOUT
            || self.no_majority_since.is_some_and(|since| now - since >= NO_MAJORITY_TIMEOUT);
        if self.state == BrokerState::PendingControlledShutdown && is_late {
            self.abandon_controlled_shutdown(effects);
        }
        let reported = self.accepted.as_ref().map_or(&[][..], |accepted| &accepted.offline_dirs);
        let timeout = self.timeouts.log_dir_failure;
        if self.facts.offline_dirs == reported {
            self.unreported_since = None;
        } else if now - *self.unreported_since.get_or_insert(now) >= timeout && self.heartbeats.backoff.is_some() {
            effects.push(Effect::LogDirFailureTimeout(timeout));
        }
    }

    /// Whether the next stage depends only on the controller's consent, which comes as the metadata advances.
    fn is_waiting(&self) -> bool {
        match self.state {
            BrokerState::Starting | BrokerState::PendingControlledShutdown => true,
            BrokerState::Recovery => self.is_ready && !self.was_unfenced,
            BrokerState::Running | BrokerState::ShuttingDown => false,
        }
    }

    fn next_request(&mut self, now: Duration) -> Option<Effect> {
        let is_due = self.heartbeat_deadline()? <= now;
        let has_new_controller = self
            .sent
            .as_ref()
            .is_some_and(|sent| sent.failover.controller_epoch != self.facts.failover.controller_epoch);
        if !is_due && self.heartbeats.backoff.is_some() && !(has_new_controller && self.state == BrokerState::Running) {
            return None;
        }
        let is_stopping = self.state == BrokerState::PendingControlledShutdown;
        let registration = RegisteredFacts {
            listeners: Arc::clone(&self.facts.listeners),
            reports_rollback: self.facts.reports_rollback,
        };
        let is_outdated =
            self.registered_in != Some(self.facts.metadata_version) || self.accepted_registration != registration;
        if is_outdated && !is_stopping && now >= self.register_at {
            self.sent_registration = registration;
            self.heartbeats.in_flight = true;
            return Some(Effect::Register);
        }
        let facts = &self.facts;
        let heartbeat = Heartbeat {
            metadata_offset: facts.metadata_offset,
            want_fence: !self.is_ready,
            want_shut_down: is_stopping,
            offline_dirs: facts.offline_dirs.clone(),
            cordoned_dirs: self.is_ready.then(|| facts.cordoned_dirs.clone()),
            leaderless_version: facts.leaderless_version,
            failover: facts.failover.clone(),
            active_peers: facts.active_peers.clone(),
        };
        // Unless a broker waits for it, the metadata offset can wait for the next regular heartbeat.
        let is_awaited = self.is_waiting() || facts.peer_is_stopping;
        let is_same = |accepted: &Heartbeat| {
            let metadata_offset = if is_awaited { heartbeat.metadata_offset } else { accepted.metadata_offset };
            *accepted == Heartbeat { metadata_offset, ..heartbeat.clone() }
        };
        if !is_due && self.accepted.as_ref().is_some_and(is_same) {
            return None;
        }
        (self.sent, self.heartbeats.in_flight) = (Some(heartbeat.clone()), true);
        Some(Effect::Heartbeat(heartbeat))
    }
}

/// Whether the error means that no active controller has handled the request.
pub(super) fn is_unanswered(error: ErrorCode) -> bool {
    matches!(error, ErrorCode::NOT_CONTROLLER | ErrorCode::REQUEST_TIMED_OUT)
}

#[cfg(test)]
mod tests;

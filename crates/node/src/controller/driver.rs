//! Executes the controller engine's effects on the metadata log, and reports commits and leadership back. The engine is
//! active while this node leads the quorum, so never on a node that is only a broker.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use milena_config::BrokerConfig;
use milena_controller::{
    Append, Committed, Effect, Engine, Event, MAX_ITEMS_PER_ROUND, Request, RequestError, RequestId,
};
use milena_metadata::{Image, Update};
use milena_protocol::{ApiKey, ErrorCode, Uuid};
use milena_quorum::{MetadataLog, Now, Outgoing, QuorumError};
use milena_raft::{Address, Fetch, FetchSnapshot, Request as RaftRequest};
use milena_rpc::RpcError;
use milena_runtime::{Env, Fatal};
use milena_types::{BrokerEpoch, BrokerId, LeaderEpoch, Offset};
use tokio::sync::oneshot;

use super::membership::Membership;
use super::raft_requests::RaftRequests;
use super::voter_changes::VoterChanges;
use super::{HeartbeatConnections, describe_quorum, top_level_error};

/// Limit on the responses that wait for a commit. Further requests stay queued.
const MAX_DEFERRED_RESPONSES: usize = 1000;

pub(crate) type Response = Result<Vec<u8>, RequestError>;
pub(crate) type Responder = oneshot::Sender<Response>;

/// The results of one round. The updates must be sent before the responses.
#[derive(Default)]
pub(crate) struct RoundOutput {
    pub(crate) updates: Vec<Update>,
    pub(crate) responses: Vec<(Responder, Response)>,
    /// Raft requests for other nodes.
    pub(crate) requests: Vec<(Address, RaftRequest)>,
    /// Other requests for other controllers. Each outcome must be reported.
    pub(crate) calls: Vec<(Address, Request)>,
    /// Whether the requests have reached [`MAX_ITEMS_PER_ROUND`].
    pub(crate) is_full: bool,
}

pub(crate) struct Driver {
    env: Env,
    log: MetadataLog,
    engine: Engine,
    /// The epoch in which the engine is active.
    active_epoch: Option<LeaderEpoch>,
    /// The engine has decided on records that the log has discarded. It is reset once all others are committed.
    write_failed: bool,
    pub(super) committed: Arc<Mutex<Committed>>,
    cluster_id: String,
    pub(super) connections: HeartbeatConnections,
    membership: Membership,
    voter_changes: VoterChanges,
    next_request_id: u64,
    responders: BTreeMap<RequestId, Responder>,
    raft_requests: RaftRequests,
    output: RoundOutput,
    /// `metadata.max.idle.interval.ms`, unless it is 0.
    max_idle: Option<Duration>,
    /// When a NoOpRecord is due. One follows every control record, which brokers do not count as progress.
    no_op_at: Option<Duration>,
    /// The end offset of this controller's last registration in its own epoch.
    registered_at: Offset,
}

impl Driver {
    /// The only voter activates the engine, then commits its registration and the fencing of an earlier run's broker.
    pub(crate) fn start(
        env: Env,
        log: MetadataLog,
        config: BrokerConfig,
        cluster_id: String,
        incarnation_id: Uuid,
        is_listening: bool,
    ) -> Result<Self, QuorumError> {
        let mut driver = Self {
            connections: HeartbeatConnections::default(),
            membership: Membership::new(&config, incarnation_id),
            voter_changes: VoterChanges::new(is_listening),
            max_idle: Some(config.metadata_max_idle_interval()).filter(|interval| !interval.is_zero()),
            engine: Engine::new(config, cluster_id.clone(), incarnation_id, Box::new(env.rng())),
            env,
            log,
            active_epoch: None,
            write_failed: false,
            committed: Arc::default(),
            cluster_id,
            next_request_id: 0,
            responders: BTreeMap::new(),
            raft_requests: RaftRequests::default(),
            output: RoundOutput::default(),
            no_op_at: None,
            registered_at: Offset::ZERO,
        };
        if driver.log.is_only_voter() {
            driver.commit()?;
            driver.step(Event::Tick)?;
            driver.commit()?;
            driver.output = RoundOutput::default();
        }
        Ok(driver)
    }

    pub(crate) fn log(&self) -> &MetadataLog {
        &self.log
    }

    /// For taking snapshots.
    pub(crate) fn log_mut(&mut self) -> &mut MetadataLog {
        &mut self.log
    }

    /// The committed image.
    pub(super) fn image(&self) -> &Image {
        self.log.image()
    }

    pub(crate) fn now(&self) -> Now {
        Now { monotonic: self.env.monotonic(), wall_ms: self.env.now_ms() }
    }

    pub(crate) fn time_to_deadline(&self) -> Option<Duration> {
        let controller =
            [self.engine.next_deadline(), self.no_op_deadline()].into_iter().filter(|_| !self.write_failed);
        let quorum = [self.log.next_deadline(), self.membership.next_deadline(), self.voter_changes.next_deadline()];
        let deadline = controller.chain(quorum).flatten().min();
        deadline.map(|deadline| deadline.saturating_sub(self.env.monotonic()))
    }

    /// The only voter stays idle.
    fn no_op_deadline(&self) -> Option<Duration> {
        self.no_op_at.filter(|_| self.active_epoch.is_some() && !self.log.is_only_voter() && !self.log.has_failed())
    }

    /// Whether the next round may be given requests. They wait while a new leader commits its log.
    pub(crate) fn accepts_requests(&self) -> bool {
        let is_activating = self.active_epoch.is_none() && self.log.engine().is_leader() && !self.log.has_failed();
        !self.write_failed && !is_activating && self.responders.len() < MAX_DEFERRED_RESPONSES
    }

    /// Handles another replica's request. A round must follow.
    pub(crate) fn on_raft_request(&mut self, request: &Request, responder: Responder) {
        if !self.log.has_failed()
            && let Some((id, request)) = self.raft_requests.accept(request, responder, &self.cluster_id)
        {
            if let RaftRequest::Fetch(Fetch { replica, .. })
            | RaftRequest::FetchSnapshot(FetchSnapshot { replica, .. }) = request
            {
                self.attempt(|driver| driver.step(Event::Fetched(replica.id)));
            }
            self.attempt(|driver| driver.log.on_request(driver.now(), id, request));
            self.deactivate_if_deposed();
        }
    }

    /// Notes that the leader has served a fetch.
    pub(crate) fn on_fetched(&mut self) {
        if let Some(id) = self.log.engine().current_leader().id {
            self.attempt(|driver| driver.step(Event::LeaderHeard(id)));
        }
    }

    /// Handles the outcome of a Raft request. A round must follow.
    pub(crate) fn on_raft_response(&mut self, from: &Address, response: milena_raft::Response, payload: &[u8]) {
        // To a running broker, the topics that a rebuilt quorum has lost would look deleted.
        let must_restart = |log: &MetadataLog| log.has_caught_up() && log.engine().predates_rebuild(log.view());
        if !self.log.has_failed() && !must_restart(&self.log) {
            self.attempt(|driver| driver.log.on_response(driver.now(), from, response, payload));
            self.deactivate_if_deposed();
        }
        if must_restart(&self.log) {
            let reason = "the controller quorum has been rebuilt, and this node joins it after a restart".to_owned();
            self.env.fatal().report(Fatal::Quorum { reason });
        }
    }

    /// Handles the outcome of one of [`RoundOutput::calls`]. A round must follow.
    pub(crate) fn on_call_response(&mut self, key: ApiKey, response: Result<Vec<u8>, RpcError>) {
        let now = self.env.monotonic();
        let error = match response {
            _ if key == ApiKey::API_VERSIONS => return self.voter_changes.on_api_versions(response, &self.log, now),
            Ok(body) => top_level_error(&body),
            Err(RpcError::UnsupportedVersion { .. }) => ErrorCode::UNSUPPORTED_VERSION,
            Err(_) => ErrorCode::NETWORK_EXCEPTION,
        };
        self.membership.on_response(key, error, now);
    }

    /// Records that a broker refuses connections. A round must follow.
    pub(crate) fn on_broker_refused(&mut self, id: BrokerId, epoch: BrokerEpoch) {
        self.attempt(|driver| driver.step(Event::BrokerRefused(id, epoch)));
    }

    /// Handles requests until they fill a batch or reach [`MAX_ITEMS_PER_ROUND`], then expired timers, and writes all their
    /// records together.
    pub(crate) fn run_round(&mut self, mut requests: impl Iterator<Item = (Request, Responder)>) -> RoundOutput {
        // The timers of the previous round do not count, because the first request may have left its queue already.
        self.engine.take_work();
        let mut items = 0;
        while self.accepts_requests()
            && !self.log.has_full_batch()
            && items < MAX_ITEMS_PER_ROUND
            && let Some((request, responder)) = requests.next()
        {
            self.on_request(request, responder);
            items += self.engine.take_work();
        }
        self.output.is_full = items >= MAX_ITEMS_PER_ROUND;

        if !self.write_failed {
            self.attempt(Self::append_due);
        }
        self.attempt(Self::commit);
        // Becoming active, or an upgrade of `metadata.version`, may have appended this controller's registration.
        if self.log.is_only_voter() && (self.write_failed || self.log.end_offset() > self.log.high_watermark()) {
            self.attempt(Self::commit);
        }
        self.collect_outgoing();
        std::mem::take(&mut self.output)
    }

    fn on_request(&mut self, request: Request, responder: Responder) {
        let (log, now) = (&self.log, self.now());
        let response = match request.key {
            ApiKey::ADD_RAFT_VOTER | ApiKey::REMOVE_RAFT_VOTER | ApiKey::UPDATE_RAFT_VOTER => {
                let request = (request, responder);
                return self.voter_changes.on_request(request, log, &self.cluster_id, now.monotonic, &mut self.output);
            }
            ApiKey::DESCRIBE_QUORUM => Some(describe_quorum::handle(&request, log, now)),
            ApiKey::UPDATE_FEATURES => self.voter_changes.reject_upgrade(&request, log),
            _ => None,
        };
        if let Some(response) = response {
            return self.output.responses.push((responder, response));
        }
        if request.key == ApiKey::BROKER_REGISTRATION
            && let Some(broker) = request.decode().ok().and_then(|it| self.connections.predecessor(&it, self.image()))
        {
            let ids = self.image().cluster().brokers().map(|broker| broker.id);
            let event = Event::BrokerReplaced(
                broker.id,
                broker.epoch,
                ids.filter(|id| self.connections.is_missing(*id)).collect(),
            );
            self.attempt(|driver| driver.step(event));
        }
        let id = self.next_request_id();
        self.responders.insert(id, responder);
        self.attempt(|driver| driver.step(Event::Request(id, request)));
    }

    /// Appends the records of expired timers, and a change of the voters.
    fn append_due(&mut self) -> Result<(), QuorumError> {
        self.step(Event::Tick)?;
        if self.no_op_deadline().is_some_and(|time| time <= self.env.monotonic()) {
            self.step(Event::Idle)?;
        }
        if let Some(voters) = self.active_epoch.and_then(|_| self.voter_changes.take_due(&self.log)) {
            let ids: Vec<_> = voters.iter().map(|voter| voter.key.id.0).collect();
            tracing::info!("recording the nodes {ids:?} as the voters of the controller quorum");
            self.log.change_voters(voters)?;
            self.no_op_at = Some(Duration::ZERO);
            self.step(Event::VotersAppended)?;
        }
        Ok(())
    }

    fn collect_outgoing(&mut self) {
        let now = self.env.monotonic();
        self.output.responses.extend(self.voter_changes.complete(&self.log, now));
        if let Some(request) = self.membership.next_request(&self.log, &self.cluster_id, now) {
            let leader = self.log.engine().current_leader().address.expect("a follower knows its leader's address");
            self.output.calls.push((leader, request));
        }
        for outgoing in self.log.take_outgoing() {
            match outgoing {
                Outgoing::Request(address, request) => self.output.requests.push((address, request)),
                Outgoing::Response(id, response, payload) => {
                    self.output.responses.extend(self.raft_requests.complete(id, response, &payload, &self.log));
                }
            }
        }
        if self.log.has_failed() {
            self.raft_requests.abandon();
        }
    }

    /// Gives up leadership for good. Further rounds notify the other voters.
    pub(crate) fn resign(&mut self) {
        if !self.log.has_failed() {
            self.attempt(|driver| driver.log.resign(driver.now()));
            self.deactivate_if_deposed();
        }
    }

    /// Closes the log.
    pub(crate) fn stop(self) -> Result<(), QuorumError> {
        self.log.close()
    }

    fn next_request_id(&mut self) -> RequestId {
        self.next_request_id += 1;
        RequestId(self.next_request_id)
    }

    /// Runs an operation that writes to the log. If it fails, the records of earlier requests are still committed, and
    /// the requests whose records were discarded fail.
    fn attempt(&mut self, operation: impl FnOnce(&mut Self) -> Result<(), QuorumError>) {
        let Err(error) = operation(self) else { return };
        self.report(&error);
        self.write_failed = true;
        if let Err(error) = self.commit() {
            self.report(&error);
        }
    }

    fn report(&self, error: &QuorumError) {
        // The log has waited a minute for a file descriptor and accepts no more records.
        let gave_up = matches!(error, QuorumError::Log(error) if error.is_out_of_files());
        let is_disk_failure = error.is_disk_failure() || gave_up;
        if self.log.has_failed() && !self.log.is_only_voter() && !is_disk_failure {
            // It could only serve metadata that gets ever more stale.
            return self.env.fatal().report(Fatal::Quorum { reason: error.to_string() });
        }
        tracing::error!(%error, "cannot write the metadata log");
        if is_disk_failure {
            self.env.fatal().report(Fatal::Metadata { dir: self.log.metadata_dir().to_owned() });
        }
    }

    /// Flushes the log, and passes the committed records to the broker and the engine, even if the flush failed partway.
    fn commit(&mut self) -> Result<(), QuorumError> {
        let flushed = self.log.flush(self.now());
        self.deactivate_if_deposed();
        self.output.updates.extend(self.log.load_committed()?);
        let (image, kraft_version) = (self.log.image().clone(), self.log.kraft_version());
        let voters = self.log.voters().iter().map(|voter| voter.key.id).collect();
        let committed = Committed { image, kraft_version, voters, high_watermark: self.log.loaded_offset() };
        *self.committed.lock().unwrap_or_else(PoisonError::into_inner) = committed.clone();
        // Until then the log may be rolled back.
        if self.log.has_caught_up() {
            self.step(Event::Committed(Box::new(committed)))?;
        }
        flushed?;
        let is_settled = self.log.end_offset() == self.log.loaded_offset();
        if self.write_failed {
            if is_settled || self.log.has_failed() || self.active_epoch.is_none() {
                self.write_failed = false;
                self.step(Event::WriteFailed)?;
            }
            return Ok(());
        }
        if self.active_epoch.is_none() && self.led_epoch().is_some() {
            self.active_epoch = self.led_epoch();
            (self.no_op_at, self.registered_at) = (Some(Duration::ZERO), Offset::ZERO);
            self.step(Event::LeadershipGained)?;
        }
        if self.active_epoch.is_some()
            && (is_settled || self.log.loaded_offset() >= self.registered_at)
            && let Some(registration) = self.membership.registration(&self.log)
        {
            let id = self.next_request_id();
            self.step(Event::Request(id, registration))?;
            self.registered_at = self.log.end_offset();
        }
        Ok(())
    }

    /// A voter whose log has failed counts as deposed, so that its callers turn to the next leader.
    fn led_epoch(&self) -> Option<LeaderEpoch> {
        self.log.active_epoch().filter(|_| self.log.is_only_voter() || !self.log.has_failed())
    }

    fn deactivate_if_deposed(&mut self) {
        let led = self.led_epoch();
        if self.active_epoch.take_if(|epoch| led != Some(*epoch)).is_some() {
            self.step(Event::LeadershipLost).expect("losing leadership causes no append");
        }
    }

    fn step(&mut self, event: Event) -> Result<(), QuorumError> {
        let (mut effects, mut result) = (Vec::new(), Ok(()));
        self.engine.set_wall_clock(self.env.now_ms());
        self.engine.step(self.env.monotonic(), event, &mut effects);
        for effect in effects {
            match effect {
                Effect::Append(append) => result = self.append(&append),
                Effect::Respond(id, response) => {
                    // The controller's own registration has no responder.
                    self.output.responses.extend(self.responders.remove(&id).map(|responder| (responder, response)));
                }
            }
        }
        result
    }

    fn append(&mut self, append: &Append) -> Result<(), QuorumError> {
        assert_eq!(append.base_offset, self.log.end_offset(), "the engine and the log disagree on the end offset");
        if let Some(level) = append.kraft_version {
            let voters = self.voter_changes.upgraded_voters(&self.log).expect("the request was checked");
            self.log.raise_kraft_version(level, voters)?;
        }
        self.no_op_at = self.max_idle.map(|idle| self.env.monotonic() + idle);
        if append.atomic { self.log.append(&append.records) } else { self.log.append_split(&append.records) }
    }
}

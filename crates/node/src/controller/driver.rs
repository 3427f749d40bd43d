//! Executes the controller engine's effects on the metadata log, and reports commits and leadership back. The engine is
//! active while this node leads the quorum, so never on a node that is only a broker.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use milena_config::BrokerConfig;
use milena_controller::{Append, Committed, Effect, Engine, Event, Request, RequestError, RequestId};
use milena_metadata::{Image, Update};
use milena_protocol::Uuid;
use milena_quorum::{MetadataLog, Now, Outgoing, QuorumError};
use milena_raft::Address;
use milena_runtime::{Env, Fatal};
use milena_types::LeaderEpoch;
use tokio::sync::oneshot;

use super::quorum_apis;
use super::raft_requests::RaftRequests;
use super::registration::LocalController;

/// Backoff after a snapshot has failed.
const SNAPSHOT_BACKOFF: Duration = Duration::from_secs(60);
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
    pub(crate) requests: Vec<(Address, milena_raft::Request)>,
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
    local: LocalController,
    next_request_id: u64,
    responders: BTreeMap<RequestId, Responder>,
    raft_requests: RaftRequests,
    output: RoundOutput,
    no_snapshot_before: Duration,
}

impl Driver {
    /// The only voter activates the engine, then commits its registration and the fencing of an earlier run's broker.
    pub(crate) fn start(
        env: Env,
        log: MetadataLog,
        config: BrokerConfig,
        cluster_id: String,
        incarnation_id: Uuid,
    ) -> Result<Self, QuorumError> {
        let mut driver = Self {
            local: LocalController::new(&config, incarnation_id),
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
            no_snapshot_before: Duration::ZERO,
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

    /// The committed image.
    pub(super) fn image(&self) -> &Image {
        self.log.image()
    }

    fn now(&self) -> Now {
        Now { monotonic: self.env.monotonic(), wall_ms: self.env.now_ms() }
    }

    pub(crate) fn time_to_deadline(&self) -> Option<Duration> {
        let controller = self.engine.next_deadline().filter(|_| !self.write_failed);
        let deadline = controller.into_iter().chain(self.log.next_deadline()).min();
        deadline.map(|deadline| deadline.saturating_sub(self.env.monotonic()))
    }

    /// Whether the next round may be given requests.
    pub(crate) fn accepts_requests(&self) -> bool {
        !self.write_failed && self.responders.len() < MAX_DEFERRED_RESPONSES
    }

    /// Handles another replica's request. A round must follow.
    pub(crate) fn on_raft_request(&mut self, request: &Request, responder: Responder) {
        if !self.log.has_failed()
            && let Some((id, request)) = self.raft_requests.accept(request, responder, &self.cluster_id)
        {
            self.attempt(|driver| driver.log.on_request(driver.now(), id, request));
            self.deactivate_if_deposed();
        }
    }

    /// Handles the outcome of a Raft request. A round must follow.
    pub(crate) fn on_raft_response(&mut self, from: &Address, response: milena_raft::Response, payload: &[u8]) {
        if !self.log.has_failed() {
            self.attempt(|driver| driver.log.on_response(driver.now(), from, response, payload));
            self.deactivate_if_deposed();
        }
    }

    /// Handles requests until they fill a batch, then expired timers, and writes all their records together.
    pub(crate) fn run_round(&mut self, mut requests: impl Iterator<Item = (Request, Responder)>) -> RoundOutput {
        while self.accepts_requests()
            && !self.log.has_full_batch()
            && let Some((request, responder)) = requests.next()
        {
            if let Some(response) = quorum_apis::handle(&request, &self.log, &self.cluster_id, self.now()) {
                self.output.responses.push((responder, response));
                continue;
            }
            let id = self.next_request_id();
            self.responders.insert(id, responder);
            self.attempt(|driver| driver.step(Event::Request(id, request)));
        }
        if !self.write_failed {
            self.attempt(|driver| driver.step(Event::Tick));
        }
        self.attempt(Self::commit);
        // Becoming active, or an upgrade of `metadata.version`, may have appended this controller's registration.
        if self.log.is_only_voter() && (self.write_failed || self.log.end_offset() > self.log.high_watermark()) {
            self.attempt(Self::commit);
        }
        self.collect_outgoing();
        std::mem::take(&mut self.output)
    }

    fn collect_outgoing(&mut self) {
        for outgoing in self.log.take_outgoing() {
            match outgoing {
                Outgoing::Request(address, request) => self.output.requests.push((address, request)),
                Outgoing::Response(id, response, payload) => {
                    self.output.responses.extend(self.raft_requests.complete(id, &response, &payload));
                }
            }
        }
        if self.log.has_failed() {
            self.raft_requests.abandon();
        }
    }

    /// Writes a snapshot if one is due. Heartbeats lead here too, so a failure is followed by a backoff.
    pub(crate) fn maybe_snapshot(&mut self) {
        // While this node's broker starts or stops, a snapshot would delay it.
        let is_busy = self.image().cluster().broker(self.local.id).is_some_and(|broker| !broker.is_active());
        if !is_busy
            && self.env.monotonic() >= self.no_snapshot_before
            && let Err(error) = self.log.maybe_snapshot(self.env.now_ms())
        {
            tracing::error!(%error, "cannot write a metadata snapshot");
            self.no_snapshot_before = self.env.monotonic() + SNAPSHOT_BACKOFF;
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
        let committed = Committed { image, kraft_version, high_watermark: self.log.loaded_offset() };
        *self.committed.lock().unwrap_or_else(PoisonError::into_inner) = committed.clone();
        self.step(Event::Committed(Box::new(committed)))?;
        flushed?;
        let is_settled = self.log.end_offset() == self.log.loaded_offset();
        if self.write_failed {
            if is_settled || self.log.has_failed() || self.active_epoch.is_none() {
                self.write_failed = false;
                self.step(Event::WriteFailed)?;
            }
            return Ok(());
        }
        if self.active_epoch.is_none() && self.log.active_epoch().is_some() {
            self.active_epoch = self.log.active_epoch();
            self.step(Event::LeadershipGained)?;
        }
        if self.active_epoch.is_some() && is_settled && self.local.must_register(self.log.image()) {
            let id = self.next_request_id();
            self.step(Event::Request(id, self.local.registration()))?;
        }
        Ok(())
    }

    fn deactivate_if_deposed(&mut self) {
        if self.active_epoch.take_if(|epoch| self.log.active_epoch() != Some(*epoch)).is_some() {
            self.step(Event::LeadershipLost).expect("losing leadership causes no append");
        }
    }

    fn step(&mut self, event: Event) -> Result<(), QuorumError> {
        let (mut effects, mut result) = (Vec::new(), Ok(()));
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
            self.log.raise_kraft_version(level, self.local.voter_endpoints())?;
        }
        if append.atomic { self.log.append(&append.records) } else { self.log.append_split(&append.records) }
    }
}

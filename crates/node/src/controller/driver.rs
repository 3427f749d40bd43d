//! Executes the controller engine's effects on the metadata log, and reports the commits back.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_config::BrokerConfig;
use milena_controller::{Append, Committed, Effect, Engine, Event, Request, RequestError, RequestId};
use milena_metadata::{Image, Update};
use milena_protocol::Uuid;
use milena_quorum::{MetadataLog, QuorumError};
use milena_runtime::{Env, Fatal};
use tokio::sync::oneshot;

use super::quorum_apis::{self, QuorumStatus};
use super::registration::LocalController;

/// Backoff after a snapshot has failed.
const SNAPSHOT_BACKOFF: Duration = Duration::from_secs(60);

pub(super) type Response = Result<Vec<u8>, RequestError>;
pub(super) type Responder = oneshot::Sender<Response>;

/// The results of one round. The updates must be sent before the responses.
#[derive(Default)]
pub(super) struct RoundOutput {
    pub(super) updates: Vec<Update>,
    pub(super) responses: Vec<(Responder, Response)>,
}

pub(super) struct Driver {
    env: Env,
    log: MetadataLog,
    engine: Engine,
    cluster_id: String,
    local: LocalController,
    next_request_id: u64,
    responders: BTreeMap<RequestId, Responder>,
    output: RoundOutput,
    no_snapshot_before: Duration,
}

impl Driver {
    /// Activates the engine, then commits this controller's registration and the fencing of an earlier run's broker.
    pub(super) fn start(
        env: Env,
        log: MetadataLog,
        config: BrokerConfig,
        cluster_id: String,
        incarnation_id: Uuid,
    ) -> Result<Self, QuorumError> {
        let local = LocalController::new(&config, incarnation_id);
        let engine = Engine::new(config, cluster_id.clone(), incarnation_id, Box::new(env.rng()));
        let (responders, output) = (BTreeMap::new(), RoundOutput::default());
        let mut driver = Self {
            env,
            log,
            engine,
            cluster_id,
            local,
            next_request_id: 0,
            responders,
            output,
            no_snapshot_before: Duration::ZERO,
        };
        driver.commit()?;
        driver.step(Event::LeadershipGained)?;
        driver.register()?;
        driver.step(Event::Tick)?;
        driver.commit()?;
        driver.output = RoundOutput::default();
        Ok(driver)
    }

    /// The committed image.
    pub(super) fn image(&self) -> &Image {
        self.log.image()
    }

    pub(super) fn time_to_deadline(&self) -> Option<Duration> {
        self.engine.next_deadline().map(|deadline| deadline.saturating_sub(self.env.monotonic()))
    }

    /// Handles requests until they fill a batch, then expired sessions, and commits all their records together.
    pub(super) fn run_round(&mut self, requests: impl Iterator<Item = (Request, Responder)>) -> RoundOutput {
        for (request, responder) in requests {
            let quorum = QuorumStatus::new(&self.log, self.local.id, &self.cluster_id);
            if let Some(response) = quorum_apis::handle(&request, &quorum, self.env.now_ms()) {
                self.output.responses.push((responder, response));
                continue;
            }
            let id = self.next_request_id();
            self.responders.insert(id, responder);
            self.attempt(|driver| driver.step(Event::Request(id, request)));
            if self.log.has_full_batch() {
                break;
            }
        }
        self.attempt(|driver| driver.step(Event::Tick));
        self.attempt(Self::commit);
        // An upgrade of `metadata.version` may have made the registration possible.
        if self.local.must_register(self.log.image()) {
            self.attempt(Self::register);
            self.attempt(Self::commit);
        }
        assert!(self.responders.is_empty(), "the only voter commits or discards every record within its round");
        std::mem::take(&mut self.output)
    }

    /// Writes a snapshot if one is due. Heartbeats lead here too, so a failure is followed by a backoff.
    pub(super) fn maybe_snapshot(&mut self) {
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

    /// Resigns and closes the log.
    pub(super) fn stop(mut self) -> Result<(), QuorumError> {
        self.step(Event::LeadershipLost)?;
        self.log.close()
    }

    fn next_request_id(&mut self) -> RequestId {
        self.next_request_id += 1;
        RequestId(self.next_request_id)
    }

    fn register(&mut self) -> Result<(), QuorumError> {
        if !self.local.must_register(self.log.image()) {
            return Ok(());
        }
        let id = self.next_request_id();
        self.step(Event::Request(id, self.local.registration()))
    }

    /// Runs an operation that writes to the log. If it fails, the records of earlier requests are still committed, and
    /// the requests whose records were discarded fail.
    fn attempt(&mut self, operation: impl FnOnce(&mut Self) -> Result<(), QuorumError>) {
        let Err(error) = operation(self) else { return };
        self.report(&error);
        if let Err(error) = self.commit() {
            self.report(&error);
        }
        self.step(Event::WriteFailed).expect("a failed write causes no append");
    }

    fn report(&self, error: &QuorumError) {
        tracing::error!(%error, "cannot write the metadata log");
        // The log has waited a minute for a file descriptor and accepts no more records.
        let gave_up = matches!(error, QuorumError::Log(error) if error.is_out_of_files());
        if error.is_disk_failure() || gave_up {
            self.env.fatal().report(Fatal::Metadata { dir: self.log.metadata_dir().to_owned() });
        }
    }

    /// Flushes the log, and passes the committed records to the broker and the engine, even if the flush failed partway.
    fn commit(&mut self) -> Result<(), QuorumError> {
        let flushed = self.log.flush(self.env.now_ms());
        self.output.updates.extend(self.log.load_committed()?);
        self.step(Event::Committed(Box::new(Committed {
            image: self.log.image().clone(),
            kraft_version: self.log.kraft_version(),
            high_watermark: self.log.high_watermark(),
        })))?;
        flushed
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

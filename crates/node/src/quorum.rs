//! The task that owns the metadata log. It exchanges Raft requests with other nodes, runs the controller while this node
//! leads, and publishes committed metadata. All requests that are queued when a round starts share one fsync.

mod former_cluster;
mod hosts;
mod leader;
mod metrics;
mod network;
mod options;
mod probes;
mod publisher;
mod security;
mod snapshots;
mod traffic;
mod unreachable;

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use milena_api::Policies;
use milena_audit::AuditLog;
use milena_broker::LogProgress;
use milena_config::BrokerConfig;
use milena_metadata::Update;
use milena_protocol::{ApiKey, Uuid};
use milena_quorum::{MetadataLog, QuorumError};
use milena_raft::{RaftConfig, Reply};
use milena_rpc::RpcError;
use milena_runtime::{Env, Shutdown, Task};
use milena_types::{BrokerEpoch, BrokerId};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::controller::{ControllerHandle, ControllerTaskError, Driver, RequestQueues, Responder};
pub use former_cluster::FormerCluster;
use hosts::Hosts;
pub(crate) use leader::{Leader, LeaderHandle};
pub(crate) use metrics::{QuorumMetrics, note_top_level_error};
use network::{Network, Outcome};
pub(crate) use options::metadata_options;
use probes::Probes;
use publisher::Publisher;
use security::SecurityUpdater;
pub(crate) use snapshots::Snapshots;
use traffic::Traffic;
use unreachable::Unreachable;

/// Limit on the controller requests of one round.
const MAX_REQUESTS_PER_ROUND: usize = 100;

/// This node's running replica of the metadata log, as a voter or an observer.
pub(crate) struct Quorum {
    task: Task<Result<(), QuorumError>>,
    controller: ControllerHandle,
    progress: Arc<LogProgress>,
    policies: Arc<Policies>,
    leader: LeaderHandle,
    pub(crate) former_cluster: Arc<FormerCluster>,
    pub(crate) raft_config: Arc<RaftConfig>,
    /// They end with the task.
    pub(crate) metrics: Weak<QuorumMetrics>,
    is_killed: Arc<AtomicBool>,
}

impl Quorum {
    /// Starts the task, without waiting for other nodes. The only voter first registers as a controller and fences the
    /// broker of an earlier run. `config` is the static config. The broker in this process must register with the same
    /// `incarnation_id`. `is_listening` is whether other nodes can connect to this controller.
    ///
    /// The first update is the whole image, with an empty delta, once it has caught up with the leader. The only voter
    /// has sent it already. It also sends each change before the responses that waited for it, so the task that receives
    /// the changes must not wait for a response without receiving. Other replicas merge changes instead of waiting.
    ///
    /// # Errors
    /// When the metadata log cannot be written or the thread cannot be started.
    pub(crate) fn start(
        env: &Env,
        log: MetadataLog,
        config: BrokerConfig,
        cluster_id: String,
        incarnation_id: Uuid,
        is_listening: bool,
        audit: Option<Arc<AuditLog>>,
    ) -> Result<(Self, mpsc::Receiver<Update>), ControllerTaskError> {
        // A request on the controller listener can depose the only voter, which then looks for the leader.
        let is_alone = log.is_only_voter() && !is_listening;
        let name = if config.is_controller() { "controller" } else { "raft" };
        let security = SecurityUpdater::start(env, &config, &log)?;
        let policies = env.metrics().register(Policies::new(env, &config, audit));
        let metrics = QuorumMetrics::new(env, config.is_controller());
        let traffic = Traffic::new(env);
        let network = Network::new(env, &config, &cluster_id, Arc::clone(&traffic));
        let former_cluster = Arc::new(FormerCluster::new(cluster_id.clone()));
        let listener = config.inter_broker_listener_name().to_owned();
        let driver = Driver::start(env.clone(), log, config, cluster_id, incarnation_id, is_listening)?;
        let (controller, queues) = ControllerHandle::new(&driver);
        let (mut publisher, updates) = Publisher::new();
        let progress = Arc::clone(&publisher.progress);
        publish_policies(&policies, driver.log());
        publisher.start(driver.log());
        let leader = LeaderHandle::default();
        leader.update(driver.log());
        metrics.update(driver.log(), &[]);
        let is_killed = Arc::<AtomicBool>::default();
        let raft_config = Arc::new(driver.log().options().raft.clone());
        let is_probing = is_listening && raft_config.fast_failover;
        let task = QuorumTask {
            env: env.clone(),
            hosts: Hosts::new(listener.clone()),
            probes: Probes::new(
                is_probing.then(|| env.cluster_connector()),
                listener,
                controller.connections().clone(),
            ),
            snapshots: Snapshots::new(env),
            calls: JoinSet::new(),
            unreachable: Unreachable::default(),
            leader: leader.clone(),
            former_cluster: Arc::clone(&former_cluster),
            policies: Arc::clone(&policies),
            is_killed: Arc::clone(&is_killed),
            driver,
            queues,
            metrics: Arc::clone(&metrics),
            traffic,
            network,
            publisher,
            security,
        };
        let run = move |shutdown| task.run(shutdown);
        let task = if is_alone { env.spawn(name, run) } else { env.spawn_networked(name, run) };
        let task = task.map_err(ControllerTaskError::Thread)?;
        let metrics = Arc::downgrade(&metrics);
        Ok((
            Self { task, controller, progress, policies, leader, former_cluster, raft_config, metrics, is_killed },
            updates,
        ))
    }

    /// A handle for sending requests to the controller in this process.
    pub(crate) fn controller(&self) -> ControllerHandle {
        self.controller.clone()
    }

    /// The newest committed image, and whether the task is blocked.
    pub(crate) fn progress(&self) -> Arc<LogProgress> {
        Arc::clone(&self.progress)
    }

    /// The committed ACLs and quotas. A change applies here before its request gets a response.
    pub(crate) fn policies(&self) -> Arc<Policies> {
        Arc::clone(&self.policies)
    }

    /// A handle that follows the quorum's leader.
    pub(crate) fn leader(&self) -> LeaderHandle {
        self.leader.clone()
    }

    /// Stops without resigning.
    pub(crate) async fn kill(self) {
        self.is_killed.store(true, Ordering::Release);
        self.task.stop().await;
    }

    /// Resigns and closes the metadata log. Queued requests get no response.
    ///
    /// # Errors
    /// When the log cannot be closed or the task has panicked. The next start recovers.
    pub(crate) async fn stop(self) -> Result<(), ControllerTaskError> {
        Ok(self.task.stop().await.ok_or(ControllerTaskError::Panicked)??)
    }
}

/// What starts a round.
enum Input {
    BrokerRefused(BrokerId, BrokerEpoch),
    CallResponse(ApiKey, Result<Vec<u8>, RpcError>),
    SnapshotWritten(snapshots::Written),
    RaftResponse(Outcome),
    RaftRequest(milena_controller::Request, Responder),
    ControllerRequest(milena_controller::Request, Responder),
    /// A deadline has come, or the broker has taken the publisher's backlog.
    None,
}

struct QuorumTask {
    env: Env,
    driver: Driver,
    queues: RequestQueues,
    network: Network,
    publisher: Publisher,
    policies: Arc<Policies>,
    security: SecurityUpdater,
    /// At most one request about this controller's membership, and one to a prospective voter.
    calls: JoinSet<(ApiKey, Result<Vec<u8>, RpcError>)>,
    hosts: Hosts,
    probes: Probes,
    unreachable: Unreachable,
    former_cluster: Arc<FormerCluster>,
    metrics: Arc<QuorumMetrics>,
    traffic: Arc<Traffic>,
    snapshots: Snapshots,
    is_killed: Arc<AtomicBool>,
    leader: LeaderHandle,
}

impl QuorumTask {
    async fn run(mut self, shutdown: Shutdown) -> Result<(), QuorumError> {
        let progress = Arc::clone(&self.publisher.progress);
        let serve = async {
            while !shutdown.is_requested() {
                self.hosts.follow(&self.env, self.driver.log());
                self.run_round().await;
                self.probes.follow(self.driver.log());
                progress.set_damaged(self.driver.log().condition().is_damaged);
                self.snapshots.take_if_due(self.driver.log_mut());
            }
        };
        shutdown.unless_requested(progress.watch(serve)).await;
        if self.is_killed.load(Ordering::Acquire) {
            self.snapshots.stop();
            return Ok(());
        }
        self.publisher.close();
        self.driver.resign();
        let timeout = self.network.request_timeout();
        let hand_over = async {
            while self.driver.log().engine().is_resigning()
                && !self.driver.log().has_failed()
                && !self.leader.lacks_majority()
            {
                self.run_round().await;
            }
        };
        // The other voters elect a leader after their fetch timeout anyway.
        _ = tokio::time::timeout(timeout, hand_over).await;
        self.snapshots.stop();
        self.driver.stop()
    }

    async fn next_input(&mut self) -> Input {
        let accepts_requests = self.driver.accepts_requests();
        tokio::select! {
            biased;
            Some((id, epoch)) = self.probes.next_refusal(), if accepts_requests => Input::BrokerRefused(id, epoch),
            Some(Ok((key, response))) = self.calls.join_next() => Input::CallResponse(key, response),
            written = self.snapshots.written() => Input::SnapshotWritten(written),
            Some(outcome) = self.network.next() => Input::RaftResponse(outcome),
            Some((request, responder)) = self.queues.raft.recv() => Input::RaftRequest(request, responder),
            Some((request, responder)) = self.queues.controller.recv(), if accepts_requests => {
                Input::ControllerRequest(request, responder)
            }
            () = self.publisher.send_backlog() => Input::None,
            () = sleep(self.driver.time_to_deadline()) => Input::None,
        }
    }

    /// Leaves those that arrive meanwhile to the next round, so that this one ends.
    fn handle_queued_raft_requests(&mut self) {
        for _ in 0..self.queues.raft.len() {
            let Ok((request, responder)) = self.queues.raft.try_recv() else { break };
            self.on_raft_request(&request, responder);
        }
    }

    /// Waits for an input or a deadline, and then handles all queued inputs.
    async fn run_round(&mut self) {
        let input = self.next_input().await;
        let began = self.env.monotonic();
        // In the simulator, the earlier fsyncs were those of other tasks.
        self.env.disk().take_fsync_time();

        let mut first = None;
        match input {
            Input::BrokerRefused(id, epoch) => self.driver.on_broker_refused(id, epoch),
            Input::CallResponse(key, response) => self.driver.on_call_response(key, response),
            Input::SnapshotWritten(written) => self.snapshots.finish(self.driver.log_mut(), written),
            Input::RaftResponse(outcome) => self.on_outcome(&outcome),
            Input::RaftRequest(request, responder) => self.on_raft_request(&request, responder),
            Input::ControllerRequest(request, responder) => first = Some((request, responder)),
            Input::None => {}
        }

        // A request that was taken must be handled before another input can make the driver stop accepting them.
        if first.is_none() {
            self.handle_queued_raft_requests();
        }
        await_simulated_fsyncs(&self.env).await;
        self.driver.log_mut().on_blocked(began, self.env.monotonic());

        let requests = first.into_iter().chain(std::iter::from_fn(|| self.queues.controller.try_recv()));
        let round = self.traffic.begin_round(self.driver.log());
        let output = self.driver.run_round(requests.take(MAX_REQUESTS_PER_ROUND));
        await_simulated_fsyncs(&self.env).await;
        self.driver.log_mut().on_blocked(began, self.env.monotonic());
        self.traffic.end_round(round, self.driver.log());

        for (address, request) in output.requests {
            self.network.send(address, request, self.driver.log());
        }
        for (address, request) in output.calls {
            let (key, call) = (request.key, self.network.call(address, request, self.driver.log()));
            self.calls.spawn_local(async move { (key, call.await) });
        }
        if let Some(epoch) = self.leader.update(self.driver.log()) {
            self.publisher.progress.on_leader(epoch);
        }
        if self.queues.raft.is_empty() {
            self.leader.forget_announced();
        }
        self.leader.set_lacks_majority(self.unreachable.lacks_majority(self.driver.log()));
        self.security.follow(self.driver.log(), &output.updates);
        self.metrics.update(self.driver.log(), &output.updates);
        publish_policies(&self.policies, self.driver.log());
        self.update_lease();
        if let Some(update) = output.updates.last() {
            self.publisher.progress.on_received(&update.loaded.image, self.driver.now().monotonic);
        }
        self.publisher.publish(self.driver.log(), output.updates).await;
        for (responder, response) in output.responses {
            // The caller's connection may have closed.
            let _ = responder.send(response);
        }

        // The requests are sent by tasks on this thread, which the next round may block again.
        if output.is_full || self.driver.log().engine().is_disk_slow(self.env.monotonic()) {
            tokio::task::yield_now().await;
        }
    }

    /// Must precede the publication of the image.
    fn update_lease(&self) {
        let log = self.driver.log();
        if let Some(at) = log.engine().majority_contact(log.view()) {
            self.publisher.progress.on_contact(at);
        }
        self.publisher.progress.check_fencing(log.image(), log.options().node_id, self.driver.now().monotonic);
    }

    fn on_raft_request(&mut self, request: &milena_controller::Request, responder: Responder) {
        self.former_cluster.observe(request, self.driver.log());
        self.driver.on_raft_request(request, responder);
    }

    fn on_outcome(&mut self, outcome: &Outcome) {
        self.unreachable.on_outcome(&outcome.address, outcome.has_response());
        if outcome.is_lost_fetch() {
            self.publisher.progress.on_disconnected();
        }

        let (response, payload) = self.network.decode(outcome, self.driver.log());
        if matches!(response.result, Ok(Reply::Records { .. } | Reply::Chunk { .. })) {
            self.leader.on_fetched();
            self.driver.on_fetched();
        }
        // A leader in a minority still responds, but commits nothing. Any other commits a NoOpRecord twice a second,
        // unless it is the only voter.
        let is_only_voter = self.driver.log().voters().len() == 1;
        let committed_to = match response.result {
            Ok(Reply::Records { high_watermark, .. }) => Some(high_watermark),
            _ => None,
        };
        let committed_to = committed_to.filter(|to| is_only_voter || *to > Some(self.driver.log().high_watermark()));
        let received_at = self.driver.now().monotonic;

        let before = matches!(response.result, Ok(Reply::Records { .. })).then(|| self.driver.log().end_offset());
        self.driver.on_raft_response(&outcome.address, response, payload);

        // A node that is still behind may not have received its replacement.
        if committed_to.is_some_and(|to| to <= Some(self.driver.log().end_offset())) {
            self.publisher.progress.on_contact(received_at);
        }
        if let Some(before) = before {
            self.traffic.on_fetched(before, self.driver.log());
        }
    }
}

/// A log that is still catching up may have an Allow without the later Deny.
fn publish_policies(policies: &Policies, log: &MetadataLog) {
    if log.has_caught_up() {
        policies.publish(log.image());
    }
}

/// A simulated fsync cannot block, so its time passes here.
async fn await_simulated_fsyncs(env: &Env) {
    let time = env.disk().take_fsync_time();
    if !time.is_zero() {
        tokio::time::sleep(time).await;
        // Other tasks have run meanwhile.
        env.disk().take_fsync_time();
    }
}

async fn sleep(timeout: Option<Duration>) {
    match timeout {
        Some(Duration::ZERO) => tokio::task::yield_now().await,
        Some(timeout) => tokio::time::sleep(timeout).await,
        None => pending().await,
    }
}

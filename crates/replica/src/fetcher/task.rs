//! One fetcher's loop: it sends a Fetch request, applies the response, and repeats.

use std::sync::atomic::{AtomicI16, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use milena_config::BrokerConfig;
use milena_isr::ReplicationQuota;
use milena_log::RemoteState;
use milena_memory::Use;
use milena_metadata::{Endpoint, MetadataVersion};
use milena_protocol::ErrorCode;
use milena_protocol::messages::fetch_request::ReplicaState;
use milena_protocol::messages::{FetchRequest, FetchResponse};
use milena_rpc::{Peer, Response, RpcError};
use milena_types::{BrokerEpoch, BrokerId, Offset};
use tokio::time::{Instant, sleep, timeout_at};

use super::FetcherId;
use super::followed::{FollowedPartitions, PartitionError, Round};
use super::inbox::Inbox;
use super::offsets::{EARLIEST, LATEST, LeaderOffsets, TieredStart};
use super::relay::{RelayMode, RelayStore, RelayedRecords};
use super::remote::{Downloads, RemoteTier, Restart};
use super::roles::{FetcherRole, Siblings};
use super::settings::{Failures, FetchSettings, ResponseLimit, fetch_version};
use crate::partition::follower::{FetchPosition, Truncation};
use crate::partition::{AppendBatch, Partition};
use crate::replicas::Replicas;
use crate::settings::LiveConfig;
use crate::storage::{Storage, TruncationRequest};

/// How long a new partition waits for the pending response, before the request is abandoned with its connection.
const ABANDON_AFTER: Duration = Duration::from_millis(10);
/// A few partitions that join a large session wait for a request of up to this long: the default `replica.fetch.wait.max.ms`.
const MAX_JOIN_DELAY: Duration = Duration::from_millis(500);
/// The pause after a request without partitions has failed. The leader does not count it as late.
const POLL_BACKOFF: Duration = Duration::from_millis(100);
/// From this Fetch version on, a follower sends its broker epoch (KIP-903).
const REPLICA_STATE_VERSION: i16 = 15;
/// The epoch of a request without a session.
const SESSIONLESS: i32 = -1;

type BrokerEpochSource = Box<dyn Fn() -> Option<BrokerEpoch> + Send + Sync>;

/// What all fetchers of a broker share.
pub(super) struct Context {
    pub storage: Arc<Storage>,
    pub replicas: Arc<Replicas>,
    pub config: LiveConfig,
    pub node_id: BrokerId,
    pub remote_tier: OnceLock<Arc<dyn RemoteTier>>,
    pub relay_store: OnceLock<Arc<dyn RelayStore>>,
    broker_epoch: BrokerEpochSource,
    fetch_version: AtomicI16,
    quota: ReplicationQuota,
}

impl Context {
    pub(super) fn new(
        storage: Arc<Storage>,
        replicas: Arc<Replicas>,
        config: LiveConfig,
        broker_epoch: BrokerEpochSource,
    ) -> Self {
        let node_id = storage.node_id();
        Self {
            storage,
            replicas,
            config,
            node_id,
            remote_tier: OnceLock::new(),
            relay_store: OnceLock::new(),
            broker_epoch,
            fetch_version: fetch_version(MetadataVersion::MINIMUM).into(),
            quota: ReplicationQuota::default(),
        }
    }

    /// Whether a new replica also skips the leader's local segments that are in tiered storage (KIP-1023).
    fn skips_copied(&self, partition: &Partition, from: &FetchPosition) -> bool {
        from.offset == Offset::ZERO
            && partition.settings().log.tiering.is_some()
            && self.config.load().follower_fetch_last_tiered_offset_enable()
    }

    pub(super) fn configure(&self, config: &BrokerConfig, metadata_version: MetadataVersion) {
        self.fetch_version.store(fetch_version(metadata_version), Ordering::Relaxed);
        self.quota.set_rate(config.follower_replication_throttled_rate());
    }
}

/// Copies partitions from one leader, over one connection.
pub(super) struct Fetcher<'t> {
    context: Arc<Context>,
    settings: FetchSettings,
    response_limit: ResponseLimit,
    leader: BrokerId,
    endpoint: Endpoint,
    peer: Peer,
    inbox: &'t Inbox,
    role: FetcherRole,
    siblings: &'t Siblings,
    followed: FollowedPartitions,
    downloads: Downloads,
}

impl<'t> Fetcher<'t> {
    pub(super) fn new(
        context: Arc<Context>,
        (leader, number): FetcherId,
        endpoint: Endpoint,
        inbox: &'t Inbox,
        role: FetcherRole,
        siblings: &'t Siblings,
    ) -> Self {
        let settings = FetchSettings::new(&context.config.load());
        let connector = context.storage.env().broker_connector(settings.socket);
        let kind = role.name();
        let peer = Peer::new(connector, format!("broker-{}-{kind}-{number}", context.node_id), settings.timeout);
        let peer = peer.with_node_id(leader.0);

        let followed = FollowedPartitions::new(context.node_id, leader, settings.max_backoff);
        let downloads = Downloads::default();
        let memory = context.storage.env().memory(Use::Replication).divide();
        let response_limit = ResponseLimit::new(settings.response_max_bytes, memory);
        Self { context, settings, response_limit, leader, endpoint, peer, inbox, role, siblings, followed, downloads }
    }

    /// Runs until it is dropped.
    pub(super) async fn run(mut self) {
        let leader = self.leader;
        let mut round = Round::default();
        let mut failures = Failures::default();
        loop {
            self.update_session(&mut round);
            self.siblings.set_fetching(self.role, !self.followed.session.is_empty());
            if self.role == FetcherRole::Relay {
                self.siblings.set_relaying(!self.followed.session.is_empty());
            }

            // A partition that joins the session may have records that its previous fetcher has not seen fsynced.
            if !round.flushing.is_empty() {
                self.wait_for_flushes(&mut round, Instant::now()).await;
            }
            while self.siblings.has_slow_flush() {
                self.siblings.until_flushed().await;
            }
            if self.followed.session.is_empty() {
                Box::pin(self.idle()).await;
                continue;
            }

            let fetched = self.fetch(&mut round).await;
            self.truncate(&mut round);

            if let Err(error) = fetched {
                // The leader may or may not have applied the request to its session.
                self.followed.session.restart();
                let (backoff, should_log) = failures.add(true, self.settings.max_backoff);
                if should_log {
                    tracing::warn!(%leader, %error, "fetching from a leader fails; it will be retried");
                }
                self.pause(Some(Instant::now() + backoff)).await;
            } else if failures.clear() {
                tracing::info!(%leader, "fetching from a leader succeeds again");
            }
        }
    }

    /// Decides which partitions the next request fetches.
    #[inline]
    fn update_session(&mut self, round: &mut Round) {
        for (id, assignment) in self.inbox.take() {
            self.downloads.cancel(id);
            self.followed.assign(id, assignment);
        }

        self.restart_downloaded();
        self.followed.resume_due(round);
        self.truncate(round);
        self.followed.throttle(|| self.context.quota.is_exceeded(self.context.storage.env().monotonic()));
    }

    /// Waits for a partition to fetch. The leader judges a broker by its direct fetcher, so that one keeps polling while
    /// the relay fetcher works.
    async fn idle(&mut self) {
        let siblings = self.siblings;
        match self.role {
            FetcherRole::Relay | FetcherRole::Synced => self.pause(self.followed.next_due()).await,
            FetcherRole::Direct if siblings.is_relaying() => self.poll_leader().await,
            FetcherRole::Direct => tokio::select! {
                biased;
                () = self.pause(self.followed.next_due()) => {}
                () = siblings.until_relaying() => {}
            },
        }
    }

    /// Sends a request without partitions, which only shows the leader that this broker is prompt.
    async fn poll_leader(&mut self) {
        let max_wait = self.max_wait();
        let sent_at = Instant::now();
        let request = FetchRequest { session_epoch: SESSIONLESS, ..FetchRequest::default() };
        // A failure is not logged here, because the relay fetcher reports it.
        let is_served = self.send(request, RelayMode::Idle, Some(max_wait)).await.is_ok();

        // A Kafka leader responds at once, so the rest of the wait is spent here.
        let interval = if is_served { max_wait } else { max_wait.min(POLL_BACKOFF) };
        self.pause(Some(sent_at + interval)).await;
    }

    /// The store of a relay fetcher; `None` in any other.
    fn store(&self) -> Option<&Arc<dyn RelayStore>> {
        match self.role {
            FetcherRole::Direct | FetcherRole::Synced => None,
            FetcherRole::Relay => self.context.relay_store.get(),
        }
    }

    /// Waits until this time, or until there is a new partition or a finished download.
    async fn pause(&mut self, until: Option<Instant>) {
        let woken = async {
            tokio::select! {
                biased;
                () = self.inbox.assigned() => {}
                () = self.downloads.finished() => {}
            }
        };
        match until {
            Some(until) => _ = timeout_at(until, woken).await,
            None => woken.await,
        }
    }

    /// Sends one request and applies its response, except for the truncations.
    async fn fetch(&mut self, round: &mut Round) -> Result<(), RpcError> {
        // The first request of a session does not wait, so that a series of metadata changes can't stop replication.
        let max_wait = (!self.followed.session.is_new()).then(|| self.max_wait());
        let mode = match self.store() {
            None => RelayMode::Off,
            Some(store) if store.is_usable(self.leader) => RelayMode::Pointers,
            Some(_) => RelayMode::Fallback,
        };
        let request = self.followed.session.request(self.settings.partition_max_bytes);
        let Some(response) = self.send(request, mode, max_wait).await? else {
            self.followed.session.restart();
            return Ok(());
        };

        let decoded = response.decode()?;
        let relayed = match self.store() {
            Some(store) if !decoded.pointers.is_empty() => Some(store.download(self.leader, &decoded.pointers).await),
            _ => None,
        };
        let appends = AppendBatch::begin_fetched(self.leader);
        self.receive(decoded, relayed, round)?;
        drop(response);

        // The next request acknowledges the appended records, so it must wait for their fsyncs.
        if round.flushing.is_empty() {
            drop(appends);
        } else {
            let began = Instant::now();
            if self.siblings.is_alone() {
                appends.sync_here()
            } else {
                drop(appends)
            }
            self.wait_for_flushes(round, began).await;
            self.response_limit.adjust(began.elapsed(), round.is_behind);
        }

        if round.out_of_range.is_empty() && round.moved.is_empty() && round.compacted.is_empty() {
            Ok(())
        } else {
            Box::pin(self.ask_leader(round)).await
        }
    }

    async fn wait_for_flushes(&mut self, round: &mut Round, began: Instant) {
        let fsyncs = async {
            for (partition, leader_epoch) in round.flushing.drain(..) {
                if let Err(error) = partition.follower().wait_for_flush(leader_epoch).await {
                    self.followed.fail(partition.id(), &error.into());
                }
            }
        };
        self.siblings.flush(self.role, began, fsyncs).await;
    }

    /// How long the leader may hold a request. The wait ends when a delayed partition is due.
    fn max_wait(&self) -> Duration {
        let until_due = self.followed.next_due().map(|due| due.saturating_duration_since(Instant::now()));
        self.settings.max_wait.min(until_due.unwrap_or(Duration::MAX)).min(self.siblings.max_wait())
    }

    /// Returns `None` if the request was abandoned for a new partition. One that does not wait never is.
    async fn send(
        &mut self,
        mut request: FetchRequest<'static>,
        mode: RelayMode,
        max_wait: Option<Duration>,
    ) -> Result<Option<Response<FetchRequest<'static>>>, RpcError> {
        let version = self.context.fetch_version.load(Ordering::Relaxed);
        request.relay = mode as i8;
        request.max_wait_ms =
            i32::try_from(max_wait.unwrap_or_default().as_micros().div_ceil(1000)).unwrap_or(i32::MAX);
        request.min_bytes = self.settings.min_bytes;
        request.max_bytes = self.response_limit.bytes();

        let replica_id = self.context.node_id.0;
        if version >= REPLICA_STATE_VERSION {
            let replica_epoch = BrokerEpoch::to_wire((self.context.broker_epoch)());
            request.replica_state = ReplicaState { replica_id, replica_epoch };
        } else {
            request.replica_id = replica_id;
        }

        // The leader holds the request until its partitions have records, which would delay a new partition.
        // But abandoning it restarts the session, so a few partitions rather wait for a large session's short
        // request.
        let abandoned = async {
            let ends_soon = max_wait <= Some(MAX_JOIN_DELAY);
            self.inbox.assigned_enough(|changes| !ends_soon || self.followed.session.is_worth_restart(changes)).await;
            sleep(ABANDON_AFTER).await;
        };
        let response = tokio::select! {
            biased;
            response = self.peer.call(&self.endpoint.host, self.endpoint.port, &request, version) => Some(response),
            () = abandoned, if max_wait.is_some() => None,
            never = self.downloads.drive(), if !self.downloads.is_idle() => match never {},
        };
        request.recycle();
        response.transpose()
    }

    fn receive(
        &mut self,
        response: FetchResponse<'_>,
        relayed: Option<RelayedRecords>,
        round: &mut Round,
    ) -> Result<(), RpcError> {
        let env = self.context.storage.env();
        if response.error_code != ErrorCode::NONE.0 {
            self.peer.note_outcome(false);
            return Err(ErrorCode(response.error_code).into());
        }

        // If all partitions keep failing, the peer reconnects: the leader's name may have led to another node.
        let mut partitions = response.responses.iter().flat_map(|topic| &topic.partitions);
        let is_success = response.responses.is_empty() || partitions.any(|it| it.error_code == ErrorCode::NONE.0);
        self.peer.note_outcome(is_success);
        self.followed.session.advance(response.session_id);

        let now_ms = env.now_ms();
        round.throttled_bytes = 0;
        round.has_appended = false;
        round.is_behind = false;
        for topic in &response.responses {
            for data in &topic.partitions {
                let id = (topic.topic_id, data.partition_index);
                match relayed.as_ref().and_then(|relayed| relayed.get(&id)) {
                    Some(pieces) => self.followed.receive_relayed(id, data, pieces, now_ms, round),
                    None => self.followed.receive(id, data, now_ms, round),
                }
            }
        }
        response.recycle();

        if round.throttled_bytes > 0 {
            self.context.quota.record(round.throttled_bytes, env.monotonic());
        }
        Ok(())
    }

    /// Applies the truncations that the round has collected.
    fn truncate(&mut self, round: &mut Round) {
        if round.truncations.is_empty() {
            return;
        }

        let requests = std::mem::take(&mut round.truncations);
        let results = self.context.storage.truncate(&self.context.replicas, &requests);
        for (TruncationRequest { partition, .. }, result) in requests.iter().zip(results) {
            let id = (partition.topic.id, partition.index);
            match result {
                Ok(()) => {
                    self.followed.resume(id);
                }
                Err(error) => self.followed.fail(id, &error.into()),
            }
        }
    }

    /// Restarts the logs whose remote state has arrived.
    fn restart_downloaded(&mut self) {
        let restart = |(Restart { partition, from, log_start }, state): (_, Result<RemoteState, _>)| {
            let restarted = match state {
                Ok(state) => partition.follower().restart(&from, &state, log_start).map_err(Into::into),
                Err(error) => Err(PartitionError::RemoteTier(error)),
            };
            (partition, restarted)
        };
        let finished = Vec::from_iter(self.downloads.take_finished().into_iter().map(restart));
        if finished.is_empty() {
            return;
        }

        let Context { storage, replicas, .. } = &*self.context;
        storage.checkpoint_truncations(replicas, finished.iter().map(|(partition, _)| partition));
        for (partition, restarted) in finished {
            match restarted {
                Ok(()) => {
                    self.followed.resume(partition.id());
                }
                Err(error) => self.followed.fail(partition.id(), &error),
            }
        }
    }

    fn leader_offsets(&mut self) -> LeaderOffsets<'_> {
        LeaderOffsets { peer: &mut self.peer, endpoint: &self.endpoint, node_id: self.context.node_id }
    }

    /// Sends the further requests that a response has made necessary. After an error, the next response repeats them.
    async fn ask_leader(&mut self, round: &mut Round) -> Result<(), RpcError> {
        let partitions = std::mem::take(&mut round.compacted);
        self.find_range(round).await?;

        let reports = self.leader_offsets().compaction(&partitions).await?;
        for ((partition, _), report) in partitions.iter().zip(reports) {
            match report {
                Ok(report) => self.followed.receive_compaction(partition.id(), report),
                // Kafka and earlier releases demand Describe, which a broker may lack. They have no report anyway.
                Err(ErrorCode::TOPIC_AUTHORIZATION_FAILED) => self.followed.receive_compaction(partition.id(), None),
                Err(code) => self.followed.fail(partition.id(), &PartitionError::Leader(code)),
            }
        }
        Ok(())
    }

    /// Asks where the leader's logs start and end, and requests the truncations that bring the fetch offsets in range.
    async fn find_range(&mut self, round: &mut Round) -> Result<(), RpcError> {
        let partitions = std::mem::take(&mut round.out_of_range);
        let mut moved = std::mem::take(&mut round.moved);
        let ends = self.leader_offsets().list(&partitions, LATEST).await?;
        let starts = self.leader_offsets().list(&partitions, EARLIEST).await?;

        for ((partition, from), range) in partitions.into_iter().zip(starts.into_iter().zip(ends)) {
            let truncation = match range {
                (Err(code), _) | (_, Err(code)) => Err(code),
                (_, Ok(end)) if end.offset < from.offset => Ok(Truncation::LeaderEnd(end.offset)),
                (Ok(start), _) if start.offset > from.offset => Ok(Truncation::LeaderStart(start.offset)),
                // The leader's log has grown past the fetch offset since.
                _ => Err(ErrorCode::OFFSET_OUT_OF_RANGE),
            };

            match truncation {
                Ok(Truncation::LeaderStart(_)) if self.context.skips_copied(&partition, &from) => {
                    moved.push((partition, from))
                }
                Ok(truncation) => round.truncations.push(TruncationRequest { partition, from, truncation }),
                Err(code) => self.followed.fail(partition.id(), &PartitionError::Leader(code)),
            }
        }

        self.start_downloads(moved, round).await
    }

    /// Finds the remote segment after which each log restarts, and requests its state.
    async fn start_downloads(
        &mut self,
        moved: Vec<(Arc<Partition>, FetchPosition)>,
        round: &mut Round,
    ) -> Result<(), RpcError> {
        const MOVED: ErrorCode = ErrorCode::OFFSET_MOVED_TO_TIERED_STORAGE;
        let context = Arc::clone(&self.context);
        let Some(remote_tier) = context.remote_tier.get() else {
            for (partition, _) in &moved {
                self.followed.fail(partition.id(), &PartitionError::Leader(MOVED));
            }
            return Ok(());
        };

        let skips_copied = Vec::from_iter(moved.iter().map(|(partition, from)| context.skips_copied(partition, from)));
        let starts = self.leader_offsets().tiered_starts(&moved, &skips_copied).await?;
        for ((partition, from), start) in moved.into_iter().zip(starts) {
            match start {
                Ok(TieredStart { log_start, last_remote: Some(last) }) => {
                    self.followed.unschedule(partition.id());
                    // After a rejoin, the rest of that segment may be stranded records.
                    let has_rejoined = partition.mirror().has_rejoined();
                    let state = if has_rejoined || partition.tiering().has_diverged_remotely() {
                        remote_tier.state_within(&partition, last.epoch, last.offset)
                    } else {
                        remote_tier.state_after(&partition, last.epoch, last.offset)
                    };
                    self.downloads.add(Restart { partition, from, log_start }, state);
                }
                // No remote segment precedes the first record to fetch, so there is no state to download.
                Ok(TieredStart { log_start, .. }) if log_start > from.offset => {
                    let truncation = Truncation::LeaderStart(log_start);
                    round.truncations.push(TruncationRequest { partition, from, truncation });
                }
                Ok(_) => self.followed.fail(partition.id(), &PartitionError::Leader(MOVED)),
                Err(code) => self.followed.fail(partition.id(), &PartitionError::Leader(code)),
            }
        }
        Ok(())
    }
}

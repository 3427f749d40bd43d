//! The controller's state machine.
//!
//! | state | entered by | behaviour |
//! |---|---|---|
//! | standby | the start, or [`Event::LeadershipLost`] | follows the committed image; requests get NOT_CONTROLLER |
//! | active | [`Event::LeadershipGained`] | also has the pending image, broker sessions and deferred responses |
//!
//! Requests are handled against the pending image, which includes uncommitted records, so that many decisions can share
//! one fsync. Each response is deferred until every record that it has seen is committed. If the records cannot be
//! committed, the pending image is reset to the committed one and the deferred requests fail.
//!
//! # Example
//!
//! The log ends at offset 100, and all of it is committed.
//!
//! ```text
//! event                                  effects                    log end  high watermark
//! Request 1 creates t with 2 partitions  Append of offsets 100-102  103      100
//! Request 2 creates t too                none                       103      100
//! Committed                              Respond to 1 and 2         103      103
//! ```
//!
//! Request 2 has no records, but its TOPIC_ALREADY_EXISTS rests on those of request 1, so it waits as well. After
//! [`Event::WriteFailed`] in place of the commit, both get KAFKA_STORAGE_ERROR, and the log ends at 100 again.

mod fencing;

use std::collections::VecDeque;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use milena_config::BrokerConfig;
use milena_io::Rng;
use milena_metadata::{ConfigResourceType, Image, KRAFT_VERSION, ReplayError, VersionedRecord};
use milena_protocol::messages::NoOpRecord;
use milena_protocol::{ApiKey, ErrorCode, MetadataRecord, Uuid};
use milena_types::{BrokerEpoch, BrokerId, Offset};

use crate::apis::{self, Context};
use crate::cluster::evacuation::Evacuation;
use crate::cluster::heartbeat;
use crate::cluster::sessions::BrokerSessions;
use crate::configs::{warn_of_overridden, with_overrides};
use crate::failover::Failover;
use crate::mutations::MutationBuckets;
use crate::partitions::periodic_elections::PeriodicElections;
use crate::policies::PartitionTotals;
use crate::reports::BrokerReports;
use crate::request::{Request, RequestError};
use crate::security::tokens;
use crate::view::{Records, View};
use crate::work::{MAX_ITEMS_PER_ROUND, Work};

/// A `kraft.version` upgrade takes two offsets: the KRaftVersion and Voters control records.
const KRAFT_UPGRADE_RECORDS: i64 = 2;

/// Matches a response to its request. The driver chooses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(pub u64);

/// The metadata log up to its high watermark.
#[derive(Debug, Clone, Default)]
pub struct Committed {
    /// The image of the committed records.
    pub image: Image,
    /// The level of `kraft.version`, which is not part of the image.
    pub kraft_version: i16,
    /// The ids of the quorum's voters.
    pub voters: Vec<BrokerId>,
    /// The first uncommitted offset.
    pub high_watermark: Offset,
}

/// An input to the engine.
#[derive(Debug)]
pub enum Event {
    /// The high watermark has advanced.
    Committed(Box<Committed>),
    /// This node leads the quorum, and the whole log is committed.
    LeadershipGained,
    /// This node no longer leads. Deferred requests fail with NOT_CONTROLLER, although the next leader may still commit
    /// their records.
    LeadershipLost,
    /// All uncommitted records were discarded. Deferred requests fail with KAFKA_STORAGE_ERROR.
    WriteFailed,
    /// The leader has appended a Voters control record, which takes one offset.
    VotersAppended,
    /// The broker with this epoch has no connection to this node, and refuses new ones. Its process has probably ended.
    BrokerRefused(BrokerId, BrokerEpoch),
    /// A new process has replaced that of a broker. The listed brokers have no connection, and may have crashed with it.
    BrokerReplaced(BrokerId, BrokerEpoch, Vec<BrokerId>),
    /// This node has fetched the metadata log from that leader.
    LeaderHeard(BrokerId),
    /// That node has fetched the metadata log from this one.
    Fetched(BrokerId),
    /// A NoOpRecord is due.
    Idle,
    /// A request, which gets exactly one [`Effect::Respond`].
    Request(RequestId, Request),
    /// The time of [`Engine::next_deadline`] may have come.
    Tick,
}

/// An action for the driver. Effects must be executed in order. A step has at most one [`Effect::Append`].
#[derive(Debug)]
pub enum Effect {
    /// Append records to the metadata log, then report [`Event::Committed`] or [`Event::WriteFailed`].
    Append(Append),
    /// Send the encoded response body.
    Respond(RequestId, Result<Vec<u8>, RequestError>),
}

/// The records of one decision, which apply to the image of all earlier records.
#[derive(Debug)]
pub struct Append {
    /// The log end offset before the append.
    pub base_offset: Offset,
    /// A level to raise `kraft.version` to, with the quorum's control records, before `records` are appended.
    pub kraft_version: Option<i16>,
    /// At least one record.
    pub records: Vec<VersionedRecord<'static>>,
    /// Whether the records must be in one batch.
    pub atomic: bool,
}

/// The controller of one node, active or standby.
pub struct Engine {
    static_config: BrokerConfig,
    cluster_id: String,
    incarnation_id: Uuid,
    rng: Box<dyn Rng>,
    committed: Committed,
    active: Option<Active>,
    /// The last leader that this node has fetched from, and when.
    last_leader: Option<(BrokerId, Duration)>,
    mutations: MutationBuckets,
    /// Milliseconds since 1970.
    wall_ms: i64,
    /// When to check for expired delegation tokens.
    token_check_at: Duration,
    /// The requests themselves, which a standby decodes too. [`Pending`] counts the decisions.
    work: Work,
}

/// The state that only the leader has.
struct Active {
    pending: Pending,
    sessions: BrokerSessions,
    reports: BrokerReports,
    evacuation: Option<Evacuation>,
    /// Ascending by offset. The driver bounds it, by limiting the requests that it passes in between commits.
    deferred: VecDeque<DeferredResponse>,
}

/// The metadata log up to its end, including uncommitted records.
struct Pending {
    image: Image,
    kraft_version: i16,
    voters: Vec<BrokerId>,
    config: BrokerConfig,
    end_offset: Offset,
    elections: PeriodicElections,
    totals: PartitionTotals,
    work: Work,
}

struct DeferredResponse {
    /// The high watermark that releases the response.
    offset: Offset,
    id: RequestId,
    /// Kept to build an error response.
    request: Request,
    response: Vec<u8>,
}

impl Engine {
    /// A standby controller with an empty image. `incarnation_id` identifies this process, also as a broker.
    pub fn new(static_config: BrokerConfig, cluster_id: String, incarnation_id: Uuid, rng: Box<dyn Rng>) -> Self {
        Self {
            static_config,
            cluster_id,
            incarnation_id,
            rng,
            committed: Committed::default(),
            active: None,
            last_leader: None,
            mutations: MutationBuckets::default(),
            wall_ms: 0,
            token_check_at: Duration::ZERO,
            work: Work::default(),
        }
    }

    /// Sets the wall clock for the next steps, in milliseconds since 1970. Delegation tokens expire by it.
    pub fn set_wall_clock(&mut self, wall_ms: i64) {
        self.wall_ms = wall_ms;
    }

    /// When to step with [`Event::Tick`], on the monotonic clock.
    pub fn next_deadline(&self) -> Option<Duration> {
        let active @ Active { pending, .. } = self.active.as_ref()?;
        let token_check = (!pending.image.delegation_tokens().is_empty()).then_some(self.token_check_at);
        active.next_replacement().into_iter().chain(pending.elections.next_deadline()).chain(token_check).min()
    }

    /// The items that the steps since the last call have visited, whether or not they have yielded records. A driver should
    /// serve Raft after [`MAX_ITEMS_PER_ROUND`].
    pub fn take_work(&mut self) -> usize {
        self.work.take() + self.active.as_ref().map_or(0, |active| active.pending.work.take())
    }

    /// Handles an event at the monotonic time `now`.
    ///
    /// # Panics
    /// When the high watermark moves backwards, or past the records that the active controller has appended.
    pub fn step(&mut self, now: Duration, event: Event, effects: &mut Vec<Effect>) {
        if let Some(active) = &mut self.active {
            active.reports.set_clock(now);
        }

        match event {
            Event::Committed(committed) => self.on_committed(*committed, effects),
            Event::LeadershipGained => self.on_leadership_gained(now),
            Event::LeadershipLost => {
                if let Some(mut active) = self.active.take() {
                    active.fail_deferred(ErrorCode::NOT_CONTROLLER, effects);
                }
            }
            Event::WriteFailed => {
                if let Some(active) = &mut self.active {
                    active.fail_deferred(ErrorCode::KAFKA_STORAGE_ERROR, effects);
                    active.pending = Pending::new(&self.committed, &self.static_config, now);
                    active.sessions.restore(&self.committed.image, now);
                }
            }
            Event::VotersAppended => self.active.as_mut().expect("only the leader appends").pending.end_offset += 1,
            Event::BrokerRefused(id, epoch) => {
                if let Some(active) = &mut self.active {
                    active.reports.record_refusal(id, epoch);
                }
            }
            Event::BrokerReplaced(id, epoch, disconnected) => {
                if let Some(active) = &mut self.active {
                    for remote in disconnected.into_iter().filter(|id| *id != self.static_config.node_id()) {
                        active.reports.record_silence(remote);
                    }
                }
                self.on_broker_replaced(now, id, epoch, effects);
            }
            Event::LeaderHeard(id) => self.last_leader = Some((id, now)),
            Event::Fetched(id) => {
                if let Some(active) = &mut self.active
                    && let Some(broker) = active.pending.image.cluster().broker(id)
                {
                    active.reports.failover.on_fetch(broker);
                }
            }
            Event::Idle => self.append_own(now, vec![NoOpRecord {}.into()], effects),
            Event::Request(id, request) => self.on_request(now, id, request, effects),
            Event::Tick => self.on_tick(now, effects),
        }
    }

    fn on_leadership_gained(&mut self, now: Duration) {
        assert!(self.active.is_none(), "the controller is already active");

        let timeout = self.static_config.broker_session_timeout();
        let node_id = self.static_config.node_id();
        let sessions = BrokerSessions::new(node_id, self.incarnation_id, timeout, &self.committed.image, now);
        let mut pending = Pending::new(&self.committed, &self.static_config, now);
        warn_of_overridden(&pending.config);

        // If the broker of this process is unfenced already, it has run since before the election.
        let cluster = pending.image.cluster();
        let own = cluster.broker(node_id);
        let has_survivor = own.is_some_and(|own| !own.fenced && own.incarnation_id == self.incarnation_id);
        let failover = Failover::new(&self.static_config, self.last_leader.take(), now);
        let reports = BrokerReports::new(timeout, now, pending.end_offset, has_survivor, failover);

        // The previous controller may have fenced a broker early, so unclean elections wait for one session.
        if cluster.brokers().any(|broker| reports.may_be_in_session(cluster, broker)) {
            pending.elections.schedule_unclean(now + timeout);
        }

        self.active = Some(Active { pending, sessions, reports, evacuation: None, deferred: VecDeque::new() });
    }

    fn on_committed(&mut self, committed: Committed, effects: &mut Vec<Effect>) {
        let high_watermark = committed.high_watermark;
        assert!(high_watermark >= self.committed.high_watermark, "the high watermark fell to {high_watermark}");
        self.committed = committed;

        let Some(Active { pending, deferred, .. }) = &mut self.active else { return };
        assert!(high_watermark <= pending.end_offset, "{high_watermark} is past the log end {}", pending.end_offset);
        pending.voters.clone_from(&self.committed.voters);
        if high_watermark == pending.end_offset {
            // The two images are equal. Sharing one halves the memory.
            pending.image = self.committed.image.clone();
        }

        let released = deferred.partition_point(|deferred| deferred.offset <= high_watermark);
        effects.extend(deferred.drain(..released).map(|deferred| Effect::Respond(deferred.id, Ok(deferred.response))));
    }

    fn on_request(&mut self, now: Duration, id: RequestId, request: Request, effects: &mut Vec<Effect>) {
        self.work.add_bytes(request.body.len());
        let reject = |code| Effect::Respond(id, apis::reject(&request, code));
        let Some(Active { pending, sessions, reports, deferred, .. }) = &mut self.active else {
            return effects.push(reject(ErrorCode::NOT_CONTROLLER));
        };

        // Handlers can only read the reports, and a heartbeat's own decision must see the evidence that it brings.
        if request.key == ApiKey::BROKER_HEARTBEAT
            && let Ok(heartbeat) = request.decode()
        {
            reports.record(&pending.image, heartbeat);
        }

        let quota = self.mutations.quota(&request, &pending.image, &pending.config, now);
        let context = Context {
            view: pending.view(reports),
            quota: quota.as_ref(),
            cluster_id: &self.cluster_id,
            sessions,
            rng: &mut *self.rng,
            now,
            wall_ms: self.wall_ms,
        };

        // A handler returns its records and does not apply them, so its panic leaves the metadata as it was.
        let (records, response) = match catch_unwind(AssertUnwindSafe(|| apis::handle(context, &request))) {
            Ok(Ok(decision)) => decision,
            Ok(Err(error)) => return effects.push(Effect::Respond(id, Err(error))),
            Err(_) => {
                tracing::error!(api = request.key.name(), "a controller request handler panicked; nothing was changed");
                return effects.push(reject(ErrorCode::UNKNOWN_SERVER_ERROR));
            }
        };

        if !records.is_empty() {
            // A metadata transaction is atomic by its markers, and may span batches.
            let is_transaction = matches!(records[0], MetadataRecord::BeginTransaction(_));
            let is_one_batch = apis::is_atomic(request.key) && !is_transaction;
            match pending.append(records, is_one_batch, now) {
                Ok(append) => effects.push(Effect::Append(append)),
                Err(error) => {
                    tracing::error!(api = request.key.name(), %error, "a request's records contradict the metadata");
                    return effects.push(reject(ErrorCode::UNKNOWN_SERVER_ERROR));
                }
            }
        }

        // Even a response without records of its own may rest on uncommitted ones.
        if pending.end_offset == self.committed.high_watermark {
            effects.push(Effect::Respond(id, Ok(response)));
        } else {
            debug_assert!(
                deferred.back().is_none_or(|last| last.offset <= pending.end_offset),
                "a response waits for {:?}, past the log end {}",
                deferred.back().map(|last| last.offset),
                pending.end_offset
            );
            deferred.push_back(DeferredResponse { offset: pending.end_offset, id, request, response });
        }
    }

    /// Makes one decision per step, so that each leader election sees the result of the previous one.
    fn on_tick(&mut self, now: Duration, effects: &mut Vec<Effect>) {
        let Some(active) = &mut self.active else { return };

        if let Some(records) = active.replace_lost(now, self.static_config.node_id()) {
            return self.append_own(now, records, effects);
        }

        // `Pending::view` would borrow `elections` too.
        let Active { pending, reports, .. } = active;
        let Pending { image, kraft_version, voters, config, end_offset, elections, totals, work } = pending;
        let view = View {
            image,
            kraft_version: *kraft_version,
            voters,
            config,
            totals,
            reports,
            next_offset: *end_offset,
            work,
        };

        let records = if self.token_check_at <= now && !image.delegation_tokens().is_empty() {
            // One step removes a limited number of tokens, so the check stays due until it finds none.
            let removals = tokens::remove_expired(view, self.wall_ms);
            if removals.is_empty() {
                self.token_check_at = now + config.delegation_token_expiry_check_interval();
            }
            removals
        } else {
            elections.run_due(view, now)
        };
        self.append_own(now, records, effects);
    }

    /// Ends the session of a broker's former process, and fences it. The successor's registration follows, and cannot wait
    /// for an evacuation.
    fn on_broker_replaced(&mut self, now: Duration, id: BrokerId, epoch: BrokerEpoch, effects: &mut Vec<Effect>) {
        let Some(active) = &mut self.active else { return };
        let Some(broker) = active.pending.image.cluster().broker(id).cloned() else { return };
        if broker.epoch != epoch || active.sessions.is_local(id, broker.incarnation_id) {
            return;
        }

        active.reports.record_silence(id);
        active.reports.failover.on_session_ended(id);
        active.sessions.end(id);
        if broker.fenced {
            return;
        }

        // Brokers that were lost earlier are fenced first. Otherwise one of them could be left as the last member of an ISR.
        active.evacuation = None;
        let local = self.static_config.node_id();
        for earlier in Vec::from_iter(active.sessions.ending_by(now)) {
            let records = self.active.as_mut().and_then(|active| active.fence_lost(earlier, now, local));
            self.append_own(now, records.unwrap_or_default(), effects);
        }

        tracing::info!(broker = id.0, "fencing a broker whose process has ended");
        let records =
            self.active.as_ref().map(|active| heartbeat::fence(active.pending.view(&active.reports), &broker));
        self.append_own(now, records.unwrap_or_default(), effects);
    }

    /// Appends the records of a decision that no request has asked for.
    fn append_own(&mut self, now: Duration, records: Records, effects: &mut Vec<Effect>) {
        if let Some(Active { pending, .. }) = &mut self.active
            && !records.is_empty()
        {
            let append = pending.append(records, false, now);
            effects.push(Effect::Append(append.expect("the records were built from this image")));
        }
    }
}

impl Active {
    fn fail_deferred(&mut self, code: ErrorCode, effects: &mut Vec<Effect>) {
        let reject = |deferred: DeferredResponse| Effect::Respond(deferred.id, apis::reject(&deferred.request, code));
        effects.extend(self.deferred.drain(..).map(reject));
    }
}

impl Pending {
    fn new(committed: &Committed, static_config: &BrokerConfig, now: Duration) -> Self {
        let config = with_overrides(static_config, &committed.image);
        Self {
            totals: PartitionTotals::count(config.policies(), &committed.image),
            image: committed.image.clone(),
            kraft_version: committed.kraft_version,
            voters: committed.voters.clone(),
            config,
            end_offset: committed.high_watermark,
            elections: PeriodicElections::new(static_config, &committed.image, now),
            work: Work::default(),
        }
    }

    fn view<'a>(&'a self, reports: &'a BrokerReports) -> View<'a> {
        View {
            image: &self.image,
            kraft_version: self.kraft_version,
            voters: &self.voters,
            config: &self.config,
            totals: &self.totals,
            reports,
            next_offset: self.end_offset,
            work: &self.work,
        }
    }

    /// Applies records and assigns their offsets. Records that contradict the image change nothing, so they never reach
    /// the log.
    fn append(&mut self, mut records: Records, atomic: bool, now: Duration) -> Result<Append, ReplayError> {
        let kraft_version = take_kraft_version(&mut records);
        let version = self.image.features().metadata_version();
        let (image, delta) = self.image.apply(&records)?;
        self.work.add(records.len() + delta.topics.deleted.values().map(|topic| topic.partitions.len()).sum::<usize>());

        self.totals.update(self.config.policies(), &self.image, &image, &delta);
        self.image = image;
        self.elections.watch_changed(&self.image, &delta, now);

        // The totals are valid for one set of policies, which are part of the brokers' dynamic config.
        if delta.configs.iter().any(|resource| resource.kind == ConfigResourceType::BROKER) {
            let config = with_overrides(&self.config, &self.image);
            if !config.shares_policies(&self.config) {
                self.totals = PartitionTotals::count(config.policies(), &self.image);
            }
            self.config = config;
            // The config was parsed anew, and the totals or the ELRs may have needed a scan of all topics.
            self.work.add(MAX_ITEMS_PER_ROUND);
        }

        let base_offset = self.end_offset;
        if let Some(level) = kraft_version {
            self.kraft_version = level;
            self.end_offset += KRAFT_UPGRADE_RECORDS;
        }
        self.end_offset += records.len() as i64;

        let records = records.into_iter().map(|record| VersionedRecord::at(record, version)).collect();
        Ok(Append { base_offset, kraft_version, records, atomic })
    }
}

/// Removes the record that sets `kraft.version`, which only control records store, and returns its level. A no-op
/// record is added, so that the offset of the published image passes the upgrade.
fn take_kraft_version(records: &mut Records) -> Option<i16> {
    let (index, level) = records.iter().enumerate().find_map(|(index, record)| match record {
        MetadataRecord::FeatureLevel(feature) if feature.name == KRAFT_VERSION => Some((index, feature.feature_level)),
        _ => None,
    })?;

    records.remove(index);
    records.push(NoOpRecord {}.into());
    Some(level)
}

#[cfg(test)]
mod tests;

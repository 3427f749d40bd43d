//! The state machine of one replica: its inputs and effects, and the transitions between its roles.
//!
//! | role | activity | next role |
//! |---|---|---|
//! | Starting | none | Candidate as the only voter, Resigned as the former leader, else Follower or Unattached |
//! | Unattached | asks the controllers for the leader | Follower; Prospective after the election timeout |
//! | Follower | fetches from the leader | Prospective after the fetch timeout |
//! | Prospective | requests pre-votes | Candidate with a majority, else Follower or Unattached |
//! | Candidate | requests votes in a new epoch | Leader with a majority; Prospective at the timeout, if rejected or after 20 s |
//! | Leader | serves fetches | Resigned at a shutdown, after its removal, or when no majority fetches |
//! | Resigned | sends EndQuorumEpoch | Unattached, in the next epoch |
//!
//! Any role ends when a peer reports a later epoch. An observer never stands for election.
//!
//! # Example
//!
//! Voter 3 has led epoch 4, and dies. The log of voter 1 ends at offset 100, that of voter 2 at 98, and their high
//! watermark is 98.
//!
//! 1. Both time out and request pre-votes. Voter 1 rejects the shorter log, and voter 2 grants its pre-vote.
//! 2. Voter 1 persists epoch 5 with its own vote, and requests votes. Voter 2 persists its vote, and responds.
//! 3. Voter 1 leads. Its driver appends a LeaderChange record at offset 100, so that the log ends at 101.
//! 4. Voter 2 fetches from 98. A later Fetch from 100 would commit nothing, although a majority then has the
//!    offsets 98 and 99: records of earlier epochs are committed only together with one of the leader's own.
//! 5. Voter 2 fetches from 101, and the high watermark becomes 101.

mod confirmations;
mod detour;
mod error;
mod failover;
mod follower;
mod incomplete;
mod invariants;
mod leader;
mod outbound;
mod rebuilt;
mod restart;
mod slow_disk;
mod voting;

use std::time::Duration;

use milena_protocol::ErrorCode;
use milena_types::{BrokerId, LeaderEpoch, Offset};

use crate::config::RaftConfig;
use crate::election::ElectionState;
use crate::log::{LogView, OffsetAndEpoch};
use crate::message::{CurrentLeader, Fetch, FetchSnapshot, Reply, Request, Response};
use crate::voters::{Address, ReplicaKey, VoterSet};
pub use error::RaftError;
use follower::Follower;
pub use incomplete::FormerLog;
use incomplete::{Incomplete, REPAIR_ID};
use leader::Leader;
pub use leader::ReplicaProgress;
use outbound::Outbound;
pub use rebuilt::{REBUILD_EPOCH_STEP, rebuilt_epoch};
use slow_disk::DiskWaits;
use voting::{Ballot, Resigned};

/// Matches a response to its request. The driver chooses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestId(pub u64);

/// An action for the driver. Effects must be executed in order, and before the next call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Write the election to disk and fsync it.
    Persist(ElectionState),
    /// Persist the unchanged election, so that [`Raft::on_blocked`] shows the speed of the disk. It may fail.
    ProbeDisk(ElectionState),
    /// This replica leads. The epoch's first record must be a LeaderChange.
    Lead {
        /// Ids of the voters that voted for this replica.
        granting_voters: Vec<BrokerId>,
    },
    /// Leadership has ended. Records that are not written yet must be discarded.
    StopLeading,
    /// Send a request, and report its outcome with [`Raft::on_response`]. No other is in flight to that address.
    Send(Address, Request),
    /// Send a response without a payload.
    Respond(RequestId, Response),
    /// Send a Fetch response with the records from `offset`, if there are any.
    RespondWithRecords {
        /// The request.
        id: RequestId,
        /// The response.
        response: Response,
        /// The fetch offset.
        offset: Offset,
        /// Limit on the records, which the first batch may exceed.
        max_bytes: usize,
    },
    /// Send the requested bytes of a snapshot, or the reason why they do not exist.
    RespondWithSnapshot(RequestId, CurrentLeader, FetchSnapshot),
    /// Append the payload of the response to the log.
    Append,
    /// Append the [kept records](LogView::has_kept_records) that continue the log.
    AppendKept,
    /// Check that the payload of the response begins with the batch that the log has at this offset.
    Compare(Offset),
    /// The leader lacks the committed records from this offset on. Fail, or remove them and call
    /// [`Raft::on_records_lost`].
    RollBack(Offset),
    /// Remove the records at and above this offset.
    Truncate(Offset),
    /// Write the payload of the response to an incomplete snapshot. Position 0 starts a new one.
    WriteSnapshot {
        /// The snapshot.
        snapshot: OffsetAndEpoch,
        /// Position of the first byte.
        position: u64,
    },
    /// The snapshot is complete. Replace the log with it. One that ends below the committed offset is a
    /// [rollback](Self::RollBack).
    InstallSnapshot(OffsetAndEpoch),
    /// The replica cannot continue.
    Fail(RaftError),
}

/// The roles of a replica, named as in Kafka. A deadline is the time of the next election, which only voters start.
#[derive(Debug)]
enum Role {
    /// Not polled yet.
    Starting,
    /// Knows no leader, or not its address.
    Unattached {
        deadline: Duration,
    },
    /// Requests pre-votes in the current epoch.
    Prospective(Ballot),
    /// Has voted for itself, and requests votes.
    Candidate(Ballot),
    Follower(Follower),
    Leader(Leader),
    /// Has resigned its leadership, or was the leader before a restart.
    Resigned(Resigned),
}

/// The inputs and outputs of one call.
struct Step<'a> {
    now: Duration,
    log: &'a dyn LogView,
    effects: &'a mut Vec<Effect>,
}

/// One replica of the metadata log. All times are on the monotonic clock.
pub struct Raft {
    local: ReplicaKey,
    config: RaftConfig,
    random: Box<dyn FnMut() -> u64 + Send>,

    election: ElectionState,
    /// The content of `quorum-state` at the start.
    stored: ElectionState,
    role: Role,

    high_watermark: Offset,
    /// The high watermark before the restart. Records are loaded only once a leader confirms them.
    committed: Offset,
    /// The end of the log before its last committed batch, until that batch has been compared with a leader's. A quorum
    /// that was founded again reuses epochs and offsets.
    unverified: Option<OffsetAndEpoch>,
    /// The lowest epoch to stand in. `None` once this replica has led or has fetched from a leader.
    first_epoch: Option<LeaderEpoch>,
    /// Set while this voter may lack records that it has acknowledged.
    incomplete: Option<Incomplete>,

    outbound: Outbound,
    /// The earliest time that the last poll found to be in the future.
    deadline: Option<Duration>,
    /// Whether evidence that the quorum has no leader has brought the role's deadline forward.
    is_hastened: bool,
    disk_waits: DiskWaits,
    shutting_down: bool,
    /// A voter that was last found to lack pre-votes. Without them, early elections would depose leaders.
    legacy_voter: Option<BrokerId>,
    /// The leader whose silence has caused the current elections, until it responds or a leader is heard.
    silent_leader: Option<BrokerId>,
    /// An epoch, and another address than the advertised one at which its leader responds.
    detour: Option<(LeaderEpoch, Address)>,
}

impl Raft {
    /// A replica with the `stored` content of the file `quorum-state`. It starts with the first [`poll`](Self::poll).
    pub fn new(
        local: ReplicaKey,
        config: RaftConfig,
        stored: ElectionState,
        mut random: Box<dyn FnMut() -> u64 + Send>,
    ) -> Self {
        Self {
            local,
            outbound: Outbound::new(config.retry_backoff, random()),
            config,
            random,
            election: stored,
            stored,
            role: Role::Starting,
            high_watermark: Offset::ZERO,
            committed: Offset::ZERO,
            unverified: None,
            first_epoch: Some(LeaderEpoch(0)),
            incomplete: None,
            deadline: Some(Duration::ZERO),
            is_hastened: false,
            disk_waits: DiskWaits::default(),
            shutting_down: false,
            legacy_voter: None,
            silent_leader: None,
            detour: None,
        }
    }

    /// This replica.
    pub fn local(&self) -> ReplicaKey {
        self.local
    }

    /// The current epoch.
    pub fn epoch(&self) -> LeaderEpoch {
        self.election.epoch
    }

    /// The candidate that this replica has voted for in the current epoch.
    pub fn vote(&self) -> Option<BrokerId> {
        self.election.voted.map(|key| key.id)
    }

    /// Whether this replica leads the current epoch and has not resigned.
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// The epoch and its leader. The address is known only to the leader and its followers.
    pub fn current_leader(&self) -> CurrentLeader {
        let address = match &self.role {
            Role::Follower(follower) => Some(self.detour().unwrap_or(&follower.leader).clone()),
            Role::Leader(_) => self.config.address(&self.config.endpoints),
            _ => None,
        };
        CurrentLeader { epoch: self.election.epoch, id: self.election.leader_id, address }
    }

    /// The leader for a response. A Kafka node that knows no voters yet fails on a leader without an address.
    fn reported_leader(&self) -> CurrentLeader {
        let leader = self.current_leader();
        match &self.role {
            Role::Leader(_) => leader,
            // The file has no checksum, and a node that knows another leader of this epoch would stop.
            Role::Follower(_) if self.first_epoch.is_some() && self.election == self.stored => {
                CurrentLeader { id: None, address: None, ..leader }
            }
            Role::Follower(follower) => CurrentLeader { address: Some(follower.leader.clone()), ..leader },
            Role::Resigned(_) => CurrentLeader { address: self.config.address(&self.config.endpoints), ..leader },
            _ => CurrentLeader { id: None, ..leader },
        }
    }

    /// The records below this offset are known to be committed. Only the loss of damaged records lowers it.
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// Whether the high watermark is the one that the current leader has established or last reported.
    pub fn is_caught_up(&self) -> bool {
        match &self.role {
            Role::Leader(leader) => self.high_watermark > leader.epoch_start_offset,
            Role::Follower(follower) => follower.leader_high_watermark.is_some_and(|end| self.high_watermark >= end),
            _ => false,
        }
    }

    /// When to poll again, if nothing happens before.
    pub fn next_deadline(&self) -> Option<Duration> {
        self.deadline
    }

    /// Advances the high watermark, acts on expired timers, and sends the requests and responses that are due. Call it
    /// after the effects of any other call, and after the leader has written records.
    ///
    /// # Panics
    /// If the log has lost committed records.
    pub fn poll(&mut self, now: Duration, log: &dyn LogView, effects: &mut Vec<Effect>) {
        let step = &mut Step { now, log, effects };
        // Each timer that is checked and has not expired sets the deadline again.
        self.deadline = None;
        // A snapshot has only committed records.
        self.high_watermark = self.high_watermark.max(log.latest_snapshot().unwrap_or_default().end_offset);

        let before = std::mem::discriminant(&self.role);
        match self.role {
            Role::Starting => self.start(step),
            Role::Unattached { deadline } => self.poll_unattached(deadline, step),
            Role::Prospective(_) | Role::Candidate(_) => self.poll_ballot(step),
            Role::Follower(_) => self.poll_follower(step),
            Role::Leader(_) => self.poll_leader(step),
            Role::Resigned(_) => self.poll_resigned(step),
        }
        self.poll_incomplete(step);

        // A new role sends its first requests and sets its timers in the next poll.
        if std::mem::discriminant(&self.role) != before {
            self.deadline = Some(now);
        }

        let high_watermark = self.high_watermark;
        let end = log.end().end_offset;
        assert!(high_watermark <= end, "the high watermark {high_watermark} is past the log end {end}");
        // A poll follows the effects of every other call.
        self.assert_invariants(log);
    }

    /// Handles a request. It gets exactly one response, for a Fetch possibly from a later call.
    pub fn on_request(
        &mut self,
        now: Duration,
        log: &dyn LogView,
        id: RequestId,
        request: Request,
        effects: &mut Vec<Effect>,
    ) {
        let step = &mut Step { now, log, effects };
        if matches!(self.role, Role::Starting) {
            self.start(step);
        }
        self.observe_log_end(&request, step);

        let result = match request {
            _ if request.epoch() < self.epoch() => Err(ErrorCode::FENCED_LEADER_EPOCH),
            Request::Fetch(fetch) => self.on_fetch(id, fetch, step),
            Request::FetchSnapshot(fetch) => self.on_fetch_snapshot(id, fetch, step).map(|()| None),
            Request::Vote(vote) => self.on_vote(vote, step).map(|granted| Some(Reply::Vote(granted))),
            Request::BeginQuorumEpoch(begin) => self.on_begin_epoch(&begin, step).map(|()| Some(Reply::Acknowledged)),
            Request::EndQuorumEpoch(end) => self.on_end_epoch(&end, step).map(|()| Some(Reply::Acknowledged)),
        };

        // A fetch that was accepted has no reply yet. An effect of its own responds, now or in a later poll.
        if let Some(result) = result.transpose() {
            step.effects.push(Effect::Respond(id, Response { leader: self.reported_leader(), result }));
        }
    }

    /// Handles the outcome of the request to `from`. A request without a response is reported as an error code:
    /// BROKER_NOT_AVAILABLE if the connection was refused.
    ///
    /// # Panics
    /// If no request to that address is in flight.
    pub fn on_response(
        &mut self,
        now: Duration,
        log: &dyn LogView,
        from: &Address,
        Response { mut leader, result }: Response,
        effects: &mut Vec<Effect>,
    ) {
        let step = &mut Step { now, log, effects };
        let request = self.outbound.complete(from, result.err(), now);

        // Any response, also an error, may name a later epoch or its leader.
        let responder_epoch = leader.epoch;
        self.reconcile_leaders(&mut leader, step);
        if let Err(error) = self.observe(leader, step) {
            return step.effects.push(Effect::Fail(error));
        }

        // The outcome counts only if the request and the responder are both of the current epoch.
        if request.epoch() != self.epoch() {
            return;
        }
        let result = result.and_then(|reply| {
            if responder_epoch == self.epoch() { Ok(reply) } else { Err(ErrorCode::UNKNOWN_LEADER_EPOCH) }
        });

        // Any controller serves a repair, so only the other fetches show where the leader responds.
        if let Request::Fetch(Fetch { replica, .. }) | Request::FetchSnapshot(FetchSnapshot { replica, .. }) = request
            && replica.id != REPAIR_ID
        {
            self.track_detour(from, result.is_ok());
        }

        match request {
            Request::Fetch(fetch) if fetch.replica.id == REPAIR_ID && responder_epoch == self.epoch() => {
                self.on_repair_response(from, fetch, result, step);
            }
            Request::Fetch(fetch) => self.on_fetch_response(from, fetch, result, step),
            Request::FetchSnapshot(fetch) => self.on_fetch_snapshot_response(fetch, result, step),
            Request::Vote(vote) => self.on_vote_response(vote, result, step),
            Request::BeginQuorumEpoch(begin) if result.is_ok() => self.on_begin_epoch_acknowledged(begin.voter, step),
            Request::BeginQuorumEpoch(_) => {}
            Request::EndQuorumEpoch(_) => self.on_end_epoch_response(from, result.is_ok()),
        }
    }

    /// Delays the next request to `address`, because the payload of its last response was unusable.
    pub fn back_off(&mut self, now: Duration, address: &Address) {
        self.outbound.back_off(address, ErrorCode::CORRUPT_MESSAGE, now);
    }

    /// Resigns leadership, and starts no more elections.
    pub fn shut_down(&mut self, now: Duration, log: &dyn LogView, effects: &mut Vec<Effect>) {
        self.shutting_down = true;
        self.resign(&mut Step { now, log, effects });
    }

    /// Learns the epoch and leader that a peer has reported.
    fn observe(&mut self, leader: CurrentLeader, step: &mut Step<'_>) -> Result<(), RaftError> {
        let CurrentLeader { epoch, id, address } = leader;
        if epoch < self.epoch() {
            return Ok(());
        }

        if id == Some(self.local.id) && !self.config.is_controller {
            return Err(RaftError::DuplicateNodeId(self.local.id));
        }
        let known = self.election.leader_id.filter(|_| epoch == self.epoch());
        if let (Some(known), Some(reported)) = (known, id)
            && known != reported
        {
            return Err(RaftError::TwoLeaders { epoch, known, reported });
        }

        // A static voter is reached as configured, because the name that it reports may not resolve here. A dynamic
        // voter's reported address is at least as recent as the one in the log.
        let voter = id.and_then(|id| step.log.voters().get(id));
        let address = address.filter(|_| voter.is_none_or(|voter| !voter.key.directory_id.is_zero()));

        // A replica that has lost its disk may be reported as the leader.
        let leader_id = id.filter(|id| *id != self.local.id);

        // In the current epoch, only the leader's id or address can be new.
        let is_news = match &mut self.role {
            _ if epoch > self.election.epoch => true,
            _ if leader_id.is_none() => false,
            Role::Follower(follower) => {
                follower.observe_address(address);
                return Ok(());
            }
            Role::Unattached { .. } => known.is_none() || address.is_some(),
            _ => known.is_none(),
        };
        if is_news {
            self.follow_or_detach(ElectionState { epoch, leader_id, voted: None }, address, step);
        }
        Ok(())
    }

    /// Becomes a follower if the election has a leader whose address is known, and unattached otherwise.
    fn follow_or_detach(&mut self, election: ElectionState, address: Option<Address>, step: &mut Step<'_>) {
        let leader_id = election.leader_id.filter(|id| *id != self.local.id);
        let address = leader_id.and_then(|id| address.or_else(|| self.voter_address(id, step.log)));
        let role = match (address, &self.role) {
            (Some(address), _) => Role::Follower(Follower::new(address, step.now + self.config.fetch_timeout)),
            // A candidate that cannot win must not postpone this replica's own election.
            (None, &Role::Unattached { deadline }) => Role::Unattached { deadline },
            (None, _) => Role::Unattached { deadline: self.election_deadline(step.now) },
        };
        self.transition(election, role, step);
    }

    /// Enters a role, and persists the election if it has changed. A leader fails the fetches that it holds.
    fn transition(&mut self, election: ElectionState, role: Role, step: &mut Step<'_>) {
        assert!(election.epoch >= self.epoch(), "epoch {} follows epoch {}", election.epoch, self.epoch());

        if election != self.election {
            self.election = election;
            self.outbound.clear_backoffs();
            // A new epoch and the vote in it share one write.
            step.effects.pop_if(|last| matches!(last, Effect::Persist(ElectionState { voted: None, .. })));
            step.effects.push(Effect::Persist(election));
        }

        self.is_hastened = false;
        if let Role::Leader(leader) = std::mem::replace(&mut self.role, role) {
            step.effects.push(Effect::StopLeading);
            let response = Response { leader: self.reported_leader(), result: Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) };
            for id in leader.into_waiting() {
                step.effects.push(Effect::Respond(id, response.clone()));
            }
        }
    }

    /// Whether this replica may stand for election. A voter whose removal may be uncommitted still stands, because
    /// no other may have a log that can win.
    fn may_start_election(&self, step: &Step<'_>) -> bool {
        self.config.is_controller
            && !self.shutting_down
            && !self.is_observer(step.log)
            && !self.predates_rebuild(step.log)
            && self.covers_loss(step.log.end(), step)
    }

    fn is_observer(&self, log: &dyn LogView) -> bool {
        !log.voters().contains(self.local) && !self.outgoing_voters(log).is_some_and(|old| old.contains(self.local))
    }

    /// The voters before the last change, until that change is known to be committed.
    pub fn outgoing_voters<'l>(&self, log: &'l dyn LogView) -> Option<&'l VoterSet> {
        log.last_voter_change().filter(|(end, _)| *end > self.high_watermark).map(|(_, before)| before)
    }

    fn voter_address(&self, id: BrokerId, log: &dyn LogView) -> Option<Address> {
        self.config.address(&log.voters().get(id)?.endpoints)
    }

    /// The other voters that have an address.
    fn peers(&self, log: &dyn LogView) -> Vec<(ReplicaKey, Address)> {
        let others = log.voters().iter().filter(|voter| voter.key.id != self.local.id);
        others.filter_map(|voter| Some((voter.key, self.config.address(&voter.endpoints)?))).collect()
    }

    /// One to two election timeouts from now.
    fn election_deadline(&mut self, now: Duration) -> Duration {
        let timeout = self.config.election_timeout.max(Duration::from_millis(1));
        now + timeout + timeout * ((self.random)() % 1000) as u32 / 1000
    }

    /// Whether `time` has come. If not, the next poll is due by then.
    fn is_due(&mut self, time: Duration, now: Duration) -> bool {
        if time > now {
            self.deadline = Some(self.deadline.map_or(time, |deadline| deadline.min(time)));
        }
        time <= now
    }

    /// Sends a request, unless one is in flight to that address or it is backing off. Returns whether it was sent.
    fn try_send(&mut self, address: &Address, request: Request, step: &mut Step<'_>) -> bool {
        let is_ready = self.outbound.ready_at(address).is_some_and(|time| self.is_due(time, step.now));
        if is_ready {
            self.outbound.start(address, request.clone());
            step.effects.push(Effect::Send(address.clone(), request));
        }
        is_ready
    }
}

#[cfg(test)]
mod tests;

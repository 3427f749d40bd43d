//! Leading: serving fetches, tracking the replicas' progress, advancing the high watermark, and checking the quorum.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use milena_protocol::{ErrorCode, Uuid};
use milena_types::{BrokerId, LeaderEpoch, Offset};

use super::confirmations::Confirmations;
use super::incomplete::REPAIR_ID;
use super::{Effect, Raft, RequestId, Role, Step};
use crate::election::ElectionState;
use crate::log::{LogView, OffsetAndEpoch};
use crate::message::{BeginQuorumEpoch, Fetch, FetchSnapshot, Reply, Request, Response};
use crate::voters::ReplicaKey;

/// Limit on the fetches that wait for records. Further ones get their response at once.
const MAX_WAITING_FETCHES: usize = 10_000;
/// Limit on the replicas whose progress is tracked. Voters always are.
const MAX_TRACKED_REPLICAS: usize = 10_000;
/// How long an observer is remembered after its last fetch.
const OBSERVER_TIMEOUT: Duration = Duration::from_secs(300);

/// How far a replica has fetched the leader's log. Times are on the monotonic clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReplicaProgress {
    /// The last fetch offset.
    pub end_offset: Offset,
    /// The time of the last fetch.
    pub last_fetch: Duration,
    /// The last time at which the replica had the leader's whole log.
    pub last_caught_up: Option<Duration>,
    /// The leader's log end offset at the last fetch.
    leader_end_offset: Offset,
}

#[derive(Debug)]
struct WaitingFetch {
    id: RequestId,
    offset: Offset,
    max_bytes: usize,
    /// The response is due as soon as the leader's high watermark exceeds this one.
    high_watermark: Option<Offset>,
    deadline: Duration,
}

#[derive(Debug)]
pub(super) struct Leader {
    pub(super) epoch_start_offset: Offset,
    /// The end offsets of this epoch's uncommitted writes. A fetch offset may lie inside a batch, and these do not.
    uncommitted: VecDeque<Offset>,
    elected_at: Duration,
    /// A voter is listed under its key in the voter set.
    replicas: BTreeMap<ReplicaKey, ReplicaProgress>,
    /// When each voter last sent a Fetch or FetchSnapshot, whatever its outcome.
    last_contact: BTreeMap<BrokerId, Duration>,
    /// When each voter last acknowledged BeginQuorumEpoch.
    last_announced: BTreeMap<BrokerId, Duration>,
    confirmations: Confirmations,
    waiting: Vec<WaitingFetch>,
}

impl Leader {
    pub(super) fn into_waiting(self) -> impl Iterator<Item = RequestId> {
        self.waiting.into_iter().map(|fetch| fetch.id)
    }

    /// Records that `replica` has every record below `end_offset`.
    fn record_fetch(&mut self, replica: ReplicaKey, end_offset: Offset, step: &Step<'_>) {
        let voter = step.log.voters().iter().map(|voter| voter.key).find(|voter| voter.matches(replica));
        let key = voter.unwrap_or(replica);
        if voter.is_some_and(|voter| !voter.directory_id.is_zero()) {
            // Before an upgrade of `kraft.version`, the voter was listed without its directory id.
            self.replicas.remove(&ReplicaKey { directory_id: Uuid::ZERO, ..key });
        }

        // A new observer is tracked only if there is space after the idle ones have been dropped.
        if voter.is_none() && !self.replicas.contains_key(&key) {
            let voters = step.log.voters();
            self.replicas.retain(|key, seen| voters.contains(*key) || step.now < seen.last_fetch + OBSERVER_TIMEOUT);
            if replica.id < BrokerId(0) || self.replicas.len() >= MAX_TRACKED_REPLICAS {
                return;
            }
        }

        // A replica that has reached the log end as of its previous fetch has caught up with the time of that fetch.
        let before = self.replicas.get(&key);
        let leader_end_offset = step.log.end().end_offset;
        let last_caught_up = match before {
            _ if end_offset >= leader_end_offset => Some(step.now),
            Some(before) if end_offset >= before.leader_end_offset => Some(before.last_fetch),
            _ => before.and_then(|before| before.last_caught_up),
        };
        let progress = ReplicaProgress { end_offset, last_fetch: step.now, last_caught_up, leader_end_offset };
        self.replicas.insert(key, progress);
    }
}

impl Raft {
    /// The progress of the voters and recent observers other than this replica, if it is the leader.
    pub fn progress(&self, now: Duration, log: &dyn LogView) -> Vec<(ReplicaKey, ReplicaProgress)> {
        let Role::Leader(leader) = &self.role else { return Vec::new() };
        let replicas = leader.replicas.iter().map(|(key, progress)| (*key, *progress));
        replicas.filter(|(key, seen)| log.voters().contains(*key) || now < seen.last_fetch + OBSERVER_TIMEOUT).collect()
    }

    pub(super) fn become_leader(&mut self, granting_voters: Vec<BrokerId>, step: &mut Step<'_>) {
        let leader = Leader {
            epoch_start_offset: step.log.end().end_offset,
            uncommitted: VecDeque::new(),
            elected_at: step.now,
            replicas: BTreeMap::new(),
            last_contact: BTreeMap::new(),
            last_announced: BTreeMap::new(),
            confirmations: Confirmations::default(),
            waiting: Vec::new(),
        };

        // The elected log is the one that all others must match, so the doubts about it end here.
        self.incomplete = None;
        self.unverified = None;
        self.first_epoch = None;
        self.silent_leader = None;

        let election = ElectionState { epoch: self.epoch(), leader_id: Some(self.local.id), voted: None };
        self.transition(election, Role::Leader(leader), step);
        step.effects.push(Effect::Lead { granting_voters });
    }

    /// Resigns, and names the voters with the longest logs first as successors. Does nothing unless this replica leads.
    pub(super) fn resign(&mut self, step: &mut Step<'_>) {
        let Role::Leader(leader) = &self.role else { return };
        let mut successors: Vec<_> = self.peers(step.log).into_iter().map(|(key, _)| key).collect();
        successors.sort_by_key(|key| std::cmp::Reverse(leader.replicas.get(key).map(|progress| progress.end_offset)));
        self.become_resigned(successors, step);
    }

    /// Moves the high watermark to the end of the last write of this epoch that a majority has.
    fn advance_high_watermark(&mut self, log: &dyn LogView) {
        let Role::Leader(leader) = &self.role else { return };
        let log_end = log.end().end_offset;
        let end_offset = |voter| leader.replicas.get(&voter).map_or(Offset::ZERO, |progress| progress.end_offset);
        let replicated = self.reached_by_majority(log, log_end, end_offset);

        let Role::Leader(Leader { uncommitted, epoch_start_offset, .. }) = &mut self.role else { return };
        // Records of earlier epochs are committed only together with one of the leader's own.
        let last_end = uncommitted.back().copied().unwrap_or(self.high_watermark.max(*epoch_start_offset));
        if log_end > last_end {
            uncommitted.push_back(log_end);
        }

        let count = uncommitted.partition_point(|end| *end <= replicated);
        self.high_watermark = uncommitted.drain(..count).fold(self.high_watermark, Offset::max);
        if count > 0 {
            self.disk_waits.on_progress();
        }
    }

    /// When a majority of the voters had last fetched, if this replica leads; `Duration::MAX` for the only voter.
    pub fn majority_contact(&self, log: &dyn LogView) -> Option<Duration> {
        let Role::Leader(leader) = &self.role else { return None };
        // A new voter has fetched as an observer.
        let last_fetch = |voter| leader.replicas.get(&voter).map(|progress| &progress.last_fetch);
        let last_contact = |voter: ReplicaKey| {
            *leader.last_contact.get(&voter.id).max(last_fetch(voter)).unwrap_or(&leader.elected_at)
        };
        Some(self.reached_by_majority(log, Duration::MAX, last_contact))
    }

    pub(super) fn poll_leader(&mut self, step: &mut Step<'_>) {
        self.advance_high_watermark(step.log);
        let Some(majority_contact) = self.majority_contact(step.log) else { return };
        let quorum_deadline = majority_contact.checked_add(self.config.fetch_timeout * 3 / 2);
        self.complete_fetches(step);

        // A leader resigns once its own removal is committed, or when a majority has stopped fetching: those voters
        // may have elected another leader.
        if self.is_observer(step.log) || quorum_deadline.is_some_and(|deadline| self.has_timed_out(deadline, step.now))
        {
            return self.resign(step);
        }

        self.announce_epoch(step);
    }

    /// The largest value that a majority of the voters has reached. This replica's is `own`.
    fn reached_by_majority<T: Ord + Copy + Default>(
        &self,
        log: &dyn LogView,
        own: T,
        of: impl Fn(ReplicaKey) -> T,
    ) -> T {
        let value = |key: ReplicaKey| if key.matches(self.local) { own } else { of(key) };
        let mut values: Vec<T> = log.voters().iter().map(|voter| value(voter.key)).collect();
        values.sort_unstable();
        values.into_iter().nth_back(log.voters().majority() - 1).unwrap_or_default()
    }

    /// Sends BeginQuorumEpoch to the voters that have been silent for half the fetch timeout, or must confirm the epoch.
    fn announce_epoch(&mut self, step: &mut Step<'_>) {
        for (voter, address) in self.peers(step.log) {
            let Role::Leader(leader) = &self.role else { return };
            let last = leader.last_contact.get(&voter.id).max(leader.last_announced.get(&voter.id)).copied();
            let is_needed = leader.confirmations.awaits(voter.id)
                || last.is_none_or(|last| self.is_due(last + self.config.fetch_timeout / 2, step.now));
            if !is_needed {
                continue;
            }

            let begin = BeginQuorumEpoch {
                leader_id: self.local.id,
                voter: Some(voter),
                epoch: self.epoch(),
                endpoints: self.config.endpoints.clone(),
            };
            if self.try_send(&address, Request::BeginQuorumEpoch(begin), step)
                && let Role::Leader(leader) = &mut self.role
            {
                leader.confirmations.on_sent(voter.id);
            }
        }
    }

    pub(super) fn on_begin_epoch_acknowledged(&mut self, voter: Option<ReplicaKey>, step: &Step<'_>) {
        if let (Role::Leader(leader), Some(voter)) = (&mut self.role, voter) {
            leader.last_announced.insert(voter.id, step.now);
            leader.confirmations.on_acknowledged(voter.id);
        }
    }

    /// Returns `None` if the fetch is valid, in which case a poll or an effect responds to it.
    pub(super) fn on_fetch(
        &mut self,
        id: RequestId,
        fetch: Fetch,
        step: &mut Step<'_>,
    ) -> Result<Option<Reply>, ErrorCode> {
        let OffsetAndEpoch { end_offset: offset, epoch } = fetch.log_end;
        if offset < Offset::ZERO || epoch < LeaderEpoch(0) || epoch > fetch.epoch {
            return Err(ErrorCode::INVALID_REQUEST);
        }

        // A version without the sender's high watermark waits for the next change of the leader's.
        let high_watermark = fetch.high_watermark.min(self.established_high_watermark());
        let max_bytes = fetch.max_bytes.min(self.config.fetch_max_bytes);
        let max_wait = fetch.max_wait.min(self.config.fetch_timeout);

        // Damaged voters repair each other before they elect a leader, so any controller serves such a Fetch.
        if fetch.replica.id == REPAIR_ID && !self.is_leader() && has_batch_after(fetch.log_end, step.log) {
            let result = Ok(Reply::Records { high_watermark: None, log_start_offset: step.log.start_offset() });
            let response = Response { leader: self.reported_leader(), result };
            step.effects.push(Effect::RespondWithRecords { id, response, offset, max_bytes });
            return Ok(None);
        }

        if self.may_have_deposed(fetch.replica, offset, step) {
            return Err(ErrorCode::REQUEST_TIMED_OUT);
        }

        // The fetch offset acknowledges records only if the sender's log is a prefix of this one.
        let is_local = fetch.replica.id == self.local.id;
        let leader = self.accept_fetch(fetch.replica, fetch.epoch, step)?;
        if let Some(reply) = mismatch(fetch.log_end, step.log) {
            return Ok(Some(reply));
        }
        if !is_local {
            leader.record_fetch(fetch.replica, offset, step);
        }

        // The next poll responds if there are records already.
        let deadline = if leader.waiting.len() < MAX_WAITING_FETCHES { step.now + max_wait } else { step.now };
        leader.waiting.push(WaitingFetch { id, offset, max_bytes, high_watermark, deadline });
        Ok(None)
    }

    /// Whether a voter that fetches from `offset` has lost its log, and may have elected another leader before. It has
    /// forgotten that epoch, and would let this leader commit again.
    fn may_have_deposed(&mut self, replica: ReplicaKey, offset: Offset, step: &Step<'_>) -> bool {
        let voters = step.log.voters();
        let committed = self.committed();
        let Role::Leader(leader) = &mut self.role else { return false };
        let Some(voter) = voters.iter().find(|voter| voter.key.matches(replica)) else { return false };

        // If nothing was committed before this epoch and the voter has acknowledged nothing in it, an empty log
        // is no sign of a loss: the cluster is being founded.
        let may_have_had_records = leader.epoch_start_offset.min(committed) > Offset::ZERO
            || leader.replicas.get(&voter.key).is_some_and(|it| it.end_offset > Offset::ZERO);
        if offset > Offset::ZERO || !may_have_had_records {
            leader.confirmations.on_intact_fetch(replica.id);
            return false;
        }

        leader.confirmations.on_empty_fetch(replica, &voters.ids_except(self.local.id)) >= voters.majority()
    }

    pub(super) fn on_fetch_snapshot(
        &mut self,
        id: RequestId,
        fetch: FetchSnapshot,
        step: &mut Step<'_>,
    ) -> Result<(), ErrorCode> {
        self.accept_fetch(fetch.replica, fetch.epoch, step)?;
        let max_bytes = fetch.max_bytes.min(self.config.fetch_snapshot_max_bytes);
        step.effects.push(Effect::RespondWithSnapshot(id, self.current_leader(), FetchSnapshot { max_bytes, ..fetch }));
        Ok(())
    }

    /// Checks that this replica leads `epoch`, and notes that the sender is alive.
    fn accept_fetch(
        &mut self,
        from: ReplicaKey,
        epoch: LeaderEpoch,
        step: &Step<'_>,
    ) -> Result<&mut Leader, ErrorCode> {
        if epoch > self.epoch() {
            return Err(ErrorCode::UNKNOWN_LEADER_EPOCH);
        }
        let Role::Leader(leader) = &mut self.role else { return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER) };
        if step.log.voters().contains(from) {
            leader.last_contact.insert(from.id, step.now);
        }
        Ok(leader)
    }

    /// The high watermark, once this leader has committed a record of its own epoch.
    fn established_high_watermark(&self) -> Option<Offset> {
        self.is_caught_up().then_some(self.high_watermark)
    }

    /// Makes the next poll respond to all waiting fetches, so that their senders' timeouts start again.
    pub fn expire_fetches(&mut self) {
        if let Role::Leader(leader) = &mut self.role {
            for fetch in &mut leader.waiting {
                fetch.deadline = Duration::ZERO;
            }
        }
    }

    /// Responds to the waiting fetches that have records to get, a higher high watermark, or no time left.
    fn complete_fetches(&mut self, step: &mut Step<'_>) {
        let high_watermark = self.established_high_watermark();
        let end_offset = step.log.end().end_offset;
        let Role::Leader(leader) = &mut self.role else { return };

        let is_due = |fetch: &mut WaitingFetch| {
            fetch.offset < end_offset || fetch.high_watermark < high_watermark || fetch.deadline <= step.now
        };
        let due: Vec<_> = leader.waiting.extract_if(.., is_due).collect();
        if let Some(deadline) = leader.waiting.iter().map(|fetch| fetch.deadline).min() {
            // This schedules the poll for the first of the remaining fetches.
            self.is_due(deadline, step.now);
        }

        for WaitingFetch { id, offset, max_bytes, .. } in due {
            let result = Ok(Reply::Records { high_watermark, log_start_offset: step.log.start_offset() });
            let response = Response { leader: self.current_leader(), result };
            step.effects.push(Effect::RespondWithRecords { id, response, offset, max_bytes });
        }
    }
}

/// Whether `log` continues a log that ends at `end`.
fn has_batch_after(end: OffsetAndEpoch, log: &dyn LogView) -> bool {
    let is_prefix = end.end_offset == Offset::ZERO || mismatch(end, log).is_none();
    is_prefix && (log.start_offset()..log.end().end_offset).contains(&end.end_offset)
}

/// The reply to a replica whose log ends at `end`, unless that log is a prefix of the leader's.
fn mismatch(end: OffsetAndEpoch, log: &dyn LogView) -> Option<Reply> {
    let epoch_end = log.epoch_end(end.epoch);
    // A snapshot is smaller than the log that it replaces, so a new replica always starts with one.
    let needs_snapshot = end.end_offset == Offset::ZERO || end.end_offset < log.start_offset() || epoch_end.is_none();
    match (log.latest_snapshot(), epoch_end) {
        (Some(snapshot), _) if needs_snapshot => Some(Reply::Snapshot(snapshot)),
        (_, Some(own)) if own.epoch == end.epoch && own.end_offset >= end.end_offset => None,
        _ if end.end_offset == Offset::ZERO => None,
        (_, own) => Some(Reply::Diverging(own.unwrap_or_default())),
    }
}

//! A voter that may have lost records that it acknowledged. Its log no longer shows what a candidate must have, so it
//! judges by how far the log had reached, or by the logs of all other voters, which their requests state.
//!
//! For example, voter 1 had acknowledged the offsets below 100, and damage has truncated its log to 60. Voter 2
//! has 80 records, and voter 3 has 100. By its log alone, voter 1 could elect voter 2, which lacks the committed
//! offsets 80 to 99. So it votes only for a log that reaches 100, or for the longest once it has heard both voters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milena_protocol::ErrorCode;
use milena_types::{BrokerId, Offset};

use super::{Effect, Raft, Role, Step};
use crate::log::{LogView, OffsetAndEpoch};
use crate::message::{Fetch, Reply, Request};
use crate::voters::{Address, ReplicaKey};

/// The replica id of a Fetch that any controller serves, as any broker does for a partition.
pub(super) const REPAIR_ID: BrokerId = BrokerId(-2);

/// What a voter knows about the log that it had.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FormerLog {
    /// The end of that log. `None` if the voter has started on an empty disk, so that it may also be new.
    pub end: Option<OffsetAndEpoch>,
    /// The other voters of a dynamic quorum, which the remaining records may not name.
    pub voters: Vec<BrokerId>,
}

#[derive(Debug, Default)]
pub(super) struct Incomplete {
    former: FormerLog,
    /// Whether the quorum is known to have had a leader.
    pub(super) has_history: bool,
    /// The last known log end of each voter, including this one.
    log_ends: BTreeMap<BrokerId, OffsetAndEpoch>,
    /// When an entry of `log_ends` last changed.
    changed_at: Duration,
    /// The controllers that have been asked for the next batch since `changed_at`.
    asked: BTreeSet<Address>,
}

impl Incomplete {
    fn record(&mut self, id: BrokerId, end: OffsetAndEpoch, now: Duration) {
        if self.log_ends.insert(id, end) != Some(end) {
            self.changed_at = now;
            self.asked.clear();
        }
    }

    fn other_voters(&self, local: BrokerId, log: &dyn LogView) -> Vec<BrokerId> {
        if self.former.voters.is_empty() { log.voters().ids_except(local) } else { self.former.voters.clone() }
    }
}

impl Raft {
    /// Restricts this controller's votes until it has its `former` log again, has caught up with a leader, or leads.
    pub fn mark_incomplete(&mut self, former: FormerLog) {
        self.incomplete = Some(Incomplete { has_history: former.end.is_some(), former, ..Incomplete::default() });
    }

    /// The log that this controller had, while it is incomplete. Store a change before any message is sent.
    pub fn former_log(&self) -> Option<&FormerLog> {
        self.incomplete.as_ref().map(|incomplete| &incomplete.former)
    }

    /// The voters that an incomplete voter has yet to hear from; `None` unless it has been waiting without a leader.
    pub fn awaited_voters(&self, now: Duration, log: &dyn LogView) -> Option<Vec<BrokerId>> {
        let incomplete = self.incomplete.as_ref().filter(|incomplete| incomplete.has_history)?;
        let mut voters = incomplete.other_voters(self.local.id, log);
        let is_following = matches!(&self.role, Role::Follower(follower) if follower.has_fetched);
        if is_following || voters.is_empty() || now < incomplete.changed_at + self.config.election_timeout {
            return None;
        }
        voters.retain(|id| !incomplete.log_ends.contains_key(id));
        Some(voters)
    }

    /// The log was truncated at damage or a rollback. Resigns or ends an election, and fetches the records again.
    pub fn on_records_lost(&mut self, now: Duration, log: &dyn LogView, effects: &mut Vec<Effect>) {
        let step = &mut Step { now, log, effects };
        self.high_watermark = self.high_watermark.min(log.end().end_offset);
        self.restore_committed(self.committed.min(log.end().end_offset), None);

        match self.role {
            Role::Starting | Role::Resigned(_) => {}
            Role::Leader(_) => self.resign(step),
            // Not the address of a detour, which would then never end.
            _ => self.follow_or_detach(self.election, self.reported_leader().address, step),
        }
    }

    /// Whether a log that ends at `end` has all that can be had of the records that this voter may have lost.
    pub(super) fn covers_loss(&self, end: OffsetAndEpoch, step: &Step<'_>) -> bool {
        let Some(incomplete) = self.incomplete.as_ref().filter(|incomplete| incomplete.has_history) else {
            return true;
        };

        match incomplete.former.end {
            Some(former) if end.reaches(former) => return true,
            // A leader with an empty log would found a new cluster, whose brokers set all partitions aside.
            Some(_) if end.end_offset == Offset::ZERO => return false,
            _ => {}
        }

        // Otherwise the longest log is the best that can be had, which only the logs of all voters show.
        let voters = incomplete.other_voters(self.local.id, step.log);
        let has_heard_all = if voters.is_empty() {
            incomplete.log_ends.len() > self.known_controllers(step.log).len().max(1)
        } else {
            voters.iter().all(|id| incomplete.log_ends.contains_key(id))
        };

        // The logs grow while damaged voters repair each other, so the comparison waits until that has ended.
        let may_help = |(voter, address): &(ReplicaKey, Address)| {
            voters.contains(&voter.id) && self.needs_repair_from(address, step.log)
        };
        let is_settled =
            step.now >= incomplete.changed_at + self.config.fetch_timeout && !self.peers(step.log).iter().any(may_help);

        has_heard_all && is_settled && incomplete.log_ends.values().all(|other| end.reaches(*other))
    }

    /// Notes the sender's log end, whatever its epoch.
    pub(super) fn observe_log_end(&mut self, request: &Request, step: &Step<'_>) {
        let Some(incomplete) = &mut self.incomplete else { return };
        let (id, end) = match request {
            Request::Vote(vote) => (vote.candidate.id, vote.log_end),
            Request::Fetch(fetch) => (fetch.replica.id, fetch.log_end),
            _ => return,
        };
        incomplete.has_history |= end.end_offset > Offset::ZERO;

        let voters = incomplete.other_voters(self.local.id, step.log);
        // A replica that knows no voters expects a candidate for each bootstrap server.
        let has_space = incomplete.log_ends.len() <= self.config.bootstrap_servers.len().max(1);
        let is_candidate = voters.is_empty() && has_space && matches!(request, Request::Vote(_));
        if is_candidate || voters.contains(&id) || incomplete.log_ends.contains_key(&id) {
            incomplete.record(id, end, step.now);
        }
    }

    /// Notes this voter's own log end, and lifts the restriction once it has its records again.
    pub(super) fn poll_incomplete(&mut self, step: &Step<'_>) {
        let Some(incomplete) = &mut self.incomplete else { return };
        let end = step.log.end();
        incomplete.record(self.local.id, end, step.now);
        incomplete.has_history |= end.end_offset > Offset::ZERO;
        incomplete.has_history |= self.election.leader_id.is_some_and(|id| id != self.local.id);

        if incomplete.former.end.is_some_and(|former| end.reaches(former)) || self.is_caught_up() {
            self.incomplete = None;
        }
    }

    /// Whether the next batch from this controller could join the log to the records that were kept after the damage.
    pub(super) fn needs_repair_from(&self, address: &Address, log: &dyn LogView) -> bool {
        log.has_kept_records() && self.incomplete.as_ref().is_some_and(|incomplete| !incomplete.asked.contains(address))
    }

    pub(super) fn on_repair_response(
        &mut self,
        from: &Address,
        fetch: Fetch,
        result: Result<Reply, ErrorCode>,
        step: &mut Step<'_>,
    ) {
        let Some(incomplete) = self.incomplete.as_mut().filter(|_| fetch.log_end == step.log.end()) else { return };
        incomplete.asked.insert(from.clone());

        // A log that is known to be a prefix of the leader's must stay one.
        if let Role::Follower(follower) = &mut self.role {
            follower.forget_progress();
        }

        if matches!(self.role, Role::Unattached { .. } | Role::Follower(_))
            && matches!(result, Ok(Reply::Records { .. }))
        {
            step.effects.extend([Effect::Append, Effect::AppendKept]);
        }
    }
}

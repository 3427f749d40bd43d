//! Finding the leader, and fetching its log and snapshots.

use std::time::Duration;

use milena_protocol::ErrorCode;
use milena_types::{BrokerId, Offset};

use super::incomplete::REPAIR_ID;
use super::{Effect, Raft, RaftError, Role, Step};
use crate::log::{LogView, OffsetAndEpoch};
use crate::message::{Fetch, FetchSnapshot, Reply, Request};
use crate::voters::{Address, ReplicaKey};

/// How long the leader may wait for records before it responds.
const MAX_FETCH_WAIT: Duration = Duration::from_millis(500);
/// The replica id of a Fetch that acknowledges nothing.
const READER_ID: BrokerId = BrokerId(-1);

#[derive(Debug)]
pub(super) struct Follower {
    pub(super) leader: Address,
    /// When a voter gives up on the leader. An observer follows it until it learns of a later epoch.
    pub(super) deadline: Duration,
    /// Whether the leader is known to be alive, in which case pre-votes are rejected.
    pub(super) has_fetched: bool,
    /// The leader's last reported high watermark. It is set only once the log is known to be a prefix of the leader's.
    pub(super) leader_high_watermark: Option<Offset>,
    /// Whether the last request to the address `leader` failed.
    pub(super) leader_failed: bool,
    /// The snapshot being fetched, and the number of bytes received.
    download: Option<(OffsetAndEpoch, u64)>,
}

impl Follower {
    pub(super) fn new(leader: Address, deadline: Duration) -> Self {
        Self { leader, deadline, has_fetched: false, leader_high_watermark: None, leader_failed: false, download: None }
    }

    /// An address that a peer reports for the leader replaces one that does not work.
    pub(super) fn observe_address(&mut self, address: Option<Address>) {
        if let Some(address) = address.filter(|_| self.leader_failed) {
            self.leader = address;
        }
    }

    pub(super) fn forget_progress(&mut self) {
        self.leader_high_watermark = None;
        self.download = None;
    }

    fn heard_from_leader(&mut self, deadline: Duration) {
        self.deadline = deadline;
        self.has_fetched = true;
    }
}

impl Raft {
    /// The controllers that are asked for the leader: the bootstrap servers, then the voters.
    pub fn known_controllers(&self, log: &dyn LogView) -> Vec<Address> {
        self.config.other_controllers(self.local.id, log.voters())
    }

    pub(super) fn poll_unattached(&mut self, deadline: Duration, step: &mut Step<'_>) {
        if self.may_start_election(step) && self.has_timed_out(deadline, step.now) {
            self.become_prospective(step);
        } else {
            self.discover(None, step);
        }
    }

    pub(super) fn poll_follower(&mut self, step: &mut Step<'_>) {
        let Role::Follower(follower) = &mut self.role else { return };

        // A voter that may not stand still gives up on a silent leader.
        follower.has_fetched &= self.incomplete.is_none() || step.now < follower.deadline;
        // A request to a silent address fails only after this replica has started an election.
        follower.leader_failed |= self.outbound.last_error(&follower.leader) == Some(ErrorCode::NETWORK_EXCEPTION);

        let Follower { deadline, leader_high_watermark, leader_failed, download, .. } = *follower;
        let leader = follower.leader.clone();
        if let Some(committed) = leader_high_watermark {
            self.high_watermark = self.high_watermark.max(committed.min(step.log.end().end_offset));
        }

        if self.may_start_election(step) && self.has_timed_out(deadline, step.now) {
            return self.on_leader_timeout(step);
        }

        // On a detour, keep trying the advertised address, so that the detour ends when that works again.
        // Without one, another controller may know a newer leader or address.
        let detour = self.detour().filter(|detour| **detour != leader).cloned();
        if detour.is_some() {
            self.try_send(&leader, self.fetch_request(None, step.log), step);
        } else if leader_failed {
            self.discover(Some(&leader), step);
        }

        let request = match download {
            // A leader that has lost its disk never ends its epoch, and this voter may be unable to end it.
            _ if self.incomplete.is_some()
                && self.outbound.last_error(&leader) == Some(ErrorCode::NOT_LEADER_OR_FOLLOWER) =>
            {
                self.discovery_request(&leader, step.log)
            }
            Some((snapshot, position)) => Request::FetchSnapshot(FetchSnapshot {
                replica: self.local,
                epoch: self.epoch(),
                snapshot,
                position,
                max_bytes: self.config.fetch_snapshot_max_bytes,
            }),
            None => match self.unverified {
                Some(log_end) => self.batch_request(READER_ID, log_end),
                None => self.fetch_request(leader_high_watermark.map(|_| self.high_watermark), step.log),
            },
        };
        self.try_send(&detour.unwrap_or(leader), request, step);
    }

    /// Sends a Fetch to one controller at a time, in turn. Its response names the leader.
    fn discover(&mut self, except: Option<&Address>, step: &mut Step<'_>) {
        let mut addresses = self.known_controllers(step.log);
        addresses.retain(|address| Some(address) != except);
        if self.outbound.is_fetching(&addresses, self.epoch()) {
            return;
        }

        let first = self.outbound.discovery_cursor;
        for index in (first..first + addresses.len()).map(|index| index % addresses.len()) {
            let request = self.discovery_request(&addresses[index], step.log);
            if self.try_send(&addresses[index], request, step) {
                self.outbound.discovery_cursor = index + 1;
                return;
            }
        }
    }

    fn discovery_request(&self, address: &Address, log: &dyn LogView) -> Request {
        if self.needs_repair_from(address, log) {
            self.batch_request(REPAIR_ID, log.end())
        } else {
            self.fetch_request(None, log)
        }
    }

    /// Requests only the batch after `log_end`.
    fn batch_request(&self, id: BrokerId, log_end: OffsetAndEpoch) -> Request {
        let replica = ReplicaKey { id, ..self.local };
        Request::Fetch(Fetch {
            replica,
            epoch: self.epoch(),
            log_end,
            high_watermark: None,
            max_wait: Duration::ZERO,
            max_bytes: 1,
        })
    }

    fn fetch_request(&self, high_watermark: Option<Offset>, log: &dyn LogView) -> Request {
        Request::Fetch(Fetch {
            replica: self.local,
            epoch: self.epoch(),
            log_end: log.end(),
            high_watermark,
            max_wait: MAX_FETCH_WAIT.min(self.config.fetch_timeout / 2),
            max_bytes: self.config.fetch_max_bytes,
        })
    }

    pub(super) fn on_fetch_response(
        &mut self,
        from: &Address,
        fetch: Fetch,
        result: Result<Reply, ErrorCode>,
        step: &mut Step<'_>,
    ) {
        if result == Err(ErrorCode::INCONSISTENT_CLUSTER_ID) {
            self.check_cluster_id(step);
        }

        let deadline = self.fetch_deadline(step);
        let Role::Follower(follower) = &mut self.role else {
            // The leader itself has responded without its address, or this replica has started an election.
            return self.outbound.back_off(from, result.err().unwrap_or(ErrorCode::NONE), step.now);
        };
        let reply = match result {
            Ok(reply) => reply,
            Err(error) if *from == follower.leader => return self.on_leader_failed(error, step),
            Err(_) => return,
        };

        // Only the leader serves a Fetch, so it is alive.
        follower.heard_from_leader(deadline);
        self.is_hastened = false;
        self.disk_waits.on_progress();
        self.first_epoch = None;
        self.silent_leader = None;

        // This is the response to the request for the last committed batch, after a restart.
        if fetch.replica.id == READER_ID {
            self.unverified = None;
            return step.effects.push(verification(fetch.log_end.end_offset, reply, step.log));
        }

        // The leader may have been asked under two addresses, so the other response may have made this one stale.
        if fetch.log_end != step.log.end() || follower.download.is_some() || self.unverified.is_some() {
            return;
        }

        let committed = self.committed.max(self.high_watermark);
        match reply {
            Reply::Records { high_watermark, .. } => {
                follower.leader_high_watermark = follower.leader_high_watermark.max(high_watermark);
                step.effects.push(Effect::Append);
            }
            Reply::Diverging(leader_end) => match truncation_offset(leader_end, step.log) {
                // This truncation would remove nothing, and the next Fetch would get the same response.
                Some(offset) if offset >= fetch.log_end.end_offset => self.back_off(step.now, from),
                Some(offset) if offset >= committed => step.effects.push(Effect::Truncate(offset)),
                // The leader lacks records that were committed.
                offset => step.effects.push(Effect::RollBack(offset.unwrap_or(Offset::ZERO))),
            },
            Reply::Snapshot(snapshot) => follower.download = Some((snapshot, 0)),
            _ => self.back_off(step.now, from),
        }
    }

    pub(super) fn on_fetch_snapshot_response(
        &mut self,
        fetch: FetchSnapshot,
        result: Result<Reply, ErrorCode>,
        step: &mut Step<'_>,
    ) {
        let deadline = self.fetch_deadline(step);
        let Role::Follower(follower) = &mut self.role else { return };
        let requested = (fetch.snapshot, fetch.position);
        if follower.download != Some(requested) {
            return;
        }

        match result {
            Ok(Reply::Chunk { snapshot, size, position, len })
                if (snapshot, position) == requested && len > 0 && position + len <= size =>
            {
                follower.heard_from_leader(deadline);
                self.is_hastened = false;
                self.disk_waits.on_progress();

                follower.download = (position + len < size).then_some((snapshot, position + len));
                step.effects.push(Effect::WriteSnapshot { snapshot, position });
                if follower.download.is_none() {
                    step.effects.push(Effect::InstallSnapshot(snapshot));
                }
            }
            // The next Fetch names the leader's current snapshot.
            Err(ErrorCode::SNAPSHOT_NOT_FOUND | ErrorCode::POSITION_OUT_OF_RANGE) => follower.download = None,
            Err(error) => self.on_leader_failed(error, step),
            Ok(_) => {
                follower.download = None;
                self.outbound.back_off(&follower.leader, ErrorCode::CORRUPT_MESSAGE, step.now);
            }
        }
    }

    /// Handles an error from the leader's address. A refused connection or NOT_LEADER_OR_FOLLOWER is evidence
    /// that the quorum has no leader, unless the leader responds on a detour.
    fn on_leader_failed(&mut self, error: ErrorCode, step: &Step<'_>) {
        let Role::Follower(follower) = &mut self.role else { return };
        follower.leader_failed = true;
        if self.config.is_controller
            && self.detour().is_none()
            && matches!(error, ErrorCode::BROKER_NOT_AVAILABLE | ErrorCode::NOT_LEADER_OR_FOLLOWER)
        {
            self.hasten_election(step);
        }
    }

    /// A broker gives up if no controller accepts its cluster id. One that has worked with its quorum keeps retrying.
    fn check_cluster_id(&self, step: &mut Step<'_>) {
        let has_fetched = matches!(&self.role, Role::Follower(follower) if follower.has_fetched);
        let addresses = self.known_controllers(step.log);
        let rejects = |address| self.outbound.last_error(address) == Some(ErrorCode::INCONSISTENT_CLUSTER_ID);
        if !self.config.is_controller && !has_fetched && addresses.iter().all(rejects) {
            let addresses = addresses.iter().map(Address::to_string).collect::<Vec<_>>().join(", ");
            step.effects.push(Effect::Fail(RaftError::OtherCluster { addresses }));
        }
    }
}

/// Acts on the leader's reply for the last committed batch, which is at `offset`. A leader that lacks it may have written
/// another one there by the next fetch, in the same epoch.
fn verification(offset: Offset, reply: Reply, log: &dyn LogView) -> Effect {
    match reply {
        Reply::Diverging(leader_end) => Effect::RollBack(truncation_offset(leader_end, log).unwrap_or(Offset::ZERO)),
        Reply::Records { high_watermark: Some(end), .. } if end <= offset => Effect::RollBack(offset),
        _ => Effect::Compare(offset),
    }
}

/// The offset from which the log cannot match a leader's whose epoch ends at `leader_end`.
fn truncation_offset(leader_end: OffsetAndEpoch, log: &dyn LogView) -> Option<Offset> {
    log.epoch_end(leader_end.epoch).map(|local_end| local_end.end_offset.min(leader_end.end_offset))
}

//! The state machine of the classic protocol: JoinGroup, SyncGroup, Heartbeat, LeaveGroup. One member, the leader,
//! computes the assignment for the group; see `leader_state`.
//!
//! With an eager assignor, members revoke all partitions before they rejoin. With a cooperative one, they keep their
//! partitions, revoke those that the new assignment removes, and rejoin so that other members can get them (KIP-429).

mod leader_state;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use milena_protocol::messages::leave_group_request::MemberIdentity;
use milena_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use milena_protocol::messages::{
    HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, SyncGroupRequest, SyncGroupResponse,
};
use milena_protocol::{ErrorCode, Uuid};
use tokio::time::Instant;

use super::assignor::{Assignor, Participant, Subscription, Topics};
use super::config::{GroupConfig, wire_millis};
use super::membership::{Change, GroupResponse, MemberCore, Membership, Request, Step, TopicSubscription};
use super::wire;
use crate::admin::TopicPartition;
use crate::error::{Error, check};
use crate::producer::GroupMetadata;

/// The protocol type of consumer groups.
const CONSUMER: &str = "consumer";
/// The generation of a consumer that is not in the group.
const NO_GENERATION: i32 = -1;

/// The membership state.
#[derive(Debug)]
enum State {
    /// Needs to join or rejoin.
    Out,
    /// JoinGroup is in flight.
    Joining,
    /// The leader is waiting for topic metadata to compute the assignment for these members.
    Assigning(Vec<Participant>),
    /// In the SyncGroup phase. The leader holds every member's assignment.
    Syncing(Vec<SyncGroupRequestAssignment<'static>>),
    /// Has an assignment.
    Stable,
    /// Needs to leave. The task then stops if `end` is set, or else waits for the next poll.
    Leaving { end: bool },
    /// Has left the group.
    Left,
}

#[derive(Debug)]
pub(super) struct Classic {
    config: Arc<GroupConfig>,
    common: MemberCore,
    state: State,
    /// Whether the rebalance protocol is cooperative.
    cooperative: bool,
    topics: BTreeSet<String>,
    /// The topics sent in the last JoinGroup.
    joined: BTreeSet<String>,
    member: String,
    generation: i32,
    assignor: Assignor,
    /// The partitions that the consumer owns once it has applied all changes.
    owned: BTreeSet<TopicPartition>,
    /// The last assignment and its generation, for the sticky assignors.
    last: Option<(Vec<TopicPartition>, i32)>,
    /// The reason to rejoin, if a rejoin is needed.
    rejoin: Option<&'static str>,
    /// Whether the revocation before the rejoin has been queued.
    prepared: bool,
    heartbeat_at: Instant,
    leader_state: leader_state::LeaderState,
}

impl Classic {
    pub(super) fn new(config: Arc<GroupConfig>, common: MemberCore, topics: BTreeSet<String>, now: Instant) -> Self {
        let cooperative = config.assignors.iter().all(|assignor| *assignor == Assignor::CooperativeSticky);
        let assignor = config.assignors[0];
        Self {
            config,
            common,
            state: State::Out,
            cooperative,
            topics,
            joined: BTreeSet::new(),
            member: String::new(),
            generation: NO_GENERATION,
            assignor,
            owned: BTreeSet::new(),
            last: None,
            rejoin: Some("the consumer has subscribed"),
            prepared: false,
            heartbeat_at: now,
            leader_state: leader_state::LeaderState::default(),
        }
    }

    fn request_rejoin(&mut self, reason: &'static str) {
        tracing::debug!(group = self.config.group, reason, "rejoining the group");
        self.rejoin.get_or_insert(reason);
    }

    /// Resets the membership after the coordinator rejects the member id or generation.
    fn forget(&mut self, reset_member_id: bool) {
        self.lose();
        if reset_member_id {
            self.member.clear();
        }
        self.generation = NO_GENERATION;
        self.state = State::Out;
        self.leader_state.end();
        self.request_rejoin("the member is no longer in the group");
    }

    fn lose(&mut self) {
        let lost = std::mem::take(&mut self.owned);
        self.common.lose(lost.into_iter().collect(), self.identity());
    }

    /// Revokes the partitions that the member must not own during a rebalance.
    fn prepare(&mut self) {
        if std::mem::replace(&mut self.prepared, true) {
            return;
        }
        let (cooperative, topics) = (self.cooperative, &self.topics);
        let abandoned = |partition: &TopicPartition| !cooperative || !topics.contains(&*partition.topic);
        let revoked: Vec<_> = self.owned.iter().filter(|partition| abandoned(partition)).cloned().collect();
        self.owned.retain(|partition| !abandoned(partition));
        if !revoked.is_empty() {
            self.common.push_change(Change::Revoke(revoked));
        }
    }

    fn join(&mut self) -> Result<Request, Error> {
        self.state = State::Joining;
        self.joined = self.topics.clone();
        let protocol = |assignor: &Assignor| {
            let metadata = wire::write_subscription(&self.subscription(*assignor)?)?;
            Ok(JoinGroupRequestProtocol { name: assignor.name().into(), metadata: metadata.into() })
        };
        let protocols = self.config.assignors.iter().map(protocol).collect::<Result<_, Error>>()?;
        Ok(Request::Join(JoinGroupRequest {
            group_id: self.config.group.clone().into(),
            session_timeout_ms: wire_millis(self.config.session_timeout),
            rebalance_timeout_ms: wire_millis(self.config.max_poll_interval),
            member_id: self.member.clone().into(),
            group_instance_id: self.config.instance.clone().map(Into::into),
            protocol_type: CONSUMER.into(),
            protocols,
            reason: self.rejoin.map(Into::into),
        }))
    }

    fn subscription(&self, assignor: Assignor) -> Result<Subscription, Error> {
        let last = self.last.as_ref();
        let user_data = match (assignor, last) {
            (Assignor::Sticky, Some((had, since))) => Some(wire::write_previous_assignment(had, *since)?),
            (Assignor::CooperativeSticky, last) => {
                Some(wire::write_generation(last.map_or(NO_GENERATION, |last| last.1)))
            }
            _ => None,
        };
        Ok(Subscription {
            topics: self.topics.iter().cloned().collect(),
            user_data,
            owned: self.owned.iter().cloned().collect(),
            generation: (self.generation >= 0).then_some(self.generation),
            rack: self.config.rack.clone(),
        })
    }

    fn sync(&self, assignments: &[SyncGroupRequestAssignment<'static>]) -> Request {
        Request::Sync(SyncGroupRequest {
            group_id: self.config.group.clone().into(),
            generation_id: self.generation,
            member_id: self.member.clone().into(),
            group_instance_id: self.config.instance.clone().map(Into::into),
            protocol_type: Some(CONSUMER.into()),
            protocol_name: Some(self.assignor.name().into()),
            assignments: assignments.to_vec(),
        })
    }

    fn heartbeat(&mut self, now: Instant) -> Step {
        self.heartbeat_at = now + self.config.heartbeat_interval;
        Step::Send(Request::Heartbeat(HeartbeatRequest {
            group_id: self.config.group.clone().into(),
            generation_id: self.generation,
            member_id: self.member.clone().into(),
            group_instance_id: self.config.instance.clone().map(Into::into),
        }))
    }

    /// Builds the LeaveGroup request. A static member sends none, so it can return before its session expires.
    fn leave_request(&self) -> Option<Request> {
        (self.config.instance.is_none() && !self.member.is_empty()).then(|| {
            let member = MemberIdentity {
                member_id: self.member.clone().into(),
                group_instance_id: None,
                reason: Some("the consumer is closing, or exceeded max.poll.interval.ms".into()),
            };
            let group_id = self.config.group.clone().into();
            Request::Leave(LeaveGroupRequest { group_id, members: vec![member], ..Default::default() })
        })
    }

    /// Leaves the group because the consumer missed `max.poll.interval.ms` and may be stuck.
    fn on_poll_timeout(&mut self) {
        tracing::warn!(group = self.config.group, "leaving the group: max.poll.interval.ms exceeded");
        self.common.expired = true;
        self.lose();
        self.state = State::Leaving { end: false };
    }

    /// Chooses the next step when no request is in flight.
    fn idle(&mut self, now: Instant) -> Step {
        let stable = matches!(self.state, State::Stable);
        if self.common.expired {
            return Step::Wait(None);
        }
        if self.common.is_overdue(now) {
            self.on_poll_timeout();
            return self.next(now);
        }
        if self.rejoin.is_some() {
            self.prepare();
            if self.common.is_settled() {
                return self.join().map_or_else(|error| self.fail(error), Step::Send);
            }
        }
        let until = self.common.poll_until(now);
        if !stable {
            Step::Wait(Some(until))
        } else if now >= self.heartbeat_at {
            self.heartbeat(now)
        } else {
            Step::Wait(Some(until.min(self.heartbeat_at)))
        }
    }

    fn fail(&mut self, error: Error) -> Step {
        tracing::warn!(group = self.config.group, %error, "group membership failed");
        self.lose();
        self.leader_state.end();
        self.state = State::Out;
        self.request_rejoin("retrying after a reported error");
        self.common.halt(error);
        Step::Wait(None)
    }

    fn on_joined(&mut self, response: &JoinGroupResponse<'_>, now: Instant) {
        self.common.succeeded();
        self.member = response.member_id.to_string();
        self.generation = response.generation_id;
        let name = response.protocol_name.as_deref().unwrap_or_default();
        let Some(assignor) = self.config.assignors.iter().find(|assignor| assignor.name() == name) else {
            self.fail(ErrorCode::INCONSISTENT_GROUP_PROTOCOL.into());
            return;
        };
        self.assignor = *assignor;
        self.rejoin = None;
        self.heartbeat_at = now + self.config.heartbeat_interval;
        self.leader_state.end();
        self.state = State::Syncing(Vec::new());
        if response.leader == response.member_id {
            let members = leader_state::participants(response);
            self.leader_state.begin(&members);
            if !response.skip_assignment {
                self.state = State::Assigning(members);
            }
        }
    }

    fn on_synced(&mut self, response: &SyncGroupResponse<'_>) {
        self.common.succeeded();
        self.state = State::Stable;
        self.prepared = false;
        let Some(assigned) = wire::read_assignment(&response.assignment) else {
            let message = Some("cannot decode the leader's assignment".into());
            self.fail(Error::Broker { code: ErrorCode::INCONSISTENT_GROUP_PROTOCOL, message });
            return;
        };
        if assigned.iter().any(|partition| !self.topics.contains(&*partition.topic)) {
            self.request_rejoin("the assignment is for an earlier subscription");
            return;
        }
        self.last = Some((assigned.clone(), self.generation));
        let assigned = assigned.into_iter().collect::<BTreeSet<_>>();
        let revoked: Vec<_> = self.owned.difference(&assigned).cloned().collect();
        let added: Vec<_> = assigned.difference(&self.owned).cloned().collect();
        self.owned = assigned;
        if !revoked.is_empty() {
            self.common.push_change(Change::Revoke(revoked));
            self.request_rejoin("partitions were revoked");
        }
        self.common.push_change(Change::Assign(added));
        if self.topics != self.joined {
            self.request_rejoin("the subscription has changed");
        }
    }

    /// Handles an error code from the coordinator.
    fn on_error(&mut self, code: ErrorCode, now: Instant) {
        let heartbeat = self.has_joined();
        match code {
            ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            | ErrorCode::COORDINATOR_NOT_AVAILABLE
            | ErrorCode::NOT_COORDINATOR => {
                self.common.failed(now);
                self.retry_later();
            }
            ErrorCode::REBALANCE_IN_PROGRESS if matches!(self.state, State::Stable) => {
                self.request_rejoin("the group is rebalancing");
            }
            ErrorCode::REBALANCE_IN_PROGRESS => self.rejoin_now(),
            ErrorCode::UNKNOWN_MEMBER_ID => {
                if !heartbeat {
                    self.common.failed(now);
                }
                self.forget(true);
            }
            ErrorCode::ILLEGAL_GENERATION => self.forget(false),
            other => {
                self.fail(other.into());
            }
        }
    }

    /// Whether the member is in a state where it sends only heartbeats.
    fn has_joined(&self) -> bool {
        matches!(self.state, State::Stable | State::Assigning(_))
    }

    /// Retries after a failed request. A failed JoinGroup or SyncGroup restarts the join.
    fn retry_later(&mut self) {
        if !self.has_joined() {
            self.rejoin_now();
        }
    }

    fn rejoin_now(&mut self) {
        self.state = State::Out;
        self.request_rejoin("the rebalance failed");
    }
}

impl Membership for Classic {
    fn next(&mut self, now: Instant) -> Step {
        if let State::Leaving { end } = self.state {
            let leave_request = self.leave_request();
            if !end {
                self.generation = NO_GENERATION;
                self.member.clear();
                self.request_rejoin("the consumer resumed polling");
            }
            self.state = if end { State::Left } else { State::Out };
            return leave_request.map_or_else(|| self.next(now), Step::Send);
        }
        if matches!(self.state, State::Left) {
            return Step::End;
        }
        if self.common.is_halted() {
            return Step::Wait(None);
        }
        if let Some(until) = self.common.pause(now) {
            return Step::Wait(Some(until));
        }
        if let State::Assigning(members) = &self.state {
            if !self.leader_state.knows_topics() {
                return if now < self.heartbeat_at {
                    Step::FetchMetadata(self.heartbeat_at)
                } else {
                    self.heartbeat(now)
                };
            }
            match self.leader_state.assign(self.assignor, members) {
                Ok(assignments) => self.state = State::Syncing(assignments),
                Err(error) => return self.fail(error),
            }
        }
        match &self.state {
            State::Syncing(assignments) => Step::Send(self.sync(assignments)),
            _ => self.idle(now),
        }
    }

    fn received(&mut self, outcome: &GroupResponse<'_>, now: Instant) {
        if self.is_leaving() || matches!(self.state, State::Left) {
            if let GroupResponse::Join(response) = outcome
                && self.member.is_empty()
            {
                // LeaveGroup needs this member id.
                self.member = response.member_id.to_string();
            }
            return;
        }
        match outcome {
            GroupResponse::Leave(_) => return,
            GroupResponse::Failed(error) if error.is_retriable() => {
                self.common.failed(now);
                return self.retry_later();
            }
            GroupResponse::Failed(error) => {
                self.fail(error.clone());
                return;
            }
            _ => {}
        }
        let code = outcome.code();
        match outcome {
            GroupResponse::Join(response) if code == ErrorCode::MEMBER_ID_REQUIRED => {
                self.member = response.member_id.to_string();
                self.state = State::Out;
            }
            _ if check(code.0, None).is_err() => self.on_error(code, now),
            GroupResponse::Join(response) => self.on_joined(response, now),
            GroupResponse::Sync(response) => self.on_synced(response),
            _ => self.common.succeeded(),
        }
    }

    fn on_metadata(&mut self, topics: &Topics) {
        if self.leader_state.refresh(topics) {
            self.request_rejoin("partitions of the group's topics have changed");
        }
    }

    fn named(&mut self, _: Vec<(Uuid, String)>, _: Instant) {}

    fn watched(&self) -> BTreeSet<String> {
        self.topics.union(self.leader_state.topics()).cloned().collect()
    }

    fn subscribe(&mut self, subscribed_to: TopicSubscription) {
        let TopicSubscription::Topics(topics) = subscribed_to else { unreachable!("the driver resolves patterns") };
        self.topics = topics;
        if self.topics != self.joined && matches!(self.state, State::Stable) {
            self.request_rejoin("the subscription has changed");
        }
    }

    fn on_commit_error(&mut self, code: ErrorCode, identity: &GroupMetadata) {
        if !matches!(self.state, State::Stable) || *identity != self.identity() {
            return;
        }
        match code {
            ErrorCode::UNKNOWN_MEMBER_ID => self.forget(true),
            ErrorCode::ILLEGAL_GENERATION => self.forget(false),
            ErrorCode::REBALANCE_IN_PROGRESS => self.request_rejoin("the group is rebalancing"),
            ErrorCode::FENCED_INSTANCE_ID => {
                self.fail(code.into());
            }
            _ => {}
        }
    }

    fn leave(&mut self) {
        if !matches!(self.state, State::Left) {
            self.state = State::Leaving { end: true };
        }
    }

    fn is_leaving(&self) -> bool {
        matches!(self.state, State::Leaving { .. })
    }

    fn identity(&self) -> GroupMetadata {
        GroupMetadata {
            group: self.config.group.clone(),
            generation: self.generation,
            member: self.member.clone(),
            instance: self.config.instance.clone(),
        }
    }

    fn common(&mut self) -> &mut MemberCore {
        &mut self.common
    }
}

//! A model of a consumer of either protocol. It sends one request at a time and acts on the responses.

use std::collections::BTreeSet;

use milena_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use milena_protocol::messages::join_group_response::JoinGroupResponseMember;
use milena_protocol::messages::leave_group_request::MemberIdentity;
use milena_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, LeaveGroupRequest};

use super::super::embedded::{assigned_in, assignment, list, owned_in, subscription};
use super::super::*;
use super::{PARTITIONS, SESSION_MS};
use crate::group::tests::consumers::from_client;

/// Longer than the session timeout, so that only session expiry removes a member. Until then it keeps its partitions.
const REBALANCE_MS: i32 = 500_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The classic protocol. An eager member revokes all partitions before it joins.
    Classic { eager: bool },
    /// The consumer protocol.
    Consumer,
}

/// The request that a classic-protocol member sends next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Joins,
    Syncs,
    Heartbeating,
}

/// A client's request.
#[derive(Debug, Clone)]
pub(super) enum Call {
    ConsumerHeartbeat(ConsumerGroupHeartbeatRequest<'static>),
    Join(JoinGroupRequest<'static>),
    Sync(SyncGroupRequest<'static>),
    PendingHeartbeat(HeartbeatRequest<'static>),
    Leave(LeaveGroupRequest<'static>),
    /// A commit for this partition. The offset is chosen on arrival, in log order.
    Commit(i32, OffsetCommitRequest<'static>),
}

impl Call {
    /// Whether the request is harmless if delayed: it carries its epoch and does not report owned partitions.
    pub(super) fn may_come_late(&self) -> bool {
        match self {
            Self::ConsumerHeartbeat(_) | Self::Join(_) => false,
            Self::Sync(_) | Self::PendingHeartbeat(_) | Self::Leave(_) | Self::Commit(..) => true,
        }
    }

    pub(super) fn send(self, harness: &mut Group) -> Ticket {
        let (client_id, client_host) = ("c", "/127.0.0.1");
        let request = match self {
            Self::ConsumerHeartbeat(request) => return send_consumer_heartbeat(harness, &request),
            Self::Join(request) => Request::Join(Join {
                request,
                client_id,
                client_host,
                requires_member_id: true,
                skips_assignment: true,
            }),
            Self::Sync(request) => Request::Sync(request),
            Self::PendingHeartbeat(request) => Request::Heartbeat(request),
            Self::Leave(request) => Request::Leave(request),
            Self::Commit(_, request) => Request::Commit { request, version: 9 },
        };
        harness.send(request)
    }
}

/// Checks that a steady heartbeat writes nothing, and that the shortcut for it gives the right response. A coordinator
/// that has just loaded the log does not take the shortcut.
fn send_consumer_heartbeat(harness: &mut Group, request: &ConsumerGroupHeartbeatRequest<'_>) -> Ticket {
    let heartbeat = || Request::ConsumerHeartbeat(from_client(request.clone()));
    if !harness.is_cheap(&heartbeat()) {
        return harness.send(heartbeat());
    }

    let end_offset = harness.log.end_offset();
    let ticket = harness.send(heartbeat());
    assert_eq!(harness.log.end_offset(), end_offset, "{request:?}");

    // Loading the log for each heartbeat would take most of the simulation's time.
    if ticket.0.is_multiple_of(11) {
        let log = TestLog { batches: harness.log.batches.clone(), now: harness.log.now, ..TestLog::new() };
        let mut loaded = Harness::<Groups>::load(log, harness.settings.clone());
        assert!(!loaded.is_cheap(&heartbeat()));

        let expected = loaded.call(heartbeat());
        assert_eq!(loaded.log.end_offset(), end_offset, "{request:?}");
        assert!(harness.replies.get(&ticket).is_none_or(|reply| *reply == expected), "{request:?}");
    }
    ticket
}

/// A client. Each of its lives models a new process.
#[derive(Debug)]
pub(super) struct Client {
    number: usize,
    lives: usize,
    pub(super) instance: Option<String>,
    pub(super) kind: Kind,
    pub(super) runs: bool,
    member: String,
    /// Member epoch, or generation.
    pub(super) epoch: i32,
    pub(super) owned: BTreeSet<i32>,
    phase: Phase,
    /// The members and their owned partitions, if this client is the leader.
    leads: Vec<(String, BTreeSet<i32>)>,
    /// Send time of the last answered heartbeat. Only heartbeats are certain to renew the session.
    pub(super) last_heartbeat: i64,
    /// Send time of the last answered request.
    responded: i64,
}

impl Client {
    pub(super) fn new(number: usize, instance: Option<String>) -> Self {
        Self {
            number,
            lives: 0,
            instance,
            kind: Kind::Consumer,
            runs: false,
            member: String::new(),
            epoch: 0,
            owned: BTreeSet::new(),
            phase: Phase::Joins,
            leads: Vec::new(),
            last_heartbeat: i64::MIN / 2,
            responded: 0,
        }
    }

    pub(super) fn start(&mut self, kind: Kind) {
        (self.kind, self.runs) = (kind, true);
        self.lives += 1;
        self.forget();
        self.member = match kind {
            Kind::Consumer => format!("m{}-{}", self.number, self.lives),
            Kind::Classic { .. } => String::new(),
        };
    }

    pub(super) fn stop(&mut self) {
        self.runs = false;
        self.forget();
    }

    /// Drops all partitions, so that the client must rejoin.
    fn forget(&mut self) {
        self.owned.clear();
        self.last_heartbeat = i64::MIN / 2;
        self.phase = Phase::Joins;
        self.epoch = if self.kind == Kind::Consumer { 0 } else { -1 };
    }

    fn is_joined(&self) -> bool {
        if self.kind == Kind::Consumer { self.epoch > 0 } else { self.phase == Phase::Heartbeating }
    }

    /// Drops all partitions after a session timeout without a response, because others may own them by now.
    pub(super) fn expire(&mut self, now: i64) {
        let joined = !self.owned.is_empty() || self.is_joined();
        if self.runs && joined && now - self.responded >= SESSION_MS {
            self.forget();
        }
    }

    pub(super) fn next_call(&mut self, rng: &mut fastrand::Rng) -> Call {
        if self.is_joined()
            && rng.u32(..3) == 0
            && let Some(partition) = self.owned.iter().nth(rng.usize(..self.owned.len().max(1)))
        {
            return self.commit(*partition);
        }
        match (self.kind, self.phase) {
            (Kind::Consumer, _) => Call::ConsumerHeartbeat(self.consumer_heartbeat(self.epoch)),
            (Kind::Classic { .. }, Phase::Joins) => self.join(),
            (Kind::Classic { .. }, Phase::Syncs) => self.sync(),
            (Kind::Classic { .. }, Phase::Heartbeating) => Call::PendingHeartbeat(HeartbeatRequest {
                group_id: "g".into(),
                generation_id: self.epoch,
                member_id: self.member.clone().into(),
                group_instance_id: self.instance.clone().map(Into::into),
            }),
        }
    }

    /// The leave request, if any. A static classic-protocol member sends none.
    pub(super) fn leave(&self) -> Option<Call> {
        match (self.kind, &self.instance) {
            (Kind::Consumer, Some(_)) => Some(Call::ConsumerHeartbeat(self.consumer_heartbeat(-2))),
            (Kind::Consumer, None) => Some(Call::ConsumerHeartbeat(self.consumer_heartbeat(-1))),
            (Kind::Classic { .. }, Some(_)) => None,
            (Kind::Classic { .. }, None) => Some(Call::Leave(LeaveGroupRequest {
                group_id: "g".into(),
                members: vec![MemberIdentity { member_id: self.member.clone().into(), ..Default::default() }],
                ..Default::default()
            })),
        }
    }

    fn consumer_heartbeat(&self, epoch: i32) -> ConsumerGroupHeartbeatRequest<'static> {
        let owned = TopicPartitions { topic_id: Uuid::from_bytes([1; 16]), partitions: list(&self.owned).into() };
        ConsumerGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: self.member.clone().into(),
            member_epoch: epoch,
            instance_id: self.instance.clone().map(Into::into),
            rebalance_timeout_ms: REBALANCE_MS,
            subscribed_topic_names: Some(vec!["t".into()]),
            topic_partitions: Some(if self.owned.is_empty() { Vec::new() } else { vec![owned] }),
            ..Default::default()
        }
    }

    fn join(&mut self) -> Call {
        let Kind::Classic { eager } = self.kind else { panic!("a consumer does not join") };
        if eager {
            self.owned.clear();
        }
        let protocol = JoinGroupRequestProtocol {
            name: if eager { "range" } else { "cooperative-sticky" }.into(),
            metadata: subscription(&self.owned).into(),
        };
        Call::Join(JoinGroupRequest {
            group_id: "g".into(),
            session_timeout_ms: SESSION_MS as i32,
            rebalance_timeout_ms: REBALANCE_MS,
            member_id: self.member.clone().into(),
            group_instance_id: self.instance.clone().map(Into::into),
            protocol_type: "consumer".into(),
            protocols: vec![protocol],
            ..Default::default()
        })
    }

    fn sync(&self) -> Call {
        let given = assign(&self.leads).into_iter().map(|(member, partitions)| SyncGroupRequestAssignment {
            member_id: member.into(),
            assignment: assignment(&partitions).into(),
        });
        Call::Sync(SyncGroupRequest {
            group_id: "g".into(),
            generation_id: self.epoch,
            member_id: self.member.clone().into(),
            group_instance_id: self.instance.clone().map(Into::into),
            assignments: given.collect(),
            ..Default::default()
        })
    }

    fn commit(&self, partition: i32) -> Call {
        let mut request = commit_request("", self.epoch, "t", &[(partition, 0, "")]);
        request.member_id = self.member.clone().into();
        request.group_instance_id = self.instance.clone().map(Into::into);
        request.topics[0].topic_id = Uuid::from_bytes([1; 16]);
        Call::Commit(partition, request)
    }

    /// Handles the response to a request that was sent at `sent`.
    pub(super) fn record_heartbeat(&mut self, sent: i64, reply: &Reply) {
        let error = match reply {
            Reply::ConsumerHeartbeat(response) => response.error_code,
            Reply::Join(response) => response.error_code,
            Reply::Sync(response) => response.error_code,
            Reply::Heartbeat(response) => response.error_code,
            Reply::Commit(topics) => topics[0].partitions[0].error_code,
            other => panic!("{other:?}"),
        };
        match (ErrorCode(error), reply) {
            // A commit does not count as renewing the session.
            (ErrorCode::NONE, Reply::Commit(_)) => {}
            (ErrorCode::NONE, reply) => {
                self.response(sent, reply);
                self.handle_reply(reply);
            }
            (ErrorCode::MEMBER_ID_REQUIRED, Reply::Join(response)) => self.member = response.member_id.to_string(),
            // The client retries.
            (ErrorCode::NOT_COORDINATOR | ErrorCode::COORDINATOR_NOT_AVAILABLE, _) => {}
            (ErrorCode::UNRELEASED_INSTANCE_ID | ErrorCode::UNKNOWN_SERVER_ERROR, _) => {}
            // Another member has taken the instance id, which is fatal.
            (ErrorCode::FENCED_INSTANCE_ID, _) => self.stop(),
            // The next heartbeat returns the current epoch.
            (ErrorCode::STALE_MEMBER_EPOCH, _) => {}
            (ErrorCode::REBALANCE_IN_PROGRESS, reply) => {
                self.response(sent, reply);
                self.phase = Phase::Joins;
            }
            (ErrorCode::ILLEGAL_GENERATION, _) => self.forget(),
            (ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::FENCED_MEMBER_EPOCH | ErrorCode::GROUP_ID_NOT_FOUND, _) => {
                self.forget();
                if self.kind != Kind::Consumer {
                    self.member.clear();
                }
            }
            (error, reply) => panic!("{error:?}: {reply:?}"),
        }
    }

    fn response(&mut self, sent: i64, reply: &Reply) {
        self.responded = sent;
        if matches!(reply, Reply::ConsumerHeartbeat(_) | Reply::Heartbeat(_)) {
            self.last_heartbeat = sent;
        }
    }

    fn handle_reply(&mut self, reply: &Reply) {
        match reply {
            Reply::ConsumerHeartbeat(response) => self.follow(response),
            Reply::Join(response) => {
                self.epoch = response.generation_id;
                self.member = response.member_id.to_string();
                let member =
                    |member: &JoinGroupResponseMember<'_>| (member.member_id.to_string(), owned_in(&member.metadata));
                self.leads = response.members.iter().map(member).collect();
                self.phase = Phase::Syncs;
            }
            Reply::Sync(response) => {
                let assigned = assigned_in(&response.assignment);
                let deadline = self.owned.iter().any(|own| !assigned.contains(own));
                self.owned = assigned;
                // After a revocation, rejoin so that the next generation can reassign the partitions.
                self.phase = if deadline { Phase::Joins } else { Phase::Heartbeating };
            }
            _ => {}
        }
    }

    fn follow(&mut self, response: &ConsumerGroupHeartbeatResponse<'_>) {
        self.epoch = response.member_epoch;
        if let Some(assignment) = &response.assignment {
            self.owned =
                assignment.topic_partitions.iter().flat_map(|topic| topic.partitions.iter().copied()).collect();
        }
    }
}

/// The leader's assignor. Members keep the partitions that they alone own, up to their share. Unowned partitions go to
/// the members with the fewest. Partitions that must be revoked first stay unassigned.
fn assign(members: &[(String, BTreeSet<i32>)]) -> Vec<(String, BTreeSet<i32>)> {
    let owners = |partition: i32| members.iter().filter(|(_, owned)| owned.contains(&partition)).count();
    let (share, mut extra) = (PARTITIONS / members.len().max(1), PARTITIONS % members.len().max(1));
    let mut given = Vec::new();
    for (member, owned) in members {
        let alone = owned.iter().copied().filter(|partition| owners(*partition) == 1);
        let kept: BTreeSet<i32> = alone.take(share + usize::from(extra > 0)).collect();
        extra -= usize::from(kept.len() > share);
        given.push((member.clone(), kept));
    }
    for partition in (0..PARTITIONS as i32).filter(|partition| owners(*partition) == 0) {
        if let Some((_, fewest)) = given.iter_mut().min_by_key(|(_, given)| given.len()) {
            fewest.insert(partition);
        }
    }
    given
}

//! The state machine of the consumer protocol (KIP-848), which uses only ConsumerGroupHeartbeat. The coordinator sends
//! a target assignment. The member revokes the partitions outside it, adds the new ones, and reports the partitions it
//! owns.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use milena_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use milena_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use milena_protocol::{ErrorCode, Uuid};
use tokio::time::Instant;

use super::assignor::Topics;
use super::config::{GroupConfig, wire_millis};
use super::membership::{Change, GroupResponse, MemberCore, Membership, Request, Step, TopicSubscription};
use crate::admin::TopicPartition;
use crate::error::{Error, check};
use crate::producer::GroupMetadata;

/// Member epoch sent to join.
const JOIN: i32 = 0;
/// Member epoch sent to leave.
const LEAVE: i32 = -1;
/// Member epoch sent by a static member that leaves and may return.
const LEAVE_STATIC: i32 = -2;

/// A topic id and partition number.
type Partition = (Uuid, i32);

/// The membership state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// Needs to join.
    Joining,
    /// Is in the group.
    Member,
    /// Needs to leave. The task then stops if `end` is set, or else waits for the next poll.
    Leaving { end: bool },
    /// Has left the group.
    Left,
}

#[derive(Debug)]
pub(super) struct Reconciling {
    config: Arc<GroupConfig>,
    common: MemberCore,
    state: State,
    member: String,
    epoch: i32,
    subscribed_to: TopicSubscription,
    /// The subscription last sent to the coordinator. `None` after a failure, which forces a full heartbeat.
    sent_subscription: Option<TopicSubscription>,
    /// The target assignment.
    target: BTreeSet<Partition>,
    /// Names of all topic ids resolved so far.
    names: BTreeMap<Uuid, String>,
    /// The partitions that the consumer owns once it has applied all changes.
    owned: BTreeSet<Partition>,
    /// The value of `owned` when the consumer last had no pending changes.
    held: BTreeSet<Partition>,
    /// Whether the owned partitions need to be reported to the coordinator.
    report_owned: bool,
    interval: Duration,
    heartbeat_at: Instant,
    /// When to retry unresolved topic ids.
    name_at: Instant,
}

impl Reconciling {
    pub(super) fn new(
        config: Arc<GroupConfig>,
        mut common: MemberCore,
        subscribed_to: TopicSubscription,
        now: Instant,
    ) -> Self {
        let member = Uuid::random(|bytes| common.rng.fill(bytes)).to_string();
        Self {
            config,
            common,
            state: State::Joining,
            member,
            epoch: JOIN,
            subscribed_to,
            sent_subscription: None,
            target: BTreeSet::new(),
            names: BTreeMap::new(),
            owned: BTreeSet::new(),
            held: BTreeSet::new(),
            report_owned: false,
            interval: Duration::from_secs(5),
            heartbeat_at: now,
            name_at: now,
        }
    }

    fn partitions<'p>(&self, partitions: impl Iterator<Item = &'p Partition>) -> Vec<TopicPartition> {
        let named = |(id, partition): &Partition| Some(TopicPartition::new(self.names.get(id)?.as_str(), *partition));
        partitions.filter_map(named).collect()
    }

    /// Marks all owned partitions as lost.
    fn lose(&mut self) {
        let lost = self.partitions(self.owned.iter());
        self.owned.clear();
        self.target.clear();
        self.report_owned = false;
        self.common.lose(lost, self.identity());
    }

    /// Rejoins after the coordinator rejects the member id or epoch.
    fn rejoin(&mut self) {
        tracing::debug!(group = self.config.group, member = self.member, epoch = self.epoch, "rejoining the group");
        self.lose();
        (self.state, self.epoch, self.sent_subscription) = (State::Joining, JOIN, None);
    }

    fn fail(&mut self, error: Error) {
        tracing::warn!(group = self.config.group, %error, "group membership failed");
        self.rejoin();
        self.common.halt(error);
    }

    /// Leaves the group because the consumer missed `max.poll.interval.ms` and may be stuck.
    fn on_poll_timeout(&mut self) {
        tracing::warn!(group = self.config.group, "leaving the group: max.poll.interval.ms exceeded");
        self.common.expired = true;
        self.lose();
        self.state = State::Leaving { end: false };
    }

    /// Queues the changes that lead to the target assignment, once the consumer has applied all earlier ones.
    fn reconcile(&mut self) {
        if !self.common.is_settled() {
            return;
        }
        self.held.clone_from(&self.owned);
        let named = self.target.iter().filter(|(id, _)| self.names.contains_key(id)).copied().collect::<BTreeSet<_>>();
        if named == self.owned {
            return;
        }
        let revoked = self.partitions(self.owned.difference(&self.target));
        if !revoked.is_empty() {
            self.common.push_change(Change::Revoke(revoked));
        }
        let added = self.partitions(named.difference(&self.owned));
        self.common.push_change(Change::Assign(added));
        self.owned = named;
        self.report_owned = true;
    }

    /// Unresolved topic ids in the target assignment.
    fn unnamed(&self) -> Vec<Uuid> {
        let ids = self.target.iter().map(|(id, _)| *id).collect::<BTreeSet<_>>();
        ids.into_iter().filter(|id| !self.names.contains_key(id)).collect()
    }

    fn heartbeat(&mut self, now: Instant) -> Step {
        self.heartbeat_at = now + self.interval;
        let all = self.sent_subscription.is_none();
        let settled = self.common.is_settled();
        let owned = (all || (self.report_owned && settled)).then(|| by_topic(&self.held));
        self.report_owned &= !settled;
        let mut request = self.request(self.epoch);
        request.topic_partitions = owned;
        if all {
            request.rack_id = self.config.rack.clone().map(Into::into);
            request.rebalance_timeout_ms = wire_millis(self.config.max_poll_interval);
            request.server_assignor = self.config.remote_assignor.clone().map(Into::into);
        }
        if self.sent_subscription.as_ref() != Some(&self.subscribed_to) {
            let (names, regex) = match &self.subscribed_to {
                TopicSubscription::Topics(topics) => (topics.iter().cloned().map(Into::into).collect(), None),
                TopicSubscription::Pattern(regex) => (Vec::new(), Some(regex.clone())),
            };
            let had_regex = matches!(self.sent_subscription, Some(TopicSubscription::Pattern(_)));
            request.subscribed_topic_names = Some(names);
            request.subscribed_topic_regex = regex.or_else(|| had_regex.then(String::new)).map(Into::into);
            self.sent_subscription = Some(self.subscribed_to.clone());
        }
        Step::Send(Request::ConsumerHeartbeat(request))
    }

    /// Builds a request with the fields that every heartbeat carries.
    fn request(&self, epoch: i32) -> ConsumerGroupHeartbeatRequest<'static> {
        ConsumerGroupHeartbeatRequest {
            group_id: self.config.group.clone().into(),
            member_id: self.member.clone().into(),
            member_epoch: epoch,
            instance_id: self.config.instance.clone().map(Into::into),
            ..Default::default()
        }
    }

    fn leave_request(&self) -> Step {
        let epoch = if self.config.instance.is_some() { LEAVE_STATIC } else { LEAVE };
        Step::Send(Request::ConsumerHeartbeat(self.request(epoch)))
    }

    fn on_heartbeat(&mut self, response: &ConsumerGroupHeartbeatResponse<'_>) {
        // This responds to a leave request, and the member has since started to rejoin.
        if response.member_epoch < 0 {
            return;
        }
        self.common.succeeded();
        self.epoch = response.member_epoch;
        self.interval = Duration::from_millis(response.heartbeat_interval_ms.max(1).unsigned_abs().into());
        if self.state == State::Joining {
            self.state = State::Member;
            self.common.push_change(Change::Assign(Vec::new()));
        }
        if let Some(assignment) = &response.assignment {
            let partitions = assignment
                .topic_partitions
                .iter()
                .flat_map(|topic| topic.partitions.iter().map(|partition| (topic.topic_id, *partition)));
            self.target = partitions.collect();
            // Acknowledge the assignment even if it is unchanged.
            self.report_owned = true;
        }
    }

    /// Handles an error code in a heartbeat response.
    fn on_error(&mut self, code: ErrorCode, message: Option<&str>, now: Instant) {
        match code {
            ErrorCode::COORDINATOR_LOAD_IN_PROGRESS
            | ErrorCode::COORDINATOR_NOT_AVAILABLE
            | ErrorCode::NOT_COORDINATOR => {
                self.sent_subscription = None;
                self.common.failed(now);
            }
            // The member recovers once it is authorized to describe the topics.
            ErrorCode::TOPIC_AUTHORIZATION_FAILED => {
                self.sent_subscription = None;
                self.common.failed(now);
                self.common.report(Error::Broker { code, message: message.map(Into::into) });
            }
            ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::FENCED_MEMBER_EPOCH => {
                if self.state == State::Joining {
                    self.common.failed(now);
                }
                self.rejoin();
            }
            _ => self.fail(Error::Broker { code, message: message.map(Into::into) }),
        }
    }
}

impl Membership for Reconciling {
    fn next(&mut self, now: Instant) -> Step {
        match self.state {
            State::Left => return Step::End,
            State::Leaving { end } => {
                self.state = if end { State::Left } else { State::Joining };
                let leave_request = self.leave_request();
                (self.epoch, self.sent_subscription) = (JOIN, None);
                return leave_request;
            }
            _ => {}
        }
        if self.common.is_halted() || self.common.expired {
            return Step::Wait(None);
        }
        if let Some(until) = self.common.pause(now) {
            return Step::Wait(Some(until));
        }
        if self.state == State::Joining {
            self.held.clear();
            return if self.common.is_settled() { self.heartbeat(now) } else { Step::Wait(None) };
        }
        if self.common.is_overdue(now) {
            self.on_poll_timeout();
            return self.next(now);
        }
        self.reconcile();
        if self.sent_subscription.as_ref() != Some(&self.subscribed_to) || now >= self.heartbeat_at {
            return self.heartbeat(now);
        }
        let until = self.heartbeat_at.min(self.common.poll_until(now));
        let unnamed = self.unnamed();
        if !unnamed.is_empty() && now >= self.name_at {
            return Step::Name(unnamed, until);
        }
        if self.common.is_settled() && self.report_owned {
            return self.heartbeat(now);
        }
        Step::Wait(Some(if unnamed.is_empty() { until } else { until.min(self.name_at) }))
    }

    fn received(&mut self, outcome: &GroupResponse<'_>, now: Instant) {
        if self.is_leaving() || self.state == State::Left || self.common.expired {
            return;
        }
        match outcome {
            GroupResponse::Failed(error) if error.is_retriable() => {
                // The coordinator may not have received the request, so resend all fields.
                self.sent_subscription = None;
                self.common.failed(now);
            }
            GroupResponse::Failed(error) => self.fail(error.clone()),
            GroupResponse::ConsumerHeartbeat(response) => match check(response.error_code, None) {
                Ok(()) => self.on_heartbeat(response),
                Err(_) => self.on_error(outcome.code(), response.error_message.as_deref(), now),
            },
            _ => {}
        }
    }

    fn on_metadata(&mut self, _: &Topics) {}

    fn named(&mut self, topics: Vec<(Uuid, String)>, now: Instant) {
        self.names.extend(topics);
        self.name_at = now + self.interval.min(Duration::from_secs(1));
    }

    fn watched(&self) -> BTreeSet<String> {
        // Requesting their metadata auto-creates the topics, if the cluster allows that.
        if let TopicSubscription::Topics(topics) = &self.subscribed_to { topics.clone() } else { BTreeSet::new() }
    }

    fn subscribe(&mut self, subscribed_to: TopicSubscription) {
        self.subscribed_to = subscribed_to;
    }

    fn on_commit_error(&mut self, code: ErrorCode, identity: &GroupMetadata) {
        if self.state != State::Member || *identity != self.identity() {
            return;
        }
        match code {
            ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::FENCED_MEMBER_EPOCH => self.rejoin(),
            // The next heartbeat response carries the new epoch.
            ErrorCode::STALE_MEMBER_EPOCH => self.heartbeat_at = Instant::now(),
            _ => {}
        }
    }

    fn leave(&mut self) {
        if self.state != State::Left {
            self.state = State::Leaving { end: true };
        }
    }

    fn is_leaving(&self) -> bool {
        matches!(self.state, State::Leaving { .. })
    }

    fn identity(&self) -> GroupMetadata {
        GroupMetadata {
            group: self.config.group.clone(),
            generation: self.epoch,
            member: self.member.clone(),
            instance: self.config.instance.clone(),
        }
    }

    fn common(&mut self) -> &mut MemberCore {
        &mut self.common
    }
}

fn by_topic(partitions: &BTreeSet<Partition>) -> Vec<TopicPartitions<'static>> {
    let mut topics = BTreeMap::<Uuid, Vec<i32>>::new();
    for (id, partition) in partitions {
        topics.entry(*id).or_default().push(*partition);
    }
    topics
        .into_iter()
        .map(|(topic_id, partitions)| TopicPartitions { topic_id, partitions: partitions.into() })
        .collect()
}

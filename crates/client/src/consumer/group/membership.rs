//! Types shared by both group protocols. A member is a sans-IO state machine that emits steps, receives their results,
//! and queues assignment changes for the consumer.

use std::collections::{BTreeSet, VecDeque};
use std::fmt::Debug;
use std::time::Duration;

use fastrand::Rng;
use milena_protocol::messages::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, HeartbeatRequest, HeartbeatResponse,
    JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, LeaveGroupResponse, SyncGroupRequest, SyncGroupResponse,
};
use milena_protocol::{ErrorCode, Uuid};
use tokio::time::Instant;

use super::assignor::Topics;
use super::config::GroupProtocol;
use crate::admin::TopicPartition;
use crate::backoff::Backoff;
use crate::error::Error;
use crate::producer::GroupMetadata;
use crate::topic_pattern::TopicPattern;

/// An assignment change. The next change, and any rebalance that depends on this one, waits until it is acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Change {
    /// Newly assigned partitions. An empty list only confirms membership.
    Assign(Vec<TopicPartition>),
    /// Revoked partitions. Their new owners start at this member's committed offsets.
    Revoke(Vec<TopicPartition>),
    /// Partitions that other members may already own. Their offsets cannot be committed.
    Lost(Vec<TopicPartition>),
}

/// A member's subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TopicSubscription {
    /// These topics.
    Topics(BTreeSet<String>),
    /// All topics whose whole name matches the regular expression.
    Pattern(String),
}

impl TopicSubscription {
    /// # Errors
    /// [`Error::Config`] for an invalid regular expression. With the consumer protocol, the coordinator validates it
    /// instead.
    pub(crate) fn check(&self, protocol: GroupProtocol) -> Result<(), Error> {
        match self {
            Self::Pattern(pattern) if protocol == GroupProtocol::Classic => TopicPattern::new(pattern).map(drop),
            _ => Ok(()),
        }
    }
}

/// The next action for the driver.
#[derive(Debug)]
pub(super) enum Step {
    /// Send a request to the coordinator, and pass the result to [`Membership::received`].
    Send(Request),
    /// Fetch the watched topics' metadata for [`Membership::on_metadata`], waiting no longer than the deadline.
    FetchMetadata(Instant),
    /// Resolve these topic ids for [`Membership::named`], waiting no longer than the deadline.
    Name(Vec<Uuid>, Instant),
    /// Wait for the deadline or the next event.
    Wait(Option<Instant>),
    /// The member has left for good.
    End,
}

/// A request to the coordinator.
#[derive(Debug)]
pub(super) enum Request {
    Join(JoinGroupRequest<'static>),
    Sync(SyncGroupRequest<'static>),
    Heartbeat(HeartbeatRequest<'static>),
    Leave(LeaveGroupRequest<'static>),
    ConsumerHeartbeat(ConsumerGroupHeartbeatRequest<'static>),
}

/// The result of a request.
#[derive(Debug)]
pub(super) enum GroupResponse<'a> {
    Join(JoinGroupResponse<'a>),
    Sync(SyncGroupResponse<'a>),
    Heartbeat(HeartbeatResponse),
    Leave(LeaveGroupResponse<'a>),
    ConsumerHeartbeat(ConsumerGroupHeartbeatResponse<'a>),
    /// The request failed without a usable response.
    Failed(Error),
}

impl GroupResponse<'_> {
    /// The response's top-level error code.
    pub(super) fn code(&self) -> ErrorCode {
        ErrorCode(match self {
            Self::Join(response) => response.error_code,
            Self::Sync(response) => response.error_code,
            Self::Heartbeat(response) => response.error_code,
            Self::Leave(response) => response.error_code,
            Self::ConsumerHeartbeat(response) => response.error_code,
            Self::Failed(_) => 0,
        })
    }
}

/// A group member's state machine. At most one [`Request`] is in flight at a time.
pub(super) trait Membership: Debug + Send {
    /// Returns the next step.
    fn next(&mut self, now: Instant) -> Step;
    /// Handles the result of the last step's request.
    fn received(&mut self, outcome: &GroupResponse<'_>, now: Instant);
    /// Handles topic metadata. Omitted topics do not exist.
    fn on_metadata(&mut self, topics: &Topics);
    /// Handles resolved topic names. Omitted topics do not exist or are not known yet.
    fn named(&mut self, topics: Vec<(Uuid, String)>, now: Instant);
    /// Topics whose metadata the member needs.
    fn watched(&self) -> BTreeSet<String>;
    /// Replaces the subscription.
    fn subscribe(&mut self, subscribed_to: TopicSubscription);
    /// Handles the rejection of a request sent as `identity`, such as a commit.
    fn on_commit_error(&mut self, code: ErrorCode, identity: &GroupMetadata);
    /// Starts leaving the group, and abandons any request in flight.
    fn leave(&mut self);
    fn is_leaving(&self) -> bool;
    /// The member's current identity.
    fn identity(&self) -> GroupMetadata;
    fn common(&mut self) -> &mut MemberCore;
}

/// State between the member and its consumer: pending changes and errors, the poll deadline, and the retry backoff.
#[derive(Debug)]
pub(super) struct MemberCore {
    changes: VecDeque<Change>,
    /// The deadline for the consumer's next poll.
    poll_until: Instant,
    max_poll: Duration,
    /// The consumer is polling now.
    polling: bool,
    /// The consumer missed the poll deadline, and stays out of the group until it polls again.
    pub(super) expired: bool,
    /// The error to return to the consumer.
    error: Option<Error>,
    /// Membership failed. The member retries after the consumer has taken the error.
    halted: bool,
    /// How many times the member has lost its partitions.
    losses: u64,
    /// The identity before a loss, until the consumer has given up the partitions that it read under it.
    former_identity: Option<GroupMetadata>,
    backoff: Backoff,
    pub(super) rng: Rng,
    failures: u32,
    not_before: Option<Instant>,
}

impl MemberCore {
    pub(super) fn new(max_poll: Duration, backoff: Backoff, rng: Rng, now: Instant) -> Self {
        Self {
            changes: VecDeque::new(),
            poll_until: now + max_poll,
            max_poll,
            polling: false,
            expired: false,
            error: None,
            halted: false,
            losses: 0,
            former_identity: None,
            backoff,
            rng,
            failures: 0,
            not_before: None,
        }
    }

    /// Records the start or end of a poll. Returns whether the membership had expired.
    pub(super) fn polls(&mut self, polling: bool, now: Instant) -> bool {
        self.polling = polling;
        self.poll_until = now + self.max_poll;
        std::mem::take(&mut self.expired)
    }

    /// Whether the poll deadline has passed.
    pub(super) fn is_overdue(&self, now: Instant) -> bool {
        now >= self.poll_until(now)
    }

    /// The current poll deadline.
    pub(super) fn poll_until(&self, now: Instant) -> Instant {
        if self.polling { now + self.max_poll } else { self.poll_until }
    }

    pub(super) fn push_change(&mut self, change: Change) {
        self.changes.push_back(change);
    }

    /// Records that the member is no longer `identity`, and has lost the partitions that it `owned`. The consumer may
    /// also hold others, whose revocation it has yet to apply.
    pub(super) fn lose(&mut self, owned: Vec<TopicPartition>, identity: GroupMetadata) {
        if !owned.is_empty() {
            self.changes.push_back(Change::Lost(owned));
        }
        if !self.is_settled() {
            self.losses += 1;
            self.former_identity.get_or_insert(identity);
        }
    }

    pub(super) fn former_identity(&self) -> Option<&GroupMetadata> {
        self.former_identity.as_ref()
    }

    /// The next change for the consumer to apply.
    pub(super) fn change(&self) -> Option<&Change> {
        self.changes.front()
    }

    /// Whether a change or an error is pending.
    pub(super) fn has_events(&self) -> bool {
        !self.changes.is_empty() || self.error.is_some()
    }

    pub(super) fn losses(&self) -> u64 {
        self.losses
    }

    /// Reports an error to the consumer without affecting membership.
    pub(super) fn report(&mut self, error: Error) {
        if !self.halted {
            self.error = Some(error);
        }
    }

    /// Reports a membership failure. No request is sent until the consumer has taken the error and a backoff has
    /// passed.
    pub(super) fn halt(&mut self, error: Error) {
        (self.error, self.halted) = (Some(error), true);
    }

    pub(super) fn is_halted(&self) -> bool {
        self.halted
    }

    /// Takes the pending error. If the member was halted, it resumes after a backoff.
    pub(super) fn take_error(&mut self, now: Instant) -> Option<Error> {
        if std::mem::take(&mut self.halted) {
            self.failed(now);
        }
        self.error.take()
    }

    /// Removes the change that the consumer has applied.
    pub(super) fn acknowledge(&mut self) {
        self.changes.pop_front();
        if self.is_settled() {
            self.former_identity = None;
        }
    }

    /// Whether the consumer has applied all changes.
    pub(super) fn is_settled(&self) -> bool {
        self.changes.is_empty()
    }

    /// Starts a backoff that grows with consecutive failures.
    pub(super) fn failed(&mut self, now: Instant) {
        self.failures = self.failures.saturating_add(1);
        self.not_before = Some(now + self.backoff.after(self.failures, &mut self.rng));
    }

    pub(super) fn succeeded(&mut self) {
        self.failures = 0;
        self.not_before = None;
    }

    /// The end of the current backoff, if any.
    pub(super) fn pause(&self, now: Instant) -> Option<Instant> {
        self.not_before.filter(|until| *until > now)
    }
}

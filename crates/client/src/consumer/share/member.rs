//! Membership of a share group. Partitions are shared, so an assignment applies at once, without revocation.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use milena_protocol::messages::ShareGroupHeartbeatRequest;
use milena_protocol::{ErrorCode, Uuid};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::ShareContext;
use crate::abort_on_drop::AbortOnDrop;
use crate::call::Target;
use crate::coordinators::CoordinatorKind;
use crate::error::{Error, check};

const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;

/// Partition indexes by topic id.
pub(super) type ShareAssignment = BTreeMap<Uuid, Vec<i32>>;

#[derive(Default)]
struct MemberState {
    epoch: i32,
    assignment: Arc<ShareAssignment>,
    /// Woken by every heartbeat, so that a waiting `recv` counts as activity.
    waker: Option<Waker>,
    /// The time of the first heartbeat after the application's last activity.
    idle_since: Option<Instant>,
    has_left: bool,
}

/// The consumer's handle to its heartbeat task.
pub(super) struct ShareMember {
    heartbeats: Heartbeats,
    task: Option<AbortOnDrop<()>>,
}

impl ShareMember {
    pub(super) fn new(context: Arc<ShareContext>) -> Self {
        Self { heartbeats: Heartbeats { context, topics: Arc::default(), state: Arc::default() }, task: None }
    }

    pub(super) fn subscribe(&mut self, topics: Arc<BTreeSet<String>>) {
        (self.heartbeats.topics, self.task) = (topics, None);
    }

    pub(super) fn assignment(&self) -> Arc<ShareAssignment> {
        Arc::clone(&self.heartbeats.state.lock().assignment)
    }

    pub(super) fn record_activity(&self) {
        self.heartbeats.state.lock().idle_since = None;
    }

    /// Starts the heartbeat task unless it is running, or returns the error that has ended it. Returns `true` if the
    /// member had left the group for lack of polls.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Result<bool, Error> {
        if self.heartbeats.topics.is_empty() {
            return Err(Error::NothingAssigned);
        }
        self.heartbeats.state.lock().waker = Some(cx.waker().clone());
        self.record_activity();
        loop {
            let task = self.task.get_or_insert_with(|| AbortOnDrop::spawn(self.heartbeats.clone().run()));
            let Poll::Ready(ended) = Pin::new(task).poll(cx) else {
                return Ok(std::mem::take(&mut self.heartbeats.state.lock().has_left));
            };
            self.task = None;
            ended?;
        }
    }

    pub(super) async fn leave(&mut self) {
        if self.task.take().is_some() || self.heartbeats.state.lock().epoch != JOIN_EPOCH {
            self.heartbeats.leave().await;
        }
    }
}

#[derive(Clone)]
struct Heartbeats {
    context: Arc<ShareContext>,
    topics: Arc<BTreeSet<String>>,
    state: Arc<Mutex<MemberState>>,
}

impl Heartbeats {
    /// Runs until an error is not retriable, or the application exceeds `max.poll.interval.ms`.
    async fn run(self) -> Result<(), Error> {
        let client = &self.context.client;
        let mut early_delay = Duration::ZERO;
        loop {
            let epoch = self.state.lock().epoch;
            let delay = match self.send(epoch).await {
                // New share partitions are assigned only after their initialization, which takes far less than an interval.
                Ok(interval) if self.state.lock().assignment.len() < self.topics.len() => {
                    early_delay = (early_delay * 2).max(client.retry_delay(1)).max(interval / 64).min(interval);
                    early_delay
                }
                Ok(interval) => interval,
                Err(error) => {
                    tracing::debug!(%error, "share group heartbeat failed");
                    let is_fenced = match error.code() {
                        Some(ErrorCode::UNKNOWN_MEMBER_ID | ErrorCode::FENCED_MEMBER_EPOCH) => true,
                        // The group was deleted after the membership had expired.
                        Some(ErrorCode::GROUP_ID_NOT_FOUND) => epoch != JOIN_EPOCH,
                        _ => false,
                    };
                    if is_fenced {
                        self.reset();
                    } else if !error.is_retriable() {
                        // The next `recv` starts another task at once.
                        sleep(client.retry_delay(1)).await;
                        return Err(error);
                    }
                    client.retry_delay(1)
                }
            };
            if self.wake_consumer() > self.context.config.max_poll_interval {
                tracing::warn!("leaving the share group, because max.poll.interval.ms has passed without a poll");
                // The brokers end the sessions with their connections, and release the records.
                self.context.connections.release(|_| true);
                self.state.lock().has_left = true;
                self.leave().await;
                return Ok(());
            }
            sleep(delay).await;
        }
    }

    /// Returns how long the application has been idle.
    fn wake_consumer(&self) -> Duration {
        let mut state = self.state.lock();
        if let Some(waker) = state.waker.take() {
            waker.wake();
        }
        state.idle_since.get_or_insert_with(Instant::now).elapsed()
    }

    fn reset(&self) {
        let mut state = self.state.lock();
        (state.epoch, state.assignment) = (JOIN_EPOCH, Arc::default());
    }

    async fn leave(&self) {
        self.reset();
        if let Err(error) = self.send(LEAVE_EPOCH).await {
            tracing::debug!(%error, "cannot leave the share group");
        }
    }

    /// Returns the heartbeat interval. The request always has the subscription, so the response always has the assignment,
    /// and a lost response needs no handling.
    async fn send(&self, epoch: i32) -> Result<Duration, Error> {
        let ShareContext { client, config, member_id, .. } = &*self.context;
        let request = ShareGroupHeartbeatRequest {
            group_id: config.group.as_str().into(),
            member_id: member_id.as_str().into(),
            member_epoch: epoch,
            rack_id: config.rack.as_deref().map(Into::into),
            subscribed_topic_names: (epoch != LEAVE_EPOCH)
                .then(|| self.topics.iter().map(|topic| topic.as_str().into()).collect()),
        };
        let read = client.call(Target::Coordinator(CoordinatorKind::Group, &config.group), &request).read(|response| {
            check(response.error_code, response.error_message.as_deref())?;
            let mut state = self.state.lock();
            state.epoch = response.member_epoch.max(JOIN_EPOCH);
            if let Some(assignment) = &response.assignment {
                let topics = assignment.topic_partitions.iter();
                state.assignment = Arc::new(
                    topics.map(|topic| (topic.topic_id, topic.partitions.to_vec())).collect::<BTreeMap<_, _>>(),
                );
            }
            Ok(Duration::from_millis(response.heartbeat_interval_ms.max(1).unsigned_abs().into()))
        });
        Box::pin(read).await
    }
}

//! The share session with one broker. Its requests are numbered, so only one is in flight. Each runs in a task, and
//! therefore completes even if the call that started it is cancelled.

mod requests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use milena_protocol::ErrorCode;
use tokio::time::{Instant, Sleep, sleep};

use super::ShareContext;
use super::acknowledgements::{Acknowledgements, OffsetRun};
use super::acquired::{Acquired, Origin};
use super::routes::TopicIdPartition;
use crate::abort_on_drop::AbortOnDrop;
use crate::call::Target;
use crate::connections::Node;
use crate::error::Error;
use crate::metadata::LeaderHint;
use crate::topic_partition::TopicPartition;
use requests::{SessionRequest, SessionResponse};

const OPEN_EPOCH: i32 = 0;
const CLOSE_EPOCH: i32 = -1;

/// The contents of responses that the application has not taken yet.
#[derive(Default)]
pub(super) struct Inbox {
    /// Holds at most one fetch per broker, because fetches start only while it is empty.
    pub(super) fetched: VecDeque<Result<Acquired, Error>>,
    /// The results of the acknowledgements since the last commit.
    pub(super) results: BTreeMap<TopicPartition, Result<(), Error>>,
    pub(super) lock_timeout: Option<Duration>,
}

impl Inbox {
    /// Keeps a partition's first error.
    pub(super) fn record_result(&mut self, partition: &TopicIdPartition, result: Result<(), Error>) {
        if let Err(error) = &result {
            tracing::debug!(partition = %partition.name, %error, "acknowledgement failed");
        }
        let recorded = self.results.entry(partition.name.clone()).or_insert(Ok(()));
        if recorded.is_ok() {
            *recorded = result;
        }
    }
}

pub(super) struct ShareSession {
    context: Arc<ShareContext>,
    broker: i32,
    /// The number of earlier sessions with this broker.
    pub(super) generation: u64,
    /// The epoch of the request in flight, or else of the next one.
    epoch: i32,
    /// The partitions of the last fetch.
    partitions: BTreeSet<TopicIdPartition>,
    queued: BTreeMap<TopicIdPartition, Acknowledgements>,
    /// The partitions with acknowledgements in flight.
    unconfirmed: Vec<TopicIdPartition>,
    in_flight: Option<AbortOnDrop<SessionResponse>>,
    /// Delays fetches, but not acknowledgements.
    backoff: Option<Pin<Box<Sleep>>>,
    failures: u32,
    /// When the current series of fetches with errors began.
    failing_since: Option<Instant>,
}

impl ShareSession {
    pub(super) fn new(context: Arc<ShareContext>, broker: i32) -> Self {
        Self {
            context,
            broker,
            generation: 0,
            epoch: OPEN_EPOCH,
            partitions: BTreeSet::new(),
            queued: BTreeMap::new(),
            unconfirmed: Vec::new(),
            in_flight: None,
            backoff: None,
            failures: 0,
            failing_since: None,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.epoch != OPEN_EPOCH || self.in_flight.is_some()
    }

    pub(super) fn has_acknowledgements(&self) -> bool {
        !self.queued.is_empty() || !self.unconfirmed.is_empty()
    }

    pub(super) fn queue(&mut self, partition: &TopicIdPartition, runs: &[OffsetRun]) {
        let queued = self.queued.entry(partition.clone()).or_default();
        runs.iter().for_each(|run| queued.set(*run));
    }

    /// Starts a fetch that carries the queued acknowledgements, unless it has to wait.
    pub(super) fn fetch(&mut self, partitions: BTreeSet<TopicIdPartition>, cx: &mut Context<'_>) {
        // A fetch with a renewal returns no records, and one that names a partition acquires records from it.
        let needs_flush =
            self.queued.iter().any(|(partition, queued)| queued.has_renewal() || !partitions.contains(partition));
        if self.in_flight.is_some() || self.backoff.is_some() || needs_flush {
            return;
        }
        let forgotten = self.partitions.difference(&partitions).cloned().collect();
        self.partitions = partitions;
        let fetch = self.next_request(cx).fetch(self.partitions.iter().cloned().collect(), forgotten);
        self.in_flight = Some(AbortOnDrop::spawn(fetch));
    }

    /// Sends the queued acknowledgements, unless a request is in flight.
    pub(super) fn flush(&mut self, cx: &mut Context<'_>) {
        if self.in_flight.is_none() && (!self.queued.is_empty() || self.epoch == CLOSE_EPOCH) {
            self.in_flight = Some(AbortOnDrop::spawn(self.next_request(cx).acknowledge()));
        }
    }

    /// Sends the session's last request, unless one is in flight. The broker then releases the member's records.
    pub(super) fn close(&mut self, cx: &mut Context<'_>) {
        if self.in_flight.is_none() && self.epoch != OPEN_EPOCH {
            self.epoch = CLOSE_EPOCH;
            self.flush(cx);
        }
    }

    fn next_request(&mut self, cx: &mut Context<'_>) -> SessionRequest {
        // The next poll registers the waker with the request's task.
        cx.waker().wake_by_ref();
        self.unconfirmed = self.queued.keys().cloned().collect();
        let acknowledgements = std::mem::take(&mut self.queued);
        SessionRequest { context: Arc::clone(&self.context), broker: self.broker, epoch: self.epoch, acknowledgements }
    }

    /// Handles the response to the request in flight, and the end of a backoff.
    pub(super) fn poll(&mut self, inbox: &mut Inbox, cx: &mut Context<'_>) {
        if let Some(Poll::Ready(response)) = self.in_flight.as_mut().map(|task| Pin::new(task).poll(cx)) {
            self.in_flight = None;
            match response {
                Ok(response) => self.complete(response, inbox),
                Err(error) => self.fail(error, inbox),
            }
        }
        self.backoff.take_if(|backoff| backoff.as_mut().poll(cx).is_ready());
    }

    fn complete(&mut self, mut response: SessionResponse, inbox: &mut Inbox) {
        self.epoch = if self.epoch == CLOSE_EPOCH { OPEN_EPOCH } else { self.epoch.checked_add(1).unwrap_or(1) };
        if let Ok(ms @ 1..) = u64::try_from(response.lock_timeout_ms) {
            inbox.lock_timeout = Some(Duration::from_millis(ms));
        }
        for partition in self.unconfirmed.drain(..) {
            let result = response.acknowledged.remove(&(partition.topic_id, partition.name.partition));
            inbox.record_result(&partition, result.unwrap_or_else(|| Err(ErrorCode::INVALID_RECORD_STATE.into())));
        }
        let client = &self.context.client;
        let is_fetch = !response.fetched.is_empty();
        let (mut has_records, mut has_errors, mut hints) = (false, false, Vec::new());
        for partition in &self.partitions {
            let name = &partition.name;
            let Some(fetched) = response.fetched.remove(&(partition.topic_id, name.partition)) else { continue };
            if let Err(error) = fetched.result {
                tracing::debug!(partition = %name, %error, "share fetch failed");
                has_errors = true;
                client.handle_error(Target::Leader(&name.topic, name.partition), &error);
                if let Some(topic) = client.known().topic(&name.topic) {
                    hints.extend(LeaderHint::new(topic, name.partition, fetched.leader, fetched.leader_epoch));
                }
                if !is_transient(&error, self.keeps_failing()) {
                    let cause = Box::new(error);
                    inbox.fetched.push_back(Err(Error::Partition { partition: name.clone(), offset: None, cause }));
                }
            } else if !fetched.acquired.is_empty() {
                has_records = true;
                let (consumer, partition) = (Arc::downgrade(&self.context), partition.clone());
                let origin = Origin { consumer, broker: self.broker, generation: self.generation, partition };
                inbox.fetched.push_back(Ok(Acquired::new(origin, fetched.received, fetched.batches, fetched.acquired)));
            }
        }
        if !hints.is_empty() {
            client.apply_leader_hints(&hints, &response.endpoints);
        }
        if is_fetch {
            self.failing_since = has_errors.then(|| self.failing_since.unwrap_or_else(Instant::now));
        }
        if has_errors && !has_records {
            self.back_off();
        } else {
            self.failures = 0;
        }
    }

    /// Abandons the session. Closing its connection makes the broker release the records.
    pub(super) fn fail(&mut self, error: Error, inbox: &mut Inbox) {
        tracing::debug!(broker = self.broker, %error, "the share session was lost");
        let client = &self.context.client;
        self.context.connections.release(|node| node == Node::Broker(self.broker));
        client.handle_error(Target::Broker(self.broker), &error);
        for partition in std::mem::take(&mut self.partitions) {
            client.handle_error(Target::Leader(&partition.name.topic, partition.name.partition), &error);
        }
        for partition in self.unconfirmed.drain(..).chain(std::mem::take(&mut self.queued).into_keys()) {
            inbox.record_result(&partition, Err(error.clone()));
        }
        inbox.fetched.retain(|fetched| !fetched.as_ref().is_ok_and(|acquired| acquired.origin.broker == self.broker));
        if !is_transient(&error, self.keeps_failing()) {
            inbox.fetched.push_back(Err(error.clone()));
        }
        self.in_flight = None;
        // Time without a connection does not count.
        self.failing_since = error.code().map(|_| self.failing_since.unwrap_or_else(Instant::now));
        self.generation += 1;
        self.epoch = OPEN_EPOCH;
        self.back_off();
    }

    fn keeps_failing(&self) -> bool {
        self.failing_since.is_some_and(|since| since.elapsed() >= self.context.client.config().request_timeout)
    }

    fn back_off(&mut self) {
        self.failures = self.failures.saturating_add(1);
        self.backoff = Some(Box::pin(sleep(self.context.client.retry_delay(self.failures))));
    }
}

/// Whether a fetch is retried without an error for the application.
fn is_transient(error: &Error, keeps_failing: bool) -> bool {
    match error.code() {
        Some(ErrorCode::CORRUPT_MESSAGE) => false,
        // Brokers return these while a share partition's state is unavailable or is being replaced.
        Some(ErrorCode::UNKNOWN_SERVER_ERROR | ErrorCode::FENCED_STATE_EPOCH) => !keeps_failing,
        _ => error.is_retriable_at_new_leader(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corruption_and_lasting_server_errors_reach_the_application() {
        let retried = |code: ErrorCode| [false, true].map(|keeps_failing| is_transient(&code.into(), keeps_failing));
        assert_eq!(retried(ErrorCode::CORRUPT_MESSAGE), [false, false]);
        assert_eq!(retried(ErrorCode::UNKNOWN_SERVER_ERROR), [true, false]);
        assert_eq!(retried(ErrorCode::NOT_LEADER_OR_FOLLOWER), [true, true]);
    }
}

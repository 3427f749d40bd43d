//! The consumer's API for committing and querying offsets.
//!
//! Commits run one at a time, in submission order. Their task exists only while commits are queued, and never outlives
//! the consumer.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use milena_protocol::ErrorCode;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, Sleep, sleep, sleep_until, timeout_at};
use tracing::Instrument;

use super::config::ConsumerConfig;
use super::group::Identity;
use super::partitions::Partitions;
use super::{Consumer, commit};
use crate::admin::{CommittedOffset, ListedOffset, OffsetSpec, Outcomes};
use crate::client::Client;
use crate::error::Error;
use crate::producer::GroupMetadata;
use crate::topic_partition::TopicPartition;

pub(super) type Offsets = Vec<(TopicPartition, CommittedOffset)>;

/// Maximum commit attempts while the member's generation or epoch is changing.
const MAX_IDENTITY_RETRIES: u32 = 10;
/// Errors that mean the member's generation or epoch has just changed or is about to.
const STALE_IDENTITY_ERRORS: [ErrorCode; 3] =
    [ErrorCode::STALE_MEMBER_EPOCH, ErrorCode::ILLEGAL_GENERATION, ErrorCode::REBALANCE_IN_PROGRESS];

/// A future for the result of a commit. Dropping it does not cancel the commit.
#[derive(Debug)]
pub struct Commit(oneshot::Receiver<Result<(), Error>>);

impl Future for Commit {
    type Output = Result<(), Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map(|ended| ended.unwrap_or(Err(Error::Closed)))
    }
}

/// The group and member that offsets are committed for.
#[derive(Debug, Clone)]
pub(super) struct CommitIdentity {
    group: Arc<str>,
    member: Option<Identity>,
}

impl CommitIdentity {
    fn metadata(&self) -> GroupMetadata {
        self.member.as_ref().map_or_else(|| GroupMetadata::of(&*self.group), Identity::metadata)
    }

    fn losses(&self) -> u64 {
        self.member.as_ref().map_or(0, Identity::losses)
    }

    /// Call it after [`metadata`](Self::metadata), because the member's task may lose the partitions in between.
    fn former(&self) -> Option<GroupMetadata> {
        self.member.as_ref()?.former()
    }
}

/// A queued commit.
struct CommitJob {
    name: CommitIdentity,
    /// The member's identity and loss count at submission. Its partitions may have moved by the time the commit runs.
    group: GroupMetadata,
    losses: u64,
    /// Whether the member had lost partitions that the consumer still held.
    is_stale: bool,
    offsets: Offsets,
    ended: oneshot::Sender<Result<(), Error>>,
}

#[derive(Default)]
struct CommitQueue {
    waiting: VecDeque<CommitJob>,
    /// Whether a task is draining the queue.
    is_running: bool,
}

/// The commits of a consumer with a group.
pub(super) struct GroupOffsets {
    client: Client,
    group: Arc<str>,
    /// The member's identity, while the consumer is in a group.
    pub(super) member: Option<Identity>,
    jobs: Arc<Mutex<CommitQueue>>,
    task: Mutex<Option<JoinHandle<()>>>,
    auto: Option<AutoCommit>,
}

/// Auto-commit state.
struct AutoCommit {
    interval: Duration,
    due: Pin<Box<Sleep>>,
    /// The offsets last auto-committed, and the commit in flight.
    committed: FxHashMap<TopicPartition, i64>,
    under_way: Option<Commit>,
}

impl Drop for GroupOffsets {
    fn drop(&mut self) {
        if let Some(task) = self.task.lock().take() {
            task.abort();
        }
    }
}

impl GroupOffsets {
    pub(super) fn new(client: Client, group: &str, config: &ConsumerConfig) -> Self {
        let interval = config.auto_commit_interval;
        let auto = config.auto_commit.then(|| AutoCommit {
            interval,
            due: Box::pin(sleep_until(Instant::now() + interval)),
            committed: FxHashMap::default(),
            under_way: None,
        });
        let (jobs, task) = (Arc::default(), Mutex::default());
        Self { client, group: group.into(), member: None, jobs, task, auto }
    }

    pub(super) fn name(&self) -> CommitIdentity {
        CommitIdentity { group: Arc::clone(&self.group), member: self.member.clone() }
    }

    /// Queues a commit behind all earlier ones.
    pub(super) fn begin(&self, offsets: Offsets) -> Commit {
        self.enqueue_as(self.name(), offsets)
    }

    /// Queues a commit on behalf of `name`.
    pub(super) fn enqueue_as(&self, name: CommitIdentity, offsets: Offsets) -> Commit {
        let (ended, commit) = oneshot::channel();
        let (losses, group) = (name.losses(), name.metadata());
        let is_stale = name.former().is_some();
        let mut jobs = self.jobs.lock();
        jobs.waiting.push_back(CommitJob { name, group, losses, is_stale, offsets, ended });
        if !jobs.is_running {
            jobs.is_running = true;
            let span = tracing::debug_span!("commit", group = &*self.group);
            let work = run_jobs(self.client.clone(), Arc::clone(&self.jobs)).instrument(span);
            *self.task.lock() = Some(tokio::spawn(work));
        }
        Commit(commit)
    }

    /// Commits, retrying retriable errors until the timeout.
    async fn commit(&self, offsets: &Offsets, within: Duration) -> Result<(), Error> {
        self.client.with_retries("a commit", within, || self.begin(offsets.clone())).await
    }

    /// Starts an auto-commit if one is due.
    pub(super) fn poll(&mut self, partitions: &Partitions, cx: &mut Context<'_>) {
        let Some(mut auto) = self.auto.take() else { return };
        if let Some(commit) = &mut auto.under_way
            && let Poll::Ready(ended) = Pin::new(commit).poll(cx)
        {
            auto.under_way = None;
            if let Err(error) = ended {
                tracing::warn!(group = &*self.group, %error, "offsets were not committed");
                auto.committed.clear();
            }
        }
        while auto.due.as_mut().poll(cx).is_ready() {
            auto.due.as_mut().reset(Instant::now() + auto.interval);
            if auto.under_way.is_some() {
                continue;
            }
            let mut offsets = received(partitions);
            offsets.retain(|(partition, offset)| auto.committed.get(partition) != Some(&offset.offset));
            if !offsets.is_empty() {
                let known = offsets.iter().map(|(partition, offset)| (partition.clone(), offset.offset));
                auto.committed.extend(known);
                auto.under_way = Some(self.begin(offsets));
            }
        }
        self.auto = Some(auto);
    }

    /// Commits the positions if auto-commit is on, and waits for all queued commits.
    pub(super) async fn close(&self, partitions: &Partitions, deadline: Instant) -> Result<(), Error> {
        let offsets = if self.auto.is_some() { received(partitions) } else { Vec::new() };
        let within = deadline.saturating_duration_since(Instant::now());
        let late = || Error::timeout("the last commit", within, None);
        timeout_at(deadline, self.commit(&offsets, within)).await.unwrap_or_else(|_| Err(late()))
    }
}

/// Runs commits until the queue is empty.
async fn run_jobs(client: Client, jobs: Arc<Mutex<CommitQueue>>) {
    loop {
        let next = {
            let mut jobs = jobs.lock();
            let next = jobs.waiting.pop_front();
            jobs.is_running = next.is_some();
            next
        };
        let Some(job) = next else { return };
        let committed = job.run(&client).await;
        tracing::debug!(partitions = job.offsets.len(), ok = committed.is_ok(), "committed");
        // The caller may have dropped the receiver.
        let _ = job.ended.send(committed);
    }
}

impl CommitJob {
    /// Runs the commit, and reports error codes to the member. If the group is only rebalancing and the member has lost
    /// no partitions, retries with the current generation or epoch. Any revocation in the meantime waits for this
    /// commit.
    async fn run(&self, client: &Client) -> Result<(), Error> {
        let mut group = self.group.clone();
        for tries in 1.. {
            // The group would accept this commit from a member that has rejoined, or if it is empty from a non-member.
            let is_fenced = self.is_stale || (self.name.member.is_some() && group.generation < 0);
            if is_fenced && !self.offsets.is_empty() {
                return Err(ErrorCode::UNKNOWN_MEMBER_ID.into());
            }
            let committed = commit::commit(client, &group, &self.offsets).await;
            let code = committed.as_ref().err().and_then(Error::code);
            let (Some(member), Some(code)) = (&self.name.member, code) else { return committed };
            member.on_commit_error(code, &group);
            if !STALE_IDENTITY_ERRORS.contains(&code) || tries >= MAX_IDENTITY_RETRIES {
                return committed;
            }
            sleep(client.retry_delay(tries)).await;
            group = self.name.metadata();
            if self.name.losses() != self.losses {
                return committed;
            }
        }
        unreachable!("the loop only exits by returning")
    }
}

/// The positions of all assigned partitions that have one.
fn received(partitions: &Partitions) -> Offsets {
    let positioned = partitions.assigned().filter(|(_, partition)| partition.position.offset >= 0);
    let offset = |(_, partition): (_, &super::partitions::Partition)| {
        let (offset, leader_epoch) = (partition.position.offset, partition.position.leader_epoch);
        (partition.name.clone(), CommittedOffset { offset, leader_epoch, metadata: String::new() })
    };
    positioned.map(offset).collect()
}

impl Consumer {
    fn group(&self) -> Result<&GroupOffsets, Error> {
        let none = || Error::config("group.id", "is required for committed offsets");
        self.group.as_ref().ok_or_else(none)
    }

    /// The group id and member identity, for [`Transaction::send_offsets`](crate::Transaction::send_offsets). If the
    /// group has removed the member since the last poll, this is its former identity, so that the coordinator rejects
    /// the [positions](Self::positions) of partitions that another member may have read since.
    ///
    /// # Errors
    /// [`Error::Config`] without a `group.id`.
    pub fn group_metadata(&self) -> Result<GroupMetadata, Error> {
        let name = self.group()?.name();
        let current = name.metadata();
        Ok(name.former().unwrap_or(current))
    }

    /// The position of each partition that has one. [`commit_sync`](Self::commit_sync) commits these offsets.
    pub fn positions(&self) -> Vec<(TopicPartition, CommittedOffset)> {
        received(&self.fetcher.partitions)
    }

    /// Commits the current positions and waits for the result. Retriable errors are retried for up to
    /// `default.api.timeout.ms`.
    ///
    /// # Errors
    /// When the coordinator does not respond or rejects the commit.
    pub async fn commit_sync(&mut self) -> Result<(), Error> {
        let offsets = self.positions();
        self.commit_offsets(&offsets).await
    }

    /// Commits these offsets like [`commit_sync`](Self::commit_sync). Each is the offset of the next record to read.
    ///
    /// # Errors
    /// As [`commit_sync`](Self::commit_sync).
    pub async fn commit_offsets(&mut self, offsets: &[(TopicPartition, CommittedOffset)]) -> Result<(), Error> {
        self.group()?.commit(&offsets.to_vec(), self.client.config().api_timeout).await
    }

    /// Starts committing the current positions, and returns a future for the result. A failed commit is not retried,
    /// because a later commit supersedes it.
    ///
    /// # Errors
    /// [`Error::Config`] without a `group.id`.
    pub fn commit_async(&mut self) -> Result<Commit, Error> {
        Ok(self.group()?.begin(self.positions()))
    }

    /// Returns the group's committed offset for each partition, or `None` if it has none.
    ///
    /// # Errors
    /// When the coordinator does not respond or rejects the request.
    pub async fn committed(
        &mut self,
        partitions: &[TopicPartition],
    ) -> Result<Vec<(TopicPartition, Option<CommittedOffset>)>, Error> {
        let group = self.group()?;
        let (client, metadata) = (&self.client, &GroupMetadata::of(&*group.group));
        let send_request = || async move {
            let outcomes = commit::fetch(client, metadata, partitions).await?;
            outcomes.into_iter().map(|(partition, outcome)| Ok((partition, outcome?))).collect()
        };
        client.with_retries("OffsetFetch", client.config().api_timeout, send_request).await
    }

    /// The first offset of each partition.
    pub async fn beginning_offsets(&mut self, partitions: &[TopicPartition]) -> Outcomes<TopicPartition, i64> {
        self.offsets_at(partitions, OffsetSpec::Earliest).await
    }

    /// The end offset of each partition, under this consumer's isolation level.
    pub async fn end_offsets(&mut self, partitions: &[TopicPartition]) -> Outcomes<TopicPartition, i64> {
        self.offsets_at(partitions, OffsetSpec::Latest).await
    }

    /// Finds the first record in each partition with the given timestamp (Unix ms) or a later one.
    pub async fn offsets_for_times(
        &mut self,
        times: &[(TopicPartition, i64)],
    ) -> Outcomes<TopicPartition, ListedOffset> {
        let specs = times.iter().map(|(partition, time)| (partition.clone(), OffsetSpec::Timestamp(*time)));
        self.list(specs.collect()).await
    }

    async fn offsets_at(&mut self, partitions: &[TopicPartition], spec: OffsetSpec) -> Outcomes<TopicPartition, i64> {
        let listed = self.list(partitions.iter().map(|partition| (partition.clone(), spec)).collect()).await;
        let offset = |listed: ListedOffset| listed.offset.unwrap_or(0);
        listed.into_iter().map(|(partition, listed)| (partition, listed.map(offset))).collect()
    }

    async fn list(&mut self, specs: Vec<(TopicPartition, OffsetSpec)>) -> Outcomes<TopicPartition, ListedOffset> {
        self.client.admin().list_offsets_with_isolation(specs, self.config.isolation.code()).await
    }
}

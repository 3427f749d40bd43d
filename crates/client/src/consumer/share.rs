//! The [`ShareConsumer`], a member of a share group (KIP-932).
//!
//! `member` heartbeats in a background task, `routes` maps the assignment to leaders, and `session` keeps one request in
//! flight per broker. `acquired` decodes the fetched records, and `acknowledgements` encodes their outcomes. A fetch locks
//! records, so one starts only while the caller waits and nothing is buffered.

mod acknowledgements;
mod acquired;
mod config;
mod member;
mod routes;
mod session;

pub use acknowledgements::AcknowledgeType;
pub use acquired::ShareRecords;
pub use config::{AcknowledgementMode, AcquireMode, ShareConsumerBuilder};

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use milena_protocol::{ErrorCode, Uuid};
use tokio::time::{Instant, timeout, timeout_at};

use super::range::Decoder;
use crate::admin::Outcomes;
use crate::client::Client;
use crate::connections::Connections;
use crate::error::Error;
use crate::metrics::ConsumerMetrics;
use crate::topic_partition::TopicPartition;
use acknowledgements::OffsetRun;
use acquired::Origin;
use config::ShareConfig;
use member::ShareMember;
use routes::Routes;
use session::{Inbox, ShareSession};

/// The state that a consumer shares with its tasks.
struct ShareContext {
    client: Client,
    config: ShareConfig,
    member_id: String,
    /// Dedicated, because a broker ties a share session to its connection.
    connections: Connections,
    metrics: ConsumerMetrics,
}

/// Reads topics as a queue. The members of a share group get different records of the same partitions. A record is locked
/// for one member until it is acknowledged, and is delivered again if the lock expires or the member disconnects.
///
/// ```no_run
/// use milena_client::{AcknowledgeType, AcknowledgementMode};
///
/// # async fn example(client: milena_client::Client) -> Result<(), milena_client::Error> {
/// let builder = client.share_consumer().group_id("workers");
/// let mut consumer = builder.acknowledgement_mode(AcknowledgementMode::Explicit).build()?;
/// consumer.subscribe(["jobs"])?;
/// let records = consumer.recv().await?;
/// for record in &records {
///     let outcome = if record.value.is_some() { AcknowledgeType::Accept } else { AcknowledgeType::Reject };
///     consumer.acknowledge(&records, record.offset, outcome)?;
/// }
/// for (partition, result) in consumer.commit().await {
///     println!("{partition}: {result:?}");
/// }
/// consumer.close(std::time::Duration::from_secs(5)).await
/// # }
/// ```
///
/// [`recv`](Self::recv), [`poll`](Self::poll) and [`commit`](Self::commit) are cancel safe: the next call returns their
/// records or results. Dropping the consumer discards its unsent acknowledgements.
pub struct ShareConsumer {
    context: Arc<ShareContext>,
    member: ShareMember,
    routes: Routes,
    /// By broker id.
    sessions: BTreeMap<i32, ShareSession>,
    inbox: Inbox,
    decoder: Decoder,
    /// In implicit mode, the acceptance of the records that were returned last.
    implicit: Option<(Origin, Vec<OffsetRun>)>,
}

impl std::fmt::Debug for ShareConsumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ShareConsumer").field("member_id", &self.member_id()).finish_non_exhaustive()
    }
}

impl ShareConsumer {
    fn new(client: Client, config: ShareConfig) -> Self {
        let mut rng = client.environment().fork_rng();
        let decoder = Decoder::new(config.check_crcs, config.max_records, config.decompressed_bytes);
        let context = Arc::new(ShareContext {
            member_id: Uuid::random(|bytes| rng.fill(bytes)).to_string(),
            connections: client.dedicated_connections(),
            metrics: ConsumerMetrics::new(&client.config().client_id),
            client,
            config,
        });
        Self {
            member: ShareMember::new(Arc::clone(&context)),
            routes: Routes::new(&context, Arc::default()),
            sessions: BTreeMap::new(),
            inbox: Inbox::default(),
            implicit: None,
            decoder,
            context,
        }
    }

    /// Replaces the subscription, from the next [`recv`](Self::recv) on. Records that were already acquired are still
    /// returned.
    ///
    /// # Errors
    /// [`Error::Config`] without topics, or for an empty name.
    pub fn subscribe(&mut self, topics: impl IntoIterator<Item = impl Into<String>>) -> Result<(), Error> {
        let topics = topics.into_iter().map(Into::into).collect::<BTreeSet<_>>();
        if topics.is_empty() || topics.iter().any(|topic| topic.trim().is_empty()) {
            return Err(Error::config("topics", "needs at least one name, and no empty one"));
        }
        let topics = Arc::new(topics);
        self.routes = Routes::new(&self.context, Arc::clone(&topics));
        self.member.subscribe(topics);
        Ok(())
    }

    /// The consumer's id in its group, which never changes.
    pub fn member_id(&self) -> &str {
        &self.context.member_id
    }

    /// The partitions that the consumer fetches from. Other members can have the same ones.
    pub fn assignment(&self) -> Vec<TopicPartition> {
        self.routes.names(&self.member.assignment())
    }

    /// How long a broker locks a record after a fetch or a renewal; `None` until a broker has reported it.
    pub fn lock_timeout(&self) -> Option<Duration> {
        self.inbox.lock_timeout
    }

    /// Sends the queued acknowledgements, and waits for the next records of any partition. In implicit mode, this accepts
    /// the records of the previous call.
    ///
    /// # Errors
    /// [`Error::NothingAssigned`] without a subscription, [`Error::Partition`] if a partition cannot be read, or an error
    /// of the group that is not retriable. The next call continues. A batch that cannot be decoded is released.
    pub async fn recv(&mut self) -> Result<ShareRecords, Error> {
        self.accept_implicitly();
        poll_fn(|cx| self.poll_recv(cx)).await
    }

    /// Like [`recv`](Self::recv), with a timeout. Returns `None` if no records arrive in time.
    ///
    /// # Errors
    /// As [`recv`](Self::recv).
    pub async fn poll(&mut self, max_wait: Duration) -> Result<Option<ShareRecords>, Error> {
        timeout(max_wait, self.recv()).await.ok().transpose()
    }

    fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Result<ShareRecords, Error>> {
        self.context.client.check_open()?;
        let has_left = self.member.poll(cx)?;
        self.poll_sessions(cx);
        if has_left {
            for session in self.sessions.values_mut() {
                session.fail(ErrorCode::SHARE_SESSION_NOT_FOUND.into(), &mut self.inbox);
            }
            // Registers the waker with the backoffs.
            self.poll_sessions(cx);
        }
        let next = self.next_records();
        if next.is_none() {
            for (broker, partitions) in self.routes.poll(&self.member.assignment(), cx)? {
                let new = || ShareSession::new(Arc::clone(&self.context), broker);
                self.sessions.entry(broker).or_insert_with(new).fetch(partitions, cx);
            }
        }
        self.sessions.values_mut().for_each(|session| session.flush(cx));
        next.map_or(Poll::Pending, Poll::Ready)
    }

    fn poll_sessions(&mut self, cx: &mut Context<'_>) {
        for session in self.sessions.values_mut() {
            session.poll(&mut self.inbox, cx);
        }
    }

    fn next_records(&mut self) -> Option<Result<ShareRecords, Error>> {
        loop {
            let mut acquired = match self.inbox.fetched.pop_front()? {
                Ok(acquired) => acquired,
                Err(error) => return Some(Err(error)),
            };
            if let Some(lock_timeout) = self.inbox.lock_timeout {
                acquired.discard_expired(lock_timeout);
            }
            let mut skipped = Vec::new();
            let next = acquired.next(&mut self.decoder, &mut skipped);
            if !skipped.is_empty() {
                self.queue(&acquired.origin, &skipped);
            }
            let Some(next) = next else { continue };
            self.inbox.fetched.push_front(Ok(acquired));
            if let Ok(records) = &next {
                self.context.metrics.records_consumed_total.increment(records.len() as u64);
                if self.context.config.acknowledgement_mode == AcknowledgementMode::Implicit {
                    self.implicit = Some((records.origin.clone(), records.runs(AcknowledgeType::Accept)));
                }
            }
            return Some(next);
        }
    }

    /// Queues the outcome of the record at `offset`, in place of one that is still queued. The next
    /// [`recv`](Self::recv), [`commit`](Self::commit) or [`close`](Self::close) sends it.
    ///
    /// # Errors
    /// [`Error::Config`] in implicit mode, or if `records` has no such offset or comes from another consumer.
    pub fn acknowledge(&mut self, records: &ShareRecords, offset: i64, kind: AcknowledgeType) -> Result<(), Error> {
        if records.delivery_count(offset).is_none() {
            return Err(Error::config("offset", format!("{offset} is not one of these records")));
        }
        self.queue_explicit(&records.origin, &[OffsetRun { first: offset, last: offset, kind: Some(kind) }])
    }

    /// Like [`acknowledge`](Self::acknowledge), for each of the records.
    ///
    /// # Errors
    /// As [`acknowledge`](Self::acknowledge).
    pub fn acknowledge_all(&mut self, records: &ShareRecords, kind: AcknowledgeType) -> Result<(), Error> {
        self.queue_explicit(&records.origin, &records.runs(kind))
    }

    fn queue_explicit(&mut self, origin: &Origin, runs: &[OffsetRun]) -> Result<(), Error> {
        if self.context.config.acknowledgement_mode != AcknowledgementMode::Explicit {
            return Err(Error::config("share.acknowledgement.mode", "must be explicit to acknowledge records"));
        }
        if !std::ptr::eq(origin.consumer.as_ptr(), Arc::as_ptr(&self.context)) {
            return Err(Error::config("records", "were acquired by another consumer"));
        }
        self.queue(origin, runs);
        Ok(())
    }

    fn accept_implicitly(&mut self) {
        if let Some((origin, runs)) = self.implicit.take() {
            self.queue(&origin, &runs);
        }
    }

    /// Only the session that acquired a record can acknowledge it.
    fn queue(&mut self, origin: &Origin, runs: &[OffsetRun]) {
        match self.sessions.get_mut(&origin.broker).filter(|session| session.generation == origin.generation) {
            Some(session) => session.queue(&origin.partition, runs),
            None => self.inbox.record_result(&origin.partition, Err(ErrorCode::SHARE_SESSION_NOT_FOUND.into())),
        }
    }

    /// Sends the queued acknowledgements and waits for the responses. In implicit mode, this accepts the records that
    /// were returned last.
    ///
    /// Returns a result for each partition with acknowledgements since the last commit, including those that
    /// [`recv`](Self::recv) has sent. `Ok` means that the leader has confirmed them all. After an error, such as an expired
    /// lock, a lost connection or a new leader, the records may be delivered again.
    #[must_use = "an acknowledgement can fail"]
    pub async fn commit(&mut self) -> Outcomes<TopicPartition, ()> {
        self.accept_implicitly();
        self.member.record_activity();
        self.drive_sessions(ShareSession::flush, ShareSession::has_acknowledgements).await;
        std::mem::take(&mut self.inbox.results).into_iter().collect()
    }

    /// Handles responses and calls `send` on every session, until none `is_unfinished`.
    async fn drive_sessions(
        &mut self,
        send: fn(&mut ShareSession, &mut Context<'_>),
        is_unfinished: fn(&ShareSession) -> bool,
    ) {
        poll_fn(|cx| {
            self.poll_sessions(cx);
            self.sessions.values_mut().for_each(|session| send(session, cx));
            if self.sessions.values().any(is_unfinished) { Poll::Pending } else { Poll::Ready(()) }
        })
        .await;
    }

    /// Sends the queued acknowledgements, releases all other records and leaves the group, all within `grace_period`. In
    /// implicit mode, call [`commit`](Self::commit) first to accept the records that were returned last.
    ///
    /// # Errors
    /// When an acknowledgement since the last commit has failed, or is not confirmed in time.
    pub async fn close(mut self, grace_period: Duration) -> Result<(), Error> {
        let until = Instant::now() + grace_period;
        // After a timeout, closing the connections ends the sessions, and the membership expires.
        let _ = timeout_at(until, self.drive_sessions(ShareSession::close, ShareSession::is_open)).await;
        let _ = timeout_at(until, self.member.leave()).await;
        let unconfirmed = self.sessions.values().any(ShareSession::has_acknowledgements);
        self.sessions.clear();
        self.context.connections.close(until.saturating_duration_since(Instant::now())).await;
        if unconfirmed {
            return Err(Error::timeout("acknowledging records", grace_period, None));
        }
        self.inbox.results.into_iter().try_for_each(|(partition, result)| {
            result.map_err(|cause| Error::Partition { partition, offset: None, cause: Box::new(cause) })
        })
    }
}

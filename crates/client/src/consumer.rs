//! The [`Consumer`], which reads records.
//!
//! The caller drives the consumer by polling for records. A background task runs only for group membership (`group`,
//! whose changes `subscription` applies) and while commits are queued. `fetcher` keeps one fetch in flight per broker
//! and decodes the responses, `session` tracks fetch sessions (KIP-227), `range` parses record batches, `lookup`
//! resolves start offsets, and `commit` commits and fetches group offsets. Between polls, the connection tasks receive
//! the outstanding responses. Records are never copied individually: they borrow from the response or from the
//! decompressed buffer.

mod commit;
mod config;
mod fetcher;
mod group;
mod link;
mod lookup;
mod offsets;
mod partitions;
mod range;
mod records;
mod session;
mod settle;
mod share;
mod subscription;
#[cfg(test)]
mod tests;

pub use config::{ConsumerBuilder, IsolationLevel, OffsetReset};
pub use group::{Assignor, GroupProtocol};
pub use offsets::Commit;
pub use records::{ConsumerRecord, ConsumerRecordIter, ConsumerRecords};
pub use share::{AcknowledgeType, AcknowledgementMode, AcquireMode, ShareConsumer, ShareConsumerBuilder, ShareRecords};
pub use subscription::RebalanceListener;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::time::{Instant, timeout};

use crate::client::Client;
use crate::error::Error;
use crate::topic_partition::TopicPartition;
use config::ConsumerConfig;
use fetcher::Fetcher;
use offsets::GroupOffsets;
use partitions::{NO_POSITION, Position, Reset, Slot, State};
use subscription::Subscribed;

/// The target of [`Consumer::seek`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SeekTo {
    /// At this offset.
    Offset(i64),
    /// At the first record.
    Beginning,
    /// After the last record.
    End,
    /// At the group's committed offset. Without one, `auto.offset.reset` applies.
    Committed,
    /// At the first record with this timestamp (Unix ms) or a later one, or after the last record if there is none.
    Time(i64),
}

/// Reads records from partitions that are [assigned](Self::assign) manually, or by its group after it has
/// [subscribed](Self::subscribe).
///
/// ```no_run
/// use milena_client::{Client, OffsetReset, TopicPartition};
///
/// # async fn example() -> Result<(), milena_client::Error> {
/// let client = Client::builder().bootstrap_servers("localhost:9092").build()?;
/// let mut consumer = client.consumer().group_id("billing").offset_reset(OffsetReset::Earliest).build()?;
/// consumer.assign([TopicPartition::new("orders", 0), TopicPartition::new("orders", 1)]);
/// loop {
///     let records = consumer.recv().await?;
///     for record in &records {
///         println!("{} at {}: {:?}", records.topic_partition(), record.offset, record.value);
///     }
///     consumer.commit_sync().await?;
///     # break;
/// }
/// consumer.close(std::time::Duration::from_secs(5)).await
/// # }
/// ```
///
/// With a `group.id`, the consumer starts at the group's committed offsets. Unless `enable.auto.commit` is off, every
/// `auto.commit.interval.ms` it commits the records returned before the latest call to [`recv`](Self::recv) or
/// [`poll`](Self::poll). Dropping a consumer frees its resources. [`close`](Self::close) also commits and notifies the
/// brokers.
///
/// Every future of a consumer is cancel safe: records that were already fetched are returned by the next call.
pub struct Consumer {
    client: Client,
    config: Arc<ConsumerConfig>,
    fetcher: Fetcher,
    group: Option<GroupOffsets>,
    subscribed: Option<Subscribed>,
    listener: Option<Box<dyn RebalanceListener>>,
}

impl std::fmt::Debug for Consumer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Consumer").field("assignment", &self.assignment()).finish_non_exhaustive()
    }
}

impl Consumer {
    fn new(client: Client, config: ConsumerConfig) -> Self {
        let config = Arc::new(config);
        let fetcher = Fetcher::new(client.clone(), Arc::clone(&config));
        let group = config.group.as_ref().map(|group| GroupOffsets::new(client.clone(), group, &config));
        Self { client, config, fetcher, group, subscribed: None, listener: None }
    }

    /// Replaces the assignment. Partitions that stay assigned keep their positions. This ends any subscription without
    /// notifying the group; use [`unsubscribe`](Self::unsubscribe) to leave cleanly.
    pub fn assign(&mut self, partitions: impl IntoIterator<Item = TopicPartition>) {
        self.forget_subscription();
        let partitions: rustc_hash::FxHashSet<TopicPartition> = partitions.into_iter().collect();
        let assigned = self.fetcher.partitions.assigned();
        let gone: Vec<Slot> =
            assigned.filter(|(_, partition)| !partitions.contains(&partition.name)).map(|(slot, _)| slot).collect();
        for slot in gone {
            self.fetcher.partitions.remove(slot);
        }
        for partition in partitions {
            self.fetcher.partitions.add(partition);
        }
    }

    /// How many offsets of each partition were deleted before this consumer could read them, since the last call. Without
    /// `auto.offset.reset`, it has gone on at the oldest record that is left.
    pub fn take_missed(&mut self) -> Vec<(TopicPartition, i64)> {
        std::mem::take(&mut self.fetcher.missed).into_iter().collect()
    }

    /// The partitions that are assigned.
    pub fn assignment(&self) -> Vec<TopicPartition> {
        self.fetcher.partitions.assigned().map(|(_, partition)| partition.name.clone()).collect()
    }

    /// Moves a partition's position, and discards its buffered records.
    ///
    /// # Errors
    /// When the partition is not assigned, or the offset is negative.
    pub fn seek(&mut self, partition: &TopicPartition, to: SeekTo) -> Result<(), Error> {
        let slot = self.slot(partition)?;
        let (state, position) = match to {
            SeekTo::Offset(offset) if offset < 0 => {
                return Err(Error::config("offset", format!("{offset} is not a valid offset")));
            }
            SeekTo::Offset(offset) => (State::Ready, Position { offset, leader_epoch: None }),
            SeekTo::Committed => (State::New, NO_POSITION),
            SeekTo::Beginning => (State::Reset(Reset::Earliest), NO_POSITION),
            SeekTo::End => (State::Reset(Reset::Latest), NO_POSITION),
            SeekTo::Time(time) => (State::Reset(Reset::Time(time.max(0))), NO_POSITION),
        };
        self.fetcher.partitions.seek(slot, state, position);
        Ok(())
    }

    /// Stops returning records from these partitions until they are resumed.
    ///
    /// # Errors
    /// When one of them is not assigned; the others are paused.
    pub fn pause<'p>(&mut self, partitions: impl IntoIterator<Item = &'p TopicPartition>) -> Result<(), Error> {
        self.each(partitions, |fetcher, slot| fetcher.partitions.change(slot).paused = true)
    }

    /// Resumes paused partitions.
    ///
    /// # Errors
    /// When one of them is not assigned; the others are resumed.
    pub fn resume<'p>(&mut self, partitions: impl IntoIterator<Item = &'p TopicPartition>) -> Result<(), Error> {
        self.each(partitions, Fetcher::resume)
    }

    /// The partitions that are paused.
    pub fn paused(&self) -> Vec<TopicPartition> {
        let assigned = self.fetcher.partitions.assigned();
        assigned.filter(|(_, partition)| partition.paused).map(|(_, partition)| partition.name.clone()).collect()
    }

    /// Waits for the next records from any partition. Records returned by earlier calls count as processed, so
    /// auto-commit may commit them.
    ///
    /// # Errors
    /// [`Error::Partition`] if a partition cannot be read. The next call continues with the other partitions and
    /// retries this one, which may fail again. A subscribed consumer also returns membership errors and topic
    /// authorization errors, and retries on the next call.
    pub async fn recv(&mut self) -> Result<ConsumerRecords, Error> {
        let _polling = self.polling();
        poll_fn(|cx| self.poll_recv(cx)).await
    }

    /// Like [`recv`](Self::recv), with a timeout. Returns `None` if no records arrive in time.
    ///
    /// # Errors
    /// As [`recv`](Self::recv).
    pub async fn poll(&mut self, max_wait: Duration) -> Result<Option<ConsumerRecords>, Error> {
        timeout(max_wait, self.recv()).await.ok().transpose()
    }

    fn poll_recv(&mut self, cx: &mut Context<'_>) -> Poll<Result<ConsumerRecords, Error>> {
        self.client.check_open()?;
        ready!(self.poll_group(cx))?;
        if self.fetcher.partitions.is_empty() && !self.is_subscribed() {
            return Poll::Ready(Err(Error::NothingAssigned));
        }
        if let Some(group) = &mut self.group {
            group.poll(&self.fetcher.partitions, cx);
        }
        self.fetcher.poll_records(cx)
    }

    /// Returns the offset of the next record to be returned from a partition, and looks it up if necessary.
    ///
    /// # Errors
    /// When the partition is not assigned, or the lookup fails or takes longer than `default.api.timeout.ms`.
    pub async fn position(&mut self, partition: &TopicPartition) -> Result<i64, Error> {
        let slot = self.slot(partition)?;
        let within = self.client.config().api_timeout;
        let position = timeout(within, poll_fn(|cx| self.fetcher.poll_position(slot, cx))).await;
        let late = |_| Error::timeout(format!("looking up the position of {partition}"), within, None);
        Ok(position.map_err(late)??.offset)
    }

    /// The distance from the position to the high watermark in the last fetch response, or `None` before the first
    /// response. With `read_committed`, the last stable offset is used instead.
    pub fn lag(&self, partition: &TopicPartition) -> Option<i64> {
        self.fetcher.lag(self.fetcher.partitions.slot(partition)?)
    }

    fn slot(&self, partition: &TopicPartition) -> Result<Slot, Error> {
        let unknown =
            || Error::Partition { partition: partition.clone(), offset: None, cause: Box::new(Error::NothingAssigned) };
        self.fetcher.partitions.slot(partition).ok_or_else(unknown)
    }

    fn each<'p>(
        &mut self,
        partitions: impl IntoIterator<Item = &'p TopicPartition>,
        mut act: impl FnMut(&mut Fetcher, Slot),
    ) -> Result<(), Error> {
        let mut result = Ok(());
        for partition in partitions {
            match self.slot(partition) {
                Ok(slot) => act(&mut self.fetcher, slot),
                Err(error) => result = Err(error),
            }
        }
        result
    }

    /// Commits the positions if auto-commit is on, leaves the group, and closes the fetch sessions and the consumer's
    /// connections, all within `grace_period`.
    ///
    /// # Errors
    /// When the final commit fails.
    pub async fn close(mut self, grace_period: Duration) -> Result<(), Error> {
        let until = Instant::now() + grace_period;
        let left = self.leave(until).await;
        let committed = match &self.group {
            Some(group) => left.and(group.close(&self.fetcher.partitions, until).await),
            None => left,
        };
        self.fetcher.close(until).await;
        committed
    }
}

//! Sending records: [`Producer`].
//!
//! The caller encodes each record directly into its partition's batch (`accumulator`). One task takes ready batches,
//! sends them and handles the responses (`sender`). A record needs no task, channel message or allocation of its own,
//! because all records of a batch share one result (`delivery`).

mod accumulator;
mod batch;
mod batch_size;
mod config;
mod delivery;
mod partitioner;
mod record;
mod sender;
mod sequences;
#[cfg(test)]
mod tests;
mod transaction;

pub use config::{Acks, ProducerBuilder};
pub use delivery::Delivery;
pub use partitioner::{Partitioner, RoundRobin, partition_of_key};
pub use record::{Header, Record, RecordMetadata};
#[doc(hidden)]
pub use sequences::ProducerIdAndEpoch;
pub use transaction::{GroupMetadata, Transaction};

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::JoinHandle;
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, timeout_at};
use tracing::Instrument;

use crate::client::Client;
use crate::error::Error;
use crate::metrics::ProducerMetrics;
use accumulator::{Accumulator, AppendError};
use config::ProducerConfig;
use sender::Sender;
use transaction::Transactions;

/// Sends records. Cheap to clone; clones share batches, buffer memory and settings.
///
/// ```no_run
/// use milena_client::{Client, Record};
///
/// # async fn example() -> Result<(), milena_client::Error> {
/// let client = Client::builder().bootstrap_servers("localhost:9092").build()?;
/// let producer = client.producer().build()?;
///
/// // Wait for one record …
/// let written = producer.send(&Record::to("orders").key("42").value("apples")).await?.await?;
/// println!("partition {}, offset {:?}", written.partition, written.offset);
///
/// // … or send many, and wait for all of them together.
/// for number in 0..1000 {
///     producer.send(&Record::to("orders").value(&format!("order {number}"))).await?;
/// }
/// producer.flush().await;
/// producer.close(std::time::Duration::from_secs(10)).await;
/// # Ok(())
/// # }
/// ```
///
/// Buffered records are still sent after the last clone is dropped. [`close`](Self::close) waits for them.
#[derive(Debug, Clone)]
pub struct Producer(Arc<Handle>);

#[derive(Debug)]
struct Handle {
    client: Client,
    config: Arc<ProducerConfig>,
    accumulator: Arc<Accumulator>,
    transactions: Option<Arc<Transactions>>,
    task: Mutex<Option<JoinHandle<()>>>,
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.accumulator.end(Error::Closed);
    }
}

impl Producer {
    fn start(client: Client, config: ProducerConfig) -> Self {
        let config = Arc::new(config);
        let metrics = ProducerMetrics::new(&client.config().client_id);
        let accumulator = Arc::new(Accumulator::new(Arc::clone(&config), metrics, client.environment().fork_rng()));
        let transactions = config.transactional_id.as_ref().map(|_| Arc::new(Transactions::new()));
        let sender = Sender::new(client.clone(), Arc::clone(&config), Arc::clone(&accumulator), transactions.clone());
        let span = tracing::debug_span!("producer", transactional_id = config.transactional_id.as_deref());
        let task = Mutex::new(Some(tokio::spawn(sender.run().instrument(span))));
        Self(Arc::new(Handle { client, config, accumulator, transactions, task }))
    }

    /// Appends a record to its batch, and returns a [`Delivery`] that resolves to the result. Waits up to
    /// `max.block.ms` while `buffer.memory` is exhausted or the topic's metadata is missing. If this future is dropped
    /// before it completes, the record is not sent.
    ///
    /// # Errors
    /// When the record is too large, the topic is unavailable, or `max.block.ms` expires. The [`Delivery`] reports
    /// later errors.
    pub async fn send(&self, record: &Record<'_>) -> Result<Delivery, Error> {
        if self.0.transactions.is_some() {
            return Err(Error::config(
                "transactional.id",
                "a transactional producer can send only inside a transaction",
            ));
        }
        self.send_any(record).await
    }

    /// Begins a transaction on a producer with a `transactional.id`. Waits until the previous transaction has ended.
    /// The first call also waits for the transactions of an earlier producer with this id to end.
    ///
    /// ```no_run
    /// use milena_client::{Client, Record};
    ///
    /// # async fn example() -> Result<(), milena_client::Error> {
    /// let client = Client::builder().bootstrap_servers("localhost:9092").build()?;
    /// let producer = client.producer().transactional_id("orders-1").build()?;
    /// let transaction = producer.begin().await?;
    /// transaction.send(&Record::to("orders").value("apples")).await?;
    /// transaction.send(&Record::to("stock").value("-3")).await?;
    /// // Without this, or after an error, both are aborted.
    /// transaction.commit().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Transaction`] when the producer cannot run any more transactions. [`Error::Timeout`] when no
    /// coordinator assigns an epoch within the longer of `max.block.ms` and `default.api.timeout.ms`; the call can then
    /// be retried.
    pub async fn begin(&self) -> Result<Transaction, Error> {
        Transaction::begin(self).await
    }

    fn transactions(&self) -> Result<&Transactions, Error> {
        let none = || Error::config("transactional.id", "is required for transactions");
        self.0.transactions.as_deref().ok_or_else(none)
    }

    fn transactional_id(&self) -> &str {
        self.0.config.transactional_id.as_deref().unwrap_or_default()
    }

    fn client(&self) -> &Client {
        &self.0.client
    }

    /// Wakes the sender to see a state change, and flushes the buffered batches.
    fn wake_sender(&self) {
        drop(self.0.accumulator.flush());
    }

    async fn send_any(&self, record: &Record<'_>) -> Result<Delivery, Error> {
        // Yield periodically, so that a tight send loop does not starve the sender task.
        consume_budget().await;
        let timestamp = record.timestamp.unwrap_or_else(|| self.0.client.environment().now_ms());
        match self.0.accumulator.append(record, timestamp) {
            Ok(delivery) => Ok(delivery),
            Err(AppendError::Failed(error)) => Err(error),
            Err(_) => self.send_blocking(record, timestamp).await,
        }
    }

    async fn send_blocking(&self, record: &Record<'_>, timestamp: i64) -> Result<Delivery, Error> {
        let max_block = self.0.config.max_block;
        let deadline = Instant::now() + max_block;
        let mut last = None;
        let mut failures = 0;
        loop {
            let memory_available = self.0.accumulator.memory_available();
            let operation = match self.0.accumulator.append(record, timestamp) {
                Ok(delivery) => return Ok(delivery),
                Err(AppendError::Failed(error)) => return Err(error),
                Err(AppendError::BufferFull) => {
                    if timeout_at(deadline, memory_available).await.is_ok() {
                        continue;
                    }
                    self.0.accumulator.metrics.buffer_exhausted_total.increment(1);
                    "waiting for buffer.memory".to_owned()
                }
                Err(AppendError::Unknown) => {
                    match timeout_at(deadline, self.fetch_metadata(record, failures)).await {
                        Ok(Ok(())) => continue,
                        Ok(Err(error)) if error.is_retriable() => {
                            failures += 1;
                            last = Some(error);
                            continue;
                        }
                        Ok(Err(error)) => return Err(error),
                        Err(_) => {}
                    }
                    format!("fetching metadata of topic {}", record.topic)
                }
            };
            return Err(Error::timeout(operation, max_block, last));
        }
    }

    /// Fetches the metadata of the record's topic. Expires it if it lacks the partition, so that the next attempt
    /// refreshes it.
    async fn fetch_metadata(&self, record: &Record<'_>, failures: u32) -> Result<(), Error> {
        let client = &self.0.client;
        if failures > 0 {
            sleep(client.retry_delay(failures)).await;
        }
        let topic = client.topic(record.topic, self.0.config.create_topics).await?;
        let exists = |partition: i32| topic.partition(partition).is_some();
        let enough = record.partition.map_or(!topic.partitions.is_empty(), exists);
        if !enough {
            topic.expire();
        }
        self.0.accumulator.put_topic(topic, &self.0.client.known());
        if enough { Ok(()) } else { Err(milena_protocol::ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.into()) }
    }

    /// Returns a topic's partition count, and fetches its metadata if needed.
    ///
    /// # Errors
    /// When the topic is unavailable.
    pub async fn partitions(&self, topic: &str) -> Result<usize, Error> {
        Ok(self.0.client.topic(topic, self.0.config.create_topics).await?.partitions.len())
    }

    /// For Milena's REST proxy, before the records of a request. They are partitioned by the client's latest metadata;
    /// otherwise the producer notices only when it sends them that its own is old. Those without a key may go to another
    /// partition than the last request's.
    #[doc(hidden)]
    pub fn begin_request(&self, topic: &str) {
        self.0.accumulator.leave_idle_partition(topic);

        let known = self.0.client.known();
        if let Some(topic) = known.topic(topic).filter(|topic| !self.0.accumulator.has_topic(topic)) {
            self.0.accumulator.put_topic(Arc::clone(topic), &known);
        }
    }

    /// Sends the buffered records without lingering, and waits until every record sent so far has succeeded or failed.
    /// Each record's [`Delivery`] reports its result.
    pub async fn flush(&self) {
        for completion in self.0.accumulator.flush() {
            completion.ended().await;
        }
    }

    /// Rejects further records from all clones, sends the buffered ones and waits for their results. Records still
    /// pending after `grace_period` fail with [`Error::Closed`]. The producer's task has ended when this returns.
    pub async fn close(&self, grace_period: Duration) {
        let deadline = Instant::now() + grace_period;
        self.0.accumulator.end(Error::Closed);
        let task = self.0.task.lock().take();
        let Some(mut task) = task else { return };
        if timeout_at(deadline, &mut task).await.is_err() {
            task.abort();
            // The task has finished or was aborted, so the result does not matter.
            let _ = task.await;
        }
    }
}

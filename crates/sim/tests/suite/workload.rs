//! The clients. Each host runs an idempotent producer, a transactional producer, a member of a group that reads both of their
//! topics, a member of a group that copies the orders exactly once, and a consumer of one partition of the orders.

use std::rc::Rc;
use std::time::Duration;

use milena_client::admin::NewTopic;
use milena_client::{
    Client, Consumer, ConsumerRecords, Error, IsolationLevel, OffsetReset, Producer, Record, SeekTo, TopicPartition,
};
use milena_io::{Rng, SimRng};
use milena_sim::ClientFactory;
use tokio::time::{Instant, sleep, timeout};

use crate::history::{INVOICES, Logs, ORDERS, Outcome, PAYMENTS, RecordId, SharedHistory};

pub(crate) const TOPICS: [&str; 3] = [ORDERS, PAYMENTS, INVOICES];
pub(crate) const PARTITIONS: i32 = 2;
pub(crate) const POLL_TIMEOUT: Duration = Duration::from_millis(500);
pub(crate) const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
const COPY_GROUP: &str = "copy";
/// Large enough for a fetch to send the record as a file range, in several writes.
const LARGE_VALUE_BYTES: usize = 70_000;

/// Timeouts that some faults exceed and others do not.
pub(crate) const SETTINGS: [(&str, &str); 8] = [
    ("request.timeout.ms", "1500"),
    ("socket.connection.setup.timeout.ms", "500"),
    ("socket.connection.setup.timeout.max.ms", "1000"),
    ("reconnect.backoff.max.ms", "200"),
    ("retry.backoff.max.ms", "200"),
    ("delivery.timeout.ms", "4000"),
    ("transaction.timeout.ms", "3000"),
    ("max.poll.interval.ms", "5000"),
];
const CLASSIC_SETTINGS: [(&str, &str); 2] = [("session.timeout.ms", "2000"), ("heartbeat.interval.ms", "300")];

/// How a client reacts to a silent broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientKind {
    /// Milena's client with [`SETTINGS`].
    ShortTimeouts,
    /// Milena's client with its defaults. It moves on as soon as the cluster has.
    Milena,
    /// It stays on the broker until the default request timeout, as Java and librdkafka do.
    Java,
}

impl ClientKind {
    pub(crate) fn build(self, clients: &ClientFactory) -> Client {
        match self {
            Self::ShortTimeouts => client(clients),
            Self::Milena => clients.build(Client::builder()),
            Self::Java => clients.build_like_java(Client::builder()),
        }
    }
}

pub(crate) fn client(clients: &ClientFactory) -> Client {
    clients.build(Client::builder().properties(SETTINGS).unwrap())
}

pub(crate) async fn create_topics(clients: ClientFactory) {
    let topics = TOPICS.map(|name| NewTopic { partitions: Some(PARTITIONS), ..NewTopic::named(name) });
    for (_, created) in client(&clients).admin().create_topics(topics.into(), false).await.unwrap() {
        created.unwrap();
    }
}

/// Runs one host's clients until the history's flags stop them.
pub(crate) async fn run(
    clients: &ClientFactory,
    kind: ClientKind,
    host: usize,
    protocol: &str,
    history: &SharedHistory,
) {
    let workload = Workload { clients, kind, host, protocol, history };
    tokio::join!(workload.produce(), workload.audit(), workload.tail_orders(), workload.copy_orders());
}

/// As [`run`] for the first host, without the consumer that expects consecutive offsets.
pub(crate) async fn run_without_tail(clients: &ClientFactory, protocol: &str, history: &SharedHistory) {
    let workload = Workload { clients, kind: ClientKind::ShortTimeouts, host: 0, protocol, history };
    tokio::join!(workload.produce(), workload.audit(), workload.copy_orders());
}

struct Workload<'a> {
    clients: &'a ClientFactory,
    kind: ClientKind,
    host: usize,
    protocol: &'a str,
    history: &'a SharedHistory,
}

impl Workload<'_> {
    async fn produce(&self) {
        self.history.borrow_mut().active_producers += 1;
        tokio::join!(self.produce_orders(), self.produce_payments());
        self.history.borrow_mut().active_producers -= 1;
    }

    async fn produce_orders(&self) {
        let producer =
            self.kind.build(self.clients).producer().properties(self.timeouts(&SETTINGS)).unwrap().build().unwrap();
        let mut rng = self.clients.fork_rng();
        let mut sequences = self.history.borrow().first_sequence..;
        let value = vec![b'v'; LARGE_VALUE_BYTES];
        while !self.history.borrow().stop_producing {
            let mut deliveries = Vec::new();
            for sequence in sequences.by_ref().take(4) {
                let id = RecordId { host: self.host, sequence };
                let len = if rng.below(30) == 0 { LARGE_VALUE_BYTES } else { rng.below(700) as usize };
                self.history.borrow_mut().sent[self.host] += 1;
                let sent = producer.send(&Record::to(ORDERS).key(&id.to_key()).value(&value[..len])).await;
                deliveries.extend(sent.ok().map(|delivery| (id, delivery)));
                self.pause(&mut rng, 40).await;
            }
            for (id, delivery) in deliveries {
                let result = delivery.await;
                let mut history = self.history.borrow_mut();
                match result {
                    Ok(metadata) => {
                        history.acknowledged.push((id, metadata.partition, metadata.offset));
                        history.progress[self.host][0] += 1;
                        if let Some(offset) = metadata.offset {
                            history.offsets.on_write(ORDERS, metadata.partition, offset);
                        }
                    }
                    Err(error) if error.is_retriable() => history.failures.push(error.to_string()),
                    Err(error) => history.rejected.push((id, error.to_string())),
                }
            }
        }
        producer.close(CLOSE_TIMEOUT).await;
    }

    async fn produce_payments(&self) {
        let client = self.kind.build(self.clients);
        let mut producer = self.transactional_producer(&client, PAYMENTS);
        let mut commits = [true, true, false].into_iter().cycle();
        let mut rng = self.clients.fork_rng();
        let mut sequences = self.history.borrow().first_sequence..;
        while !self.history.borrow().stop_producing {
            let ids = sequences.by_ref().take(1 + rng.below(4) as usize);
            let ids: Vec<_> = ids.map(|sequence| RecordId { host: self.host, sequence }).collect();
            let commit = commits.next().unwrap();
            let result = run_transaction(&producer, &ids, commit).await;
            let outcome = match &result {
                Ok(()) if commit => Outcome::Committed,
                Err(Error::Transaction { fatal: true, .. }) if commit => Outcome::Unknown,
                _ => Outcome::Aborted,
            };
            self.history.borrow_mut().transactions.push((ids, outcome));
            match result {
                Ok(()) => self.history.borrow_mut().progress[self.host][if commit { 1 } else { 2 }] += 1,
                Err(error @ Error::Transaction { fatal: true, .. }) => {
                    self.history.borrow_mut().failures.push(error.to_string());
                    producer = self.transactional_producer(&client, PAYMENTS);
                }
                Err(_) => {}
            }
            self.pause(&mut rng, 100).await;
        }
        producer.close(CLOSE_TIMEOUT).await;
    }

    async fn audit(&self) {
        let mut consumer = self.member(&self.kind.build(self.clients), "audit", true);
        consumer.subscribe([ORDERS, PAYMENTS]).unwrap();
        while !self.history.borrow().stop_consuming {
            match consumer.poll(POLL_TIMEOUT).await {
                Ok(Some(records)) => add_records(&mut self.history.borrow_mut().audited, &records),
                Ok(None) => {}
                Err(error) => assert!(error.is_retriable(), "the auditing consumer has failed: {error}"),
            }
        }
        let _ = consumer.close(CLOSE_TIMEOUT).await;
    }

    /// The orders have no markers, so their offsets are consecutive. Without an offset reset, a truncation is an error.
    async fn tail_orders(&self) {
        let consumer = self.kind.build(self.clients).consumer().offset_reset(OffsetReset::None);
        let mut consumer = consumer.properties(self.timeouts(&SETTINGS)).unwrap().build().unwrap();
        let partitions = [TopicPartition::new(ORDERS, self.host as i32)];
        let mut next = 0;
        consumer.assign(partitions.clone());
        consumer.seek(&partitions[0], SeekTo::Offset(0)).unwrap();
        while !self.history.borrow().stop_consuming {
            match consumer.poll(POLL_TIMEOUT).await {
                Ok(Some(records)) => {
                    for record in &records {
                        assert_eq!(record.offset, next, "a poll of {} has skipped or gone back", partitions[0]);
                        next += 1;
                    }
                    add_records(&mut self.history.borrow_mut().tailed, &records);
                }
                Ok(None) => {
                    for (partition, end) in consumer.end_offsets(&partitions).await {
                        let end = end.unwrap_or(next);
                        assert!(end >= next, "the end offset of {partition} has gone back from {next} to {end}");
                    }
                }
                Err(error) => assert!(error.is_retriable(), "the consumer of the orders has failed: {error}"),
            }
        }
    }

    /// After an error it starts over from the group's committed offsets, as a restarted application would.
    async fn copy_orders(&self) {
        let client = self.kind.build(self.clients);
        while !self.history.borrow().stop_consuming {
            let producer = self.transactional_producer(&client, INVOICES);
            let mut consumer = self.member(&client, COPY_GROUP, false);
            consumer.subscribe([ORDERS]).unwrap();
            if let Err(error) = self.copy_until_error(&mut consumer, &producer).await {
                tracing::info!(host = self.host, %error, "restarting the copy");
                if matches!(error, Error::Transaction { fatal: true, .. }) {
                    self.history.borrow_mut().failures.push(error.to_string());
                }
            }
            let _ = consumer.close(CLOSE_TIMEOUT).await;
            producer.close(CLOSE_TIMEOUT).await;
        }
    }

    async fn copy_until_error(&self, consumer: &mut Consumer, producer: &Producer) -> Result<(), Error> {
        let mut rng = self.clients.fork_rng();
        while !self.history.borrow().stop_consuming {
            if let Some(records) = consumer.poll(POLL_TIMEOUT).await? {
                let transaction = producer.begin().await?;
                for record in &records {
                    transaction.send(&Record::to(INVOICES).key(record.key.unwrap())).await?;
                }
                let positions = consumer.positions();
                transaction.send_offsets(&positions, &consumer.group_metadata()?).await?;
                transaction.commit().await?;
                for (partition, position) in positions {
                    self.history.borrow().offsets.on_commit(COPY_GROUP, ORDERS, partition.partition, position.offset);
                }
                self.pause(&mut rng, 40).await;
            }
            for (partition, position) in consumer.positions() {
                let copied = &mut self.history.borrow_mut().copied;
                let next = copied.entry(partition.partition).or_default();
                *next = position.offset.max(*next);
            }
        }
        Ok(())
    }

    /// Waits less than `busy_ms` during a burst, and otherwise much longer or until the next burst.
    async fn pause(&self, rng: &mut SimRng, busy_ms: u64) {
        let (max_ms, burst) = {
            let history = self.history.borrow();
            let idle_factor = if history.is_draining { 4 } else { 40 };
            let factor = if history.burst_end > Some(Instant::now()) { 1 } else { idle_factor };
            (busy_ms * factor, Rc::clone(&history.burst_started))
        };
        _ = timeout(Duration::from_millis(rng.below(max_ms)), burst.notified()).await;
    }

    /// These settings, unless the clients have their defaults.
    fn timeouts<'s>(&self, short: &[(&'s str, &'s str)]) -> impl Iterator<Item = (&'s str, &'s str)> {
        short.iter().copied().filter(|_| self.kind == ClientKind::ShortTimeouts)
    }

    fn transactional_producer(&self, client: &Client, topic: &str) -> Producer {
        let producer = client.producer().transactional_id(format!("{topic}-{}", self.host));
        producer.properties(self.timeouts(&SETTINGS)).unwrap().build().unwrap()
    }

    fn member(&self, client: &Client, group: &str, auto_commit: bool) -> Consumer {
        let classic = self.timeouts(&CLASSIC_SETTINGS).filter(|_| self.protocol == "classic");
        let own = [("group.protocol", self.protocol), ("auto.commit.interval.ms", "500")];
        let consumer = client.consumer().group_id(group).auto_commit(auto_commit).offset_reset(OffsetReset::Earliest);
        let consumer = consumer.isolation_level(IsolationLevel::ReadCommitted);
        consumer.properties(self.timeouts(&SETTINGS).chain(classic).chain(own)).unwrap().build().unwrap()
    }
}

async fn run_transaction(producer: &Producer, ids: &[RecordId], commit: bool) -> Result<(), Error> {
    let transaction = producer.begin().await?;
    for id in ids {
        transaction.send(&Record::to(PAYMENTS).key(&id.to_key()).value("payment")).await?;
    }
    // Records that are aborted must have reached the log.
    producer.flush().await;
    if commit { transaction.commit().await } else { transaction.abort().await }
}

/// Reads the committed records of all topics up to their high watermarks, so it waits for open transactions to end.
pub(crate) async fn read_logs(clients: ClientFactory) -> Logs {
    read_topics(&client(&clients), &TOPICS, PARTITIONS).await
}

/// As [`read_logs`], for any topics with this many partitions whose keys are record ids.
pub(crate) async fn read_topics(client: &Client, topics: &[&str], partitions: i32) -> Logs {
    let partitions = topics.iter().flat_map(|topic| (0..partitions).map(|index| TopicPartition::new(*topic, index)));
    let mut logs = Logs::new();
    let mut add = |records: &ConsumerRecords| {
        let before = logs.len();
        add_records(&mut logs, records);
        assert_eq!(logs.len(), before + records.len(), "an offset of {} was read twice", records.topic_partition());
    };
    read_to_end(client, partitions.collect(), &mut add).await;
    logs
}

/// Passes the committed records of these partitions to `on_records`.
pub(crate) async fn read_to_end(
    client: &Client,
    partitions: Vec<TopicPartition>,
    on_records: &mut dyn FnMut(&ConsumerRecords),
) {
    let ends = client.consumer().build().unwrap().end_offsets(&partitions).await;
    let consumer = client.consumer().isolation_level(IsolationLevel::ReadCommitted).offset_reset(OffsetReset::Earliest);
    let mut consumer = consumer.build().unwrap();
    consumer.assign(partitions);

    for (partition, end) in ends {
        let end = end.unwrap();
        while consumer.position(&partition).await.unwrap() < end {
            if let Some(records) = consumer.poll(POLL_TIMEOUT).await.unwrap() {
                on_records(&records);
            }
        }
    }
}

/// Adds records that a consumer has read. An offset may be read again, but never with another record.
pub(crate) fn add_records(logs: &mut Logs, records: &ConsumerRecords) {
    let partition = records.topic_partition();
    assert!(
        records.iter().map(|record| record.offset).is_sorted_by(|a, b| a < b),
        "offsets of {partition} are out of order"
    );
    for record in records {
        let id = RecordId::from_key(record.key.unwrap());
        let earlier = logs.insert((records.topic().to_owned(), records.partition(), record.offset), id);
        assert_eq!(earlier.unwrap_or(id), id, "offset {} of {partition} has held two records", record.offset);
    }
}

pub(crate) async fn pause(rng: &mut SimRng, max_ms: u64) {
    sleep(Duration::from_millis(rng.below(max_ms))).await;
}

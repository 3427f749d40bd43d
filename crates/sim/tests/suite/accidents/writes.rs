//! The clients, which write in bursts and record what was acknowledged.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use milena_client::admin::{CommittedOffset, NewTopic};
use milena_client::{Client, Error, Producer, Record, TopicPartition};
use milena_sim::{ClientFactory, Simulation};
use tokio::sync::Notify;
use tokio::time::timeout;

pub(super) const PLAIN: &str = "plain";
/// Has retention and DeleteRecords.
pub(super) const TRIMMED: &str = "trimmed";
/// Has tombstones and transactions, and a short `delete.retention.ms`.
pub(super) const COMPACTED: &str = "compacted";
/// Begins with [`BULK_RECORDS`] large records.
pub(super) const BULK: &str = "bulk";
pub(super) const BULK_RECORDS: usize = 4;
pub(super) const OFFSETS_LOG: &str = "__consumer_offsets";
pub(super) const TRANSACTION_LOG: &str = "__transaction_state";

/// Two records span a sector, so that a power loss can tear them.
const VALUE: [u8; 300] = [b'v'; 300];
static BULK_VALUE: [u8; 64 << 10] = [b'v'; 64 << 10];
/// `retention.bytes` covers at least this many records.
const RETAINED_RECORDS: usize = 4;
const RETENTION: &[(&str, &str)] = &[("retention.bytes", "1800")];
const COMPACTION: &[(&str, &str)] = &[
    ("cleanup.policy", "compact"),
    ("delete.retention.ms", "300"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("segment.ms", "300"),
];
/// A burst gives up after this time, because retries are most of the cost of an outage.
pub(super) const BURST_TIMEOUT: Duration = Duration::from_secs(2);
const SETTINGS: [(&str, &str); 9] = [
    ("delivery.timeout.ms", "2000"),
    ("linger.ms", "0"),
    ("max.block.ms", "4000"),
    ("reconnect.backoff.ms", "200"),
    ("request.timeout.ms", "1500"),
    ("retry.backoff.ms", "200"),
    ("socket.connection.setup.timeout.max.ms", "1000"),
    ("socket.connection.setup.timeout.ms", "500"),
    ("transaction.timeout.ms", "4000"),
];
const PATIENT_SETTINGS: [(&str, &str); 2] = [("delivery.timeout.ms", "600000"), ("max.block.ms", "600000")];
const TAG_PREFIX: &str = "write-";

/// An index of [`Ledger::writes`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct WriteId(pub(super) usize);

impl WriteId {
    /// A record's key and header, or the group of an offset commit.
    pub(super) fn tag(self) -> String {
        format!("{TAG_PREFIX}{:04}", self.0)
    }

    pub(super) fn of(record: &milena_records::Record<'_>) -> Option<Self> {
        // The key of an offset commit has a version and a length before the group.
        let group = || record.value.and(record.key)?.strip_prefix(&[0, 1])?.get(2..);
        let tag = record.headers.iter().next().map(|header| header.key).or_else(group)?;
        str::from_utf8(tag.strip_prefix(TAG_PREFIX.as_bytes())?.get(..4)?).ok()?.parse().ok().map(Self)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A record with a key of its own.
    Value,
    /// Deletes the key of an acknowledged value.
    Tombstone(WriteId),
    OffsetCommit,
    /// A record of a transaction, and its outcome. That is `None` after a commit without a response.
    Transactional {
        is_committed: Option<bool>,
    },
}

#[derive(Debug)]
pub(super) struct Write {
    pub(super) id: WriteId,
    pub(super) topic: String,
    pub(super) kind: Kind,
    pub(super) is_acknowledged: bool,
    /// The response to a retry may have none.
    pub(super) offset: Option<i64>,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) writes: Vec<Write>,
    /// The topics whose creation was acknowledged, with their replication factors.
    pub(super) topics: BTreeMap<String, usize>,
    /// The highest offset in a DeleteRecords request, by topic.
    deleted_below: BTreeMap<String, i64>,
}

impl Ledger {
    fn add(&mut self, topic: &str, kind: Kind) -> WriteId {
        let id = WriteId(self.writes.len());
        self.writes.push(Write { id, topic: topic.to_owned(), kind, is_acknowledged: false, offset: None });
        id
    }

    pub(super) fn acknowledged(&self, topic: &str) -> impl Iterator<Item = &Write> {
        self.writes.iter().filter(move |write| write.is_acknowledged && write.topic == topic)
    }

    pub(super) fn deleted_below(&self, topic: &str) -> i64 {
        self.deleted_below.get(topic).copied().unwrap_or(0)
    }

    /// Whether retention, DeleteRecords or compaction may remove a write.
    pub(super) fn is_removable(&self, write: &Write) -> bool {
        let mut later = self.writes[write.id.0 + 1..].iter().filter(|later| later.topic == write.topic);
        match write.kind {
            Kind::Value if write.offset.unwrap_or(0) < self.deleted_below(&write.topic) => true,
            Kind::Value if write.topic == TRIMMED => later.count() >= RETAINED_RECORDS,
            Kind::Value => later.any(|later| later.kind == Kind::Tombstone(write.id)),
            Kind::Tombstone(_) => true,
            Kind::OffsetCommit => false,
            Kind::Transactional { is_committed } => is_committed != Some(true),
        }
    }
}

pub(super) fn client(clients: &ClientFactory) -> Client {
    clients.build(Client::builder().properties(SETTINGS).unwrap())
}

#[derive(Clone)]
pub(super) struct Writer {
    /// The number of restarts, which names the host.
    generation: usize,
    pub(super) client: Client,
    pub(super) ledger: Rc<RefCell<Ledger>>,
    producer: Rc<Producer>,
    burst_started: Rc<Notify>,
    is_finished: Rc<Cell<bool>>,
}

impl Writer {
    /// Creates the topics, each with another leader.
    pub(super) fn start(sim: &mut Simulation, replicas: usize) -> Self {
        let host = sim.spawn("writer-0", async move |clients| {
            let writer = Self::new(&clients, 0, Rc::default());
            let created = tokio::try_join!(
                writer.create_topic(PLAIN, &[1, 2, 3][..replicas], &[]),
                writer.create_topic(TRIMMED, &[2, 3, 1][..replicas], RETENTION),
                writer.create_topic(COMPACTED, &[3, 1, 2][..replicas], COMPACTION),
            );
            created.unwrap();
            writer.commit_offset().await.unwrap();
            writer.ledger.borrow_mut().topics.insert(OFFSETS_LOG.to_owned(), replicas);
            writer
        });
        sim.join(host).with_transactions(sim)
    }

    fn new(clients: &ClientFactory, generation: usize, ledger: Rc<RefCell<Ledger>>) -> Self {
        let client = client(clients);
        let producer = Rc::new(client.producer().properties(SETTINGS).unwrap().build().unwrap());
        Self { generation, client, ledger, producer, burst_started: Rc::default(), is_finished: Rc::default() }
    }

    fn with_transactions(self, sim: &mut Simulation) -> Self {
        let shared = self.clone();
        sim.spawn("transactions", async move |_| shared.run_transactions().await);
        self
    }

    /// Replaces the clients. The transaction that is open times out, unless a later one fences it.
    pub(super) fn restart(&mut self, sim: &mut Simulation) {
        sim.disconnect_client(&format!("writer-{}", self.generation));
        self.finish();
        let generation = self.generation + 1;
        let ledger = Rc::clone(&self.ledger);
        let host =
            sim.spawn(&format!("writer-{generation}"), async move |clients| Self::new(&clients, generation, ledger));
        *self = sim.join(host).with_transactions(sim);
    }

    pub(super) async fn create_topic(
        &self,
        name: &str,
        replicas: &[i32],
        configs: &[(&str, &str)],
    ) -> Result<(), Error> {
        let configs = configs.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())).collect();
        let topic = NewTopic { assignments: vec![replicas.to_vec()], configs, ..NewTopic::named(name) };
        self.client.admin().create_topics(vec![topic], false).await?.remove(0).1?;
        self.ledger.borrow_mut().topics.insert(name.to_owned(), replicas.len());
        Ok(())
    }

    /// Starts a few writes to every log, without waiting for them.
    pub(super) fn burst(&self, sim: &mut Simulation) {
        sim.record(format_args!("burst from write {}", self.ledger.borrow().writes.len()));
        self.burst_started.notify_one();
        let deletes_records = sim.random_below(6) == 0;
        let writer = self.clone();
        sim.spawn("burst", async move |_| {
            let plain = async {
                writer.send(&writer.producer, PLAIN, Kind::Value).await?;
                writer.send(&writer.producer, PLAIN, Kind::Value).await
            };
            let value = writer.send(&writer.producer, COMPACTED, Kind::Value);
            let all = async {
                tokio::join!(
                    plain,
                    value,
                    writer.delete_key(),
                    writer.write_trimmed(deletes_records),
                    writer.commit_offset()
                )
            };
            _ = timeout(BURST_TIMEOUT, all).await;
        });
    }

    /// Ends the open transaction, and begins no other.
    pub(super) fn finish(&self) {
        self.is_finished.set(true);
        self.burst_started.notify_one();
    }

    /// Writes one record to each topic, however long that takes.
    pub(super) async fn write_to(&self, topics: &[String]) -> Result<(), Error> {
        let settings = SETTINGS.into_iter().chain(PATIENT_SETTINGS);
        let producer = self.client.producer().properties(settings).unwrap().build().unwrap();
        for topic in topics {
            match &**topic {
                OFFSETS_LOG => self.commit_offset().await?,
                _ => drop(self.send(&producer, topic, Kind::Value).await?),
            }
        }
        Ok(())
    }

    async fn send(&self, producer: &Producer, topic: &str, kind: Kind) -> Result<Option<i64>, Error> {
        let id = self.ledger.borrow_mut().add(topic, kind);
        let tag = id.tag();
        let headers = [(&*tag, None)];
        let record = Record::to(topic).headers(&headers);
        let is_large = topic == BULK && self.ledger.borrow().acknowledged(BULK).count() < BULK_RECORDS;
        let delivery = match kind {
            Kind::Tombstone(value) => producer.send(&record.key(&value.tag())).await?,
            _ if is_large => producer.send(&record.key(&tag).value(&BULK_VALUE)).await?,
            _ => producer.send(&record.key(&tag).value(&VALUE)).await?,
        };
        let offset = delivery.await?.offset;
        self.acknowledge(id, offset);
        Ok(offset)
    }

    fn acknowledge(&self, id: WriteId, offset: Option<i64>) {
        let write = &mut self.ledger.borrow_mut().writes[id.0];
        write.is_acknowledged = true;
        write.offset = offset;
    }

    /// Deletes the older of two keys.
    async fn delete_key(&self) {
        let live = {
            let ledger = self.ledger.borrow();
            let live = ledger.acknowledged(COMPACTED).filter(|it| it.kind == Kind::Value && !ledger.is_removable(it));
            Vec::from_iter(live.map(|write| write.id))
        };
        if let [oldest, _, ..] = live[..] {
            _ = self.send(&self.producer, COMPACTED, Kind::Tombstone(oldest)).await;
        }
    }

    async fn write_trimmed(&self, deletes_records: bool) {
        if let Ok(Some(offset)) = self.send(&self.producer, TRIMMED, Kind::Value).await
            && deletes_records
        {
            _ = self.delete_records(TRIMMED, offset).await;
        }
    }

    pub(super) async fn delete_records(&self, topic: &str, offset: i64) -> Result<(), Error> {
        let deleted_below = offset.max(self.ledger.borrow().deleted_below(topic));
        self.ledger.borrow_mut().deleted_below.insert(topic.to_owned(), deleted_below);
        self.client.admin().delete_records(vec![(TopicPartition::new(topic, 0), offset)]).await.remove(0).1.map(drop)
    }

    /// Each commit has a group of its own, so that none supersedes another.
    async fn commit_offset(&self) -> Result<(), Error> {
        let id = self.ledger.borrow_mut().add(OFFSETS_LOG, Kind::OffsetCommit);
        let offsets = [(TopicPartition::new(PLAIN, 0), CommittedOffset::at(id.0 as i64))];
        self.client.admin().alter_offsets(&id.tag(), &offsets).await?.remove(0).1?;
        self.acknowledge(id, None);
        Ok(())
    }

    /// A transaction lasts from one burst to the next, so that faults separate records from their markers.
    async fn run_transactions(&self) {
        let mut commits = false;
        while !self.is_finished.get() {
            self.burst_started.notified().await;
            let producer = self.client.producer().transactional_id("accidents");
            let producer = producer.properties(SETTINGS).unwrap().build().unwrap();
            while !self.is_finished.get() && self.run_transaction(&producer, commits).await.is_ok() {
                commits = !commits;
            }
        }
    }

    async fn run_transaction(&self, producer: &Producer, commits: bool) -> Result<(), Error> {
        let transaction = producer.begin().await?;
        let id = self.ledger.borrow_mut().add(COMPACTED, Kind::Transactional { is_committed: Some(false) });
        let set_outcome =
            |is_committed| self.ledger.borrow_mut().writes[id.0].kind = Kind::Transactional { is_committed };
        let tag = id.tag();
        let headers = [(&*tag, None)];
        let delivery = transaction.send(&Record::to(COMPACTED).headers(&headers).key(&tag).value(&VALUE)).await?;
        self.acknowledge(id, delivery.await?.offset);
        self.burst_started.notified().await;
        if !commits {
            return transaction.abort().await;
        }
        set_outcome(None);
        transaction.commit().await?;
        set_outcome(Some(true));
        Ok(())
    }
}

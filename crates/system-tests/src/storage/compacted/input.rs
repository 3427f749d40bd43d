//! Input for the compared logs: random batches in every codec with few keys, tombstones and headers, from producers
//! with and without a producer id, and committed and aborted transactions.

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::{Batch, Codec, Record};
use milena_testkit::client::RawClient;
use milena_testkit::ready;
use milena_testkit::requests::{Produce, create_topic};
use serde_json::json;

/// A topic with one partition.
pub(super) struct Topic {
    pub(super) name: &'static str,
    /// Number of distinct record keys.
    keys: usize,
    /// Number of transactional producers. Each has at most one open transaction.
    transactional: usize,
    /// The codecs that its batches use.
    pub(super) codecs: &'static [Codec],
    configs: &'static [(&'static str, &'static str)],
}

pub(super) const TOPICS: [Topic; 5] = [
    Topic { name: "few-keys", keys: 7, transactional: 0, codecs: &Codec::ALL, configs: &[SHORT_RETENTION] },
    Topic { name: "many-keys", keys: 300, transactional: 0, codecs: &Codec::ALL, configs: &[] },
    Topic { name: "plain", keys: 100, transactional: 1, codecs: &[Codec::None], configs: &[] },
    Topic { name: "transactions", keys: 40, transactional: 3, codecs: &Codec::ALL, configs: &[SHORT_RETENTION] },
    Topic {
        name: "repacked",
        keys: 15,
        transactional: 2,
        codecs: &Codec::ALL,
        configs: &[("compression.type", "zstd")],
    },
];
/// The second cleaning removes tombstones and transaction markers.
const SHORT_RETENTION: (&str, &str) = ("delete.retention.ms", "0");

/// Configs shared by all topics.
const CONFIGS: [(&str, &str); 5] = [
    ("cleanup.policy", "compact"),
    ("min.cleanable.dirty.ratio", "0"),
    ("internal.segment.bytes", "6000"),
    ("index.interval.bytes", "300"),
    ("file.delete.delay.ms", "0"),
];
const STEPS: usize = 150;
/// The attribute bit of a transactional batch.
const TRANSACTIONAL: i16 = 1 << 4;

struct Producer {
    /// `None` for a producer that is only idempotent.
    transactional_id: Option<String>,
    id: i64,
    epoch: i16,
    sequence: i32,
    in_transaction: bool,
}

/// A batch for a topic.
pub(super) struct Sent {
    topic: &'static str,
    transactional_id: Option<String>,
    bytes: Vec<u8>,
}

impl Sent {
    /// Sends the batch to a server.
    pub(super) fn produce(&self, client: &mut RawClient) -> Result<()> {
        ready::leader(client, self.topic, [0])?;
        let request = Produce::new(self.topic, 0, &self.bytes).set("transactionalId", self.transactional_id.clone());
        let response = request.call(client, 9)?;
        ensure!(response["errorCode"] == 0, "Produce: {response}");
        Ok(())
    }
}

/// Generates the input. It is deterministic for a seed, apart from timestamps.
pub(super) struct Input {
    rng: fastrand::Rng,
    now_ms: i64,
    /// The producers of each topic. The idempotent one is last.
    producers: Vec<Vec<Producer>>,
}

impl Input {
    /// Timestamps start at `from_ms` and span about half an hour.
    pub(super) fn new(seed: u64, from_ms: i64) -> Self {
        Self { rng: fastrand::Rng::with_seed(seed), now_ms: from_ms, producers: Vec::new() }
    }

    /// Creates the topics and initialises the producers.
    pub(super) fn create(&mut self, client: &mut RawClient) -> Result<()> {
        for topic in &TOPICS {
            create_topic(client, topic.name, 1, &[&CONFIGS, topic.configs].concat())?;
            ready::leader(client, topic.name, [0])?;
            let mut producers = Vec::new();
            for number in 0..topic.transactional {
                producers.push(Producer::new(client, Some(format!("{}-{number}", topic.name)))?);
            }
            producers.push(Producer::new(client, None)?);
            self.producers.push(producers);
        }
        Ok(())
    }

    /// Fills the topics; at the end no transaction is open.
    pub(super) fn transactions(&mut self, client: &mut RawClient) -> Result<()> {
        for (at, &Topic { transactional, .. }) in TOPICS.iter().enumerate() {
            for _ in 0..STEPS {
                let ends = self.rng.u8(..4) == 0;
                let by = self.rng.usize(..transactional.max(1));
                if ends && transactional > 0 && self.producers[at][by].in_transaction {
                    let committed = self.rng.bool();
                    self.producers[at][by].end(client, committed)?;
                } else {
                    self.step(at, client)?;
                }
            }
            for producer in self.producers[at].iter_mut().filter(|producer| producer.in_transaction) {
                let committed = self.rng.bool();
                producer.end(client, committed)?;
            }
            // The active segment is never cleaned, so push every producer's last batch out of it.
            for _ in 0..20 {
                self.plain(at).produce(client)?;
            }
        }
        Ok(())
    }

    fn step(&mut self, at: usize, client: &mut RawClient) -> Result<()> {
        let producers = self.producers[at].len();
        let by = self.rng.usize(..2 * producers);
        // Half of all batches have no producer id.
        if by >= producers {
            return self.plain(at).produce(client);
        }
        self.producers[at][by].begin(client, TOPICS[at].name)?;
        self.by_producer(at, by).produce(client)
    }

    /// More non-transactional batches for each topic, from the existing producers.
    pub(super) fn more(&mut self) -> Vec<Sent> {
        let mut all = Vec::new();
        for (at, topic) in TOPICS.iter().enumerate() {
            for _ in 0..STEPS / 3 {
                let idempotent = topic.transactional;
                all.push(if self.rng.u8(..4) == 0 { self.by_producer(at, idempotent) } else { self.plain(at) });
            }
        }
        all
    }

    fn plain(&mut self, at: usize) -> Sent {
        let bytes = self.batch(at).build();
        Sent { topic: TOPICS[at].name, transactional_id: None, bytes }
    }

    fn by_producer(&mut self, at: usize, by: usize) -> Sent {
        let mut batch = self.batch(at);
        let producer = &mut self.producers[at][by];
        (batch.producer_id, batch.producer_epoch, batch.base_sequence) =
            (producer.id, producer.epoch, producer.sequence);
        producer.sequence += batch.records.len() as i32;
        batch.attributes |= if producer.in_transaction { TRANSACTIONAL } else { 0 };
        Sent { topic: TOPICS[at].name, transactional_id: producer.transactional_id.clone(), bytes: batch.build() }
    }

    fn batch(&mut self, at: usize) -> Batch {
        let rng = &mut self.rng;
        self.now_ms += rng.i64(0..4_000);
        let records = (0..rng.i64(1..8)).map(|delta| {
            let length = rng.usize(..300);
            let value = (0..length).map(|_| rng.u8(b'a'..=b'f')).collect();
            let mut record = Record {
                value: (rng.u8(..5) > 0).then_some(value),
                ..Record::text(delta, rng.i64(0..2_000), &format!("key-{}", rng.usize(..TOPICS[at].keys)), "")
            };
            if rng.u8(..4) == 0 {
                record.headers = vec![(b"name".to_vec(), None), (b"other".to_vec(), Some(b"value".to_vec()))];
            }
            record
        });
        let records = records.collect();
        Batch::new(self.now_ms, records).with(*rng.choice(TOPICS[at].codecs).unwrap_or(&Codec::None))
    }
}

impl Producer {
    fn new(client: &mut RawClient, transactional_id: Option<String>) -> Result<Self> {
        let body = json!({"transactionalId": transactional_id, "transactionTimeoutMs": 600_000});
        let reply = ready::producer(client, 3, &body)?;
        let id = reply["producerId"].as_i64().context("no producer id")?;
        let epoch = reply["producerEpoch"].as_i64().context("no epoch")? as i16;
        Ok(Self { transactional_id, id, epoch, sequence: 0, in_transaction: false })
    }

    /// Begins a transaction and adds the topic, unless one is open or the producer is not transactional.
    fn begin(&mut self, client: &mut RawClient, topic: &str) -> Result<()> {
        let Some(id) = self.transactional_id.as_deref().filter(|_| !self.in_transaction) else { return Ok(()) };
        let topics = json!([{"name": topic, "partitions": [0]}]);
        let body = json!({
            "v3AndBelowTransactionalId": id, "v3AndBelowProducerId": self.id, "v3AndBelowProducerEpoch": self.epoch,
            "v3AndBelowTopics": topics,
        });
        let response = client.call("AddPartitionsToTxn", 3, &body)?;
        let partition = &response["resultsByTopicV3AndBelow"][0]["resultsByPartition"][0];
        ensure!(partition["partitionErrorCode"] == 0, "AddPartitionsToTxn: {response}");
        self.in_transaction = true;
        Ok(())
    }

    fn end(&mut self, client: &mut RawClient, committed: bool) -> Result<()> {
        let id = self.transactional_id.as_deref().context("the producer is transactional")?;
        let body =
            json!({"transactionalId": id, "producerId": self.id, "producerEpoch": self.epoch, "committed": committed});
        let response = client.call("EndTxn", 3, &body)?;
        ensure!(response["errorCode"] == 0, "EndTxn: {response}");
        ready::transaction_coordinator(client, id)?;
        self.in_transaction = false;
        Ok(())
    }
}

//! A tiered topic of one partition, and a model of the batches that a consumer must receive from it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::{Batch, Record, Stored, crc};
use milena_testkit::client::RawClient;
use milena_testkit::requests::{Fetch, Produce, create_topic};
use milena_testkit::wait::poll;
use milena_testkit::{ready, wire};
use serde_json::{Value, json};

/// The timestamp of ListOffsets for the end of the log.
pub const LATEST: i64 = -1;
pub(super) const EARLIEST: i64 = -2;
/// The timestamp of ListOffsets for the start of the local log.
pub const EARLIEST_LOCAL: i64 = -4;
/// The timestamp of ListOffsets for the highest copied offset.
pub const LAST_TIERED: i64 = -5;
pub(super) const OFFSET_OUT_OF_RANGE: i64 = 1;
/// A record's timestamp is this plus its offset.
pub(super) const FIRST_TIMESTAMP: i64 = 1_700_000_000_000;
/// A segment holds five batches, or 50 records in about 1,000,000 bytes. Only the active one stays local.
pub(super) const CONFIGS: [(&str, &str); 5] = [
    ("remote.storage.enable", "true"),
    ("segment.bytes", "1048576"),
    ("segment.ms", "9000000000000"),
    ("local.retention.bytes", "1"),
    ("retention.ms", "-1"),
];
const BATCH_RECORDS: i64 = 10;
const TRANSACTIONAL: i16 = 1 << 4;
const CONTROL: i16 = 1 << 5;

/// Partition 0 of a topic on one broker.
pub struct Topic {
    /// The broker that gets the requests.
    pub broker: SocketAddr,
    /// The topic's name.
    pub name: String,
    /// The topic's id.
    pub id: String,
    /// The CRC of each batch that is not aborted, by base offset.
    written: BTreeMap<i64, u32>,
}

/// An open transaction of one batch.
pub(super) struct Transaction {
    id: String,
    producer_id: i64,
    offset: i64,
}

impl Topic {
    pub(super) fn create(broker: SocketAddr, name: &str) -> Result<Self> {
        create_topic(&mut RawClient::connect(broker)?, name, 1, &CONFIGS)?;
        Self::open(broker, name)
    }

    /// Waits until the broker leads an existing topic.
    pub fn open(broker: SocketAddr, name: &str) -> Result<Self> {
        let client = &mut RawClient::connect(broker)?;
        ready::leader(client, name, [0])?;
        let metadata = client.call("Metadata", 12, &json!({"topics": [{"name": name}]}))?;
        let id = metadata["topics"][0]["topicId"].as_str().context("no topic id")?.to_owned();
        Ok(Self { broker, name: name.to_owned(), id, written: BTreeMap::new() })
    }

    pub(super) fn client(&self) -> Result<RawClient> {
        RawClient::connect(self.broker)
    }

    /// Writes batches of ten records with acks=all.
    pub(super) fn write(&mut self, batches: usize) -> Result<()> {
        for _ in 0..batches {
            let offset = self.offset(LATEST)?;
            ensure!(self.produce(&batch(offset), None)? == offset, "a write missed the log's end at {offset}");
        }
        Ok(())
    }

    /// Writes a batch, and returns its base offset.
    pub fn produce(&mut self, batch: &Batch, transactional_id: Option<&str>) -> Result<i64> {
        let bytes = batch.build();
        let request = Produce::new(&self.name, 0, &bytes).set("transactionalId", transactional_id);
        let response = request.call(&mut self.client()?, 12)?;
        ensure!(response["errorCode"] == 0, "writing to {}: {response}", self.name);
        let offset = response["baseOffset"].as_i64().context("no base offset")?;
        self.written.insert(offset, computed_crc(&bytes));
        Ok(offset)
    }

    pub(super) fn begin(&mut self) -> Result<Transaction> {
        let offset = self.offset(LATEST)?;
        let id = format!("{}-{offset}", self.name);
        let init = json!({"transactionalId": id, "transactionTimeoutMs": 600_000});
        let producer = ready::producer(&mut self.client()?, 4, &init)?;
        let producer_id = producer["producerId"].as_i64().context("no producer id")?;
        let batch =
            Batch { producer_id, producer_epoch: 0, base_sequence: 0, attributes: TRANSACTIONAL, ..batch(offset) };
        self.produce(&batch, Some(&id))?;
        Ok(Transaction { id, producer_id, offset })
    }

    pub(super) fn commit(&self, transaction: &Transaction) -> Result<()> {
        self.end(transaction, true)
    }

    pub(super) fn abort(&mut self, transaction: &Transaction) -> Result<()> {
        self.written.remove(&transaction.offset);
        self.end(transaction, false)
    }

    fn end(&self, Transaction { id, producer_id, .. }: &Transaction, is_commit: bool) -> Result<()> {
        let body = json!({"transactionalId": id, "producerId": producer_id, "committed": is_commit});
        let response = self.client()?.call("EndTxn", 5, &body)?;
        ensure!(response["errorCode"] == 0, "EndTxn: {response}");
        ready::transaction_coordinator(&mut self.client()?, id)
    }

    /// Sets topic configs.
    pub fn configure(&self, configs: &[(&str, &str)]) -> Result<()> {
        let configs: Value = configs.iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
        let body = json!({"resources": [{"resourceType": 2, "resourceName": self.name, "configs": configs}]});
        let response = self.client()?.call("IncrementalAlterConfigs", 1, &body)?;
        ensure!(response["responses"][0]["errorCode"] == 0, "{response}");
        Ok(())
    }

    pub(super) fn delete_records(&self, offset: i64) -> Result<()> {
        let topics = json!([{"name": self.name, "partitions": [{"partitionIndex": 0, "offset": offset}]}]);
        let response = self.client()?.call("DeleteRecords", 2, &json!({"topics": topics, "timeoutMs": 30_000}))?;
        ensure!(response["topics"][0]["partitions"][0]["lowWatermark"] == offset, "{response}");
        Ok(())
    }

    /// Deletes the topic.
    pub fn delete(&self) -> Result<()> {
        let response =
            self.client()?.call("DeleteTopics", 5, &json!({"topicNames": [self.name], "timeoutMs": 30_000}))?;
        ensure!(response["responses"][0]["errorCode"] == 0, "{response}");
        Ok(())
    }

    /// The first response to ListOffsets without an error.
    pub(super) fn list_offset(&self, timestamp: i64) -> Result<Value> {
        let topics = json!([{"name": self.name, "partitions": [{"partitionIndex": 0, "timestamp": timestamp}]}]);
        let body = json!({"replicaId": -1, "topics": topics, "timeoutMs": 10_000});
        let list = || Ok(self.client()?.call("ListOffsets", 11, &body)?["topics"][0]["partitions"][0].take());
        poll(&format!("ListOffsets {timestamp} of {}", self.name), list, |response| response["errorCode"] == 0)
    }

    /// The offset for a timestamp.
    pub fn offset(&self, timestamp: i64) -> Result<i64> {
        self.list_offset(timestamp)?["offset"].as_i64().context("no offset")
    }

    /// Waits until a timestamp has this offset.
    pub fn await_offset(&self, timestamp: i64, expected: i64) -> Result<()> {
        let what = format!("{expected} from ListOffsets {timestamp} of {}", self.name);
        poll(&what, || self.offset(timestamp), |offset| *offset == expected).map(drop)
    }

    /// Checks that the log starts at `start`, and that every batch from there on is found by offset and by time.
    pub(super) fn check(&self, start: i64) -> Result<()> {
        let earliest = self.offset(EARLIEST)?;
        ensure!(earliest == start, "{} starts at {earliest} instead of {start}", self.name);
        self.check_reads(start)?;
        for offset in self.written.range(start..).map(|(base, _)| base + 3) {
            // An earlier transaction marker has a later timestamp.
            let found = self.list_offset(FIRST_TIMESTAMP + offset)?;
            let is_marker = found["timestamp"].as_i64() > Some(FIRST_TIMESTAMP + 1_000_000);
            ensure!(found["offset"] == offset || is_marker, "the time of offset {offset} finds {found}");
        }
        Ok(())
    }

    /// Checks the batches that a read_committed consumer receives from `offset` on.
    pub(super) fn check_reads(&self, offset: i64) -> Result<()> {
        let bytes = read_committed(&mut self.client()?, &self.name, 0, offset..self.offset(LATEST)?)?;
        let batches = Stored::split(&bytes)?;
        let read: Vec<_> = batches.iter().map(|batch| (batch.base_offset(), computed_crc(batch.bytes()))).collect();
        let written: Vec<_> = self.written.range(offset - BATCH_RECORDS + 1..).map(|(at, crc)| (*at, *crc)).collect();
        ensure!(read == written, "{} has the batches {read:?} instead of {written:?}", self.name);
        Ok(())
    }
}

/// A read_committed fetch that has records or resets a consumer's position. A consumer retries after other responses.
pub(super) fn fetch(client: &mut RawClient, topic: &str, partition: i32, offset: i64) -> Result<Value> {
    let request = Fetch::new(topic, partition, offset).set("isolationLevel", 1);
    let is_final = |response: &Value| has_records(response) || response["errorCode"] == OFFSET_OUT_OF_RANGE;
    poll(&format!("offset {offset} of {topic}-{partition}"), || request.call(client, 12), is_final)
}

pub(super) fn has_records(response: &Value) -> bool {
    response["records"].as_str().is_some_and(|records| !records.is_empty())
}

pub(super) fn records(response: &Value) -> Result<Vec<u8>> {
    wire::from_base64(response["records"].as_str().unwrap_or_default())
}

/// The batches of these offsets without markers and aborted transactions, filtered as a consumer does it.
pub(super) fn read_committed(
    client: &mut RawClient,
    topic: &str,
    partition: i32,
    mut offsets: std::ops::Range<i64>,
) -> Result<Vec<u8>> {
    let mut committed = Vec::new();
    while !offsets.is_empty() {
        let response = fetch(client, topic, partition, offsets.start)?;
        let bytes = records(&response)?;
        let batches = Stored::split(&bytes)?;
        ensure!(!batches.is_empty(), "{topic}-{partition} has no batch at {}: {response}", offsets.start);
        let mut aborted = response["abortedTransactions"].as_array().cloned().unwrap_or_default();
        let mut hidden = BTreeSet::new();
        for batch in batches {
            ensure!(batch.base_offset() <= offsets.start, "{topic}-{partition} skips offset {}", offsets.start);
            offsets.start = batch.base_offset() + i64::from(batch.last_offset_delta()) + 1;
            let begun = aborted.extract_if(.., |abort| abort["firstOffset"].as_i64() < Some(offsets.start));
            hidden.extend(begun.filter_map(|abort| abort["producerId"].as_i64()));
            let producer_id = i64::from_be_bytes(batch.bytes()[43..51].try_into()?);
            if batch.attributes() & CONTROL != 0 {
                hidden.remove(&producer_id);
            } else if !hidden.contains(&producer_id) {
                committed.extend_from_slice(batch.bytes());
            }
        }
    }
    Ok(committed)
}

fn batch(offset: i64) -> Batch {
    let record = |delta| Record::text(delta, delta, "", &format!("{:10}", offset + delta).repeat(2000));
    Batch::new(FIRST_TIMESTAMP + offset, (0..BATCH_RECORDS).map(record).collect())
}

/// The CRC covers a batch from its attributes on.
fn computed_crc(batch: &[u8]) -> u32 {
    crc(&batch[21..])
}

//! Writes and reads records with requests that every source supports.

use std::ops::Range;

use anyhow::{Context, Result, ensure};
use milena_testkit::batch::{Batch, Codec, Record, Stored};
use milena_testkit::requests::{Fetch, Produce};
use milena_testkit::wait::{poll, wait_for};
use milena_testkit::wire;
use serde_json::{Value, json};

use super::site::Site;
use crate::security::responses::{error, int, text};
use crate::storage::now;

const TRANSACTIONAL: i16 = 1 << 4;
const CONTROL: i16 = 1 << 5;
/// The key types of FindCoordinator.
pub(super) const GROUP_KEY: i8 = 0;
pub(super) const TRANSACTION_KEY: i8 = 1;
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;
/// The errors of a transaction coordinator that every client retries.
const RETRIABLE: [&str; 4] =
    ["COORDINATOR_LOAD_IN_PROGRESS", "COORDINATOR_NOT_AVAILABLE", "NOT_COORDINATOR", "CONCURRENT_TRANSACTIONS"];

/// A batch with a record for each word, which is its key and its value.
pub(super) fn batch(words: &str) -> Result<Batch> {
    let records = (0..).zip(words.split(' ')).map(|(delta, word)| Record::text(delta, delta, word, word));
    Ok(Batch::new(now()?, records.collect()))
}

pub(super) fn is_marker(batch: &Stored<'_>) -> bool {
    batch.attributes() & CONTROL != 0
}

/// A partition at its leader.
#[derive(Clone, Copy)]
pub(super) struct Log<'a> {
    pub(super) site: Site<'a>,
    pub(super) topic: &'a str,
    pub(super) partition: i32,
}

impl<'a> Log<'a> {
    /// Writes the [`batch`] of these words, and returns its offset.
    pub(super) fn write(self, words: &str) -> Result<i64> {
        self.append(&batch(words)?, None)
    }

    pub(super) fn append(self, batch: &Batch, transactional_id: Option<&str>) -> Result<i64> {
        self.await_leader()?;
        let request = Produce::new(self.topic, self.partition, &batch.build()).set("transactionalId", transactional_id);
        let response = request.call(&mut self.site.client()?, 8)?;
        ensure!(response["errorCode"] == 0, "writing to {}: {response}", self.topic);
        Ok(int(&response["baseOffset"]))
    }

    /// Writes every codec, a tombstone with headers, and a committed transaction that overlaps an aborted one.
    pub(super) fn write_variety(self) -> Result<()> {
        for codec in Codec::ALL {
            self.append(&batch("a b c")?.with(codec), None)?;
        }
        let mut tombstone = batch("a")?;
        tombstone.records[0].value = None;
        tombstone.records[0].headers = vec![("trace".into(), Some("7".into())), ("empty".into(), None)];
        self.append(&tombstone, None)?;
        let aborted = self.begin("aborted")?;
        self.begin("committed")?.end(true)?;
        aborted.end(false)?;
        self.await_stable()
    }

    /// Writes a word in a transaction, and leaves that open. The word is also the transactional id.
    pub(super) fn begin(self, id: &'a str) -> Result<Transaction<'a>> {
        self.await_leader()?;
        find_coordinator(self.site, TRANSACTION_KEY, id)?;
        self.begin_with(self.site, id)
    }

    /// As [`Self::begin`], in a cluster where another broker may be the coordinator.
    pub(super) fn begin_with(self, coordinator: Site<'a>, id: &'a str) -> Result<Transaction<'a>> {
        let init = json!({"transactionalId": id, "transactionTimeoutMs": 900_000});
        let producer = coordinate(coordinator, "InitProducerId", &init)?;
        let producer_id = int(&producer["producerId"]);
        let producer_epoch = int(&producer["producerEpoch"]).try_into()?;
        let add = json!({
            "v3AndBelowTransactionalId": id, "v3AndBelowProducerId": producer_id, "v3AndBelowProducerEpoch": producer_epoch,
            "v3AndBelowTopics": [{"name": self.topic, "partitions": [self.partition]}],
        });
        coordinate(coordinator, "AddPartitionsToTxn", &add)?;
        let batch = Batch { attributes: TRANSACTIONAL, producer_id, producer_epoch, base_sequence: 0, ..batch(id)? };
        self.append(&batch, Some(id))?;
        Ok(Transaction { log: self, coordinator, id, producer_id, producer_epoch })
    }

    pub(super) fn await_leader(self) -> Result<()> {
        wait_for("the leader", || self.offsets()).map(drop)
    }

    /// Waits until no transaction is open.
    pub(super) fn await_stable(self) -> Result<()> {
        let ends = || Ok([self.list_offset(LATEST, 1)?, self.list_offset(LATEST, 0)?]);
        poll("the markers", ends, |[stable, end]| stable == end).map(drop)
    }

    /// The first offset of the oldest open transaction.
    pub(super) fn unstable_from(self) -> Result<Option<i64>> {
        let end = self.list_offset(LATEST, 0)?;
        Ok(Some(self.list_offset(LATEST, 1)?).filter(|stable| *stable < end))
    }

    /// From the log start to the high watermark.
    pub(super) fn offsets(self) -> Result<Range<i64>> {
        Ok(self.list_offset(EARLIEST, 0)?..self.list_offset(LATEST, 0)?)
    }

    fn list_offset(self, timestamp: i64, isolation_level: i8) -> Result<i64> {
        let topic =
            json!({"name": self.topic, "partitions": [{"partitionIndex": self.partition, "timestamp": timestamp}]});
        let body = json!({"replicaId": -1, "isolationLevel": isolation_level, "topics": [topic]});
        let response = self.site.client()?.call("ListOffsets", 5, &body)?;
        ensure!(error(&response) == "NONE", "{}-{}: {}", self.topic, self.partition, error(&response));
        Ok(int(&response["topics"][0]["partitions"][0]["offset"]))
    }

    /// All batches as they are stored. Their checksums must be valid.
    pub(super) fn bytes(self) -> Result<Vec<u8>> {
        // Any other client gets no empty batch of a copy.
        let mut client = self.site.client()?;
        client.call("ApiVersions", 3, &json!({"clientSoftwareName": "milena", "clientSoftwareVersion": "1"}))?;

        let mut unread = self.offsets()?;
        let mut all = Vec::new();
        while !unread.is_empty() {
            let response = Fetch::new(self.topic, self.partition, unread.start).call(&mut client, 11)?;
            let bytes = wire::from_base64(text(&response["records"]))?;
            let batches = Stored::split(&bytes)?;
            let last = batches.last().with_context(|| format!("no batch in {unread:?}: {response}"))?;
            unread.start = last.base_offset() + i64::from(last.last_offset_delta()) + 1;
            for batch in batches {
                ensure!(batch.fields(&[])["crc"] != "wrong", "{} has a wrong checksum", batch.brief());
                all.extend(batch.bytes());
            }
        }
        Ok(all)
    }

    /// The records from the log start on, with markers and aborted records, and each with its producer.
    pub(super) fn records(self) -> Result<Vec<Value>> {
        let start = self.offsets()?.start;
        let mut all = Vec::new();
        for batch in Stored::split(&self.bytes()?)? {
            let header = batch.fields(&[]);
            for mut record in batch.records()?.into_iter().filter(|record| int(&record["o"]) >= start) {
                record["producer"] = json!([header["producerId"], header["producerEpoch"]]);
                all.push(record);
            }
        }
        Ok(all)
    }

    /// Waits until the target has the same offsets, and compares the records.
    pub(super) fn await_copy(self, target: Site<'_>) -> Result<()> {
        let offsets = self.offsets()?;
        ensure!(!offsets.is_empty(), "{} has nothing to compare", self.topic);
        Log { site: target, ..self }.await_offsets(&offsets)?;
        self.expect_copy(target)
    }

    pub(super) fn expect_copy(self, target: Site<'_>) -> Result<()> {
        let expected = self.records()?;
        let copied = Log { site: target, ..self }.records()?;
        ensure!(copied == expected, "{} is {} and not {}", self.topic, json!(copied), json!(expected));
        Ok(())
    }

    pub(super) fn await_offsets(self, expected: &Range<i64>) -> Result<()> {
        self.await_leader()?;
        poll(&format!("{expected:?} in {}", self.topic), || self.offsets(), |offsets| offsets == expected).map(drop)
    }
}

pub(super) struct Transaction<'a> {
    /// It must be replaced when the leader moves.
    pub(super) log: Log<'a>,
    coordinator: Site<'a>,
    id: &'a str,
    producer_id: i64,
    producer_epoch: i16,
}

impl Transaction<'_> {
    /// Returns once the marker is in the log.
    pub(super) fn end(self, commits: bool) -> Result<()> {
        let Self { log, coordinator, id, producer_id, producer_epoch } = self;
        let before = log.offsets()?;
        let end = json!({"transactionalId": id, "producerId": producer_id, "producerEpoch": producer_epoch, "committed": commits});
        coordinate(coordinator, "EndTxn", &end)?;
        poll("the marker", || log.offsets(), |offsets| offsets.end > before.end).map(drop)
    }
}

/// Returns the coordinator's node id.
pub(super) fn find_coordinator(site: Site<'_>, key_type: i8, key: &str) -> Result<i32> {
    let response = coordinate(site, "FindCoordinator", &json!({"keyType": key_type, "key": key}))?;
    Ok(int(&response["nodeId"]).try_into()?)
}

fn coordinate(site: Site<'_>, api: &str, body: &Value) -> Result<Value> {
    let response = poll(api, || site.client()?.call(api, 1, body), |response| !RETRIABLE.contains(&error(response)))?;
    ensure!(error(&response) == "NONE", "{api}: {response}");
    Ok(response)
}

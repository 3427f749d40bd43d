//! The model of a partition: which records were acknowledged, and which must be readable.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use milena_testkit::batch::{Batch, Codec, Record, Stored};
use milena_testkit::client::RawClient;
use milena_testkit::requests::{Fetch, Produce};
use milena_testkit::wire;
use serde_json::{Value, json};

/// In-flight requests per producer.
const MAX_IN_FLIGHT: i64 = 3;
/// Records per batch.
const RECORDS: i64 = 2;
/// Batches per segment.
const BATCHES: i64 = 4;
/// Number of keys that the records cycle through.
const KEYS: i64 = 17;
/// The fetch offset is outside the log.
const OFFSET_OUT_OF_RANGE: i64 = 1;
/// OUT_OF_ORDER_SEQUENCE_NUMBER: an earlier batch of the producer is missing.
const OUT_OF_ORDER: i64 = 45;
/// KAFKA_STORAGE_ERROR, returned when the disk is full.
pub(super) const FULL: i64 = 56;
/// Transient errors: the partition has no leader or does not exist.
const TRANSIENT_ERRORS: [i64; 3] = [3, 6, 9];

/// The topic's cleanup policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// All records are kept.
    Kept,
    /// The last record of each key is kept.
    Compacted,
    /// Size-based retention deletes old segments.
    Short,
    /// Records are deleted by a client.
    Shrunk,
    /// Compaction and size-based retention.
    Both,
}

impl Kind {
    pub(super) const ALL: [Self; 5] = [Self::Kept, Self::Compacted, Self::Short, Self::Shrunk, Self::Both];

    pub(super) fn topic(self) -> &'static str {
        ["kept", "compacted", "short", "shrunk", "both"][self as usize]
    }

    pub(super) fn settings(self) -> Vec<(&'static str, &'static str)> {
        // Record timestamps decide when a segment rolls.
        let mut settings = vec![("segment.ms", "1000"), ("retention.ms", "-1"), ("min.cleanable.dirty.ratio", "0.01")];
        settings.push(match self {
            Self::Kept => ("file.delete.delay.ms", "0"),
            Self::Compacted => ("cleanup.policy", "compact"),
            Self::Short => ("retention.bytes", "20000"),
            Self::Shrunk => ("preallocate", "true"),
            Self::Both => ("cleanup.policy", "compact,delete"),
        });
        if self == Self::Both {
            settings.push(("retention.bytes", "5000"));
        }
        settings
    }

    fn is_compacted(self) -> bool {
        matches!(self, Self::Compacted | Self::Both)
    }

    /// Whether the log start offset advances.
    fn loses_its_beginning(self) -> bool {
        matches!(self, Self::Short | Self::Shrunk | Self::Both)
    }
}

/// Partition state that is shared between threads.
#[derive(Debug, Default)]
pub(super) struct Known {
    /// Records below this offset are acknowledged.
    pub(super) end: AtomicI64,
    /// The highest offset requested in DeleteRecords.
    pub(super) requested: AtomicI64,
    /// The highest low watermark that DeleteRecords returned.
    pub(super) deleted: AtomicI64,
}

/// The view of a partition that all threads share.
#[derive(Clone)]
pub(super) struct View {
    pub(super) kind: Kind,
    pub(super) topic: &'static str,
    pub(super) index: usize,
    pub(super) seen: Arc<Known>,
    /// The disk may be full.
    pub(super) may_be_full: bool,
}

/// A partition with its only producer, whose record number `n` gets offset `n`.
pub(super) struct Partition {
    view: View,
    producer_id: i64,
    /// First record of the batch that is sent next.
    next: i64,
    /// Timestamp of the first record, in ms.
    started: i64,
}

impl Partition {
    pub(super) fn new(kind: Kind, index: usize, producer_id: i64, may_be_full: bool) -> Result<Self> {
        let view = View { kind, topic: kind.topic(), index, seen: Arc::default(), may_be_full };
        // Early enough that no timestamp is ever in the future, and recent enough that a restart does not expire the
        // producer.
        Ok(Self { view, producer_id, next: 0, started: super::super::now()? - 12 * 60 * 60 * 1000 })
    }

    pub(super) fn view(&self) -> View {
        self.view.clone()
    }

    pub(super) fn topic(&self) -> String {
        format!("{}-{}", self.view.topic, self.view.index)
    }

    /// The log start offset (-2) or log end offset (-1).
    pub(super) fn offset(&self, client: &mut RawClient, which: i64) -> Result<i64> {
        let requested = json!([{"partitionIndex": self.view.index, "timestamp": which}]);
        let body = json!({"replicaId": -1, "topics": [{"name": self.view.topic, "partitions": requested}]});
        let reply = client.call("ListOffsets", 7, &body)?;
        let response = &reply["topics"][0]["partitions"][0];
        if response["errorCode"] != 0 {
            bail!("{reply}");
        }
        response["offset"].as_i64().context("an offset")
    }

    fn batch(&self, first: i64) -> Result<Vec<u8>> {
        let record = |delta: i64| {
            let number = first + delta;
            let text = format!("{number} {}", "x".repeat((number * 37 % 900) as usize));
            Record::text(delta, 0, &format!("key-{}", number % KEYS), &text)
        };
        let batch_number = first / RECORDS;
        let stamp = self.started + batch_number / BATCHES * 2000;
        let batch = Batch::new(stamp, (0..RECORDS).map(record).collect());
        let batch = batch.with(Codec::ALL[(batch_number % 7 % 5) as usize]);
        let base_sequence = i32::try_from(first)?;
        Ok(Batch { producer_id: self.producer_id, producer_epoch: 0, base_sequence, ..batch }.build())
    }

    /// Produces until the server is gone.
    pub(super) fn produce(&mut self, client: &mut RawClient, acknowledged: &AtomicU64) -> Result<()> {
        let seen = Arc::clone(&self.view.seen);
        loop {
            let from = self.next;
            let mut sent = Vec::new();
            for number in 0..MAX_IN_FLIGHT {
                let body = request(self.view.topic, self.view.index, &self.batch(from + number * RECORDS)?);
                let Ok(id) = client.send("Produce", 9, &body) else { return Ok(()) };
                sent.push(id);
            }
            for (id, number) in sent.into_iter().zip(0..) {
                let Ok(reply) = client.receive("Produce", 9, id) else { return Ok(()) };
                let response = &reply["responses"][0]["partitionResponses"][0];
                let (code, offset) = (response["errorCode"].as_i64().context("a code")?, from + number * RECORDS);
                // Batches after one with a transient error are out of order. All of them are retried.
                if self.view.passes(code) || (code == OUT_OF_ORDER && self.next < offset) {
                    continue;
                }
                if code != 0 || response["baseOffset"].as_i64() != Some(offset) || self.next != offset {
                    bail!("{} returned an unexpected response for record {offset}: {reply}", self.topic());
                }
                self.next = offset + RECORDS;
                seen.end.fetch_max(self.next, Ordering::SeqCst);
                acknowledged.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Checks after a start that all acknowledged records are present, and that any others were in flight.
    pub(super) fn check(&mut self, client: &mut RawClient) -> Result<()> {
        let seen = &self.view.seen;
        let end = seen.end.load(Ordering::SeqCst);
        let (first, last) = (self.offset(client, -2)?, self.offset(client, -1)?);
        if !(end..=end + MAX_IN_FLIGHT * RECORDS).contains(&last) {
            bail!("the log ends at {last}, but {end} was acknowledged");
        }
        let found = self.view.read(client)?.context("the server is gone")?;
        let latest = found.last_key_value().map_or(first, |(offset, _)| offset + 1);
        let (requested, deleted) = (seen.requested.load(Ordering::SeqCst), seen.deleted.load(Ordering::SeqCst));
        let start = match self.view.kind {
            Kind::Kept | Kind::Compacted => 0..=0,
            Kind::Shrunk => deleted..=requested,
            Kind::Short | Kind::Both => 0..=last,
        };
        if !start.contains(&first) || latest != last {
            bail!("the log spans {first} to {last} and has records up to {latest}; the requested start is {start:?}");
        }
        // Retention may delete more during the read.
        let first = self.offset(client, -2)?.max(first);
        let is_there = |number: &i64| found.contains_key(number);
        let missing = match self.view.kind.is_compacted() {
            false => (first..last).find(|number| !is_there(number)),
            true => ((last - KEYS).max(first)..last).find(|number| !is_there(number)),
        };
        if let Some(missing) = missing {
            bail!("record {missing} of {first} to {last} is missing");
        }
        // Resend the last batch. It must be detected as a duplicate, whatever happened to the producer snapshots.
        self.next = (last - RECORDS).max(0);
        Ok(())
    }
}

impl View {
    /// Whether this error code is transient.
    pub(super) fn passes(&self, code: i64) -> bool {
        TRANSIENT_ERRORS.contains(&code) || self.is_full(code)
    }

    /// Whether the code means a full disk, and the test allows one.
    pub(super) fn is_full(&self, code: i64) -> bool {
        self.may_be_full && code == FULL
    }

    /// Reads and checks the records, by offset. Returns `None` when the server is gone.
    pub(super) fn read(&self, client: &mut RawClient) -> Result<Option<BTreeMap<i64, String>>> {
        let (mut found, mut next) = (BTreeMap::new(), 0);
        loop {
            let fetch = Fetch::new(self.topic, self.index as i32, next).set("maxBytes", 30_000);
            let body = fetch.set_per_partition("partitionMaxBytes", 30_000).body();
            let Some(reply) = super::try_call(client, "Fetch", 12, &body) else { return Ok(None) };
            let response = &reply["responses"][0]["partitions"][0];
            match response["errorCode"].as_i64() {
                Some(0) => {}
                Some(OFFSET_OUT_OF_RANGE) if self.kind.loses_its_beginning() => {
                    let Some(start) = self.start(client)? else { return Ok(None) };
                    if start <= next {
                        bail!("{}-{} begins at {start}, {next} is not in it: {reply}", self.topic, self.index);
                    }
                    next = start;
                    found.clear();
                    continue;
                }
                Some(code) if self.passes(code) => {
                    std::thread::sleep(Duration::from_millis(5));
                    continue;
                }
                _ => bail!("{}-{} is read from {next}: {reply}", self.topic, self.index),
            }
            let bytes = wire::from_base64(response["records"].as_str().unwrap_or_default())?;
            let batches = Stored::split(&bytes)?;
            let Some(last) = batches.last() else { return Ok(Some(found)) };
            for batch in &batches {
                self.take(batch, next, &mut found)?;
            }
            next = last.base_offset() + i64::from(last.last_offset_delta()) + 1;
        }
    }

    fn take(&self, batch: &Stored<'_>, from: i64, found: &mut BTreeMap<i64, String>) -> Result<()> {
        for record in batch.records()? {
            let offset = record["o"].as_i64().context("an offset")?;
            let (key, value) = (record["k"].as_str().context("a key")?, record["v"].as_str().context("a value")?);
            let expected = (offset.to_string(), format!("key-{}", offset % KEYS));
            if value.split(' ').next() != Some(&expected.0) || key != expected.1 {
                bail!("{}-{} has {key} and {value} at {offset}", self.topic, self.index);
            }
            let is_new = offset < from || found.insert(offset, key.to_owned()).is_none();
            if !is_new {
                bail!("{}-{} has {offset} twice", self.topic, self.index);
            }
        }
        Ok(())
    }

    fn start(&self, client: &mut RawClient) -> Result<Option<i64>> {
        let requested = json!([{"partitionIndex": self.index, "timestamp": -2}]);
        let body = json!({"replicaId": -1, "topics": [{"name": self.topic, "partitions": requested}]});
        let Some(reply) = super::try_call(client, "ListOffsets", 7, &body) else { return Ok(None) };
        reply["topics"][0]["partitions"][0]["offset"].as_i64().context("an offset").map(Some)
    }
}

fn request(topic: &str, index: usize, batch: &[u8]) -> Value {
    Produce::new(topic, index as i32, batch).body()
}

/// Returns the partition response, or `None` when the server is gone.
pub(super) fn produce(client: &mut RawClient, topic: &str, index: usize, batch: &[u8]) -> Option<Value> {
    let mut reply = super::try_call(client, "Produce", 9, &request(topic, index, batch))?;
    Some(reply["responses"][0]["partitionResponses"][0].take())
}

/// A batch for the short-lived topic.
pub(super) fn recreated(incarnation: u64, number: i64) -> Result<Vec<u8>> {
    Ok(Batch::new(super::super::now()?, vec![Record::text(0, 0, &incarnation.to_string(), &number.to_string())])
        .build())
}

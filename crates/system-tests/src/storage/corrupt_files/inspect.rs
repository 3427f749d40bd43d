//! Summarises in one line how a running server serves a partition.

use anyhow::{Context, Result};
use milena_testkit::batch::Stored;
use milena_testkit::client::RawClient;
use milena_testkit::requests::{Fetch, Produce};
use milena_testkit::wait::poll;
use milena_testkit::wire;
use serde_json::{Value, json};

/// Records per batch.
pub(super) const RECORDS: i64 = 3;
/// Maximum number of fetches per partition.
const READS: usize = 60;

/// A partition as it was before the damage.
pub(super) struct Intact {
    pub(super) topic: String,
    /// Base offset, number of offsets, and bytes of each batch.
    pub(super) batches: Vec<(i64, i64, Vec<u8>)>,
    /// The last batch of an idempotent producer, as it was sent.
    pub(super) last: Vec<u8>,
    /// A batch with the current time.
    pub(super) new: Vec<u8>,
}

/// The summary: the log start and end offsets, which ranges are readable and which fail, the offset returned for a
/// retry of the last batch, and the offset of a new batch.
pub(super) fn at(client: &mut RawClient, intact: &Intact) -> Result<String> {
    let topic = &intact.topic;
    // A broker responds slightly before it leads its partitions.
    poll("the leader", || offset(client, topic, -1), |end| end != "error 6")?;
    let (start, end) = (offset(client, topic, -2)?, offset(client, topic, -1)?);
    let read = read(client, intact)?;
    let again = produce(client, topic, &intact.last)?;
    let new = produce(client, topic, &intact.new)?;
    Ok(format!("{start} to {end}, reads {read}, again {again}, new {new}"))
}

/// An offset or an error.
fn offset(client: &mut RawClient, topic: &str, timestamp: i64) -> Result<String> {
    let partitions = json!([{"partitionIndex": 0, "timestamp": timestamp}]);
    let body = json!({"replicaId": -1, "topics": [{"name": topic, "partitions": partitions}]});
    let reply = client.call("ListOffsets", 7, &body)?;
    Ok(or_error(&reply["topics"][0]["partitions"][0], "offset"))
}

fn or_error(response: &Value, field: &str) -> String {
    match response["errorCode"].as_i64() {
        Some(0) => response[field].to_string(),
        Some(code) => format!("error {code}"),
        None => response.to_string(),
    }
}

fn produce(client: &mut RawClient, topic: &str, batch: &[u8]) -> Result<String> {
    Ok(or_error(&Produce::new(topic, 0, batch).call(client, 9)?, "baseOffset"))
}

pub(super) fn fetch(client: &mut RawClient, topic: &str, offset: i64) -> Result<Value> {
    Fetch::new(topic, 0, offset).set("isolationLevel", 1).call(client, 12)
}

/// Base offset, number of offsets, and bytes of each batch of an intact partition.
pub(super) fn all(client: &mut RawClient, topic: &str) -> Result<Vec<(i64, i64, Vec<u8>)>> {
    let (mut batches, mut next) = (Vec::new(), 0);
    loop {
        let response = fetch(client, topic, next)?;
        let bytes = wire::from_base64(response["records"].as_str().unwrap_or_default())?;
        let read = Stored::split(&bytes)?;
        if read.is_empty() {
            return Ok(batches);
        }
        for batch in read {
            let count = i64::from(batch.last_offset_delta()) + 1;
            next = batch.base_offset() + count;
            batches.push((batch.base_offset(), count, batch.bytes().to_vec()));
        }
    }
}

/// Reads the whole partition and skips unreadable ranges.
fn read(client: &mut RawClient, intact: &Intact) -> Result<String> {
    let (mut seen, mut next, mut aborted) = (Vec::new(), 0, 0);
    let end = intact.batches.last().map_or(0, |(base, count, _)| base + count);
    for _ in 0..READS {
        if next >= end {
            break;
        }
        let response = fetch(client, &intact.topic, next)?;
        aborted = aborted.max(response["abortedTransactions"].as_array().map_or(0, Vec::len));
        let bytes = wire::from_base64(response["records"].as_str().unwrap_or_default())?;
        let code = response["errorCode"].as_i64().context("a code")?;
        let from = next;
        next = match (code, bytes.is_empty()) {
            (1, _) => break,
            (0, false) => sorted_out(&bytes, intact, next, &mut seen),
            _ => next + RECORDS,
        };
        if code != 0 || bytes.is_empty() {
            let what = if code == 0 { "nothing".to_owned() } else { format!("error {code}") };
            seen.push((from, next, what));
        }
    }
    let summary = merged(seen);
    Ok(if aborted > 0 { format!("{summary}; {aborted} aborted") } else { summary })
}

/// Compares the fetched bytes with the expected batches. Returns the next fetch offset.
fn sorted_out(bytes: &[u8], intact: &Intact, from: i64, seen: &mut Vec<(i64, i64, String)>) -> i64 {
    let (mut rest, mut next) = (bytes, from);
    while let Some((head, _)) = rest.split_first_chunk::<12>() {
        let [mut base, mut length] = [[0; 8]; 2];
        base.copy_from_slice(&head[..8]);
        length[4..].copy_from_slice(&head[8..]);
        let (base, length) = (i64::from_be_bytes(base), i64::from_be_bytes(length) as usize + 12);
        let expected = intact.batches.iter().find(|(at, ..)| *at == base);
        match (expected, rest.get(..length)) {
            (Some((at, count, batch)), Some(piece)) => {
                let what = if batch == piece { "" } else { "altered" };
                seen.push((*at, at + count, what.to_owned()));
                next = at + count;
                rest = &rest[length..];
            }
            _ => {
                seen.push((next, next + RECORDS, "garbage".to_owned()));
                return next + RECORDS;
            }
        }
    }
    next
}

/// Merges adjacent ranges with the same result, as in `0-8 (error 2 9-26) 27-35`.
fn merged(seen: Vec<(i64, i64, String)>) -> String {
    let mut all: Vec<(i64, i64, String)> = Vec::new();
    for (from, to, what) in seen {
        match all.last_mut() {
            Some(last) if last.1 == from && last.2 == what => last.1 = to,
            _ => all.push((from, to, what)),
        }
    }
    let piece = |(from, to, what): &(i64, i64, String)| {
        let range = format!("{from}-{}", to - 1);
        if what.is_empty() { range } else { format!("({what} {range})") }
    };
    all.iter().map(piece).collect::<Vec<_>>().join(" ")
}

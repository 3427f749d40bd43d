//! Single requests in every version, whose responses are compared with those recorded from Apache Kafka. The tables are
//! `data/requests.jsonl` and `data/transactions.jsonl`, one entry per line. The APIs in `MALFORMED` also get an empty, a
//! truncated, a default and an overlong body in every version.
//!
//! In a body, `$id:TOPIC` is the topic's id, `$version` is the request version, and `$batch:N`, `$badcrc` and `$large`
//! are batches. `$pid:ID` and `$epoch:ID` are the producer id and epoch last returned for a transactional id, and
//! `$epoch:ID^-1` is one less. An entry with `readsChanges` is sent after the brokers have applied the changes of
//! earlier entries.

mod producers;

use std::fmt;
use std::time::Duration;

use anyhow::{Context as _, Result};
use serde_json::{Value, json};

use super::context::{SILENCE, ServerInfo};
use super::differences::{self, Difference};
use super::normalise::Names;
use crate::batch::{Batch, Record};
use crate::client::{Event, RawClient};
use crate::recording::Recording;
use crate::requests::Produce;
use crate::server::{Kind, Server};
use crate::wait::poll;
use crate::{ready, wire};
use producers::Producers;

const TABLE: &str = concat!(include_str!("../../data/requests.jsonl"), include_str!("../../data/transactions.jsonl"));
const RECORDING: Recording = Recording {
    path: "crates/testkit/data/recorded/requests.txt",
    command: "cargo xtask test --only requests/recording",
};
const T0: i64 = 1_700_000_000_000;
/// Fields that hold timestamps.
const TIMES: [&str; 2] = ["transactionStartTimeMs", "lastTimestamp"];

/// APIs whose malformed requests are also compared. The others change too much state, or their responses differ too
/// much.
const MALFORMED: [&str; 43] = [
    "Metadata",
    "CreateTopics",
    "DeleteTopics",
    "DeleteRecords",
    "CreatePartitions",
    "DescribeConfigs",
    "AlterConfigs",
    "IncrementalAlterConfigs",
    "DescribeCluster",
    "DescribeTopicPartitions",
    "DescribeLogDirs",
    "Produce",
    "Fetch",
    "ListOffsets",
    "OffsetForLeaderEpoch",
    "InitProducerId",
    "AddPartitionsToTxn",
    "AddOffsetsToTxn",
    "EndTxn",
    "WriteTxnMarkers",
    "TxnOffsetCommit",
    "DescribeProducers",
    "DescribeTransactions",
    "ListTransactions",
    "ElectLeaders",
    "AlterPartitionReassignments",
    "ListPartitionReassignments",
    "DescribeQuorum",
    "UnregisterBroker",
    "UpdateFeatures",
    "FindCoordinator",
    "JoinGroup",
    "SyncGroup",
    "Heartbeat",
    "LeaveGroup",
    "OffsetCommit",
    "OffsetFetch",
    "OffsetDelete",
    "ListGroups",
    "DescribeGroups",
    "DeleteGroups",
    "ConsumerGroupHeartbeat",
    "ConsumerGroupDescribe",
];

/// One request in one version, and the responses of both servers.
#[derive(Debug, Clone, PartialEq)]
pub struct Compared {
    id: String,
    theirs: Value,
    ours: Value,
    known: Option<Difference>,
}

impl Compared {
    /// Whether the responses differ in an unlisted way, or agree although they are listed as different.
    #[must_use]
    pub fn is_bad(&self) -> bool {
        (self.theirs == self.ours) == self.known.is_some() || self.known.is_some_and(|known| !known.allows(&self.ours))
    }
}

impl fmt::Display for Compared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.known {
            Some(known) if self.theirs == self.ours => {
                write!(f, "{} agrees, though it is listed as different: {}", self.id, known.reason)
            }
            Some(known) => write!(f, "{}\n  listed   {}\n  got      {}", self.id, known.expected_text, self.ours),
            None => write!(f, "{}\n  expected {}\n  got      {}", self.id, self.theirs, self.ours),
        }
    }
}

/// Compares a new server's responses with the recorded ones: all, or those whose id starts with one of `only`. Every
/// request is sent in either case, because a response depends on the requests before it.
///
/// # Errors
/// When the server cannot be prepared, the recording has other requests than the table, or a prefix selects no request.
pub fn replay(server: &Server, only: &[String]) -> Result<Vec<Compared>> {
    let responses = responses(server)?;
    let recorded = RECORDING.outcomes(responses.iter().map(|(id, _)| id))?;
    let mut all = Vec::new();
    for ((id, ours), theirs) in responses.into_iter().zip(recorded) {
        if only.is_empty() || only.iter().any(|prefix| id.starts_with(prefix)) {
            let theirs = serde_json::from_str(&differences::with_our_defaults(&theirs))
                .with_context(|| format!("the recording of {id}"))?;
            all.push(Compared { known: differences::of(&id), id, theirs, ours });
        }
    }
    super::runner::ensure_selected(only, all.iter().map(|compared| &compared.id))?;
    Ok(all)
}

/// Checks the recording against a new Kafka broker, and returns the number of requests.
///
/// # Errors
/// When the broker cannot be prepared, or as [`Recording::check`].
pub fn check_recording(kafka: &Server) -> Result<usize> {
    let live: Vec<_> = responses(kafka)?.into_iter().map(|(id, response)| (id, response.to_string())).collect();
    RECORDING.check(&live)
}

/// Sends all requests, and returns their ids and responses.
fn responses(server: &Server) -> Result<Vec<(String, Value)>> {
    let mut side = Side::prepare(server)?;
    let mut all = Vec::new();
    for line in TABLE.lines().filter(|line| !line.is_empty()) {
        let entry: Value = serde_json::from_str(line).with_context(|| line.to_owned())?;
        let text = |key: &str| entry[key].as_str().with_context(|| format!("{key} in {line}"));
        let id = text("id")?;
        let api = text("api")?;
        for version in versions(api, entry["versions"].as_str())? {
            if entry["readsChanges"] == true {
                side.create(&format!("before-{id}-{version}"), 1, &json!([]))?;
            }
            all.push((format!("{id}.v{version}"), side.send(api, version, &entry["body"])?));
        }
    }
    // An unstable version, which neither server advertises.
    let unfinished = wire::request("InitProducerId", 6, 5, Some("x"), &json!({"transactionalId": "x"}))?;
    all.push(("txn.init.unfinished.v6".to_owned(), side.after(&wire::framed(&unfinished), "InitProducerId")?));
    for api in MALFORMED {
        for version in versions(api, None)? {
            for (what, bytes) in malformed(api, version)? {
                all.push((format!("malformed.{api}.{what}.v{version}"), side.after(&bytes, api)?));
            }
        }
    }
    Ok(all)
}

/// The versions of an API that are stable, within a range if one is given.
fn versions(api: &str, range: Option<&str>) -> Result<Vec<i16>> {
    let all = wire::schema(&format!("{api}Request"))?.versions();
    // The newest InitProducerId is not advertised: its schema may still change.
    let last = if api == "InitProducerId" { *all.end() - 1 } else { *all.end() };
    let (low, high) =
        match range.map(|r| r.trim_end_matches('+').split_once('-').unwrap_or((r.trim_end_matches('+'), ""))) {
            Some((low, high)) => (low.parse()?, high.parse().unwrap_or(i16::MAX)),
            None => (0, i16::MAX),
        };
    Ok((*all.start()..=last).filter(|v| (low..=high).contains(v)).collect())
}

/// Well-formed frames with invalid or empty bodies.
fn malformed(api: &str, version: i16) -> Result<Vec<(&'static str, Vec<u8>)>> {
    let header = wire::header(api, version, 5, Some("x"))?;
    let body = wire::encode_body(&format!("{api}Request"), version, &json!({}))?;
    let frame = |body: &[u8]| wire::framed(&[&header[..], body].concat());
    Ok(vec![
        ("default", frame(&body)),
        ("empty", frame(&[])),
        ("cut", frame(&body[..body.len() / 2])),
        ("too-long", frame(&[&body[..], &[0, 1, 2]].concat())),
        ("ones", frame(&[0xff; 40])),
    ])
}

/// One of the servers.
struct Side<'a> {
    server: &'a Server,
    names: Names,
    producers: Producers,
    client: RawClient,
}

impl<'a> Side<'a> {
    /// Creates the topics that the table uses: `alpha` has six records in partition 0, `beta` is compacted.
    fn prepare(server: &'a Server) -> Result<Self> {
        let info = ServerInfo::query(server)?;
        let names =
            Names { cluster: info.cluster, host: info.host, port: info.port, node: info.node, ..Names::default() };
        let mut side = Self { server, names, producers: Producers::default(), client: server.client()? };
        let keep = json!([{"name": "retention.ms", "value": "-1"}]);
        side.create("alpha", 2, &keep)?;
        side.create("beta", 1, &json!([{"name": "cleanup.policy", "value": "compact"}]))?;
        side.create("empty", 1, &keep)?;
        ready::producer(&mut side.client, 4, &json!({"transactionalId": null, "transactionTimeoutMs": 1000}))?;
        side.wait_for_groups()?;
        producers::wait_for_coordinator(&mut side.client)?;
        for count in [3, 2, 1] {
            Produce::new("alpha", 0, &Batch::of(count, T0).build()).call(&mut side.client, 9)?;
        }
        Ok(side)
    }

    /// The offsets topic is created by the first coordinator lookup. `grp` is a group with a committed offset.
    fn wait_for_groups(&mut self) -> Result<()> {
        for group in ["grp", "none", "new", "other", "cg", "cg0", "cg1", "cgs0", ""] {
            ready::group_coordinator(&mut self.client, group)?;
        }
        let partition = json!({"partitionIndex": 1, "committedOffset": 2, "committedMetadata": "md"});
        let topics = json!([{"name": "alpha", "partitions": [partition]}]);
        let commit = json!({"groupId": "grp", "generationIdOrMemberEpoch": -1, "memberId": "", "topics": topics});
        let response = self.client.call("OffsetCommit", 8, &commit)?;
        anyhow::ensure!(response["topics"][0]["partitions"][0]["errorCode"] == 0, "{response}");
        Ok(())
    }

    /// Creates a topic and waits until the broker leads it. By then the broker has applied all earlier metadata
    /// changes.
    fn create(&mut self, name: &str, partitions: i32, configs: &Value) -> Result<()> {
        let topic = json!({"name": name, "numPartitions": partitions, "replicationFactor": 1, "configs": configs});
        let reply = self.client.call("CreateTopics", 7, &json!({"topics": [topic], "timeoutMs": 30000}))?;
        anyhow::ensure!(reply["topics"][0]["errorCode"] == 0, "topic {name} was not created: {reply}");
        self.remember(&reply);
        ready::leader(&mut self.client, name, 0..partitions)
    }

    /// Returns the normalised response to a request, or `"silent"` or `"closed"`.
    fn send(&mut self, api: &str, version: i16, body: &Value) -> Result<Value> {
        let body = self.filled(version, body)?;
        poll(api, || self.request_once(api, version, &body), |response| !producers::is_busy(api, response))
    }

    fn request_once(&mut self, api: &str, version: i16, body: &Value) -> Result<Value> {
        let correlation = match self.client.send(api, version, body) {
            Ok(correlation) => correlation,
            Err(_) => {
                self.client = self.server.client()?;
                self.client.send(api, version, body)?
            }
        };
        Ok(match self.client.next_event(self.timeout(SILENCE * 4))? {
            Event::Silent => {
                self.client = self.server.client()?;
                "silent".into()
            }
            Event::Closed => {
                self.client = self.server.client()?;
                "closed".into()
            }
            Event::Frame(frame) => {
                let reply = wire::response(api, version, &frame)?;
                anyhow::ensure!(reply.correlation == correlation, "unexpected correlation id");
                self.remember(&reply.body);
                self.producers.remember(api, body, &reply.body);
                if api == "EndTxn" && reply.body["errorCode"] == 0 {
                    producers::wait_complete(&mut self.client, &body["transactionalId"])?;
                }
                let mut normal = self.names.normal(&reply.body);
                settle("", &mut normal);
                normal
            }
        })
    }

    /// Kafka never responds to some requests, so it gets only `silence`. Milena responds to all, but may be slow.
    fn timeout(&self, silence: Duration) -> Duration {
        if matches!(self.server.kind(), Kind::Kafka(_)) { silence } else { self.client.timeout }
    }

    /// Records the topic ids and names in a response.
    fn remember(&mut self, body: &Value) {
        for topic in body["topics"].as_array().into_iter().flatten() {
            if let (Some(id), Some(name)) = (topic["topicId"].as_str(), topic["name"].as_str())
                && topic["errorCode"] == 0
            {
                self.names.topics.insert(id.to_owned(), name.to_owned());
            }
        }
    }

    /// Sends a frame of this API and returns how the server reacts. A slow reaction must not be taken for none.
    fn after(&mut self, bytes: &[u8], api: &str) -> Result<Value> {
        let mut client = self.server.client()?;
        client.send_bytes(bytes)?;
        let event = match api {
            // It may have acks=0.
            "Produce" => client.reaction()?,
            // One without transactions may block the connection.
            "AddPartitionsToTxn" => client.next_event(self.timeout(SILENCE * 2))?,
            _ => client.next_event(client.timeout)?,
        };
        Ok(match event {
            Event::Frame(_) => "reply",
            Event::Closed => "closed",
            Event::Silent => "silent",
        }
        .into())
    }

    /// The body with its placeholders filled in.
    fn filled(&self, version: i16, body: &Value) -> Result<Value> {
        Ok(match body {
            Value::Object(object) => {
                let filled = object.iter().map(|(k, v)| Ok((k.clone(), self.filled(version, v)?)));
                Value::Object(filled.collect::<Result<_>>()?)
            }
            Value::Array(all) => all.iter().map(|v| self.filled(version, v)).collect::<Result<Vec<_>>>()?.into(),
            Value::String(text) => {
                let text = text.replace("$version", &version.to_string());
                match self.producers.placeholder(&text)? {
                    Some(number) => number.into(),
                    None => self.text(&text)?.into(),
                }
            }
            other => other.clone(),
        })
    }

    fn text(&self, text: &str) -> Result<String> {
        if let Some(name) = text.strip_prefix("$id:") {
            let known = self.names.topics.iter().find(|(_, n)| *n == name);
            return known.map(|(id, _)| id.clone()).with_context(|| format!("{name} has no known id"));
        }
        if let Some(count) = text.strip_prefix("$batch:") {
            return Ok(wire::base64(&Batch::of(count.parse()?, T0).build()));
        }
        Ok(match text {
            "$badcrc" => wire::base64(&Batch { crc: Some(1), ..Batch::of(1, T0) }.build()),
            "$large" => {
                let record = Record::text(0, 0, "k", &"x".repeat(1_100_000));
                wire::base64(&Batch::new(T0, vec![record]).build())
            }
            _ => text.to_owned(),
        })
    }
}

/// Masks server-specific values and sorts lists of objects.
fn settle(key: &str, value: &mut Value) {
    match value {
        Value::Object(object) => {
            for (key, inner) in object.iter_mut() {
                settle(key, inner);
            }
        }
        Value::Array(all) => {
            all.iter_mut().for_each(|inner| settle(key, inner));
            if all.first().is_some_and(Value::is_object) {
                all.sort_by_key(ToString::to_string);
            }
        }
        Value::String(text) if key == "logDir" || (key == "documentation" && !text.is_empty()) => {
            *value = "<some>".into()
        }
        Value::Number(_) if ["totalBytes", "usableBytes"].contains(&key) => *value = "<bytes>".into(),
        Value::Number(time) if TIMES.contains(&key) && time.as_i64() > Some(0) => *value = "<time>".into(),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replaces placeholders for server-assigned values with dummies of the right type.
    fn filled(value: &Value) -> Value {
        match value {
            Value::Object(object) => object.iter().map(|(key, value)| (key.clone(), filled(value))).collect(),
            Value::Array(all) => all.iter().map(filled).collect(),
            Value::String(text) if ["$pid:", "$epoch:"].iter().any(|prefix| text.starts_with(prefix)) => 1.into(),
            Value::String(text) if text.starts_with("$id:") => "dGhpc2lzbm90YXRvcGljIQ".into(),
            Value::String(text) => text.replace("$batch:", "").replace('$', "").into(),
            other => other.clone(),
        }
    }

    #[test]
    fn every_entry_of_the_tables_encodes_in_every_version() {
        let mut count = 0;
        for line in TABLE.lines().filter(|line| !line.is_empty()) {
            let entry: Value = serde_json::from_str(line).unwrap();
            let api = entry["api"].as_str().unwrap();
            for version in versions(api, entry["versions"].as_str()).unwrap() {
                if api != "Produce" {
                    let encoded = wire::encode_body(&format!("{api}Request"), version, &filled(&entry["body"]));
                    assert!(encoded.is_ok(), "{line}: {encoded:?}");
                }
                count += 1;
            }
        }
        assert!(count > 1000, "{count} requests");
    }
}

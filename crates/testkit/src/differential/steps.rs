//! Data-driven cases: topics are created, then requests are sent in order. The responses are the outcome.
//!
//! A case has `topics` (short name to `{"partitions", "configs"}`; the default is a topic `t` with one partition) and
//! `steps`, each an object with one key:
//!
//! | step | what it does |
//! |---|---|
//! | `{"produce": [[TOPIC, PARTITION, BATCH…]…], "v", "acks", "txid"}` | Produce; a topic that was not made is unknown |
//! | `{"stored": [TOPIC, PARTITION]}` | every batch with its records |
//! | `{"offsets": [TOPIC, PARTITION, TIMESTAMP…]}` | ListOffsets |
//! | `{"delete": [[TOPIC, PARTITION, OFFSET]…], "v"}` | DeleteRecords |
//! | `{"producers": [TOPIC, PARTITION]}` | DescribeProducers |
//! | `{"alter": [TOPIC, KEY, VALUE]}` | sets a configuration and waits until the broker follows it |
//!
//! The format of a BATCH is described in [`super::spec`], and the steps for share groups in [`share`].

mod share;

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

use super::context::Context;
use super::spec;
use crate::batch::Stored;
use crate::client::Event;
use crate::wait::poll;
use crate::wire;

/// The id of a nonexistent topic.
const NO_TOPIC: &str = "dGhpc2lzbm90YXRvcGljIQ";
/// First Produce version that names topics by id.
const FIRST_TOPIC_ID_VERSION: i64 = 13;
/// Range of the broker's clock while the case runs, in ms after `t0`.
const NOW: std::ops::Range<i64> = 50_000..900_000;
/// Maximum number of records in a batch that are listed individually.
const SHOWN: usize = 12;
/// Many cases write ancient timestamps, which a retention check would delete in the middle of the case.
const KEEP: (&str, &str) = ("retention.ms", "-1");

/// A running case.
struct Steps<'c, 's> {
    cx: &'c mut Context<'s>,
    /// Every batch that was sent.
    sent: Vec<Vec<u8>>,
    /// The log append times in the responses.
    times: Vec<i64>,
    /// The share consumers, by member id.
    members: BTreeMap<String, share::Member>,
}

/// Runs a data-driven case.
pub(super) fn run(cx: &mut Context<'_>, case: &Value) -> Result<Value> {
    match case["topics"].as_object() {
        None => drop(cx.create("t", 1, &[KEEP])?),
        Some(topics) => {
            for (short, topic) in topics {
                let configs = topic["configs"].as_object().cloned().unwrap_or_default();
                let mut configs: Vec<_> = configs.iter().map(|(k, v)| (&**k, v.as_str().unwrap_or_default())).collect();
                if configs.iter().all(|(key, _)| *key != KEEP.0) {
                    configs.push(KEEP);
                }
                cx.create(short, topic["partitions"].as_i64().unwrap_or(1) as i32, &configs)?;
            }
        }
    }
    let all = case["steps"].as_array().context("no steps")?;
    for id in all.iter().filter_map(|step| step["txid"].as_str()) {
        // Whether another case has used a coordinator already must not matter.
        cx.transactional(&cx.name(id))?;
    }
    let mut steps = Steps { cx, sent: Vec::new(), times: Vec::new(), members: BTreeMap::new() };
    all.iter().map(|step| steps.step(step).with_context(|| step.to_string())).collect()
}

impl Steps<'_, '_> {
    fn step(&mut self, step: &Value) -> Result<Value> {
        let topic_partition = |list: &Value| Some((list[0].as_str()?.to_owned(), list[1].as_i64()?));
        let (kind, of) = step.as_object().and_then(|step| step.iter().next()).context("no step")?;
        let at = || topic_partition(of).context("no topic and partition");
        match kind.as_str() {
            "produce" => self.produce(step),
            "delete" => self.delete(step),
            "stored" => self.stored(&at()?.0, at()?.1),
            "offsets" => self.offsets(&at()?.0, at()?.1, &of.as_array().context("a list")?[2..]),
            "producers" => {
                let topics = json!([{"name": self.cx.name(&at()?.0), "partitionIndexes": [at()?.1]}]);
                let mut response = self.cx.request("DescribeProducers", 0, json!({"topics": topics}))?;
                let mut partition = response["topics"][0]["partitions"][0].take();
                if let Some(producers) = partition["activeProducers"].as_array_mut() {
                    producers.sort_by_key(|producer| producer["producerId"].to_string());
                }
                for producer in partition["activeProducers"].as_array_mut().into_iter().flatten() {
                    if let Some(time) = producer["lastTimestamp"].as_i64() {
                        producer["lastTimestamp"] = self.time(time);
                    }
                }
                Ok(partition)
            }
            "alter" => self.alter(of),
            _ => self.share_step(kind, step),
        }
    }

    /// Normalises a timestamp. One from the broker's clock becomes `<now>`.
    fn time(&self, time: i64) -> Value {
        if NOW.contains(&time.wrapping_sub(self.cx.t0())) { "<now>".into() } else { self.cx.names.time(time) }
    }

    fn produce(&mut self, step: &Value) -> Result<Value> {
        let (v, acks) = (step["v"].as_i64().unwrap_or(12), step["acks"].as_i64().unwrap_or(-1));
        let mut topics: Vec<Value> = Vec::new();
        for entry in step["produce"].as_array().context("no entries")? {
            let entry = entry.as_array().filter(|entry| entry.len() >= 2).context("an entry")?;
            let mut bytes = Vec::new();
            for batch in &entry[2..] {
                let batch = spec::batch(self.cx.t0(), batch)?;
                bytes.extend_from_slice(&batch);
                self.sent.push(batch);
            }
            let name = self.cx.name(entry[0].as_str().context("no topic")?);
            let data = json!({"index": entry[1], "records": STANDARD.encode(&bytes)});
            match topics.last_mut().filter(|last| last["name"] == *name) {
                Some(last) => last["partitionData"].as_array_mut().context("a list")?.push(data),
                None => {
                    let id = self.cx.id(&name).unwrap_or_else(|_| NO_TOPIC.to_owned());
                    topics.push(json!({"name": name, "topicId": id, "partitionData": [data]}));
                }
            }
        }
        let unused = if v >= FIRST_TOPIC_ID_VERSION { "name" } else { "topicId" };
        topics.iter_mut().filter_map(Value::as_object_mut).for_each(|topic| drop(topic.shift_remove(unused)));
        let txid = step["txid"].as_str().map(|id| self.cx.name(id));
        let body = json!({"transactionalId": txid, "acks": acks, "timeoutMs": 10000, "topicData": topics});
        if acks == 0 { self.without_response(v as i16, &body) } else { self.with_response(v as i16, &body) }
    }

    /// Sends a Produce with acks=0 and returns how the server reacts.
    fn without_response(&mut self, v: i16, body: &Value) -> Result<Value> {
        let mut client = self.cx.connect()?;
        client.send("Produce", v, body)?;
        Ok(match client.reaction()? {
            Event::Silent => "next is answered",
            Event::Frame(_) => "answered",
            Event::Closed => "closed",
        }
        .into())
    }

    fn with_response(&mut self, v: i16, body: &Value) -> Result<Value> {
        let mut client = self.cx.connect()?;
        let correlation = client.send("Produce", v, body)?;
        let reply = match client.next_event(client.timeout)? {
            Event::Closed => return Ok("closed".into()),
            Event::Silent => return Ok("silent".into()),
            Event::Frame(frame) => wire::response("Produce", v, &frame)?,
        };
        if reply.correlation != correlation {
            bail!("unexpected correlation id");
        }
        let mut outcome = Map::new();
        for topic in reply.body["responses"].as_array().into_iter().flatten() {
            let named = self.cx.names.normal(&json!({"topicId": topic["topicId"], "name": topic["name"]}));
            let name = named["name"].as_str().or(named["topicId"].as_str()).unwrap_or_default().to_owned();
            for partition in topic["partitionResponses"].as_array().into_iter().flatten() {
                outcome.insert(format!("{name}/{}", partition["index"]), self.partition(partition));
            }
        }
        outcome.sort_keys();
        Ok(outcome.into())
    }

    /// Normalises a partition response and drops its index and empty fields.
    fn partition(&mut self, response: &Value) -> Value {
        let mut brief = self.cx.names.normal(response);
        if let Some(time) = response["logAppendTimeMs"].as_i64().filter(|time| *time != -1) {
            brief["logAppendTimeMs"] = self.time(time);
            self.times.push(time);
        }
        if let Some(brief) = brief.as_object_mut() {
            let nobody = json!({"leaderId": -1, "leaderEpoch": -1});
            brief.shift_remove("index");
            brief.retain(|_, value| !value.is_null() && *value != json!([]) && *value != nobody);
        }
        brief
    }

    fn delete(&mut self, step: &Value) -> Result<Value> {
        let mut topics = Vec::new();
        for entry in step["delete"].as_array().context("no entries")? {
            let name = self.cx.name(entry[0].as_str().context("no topic")?);
            let partitions = json!([{"partitionIndex": entry[1], "offset": entry[2]}]);
            topics.push(json!({"name": name, "partitions": partitions}));
        }
        let v = step["v"].as_i64().unwrap_or(2) as i16;
        let mut response = self.cx.request("DeleteRecords", v, json!({"topics": topics, "timeoutMs": 10000}))?;
        let mut topics = response["topics"].take();
        if let Some(topics) = topics.as_array_mut() {
            topics.sort_by_key(|topic| topic["name"].as_str().map(str::to_owned));
            let partitions = topics.iter_mut().filter_map(|topic| topic["partitions"].as_array_mut());
            partitions.for_each(|partitions| partitions.sort_by_key(|p| p["partitionIndex"].as_i64()));
        }
        Ok(topics)
    }

    fn offsets(&mut self, topic: &str, partition: i64, timestamps: &[Value]) -> Result<Value> {
        let name = self.cx.name(topic);
        timestamps
            .iter()
            .map(|requested| {
                let response = self.cx.list_offset(&name, partition as i32, spec::time(self.cx.t0(), requested)?)?;
                let time = response["timestamp"].as_i64().unwrap_or(-1);
                Ok(json!([response["errorCode"], response["offset"], self.time(time), response["leaderEpoch"]]))
            })
            .collect()
    }

    fn stored(&mut self, topic: &str, partition: i64) -> Result<Value> {
        let bytes = self.cx.stored(&self.cx.name(topic), partition as i32)?;
        let mut all = Vec::new();
        for batch in Stored::split(&bytes)? {
            let sent = self.sent.iter().find(|sent| sent.get(17..21) == Some(&batch.bytes()[17..21]));
            let sent = sent.or_else(|| self.sent.iter().find(|sent| sent.get(61..) == Some(batch.body())));
            let raw = batch.fields(sent.map_or(&[][..], Vec::as_slice));
            let mut fields = self.cx.names.normal(&raw);
            let newest = raw["maxTs"].as_i64().unwrap_or(-1);
            fields["maxTs"] = self.time(newest);
            if fields["maxTs"] == "<now>" {
                fields["answered"] = self.times.contains(&newest).into();
            }
            fields["records"] = match batch.records() {
                Ok(records) if records.len() <= SHOWN => self.cx.names.normal(&records.into()),
                Ok(records) => records.len().into(),
                // The batch was stored unchanged, although some readers cannot decode it.
                Err(error) => error.to_string().into(),
            };
            all.push(fields);
        }
        Ok(all.into())
    }

    fn alter(&mut self, of: &Value) -> Result<Value> {
        let name = self.cx.name(of[0].as_str().context("no topic")?);
        let config = json!({"name": of[1], "configOperation": 0, "value": of[2]});
        let resource = json!({"resourceType": 2, "resourceName": name, "configs": [config]});
        let body = json!({"resources": [resource], "validateOnly": false});
        let response = self.cx.call("IncrementalAlterConfigs", 1, body)?;
        let code = response["responses"][0]["errorCode"].clone();
        if code == 0 {
            self.followed(&name, &of[1], &of[2])?;
        }
        Ok(self.cx.names.normal(&json!({"errorCode": code})))
    }

    /// Waits until a config change is visible and in effect.
    fn followed(&mut self, topic: &str, key: &Value, value: &Value) -> Result<()> {
        let resource = json!({"resourceType": 2, "resourceName": topic, "configurationKeys": [key]});
        let body = json!({"resources": [resource]});
        let shown = |response: &Value| response["results"][0]["configs"][0]["value"] == *value;
        poll("DescribeConfigs", || self.cx.call("DescribeConfigs", 4, body.clone()), shown)?;
        self.cx.catch_up()
    }
}

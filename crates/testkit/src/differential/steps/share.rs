//! The steps for share partitions. They use the case's group without joining it. Each member has its own connection.
//!
//! | step | what it does |
//! |---|---|
//! | `{"state": API, "of": [TOPIC, PARTITION], "with", "v"}` | an API of the share coordinator; `with` has the partition's fields |
//! | `{"group": {KEY: VALUE…}}` | sets group configs |
//! | `{"fetch": MEMBER, "of": [[TOPIC, PARTITION, ACK…]…], "forget", "with", "v"}` | ShareFetch in the session's next epoch; `with` replaces fields |
//! | `{"poll": MEMBER, …}` | the same, repeated until it returns records |
//! | `{"ack": MEMBER, …}` | ShareAcknowledge |
//! | `{"disconnect": MEMBER}` | closes the connection |
//! | `{"transaction": RECORDS, "txid", "commit"}` | a transaction on partition 0 of `t`, left open without `commit` |
//! | `{"queue": {KEY: VALUE…}}` | gives the group a dead-letter topic with these configs |
//! | `{"letters": COUNT}` | the records of that topic, once there are this many |
//!
//! An ACK is `[FIRST, LAST, TYPE…]`. Outcomes omit error messages, and partitions without records or errors.

use anyhow::{Context as _, Result, bail};
use serde_json::{Map, Value, json};

use super::{NO_TOPIC, Steps};
use crate::batch::{Batch, Stored};
use crate::client::RawClient;
use crate::differential::context::produce_body;
use crate::differential::normalise::error;
use crate::ready;
use crate::wait::poll;

/// A member's connection and its next session epoch.
pub(super) type Member = (RawClient, i64);

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

fn merged(mut object: Value, fields: &Value) -> Value {
    fields.as_object().into_iter().flatten().for_each(|(key, value)| object[key] = value.clone());
    object
}

fn configs(values: &Value) -> Value {
    values.as_object().into_iter().flatten().map(|(name, value)| json!({"name": name, "value": value})).collect()
}

impl Steps<'_, '_> {
    pub(super) fn share_step(&mut self, kind: &str, step: &Value) -> Result<Value> {
        let name = step[kind].as_str().unwrap_or_default();
        match kind {
            "state" => self.state(name, step),
            "group" => self.configure_group(&step[kind]),
            "fetch" => self.in_session("ShareFetch", name, step),
            "ack" => self.in_session("ShareAcknowledge", name, step),
            "poll" => {
                let later = merged(step.clone(), &json!({"of": []}));
                let mut first = Some(step);
                let fetch = || self.in_session("ShareFetch", name, first.take().unwrap_or(&later));
                poll("records", fetch, |outcome| *outcome != json!({}))
            }
            "disconnect" => Ok(self.members.remove(name).is_some().into()),
            "transaction" => self.transaction(step),
            "queue" => {
                let name = self.queue_name();
                let topic =
                    json!({"name": name, "numPartitions": 1, "replicationFactor": 1, "configs": configs(&step[kind])});
                self.cx.call("CreateTopics", 7, json!({"topics": [topic], "timeoutMs": 30000}))?;
                self.configure_group(&json!({"errors.deadletterqueue.topic.name": name}))
            }
            "letters" => self.letters(&step[kind]),
            _ => bail!("no such step"),
        }
    }

    fn topic_id(&self, short: &Value) -> String {
        self.cx.id(&self.cx.name(short.as_str().unwrap_or_default())).unwrap_or_else(|_| NO_TOPIC.to_owned())
    }

    fn queue_name(&self) -> String {
        format!("dlq.{}", self.cx.name("g"))
    }

    fn state(&mut self, api: &str, step: &Value) -> Result<Value> {
        let (group, id) = (self.cx.name("g"), self.topic_id(&step["of"][0]));
        let partition = merged(json!({"partition": step["of"][1]}), &step["with"]);
        let body = json!({"groupId": group, "topics": [{"topicId": id, "partitions": [partition]}]});
        let find = json!({"keyType": 2, "coordinatorKeys": [format!("{group}:{id}:0")]});
        let summary =
            json!({"groupId": group, "topics": [{"topicId": id, "partitions": [{"partition": step["of"][1]}]}]});
        let read = || {
            // This creates the coordinator's topic.
            self.cx.call("FindCoordinator", 6, find.clone())?;
            self.cx.call("ReadShareGroupStateSummary", 1, summary.clone())
        };
        poll("the share coordinator", read, |response| {
            match response["results"][0]["partitions"][0]["errorCode"].as_i64() {
                Some(14..=16) => false,
                // Kafka's coordinator learns of a new topic after its broker.
                Some(3) => id == NO_TOPIC || step["of"][1] != 0,
                _ => true,
            }
        })?;
        let response = self.cx.call(api, step["v"].as_i64().unwrap_or(0) as i16, body)?;
        Ok(self.cx.names.normal(&response["results"][0]["partitions"][0]))
    }

    fn configure_group(&mut self, values: &Value) -> Result<Value> {
        let resource = json!({"resourceType": 32, "resourceName": self.cx.name("g"), "configs": configs(values)});
        let mut response = self.cx.request("IncrementalAlterConfigs", 1, json!({"resources": [resource]}))?;
        // Within one image, Kafka applies group configs after topics.
        self.cx.catch_up()?;
        self.cx.catch_up()?;
        Ok(response["responses"][0]["errorCode"].take())
    }

    fn in_session(&mut self, api: &str, member: &str, step: &Value) -> Result<Value> {
        let batch =
            |ack: &Value| json!({"firstOffset": ack[0], "lastOffset": ack[1], "acknowledgeTypes": items(ack)[2..]});
        let partition = |of: &Value| json!({"partitionIndex": of[1], "acknowledgementBatches": Value::from_iter(items(of)[2..].iter().map(batch))});
        let topics = items(&step["of"]).chunk_by(|a, b| a[0] == b[0]).map(
            |of| json!({"topicId": self.topic_id(&of[0][0]), "partitions": Value::from_iter(of.iter().map(partition))}),
        );
        let mut body = json!({"groupId": self.cx.name("g"), "memberId": member, "topics": Value::from_iter(topics)});
        if api == "ShareFetch" {
            let forgotten = items(&step["forget"])
                .iter()
                .map(|of| json!({"topicId": self.topic_id(&of[0]), "partitions": [of[1]]}));
            body = merged(body, &json!({"maxWaitMs": 100, "minBytes": 1, "maxRecords": 500, "batchSize": 500}));
            body["forgottenTopicsData"] = forgotten.collect();
        }
        let (mut client, mut epoch) =
            self.members.remove(member).map_or_else(|| self.cx.connect().map(|it| (it, 0)), Ok)?;
        body["shareSessionEpoch"] = epoch.into();
        let body = merged(body, &step["with"]);
        let response = client.call(api, step["v"].as_i64().unwrap_or(2) as i16, &body)?;
        if response["errorCode"] == 0 {
            epoch = body["shareSessionEpoch"].as_i64().context("no epoch")? + 1;
        }
        self.members.insert(member.to_owned(), (client, epoch));
        Ok(brief(&self.cx.names.normal(&response)))
    }

    fn transaction(&mut self, step: &Value) -> Result<Value> {
        let (id, topic) = (self.cx.name(step["txid"].as_str().context("no txid")?), self.cx.name("t"));
        let init = json!({"transactionalId": id, "transactionTimeoutMs": 600_000});
        let producer = ready::producer(self.cx.client()?, 4, &init)?;
        let producer_id = producer["producerId"].as_i64().context("no producer id")?;
        let plain = Batch::of(step["transaction"].as_u64().context("no count")? as usize, self.cx.t0());
        let batch = Batch { producer_id, producer_epoch: 0, base_sequence: 0, attributes: 0x10, ..plain };
        self.cx.call(
            "Produce",
            12,
            merged(produce_body(&topic, 0, -1, &batch.build()), &json!({"transactionalId": id})),
        )?;
        let end = self.cx.end(&topic, 0)?;
        if step["commit"].is_boolean() {
            self.cx.call(
                "EndTxn",
                5,
                json!({"transactionalId": id, "producerId": producer_id, "committed": step["commit"]}),
            )?;
            poll("the marker", || self.cx.end(&topic, 0), |now| *now > end)?;
        }
        Ok(end.into())
    }

    fn letters(&mut self, count: &Value) -> Result<Value> {
        let name = self.queue_name();
        poll("the dead letters", || Ok(self.cx.end(&name, 0).ok()), |end| *end >= count.as_i64())?;
        let mut letters = Vec::new();
        for batch in Stored::split(&self.cx.stored(&name, 0)?)? {
            letters.extend(batch.records()?.iter().map(|record| json!([record["h"], record["k"], record["v"]])));
        }
        letters.sort_by_key(Value::to_string);
        Ok(self.cx.names.normal(&letters.into()))
    }
}

/// The error of a response, or the errors and records of its partitions, and a lock timeout that is not the default.
fn brief(response: &Value) -> Value {
    if response["errorCode"] != error(0) {
        return response["errorCode"].clone();
    }
    let mut outcome = Map::new();
    let timeout = response["acquisitionLockTimeoutMs"].as_i64().filter(|ms| *ms != 30_000);
    outcome.extend(timeout.map(|ms| ("lock".to_owned(), ms.into())));
    for topic in items(&response["responses"]) {
        for data in items(&topic["partitions"]) {
            let range = |it: &Value| json!([it["firstOffset"], it["lastOffset"], it["deliveryCount"]]);
            let fields = [
                ("error", data["errorCode"].clone()),
                ("ack", error(data["acknowledgeErrorCode"].as_i64().unwrap_or(0)).into()),
                ("acquired", items(&data["acquiredRecords"]).iter().map(range).collect()),
                ("batches", items(&data["records"]).into()),
            ];
            for (key, value) in fields.into_iter().filter(|(_, value)| *value != error(0) && *value != json!([])) {
                outcome.insert(
                    format!("{}/{} {key}", topic["topicId"].as_str().unwrap_or_default(), data["partitionIndex"]),
                    value,
                );
            }
        }
    }
    outcome.sort_keys();
    outcome.into()
}

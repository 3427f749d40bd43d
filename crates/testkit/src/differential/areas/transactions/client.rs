//! Requests of a transactional producer, whose transactional id is the case's `x`.

use anyhow::{Context as _, Result, bail};
use serde_json::{Value, json};

use crate::batch::{Batch, Record};
use crate::differential::context::{Context, one_partition, produce_body};
use crate::ready;
use crate::wait::poll;

/// Attribute bit of a transactional batch.
const TRANSACTIONAL: i16 = 0x10;
const TIMEOUT_MS: i64 = 60_000;

/// The API versions that a client uses.
pub(super) struct Protocol {
    pub(super) produce: i16,
    pub(super) end: i16,
    /// Whether the client sends AddPartitionsToTxn itself.
    pub(super) adds: bool,
}

pub(super) const OLD: Protocol = Protocol { produce: 9, end: 4, adds: true };
pub(super) const NEW: Protocol = Protocol { produce: 12, end: 5, adds: false };

/// A producer id and epoch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Producer {
    pub(super) id: i64,
    pub(super) epoch: i16,
}

pub(super) fn code(response: &Value) -> i64 {
    response["errorCode"].as_i64().unwrap_or(-1)
}

fn init_body(cx: &Context<'_>, v: i16, timeout_ms: i64, own: Option<(i64, i16)>) -> Value {
    let mut body = json!({"transactionalId": cx.name("x"), "transactionTimeoutMs": timeout_ms});
    if v >= 3 {
        let (id, epoch) = own.unwrap_or((-1, -1));
        (body["producerId"], body["producerEpoch"]) = (id.into(), epoch.into());
    }
    body
}

/// Waits until a transaction coordinator is available.
pub(super) fn ready(cx: &mut Context<'_>) -> Result<()> {
    cx.transactional(&cx.name("x"))?;
    let other = json!({"transactionalId": cx.name("ready"), "transactionTimeoutMs": TIMEOUT_MS});
    ready::producer(cx.client()?, 1, &other).map(drop)
}

/// Sends InitProducerId and returns the normalised response.
pub(super) fn init(cx: &mut Context<'_>, v: i16, own: Option<(i64, i16)>) -> Result<Value> {
    let body = init_body(cx, v, TIMEOUT_MS, own);
    cx.request("InitProducerId", v, body)
}

impl Producer {
    /// Initialises a new producer for the transactional id.
    pub(super) fn new(cx: &mut Context<'_>) -> Result<Self> {
        Self::with_timeout(cx, TIMEOUT_MS)
    }

    pub(super) fn with_timeout(cx: &mut Context<'_>, timeout_ms: i64) -> Result<Self> {
        ready(cx)?;
        let body = init_body(cx, 4, timeout_ms, None);
        Self::from(&ready::producer(cx.client()?, 4, &body)?)
    }

    /// The producer in an InitProducerId or EndTxn response.
    pub(super) fn from(response: &Value) -> Result<Self> {
        if code(response) != 0 {
            bail!("no producer: {response}");
        }
        let id = response["producerId"].as_i64().context("no producer id")?;
        Ok(Self { id, epoch: response["producerEpoch"].as_i64().context("no epoch")?.try_into()? })
    }

    /// A transactional batch of this producer.
    pub(super) fn batch(self, cx: &Context<'_>, sequence: i32, values: &[&str]) -> Batch {
        let records = (0..).zip(values).map(|(at, value)| Record::text(at, at, &format!("k{at}"), value));
        Batch {
            producer_id: self.id,
            producer_epoch: self.epoch,
            base_sequence: sequence,
            attributes: TRANSACTIONAL,
            ..Batch::new(cx.t0(), records.collect())
        }
    }

    /// Adds the partition if the protocol requires it, and produces. Returns the raw partition response.
    pub(super) fn send_batch(
        self,
        cx: &mut Context<'_>,
        protocol: &Protocol,
        topic: &str,
        partition: i32,
        batch: &Batch,
    ) -> Result<Value> {
        if protocol.adds {
            let x = cx.name("x");
            add(cx, 3, &x, (self.id, self.epoch), &[(topic, &[partition])])?;
        }
        produce(cx, protocol.produce, topic, partition, batch)
    }

    /// As [`send_batch`](Self::send_batch), starting at sequence 0. Fails on an error response.
    pub(super) fn send(
        self,
        cx: &mut Context<'_>,
        protocol: &Protocol,
        topic: &str,
        partition: i32,
        values: &[&str],
    ) -> Result<()> {
        let batch = self.batch(cx, 0, values);
        let response = self.send_batch(cx, protocol, topic, partition, &batch)?;
        if code(&response) == 0 { Ok(()) } else { bail!("produce: {response}") }
    }

    /// Ends the transaction and waits for its markers. Returns the producer id and epoch to use next.
    pub(super) fn finish(self, cx: &mut Context<'_>, protocol: &Protocol, committed: bool) -> Result<Self> {
        let body = end_body(&cx.name("x"), (self.id, self.epoch), committed);
        let response = cx.call("EndTxn", protocol.end, body)?;
        if code(&response) != 0 {
            bail!("EndTxn: {response}");
        }
        wait_complete(cx)?;
        if protocol.adds { Ok(self) } else { Self::from(&response) }
    }
}

/// Produces to one partition with the transactional id `x`. Returns the raw partition response.
pub(super) fn produce(cx: &mut Context<'_>, v: i16, topic: &str, partition: i32, batch: &Batch) -> Result<Value> {
    let x = cx.name("x");
    produce_as(cx, v, Some(&x), topic, partition, batch)
}

pub(super) fn produce_as(
    cx: &mut Context<'_>,
    v: i16,
    id: Option<&str>,
    topic: &str,
    partition: i32,
    batch: &Batch,
) -> Result<Value> {
    let mut body = produce_body(topic, partition, -1, &batch.build());
    body["transactionalId"] = id.into();
    cx.transactional(&cx.name("x"))?;
    Ok(one_partition(&mut cx.call("Produce", v, body)?["responses"][0]["partitionResponses"][0]))
}

/// Sends AddPartitionsToTxn and returns the normalised response.
pub(super) fn add(
    cx: &mut Context<'_>,
    v: i16,
    id: &str,
    (producer, epoch): (i64, i16),
    topics: &[(&str, &[i32])],
) -> Result<Value> {
    let topics: Vec<_> = topics.iter().map(|(name, at)| json!({"name": name, "partitions": at})).collect();
    let body = if v < 4 {
        json!({
            "v3AndBelowTransactionalId": id, "v3AndBelowProducerId": producer,
            "v3AndBelowProducerEpoch": epoch, "v3AndBelowTopics": topics,
        })
    } else {
        let one = json!({
            "transactionalId": id, "producerId": producer, "producerEpoch": epoch, "verifyOnly": false, "topics": topics,
        });
        json!({"transactions": [one]})
    };
    let response = cx.request("AddPartitionsToTxn", v, body)?;
    Ok(with_names(response))
}

/// Sends a verify-only AddPartitionsToTxn and returns the normalised response.
pub(super) fn verify(cx: &mut Context<'_>, id: &str, (producer, epoch): (i64, i16), topic: &str) -> Result<Value> {
    let one = json!({
        "transactionalId": id, "producerId": producer, "producerEpoch": epoch, "verifyOnly": true,
        "topics": [{"name": topic, "partitions": [0]}],
    });
    let response = cx.request("AddPartitionsToTxn", 4, json!({"transactions": [one]}))?;
    Ok(with_names(response))
}

/// Replaces partition error codes with their names.
fn with_names(mut response: Value) -> Value {
    fn walk(value: &mut Value) {
        match value {
            Value::Object(object) => {
                for (key, value) in object.iter_mut() {
                    match value.as_i64().filter(|_| key == "partitionErrorCode") {
                        Some(code) => *value = crate::differential::normalise::error(code).into(),
                        None => walk(value),
                    }
                }
            }
            Value::Array(all) => all.iter_mut().for_each(walk),
            _ => {}
        }
    }
    walk(&mut response);
    response
}

pub(super) fn end_body(id: &str, (producer, epoch): (i64, i16), committed: bool) -> Value {
    json!({"transactionalId": id, "producerId": producer, "producerEpoch": epoch, "committed": committed})
}

/// Sends EndTxn and returns the normalised response.
pub(super) fn end(cx: &mut Context<'_>, v: i16, id: &str, own: (i64, i16), committed: bool) -> Result<Value> {
    cx.request("EndTxn", v, end_body(id, own, committed))
}

/// Sends DescribeTransactions and returns the transaction's raw state.
pub(super) fn describe(cx: &mut Context<'_>) -> Result<Value> {
    let body = json!({"transactionalIds": [cx.name("x")]});
    Ok(cx.call("DescribeTransactions", 0, body)?["transactionStates"][0].take())
}

/// Waits until the transaction is complete and returns its raw state.
pub(super) fn wait_complete(cx: &mut Context<'_>) -> Result<Value> {
    poll(
        "the end of the transaction",
        || describe(cx),
        |described| described["transactionState"].as_str().is_some_and(|state| state.starts_with("Complete")),
    )
}

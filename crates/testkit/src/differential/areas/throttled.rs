//! Requests over a quota. It applies to a client id of the case, so other cases on the server are not throttled.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::batch::{Batch, Record};
use crate::differential::context::{Context, produce_body};
use crate::differential::normalise::error;
use crate::requests::Fetch;

/// Bytes per second. A broker measures over at least ten seconds.
const QUOTA: usize = 1000;

/// Runs `requests` on a connection that has a quota. It is removed afterwards, because other cases list the quotas.
fn with_quota(
    cx: &mut Context<'_>,
    key: &str,
    requests: impl FnOnce(&mut Context<'_>) -> Result<Value>,
) -> Result<Value> {
    alter_quota(cx, key, false)?;
    cx.client()?.client_id = cx.name("client");
    let outcome = requests(cx);
    cx.reconnect();
    alter_quota(cx, key, true)?;
    outcome
}

fn alter_quota(cx: &mut Context<'_>, key: &str, remove: bool) -> Result<()> {
    let entity = json!([{"entityType": "client-id", "entityName": cx.name("client")}]);
    let entry = json!({"entity": entity, "ops": [{"key": key, "value": QUOTA as f64, "remove": remove}]});
    let response = cx.call("AlterClientQuotas", 1, json!({"entries": [entry]}))?;
    ensure!(response["entries"][0]["errorCode"] == 0, "{response}");
    cx.catch_up()
}

/// A batch that uses up the quota of so many seconds.
fn batch(cx: &Context<'_>, seconds: usize) -> Batch {
    Batch::new(cx.t0(), vec![Record::text(0, 0, "k", &"v".repeat(seconds * QUOTA))])
}

fn throttle_time(response: &Value) -> Duration {
    Duration::from_millis(response["throttleTimeMs"].as_u64().unwrap_or(0))
}

fn error_of(part: &Value) -> Value {
    error(part["errorCode"].as_i64().unwrap_or(-1)).into()
}

pub(super) fn produce(cx: &mut Context<'_>) -> Result<Value> {
    let topic = cx.create("t", 1, &[])?;
    with_quota(cx, "producer_byte_rate", |cx| {
        let (body, started) = (produce_body(&topic, 0, -1, &batch(cx, 60).build()), Instant::now());
        let response = cx.call("Produce", 9, body)?;
        let (delay, error) = (throttle_time(&response), error_of(&response["responses"][0]["partitionResponses"][0]));
        Ok(json!({"throttled": !delay.is_zero(), "quick": started.elapsed() < delay, "error": error}))
    })
}

pub(super) fn fetch(cx: &mut Context<'_>) -> Result<Value> {
    let topic = cx.create("t", 1, &[])?;
    cx.produce_ok(&topic, 0, &batch(cx, 13))?;
    with_quota(cx, "consumer_byte_rate", |cx| fetch_in_session(cx, &topic))
}

/// Only the second fetch has records to return.
fn fetch_in_session(cx: &mut Context<'_>, topic: &str) -> Result<Value> {
    let mut fetch = |session: &Value, epoch: i32, offset: i64| {
        let body = Fetch::new(topic, 0, offset).set("sessionId", session.clone()).set("sessionEpoch", epoch).body();
        cx.call("Fetch", 12, body)
    };
    let first = fetch(&json!(0), 0, 1)?;
    let session = &first["sessionId"];
    let (second, third) = (fetch(session, 1, 0)?, fetch(session, 2, 1)?);
    Ok(json!({
        "first": error_of(&first),
        "throttled": !throttle_time(&second).is_zero(),
        "secondError": error_of(&second),
        "secondKeepsSession": *session != 0 && second["sessionId"] == *session,
        "third": error_of(&third),
    }))
}

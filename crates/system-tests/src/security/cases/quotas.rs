//! The quota APIs, and throttling.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::Procedures;
use super::context::Context;
use crate::security::admin::quota_request;
use crate::security::connection::{Connection, if_closed};
use crate::security::responses::{brief, error, int, items, merge, sorted, text};
use crate::security::sasl::login;

pub(super) const ALL: Procedures = &[
    ("quota-alter", alter),
    ("quota-connections", connections),
    ("quota-describe", describe),
    ("quota-merge-and-remove", merge_and_remove),
    ("quota-mutations", mutations),
    ("quota-open-connection", open_connection),
    ("quota-precedence", precedence),
    ("quota-rate", rate),
    ("quota-requests", requests),
    ("quota-shared", shared),
    ("quota-throttle-time", throttle_time),
    ("quota-validate", validate),
];

/// The duration and the record size of the cases that measure a rate.
pub(super) const RATE_SECONDS: u64 = 15;
pub(super) const RATE_RECORD_BYTES: usize = 20_000;

fn entity_name(entry: &Value) -> String {
    let part =
        |part: &Value| format!("{}={}", text(&part["entityType"]), part["entityName"].as_str().unwrap_or("<default>"));
    let mut parts: Vec<_> = items(&entry["entity"]).iter().map(part).collect();
    parts.sort();
    parts.join(",")
}

/// All quotas, by entity.
fn stored(cx: &mut Context<'_>) -> Result<Value> {
    let values = |entry: &Value| -> Value {
        items(&entry["values"]).iter().map(|quota| (text(&quota["key"]), quota["value"].clone())).collect()
    };
    let response = cx.admin.call_ok("DescribeClientQuotas", 1, &json!({}))?;
    Ok(items(&response["entries"]).iter().map(|entry| (entity_name(entry), values(entry))).collect())
}

fn alter(cx: &mut Context<'_>) -> Result<Value> {
    let request = quota_request(&json!({text(&cx.case["entity"]): cx.case["values"]}));
    Ok(json!([brief(&cx.admin.call("AlterClientQuotas", 1, &request)?["entries"]), stored(cx)?]))
}

fn validate(cx: &mut Context<'_>) -> Result<Value> {
    let response = cx.request("AlterClientQuotas")?.with(&json!({"validateOnly": true})).send(&mut cx.admin)?;
    Ok(json!([error(&response), stored(cx)?]))
}

fn merge_and_remove(cx: &mut Context<'_>) -> Result<Value> {
    let (produce, consume) = ("producer_byte_rate", "consumer_byte_rate");
    let change = |(key, value): (&str, Option<i32>)| {
        cx.admin.set_quotas(&json!({cx.fill("user=$U"): {key: value}}))?;
        stored(cx)
    };
    [(produce, Some(1000)), (consume, Some(5)), (produce, None), (consume, None)].into_iter().map(change).collect()
}

fn describe(cx: &mut Context<'_>) -> Result<Value> {
    let entities = cx.fill(
        "user=$U,client-id=$R user=$U,client-id user=$U user,client-id=$R user,client-id user client-id=$R client-id",
    );
    let (bytes, connections) = (json!({"producer_byte_rate": 1e9}), json!({"connection_creation_rate": 1e6}));
    let quotas = entities.split(' ').map(|entity| (entity, bytes.clone())).collect();
    cx.admin.set_quotas(&merge(quotas, &json!({"ip=127.0.0.9": connections, "ip": connections})))?;
    let describe = |strict: bool| {
        let body = json!({"components": cx.case["components"], "strict": strict});
        let response = cx.admin.call("DescribeClientQuotas", 1, &body)?;
        let entities = sorted(items(&response["entries"]).iter().map(|entry| entity_name(entry).into()));
        Ok(match error(&response) {
            "NONE" => entities,
            name => json!({"errorCode": name, "entries": entities}),
        })
    };
    [false, true].into_iter().map(describe).collect()
}

/// Writes a record of this size to the case's topic, and returns whether the response has a throttle time.
fn is_throttled(cx: &Context<'_>, connection: &mut Connection, bytes: usize) -> Result<bool> {
    let response = connection.produce(&cx.topic, 0, bytes)?;
    ensure!(error(&response) == "NONE", "{response}");
    Ok(response["throttleTimeMs"] != 0)
}

fn precedence(cx: &mut Context<'_>) -> Result<Value> {
    cx.admin.create_topic(&cx.topic, 1)?;
    Ok(is_throttled(cx, &mut cx.log_in()?, 50_000)?.into())
}

fn shared(cx: &mut Context<'_>) -> Result<Value> {
    let (mut same, mut other_id) = (cx.log_in()?, cx.log_in()?);
    other_id.client_id.push_str("-other");
    let mut other_user = cx.connect()?.logged_in(&login("PLAIN", "root"))?;
    let mut outcome = vec![precedence(cx)?];
    for connection in [&mut same, &mut other_id, &mut other_user] {
        outcome.push(is_throttled(cx, connection, 1)?.into());
    }
    Ok(outcome.into())
}

fn open_connection(cx: &mut Context<'_>) -> Result<Value> {
    cx.prepare_topic()?;
    let mut user = cx.log_in()?;
    let before = is_throttled(cx, &mut user, 50_000)?;
    cx.admin.set_quotas(&json!({cx.fill("user=$U"): {"producer_byte_rate": 100}}))?;
    Ok(json!([before, is_throttled(cx, &mut user, 50_000)?]))
}

fn throttle_time(cx: &mut Context<'_>) -> Result<Value> {
    cx.prepare_topic()?;
    let (mut user, started) = (cx.log_in()?, Instant::now());
    let response = user.produce(&cx.topic, 0, 200_000)?;
    let (responded, throttle) = (started.elapsed(), Duration::from_millis(int(&response["throttleTimeMs"]) as u64));
    cx.request("Metadata")?.send(&mut user)?;
    Ok(json!({
        "reply": brief(&response), "atOnce": responded < throttle, "inBand": (5..40).contains(&throttle.as_secs()),
        "nextWaits": started.elapsed() > throttle / 2,
    }))
}

/// The outcome of a producer that wrote this many records in [`RATE_SECONDS`] under the case's quota.
pub(super) fn rate_outcome(cx: &Context<'_>, records: i64, was_throttled: bool) -> Value {
    let quota = int(&cx.case["quotas"][cx.fill("user=$U")]["producer_byte_rate"]) as f64;
    let band = 0.4 * quota * RATE_SECONDS as f64..1.5 * quota * (RATE_SECONDS + 11) as f64;
    json!({"inBand": band.contains(&(records as f64 * RATE_RECORD_BYTES as f64)), "throttled": was_throttled})
}

fn rate(cx: &mut Context<'_>) -> Result<Value> {
    cx.prepare_topic()?;
    let (mut user, started) = (cx.log_in()?, Instant::now());
    let (mut records, mut was_throttled) = (0, false);
    while started.elapsed().as_secs() < RATE_SECONDS {
        was_throttled |= is_throttled(cx, &mut user, RATE_RECORD_BYTES)?;
        records += 1;
    }
    Ok(rate_outcome(cx, records, was_throttled))
}

fn requests(cx: &mut Context<'_>) -> Result<Value> {
    let (request, mut user) = (cx.request("Metadata/all")?, cx.log_in()?);
    for _ in 0..3000 {
        let throttle_ms = int(&request.send(&mut user)?["throttleTimeMs"]);
        if throttle_ms > 0 {
            return Ok((throttle_ms <= 1000).into());
        }
    }
    Ok(false.into())
}

fn mutations(cx: &mut Context<'_>) -> Result<Value> {
    let create = |name| {
        let body = json!({"topics": [{"name": cx.fill(name), "numPartitions": 2, "replicationFactor": 1}]});
        let response = cx.log_in()?.call("CreateTopics", int(&cx.case["version"]) as i16, &body)?;
        Ok(json!([error(&response), response["throttleTimeMs"] != 0]))
    };
    ["$R.a", "$R.b"].into_iter().map(create).collect()
}

/// Whether connections from 127.0.0.9 are closed or slowed down.
fn connections(cx: &mut Context<'_>) -> Result<Value> {
    let (request, started) = (cx.request("ApiVersions")?, Instant::now());
    for _ in 0..60 {
        let response = if_closed("closed", request.send(&mut Connection::open_from(9, cx.addr()?)?))?;
        if response == "closed" || started.elapsed().as_secs() >= 20 {
            return Ok(true.into());
        }
    }
    Ok(false.into())
}

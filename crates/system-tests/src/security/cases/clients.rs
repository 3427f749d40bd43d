//! Cases with the Java client and kcat. `client` is their login or certificate, by default that of the case's user.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

use super::Procedures;
use super::context::Context;
use super::quotas::{RATE_RECORD_BYTES, RATE_SECONDS, rate_outcome};
use crate::security::node::principal;
use crate::security::responses::{int, items, merge, text};
use crate::security::sasl::{login, password};
use crate::system;

pub(super) const ALL: Procedures = &[
    ("java", java_principal),
    ("java-produce", |cx| produce_one(cx, 1)),
    ("java-consume", consume),
    ("java-rate", rate),
    ("java-reauth", reauthentication),
    ("java-then-kcat", java_then_kcat),
    ("kcat", kcat_principal),
];

fn java_principal(cx: &mut Context<'_>) -> Result<Value> {
    cx.node.create_identity_topics()?;
    let command = json!({"action": "list", "properties": cx.case["properties"]});
    let result = cx.suite.java()?.run(cx.node, &cx.signed(&cx.case["client"])?, command)?;
    Ok(match result["topics"].as_array() {
        Some(topics) => principal(topics.iter()),
        None if cx.case["view"] == "verdict" => json!({"verdict": "fails"}),
        None => result,
    })
}

/// Runs a command of the Java client on the case's topic.
fn java(cx: &mut Context<'_>, command: &Value) -> Result<Value> {
    cx.prepare_node()?;
    cx.prepare_topic()?;
    let common = json!({"topic": cx.topic, "group": cx.fill("$R.g"), "properties": cx.case["properties"]});
    cx.suite.java()?.run(cx.node, &merge(login("PLAIN", &cx.user), &cx.case["client"]), merge(common, command))
}

fn produce_one(cx: &mut Context<'_>, bytes: usize) -> Result<Value> {
    let result = java(cx, &json!({"action": "produce", "values": ["x".repeat(bytes)]}))?;
    Ok(result.get("sent").map(|sent| json!({"sent": sent})).unwrap_or(result))
}

fn consume(cx: &mut Context<'_>) -> Result<Value> {
    let result = java(cx, &json!({"action": "consume", "count": 1}))?;
    Ok(result.get("values").map(|values| json!({"records": items(values).len()})).unwrap_or(result))
}

fn keep_producing(cx: &mut Context<'_>, bytes: usize) -> Result<Value> {
    let result = java(cx, &json!({"action": "produce", "values": ["x".repeat(bytes)], "seconds": RATE_SECONDS}))?;
    ensure!(result["exception"].is_null(), "{result}");
    Ok(result)
}

fn rate(cx: &mut Context<'_>) -> Result<Value> {
    let result = keep_producing(cx, RATE_RECORD_BYTES)?;
    Ok(rate_outcome(cx, int(&result["sent"]), result["positive"]["produce-throttle-time-max"] == true))
}

fn reauthentication(cx: &mut Context<'_>) -> Result<Value> {
    let result = keep_producing(cx, 1)?;
    let mut outcome = json!({"sent": int(&result["sent"]) > 0});
    for metric in ["failed-reauthentication-total", "successful-reauthentication-total"] {
        outcome[metric] = result["positive"][metric].clone();
    }
    Ok(outcome)
}

fn kcat(cx: &Context<'_>, login: &Value, args: &str) -> Result<Command> {
    let protocol = cx.node.protocol(login);
    let mut args = format!("-b {} -m 60 -X security.protocol={protocol} -X ssl.ca.location=ca.crt {args}", cx.addr()?);
    if let Some(name) = login["certificate"].as_str() {
        args += &format!(" -X ssl.certificate.location={name}.crt -X ssl.key.location={name}.pem");
    }
    if let Some(mechanism) = login["mechanism"].as_str() {
        let (user, password) = (text(&login["user"]), password(login));
        args += &format!(" -X sasl.mechanism={mechanism} -X sasl.username={user} -X sasl.password={password}");
    }
    Ok(cx.suite.fixtures.command("kcat", &args))
}

fn java_then_kcat(cx: &mut Context<'_>) -> Result<Value> {
    let sent = produce_one(cx, 900_000)?;
    let mut kcat = kcat(cx, &login("PLAIN", &cx.user), &cx.fill("-C -t $T -o 1 -e -f %S;"))?;
    Ok(json!([sent, system::output(&mut kcat)?]))
}

fn kcat_principal(cx: &mut Context<'_>) -> Result<Value> {
    cx.node.create_identity_topics()?;
    let mut kcat = kcat(cx, &cx.case["client"], "-L -J")?.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    // After a failure, kcat would reconnect until its timeout.
    let log = BufReader::new(kcat.stderr.take().context("the log is piped")?);
    if let Some(failure) = log.lines().map_while(Result::ok).find(|line| line.contains("|FAIL|")) {
        kcat.kill()?;
        kcat.wait()?;
        return Ok(json!(if failure.contains("SASL authentication error") { "login refused" } else { "fails" }));
    }
    let metadata: Value = serde_json::from_slice(&kcat.wait_with_output()?.stdout)?;
    Ok(principal(items(&metadata["topics"]).iter().map(|topic| &topic["topic"])))
}

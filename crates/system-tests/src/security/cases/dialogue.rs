//! SASL dialogues: `steps` on one connection. Each has an outcome, unless it is a `wait` in seconds or has `omit`.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use milena_testkit::wire;
use serde_json::{Value, json};

use super::Procedures;
use super::context::Context;
use crate::security::connection::{Connection, if_closed};
use crate::security::responses::{brief, error, fields, items, text};

pub(super) const ALL: Procedures = &[("dialogue", |cx| run(cx, &cx.case["steps"]))];

/// One byte more than the default of `sasl.server.max.receive.size`.
const TOO_LARGE: u32 = 524_289;

/// The outcome of a login on a new connection, and its principal.
pub(super) fn try_login(cx: &Context<'_>, login: &Value) -> Result<Value> {
    run(cx, &json!([{"login": login}, {"send": "who"}]))
}

fn run(cx: &Context<'_>, steps: &Value) -> Result<Value> {
    let (mut connection, mut outcomes) = (cx.connect()?, Vec::new());
    for step in items(steps) {
        if let Some(seconds) = step["wait"].as_f64() {
            std::thread::sleep(Duration::from_secs_f64(seconds));
        } else if step["omit"] == true {
            let outcome = send(cx, &mut connection, step)?;
            anyhow::ensure!(outcome["errorCode"] == "NONE", "{step}: {outcome}");
        } else {
            outcomes.push(if_closed("closed", send(cx, &mut connection, step))?);
        }
    }
    Ok(outcomes.into())
}

fn send(cx: &Context<'_>, connection: &mut Connection, step: &Value) -> Result<Value> {
    let version = |default| step["version"].as_i64().unwrap_or(default) as i16;
    let (kind, argument) = fields(step).next().context("an empty step")?;
    Ok(match (kind.as_str(), text(argument)) {
        ("login", _) => connection.log_in(&cx.signed(argument)?)?,
        ("handshake", name) => brief(&connection.call("SaslHandshake", version(1), &json!({"mechanism": name}))?),
        ("token", token) => connection.authenticate(version(2), token)?.0,
        ("bare", token) => json!({"bytes": connection.exchange(&wire::framed(token.as_bytes()))?.len()}),
        ("send", "who") => connection.principal()?,
        ("send", "metadata") => error(&connection.call("Metadata", 13, &json!({}))?).into(),
        ("send", "versions") => error(&cx.request("ApiVersions")?.send(connection)?).into(),
        ("send", "future-versions") => {
            let frame = connection.exchange(&wire::framed(&wire::header("ApiVersions", 99, 1, None)?))?;
            error(&wire::response("ApiVersions", 0, &frame)?.body).into()
        }
        ("send", "large") => connection.exchange(&TOO_LARGE.to_be_bytes())?.into(),
        _ => bail!("unknown step {step}"),
    })
}

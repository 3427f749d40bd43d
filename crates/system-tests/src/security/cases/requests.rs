//! The permission matrix: requests of `requests.txt` from a user with the case's ACLs.

use anyhow::{Result, bail, ensure};
use milena_testkit::wait::wait_for;
use serde_json::{Value, json};

use super::Procedures;
use super::context::{Context, assignment};
use crate::security::responses::{brief, error, is_denied, items, text};

pub(super) const ALL: Procedures = &[("request", request), ("errors", errors)];

/// Sends `request` in `version`. `view` or `count` selects the form of the outcome, and `then` adds a [`state`].
fn request(cx: &mut Context<'_>) -> Result<Value> {
    let (case, mut user) = (cx.case.clone(), cx.log_in()?);
    cx.prepare_node()?;
    for step in cx.request(text(&case["request"]))?.preparation.split_whitespace() {
        match (step, step.strip_prefix("user:")) {
            ("topic", _) => cx.prepare_topic()?,
            ("share-assignment", _) => drop(assignment(cx.request("ShareGroupHeartbeat")?, &mut cx.admin)?),
            (_, Some(name)) => drop(cx.request(name)?.send(&mut user)?),
            (name, None) => cx.prepare(name)?,
        }
    }
    let mut request = cx.request(text(&case["request"]))?;
    request.version = case["version"].as_i64().map_or(request.version, |version| version as i16);
    let mut response = request.send(&mut user)?;
    if let Some(Value::Array(groups)) = response.get_mut("groups") {
        // ListGroups may also return the groups of other cases.
        groups.retain(|group| text(&group["groupId"]).starts_with(&cx.prefix));
    }
    let reply = match (text(&case["view"]), case["count"].as_str()) {
        (_, Some(list)) => json!([error(&response), response.pointer(list).map_or(0, |list| items(list).len())]),
        ("verdict", _) if !is_denied(&response) => json!({"verdict": "let through"}),
        ("refusal", _) if is_denied(&response) => json!({"verdict": "refused"}),
        ("verdict" | "error", _) => error(&response).into(),
        _ => brief(&response),
    };
    match case["then"].as_str() {
        Some(name) => Ok(json!({"reply": reply, format!("then {name}"): state(cx, name)?})),
        None => Ok(reply),
    }
}

/// The error of each of `requests`.
fn errors(cx: &mut Context<'_>) -> Result<Value> {
    cx.prepare_node()?;
    let mut user = cx.log_in()?;
    items(&cx.case["requests"]).iter().map(|name| Ok(error(&cx.request(text(name))?.send(&mut user)?))).collect()
}

/// Reads the state that a request may have changed, as the super user.
pub(super) fn state(cx: &mut Context<'_>, name: &str) -> Result<Value> {
    let group = cx.fill("$R.g");
    Ok(match name {
        "end" => cx.as_admin("ListOffsets")?["topics"][0]["partitions"][0]["offset"].clone(),
        "start_offset" => cx.as_admin("ListOffsets/earliest")?["topics"][0]["partitions"][0]["offset"].clone(),
        "exists" => (error(&cx.as_admin("Metadata")?) == "NONE").into(),
        "partitions" => items(&cx.as_admin("Metadata")?["topics"][0]["partitions"]).len().into(),
        "offset" => cx.as_admin("OffsetFetch")?["topics"][0]["partitions"][0]["committedOffset"].clone(),
        "group_exists" => items(&cx.as_admin("ListGroups")?["groups"]).iter().any(|one| one["groupId"] == group).into(),
        "retention" => json!([cx.as_admin("DescribeConfigs/topic")?["results"][0]["configs"][0]["value"]]),
        "acl_count" => items(&cx.as_admin("DescribeAcls")?["resources"]).len().into(),
        "quota_count" => items(&cx.as_admin("DescribeClientQuotas")?["entries"]).len().into(),
        "credential" => error(&cx.as_admin("DescribeUserScramCredentials/own")?).into(),
        "txn_state" => wait_for("the transaction's markers", || {
            let state = cx.as_admin("DescribeTransactions")?["transactionStates"][0]["transactionState"].clone();
            ensure!(!text(&state).starts_with("Prepare"), "{state}");
            Ok(state)
        })?,
        _ => bail!("no state named {name}"),
    })
}

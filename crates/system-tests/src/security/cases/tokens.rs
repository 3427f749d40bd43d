//! Delegation tokens. The case's user creates one, with the fields of `token` in the request.

use std::time::Duration;

use anyhow::{Result, ensure};
use aws_lc_rs::hmac;
use milena_testkit::wire;
use serde_json::{Value, json};

use super::Procedures;
use super::context::Context;
use super::dialogue::try_login;
use crate::security::connection::{Connection, if_closed};
use crate::security::responses::{brief, error, int, items, merge, text};
use crate::security::sasl::{SCRAM_256, token_login};

pub(super) const ALL: Procedures = &[
    ("token-access", access),
    ("token-apis", apis),
    ("token-create", lifetimes),
    ("token-expired-by-request", expired_by_request),
    ("token-expired-by-time", expired_by_time),
    ("token-hmac", signature),
    ("token-login", login),
    ("token-period", period),
    ("token-restart", restart),
];

fn create(cx: &mut Context<'_>) -> Result<Value> {
    let token = cx.request("CreateDelegationToken")?.with(&cx.case["token"]).send(&mut cx.log_in()?)?;
    ensure!(error(&token) == "NONE", "{token}");
    cx.variables["hmac"] = token["hmac"].clone();
    Ok(token)
}

fn api_error(cx: &Context<'_>, verb: &str, connection: &mut Connection) -> Result<&'static str> {
    Ok(error(&cx.request(&format!("{verb}DelegationToken"))?.send(connection)?))
}

fn access(cx: &mut Context<'_>) -> Result<Value> {
    let token = create(cx)?;
    if let Some(operation) = cx.case["onToken"].as_str() {
        cx.admin.grant(&cx.user, &[format!("+{operation} DelegationToken {}", text(&token["tokenId"]))])?;
    }
    let mut user = cx.node.log_in(text(&cx.case["by"]))?;
    let mut listed = |owners: Value| {
        let response = user.call_ok("DescribeDelegationToken", 3, &json!({"owners": owners}))?;
        let same = items(&response["tokens"]).iter().filter(|listed| listed["tokenId"] == token["tokenId"]);
        anyhow::Ok(same.map(|listed| listed["hmac"] == token["hmac"]).collect::<Value>())
    };
    Ok(json!({
        "listedWithHmac": listed(Value::Null)?,
        "byOwner": listed(json!([{"principalType": "User", "principalName": token["principalName"]}]))?,
        "byNoOwners": listed(json!([]))?,
        "renew": api_error(cx, "Renew", &mut user)?,
        "expire": api_error(cx, "Expire", &mut user)?,
    }))
}

fn apis(cx: &mut Context<'_>) -> Result<Value> {
    let login = token_login(SCRAM_256, &create(cx)?);
    let is_anonymous = cx.case["anonymous"] == true;
    let mut client =
        if is_anonymous { Connection::open(cx.node.server.addr())? } else { cx.connect()?.logged_in(&login)? };
    let verbs = ["Create", "Renew", "Expire", "Describe"];
    verbs.into_iter().map(|verb| Ok((verb, api_error(cx, verb, &mut client)?))).collect()
}

fn lifetimes(cx: &mut Context<'_>) -> Result<Value> {
    let token = create(cx)?;
    let mut outcome = brief(&token);
    outcome["expiresAfter"] = (int(&token["expiryTimestampMs"]) - int(&token["issueTimestampMs"])).into();
    outcome["endsAfter"] = (int(&token["maxTimestampMs"]) - int(&token["issueTimestampMs"])).into();
    outcome["hmacBytes"] = wire::from_base64(text(&token["hmac"]))?.len().into();
    Ok(outcome)
}

fn expired_by_request(cx: &mut Context<'_>) -> Result<Value> {
    let login = token_login(SCRAM_256, &create(cx)?);
    let (mut open, mut owner) = (cx.connect()?.logged_in(&login)?, cx.log_in()?);
    cx.request("ExpireDelegationToken")?.send(&mut owner)?;
    Ok(json!([try_login(cx, &login)?, if_closed("closed", open.principal())?, api_error(cx, "Renew", &mut owner)?]))
}

fn expired_by_time(cx: &mut Context<'_>) -> Result<Value> {
    let login = token_login(SCRAM_256, &create(cx)?);
    let mut open = cx.connect()?.logged_in(&login)?;
    let before = open.principal()?;
    std::thread::sleep(Duration::from_secs(18));
    Ok(json!([before, try_login(cx, &login)?, if_closed("closed", open.principal())?]))
}

fn signature(cx: &mut Context<'_>) -> Result<Value> {
    let token = create(cx)?;
    let expected = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA512, b"token-secret"), text(&token["tokenId"]).as_bytes());
    Ok((token["hmac"] == wire::base64(expected.as_ref())).into())
}

fn login(cx: &mut Context<'_>) -> Result<Value> {
    let login = merge(token_login(SCRAM_256, &create(cx)?), &cx.case["client"]);
    try_login(cx, &login)
}

/// The minutes from the issue to the expiry, after `request` with the fields of `change`.
fn period(cx: &mut Context<'_>) -> Result<Value> {
    let issued = int(&create(cx)?["issueTimestampMs"]);
    let response = cx.request(text(&cx.case["request"]))?.with(&cx.case["change"]).send(&mut cx.log_in()?)?;
    Ok(((int(&response["expiryTimestampMs"]) - issued) / 60_000).into())
}

fn restart(cx: &mut Context<'_>) -> Result<Value> {
    let login = token_login(SCRAM_256, &cx.as_admin("CreateDelegationToken/for-alice")?);
    cx.restart()?;
    let outcome = try_login(cx, &login)?;
    Ok(json!([outcome[0]["errorCode"], outcome[1]]))
}

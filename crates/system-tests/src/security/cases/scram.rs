//! The APIs that manage SCRAM users.

use anyhow::Result;
use serde_json::{Value, json};

use super::Procedures;
use super::context::Context;
use crate::security::admin::scram_upsertion;
use crate::security::connection::if_closed;
use crate::security::responses::{brief, items, merge, text};
use crate::security::sasl::{SCRAM_256, SCRAM_512, login};

pub(super) const ALL: Procedures = &[
    ("scram-alter", alter),
    ("scram-deleted", deleted),
    ("scram-describe", describe_all),
    ("scram-name", name),
    ("scram-restart", restart),
    ("scram-two-hashes", two_hashes),
];

fn login_error(cx: &Context<'_>, login: &Value) -> Result<Value> {
    Ok(cx.connect()?.log_in(login)?["errorCode"].take())
}

fn describe(cx: &mut Context<'_>) -> Result<Value> {
    Ok(brief(&cx.as_admin("DescribeUserScramCredentials/own")?))
}

fn delete_sha_256(cx: &mut Context<'_>) -> Result<Value> {
    let body = json!({"deletions": [{"name": cx.prefix, "mechanism": 1}]});
    Ok(brief(&cx.admin.call("AlterUserScramCredentials", 0, &body)?["results"]))
}

fn alter(cx: &mut Context<'_>) -> Result<Value> {
    let valid = scram_upsertion(&login(SCRAM_256, &cx.prefix))?;
    let upsertions: Value = items(&cx.case["upsertions"]).iter().map(|changes| merge(valid.clone(), changes)).collect();
    let body = json!({"upsertions": upsertions, "deletions": cx.case["deletions"]});
    Ok(json!([brief(&cx.admin.call("AlterUserScramCredentials", 0, &body)?["results"]), describe(cx)?]))
}

fn deleted(cx: &mut Context<'_>) -> Result<Value> {
    let user = login(SCRAM_256, &cx.prefix);
    cx.admin.add_scram_user(&user)?;
    let mut open = cx.connect()?.logged_in(&user)?;
    Ok(json!([
        delete_sha_256(cx)?,
        [login_error(cx, &user)?],
        if_closed("closed", open.principal())?,
        if_closed("closed", open.log_in(&user))?,
        describe(cx)?
    ]))
}

fn describe_all(cx: &mut Context<'_>) -> Result<Value> {
    let response = cx.admin.call("DescribeUserScramCredentials", 0, &json!({"users": null}))?;
    Ok(items(&response["results"]).iter().filter(|result| result["user"] == "bob").map(brief).collect())
}

fn name(cx: &mut Context<'_>) -> Result<Value> {
    let user = login(SCRAM_256, text(&cx.case["name"]));
    Ok(json!([brief(&cx.admin.add_scram_user(&user)?["results"]), [login_error(cx, &user)?]]))
}

fn restart(cx: &mut Context<'_>) -> Result<Value> {
    cx.prepare("AlterClientQuotas")?;
    cx.restart()?;
    let quotas = cx.as_admin("DescribeClientQuotas")?;
    let quotas: Vec<_> = items(&quotas["entries"]).iter().map(|entry| &entry["values"]).collect();
    Ok(json!([login_error(cx, &login(SCRAM_256, "bob"))?, quotas]))
}

fn two_hashes(cx: &mut Context<'_>) -> Result<Value> {
    let [sha_256, sha_512] = [SCRAM_256, SCRAM_512].map(|mechanism| login(mechanism, &cx.prefix));
    cx.admin.add_scram_user(&sha_256)?;
    cx.admin.add_scram_user(&sha_512)?;
    Ok(json!([describe(cx)?, delete_sha_256(cx)?, [login_error(cx, &sha_256)?], [login_error(cx, &sha_512)?]]))
}

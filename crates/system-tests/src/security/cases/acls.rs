//! How ACLs match, what they hide, and the APIs that manage them.

use anyhow::{Result, ensure};
use milena_testkit::wait::wait_for;
use serde_json::{Value, json};

use super::Procedures;
use super::context::{Context, assignment};
use super::requests::state;
use crate::security::admin::{DENY, PREFIXED, RESOURCE_TYPES, acl_request};
use crate::security::connection::{Connection, if_closed};
use crate::security::responses::{OPERATIONS, brief, error, int, is_denied, items, merge, operations, sorted, text};
use crate::security::sasl::login;

pub(super) const ALL: Procedures = &[
    ("operations", authorized_operations),
    ("patterns", patterns),
    ("principals", principals),
    ("auto-create", auto_create),
    ("grant-and-revoke", grant_and_revoke),
    ("fetch-session", fetch_session),
    ("regex-subscription", regex_subscription),
    ("secrets", secrets),
    ("filter", filter),
    ("overlapping-filters", overlapping_filters),
    ("create-acl", create_acl),
];

fn authorized_operations(cx: &mut Context<'_>) -> Result<Value> {
    cx.prepare_node()?;
    cx.prepare_topic()?;
    cx.prepare("OffsetCommit")?;
    let mut user = cx.log_in()?;
    let mut send = |name| cx.request(name)?.send(&mut user);
    let (topic, group) = (&send("Metadata")?["topics"][0], &send("DescribeGroups")?["groups"][0]);
    let mut outcome = json!({
        "topic": if is_denied(topic) { error(topic).to_owned() } else { operations(&topic["topicAuthorizedOperations"]) },
        "group": [format!("{} / {}", operations(&group["authorizedOperations"]), error(group))],
        "cluster": operations(&send("DescribeCluster")?["clusterAuthorizedOperations"]),
    });
    if cx.case["produce"] == true {
        outcome["produce"] = error(&send("Produce")?).into();
    }
    Ok(outcome)
}

fn patterns(cx: &mut Context<'_>) -> Result<Value> {
    let topics = ["$R.a", "$R.ab", "$R.abc", "$R.AB", "$R.b"].map(|name| json!({"name": cx.fill(name)}));
    let response = cx.request("Metadata")?.with(&json!({"topics": topics})).send(&mut cx.log_in()?)?;
    Ok(sorted(items(&response["topics"]).iter().filter(|topic| !is_denied(topic)).map(|topic| topic["name"].clone())))
}

fn principals(cx: &mut Context<'_>) -> Result<Value> {
    let rules: Vec<_> = items(&cx.case["create"]).iter().map(text).collect();
    let created = cx.admin.call("CreateAcls", 3, &acl_request(&cx.user, &rules)?)?;
    let clients = [
        ("U from 127.0.0.1", cx.log_in()?),
        ("U from 127.0.0.2", Connection::open_from(2, cx.addr()?)?.logged_in(&login("PLAIN", &cx.user))?),
        ("anonymous", Connection::open(cx.node.server.addr())?),
    ];
    let mut allowed = Vec::new();
    for (name, mut client) in clients {
        if !is_denied(&cx.request("Metadata")?.send(&mut client)?) {
            allowed.push(name);
        }
    }
    Ok(json!({"results": brief(&created["results"]), "may": allowed}))
}

fn auto_create(cx: &mut Context<'_>) -> Result<Value> {
    let response = cx.request("Metadata")?.with(&json!({"allowAutoTopicCreation": true})).send(&mut cx.log_in()?)?;
    if is_denied(&response) {
        return Ok(json!([error(&response), state(cx, "exists")?]));
    }
    let created = wait_for("the new topic", || {
        ensure!(state(cx, "exists")? == true, "it does not exist");
        Ok(())
    });
    Ok(json!(["let through", created.is_ok()]))
}

/// The filter for all ACLs of the case's user.
fn own_filter(cx: &Context<'_>) -> Result<Value> {
    Ok(cx
        .request("DescribeAcls")?
        .with(&json!({"resourceNameFilter": null, "principalFilter": cx.fill("User:$U")}))
        .body)
}

fn revoke(cx: &mut Context<'_>) -> Result<()> {
    cx.admin.call_ok("DeleteAcls", 3, &json!({"filters": [own_filter(cx)?]})).map(drop)
}

fn grant_and_revoke(cx: &mut Context<'_>) -> Result<Value> {
    cx.prepare_topic()?;
    let (produce, mut user) = (cx.request("Produce")?, cx.log_in()?);
    let before = produce.send(&mut user)?;
    cx.admin.grant(&cx.user, &[cx.fill("+Write Topic $T")])?;
    let granted = produce.send(&mut user)?;
    revoke(cx)?;
    Ok([before, granted, produce.send(&mut user)?].iter().map(error).collect())
}

fn fetch_session(cx: &mut Context<'_>) -> Result<Value> {
    cx.prepare_topic()?;
    let mut user = cx.log_in()?;
    let full = cx.request("Fetch")?.with(&json!({"sessionEpoch": 0})).send(&mut user)?;
    revoke(cx)?;
    cx.prepare("Produce")?;
    let incremental = user.call("Fetch", 12, &json!({"sessionId": full["sessionId"], "sessionEpoch": 1}))?;
    Ok(json!([brief(&full), brief(&incremental)]))
}

fn regex_subscription(cx: &mut Context<'_>) -> Result<Value> {
    cx.prepare_node()?;
    cx.admin.create_topic(&cx.fill("$R.hidden"), 1)?;
    let seen = &cx.admin.create_topic(&cx.fill("$R.seen"), 1)?["topics"][0]["topicId"];
    let assigned = assignment(cx.request("ConsumerGroupHeartbeat/regex")?, &mut cx.log_in()?)?;
    Ok(items(&assigned).iter().map(|topic| if topic["topicId"] == *seen { "seen" } else { "hidden" }).collect())
}

fn secrets(cx: &mut Context<'_>) -> Result<Value> {
    let response = cx.as_admin("DescribeConfigs/broker")?;
    let configs = items(&response["results"][0]["configs"]).iter();
    let mut outcome: Value = configs
        .filter(|config| items(&cx.case["keys"]).contains(&config["name"]))
        .map(|config| (text(&config["name"]), json!([config["value"], config["isSensitive"]])))
        .collect();
    let secrets = ["admin-pw", "token-secret", "store-secret", "key-secret"];
    let visible = response.to_string() + &cx.node.server.log();
    outcome["leaked"] = secrets.into_iter().filter(|secret| visible.contains(secret)).collect();
    Ok(outcome)
}

/// The ACLs that match a filter, as sorted text.
fn describe(admin: &mut Connection, filter: &Value) -> Result<Value> {
    let name = |names: &'static str, code: &Value| names.split(' ').nth(int(code) as usize).unwrap_or("?");
    let mut all = Vec::new();
    for resource in items(&admin.call_ok("DescribeAcls", 3, filter)?["resources"]) {
        let kind = name(RESOURCE_TYPES, &resource["resourceType"]);
        let pattern = if resource["patternType"] == PREFIXED { "Prefixed" } else { "Literal" };
        for acl in items(&resource["acls"]) {
            let sign = if acl["permissionType"] == DENY { '-' } else { '+' };
            let [principal, host, resource] = [&acl["principal"], &acl["host"], &resource["resourceName"]].map(text);
            let operation = name(OPERATIONS, &acl["operation"]);
            all.push(format!("{sign}{principal}@{host} {operation} {kind}:{pattern}:{resource}").into());
        }
    }
    Ok(sorted(all.into_iter()))
}

fn refused() -> Value {
    json!({"verdict": "refused"})
}

fn filter(cx: &mut Context<'_>) -> Result<Value> {
    let own = own_filter(cx)?;
    let filter = merge(own.clone(), &cx.case["filter"]);
    let described = if_closed(refused(), describe(&mut cx.node.log_in("admin")?, &filter))?;
    let deleted = cx.node.log_in("admin")?.call_ok("DeleteAcls", 3, &json!({"filters": [filter]}));
    let deleted = deleted.map(|response| items(&response["filterResults"][0]["matchingAcls"]).len().into());
    let left = items(&describe(&mut cx.admin, &own)?).len();
    Ok(json!({"described": described, "deleted": if_closed(refused(), deleted)?, "left": left}))
}

fn overlapping_filters(cx: &mut Context<'_>) -> Result<Value> {
    let own = own_filter(cx)?;
    let filters = [None, Some(cx.topic.as_str()), Some("other")]
        .map(|name| merge(own.clone(), &json!({"resourceNameFilter": name})));
    let response = cx.admin.call("DeleteAcls", 3, &json!({"filters": filters}))?;
    let results = items(&response["filterResults"]).iter();
    Ok(results.map(|result| json!([error(result), items(&result["matchingAcls"]).len()])).collect())
}

fn create_acl(cx: &mut Context<'_>) -> Result<Value> {
    let valid = acl_request(&cx.user, &[cx.fill("+Read Topic $T")])?["creations"][0].take();
    let (copy, own) = (merge(valid.clone(), &cx.case["change"]), own_filter(cx)?);
    let response = cx.node.log_in("admin")?.call("CreateAcls", 3, &json!({"creations": [valid, copy]}));
    let stored = describe(&mut cx.admin, &own)?;
    if cx.case["view"] == "refusal" {
        let verdict =
            response.map(|response| if error(&response["results"][1]) == "NONE" { response } else { refused() });
        return Ok(json!([if_closed(refused(), verdict)?, {"copyStored": items(&stored).len() > 1}]));
    }
    let results: Value = items(&response?["results"]).iter().map(brief).collect();
    Ok(json!({"results": results, "stored": stored}))
}

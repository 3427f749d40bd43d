//! Requests that manage ACLs, SCRAM users and quotas, and that write to topics.

use std::time::UNIX_EPOCH;

use anyhow::{Context, Result, bail};
use milena_testkit::batch::{Batch, Record};
use milena_testkit::requests::Produce;
use milena_testkit::wire;
use serde_json::{Value, json};

use super::connection::Connection;
use super::responses::{OPERATIONS, fields};
use super::sasl::{self, SCRAM_512};

/// The resource types, by code.
pub(super) const RESOURCE_TYPES: &str = "Unknown Any Topic Group Cluster TransactionalId DelegationToken User";
pub(super) const PREFIXED: i8 = 4;
pub(super) const DENY: i8 = 2;
const LITERAL: i8 = 3;
const ALLOW: i8 = 3;

/// The CreateAcls request for rules such as `+Read,Write Topic orders` or `-All Group prefix.. User:bob@127.0.0.1`.
/// A rule without a principal is for `user` on any host.
pub(super) fn acl_request(user: &str, rules: &[impl AsRef<str>]) -> Result<Value> {
    let code = |names: &str, name: &str| names.split(' ').position(|one| one == name).context(name.to_owned());
    let (own, mut creations) = (format!("User:{user}@*"), Vec::new());
    for rule in rules.iter().map(AsRef::as_ref) {
        let words: Vec<_> = rule[1..].splitn(4, ' ').chain([own.as_str()]).collect();
        let [operations, kind, name, subject, ..] = words[..] else { bail!("invalid ACL: {rule}") };
        let (principal, host) = subject.rsplit_once('@').with_context(|| format!("no host in {rule}"))?;
        let (name, pattern) = name.strip_suffix("..").map_or((name, LITERAL), |prefix| (prefix, PREFIXED));
        for operation in operations.split(',') {
            creations.push(json!({
                "resourceType": code(RESOURCE_TYPES, kind)?, "resourceName": name, "resourcePatternType": pattern,
                "principal": principal, "host": host, "operation": code(OPERATIONS, operation)?,
                "permissionType": if rule.starts_with('-') { DENY } else { ALLOW },
            }));
        }
    }
    Ok(json!({"creations": creations}))
}

/// The entry of AlterUserScramCredentials that permits a login.
pub(super) fn scram_upsertion(login: &Value) -> Result<Value> {
    Ok(json!({
        "name": login["user"], "mechanism": if login["mechanism"] == SCRAM_512 { 2 } else { 1 }, "iterations": 4096,
        "salt": wire::base64(b"salt"), "saltedPassword": wire::base64(&sasl::salted_password(login, b"salt", 4096)?),
    }))
}

/// The AlterClientQuotas request for an object such as `{"user=bob,client-id": {"producer_byte_rate": 100}}`. A type
/// without a name is the default entity, and null removes a quota.
pub(super) fn quota_request(quotas: &Value) -> Value {
    let part = |part: &str| match part.split_once('=') {
        Some((kind, name)) => json!({"entityType": kind, "entityName": name}),
        None => json!({"entityType": part, "entityName": null}),
    };
    let entries = fields(quotas).map(|(entity, values)| {
        let ops = fields(values)
            .map(|(key, value)| json!({"key": key, "value": value.as_f64().unwrap_or(0.0), "remove": value.is_null()}));
        json!({"entity": entity.split_terminator(',').map(part).collect::<Value>(), "ops": ops.collect::<Value>()})
    });
    json!({"entries": entries.collect::<Value>()})
}

/// A batch of one record with a value of this size.
pub(super) fn batch(bytes: usize) -> Result<Batch> {
    Ok(Batch::new(UNIX_EPOCH.elapsed()?.as_millis() as i64, vec![Record::text(0, 0, "k", &"x".repeat(bytes))]))
}

impl Connection {
    /// Creates the ACLs of `acl_request`.
    pub fn grant(&mut self, user: &str, rules: &[impl AsRef<str>]) -> Result<()> {
        self.call_ok("CreateAcls", 3, &acl_request(user, rules)?).map(drop)
    }

    /// Creates the SCRAM credential of a login.
    pub fn add_scram_user(&mut self, login: &Value) -> Result<Value> {
        self.call_ok("AlterUserScramCredentials", 0, &json!({"upsertions": [scram_upsertion(login)?]}))
    }

    /// Sets the quotas of `quota_request`.
    pub fn set_quotas(&mut self, quotas: &Value) -> Result<()> {
        self.call_ok("AlterClientQuotas", 1, &quota_request(quotas)).map(drop)
    }

    /// Requests a topic with one replica, and returns the response.
    pub(crate) fn create_topic(&mut self, name: &str, partitions: i32) -> Result<Value> {
        let topic = json!({"name": name, "numPartitions": partitions, "replicationFactor": 1});
        self.call("CreateTopics", 7, &json!({"topics": [topic]}))
    }

    /// Sends one record of this size with acks=all, and returns the response.
    pub(crate) fn produce(&mut self, topic: &str, partition: i32, bytes: usize) -> Result<Value> {
        self.call("Produce", 12, &Produce::new(topic, partition, &batch(bytes)?.build()).body())
    }
}

//! Reads responses, and reduces them to the form of the recorded outcomes.

use milena_testkit::differential::error_name;
use serde_json::{Value, json};

/// The ACL operations, by code.
pub(super) const OPERATIONS: &str = "Unknown Any All Read Write Create Delete Alter Describe ClusterAction \
    DescribeConfigs AlterConfigs IdempotentWrite CreateTokens DescribeTokens TwoPhaseCommit";

/// The fields that outcomes record in full.
const RECORDED: &str = "baseOffset committedOffset configResources coordinators credentialInfos endOffset \
    filterResults groupId groups highWatermark iterations key lowWatermark mechanism mechanisms name numPartitions \
    offset partitionResponses partitions principalName protocolType resourceName resources responses results \
    resultsByPartition resultsByTopicV3AndBelow tokenRequesterPrincipalName topic topicName topics transactionState \
    transactionStates transactionalId user";

/// The elements of an array, or none for another value.
pub(crate) fn items(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

/// The fields of an object, or none for another value.
pub(super) fn fields(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// The content of a string, or nothing for another value.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// An integer, or zero for another value.
pub(crate) fn int(value: &Value) -> i64 {
    value.as_i64().unwrap_or_default()
}

/// Replaces the fields of `object` that `changes` has.
pub(super) fn merge(mut object: Value, changes: &Value) -> Value {
    for (key, value) in fields(changes) {
        object[key] = value.clone();
    }
    object
}

/// The name of the first error at any depth of a response, or `NONE`.
pub(crate) fn error(response: &Value) -> &'static str {
    let of_field = |(key, value): (&String, &Value)| match key.ends_with("rrorCode") {
        true => error_name(int(value)),
        false => error(value),
    };
    let mut errors = fields(response).map(of_field).chain(items(response).iter().map(error));
    errors.find(|name| *name != "NONE").unwrap_or("NONE")
}

pub(super) fn is_denied(response: &Value) -> bool {
    error(response).ends_with("_AUTHORIZATION_FAILED")
}

/// The recorded fields of a response, with named codes and sorted lists.
pub(super) fn brief(response: &Value) -> Value {
    match response {
        Value::Array(all) => sorted(all.iter().map(brief)),
        Value::Object(all) => all.iter().filter_map(|(key, value)| Some((key, brief_field(key, value)?))).collect(),
        other => other.clone(),
    }
}

fn brief_field(key: &str, value: &Value) -> Option<Value> {
    Some(match key {
        "acls" | "activeProducers" | "configs" | "matchingAcls" | "members" | "records" => {
            json!(if items(value).is_empty() && text(value).is_empty() { "none" } else { "some" })
        }
        "topicId" => json!(if text(value).bytes().all(|digit| digit == b'A') { "zero" } else { "set" }),
        _ if key.ends_with("rrorCode") => error_name(int(value)).into(),
        _ if key.ends_with("uthorizedOperations") => operations(value).into(),
        _ if RECORDED.split(' ').any(|recorded| recorded == key) => brief(value),
        _ => return None,
    })
}

/// The names of the operations in a bit field.
pub(super) fn operations(bits: &Value) -> String {
    if *bits == i32::MIN {
        return "omitted".into();
    }
    let set = OPERATIONS.split(' ').enumerate().filter(|(code, _)| int(bits) & (1 << code) != 0);
    set.map(|(_, name)| name).collect::<Vec<_>>().join(" ")
}

/// An array in the order of its elements' JSON, with their keys sorted.
pub(super) fn sorted(values: impl Iterator<Item = Value>) -> Value {
    let mut values: Vec<_> = values.collect();
    values.iter_mut().for_each(Value::sort_all_objects);
    values.sort_by_cached_key(Value::to_string);
    values.into()
}

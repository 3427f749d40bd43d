use std::borrow::Cow;

use milena_io::SimRng;
use milena_metadata::ConfigResource;
use milena_protocol::MetadataRecord;
use milena_protocol::messages::{alter_configs_request, incremental_alter_configs_request};

use super::*;
use crate::testing::{TestNode, create_request};
use crate::topics::create::create_topics;

/// A node that has the topic `t`.
fn node() -> TestNode {
    let mut node = TestNode::new();
    let records = create_topics(node.guarded(), &create_request("t", 1), &[], &[], &mut SimRng::new(1)).0;
    node.commit(&records);
    node
}

/// An edit as `(key, operation, value)`.
type Edits = &'static [(&'static str, i8, Option<&'static str>)];

fn incremental_of(resources: &[(i8, &'static str, Edits)]) -> IncrementalAlterConfigsRequest<'static> {
    let config = |(name, config_operation, value): &(&'static str, i8, Option<&'static str>)| {
        incremental_alter_configs_request::AlterableConfig {
            name: Cow::Borrowed(*name),
            config_operation: *config_operation,
            value: value.map(Cow::Borrowed),
        }
    };
    let resource = |(resource_type, name, edits): &(i8, &'static str, Edits)| {
        incremental_alter_configs_request::AlterConfigsResource {
            resource_type: *resource_type,
            resource_name: Cow::Borrowed(*name),
            configs: edits.iter().map(config).collect(),
        }
    };
    let resources = resources.iter().map(resource).collect();
    IncrementalAlterConfigsRequest { resources, validate_only: false, ..Default::default() }
}

fn legacy_of(resources: &[(i8, &'static str, Edits)]) -> AlterConfigsRequest<'static> {
    let config = |(name, _, value): &(&'static str, i8, Option<&'static str>)| alter_configs_request::AlterableConfig {
        name: Cow::Borrowed(*name),
        value: value.map(Cow::Borrowed),
    };
    let resource =
        |(resource_type, name, edits): &(i8, &'static str, Edits)| alter_configs_request::AlterConfigsResource {
            resource_type: *resource_type,
            resource_name: Cow::Borrowed(*name),
            configs: edits.iter().map(config).collect(),
        };
    AlterConfigsRequest { resources: resources.iter().map(resource).collect(), validate_only: false }
}

/// Returns the error code and message for each resource.
fn incremental(node: &mut TestNode, resources: &[(i8, &'static str, Edits)]) -> Vec<(i16, String)> {
    let (records, response) = incremental_alter_configs(node.guarded(), &incremental_of(resources));
    node.commit(&records);
    let responses = response.responses.into_iter();
    responses.map(|r| (r.error_code, r.error_message.map(Cow::into_owned).unwrap_or_default())).collect()
}

fn legacy(node: &mut TestNode, resources: &[(i8, &'static str, Edits)]) -> Vec<(i16, String)> {
    let (records, response) = alter_configs(node.guarded(), &legacy_of(resources));
    node.commit(&records);
    let responses = response.responses.into_iter();
    responses.map(|r| (r.error_code, r.error_message.map(Cow::into_owned).unwrap_or_default())).collect()
}

fn value(node: &TestNode, resource: ConfigResource, key: &str) -> Option<String> {
    node.image.configs().value(&resource, key).map(str::to_owned)
}

/// Expected results of SET edits, the same for both APIs.
const SET_CASES: &[(i8, &str, Edits, i16, &str)] = &[
    (0, "x", &[("retention.ms", 0, Some("1"))], 42, "Unknown resource type 0"),
    (1, "x", &[], 42, "Unknown resource type 1"),
    (64, "x", &[], 42, "Unknown resource type 64"),
    (2, "", &[("retention.ms", 0, Some("1"))], 42, "Default topic resources are not allowed."),
    (2, "no", &[("retention.ms", 0, Some("1"))], 3, "The topic 'no' does not exist."),
    (2, "no", &[("no.such", 0, Some("1"))], 40, "Unknown topic config name: no.such"),
    (2, "no", &[], 3, "The topic 'no' does not exist."),
    (2, "__cluster_metadata", &[], 3, "The topic '__cluster_metadata' does not exist."),
    (2, "t", &[], 0, ""),
    (2, "t", &[("no.such.key", 0, Some("1"))], 40, "Unknown topic config name: no.such.key"),
    (2, "t", &[("a", 0, None), ("b", 0, None)], 42, "Null value not supported for : a, b"),
    (2, "t", &[("a", 0, Some("1")), ("a", 0, Some("2"))], 42, "Error due to duplicate config keys"),
    (
        2,
        "t",
        &[("retention.ms", 0, Some("abc"))],
        40,
        "Invalid value abc for configuration retention.ms: Not a number of type LONG",
    ),
    (4, "abc", &[], 42, "Unable to parse broker name as a base 10 number."),
    (4, "77", &[], 102, "No node with id 77 found."),
    (4, "-1", &[], 42, "Invalid negative broker ID."),
    (4, "1", &[("no.such", 0, Some("2"))], 0, ""),
    (4, "1", &[("log.cleaner.threads", 0, Some("2"))], 0, ""),
    (
        4,
        "1",
        &[("min.insync.replicas", 0, Some("2"))],
        40,
        "Broker-level min.insync.replicas cannot be altered while ELR is enabled.",
    ),
    (4, "", &[("min.insync.replicas", 0, Some("2"))], 0, ""),
    (32, "", &[("consumer.session.timeout.ms", 0, Some("45000"))], 42, "Default group resources are not allowed."),
    (32, "g", &[("consumer.session.timeout.ms", 0, Some("45000"))], 0, ""),
    (
        32,
        "g",
        &[("consumer.session.timeout.ms", 0, Some("4"))],
        40,
        "consumer.session.timeout.ms must be in the range 45000 to 60000 inclusive.",
    ),
    (32, "g", &[("no.such", 0, Some("4"))], 40, "Unknown group config name: no.such"),
    (16, "", &[("interval.ms", 0, Some("1000"))], 42, "Subscription name can't be empty"),
    (16, "m", &[("interval.ms", 0, Some("1000"))], 0, ""),
    (16, "m", &[("no.such", 0, Some("1"))], 42, "Unknown client metrics configuration: no.such"),
];

#[test]
fn values_are_set_or_rejected_with_kafkas_messages() {
    for (kind, name, edits, code, message) in SET_CASES {
        let expected = vec![(*code, (*message).to_owned())];
        assert_eq!(incremental(&mut node(), &[(*kind, name, edits)]), expected, "{kind} {name} {edits:?}");
        assert_eq!(legacy(&mut node(), &[(*kind, name, edits)]), expected, "{kind} {name} {edits:?}");
    }
    let name = incremental(&mut node(), &[(2, "a b", &[])]).remove(0);
    assert!(name.0 == 17 && name.1.starts_with("Topic name is invalid: 'a b' contains"), "{name:?}");
}

#[test]
fn operations_are_checked_with_kafkas_messages() {
    for (kind, name, edits, code, message) in [
        (
            2,
            "t",
            &[("retention.ms", 2, Some("1"))],
            40,
            "Can't APPEND to key retention.ms because its type is not LIST.",
        ),
        (
            2,
            "t",
            &[("retention.ms", 3, Some("1"))],
            40,
            "Can't SUBTRACT to key retention.ms because its type is not LIST.",
        ),
        (2, "t", &[("cleanup.policy", 2, None)], 42, "Null value not supported for : cleanup.policy"),
        (2, "t", &[("nosuch", 1, None)], 0, ""),
        (2, "t", &[("retention.ms", 4, Some("1"))], -1, ""),
        (2, "t", &[("retention.ms", -1, Some("1"))], -1, ""),
        (
            4,
            "",
            &[("min.insync.replicas", 1, None)],
            40,
            "Cluster-level min.insync.replicas cannot be removed while ELR is enabled.",
        ),
    ] as [(i8, &'static str, Edits, i16, &str); 7]
    {
        let response = incremental(&mut node(), &[(kind, name, edits)]);
        assert_eq!(response, [(code, message.to_owned())], "{kind} {name} {edits:?}");
    }
    assert_eq!(legacy(&mut node(), &[(8, "1", &[])]), [(42, "Unknown resource type 8".to_owned())]);
}

#[test]
fn list_values_support_append_subtract_and_delete() {
    let mut node = node();
    let mut policy = |edits: Edits| {
        assert_eq!(incremental(&mut node, &[(2, "t", edits)]), [(0, String::new())]);
        value(&node, ConfigResource::topic("t"), "cleanup.policy")
    };
    assert_eq!(policy(&[("cleanup.policy", 2, Some("compact"))]).as_deref(), Some("delete,compact"));
    assert_eq!(policy(&[("cleanup.policy", 3, Some("delete"))]).as_deref(), Some("compact"));
    assert_eq!(policy(&[("cleanup.policy", 1, Some("ignored"))]), None);
}

#[test]
fn alter_configs_resets_unlisted_keys() {
    let mut node = node();
    legacy(&mut node, &[(2, "t", &[("retention.ms", 0, Some("777")), ("flush.ms", 0, Some("5"))])]);
    assert_eq!(legacy(&mut node, &[(2, "t", &[("flush.ms", 0, Some("999"))])]), [(0, String::new())]);
    assert_eq!(value(&node, ConfigResource::topic("t"), "retention.ms"), None);
    assert_eq!(value(&node, ConfigResource::topic("t"), "flush.ms").as_deref(), Some("999"));
    legacy(&mut node, &[(2, "t", &[])]);
    assert!(node.image.configs().topic("t").is_none());
    incremental(&mut node, &[(4, "", &[("min.insync.replicas", 0, Some("1"))])]);
    let removes = legacy(&mut node, &[(4, "", &[("log.retention.ms", 0, Some("5000"))])]);
    assert_eq!(removes[0].1, "Cluster-level min.insync.replicas cannot be removed while ELR is enabled.");
}

#[test]
fn an_invalid_key_fails_only_its_resource() {
    let mut node = node();
    let responses = incremental(
        &mut node,
        &[
            (2, "t", &[("flush.ms", 0, Some("5")), ("no.such", 0, Some("1"))]),
            (32, "g", &[("consumer.session.timeout.ms", 0, Some("46000"))]),
        ],
    );
    assert_eq!(responses.iter().map(|a| a.0).collect::<Vec<_>>(), [40, 0]);
    assert!(node.image.configs().topic("t").is_none());
    assert!(value(&node, ConfigResource::group("g"), "consumer.session.timeout.ms").is_some());
}

#[test]
fn a_resource_that_occurs_twice_is_rejected_both_times() {
    let twice: &[(i8, &'static str, Edits)] =
        &[(2, "t", &[("flush.ms", 0, Some("5"))]), (2, "no", &[]), (2, "t", &[("flush.ms", 0, Some("6"))])];
    for responses in [incremental(&mut node(), twice), legacy(&mut node(), twice)] {
        assert_eq!(responses.iter().map(|a| a.0).collect::<Vec<_>>(), [42, 3, 42]);
        assert_eq!(responses[0].1, "Each resource must appear at most once.");
    }
}

#[test]
fn validate_only_writes_no_records() {
    let request = incremental_of(&[(2, "t", &[("flush.ms", 0, Some("5"))])]);
    let request = IncrementalAlterConfigsRequest { validate_only: true, ..request };
    let (records, response) = incremental_alter_configs(node().guarded(), &request);
    assert_eq!((records.len(), response.responses[0].error_code), (0, 0));
}

#[test]
fn a_value_may_have_32767_bytes() {
    let mut node = node();
    let long: &'static str = Box::leak(format!("0:1{}", ",1:1".repeat(8_190)).into_boxed_str());
    let key = "leader.replication.throttled.replicas";
    let set: Edits = Box::leak(Box::new([(key, 0, Some(long))]));
    assert_eq!(incremental(&mut node, &[(2, "t", set)])[0].0, 0);
    let append: Edits = &[("leader.replication.throttled.replicas", 2, Some("22:1"))];
    let message = "The configuration value cannot be added because it exceeds the maximum value size of 32767 bytes.";
    assert_eq!(incremental(&mut node, &[(2, "t", append)]), [(40, message.to_owned())]);
}

#[test]
fn changing_min_isr_clears_the_elr() {
    let request = incremental_of(&[
        (2, "t", &[("min.insync.replicas", 0, Some("2"))]),
        (4, "", &[("min.insync.replicas", 0, Some("2"))]),
    ]);
    let (records, _) = incremental_alter_configs(node().guarded(), &request);
    let cleared = |r: &MetadataRecord<'_>| match r {
        MetadataRecord::ClearElr(clear) => Some(clear.topic_name.to_string()),
        _ => None,
    };
    assert_eq!(records.iter().map(cleared).collect::<Vec<_>>(), [None, None, Some("t".into()), Some(String::new())]);
}

#[test]
fn a_brokers_value_is_recorded_again_and_a_topics_is_not() {
    let mut node = node();
    let edits: &[(i8, &'static str, Edits)] =
        &[(2, "t", &[("flush.ms", 0, Some("5"))]), (4, "1", &[("log.cleaner.threads", 0, Some("2"))])];
    incremental(&mut node, edits);
    let (records, _) = incremental_alter_configs(node.guarded(), &incremental_of(edits));
    let MetadataRecord::Config(config) = &records[0] else { panic!("{records:?}") };
    assert_eq!((records.len(), config.resource_type, &*config.resource_name), (1, 4, "1"));
}

#[test]
fn too_many_records_fail_every_resource() {
    let resources = (0..10_001).map(|i| incremental_alter_configs_request::AlterConfigsResource {
        resource_type: 32,
        resource_name: format!("g{i}").into(),
        configs: vec![incremental_alter_configs_request::AlterableConfig {
            name: "consumer.session.timeout.ms".into(),
            config_operation: 0,
            value: Some("45000".into()),
        }],
    });
    let request =
        IncrementalAlterConfigsRequest { resources: resources.collect(), validate_only: false, ..Default::default() };
    let (records, response) = incremental_alter_configs(node().guarded(), &request);
    assert!(records.is_empty() && response.responses.iter().all(|r| r.error_code == 44));
}

/// Stores a config without validation, as an older Kafka did.
fn store(node: &mut TestNode, resource_type: i8, resource: &'static str, name: &'static str, value: &'static str) {
    let record = milena_protocol::messages::ConfigRecord {
        resource_type,
        resource_name: resource.into(),
        name: name.into(),
        value: Some(value.into()),
    };
    node.commit(&[record.into()]);
}

#[test]
fn a_stored_key_that_kafka_removed_blocks_no_change_and_cannot_be_set() {
    let mut node = node();
    store(&mut node, 2, "t", "message.format.version", "2.8-IV1");
    store(&mut node, 32, "g", "removed", "1");
    store(&mut node, 16, "m", "removed", "1");
    let changes: [(i8, &str, Edits); 3] = [
        (2, "t", &[("retention.ms", 0, Some("5")), ("message.downconversion.enable", 1, None)]),
        (32, "g", &[("consumer.session.timeout.ms", 0, Some("50000"))]),
        (16, "m", &[("interval.ms", 0, Some("1000"))]),
    ];
    assert_eq!(incremental(&mut node, &changes), vec![(0, String::new()); 3]);
    let set_again = incremental(&mut node, &[(2, "t", &[("message.format.version", 0, Some("2.8-IV1"))])]);
    assert_eq!(set_again, [(40, "Unknown topic config name: message.format.version".to_owned())]);
}

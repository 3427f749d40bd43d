//! Schema validation in the broker.

use milena_testkit::batch::{Batch, Codec, Record};
use milena_testkit::cluster::{Cluster, Quorum};
use milena_testkit::requests::{Produce, create_topic};
use milena_testkit::{ports, ready, registry};

use super::nodes::assert_output;
use super::*;

const VALUES: (&str, &str) = ("confluent.value.schema.validation", "true");
const PAYLOADS: (&str, &str) = ("milena.value.payload.validation", "true");
const ORDER: &str = r#"{"type":"record","name":"shop.Order","fields":[{"name":"id","type":"string"}]}"#;
const PROTO: &str = r#"syntax = "proto3"; package shop; message A { int32 n = 1; } message B { string s = 1; }"#;
const TITLED: &str = r#"{"title":"Note","type":"object","required":["text"]}"#;

fn options() -> Options {
    Options::new(Kind::Milena(binary().into()))
}

/// A broker and the address of its registry. Schema validation must not depend on the validation of records.
fn start() -> (Server, String) {
    let address = format!("127.0.0.1:{}", ports::free());
    let options = options().set("milena.registry.listener", &address).set("milena.produce.validation", "headers");
    let server = options.start().unwrap();
    registry::await_ready(&address).unwrap();
    (server, address)
}

fn create(server: &Server, topic: &str, configs: &[(&str, &str)]) {
    create_topic(&mut server.client().unwrap(), topic, 1, configs).unwrap();
}

/// Returns the id and the GUID, each after its magic byte.
fn register(address: &str, subject: &str, format: &str, schema: &str) -> (Vec<u8>, Vec<u8>) {
    let body = json!({"schemaType": format, "schema": schema});
    let entry = registry::call(address, &format!("POST /subjects/{subject}/versions"), &body).unwrap();
    let guid = u128::from_str_radix(&entry["guid"].as_str().unwrap().replace('-', ""), 16).unwrap();
    (entry["id"].as_u64().unwrap().to_be_bytes()[3..].to_vec(), [&[1], &guid.to_be_bytes()[..]].concat())
}

fn value(bytes: &[u8]) -> Record {
    Record { key: None, value: Some(bytes.to_vec()), ..Record::text(0, 0, "", "") }
}

fn with_header(mut record: Record, part: &str, bytes: &[u8]) -> Record {
    record.headers.push((format!("__{part}_schema_id").into(), Some(bytes.to_vec())));
    record
}

/// Produces a null record and `record`, which must be rejected with this `message`, or accepted if that is empty.
#[track_caller]
fn assert_produces(server: &Server, topic: &str, record: &Record, message: &str) {
    let mut client = server.client().unwrap();
    for codec in Codec::ALL {
        let records = vec![Record { value: None, ..value(b"") }, Record { offset_delta: 1, ..record.clone() }];
        let batch = Batch::new(-1, records).with(codec).build();
        let response = Produce::new(topic, 0, &batch).call(&mut client, 9).unwrap();
        assert_eq!(response["errorCode"], if message.is_empty() { 0 } else { 87 }, "{topic} {record:?}: {response}");
        if !message.is_empty() {
            let text = &response["errorMessage"];
            assert!(text.as_str().unwrap().contains(message), "{response}");
            assert_eq!(response["recordErrors"], json!([{"batchIndex": 1, "batchIndexErrorMessage": text}]));
        }
    }
}

#[test]
fn an_id_must_be_registered_under_the_subject_of_its_key_or_value() {
    let (server, address) = start();
    create(&server, "t", &[VALUES, ("confluent.key.schema.validation", "true")]);
    assert_produces(&server, "t", &value(&[0, 0, 0, 0, 1]), "id 1 is not registered under the subject 't-value'");
    let (id, guid) = register(&address, "t-value", "AVRO", ORDER);
    let (key_id, key_guid) = register(&address, "t-key", "AVRO", r#""int""#);
    let keyed = |key: &[u8]| Record { key: Some(key.to_vec()), ..value(&id) };
    let cases = [
        (value(&id), ""),
        (value(&guid), "no schema id"),
        (value(b""), "value failed: it has no schema id"),
        (value(&id[..4]), "no schema id"),
        (value(&key_id), "id 2 is not registered"),
        (value(&[0, 255, 255, 255, 255]), "id -1 is not registered"),
        (with_header(value(b"x"), "value", &guid), ""),
        (with_header(value(b"x"), "value", &id), ""),
        (with_header(value(&id), "value", &key_guid), "GUID"),
        (with_header(with_header(value(&id), "value", &guid), "value", &key_guid), "GUID"),
        (with_header(value(&id), "value", &guid[..16]), "header is malformed"),
        (keyed(&key_id), ""),
        (keyed(&id), "'t-key'"),
        (with_header(keyed(b"x"), "key", &key_guid), ""),
        (with_header(keyed(b"x"), "value", &guid), "key failed: it has no schema id"),
    ];
    cases.iter().for_each(|(record, message)| assert_produces(&server, "t", record, message));
    let accepted = cases.iter().filter(|(_, message)| message.is_empty()).count();
    assert_eq!(end_offset(&server), (2 * accepted * Codec::ALL.len()) as u64);
    for (query, message) in [("", ""), ("?permanent=true", "not registered")] {
        registry::call(&address, &format!("DELETE /subjects/t-value{query}"), &Value::Null).unwrap();
        assert_produces(&server, "t", &value(&id), message);
    }
}

#[test]
fn the_settings_are_described_only_where_they_are_set_and_apply_at_once() {
    let server = server();
    create(&server, "t", &[]);
    let describe = || run(&server, "kafka-configs {at} --topic t --describe --all");
    assert!(!describe().contains("confluent.") && !describe().contains("milena."));
    run(&server, "config set topic t confluent.value.schema.validation=true");
    assert!(describe().contains("confluent.value.schema.validation=true"));
    assert_produces(&server, "t", &value(b"text"), "no schema id");
    assert_output(&server, "config set topic t confluent.value.subject.name.strategy=my.Own", 1, "RecordNameStrategy");
    run(&server, "config unset topic t confluent.value.schema.validation confluent.key.schema.validation");
    assert_produces(&server, "t", &value(b"text"), "");
}

#[test]
fn subjects_can_be_named_after_records() {
    let (server, address) = start();
    for (topic, strategy, prefix) in [("r", "RecordNameStrategy", ""), ("t", "TopicRecordNameStrategy", "t-")] {
        let class = format!("io.confluent.kafka.serializers.subject.{strategy}");
        create(&server, topic, &[VALUES, ("confluent.value.subject.name.strategy", &class)]);
        for (name, format, text) in
            [("shop.Order", "AVRO", ORDER), ("shop.B", "PROTOBUF", PROTO), ("Note", "JSON", TITLED)]
        {
            let (id, guid) = register(&address, &format!("{prefix}{format}"), format, text);
            assert_produces(&server, topic, &value(&id), &format!("'{prefix}<record name>'"));
            register(&address, &format!("{prefix}{name}"), format, text);
            assert_produces(&server, topic, &value(&id), "");
            assert_produces(&server, topic, &with_header(value(b""), "value", &guid), "");
        }
    }
}

#[test]
fn a_payload_must_match_its_schema() {
    let (server, address) = start();
    for (format, schema, indexes, good, bad) in [
        ("AVRO", ORDER, "", "\x02a", ["\x04a", "\x02ab", ""]),
        ("PROTOBUF", PROTO, "\x02\x02", "\x0a\x01a", ["\x0a\x02a", "\x0a", "\x07"]),
        ("JSON", TITLED, "", r#"{"text":1}"#, ["{}", r#"{"text":1"#, "[]"]),
    ] {
        create(&server, format, &[PAYLOADS]);
        let (id, guid) = register(&address, &format!("{format}-value"), format, schema);
        for (payload, message) in bad.map(|it| (it, "does not match schema id")).into_iter().chain([(good, "")]) {
            assert_produces(&server, format, &value(&[&id, indexes.as_bytes(), payload.as_bytes()].concat()), message);
            let header = [&guid, indexes.as_bytes()].concat();
            assert_produces(&server, format, &with_header(value(payload.as_bytes()), "value", &header), message);
        }
    }
}

#[test]
fn a_broker_without_a_registry_listener_accepts_an_id_as_soon_as_another_node_has_registered_it() {
    let address = format!("127.0.0.1:{}", ports::free());
    let nodes = vec![options().set("milena.registry.listener", &address), options(), options()];
    let cluster = Cluster::with_quorum(Quorum::Static, Vec::new(), nodes).unwrap();
    cluster.create_topic("t", &[&[2]], &[VALUES]).unwrap();
    let leader = cluster.node(2);
    ready::leader(&mut leader.client().unwrap(), "t", [0]).unwrap();
    registry::await_ready(&address).unwrap();
    for number in 1..=20 {
        assert_produces(leader, "t", &value(&[0, 0, 0, 0, number]), "not registered");
        let (id, _) = register(&address, "t-value", "AVRO", &format!(r#"{{"type":"int","n":{number}}}"#));
        assert_produces(leader, "t", &value(&id), "");
    }
}

#[test]
fn the_limit_on_the_values_of_a_compressed_payload_follows_max_message_bytes() {
    let (server, address) = start();
    for (topic, limit, error) in [("small", "600000", 87), ("large", "700000", 0)] {
        create(&server, topic, &[PAYLOADS, ("max.message.bytes", limit)]);
        let (id, _) = register(&address, &format!("{topic}-value"), "JSON", "{}");
        let record = value(&[id, format!("[{}0]", "0,".repeat(310_000)).into()].concat());
        let batch = Batch::new(-1, vec![record]).with(Codec::Zstd).build();
        assert_eq!(Produce::new(topic, 0, &batch).call(&mut server.client().unwrap(), 9).unwrap()["errorCode"], error);
    }
}

#[test]
fn concurrent_registrations_that_are_checked_on_workers_get_one_version_for_each_schema() {
    let (_server, address) = start();
    std::thread::scope(|scope| {
        for label in (0..4).cycle().take(12) {
            let schema = json!({"title": label.to_string().repeat(70_000)}).to_string();
            let address = &address;
            scope.spawn(move || register(address, "s", "JSON", &schema));
        }
    });
    assert_eq!(registry::call(&address, "GET /subjects/s/versions", &json!(null)).unwrap(), json!([1, 2, 3, 4]));
}

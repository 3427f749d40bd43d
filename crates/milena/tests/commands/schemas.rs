//! `produce` and `consume` with schemas.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::connecting::outputs;
use super::*;

fn registry_flags() -> String {
    format!("--schema-registry http://{} -X basic.auth.user.info={}", mock::start(|stream| stream), mock::USER_INFO)
}

#[test]
fn json_is_written_as_confluents_serializers_do_and_read_back() {
    let (server, registry) = (server(), registry_flags());
    run(&server, "topic create avro proto json -p 1");
    for sample in mock::samples() {
        let (topic, line) = (sample["topic"].as_str().unwrap(), format!("{}\n", sample["value"]));
        let message = sample["message"].as_str().map(|name| format!("--value-schema id:2 --value-message {name}"));
        produce(&server, &format!("{topic} {registry} {}", message.unwrap_or_default()), &line);
        let stored = command(&server, &format!("consume {topic} -n 1 -e -f %s")).output().unwrap().stdout;
        assert_eq!(STANDARD.encode(stored), sample["record"]);
        assert_eq!(run(&server, &format!("consume {topic} -n 1 -e {registry}")), line);
    }
}

#[test]
fn keys_files_and_tombstones_survive_a_copy_as_json() {
    let server = server();
    run(&server, "topic create avro copy -p 1");
    let file = mock::data("customer.avsc");
    let flags = format!("{} --key-schema subject:avro-key --value-schema {}", registry_flags(), file.display());
    produce(&server, &format!("avro {flags} -k | --null -"), "\"1\"|{\"name\":\"a\"}\n\n\"2\"|-\n");
    produce(&server, &format!("avro {flags} --key \"3\" --file -"), "{\n\"name\": \"b\", \"vip\": true\n}\n");
    let json = run(&server, &format!("consume avro --from 0 -e -J {flags}"));
    assert!(json.contains(r#""key":"1","value":{"name":"a","vip":false}}"#), "{json}");
    produce(&server, &format!("copy --format json {flags}"), &json);
    let hex = run(&server, "consume copy --from 0 -e -f %{k:hex}:%S:%{s:hex},");
    assert_eq!(hex, "00000000040231:3:026100,00000000040232:-1:,00000000040233:3:026201,");
}

#[test]
fn a_bad_record_is_printed_unchanged_but_a_failing_registry_stops_the_group() {
    let (server, registry) = (server(), registry_flags());
    topic(&server, "t", 1, "plain\n\0\0\0\0\x04\x06a\n\0\0\0\0\x04\x02b\n");
    let line = format!("consume t -g g --from earliest -e {registry}");
    let (records, errors) = outputs(&mut command(&server, &format!("{line} -X basic.auth.user.info=a:b")), 1);
    assert!(records == "plain\n" && errors.contains("401"), "{errors}");
    let (records, errors) = outputs(&mut command(&server, &line), 1);
    assert_eq!(records, "\0\0\0\0\x04\x06a\n\"b\"\n");
    assert!(errors.contains("the value at offset 1 of t-0: cannot decode as Avro"), "{errors}");
    outputs(&mut command(&server, &format!("produce t {registry}")), 4);
    outputs(&mut command(&server, "consume t --value-schema registry"), 2);
}

#[test]
fn a_record_is_decoded_with_its_own_schema_and_json_keeps_its_digits() {
    let (server, registry) = (server(), registry_flags());
    topic(&server, "t", 1, "\x02a\n");
    produce(&server, &format!("t {registry} --value-schema id:3"), "{}\n{\"a\":12345678901234567890123}\n");
    assert_eq!(run(&server, &format!("consume t --from 0 -c 2 {registry} --value-schema id:4")), "\"a\"\n{}\n");
    assert!(run(&server, "consume t -n 1 -e").ends_with(":12345678901234567890123}\n"));
}

#[test]
fn the_default_profile_lends_neither_its_credentials_nor_an_applications_identity() {
    let (server, home) = (server(), tempfile::tempdir().unwrap());
    topic(&server, "t", 1, "\0\0\0\0\x04\x02a\n");
    let milena = |line: &str, code| {
        outputs(command(&server, line).env("XDG_CONFIG_HOME", home.path()).env("MILENA_BOOTSTRAP_SERVERS", ""), code)
    };
    let [own, other] = [(); 2].map(|()| format!("http://{}", mock::start(|stream| stream)));
    let servers = format!("bootstrap.servers={}", server.addr());
    milena(&format!("profile set p {servers} schema.registry.url={own} bearer.auth.token=t0ken group.id=app"), 0);
    milena("profile use p", 0);
    let consume = "consume t --from 0 -e --schema-registry";
    let (records, warnings) = milena(&format!("{consume} {own}"), 0);
    assert!(records == "\"a\"\n" && warnings.contains("group.id in profile p has no effect"), "{warnings}");
    assert_eq!(run(&server, "group list -o json"), "[]\n");
    assert!(milena(&format!("{consume} {other}"), 1).1.contains("401"));
    assert!(milena(&format!("{consume} {own} -X {servers}"), 1).1.contains("401"));
    milena("profile set p sasl.oauthbearer.assertion.private.key.passphrase=t0ken", 0);
    assert!(!milena("profile describe p", 0).0.contains("t0ken"));
}

/// The flags of a registry with these schemas, whose ids start at 1. All are versions of `t-key` and `t-value`. A GUID
/// repeats the id in each byte.
fn registry_of(schemas: &'static [(&str, &str)]) -> String {
    let respond = move |target: &str| -> Result<Value, u16> {
        let id: usize = match Vec::from_iter(target.split(['/', '?']))[1..] {
            ["schemas", "ids", _, "subjects", ..] => return Ok(json!(["t-key", "t-value"])),
            ["schemas", "ids", id, ..] => id.parse().unwrap(),
            ["schemas", "guids", guid] => guid[..2].parse().unwrap(),
            ["subjects", "t-key" | "t-value" | "other-value", ..] => schemas.len(),
            _ => return Err(404),
        };
        let (kind, schema) = schemas.get(id - 1).ok_or(404u16)?;
        let guid = [4, 2, 2, 2, 6].map(|bytes| format!("{id:02}").repeat(bytes)).join("-");
        Ok(json!({ "id": id, "guid": guid, "schemaType": kind, "schema": schema }))
    };
    let address = mock::start_with(|stream| stream, respond);
    format!("--schema-registry http://{address} -X basic.auth.user.info={}", mock::USER_INFO)
}

const EVENTS: (&str, &str) =
    ("PROTOBUF", "syntax = 'proto3'; message On { int32 n = 1; } message Off { int32 n = 1; }");

fn stored(server: &Server, topic: &str) -> String {
    run(server, &format!("consume {topic} --from 0 -e -f %{{h:hex}}/%{{k:hex}}/%S/%{{s:hex}};"))
}

#[test]
fn a_copy_as_json_has_the_bytes_of_the_original() {
    let server = server();
    let registry = registry_of(&[EVENTS, ("AVRO", r#"["null", "long"]"#), ("JSON", "{}"), ("AVRO", r#""bytes""#)]);
    run(&server, "topic create t new -p 1");
    let values = [
        "\0\0\0\0\x01\x02\x02\x08\x07",
        "\0\0\0\0\x02\0",
        "\0\0\0\0\x03[1.50,1e400,12345678901234567890123]",
        "\0\0\0\0\x04no length",
        "plain",
    ];
    let in_header = json!({ "value": "\x08\x07", "headers": { "__value_schema_id": "\x01".repeat(17) + "\x02\x02" } });
    let lines = values.iter().map(|value| json!({ "value": value })).chain([in_header, json!({ "value": null })]);
    produce(&server, "t --format json", &Vec::from_iter(lines.map(|line| line.to_string())).join("\n"));
    let original = stored(&server, "t");
    let json = run(&server, &format!("consume t --from 0 -e -J {registry}"));
    assert_eq!(json.matches(r#""value":{"n":7}"#).count(), 2, "{json}");
    for (topic, copies) in [("new", 1), ("t", 2)] {
        produce(&server, &format!("{topic} --format json {registry}"), &json);
        assert_eq!(stored(&server, topic), original.repeat(copies));
    }
}

#[test]
fn a_copy_with_another_schema_keeps_its_type_and_digits_or_fails() {
    let server = server();
    let source = registry_of(&[EVENTS, ("JSON", "{}"), ("AVRO", r#""float""#)]);
    let reordered = registry_of(&[("PROTOBUF", "syntax = 'proto3'; message Off { int32 n = 1; } message On {}")]);
    let renamed = registry_of(&[("PROTOBUF", "syntax = 'proto3'; message On { int32 n = 1; }")]);
    topic(
        &server,
        "t",
        1,
        "\0\0\0\0\x01\x02\x02\x08\x07\n\0\0\0\0\x01\0\x10\x07\n\0\0\0\0\x0216777217\n\0\0\0\0\x021.50\n",
    );
    run(&server, "topic create other -p 1");
    let file = tempfile::NamedTempFile::new().unwrap();
    for (offset, target, cause) in [
        (0, &reordered, ""),
        (0, &renamed, "from Off to On"),
        (1, &reordered, "fields that its schema lacks"),
        (2, &source, "16777217 would be rounded"),
        (3, &source, ""),
    ] {
        std::fs::write(&file, run(&server, &format!("consume t --from {offset} -c 1 -J {source}"))).unwrap();
        let mut copy = command(&server, &format!("produce other --format json {target}"));
        let errors = outputs(copy.stdin(file.reopen().unwrap()), (!cause.is_empty()).into()).1;
        assert!(errors.contains(cause), "{errors}");
    }
    assert_eq!(stored(&server, "other"), "//8/0000000001000807;//9/00000000030000c03f;");
}

#[test]
fn keys_and_values_can_name_their_schema_in_headers() {
    let server = server();
    let registry = registry_of(&[("AVRO", r#"{"type": "int", "logicalType": "date"}"#)]);
    let flags = format!("{registry} --key-schema registry --value-schema registry");
    run(&server, "topic create t -p 1");
    produce(&server, &format!("t {flags} --schema-id-header --key 1"), "\"1970-01-03\"\n");
    assert_eq!(stored(&server, "t"), format!("__value_schema_id={0},__key_schema_id={0}/02/1/04;", "01".repeat(17)));
    assert_eq!(
        run(&server, &format!("consume t --from 0 -e {flags} --readable -f %k%s")),
        r#""1970-01-02""1970-01-03""#
    );
}

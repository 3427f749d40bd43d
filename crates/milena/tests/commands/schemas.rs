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

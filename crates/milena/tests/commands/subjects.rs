//! `milena schema`, and the listener of the built-in registry.

use std::net::TcpStream;

use milena::testing::{Broker, Cluster};
use tempfile::TempDir;

use super::connecting::outputs;
use super::nodes::{Process, assert_output, at, port_range, run_json};
use super::*;

const LISTENERS: &str = "--override milena.console.listener= --override milena.metrics.listener=127.0.0.1:0 \
                         --override milena.registry.listener=";
const PROTO: &str = "// Größe\nsyntax = \"proto3\";\nmessage M {\n    int32 a = 1;\n}\n";

/// The commands get only the broker's address.
pub(super) fn start() -> (Broker, Server) {
    prepare_test();
    let broker = Broker::options().schema_registry().in_memory().start();
    let server = at(&broker.bootstrap_servers());
    (broker, server)
}

fn record(name: &str, field_type: &str) -> String {
    json!({ "type": "record", "name": name, "fields": [{ "name": "amount", "type": field_type }] }).to_string()
}

fn save(dir: &TempDir, name: &str, contents: impl AsRef<[u8]>) -> String {
    let path = dir.path().join(name);
    std::fs::write(&path, contents).unwrap();
    path.display().to_string()
}

#[test]
fn a_subject_is_registered_checked_compared_and_deleted() {
    let (_broker, server) = start();
    let dir = TempDir::new().unwrap();
    let [int, long, string, invalid] =
        ["int", "long", "string", "nope"].map(|it| save(&dir, &format!("{it}.avsc"), record("Order", it)));
    for (line, code, text) in [
        (&*format!("check a/é {int}"), 0, "has no versions"),
        (&format!("check a/é {invalid}"), 1, "nope"),
        (&format!("register a/é {int}"), 0, "version  1"),
        (&format!("check a/é {string}"), 1, "amount"),
        (&format!("register a/é {string}"), 1, "amount"),
        (&format!("check a/é {long} --version latest"), 0, "is compatible with"),
        (&format!("diff a/é --file {long}"), 0, "+      \"type\": \"long\""),
        (&format!("register a/é {long}"), 0, "version  2"),
        ("diff a/é", 0, "-      \"type\": \"int\""),
        ("show --id 1", 0, "\"int\""),
        ("config a/é --set compatibility=none --set mode=readonly", 0, "NONE"),
        ("config a/é --set compat=none", 2, "expected mode"),
        ("config a/é --reset", 0, "BACKWARD"),
        ("delete a/é", 0, "dry run"),
        ("delete a/é --version latest --execute", 0, "versions   2"),
        ("show a/é", 0, "\"int\""),
        ("list a/é --deleted", 0, "true"),
        ("delete a/é --permanent --execute", 0, "1,2"),
        ("show a/é", 4, "not found"),
        ("register s missing.avsc", 4, "missing.avsc"),
        (&format!("register \u{202e} {int}"), 0, "\\u202e"),
    ] {
        assert_output(&server, &format!("schema {line}"), code, text);
    }
}

#[test]
fn a_history_of_several_scales_does_not_block_its_subject() {
    let (_broker, server) = start();
    let dir = TempDir::new().unwrap();
    let register = |precision: u8, scale: u8, code, text| {
        let schema = json!({ "type": "bytes", "logicalType": "decimal", "precision": precision, "scale": scale });
        assert_output(&server, &format!("schema register s {}", save(&dir, "s.avsc", schema.to_string())), code, text);
    };
    run(&server, "schema config s --set compatibility=none");
    register(8, 1, 0, "version  1");
    register(8, 2, 0, "version  2");

    run(&server, "schema config s --set compatibility=full_transitive");
    register(9, 1, 1, "scale 1");
    register(9, 2, 0, "version  3");
}

#[test]
fn references_are_explained_and_no_version_is_lost_by_accident() {
    let (_broker, server) = start();
    let dir = TempDir::new().unwrap();
    let money = save(&dir, "money.avsc", record("Money", "int"));
    let order = save(&dir, "order.avsc", record("Order", "Money"));
    let proto = save(&dir, "a.proto", "syntax = 'proto3'; import 'b.proto'; message A { B b = 1; }");
    let json = save(&dir, "a.json", r#"{"$ref": "b.json"}"#);
    for (line, code, text) in [
        (&*format!("register order {order}"), 1, "--reference"),
        (&format!("register a {proto}"), 1, "--reference"),
        (&format!("check a {json}"), 1, "--reference"),
        (&format!("register money {money}"), 0, "version"),
        (&format!("register order {order} -r Money=money"), 0, "version"),
        ("delete money", 1, "id 2 refers to version 1"),
        ("delete order --execute", 0, "true"),
        ("delete money --permanent --execute", 1, "id 2 refers to version 1"),
        ("delete money", 0, "dry run"),
        ("config order --set mode=IMPORT", 0, "IMPORT"),
        ("show --id 2", 0, "Order"),
    ] {
        assert_output(&server, &format!("schema {line}"), code, text);
    }
}

#[test]
fn a_file_is_the_same_schema_however_it_is_saved() {
    let (_broker, server) = start();
    let dir = TempDir::new().unwrap();
    for (id, name, text, schema_type) in [
        (1, "m.PROTO", PROTO, "PROTOBUF"),
        (2, "avro.json", &record("R", "int"), "AVRO"),
        (3, "s.json", "{\n\"title\": \"Größe\"}", "JSON"),
    ] {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16 = Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes));
        for bytes in [text.as_bytes(), windows.as_bytes(), &utf16, text.replace('\n', "\r").as_bytes()] {
            let file = save(&dir, name, bytes);
            assert_eq!(run_json(&server, &format!("schema register {name} {file}"))["id"], id);
            assert_eq!(run(&server, &format!("schema diff {name} --file {file}")), "");
        }
        let guid = run_json(&server, &format!("schema show {name}"))["guid"].take();
        assert_eq!(
            run_json(&server, &format!("schema show --guid {}", guid.as_str().unwrap()))["schemaType"],
            schema_type
        );
    }
    let request = save(&dir, "request.json", r#"{"schema": "\"int\""}"#);
    assert_output(&server, &format!("schema register s {request}"), 2, "its field `schema`");
}

#[test]
fn an_import_reproduces_the_export_unless_an_id_is_taken() {
    let [(_first, source), (_second, target), (_third, used)] = [(); 3].map(|()| start());
    let dir = TempDir::new().unwrap();
    let [int, long] = ["int", "long"].map(|it| save(&dir, &format!("{it}.avsc"), record("Money", it)));
    let order = save(&dir, "order.avsc", record("Order", "Money"));
    let proto = save(&dir, "m.proto", PROTO);
    for line in [
        &*format!("register z {int}"),
        &format!("register a {order} -r Money=z"),
        &format!("register z {long}"),
        &format!("register :.c:z {long}"),
        &format!("register :.c:a {order} -r Money=z:1"),
        &format!("register hidden {proto}"),
        "delete a --execute",
        "delete z --version 1 --execute",
        "config hidden --set alias=z",
        "config other-name --set alias=z",
        "config z --set validateNewSchemas=false",
        "config z --set compatibility=FULL --set mode=READONLY",
        "config :.c: --set compatibility=NONE",
        "config --set compatibility=FORWARD",
    ] {
        run(&source, &format!("schema {line}"));
    }
    let file = save(&dir, "export.json", "");
    assert_eq!(run_json(&source, &format!("schema export {file}")), json!({ "subjects": 6, "versions": 6 }));
    let exported = std::fs::read_to_string(&file).unwrap();
    assert!(exported.contains("validateNewSchemas"), "{exported}");
    // As after an interrupted import.
    run(&target, "schema config a --set mode=IMPORT");
    for (flag, new) in [("--dry-run", 6), ("", 6), ("", 0)] {
        assert_eq!(run_json(&target, &format!("schema import {file} {flag}"))["new_versions"], new);
    }
    assert_eq!(run(&target, "schema export"), exported);

    let mut edited: Value = serde_json::from_str(&exported).unwrap();
    edited["subjects"]["z"]["versions"][1]["metadata"] = json!({ "properties": { "a": "b" } });
    assert_output(&target, &format!("schema import {}", save(&dir, "edited.json", edited.to_string())), 1, "conflicts");

    run(&used, &format!("schema register own {proto}"));
    assert_output(&used, &format!("schema import {file}"), 1, "z version 1 (id 1) conflicts with the registry's own");
    let truncated = save(&dir, "part.json", &exported[..exported.len() / 2]);
    assert_output(&used, &format!("schema import {truncated}"), 1, "EOF");
    assert_eq!(run(&used, "schema list"), "SUBJECT\nown\n");
}

#[test]
fn records_use_the_built_in_registry_only_on_request() {
    let (mut broker, server) = start();
    let dir = TempDir::new().unwrap();
    run(&server, &format!("schema register t-value {}", save(&dir, "s.avsc", "\"string\"")));
    run(&server, "topic create t");
    broker.start_again();
    produce(&server, "t --value-schema registry", "\"a\"\n");
    assert_eq!(run(&server, "consume t --from 0 -e --value-schema registry"), "\"a\"\n");
    assert_eq!(run(&server, "consume t --from 0 -e"), "\0\0\0\0\x01\x02a\n");
    let milena = |line: &str| {
        outputs(command(&server, line).env("XDG_CONFIG_HOME", dir.path()).env("MILENA_BOOTSTRAP_SERVERS", ""), 0).0
    };
    milena(&format!("profile set only-registry schema.registry.url={}", broker.schema_registry_url()));
    assert_eq!(milena("schema list --profile only-registry"), "SUBJECT\nt-value\n");
}

#[test]
fn a_test_cluster_serves_the_registry_on_each_running_node() {
    prepare_test();
    let mut cluster = Cluster::options().schema_registry().in_memory().start_cluster(3);
    let server = at(&cluster.address(2));
    let dir = TempDir::new().unwrap();
    let url = cluster.schema_registry_url(1);
    run(&server, &format!("schema register s {} --schema-registry {url}", save(&dir, "s.avsc", "\"int\"")));
    cluster.stop(1);
    assert!(TcpStream::connect(url.trim_start_matches("http://")).is_err());
    assert_output(&server, "schema show s", 0, "int");
    cluster.restart(1);
    assert_output(&server, &format!("schema show s --schema-registry {url}"), 0, "int");
}

/// Sends a request and returns the status. The connection stays open.
fn status(stream: &TcpStream, request: &str, header: &str) -> u16 {
    let mut reader = BufReader::new(stream);
    reader.get_mut().write_all(format!("{request} HTTP/1.1\r\n{header}\r\n\r\n").as_bytes()).unwrap();
    let lines = Vec::from_iter(reader.by_ref().lines().map(Result::unwrap).take_while(|line| !line.is_empty()));
    let length = lines.iter().find_map(|line| line.strip_prefix("content-length: ")).unwrap();
    reader.read_exact(&mut vec![0; length.parse().unwrap()]).unwrap();
    lines[0][9..12].parse().unwrap()
}

#[test]
fn the_listener_keeps_idle_clients_and_rejects_web_pages() {
    let dir = TempDir::new().unwrap();
    let mut node =
        Process::spawn(dir.path(), &format!("--nodes 2 --listen 127.0.0.1:0 {LISTENERS}127.0.0.1:0")).ready();
    let address = node.line("milena: schema registry at http://");
    let connect = || TcpStream::connect(&address).unwrap();
    let idle = Vec::from_iter((0..200).map(|_| connect()));
    let probe = TcpStream::connect(node.line("milena: metrics at http://").trim_end_matches("/metrics")).unwrap();
    assert_eq!(status(&probe, "GET /livez", "host: localhost"), 200);
    assert!(idle.iter().rev().all(|stream| status(stream, "GET /", "host: localhost") == 200));
    for (request, header, expected) in [
        ("GET /subjects", "host: site.test", 403),
        ("DELETE /subjects/s", "host: localhost\r\norigin: null", 403),
        ("POST /subjects/s", "content-length: 5000000", 413),
    ] {
        assert_eq!(status(&connect(), request, header), expected, "{header}");
    }
    assert_eq!(run(&at(&node.line("milena: node 2 listens on ")), "schema list"), "SUBJECT\n");
}

#[test]
fn a_dropped_setting_is_accepted_with_a_warning() {
    let dir = TempDir::new().unwrap();
    let mut node = Process::spawn(dir.path(), &format!("--listen 127.0.0.1:0 {LISTENERS}127.0.0.1:0")).ready();
    let server = at(&node.line("milena: PLAINTEXT listens on "));
    run(&server, "schema config s --set validateNewSchemas=false --set defaultRuleSet={}");
    node.line(r#"settings=["defaultRuleSet"]"#);
}

#[test]
fn the_flag_turns_the_registry_off() {
    let dir = TempDir::new().unwrap();
    let arguments = format!("--no-registry --listen 127.0.0.1:0 {LISTENERS}127.0.0.1:0");
    let mut node = Process::spawn(dir.path(), &arguments).ready();
    assert!(!node.log().contains("registry"));
    assert_output(&at(&node.line("milena: PLAINTEXT listens on ")), "schema list", 2, "no broker serves one");
}

#[test]
fn on_a_secured_node_a_command_logs_in_as_its_kafka_user() {
    let dir = TempDir::new().unwrap();
    let listen = format!("127.0.0.1:{}", port_range(3));
    let arguments = format!("--secure --data-dir . --listen {listen} {LISTENERS}https://127.0.0.1:0");
    let mut node = Process::spawn(dir.path(), &arguments).ready();
    let admin = format!("--command-config {}/admin.properties", dir.path().display());
    let register = format!("schema register s {} {admin}", save(&dir, "s.avsc", "\"int\""));
    assert_output(&at(&listen), &register, 0, "version  1");
    assert_output(&at(&listen), &format!("{register} -X basic.auth.user.info=admin:wrong"), 1, "401");
    let url = node.line("milena: schema registry at ");
    assert_output(&at(&listen), &format!("{register} --schema-registry {url}"), 3, "schema.registry.ssl.truststore");
}

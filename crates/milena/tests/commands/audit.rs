//! The audit log of Kafka requests. The tests of the console and of security have further cases.

use std::fs;
use std::path::PathBuf;

use base64::Engine;
use milena_testkit::client::RawClient;
use milena_testkit::cluster::Cluster;
use milena_testkit::{registry, scrape};
use tempfile::TempDir;

use super::nodes::Process;
use super::*;

/// A name that would end a string, a line and the terminal's state.
const HOSTILE: &str = "a\"}\n{\u{1b}[2J\u{202e}";

/// One audit log for all nodes of a test.
pub(super) struct Log(TempDir);

impl Log {
    pub(super) fn new() -> Self {
        Self(TempDir::new().unwrap())
    }

    pub(super) fn path(&self) -> PathBuf {
        self.0.path().join("logs/audit.log")
    }

    pub(super) fn of(&self, options: Options) -> Options {
        options.set("milena.audit.log", self.path().to_str().unwrap())
    }

    /// All lines, once the nodes have stopped. Every password of the tests contains `secret`.
    fn lines(&self) -> Vec<Value> {
        let text = fs::read_to_string(self.path()).unwrap();
        assert!(!text.contains("secret") && !text.contains(['\u{1b}', '\u{202e}']), "{text}");
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    /// Compares some fields of the selected lines with the lines of `expected`, in any order.
    #[track_caller]
    pub(super) fn assert(&self, selects: impl Fn(&Value) -> bool, fields: &str, expected: &str) {
        let shown = |line: Value| Vec::from_iter(fields.split(' ').map(|field| line[field].to_string())).join(" ");
        let mut actual: Vec<_> =
            self.lines().into_iter().filter(selects).map(|it| shown(it).replace('"', "")).collect();
        let mut expected: Vec<_> = expected.lines().map(str::trim).collect();
        actual.sort();
        expected.sort_unstable();
        assert!(actual == expected, "the log has:\n{}", actual.join("\n"));
    }
}

fn milena() -> Options {
    Options::new(Kind::Milena(binary().into()))
}

/// Adds the SASL listener `USERS`, where alice has all rights and bob has none.
fn with_users(options: Options) -> Options {
    let users = "org.apache.kafka.common.security.plain.PlainLoginModule required user_alice=secret user_bob=secret;";
    options
        .set("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,USERS:SASL_PLAINTEXT")
        .set("sasl.enabled.mechanisms", "PLAIN")
        .set("listener.name.users.plain.sasl.jaas.config", users)
        .set("connection.failed.authentication.delay.ms", "0")
        .set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
        .set("super.users", "User:alice;User:ANONYMOUS")
        .set("delegation.token.secret.key", "secret")
}

fn log_in(server: &Server, message: &str) -> RawClient {
    let mut client = RawClient::connect(server.listener("USERS").unwrap()).unwrap();
    client.call("SaslHandshake", 1, &json!({"mechanism": "PLAIN"})).unwrap();
    client
        .call("SaslAuthenticate", 2, &json!({"authBytes": base64::prelude::BASE64_STANDARD.encode(message)}))
        .unwrap();
    client
}

fn creation(names: &[&str]) -> Value {
    let topics = names.iter().map(|name| json!({"name": name, "numPartitions": 1, "replicationFactor": 1}));
    json!({"topics": Value::from_iter(topics), "timeoutMs": 60_000})
}

fn await_topic(server: &Server, name: &str) {
    nodes::await_output(server, &format!("offsets {name}"), 0, "PARTITION");
}

/// Sends requests, one on each line: the API, its version and its body. Those that can are first only validated.
fn send(client: &mut RawClient, requests: &str) {
    for request in requests.lines() {
        let [api, version, body] = request.trim().splitn(3, ' ').collect::<Vec<_>>()[..] else { panic!("{request}") };
        let dry_run = body.contains("validateOnly").then(|| body.replace(r#"Only":false"#, r#"Only":true"#));
        for body in dry_run.as_deref().into_iter().chain([body]) {
            client.call(api, version.parse().unwrap(), &body.parse().unwrap()).unwrap();
        }
    }
}

/// Brokers stop first, so that their shutdown has a controller.
pub(super) fn stop(mut cluster: Cluster) {
    cluster.nodes_mut().for_each(|node| _ = node.stop().unwrap());
}

fn forwarded_changes(log: &Log, controller: Options) -> Cluster {
    let broker = log.of(with_users(milena())).listener("USERS");
    let cluster = Cluster::start(with_users(controller), vec![broker]).unwrap();
    let broker = cluster.node(1);
    let mut alice = log_in(broker, "\0alice\0secret");
    alice.call("CreateTopics", 7, &creation(&["t", "u"])).unwrap();
    await_topic(broker, "t");
    send(&mut alice, include_str!("audit/alice.txt"));
    send(&mut log_in(broker, "\0bob\0secret"), include_str!("audit/bob.txt"));
    ["auto", "__consumer_offsets"].into_iter().for_each(|name| await_topic(broker, name));
    cluster
}

fn assert_forwarded_changes(log: &Log) {
    let is_user = |line: &Value| line["principal"] == "User:alice" || line["principal"] == "User:bob";
    log.assert(is_user, "principal action resource_type resource outcome details", include_str!("audit/lines.txt"));
    let origins = "1 protocol USERS 127.0.0.1\n".repeat(include_str!("audit/lines.txt").lines().count());
    log.assert(is_user, "node via listener address", &origins);
    log.assert(|line| line["resource"] == "__consumer_offsets", "action outcome", "topic.create success");
}

#[test]
fn each_change_has_one_line_on_the_node_of_its_client() {
    let log = Log::new();
    let cluster = forwarded_changes(&log, log.of(milena()));
    cluster.controller_client(100).unwrap().call("CreateTopics", 7, &creation(&["direct"])).unwrap();
    stop(cluster);
    assert_forwarded_changes(&log);
    log.assert(|line| line["node"] == 100, "resource listener", "direct CONTROLLER\n__consumer_offsets CONTROLLER");
}

#[test]
#[ignore = "needs Apache Kafka"]
fn the_audit_log_is_the_same_under_kafkas_controller() {
    let log = Log::new();
    stop(forwarded_changes(&log, Options::new(Kind::Kafka(milena_testkit::oracle::jars().unwrap()))));
    assert_forwarded_changes(&log);
}

#[test]
fn a_client_that_leaves_does_not_hide_its_change() {
    let log = Log::new();
    let mut server = log.of(milena()).start().unwrap();
    server.client().unwrap().send("CreateTopics", 7, &creation(&["t"])).unwrap();
    wait_until("the line", || fs::metadata(log.path()).unwrap().len() > 0);
    server.stop().unwrap();
    log.assert(|_| true, "resource outcome", "t success");
}

#[test]
fn floods_are_counted_and_tokens_are_named_by_their_id() {
    let log = Log::new();
    let mut server = log.of(with_users(milena())).listener("USERS").start().unwrap();
    for message in ["bob\0secret", "bob\0secret\0", &format!("\0{HOSTILE}\0secret")].repeat(40) {
        log_in(&server, message);
    }
    let mut bob = log_in(&server, "\0bob\0secret");
    let names = Vec::from_iter((0..1000).map(|number| number.to_string()));
    bob.call("DescribeGroups", 5, &json!({"groups": names})).unwrap();
    for timeout in [60_000, 0] {
        bob.call("DeleteTopics", 5, &json!({"topicNames": names, "timeoutMs": timeout})).unwrap();
    }
    let token = bob.call("CreateDelegationToken", 2, &json!({"maxLifetimeMs": -1})).unwrap();
    bob.call("RenewDelegationToken", 2, &json!({"hmac": token["hmac"], "renewPeriodMs": -1})).unwrap();
    bob.call("ExpireDelegationToken", 2, &json!({"hmac": token["hmac"], "expiryTimePeriodMs": -1})).unwrap();
    server.stop().unwrap();

    let lines = log.lines();
    for (action, outcome, kind, total, limit) in [
        ("login", "failure", "login", 120, 30),
        ("access", "denied", "access", 1000, 30),
        ("topic.delete", "denied", "failed_change", 1000, 30),
        ("topic.delete", "unknown", "unknown_change", 1000, 300),
    ] {
        let written = lines.iter().filter(|line| line["action"] == action && line["outcome"] == outcome).count() as u64;
        let counts = lines.iter().map(|line| &line["details"]).filter(|details| details["kind"] == kind);
        let omitted: u64 = counts.map(|details| details["count"].as_u64().unwrap()).sum();
        assert!(written + omitted == total && (limit..total).contains(&written), "{kind}: {written} and {omitted}");
    }
    assert_eq!(lines[2]["resource"], HOSTILE);
    let expected = "token.create success\ntoken.renew success\ntoken.expire success";
    log.assert(|line| line["resource"] == token["tokenId"], "action outcome", expected);
    assert!(!Value::from(lines).to_string().contains(token["hmac"].as_str().unwrap()));
}

#[test]
fn only_the_writes_that_change_the_registry_or_fail_have_a_line() {
    let log = Log::new();
    let address = format!("127.0.0.1:{}", milena_testkit::ports::free());
    let mut server = log.of(milena()).set("milena.registry.listener", &address).start().unwrap();
    registry::await_ready(&address).unwrap();
    let schema = |name| json!({"schema": format!("\"{name}\"")});
    registry::call(&address, "POST /subjects/s/versions", &schema("secret")).unwrap_err();
    for (request, body) in [
        ("POST /subjects/s/versions", schema("int")),
        ("POST /subjects/s/versions", schema("int")),
        ("POST /subjects/s", schema("int")),
        ("POST /compatibility/subjects/s/versions", schema("long")),
        ("PUT /config/a", json!({"alias": "s", "defaultMetadata": {"properties": {"key": "secret"}}})),
        ("POST /subjects/a/versions", schema("long")),
        ("DELETE /config/a", Value::Null),
        ("PUT /config", json!({"compatibility": "FULL"})),
        ("PUT /mode/s", json!({"mode": "READONLY"})),
        ("DELETE /mode/s", Value::Null),
        ("DELETE /subjects/s/versions/latest", Value::Null),
        ("DELETE /subjects/s", Value::Null),
        ("DELETE /subjects/s?permanent=true", Value::Null),
    ] {
        registry::call(&address, request, &body).unwrap();
    }
    server.stop().unwrap();
    let expected = "schema.register s 42201 {id:null,version:null}
        schema.register s null {id:1,version:1}
        schema.set_config a null {alias:s,defaultMetadata:[hidden]}
        schema.register s null {id:2,version:2}
        schema.delete_config a null {}
        schema.set_config  null {compatibility:FULL}
        schema.set_mode s null {mode:READONLY}
        schema.delete_mode s null {}
        schema.delete s null {versions:[2],permanent:false}
        schema.delete s null {versions:[1],permanent:false}
        schema.delete s null {versions:[1,2],permanent:true}";
    log.assert(|line| line["via"] == "registry", "action resource error details", expected);
    log.assert(|line| line["via"] != "registry", "via action resource", "node topic.create _schemas");
}

#[test]
fn lines_wait_while_the_file_cannot_be_written() {
    let log = Log::new();
    let mut server = log.of(milena()).start().unwrap();
    fs::remove_file(log.path()).unwrap();
    fs::create_dir(log.path()).unwrap();
    topic(&server, "t", 1, "served\n");
    run(&server, "topic create u");
    wait_until("the error", || server.log().contains("cannot write the audit log"));
    fs::remove_dir(log.path()).unwrap();
    server.stop().unwrap();
    log.assert(|_| true, "resource", "t\nu");
}

#[test]
fn a_write_that_hangs_delays_no_request() {
    let log = Log::new();
    fs::create_dir(log.path().parent().unwrap()).unwrap();
    assert!(Command::new("mkfifo").arg(log.path()).status().unwrap().success());
    let address = format!("127.0.0.1:{}", milena_testkit::ports::free());
    let server = log.of(milena()).set("milena.metrics.listener", &address).start().unwrap();
    let entries = (0..1000).map(|user| {
        let entity = json!({"entityType": "user", "entityName": format!("{user:0500}")});
        json!({"entity": [entity], "ops": [{"key": "producer_byte_rate", "value": 1000.0}]})
    });
    server.client().unwrap().call("AlterClientQuotas", 1, &json!({"entries": Value::from_iter(entries)})).unwrap();
    topic(&server, "t", 1, "served\n");
    assert!(scrape::sum(&scrape::get(&address, "/metrics").unwrap().1, "milena_audit_queued_bytes") > Some(0.0));
    let last = BufReader::new(fs::File::open(log.path()).unwrap()).lines().nth(1000).unwrap().unwrap();
    assert!(last.contains("topic.create"), "{last}");
}

#[test]
fn the_log_goes_to_standard_output_or_to_a_file_that_must_open() {
    let dir = TempDir::new().unwrap();
    Process::spawn(dir.path(), "--listen 127.0.0.1:0 --override milena.audit.log=.")
        .exits(1, "cannot open milena.audit.log");
    let mut server = milena().set("milena.audit.log", "stdout").start().unwrap();
    run(&server, "topic create t");
    server.stop().unwrap();
    let lines: Vec<Value> = server.log().lines().filter_map(|line| line.parse().ok()).collect();
    assert!(matches!(&lines[..], [line] if line["log"] == "audit" && line["resource"] == "t"), "{lines:?}");
}

#[test]
fn a_switch_is_not_taken_for_a_file_name() {
    let dir = TempDir::new().unwrap();
    let start =
        |value| Process::spawn(dir.path(), &format!("--listen 127.0.0.1:0 --override milena.audit.log={value}"));
    start("off").ready().stop();
    assert!(!dir.path().join("off").exists());
    start("true").exits(1, "expected the path of a file, stdout or off");
}

#[test]
fn a_client_that_leaves_an_exchange_has_failed_only_if_it_was_rejected() {
    let log = Log::new();
    let module = |name| format!("org.apache.kafka.common.security.{name}LoginModule required;");
    let unsigned = module("oauthbearer.OAuthBearer").replace(';', " unsecuredLoginStringClaim_sub=node;");
    let options = log
        .of(with_users(milena()))
        .listener("USERS")
        .set("sasl.enabled.mechanisms", "SCRAM-SHA-256,OAUTHBEARER")
        .set("listener.name.users.scram-sha-256.sasl.jaas.config", &module("scram.Scram"))
        .set("listener.name.users.oauthbearer.sasl.jaas.config", &unsigned);
    let mut server = options.start().unwrap();
    run(&server, "kafka-configs {at} --alter --user eve --add-config SCRAM-SHA-256=[password=secret]");
    nodes::await_output(&server, "user list", 0, "eve");
    for (mechanism, message) in
        [("SCRAM-SHA-256", "n,,n=eve,r=abc"), ("OAUTHBEARER", "n,,\x01auth=Bearer a.b.\x01\x01")]
    {
        let mut client = RawClient::connect(server.listener("USERS").unwrap()).unwrap();
        client.call("SaslHandshake", 1, &json!({"mechanism": mechanism})).unwrap();
        let request = json!({"authBytes": base64::prelude::BASE64_STANDARD.encode(message)});
        assert_eq!(client.call("SaslAuthenticate", 2, &request).unwrap()["errorCode"], 0);
    }
    wait_until("the line", || fs::read_to_string(log.path()).unwrap().contains("OAUTHBEARER"));
    server.stop().unwrap();
    log.assert(|line| line["action"] == "login", "details", "{mechanism:OAUTHBEARER}");
}

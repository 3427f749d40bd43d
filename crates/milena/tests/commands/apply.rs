//! `milena apply` and `milena export`.

mod copies;
mod schemas;
mod team;

use tempfile::NamedTempFile;

use super::authorization::with_authorizer;
use super::connecting::outputs;
use super::nodes::{assert_output, await_output, outcome, run_json};
use super::*;

const ODD: &str = r#"
topics:
  no: {partitions: 010, configs: {min.cleanable.dirty.ratio: 0.50, preallocate: FALSE, cleanup.policy: ""}}
  010:
  1e3: {configs: {min.insync.replicas: 1, cleanup.policy: "compact , delete"}}
  null: {}
groups:
  "<<": &group {consumer.session.timeout.ms: 50s}
  "a: #\n\e[2J 注文": *group
acls:
  - {principal: "User:CN=a, O=b", transactional_id: "*", operations: write, host: 10.0.0.1, deny: true}
quotas:
  - {user: "null", default_client_id: true, request_percentage: 0.50}
  - {client_id: 007, consumer_byte_rate: 1e3}
  - {ip: 10.0.0.1, connection_creation_rate: 5}
"#;

fn save(contents: impl AsRef<[u8]>) -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, contents).unwrap();
    file
}

/// Applies a file once, and returns both outputs.
#[track_caller]
fn apply(server: &Server, contents: impl AsRef<[u8]>, flags: &str, code: i32) -> String {
    let file = save(contents);
    let (actual, printed) = outcome(server, &format!("apply {flags} {}", file.path().display()));
    assert_eq!(actual, code, "{printed}");
    printed
}

#[track_caller]
fn apply_json(server: &Server, contents: &str, flags: &str, code: i32) -> Value {
    outputs(command(server, &format!("apply {flags} -o json")).arg(save(contents).path()), code).0.parse().unwrap()
}

#[track_caller]
fn assert_contains(printed: &str, text: &str) {
    assert!(printed.contains(text), "expected `{text}` in:\n{printed}");
}

/// The file must fail on exactly the lines with a comment, and each comment is a part of its line's message.
#[track_caller]
fn assert_rejected(server: &Server, contents: &str) {
    let report = apply_json(server, contents, "--execute", 1);
    let expected =
        Vec::from_iter(contents.lines().zip(1..).filter_map(|(text, line)| Some((line, text.split_once("# ")?.1))));
    let errors = report["errors"].as_array().unwrap();
    assert_eq!(errors.len(), expected.len(), "{errors:#?}");
    for (error, (line, cause)) in errors.iter().zip(expected) {
        assert_eq!(error["line"], line, "{error}");
        assert_contains(error["message"].as_str().unwrap(), cause);
    }
}

fn documented_file() -> String {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/operate/apply.md")).unwrap();
    page.split("```").find_map(|block| block.strip_prefix("yaml\n")).unwrap().to_owned()
}

#[test]
fn a_state_file_is_applied_exported_and_pruned() {
    check(&with_authorizer().start().unwrap());
}

#[test]
#[ignore = "needs Apache Kafka"]
fn a_state_file_is_applied_to_apache_kafka() {
    let options = Options::new(Kind::Kafka(milena_testkit::oracle::jars().unwrap()))
        .set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
        .set("allow.everyone.if.no.acl.found", "true");
    check(&options.start().unwrap());
}

fn check(server: &Server) {
    let empty = run(server, "export");
    assert_contains(&apply(server, ODD, "", 0), "+ topic no\n    + partitions: 10\n");
    assert!(!apply(server, ODD, "--check", 5).contains('\x1b'));
    assert_eq!(run(server, "export"), empty);
    for file in [ODD, documented_file().split_once("registry:").unwrap().0] {
        apply(server, file, "--execute", 0);
        apply(server, file, "--check", 0);
    }
    let exported = run(server, "export");
    assert_eq!(apply(server, &exported, "--check --prune", 0), "no changes\n");
    apply(server, run(server, "export -o json"), "--check --prune", 0);
    let copy = with_authorizer().start().unwrap();
    apply(&copy, &exported, "--execute", 0);
    assert_eq!(run(&copy, "export"), exported);

    check_validation(server);
    assert_eq!(run(server, "export"), exported);
    check_update(server);
    check_secrets(server);
    assert_contains(&apply(server, &empty, "--execute", 0), "no changes");
    apply(server, &empty, "--execute --prune", 0);
    assert_eq!(run(server, "export"), empty);
}

fn check_validation(server: &Server) {
    let file = "
topics:
  valid: {}
  in valid: # INVALID_TOPIC_EXCEPTION
    partitions: 1
  wide:
    partitions: 2
    replication_factor: 3 # INVALID_REPLICATION_FACTOR
  misspelled:
    configs:
      retention.sm: 1 # did you mean retention.ms?
      segment.ms: 1d
  orders:
    partitions: 5 # it has 6 partitions
    replication_factor: 2 # too few brokers
    configs:
      segment.ms: 1d
      remote.storage.enable: true # Tiered Storage
      flush.ms: 1d
  __transaction_state: {} # internal
brokers:
  9: {} # not running
  1:
    log.retention.byte: 1 # did you mean log.retention.bytes?
    log.dirs: /other # dynamically
groups:
  g:
    consumer.session.timeout.ms: 1 # INVALID_CONFIG
quotas:
  - user: u
    producer_byte_rate: 1.5 # fractional
schemas:
  s: {} # no schema registry
";
    assert_rejected(server, file);
}

fn check_update(server: &Server) {
    run(server, "config set topic orders leader.replication.throttled.replicas=0:1");
    run(server, "config set broker 1 leader.replication.throttled.rate=1000000");
    await_output(server, "config describe broker 1", 0, "throttled.rate");
    let file = "brokers: {}\ntopics:\n  orders: {partitions: 7, configs: {retention.ms: 1s}}";
    let report = apply_json(server, file, "--execute --prune=configs", 0);
    let fields = json!([
        { "name": "retention.ms", "old": "604800000", "new": "1000" },
        { "name": "cleanup.policy", "old": "compact,delete", "new": null },
    ]);
    let change = json!({ "action": "update", "type": "topic", "name": "orders", "line": 3, "fields": fields, "diff": [], "done": true });
    assert_eq!([&report["changes"][2], &report["unlisted"], &report["executed"]], [&change, &json!(4), &json!(true)]);
    let expected = json!({ "partitions": 7, "replication_factor": 1, "configs": { "retention.ms": 1000 } });
    assert_eq!(run_json(server, "export")["topics"]["orders"], expected);
    assert_output(server, "config describe topic orders", 0, "throttled.replicas");
    assert_output(server, "config describe broker 1", 0, "throttled.rate");
}

fn check_secrets(server: &Server) {
    let file = |value: &str| format!("brokers:\n  1:\n    listener.name.other.ssl.key.password: {value}");
    assert_rejected(server, &file("[hidden] # needs its value"));
    assert_rejected(server, &file("{env: MILENA_TEST_SECRET} # not set"));
    let from_variable = save(file("{env: MILENA_TEST_SECRET}"));
    let (printed, _) =
        outputs(command(server, "apply --execute").arg(from_variable.path()).env("MILENA_TEST_SECRET", "hunter2"), 0);
    assert_contains(&printed, "password: [hidden]\n");
    assert_contains(&apply(server, file("hunter3"), "--check", 0), "cannot be compared");
    let printed = apply(server, file("hunter3"), "--execute --rewrite-secrets -o json", 0);
    assert!(printed.contains("\"done\": true") && !printed.contains("hunter"), "{printed}");
    assert_eq!(apply(server, run(server, "export"), "--prune --rewrite-secrets", 0), "no changes\n");
}

#[test]
fn a_wrong_state_file_gets_its_lines_and_deletes_nothing() {
    let server = server();
    run(&server, "topic create kept");
    let file = "
topcis: {} # did you mean topics?
topics:
  a: {partition: 1} # did you mean partitions?
  b: {partitions: 1e3} # whole number
  c: {configs: {retention.ms: }} # no value
  d: {configs: {retention.ms: 1GiB}} # duration
  e: {configs: {partitions: 1}} # not a config
  f.g: {}
  f_g: {} # collides
brokers: {one: {}} # broker id
acls:
  - {principal: alice, topic: t, operations: read} # User:alice
  - {principal: 'User:a', topic: t, group: g, operations: read} # exactly one
  - {principal: 'User:a', topic: t, operations: read, deny: no} # true or false
  - principal: User:a
    topic: t
    operations: [raed] # expected an operation
quotas:
  - user: a
  - user: a # duplicate entity
  - user: null # quote it
  - {user: b, request_percentage: NaN} # expected a number
registry: {compatibility: some} # BACKWARD
schemas:
  s: {versions: [{file: missing.avsc}]} # missing.avsc
";
    assert_rejected(&server, file);
    assert_rejected(
        &server,
        "topics: {new: {}}\nacls: [{principal: 'User:a', topic: t, operations: all}] # no authorizer",
    );
    for file in ["", "# topics:\n", "---\n", "{}", "topics:\n", "topics: []"] {
        assert_contains(&apply(&server, file, "--execute --prune", 1), ", line 1: ");
    }
    apply(&server, "acls: []\nschemas: {}", "--execute --prune", 0);
    assert_contains(&apply(&server, "topics: {}", "--check --only acls", 1), "selects no section");
    assert_contains(&apply(&server, "topics: {}", "--prune", 0), "loses all its records");
    assert_output(&server, "export --only acls", 1, "nothing to export");
    assert_output(&server, "apply missing.yaml", 4, "missing.yaml");

    let saved = format!("\u{feff}{}", run(&server, "export").replace('\n', "\r\n"));
    assert_contains(&saved, "topics:\r\n  kept:\r\n    partitions: 1\r\n    replication_factor: 1\r\nquotas");
    apply(&server, &saved, "--check --prune", 0);
    apply(&server, Vec::from_iter(saved.encode_utf16().flat_map(u16::to_le_bytes)), "--check --prune", 0);
}

#[test]
fn a_state_file_that_takes_away_the_rights_of_its_caller_is_applied_whole() {
    let server = with_authorizer().start().unwrap();
    run(&server, "topic create old");
    run(&server, "acl add User:ANONYMOUS all --topic *");
    run(&server, "acl add User:ANONYMOUS all --cluster");
    let file = "
acls:
  - {principal: 'User:admin', cluster: true, operations: all}
  - {principal: 'User:ANONYMOUS', cluster: true, operations: [describe, describe-configs, cluster-action]}
  - {principal: 'User:ANONYMOUS', topic: '*', operations: [describe, describe-configs]}
quotas: [{user: a, producer_byte_rate: 1}]
topics: {new: {}}";
    assert_contains(&apply(&server, file, "--execute --prune", 0), "changed by super.users, User:admin only");
    apply(&server, file, "--check --prune", 0);
    let other =
        "topics: {other: {}} # AUTHORIZATION_FAILED\nacls: [{principal: 'User:a', topic: t, operations: all}] # Alter";
    assert_contains(&apply(&server, other, "--check", 5), "cannot validate");
    assert_rejected(&server, other);
}

#[test]
fn a_state_file_continues_after_a_failure() {
    let server = with_authorizer().start().unwrap();
    run(&server, "topic create old __canary");
    let acls = "acls:
  - {principal: 'User:*', cluster: true, operations: [alter, cluster-action]}
  - {principal: 'User:*', topic: old, operations: describe}";
    apply(&server, acls, "--execute", 0);
    let file = "topics: {new: {}}\nacls: []";
    assert_contains(&apply(&server, file, "--execute --prune --allow-lockout", 1), "1 of 5 changes were made");
    assert_contains(&apply(&server, file, "--execute --prune --only acls --allow-lockout", 0), "3 changes made");
    assert_contains(
        &apply(&server, file, "--execute --prune", 0),
        "- topic old\n0 to create, 0 to update, 1 to delete",
    );
}

#[test]
fn a_state_file_may_exceed_the_records_of_one_request() {
    let server = server();
    let topics = String::from_iter((0..300).map(|index| format!("  t{index}: {{partitions: 40}}\n")));
    assert_contains(&apply(&server, format!("topics:\n{topics}"), "--check", 5), "300 to create");
    assert_rejected(&server, &format!("topics:\n{topics}  z: {{replication_factor: 2}} # INVALID_REPLICATION_FACTOR"));
    assert_eq!(run_json(&server, "topic list"), json!([]));
}

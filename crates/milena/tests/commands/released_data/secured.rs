//! The files that commit 7897e2d3 wrote. `tests/data/format-1.md` describes them.

use std::fs;
use std::path::PathBuf;

use milena_client::protocol::messages::StreamsGroupHeartbeatRequest;
use milena_client::{Client, CoordinatorKind, Target, check};
use tempfile::TempDir;

use super::*;
use crate::connecting::outputs;
use crate::nodes::{Process, assert_output, at, await_output, port_range, run_json};

/// A copy of the fixture, with its own directory and free ports in the properties files.
struct Fixture {
    dir: PathBuf,
    /// The client listener of node 1.
    server: Server,
    _temp: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let temp = TempDir::new().unwrap();
        let dir = temp.path().join("copy");
        copy_fixture("format-1/secured", &dir);
        let ports = [(); 9].map(|()| milena_testkit::ports::free());
        let folders = ["single", "cluster", "config/milena/profiles"].map(|name| dir.join(name).read_dir().unwrap());
        let paths = folders.into_iter().flatten().map(|entry| entry.unwrap().path());
        for path in paths.filter(|path| path.extension().is_some_and(|it| it == "properties")) {
            let mut text = fs::read_to_string(&path).unwrap().replace("{dir}", dir.to_str().unwrap());
            for (index, port) in ports.iter().enumerate() {
                text = text.replace(&format!("{{port{index}}}"), &port.to_string());
            }
            fs::write(path, text).unwrap();
        }
        Self { dir, server: at(&format!("127.0.0.1:{}", ports[0])), _temp: temp }
    }

    /// A command line with the login of one of the cluster's users.
    fn by(&self, user: &str, line: &str) -> String {
        format!("{line} --command-config {}/cluster/{user}.properties", self.dir.display())
    }

    fn run(&self, user: &str, line: &str) -> String {
        run(&self.server, &self.by(user, line))
    }

    /// These fields of each item that a command lists.
    fn list(&self, line: &str, fields: &[&str]) -> Value {
        let items = run_json(&self.server, &self.by("admin", line));
        let row = |item: &Value| Value::from_iter(fields.iter().map(|field| item[field].clone()));
        items.as_array().unwrap().iter().map(row).collect()
    }
}

#[test]
fn a_secure_node_starts_and_a_saved_profile_logs_in() {
    let fixture = Fixture::new();
    let node = Process::spawn(&fixture.dir, "--secure --data-dir single --override log.retention.ms=-1").ready();
    let admin = format!("--command-config {}/single/admin.properties", fixture.dir.display());
    produce(&fixture.server, &format!("notes {admin}"), "new\n");
    for flag in ["", "--profile saved"] {
        let mut consume = command(&fixture.server, &format!("consume notes --from beginning -e {flag}"));
        consume.env_remove("MILENA_BOOTSTRAP_SERVERS").env("XDG_CONFIG_HOME", fixture.dir.join("config"));
        assert_eq!(outputs(&mut consume, 0).0, "old\nnew\n");
    }
    node.stop();
}

#[test]
fn a_new_node_joins_a_secure_node_with_the_key_of_its_authority() {
    let fixture = Fixture::new();
    let _first = Process::spawn(&fixture.dir, "--secure --node-id 1 --data-dir single").ready();
    let settings = fs::read_to_string(fixture.dir.join("single/server.properties")).unwrap();
    let controller = settings.lines().find_map(|it| it.strip_prefix("controller.quorum.bootstrap.servers=")).unwrap();
    let admin = format!("--command-config {}/single/admin.properties", fixture.dir.display());
    // The fixture's voter has another address.
    await_output(&fixture.server, &format!("kafka-metadata-quorum {{at}} {admin} describe --status"), 0, controller);
    let join = format!("--secure --node-id 2 --join {controller} --join-secret-file single/ca.key");
    let _second = Process::spawn(&fixture.dir, &format!("{join} --listen 127.0.0.1:{}", port_range(3))).ready();
    run(&fixture.server, &format!("cluster health --wait 60 --brokers 2 --voters 2 {admin}"));
}

#[tokio::test]
async fn a_secured_cluster_keeps_its_users_records_transactions_and_groups() {
    let fixture = Fixture::new();
    let segment = |id| fs::read(fixture.dir.join(format!("cluster/{id}/orders-0/{:020}.log", 0))).unwrap();
    let released = segment(1);
    let spawn = |id| Process::spawn(&fixture.dir, &format!("--config cluster/{id}.properties"));
    let _nodes = [1, 2, 3].map(spawn).map(Process::ready);
    await_output(&fixture.server, &fixture.by("admin", "cluster health --brokers 3 --voters 3"), 0, "");

    check_security(&fixture);
    check_streams_group(&fixture).await;
    check_transactions(&fixture);
    produce(&fixture.server, &fixture.by("alice", "orders"), "new\n");
    assert_eq!(fixture.run("alice", "consume orders --from beginning -e"), "a\nb\nc\nd\nnew\n");
    assert!([1, 2, 3].map(segment).iter().all(|bytes| bytes.starts_with(&released)));
    assert!(fixture.run("admin", "topic describe orders").contains("max.message.bytes=100000"));
    for (group, next) in [("classic", "b\n"), ("consumer -X group.protocol=consumer", "c\n"), ("share --share", "d\n")]
    {
        assert_eq!(fixture.run("alice", &format!("consume orders -c 1 -g shop-{group}")), next, "{group}");
    }
}

fn check_security(fixture: &Fixture) {
    assert_eq!(
        fixture.list("user list", &["user", "mechanism"]),
        json!([["admin", "SCRAM-SHA-512"], ["alice", "SCRAM-SHA-256"], ["alice", "SCRAM-SHA-512"]])
    );
    assert_eq!(
        fixture.list("acl list User:alice", &["permission", "operation", "resource", "pattern", "name"]),
        json!([
            ["allow", "all", "topic", "literal", "*"],
            ["deny", "all", "topic", "literal", "payments"],
            ["allow", "read", "group", "prefixed", "shop-"],
        ])
    );
    assert_output(&fixture.server, &fixture.by("alice", "offsets payments"), 1, "TOPIC_AUTHORIZATION_FAILED");
    assert_eq!(
        fixture.list("quota list", &["entity", "key", "value"]),
        json!([[{"user": "alice"}, "producer_byte_rate", 1_000_000]])
    );
}

fn check_transactions(fixture: &Fixture) {
    let describe = || fixture.list("txn describe payer", &["producer_id"]);
    let before = describe();
    assert!(before[0][0].is_number(), "{before}");
    // This aborts the open transaction, unless its timeout has done so.
    produce(&fixture.server, &fixture.by("admin", "payments -X transactional.id=payer"), "new\n");
    assert_eq!(describe(), before);
    assert_eq!(
        fixture.run("admin", "consume payments --from beginning -e --uncommitted"),
        "committed\naborted\nopen\nnew\n"
    );
    assert_eq!(fixture.run("admin", "consume payments --from beginning --committed -c 2"), "committed\nnew\n");
}

/// The member has its task, and continues without joining again.
async fn check_streams_group(fixture: &Fixture) {
    const GROUP: &str = "shop-streams";
    let text = fs::read_to_string(fixture.dir.join("cluster/alice.properties")).unwrap();
    let settings = text.lines().filter_map(|line| line.split_once('='));
    let client = Client::builder().properties(settings).unwrap().build().unwrap();
    let group = client.admin().describe_streams_group(GROUP).await.unwrap();
    assert_eq!(group.subtopologies[0].source_topics, ["orders"]);
    assert_eq!(Vec::from_iter(group.members[0].assignment.active.iter().map(ToString::to_string)), ["0_0"]);
    let heartbeat = StreamsGroupHeartbeatRequest {
        group_id: GROUP.into(),
        member_id: "member".into(),
        member_epoch: 2,
        ..Default::default()
    };
    let call = client.call(Target::Coordinator(CoordinatorKind::Group, GROUP), &heartbeat);
    call.read(|response| check(response.error_code, response.error_message.as_deref())).await.unwrap();
    assert_eq!(fixture.list(&format!("group describe {GROUP}"), &["offsets"])[0][0][0]["committed"], 4);
}

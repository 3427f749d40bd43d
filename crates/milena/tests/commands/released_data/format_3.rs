//! The directories and the bucket that commit 5100c318 wrote. `tests/data/format-3.md` describes them.

use std::fs;
use std::path::PathBuf;

use milena_testkit::ports;
use tempfile::TempDir;

use super::*;
use crate::authorization::with_authorizer;
use crate::nodes::{Process, at, await_output, run_json, wait_until_healthy};

/// A copy of the fixture, with free ports.
struct Fixture {
    dir: PathBuf,
    client_ports: [u16; 3],
    controller_ports: [u16; 3],
    _temp: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let temp = TempDir::new().unwrap();
        let dir = temp.path().join("copy");
        copy_fixture("format-3", &dir);
        let orders = |id| dir.join(format!("{id}/orders-0/{:020}.log", 0));
        for id in [2, 3] {
            fs::copy(orders(1), orders(id)).unwrap();
        }
        let free_ports = || [(); 3].map(|()| ports::free());
        Self { dir, client_ports: free_ports(), controller_ports: free_ports(), _temp: temp }
    }

    fn bucket(&self) -> String {
        format!("file://{}/bucket", self.dir.display())
    }

    fn first_node(&self) -> Server {
        at(&format!("127.0.0.1:{}", self.client_ports[0]))
    }

    fn spawn(&self, id: usize) -> Process {
        let client = self.client_ports[id - 1];
        let controller = self.controller_ports[id - 1];
        let voters = [1, 2, 3].map(|id| format!("{id}@127.0.0.1:{}", self.controller_ports[id - 1]));
        let overrides = [
            format!("node.id={id}"),
            format!("log.dirs={id}"),
            format!("listeners=PLAINTEXT://127.0.0.1:{client},CONTROLLER://127.0.0.1:{controller}"),
            format!("controller.quorum.voters={}", voters.join(",")),
            format!("milena.registry.listener=127.0.0.1:{}", ports::free()),
            format!("milena.remote.storage.url={}", self.bucket()),
        ];
        Process::spawn(&self.dir, &format!("--config server.properties --override {}", overrides.join(" --override ")))
    }
}

#[test]
fn a_killed_cluster_starts_at_its_resume_points_and_keeps_all_its_state() {
    let fixture = Fixture::new();
    let server = fixture.first_node();
    let nodes = [1, 2, 3].map(|id| fixture.spawn(id)).map(Process::ready);
    wait_until_healthy(&server, 3);
    for log in nodes.iter().map(Process::log) {
        // Recovery has scanned only the batch `tail`, so the transactions come from the resume point.
        assert!(log.contains("partition=orders-0 segments=1 bytes=72 end=8"), "the resume point is not used");
        assert!(!log.contains("remote-log-metadata-checkpoint"), "the snapshot of the remote segments is rejected");
    }
    for (arguments, values) in [
        ("orders --uncommitted", "committed aborted open plain large tail"),
        ("events:0 --uncommitted", "a committed aborted b c local"),
        ("events:0 --committed", "a committed b c local"),
        ("events:1", "x y local"),
        ("short", "a b c"),
        ("holed", "a b c d"),
        ("compacted", "a b c d e"),
    ] {
        assert_eq!(read(&server, &format!("{arguments} -e")), values, "{arguments}");
    }
    assert_eq!(read(&server, "orders -g billing -c 1 --uncommitted"), "plain");
    check_transactions(&server);
    check_backed_up_state(&server);
    check_schemas(&fixture, &server, 7);
    assert_eq!(read(&server, "notes -e"), "\0\0\0\0\x02\x0e", "the number 7 with schema id 2");
}

#[test]
fn the_checkpoints_name_the_damage_and_the_replica_that_elections_need_not_await() {
    let fixture = Fixture::new();
    let server = fixture.first_node();
    let _nodes = [1, 2].map(|id| fixture.spawn(id)).map(Process::ready);
    // The first is only in `damage-checkpoint`, and the others follow from `replica-evidence-checkpoint`.
    for finding in [
        "damaged replicas: holed-0 on broker 1 (offsets 1 to 1 ",
        "incomplete replicas: short-0 on broker 1",
        "elections that wait: short-0 (for broker 3)\n",
        "offline partitions: short-0\n",
    ] {
        await_output(&server, "cluster health", 1, finding);
    }
}

#[test]
fn the_checkpoints_reveal_a_removed_metadata_log_and_a_removed_compacted_segment() {
    let fixture = Fixture::new();
    let segment = fixture.dir.join(format!("1/compacted-0/{:020}.log", 2));
    let released = fs::read(&segment).unwrap();
    // Without `cleaned-segments-checkpoint`, this looks like compaction.
    for extension in ["log", "index", "timeindex"] {
        fs::remove_file(segment.with_extension(extension)).unwrap();
    }
    fs::remove_dir_all(fixture.dir.join("3/__cluster_metadata-0")).unwrap();

    let nodes = [1, 2, 3].map(|id| fixture.spawn(id)).map(Process::ready);
    assert!(nodes[2].log().contains("but had reached 85 in epoch 1"), "metadata-log-checkpoint is not used");
    wait_until("the repair", || {
        let files = segment.parent().unwrap().read_dir().unwrap().map(|entry| entry.unwrap().path());
        let mut logs = files.filter(|path| path.extension() == segment.extension()).flat_map(fs::read);
        logs.any(|bytes| bytes.ends_with(&released))
    });
}

#[test]
fn a_new_cluster_is_restored_from_the_bucket() {
    let fixture = Fixture::new();
    let server = with_authorizer()
        .set("super.users", "User:ANONYMOUS")
        .set("rlmm.config.remote.log.metadata.topic.num.partitions", "1")
        .set("milena.registry.listener", &format!("127.0.0.1:{}", ports::free()))
        .set("milena.remote.storage.url", &fixture.bucket())
        .start()
        .unwrap();
    run(&server, &format!("cluster restore --remote-storage {} --timeout 60 --force --execute", fixture.bucket()));
    check_backed_up_state(&server);
    // The cluster may have given out ids after its last backup.
    check_schemas(&fixture, &server, 1007);
    produce(&server, "events -p 0", "new\n");
    assert_eq!(read(&server, r"events:0 -e --uncommitted -f %o:%s\n"), "1:a 2:committed 4:aborted 6:b 7:c 8:new");
    assert_eq!(read(&server, "events:0 -e --committed"), "a committed b c new");
    assert_eq!(read(&server, "events:1 -e"), "x y");
}

/// The values without their padding.
fn read(server: &Server, arguments: &str) -> String {
    Vec::from_iter(run(server, &format!("consume {arguments} --from beginning")).split_whitespace()).join(" ")
}

/// Equality, except that objects may have gained keys.
fn includes(actual: &Value, expected: &Value) -> bool {
    match (actual, expected) {
        (Value::Object(_), Value::Object(fields)) => fields.iter().all(|(key, value)| includes(&actual[key], value)),
        (Value::Array(actual), Value::Array(expected)) => {
            actual.len() == expected.len() && actual.iter().zip(expected).all(|(left, right)| includes(left, right))
        }
        _ => actual == expected,
    }
}

#[track_caller]
fn assert_lists(server: &Server, line: &str, items: &[Value]) {
    let actual = run_json(server, line);
    assert!(includes(&actual, &items.into()), "{line}: {actual}");
}

fn check_transactions(server: &Server) {
    assert_lists(server, "txn describe sender", &[json!({ "producer_id": 2000, "state": "CompleteAbort" })]);
    assert_lists(server, "txn describe payer", &[json!({ "producer_id": 2001, "state": "Ongoing" })]);
    let producers = run_json(server, "txn producers orders:0");
    let payer = json!({ "producer_id": 2001, "producer_epoch": 4, "last_sequence": 0, "transaction_start": 4 });
    assert!(producers.as_array().unwrap().iter().any(|it| includes(it, &payer)), "{producers}");
    // This aborts the open transaction.
    produce(server, "orders -X transactional.id=payer", "new\n");
    assert_eq!(read(server, "orders --committed -c 5"), "committed plain large tail new");
}

/// The topics, configs, offsets, ACLs and quotas that are both in the directories and in the backup.
fn check_backed_up_state(server: &Server) {
    let tiered = json!({ "remote.storage.enable": "true", "local.retention.bytes": "1", "retention.ms": "-1" });
    for (name, topic) in [
        ("events", json!({ "id": "NLSTQAFJSbOx3ralIjl2Gw", "configs": tiered })),
        ("orders", json!({ "configs": { "max.message.bytes": "500000" } })),
        ("compacted", json!({ "configs": { "cleanup.policy": "compact" } })),
    ] {
        assert_lists(server, &format!("topic describe {name}"), &[topic]);
    }
    run(server, "topic describe notes short holed");
    for (name, kind, offset) in [("readers", "classic", 1), ("queue", "share", 2)] {
        let offsets = [0, 1].map(|index| json!({ "topic": "events", "partition": index, "committed": offset }));
        assert_lists(server, &format!("group describe {name}"), &[json!({ "type": kind, "offsets": offsets })]);
    }
    let config = json!({ "name": "share.auto.offset.reset", "value": "earliest" });
    assert_lists(server, "config describe group queue", &[config]);
    let acls = [
        json!({ "permission": "allow", "principal": "User:alice", "operation": "read", "resource": "topic",
            "pattern": "literal", "name": "events", "host": "*" }),
        json!({ "permission": "deny", "principal": "User:bob", "operation": "all", "resource": "group",
            "pattern": "literal", "name": "readers", "host": "*" }),
    ];
    assert_lists(server, "acl list", &acls);
    let quota = json!({ "entity": { "user": "alice" }, "key": "producer_byte_rate", "value": 1_000_000 });
    assert_lists(server, "quota list", &[quota]);
}

/// The registry has the released subjects, and continues after their ids.
fn check_schemas(fixture: &Fixture, server: &Server, next_id: i64) {
    // The last write to `_schemas` sets this.
    await_output(server, "schema config list", 0, "FULL");
    run(server, &format!("schema export {}/export.json", fixture.dir.display()));
    let [actual, released] = ["export.json", "schemas.json"]
        .map(|name| serde_json::from_slice::<Value>(&fs::read(fixture.dir.join(name)).unwrap()).unwrap());
    assert!(includes(&actual["subjects"], &released["subjects"]), "{actual}");
    let schema = fixture.dir.join("new.avsc");
    fs::write(&schema, r#""double""#).unwrap();
    assert_eq!(run_json(server, &format!("schema register new {}", schema.display()))["id"], next_id);
}

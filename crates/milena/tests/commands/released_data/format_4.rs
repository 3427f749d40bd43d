//! The directories and the bucket that commit 40413cad wrote. `tests/data/format-4.md` describes them.

use std::fs;
use std::path::PathBuf;

use milena_client::protocol::messages::OffsetForLeaderEpochRequest;
use milena_client::protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use milena_client::{Client, Target, check};
use tempfile::TempDir;

use super::*;
use crate::nodes::{Process, assert_output, at, await_output, run_json};

/// The source's SASL listener, as the mirrors have stored it.
const STORED_ADDRESS: &str = "127.0.0.1:19412";
const FIRST_SEGMENT: &str = "00000000000000000000.log";

/// A copy of the fixture, whose mirrors connect to a free port.
struct Fixture {
    dir: PathBuf,
    source_address: String,
    _temp: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let temp = TempDir::new().unwrap();
        let dir = temp.path().join("copy");
        copy_fixture("format-4", &dir);

        let source_address = free_address();
        replace_stored_address(&dir.join("standby"), STORED_ADDRESS, &source_address);
        Self { dir, source_address, _temp: temp }
    }

    fn start_source(&self) -> (Server, Process) {
        self.start("source", &self.source_address)
    }

    fn start_target(&self) -> (Server, Process) {
        self.start("standby", &free_address())
    }

    fn start(&self, log_dir: &str, sasl: &str) -> (Server, Process) {
        let client = free_address();
        let controller = free_address();
        let overrides = [
            format!("log.dirs={log_dir}"),
            format!("listeners=PLAINTEXT://{client},SASL_PLAINTEXT://{sasl},CONTROLLER://{controller}"),
            format!("controller.quorum.voters=1@{controller}"),
        ];

        let arguments = format!("--config server.properties --override {}", overrides.join(" --override "));
        (at(&client), Process::spawn(&self.dir, &arguments).ready())
    }
}

#[tokio::test]
async fn a_target_keeps_the_settings_of_its_mirrors_and_the_states_of_its_topics() {
    let fixture = Fixture::new();
    let (target, _node) = fixture.start_target();

    let main = run_json(&target, "mirror describe main");
    assert_eq!(main["source"], fixture.source_address);
    assert_eq!(main["source_cluster_id"], "Zm9ybWF0LTQtc291cmNlMQ");
    assert_eq!(main["settings"]["topics"], json!(["orders*", "promoted", "rejoined"]));
    assert_eq!(main["settings"]["throttle"], "10485760");
    assert_eq!(column(&main["topics"], "state"), json!(["following", "promoted", "following"]));

    let idle = run_json(&target, "mirror describe idle");
    assert_eq!(idle["state"], "paused");
    assert_eq!(idle["settings"]["own.retention"], "true");
    // The source is down, so the halt cannot have been detected again.
    await_output(&target, "mirror describe idle -o json", 0, "the topic was deleted at the source");
    assert_eq!(run_json(&target, "mirror describe done")["state"], "promoted");

    assert_output(&target, "topic describe orders", 0, "read-only: following in mirror main");
    assert_output(&target, "topic describe frozen", 0, "read-only: frozen");

    produce(&target, "promoted", "new\n");
    assert_eq!(read(&target, r"promoted -f %o:%s\n"), "0:a 102:ours 103:new");
    assert_eq!(end_of_source_epoch(&target, "promoted").await, 1, "the promotion offset");
}

#[test]
fn mirrors_continue_with_their_stored_credentials_until_a_planned_promotion() {
    let fixture = Fixture::new();
    let (source, _source_node) = fixture.start_source();
    let (target, _target_node) = fixture.start_target();

    // This aborts the open transaction, which holds back the group offsets.
    produce(&source, "orders -X transactional.id=payer", "later\n");
    run(
        &source,
        "kafka-consumer-groups {at} --group shop-billing --topic orders --reset-offsets --to-offset 8 --execute",
    );
    run(&source, "acl delete User:alice read --topic orders");
    run(&source, "topic create moved-new -p 1");
    topic(&source, "orders-new", 1, "first\n");
    run(&target, "topic delete promoted");
    run(&target, "mirror resume idle --execute");

    await_output(&target, "consume paused --from beginning -e", 0, "a\nb\n");
    await_output(&target, "consume orders-new --from beginning -e", 0, "first\n");
    assert_output(&target, "topic describe orders-new", 0, "max.message.bytes=500000");
    // Only its id marks Alice's ACL as a copy.
    wait_until("the revocation", || column(&run_json(&target, "acl list"), "principal") == json!(["User:bob"]));

    run(&target, "mirror promote main --execute");
    produce(&target, "orders", "new\n");
    assert_eq!(read(&target, "orders"), "a b committed uncopied later new");
    assert_eq!(read(&target, "orders -g shop-billing"), "uncopied later new");

    // The filters and the earlier promotions exclude the source's other groups and topics.
    assert_eq!(column(&run_json(&target, "group list"), "group"), json!(["shop-billing", "shop-queue"]));
    for name in ["orders-private", "promoted", "moved-new"] {
        assert_output(&target, &format!("topic describe {name}"), 4, name);
    }
}

#[test]
fn a_failover_keeps_the_copied_offsets_and_aborts_the_open_transaction() {
    let fixture = Fixture::new();
    let (target, _node) = fixture.start_target();

    run(&target, "mirror promote main --force --execute");
    produce(&target, "orders", "new\n");

    assert_eq!(read(&target, "orders"), "a b committed new");
    assert_eq!(read(&target, "orders -g shop-billing"), "b committed new");
    assert_eq!(group(&target, "shop-queue").0, 1);
    assert_eq!(read(&target, "rejoined"), "a b c d");

    // The producer's id is below the stored floor, so its abort marker must release the id for local producers.
    let segment = fixture.dir.join("standby/orders-0").join(FIRST_SEGMENT);
    assert_output(&target, &format!("log dump {}", segment.display()), 0, "producerId: 1 producerEpoch: -1");
}

#[test]
fn a_replica_that_missed_a_rejoin_truncates_its_stranded_record() {
    let fixture = Fixture::new();
    let replica = fixture.dir.join("standby/rejoined-0");
    fs::remove_dir_all(&replica).unwrap();
    fs::rename(fixture.dir.join("before-rejoin"), &replica).unwrap();

    let (target, _node) = fixture.start_target();

    assert_eq!(read(&target, "rejoined"), "a");
    let mut files = replica.read_dir().unwrap().map(|entry| entry.unwrap().path());
    let cut = files.find(|path| path.extension().is_some_and(|it| it == "cut")).expect("a *.cut file");
    assert_output(&target, &format!("log dump --print-data-log {}", cut.display()), 0, "payload: stranded");
}

#[test]
fn the_copies_of_the_checkpoints_outvote_wrong_offsets() {
    // The topics differ, because two raised offsets of one partition would make its copies count as outdated.
    let lines = [
        ("log-start", "frozen", 1),
        ("cleaner", "compacted", 2),
        ("recovery-point", "paused", 1),
        ("replication", "moved", 2),
    ];
    let fixture = Fixture::new();
    for (checkpoint, topic, offset) in lines {
        let path = fixture.dir.join(format!("standby/{checkpoint}-offset-checkpoint"));
        let text = fs::read_to_string(&path).unwrap();
        fs::write(path, text.replace(&format!("{topic} 0 {offset}\n"), &format!("{topic} 0 9\n"))).unwrap();
    }

    let (target, node) = fixture.start_target();

    assert_eq!(read(&target, "frozen"), "a b");
    for (checkpoint, topic, _) in lines {
        let warning = format!("{topic}-0 has 9, and other files confirm");
        assert!(node.log().contains(&warning), "{checkpoint}-offset-checkpoint.copy is not used");
    }
}

#[test]
fn a_restore_continues_the_segments_with_the_objects_of_the_relay() {
    let fixture = Fixture::new();
    let bucket = format!("file://{}/bucket", fixture.dir.display());
    let server = Options::new(Kind::Milena(env!("CARGO_BIN_EXE_milena").into()))
        .set("rlmm.config.remote.log.metadata.topic.num.partitions", "1")
        .set("milena.remote.storage.url", &bucket)
        .start()
        .unwrap();

    let restore =
        run_json(&server, &format!("cluster restore --remote-storage {bucket} --timeout 60 --force --execute"));
    produce(&server, "clicks -p 0", "new\n");

    assert_eq!(read(&server, r"clicks:0 -f %o:%s\n"), "0:tiered 1:a 4:committed 6:b 7:new");
    assert_eq!(read(&server, "clicks:1"), "x y");
    assert_eq!(read(&server, "clicks:2"), "first second");
    assert_eq!(restore["relayed_offsets"], 10);
    assert_eq!(column(&run_json(&server, "group describe readers")[0]["offsets"], "committed"), json!([7, 2, 1]));
    assert_output(&server, "topic describe clicks", 0, "milena.relay.enable=true");
}

/// One field of each item.
fn column(items: &Value, field: &str) -> Value {
    items.as_array().unwrap().iter().map(|item| item[field].clone()).collect()
}

/// The offset against which a consumer validates its position after it has moved from the source.
async fn end_of_source_epoch(target: &Server, topic: &str) -> i64 {
    let partitions = vec![OffsetForLeaderPartition { partition: 0, current_leader_epoch: -1, leader_epoch: 0 }];
    let topics = vec![OffsetForLeaderTopic { topic: topic.into(), partitions }];
    let request = OffsetForLeaderEpochRequest { replica_id: -1, topics };

    let client = Client::builder().bootstrap_servers(&target.addr().to_string()).build().unwrap();
    let end_offset = client.call(Target::Broker(1), &request).read(|response| {
        let partition = &response.topics[0].partitions[0];
        check(partition.error_code, None).map(|()| partition.end_offset)
    });
    end_offset.await.unwrap()
}

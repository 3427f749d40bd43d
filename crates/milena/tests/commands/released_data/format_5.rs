//! The directories and the bucket that commit 365c4c78 wrote. `tests/data/format-5.md` describes them.

use std::fs;
use std::path::PathBuf;

use milena_client::protocol::messages::ListOffsetsRequest;
use milena_client::protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use milena_client::{Client, Target, check};
use tempfile::TempDir;

use super::*;
use crate::nodes::{Process, assert_output, at, run_json};

const BACKUPS: &str = "bucket/+milena/backups/EruTpiMvTe2vBNvqwooofQ";

/// A copy of the fixture.
struct Fixture {
    dir: PathBuf,
    _temp: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let temp = TempDir::new().unwrap();
        let dir = temp.path().join("copy");
        copy_fixture("format-5", &dir);
        Self { dir, _temp: temp }
    }

    fn start_cluster(&self) -> (Server, [Process; 2]) {
        let [first, second, controller] = [(); 3].map(|()| free_address());
        let start = |overrides: String| {
            let overrides = format!("controller.quorum.voters=1@{controller} {overrides}").replace(' ', " --override ");
            Process::spawn(&self.dir, &format!("--config server.properties --override {overrides}")).ready()
        };

        let listeners = format!("PLAINTEXT://{first},CONTROLLER://{controller}");
        let leader = start(format!("node.id=1 process.roles=broker,controller log.dirs=leader listeners={listeners}"));
        let follower =
            start(format!("node.id=2 process.roles=broker log.dirs=follower listeners=PLAINTEXT://{second}"));

        let cluster = at(&first);
        run(&cluster, "cluster health --wait 60 --brokers 2");
        (cluster, [leader, follower])
    }

    /// Restores the bucket to a new broker, and returns the command's report.
    fn restore(&self, flags: &str) -> (Server, Value) {
        let bucket = format!("file://{}/bucket", self.dir.display());
        let server = Options::new(Kind::Milena(binary().into()))
            .set("rlmm.config.remote.log.metadata.topic.num.partitions", "1")
            .set("milena.remote.storage.url", &bucket)
            .start()
            .unwrap();

        let line = format!("cluster restore --remote-storage {bucket} --timeout 60 --force --execute {flags}");
        let report = run_json(&server, &line);
        (server, report)
    }
}

#[test]
fn the_stored_policies_are_enforced() {
    let fixture = Fixture::new();
    let (cluster, _nodes) = fixture.start_cluster();

    run(&cluster, "topic create app.first -p 3 -r 2 -c compression.type=zstd -c retention.ms=1h");
    run(&cluster, "topic delete billing.old");
    for (line, policy) in [
        ("topic delete billing.eu", "prod"),
        ("topic delete-records orders:0:-1", "prod"),
        ("config set topic orders retention.ms=1d", "prod"),
        ("topic create other -p 1 -r 2", "names"),
        ("topic create app.a -p 1 -r 1 -c compression.type=lz4 -c retention.ms=30d", "sizes"),
        ("topic create app.b -p 2 -r 2 -c compression.type=lz4 -c retention.ms=30d", "sizes"),
        ("topic create app.c -p 1 -r 2 -c compression.type=gzip -c retention.ms=30d", "sizes"),
        ("topic create app.d -p 1 -r 2 -c compression.type=lz4 -c retention.ms=31d", "sizes"),
        ("kafka-topics {at} --alter --topic app.first --partitions 4", "sizes"),
    ] {
        assert_output(&cluster, line, 1, &format!("Policy {policy}"));
    }

    run(&cluster, "topic create app.second -p 1 -r 2 -c compression.type=lz4 -c retention.ms=30d");
    assert_eq!(read(&cluster, "orders"), "a b");
}

#[tokio::test]
async fn both_replicas_know_what_compaction_has_removed() {
    let fixture = Fixture::new();
    let (cluster, _nodes) = fixture.start_cluster();

    // The topic is no longer compacted, so only `compaction-checkpoint` shows that a tombstone has expired.
    assert_eq!(compaction_of_prices(&cluster, 2).await, [6, 4, 0]);
    // The leader's record is not marked as complete, so it is extended to the log end.
    assert_eq!(compaction_of_prices(&cluster, 1).await, [7, 4, 7]);

    assert_eq!(read(&cluster, r"prices -f %o:%k\n"), "0:apple 4:plum 5:fig 6:kiwi");
}

#[test]
fn a_restore_completes_the_transaction_that_the_shutdown_snapshots_have() {
    let fixture = Fixture::new();
    let (server, _) = fixture.restore("");
    assert_eq!(read(&server, "payments"), "before decided");
    assert_eq!(committed(&server), [3, 2]);

    let fixture = Fixture::new();
    fs::remove_dir_all(fixture.dir.join(BACKUPS).join("shutdowns")).unwrap();
    let (server, _) = fixture.restore("");
    assert_eq!(read(&server, "payments"), "before");
    assert_eq!(committed(&server), [0, 2]);
}

#[test]
fn a_restore_of_an_older_backup_has_its_offsets_and_names_the_records_after_its_recovery_point() {
    let fixture = Fixture::new();

    let (server, report) = fixture.restore("--backup 5");
    produce(&server, "orders", "new\n");

    assert_eq!(read(&server, r"orders -f %o:%s\n"), "0:a 1:b 2:c 3:new");
    assert_eq!(committed(&server), [0, 1]);
    assert!(report["not_restored"].to_string().contains("orders-0 offsets 3 to 4"), "{report}");
}

/// The offsets of the groups `payers` and `readers`.
fn committed(server: &Server) -> [Value; 2] {
    ["payers", "readers"]
        .map(|name| run_json(server, &format!("group describe {name}"))[0]["offsets"][0]["committed"].take())
}

/// A replica's `sparse-to`, `expired-to` and `unrecorded-to`, as a follower requests them.
async fn compaction_of_prices(cluster: &Server, broker: i32) -> [i64; 3] {
    const ANY_REPLICA: i32 = -2;
    const LATEST: i64 = -1;

    let partitions = vec![ListOffsetsPartition { timestamp: LATEST, ..Default::default() }];
    let topics = vec![ListOffsetsTopic { name: "prices".into(), partitions }];
    let request =
        ListOffsetsRequest { replica_id: ANY_REPLICA, topics, include_compaction: true, ..Default::default() };

    let client = Client::builder().bootstrap_servers(&cluster.addr().to_string()).build().unwrap();
    let offsets = client.call(Target::Broker(broker), &request).read(|response| {
        check(response.topics[0].partitions[0].error_code, None)?;
        let log = &response.compaction[0];
        Ok([log.sparse_to, log.expired_to, log.unrecorded_to])
    });
    offsets.await.unwrap()
}

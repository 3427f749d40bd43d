//! The directories and the buckets that commit af5b212f wrote. `tests/data/format-6.md` describes them.

use std::fs;
use std::path::PathBuf;

use tempfile::TempDir;

use super::*;
use crate::nodes::{Process, assert_output, at, await_output, run_json};
use crate::share_waits::work;

const BACKUPS: &str = "bucket/+milena/backups/LA4zSHmJRvuGBeWpXf66Yg";

/// A copy of the fixture, whose mirrors connect to free ports.
struct Fixture {
    dir: PathBuf,
    east_address: String,
    west_address: String,
    _temp: TempDir,
}

impl Fixture {
    fn new() -> Self {
        let temp = TempDir::new().unwrap();
        let dir = temp.path().join("copy");
        copy_fixture("format-6", &dir);

        let [east_address, west_address] = [free_address(), free_address()];
        replace_stored_address(&dir.join("west"), "127.0.0.1:19611", &east_address);
        replace_stored_address(&dir.join("east"), "127.0.0.1:19621", &west_address);
        Self { dir, east_address, west_address, _temp: temp }
    }

    fn url(&self, bucket: &str) -> String {
        format!("file://{}/{bucket}", self.dir.display())
    }

    fn start_east(&self) -> (Server, Process) {
        self.start("east", &self.east_address, Some("bucket"))
    }

    fn start_west(&self) -> (Server, Process) {
        self.start("west", &self.west_address, None)
    }

    fn start(&self, log_dir: &str, address: &str, bucket: Option<&str>) -> (Server, Process) {
        let controller = free_address();
        let mut overrides = vec![
            format!("log.dirs={log_dir}"),
            format!("listeners=PLAINTEXT://{address},CONTROLLER://{controller}"),
            format!("controller.quorum.voters=1@{controller}"),
        ];
        overrides.extend(bucket.map(|bucket| format!("milena.remote.storage.url={}", self.url(bucket))));

        let arguments = format!("--config server.properties --override {}", overrides.join(" --override "));
        (at(address), Process::spawn(&self.dir, &arguments).ready())
    }

    /// Restores a bucket to a new broker, and returns the command's report.
    fn restore(&self, bucket: &str) -> (Server, Value) {
        let url = self.url(bucket);
        let server = Options::new(Kind::Milena(binary().into()))
            .set("rlmm.config.remote.log.metadata.topic.num.partitions", "1")
            .set("milena.remote.storage.url", &url)
            .start()
            .unwrap();

        let report =
            run_json(&server, &format!("cluster restore --remote-storage {url} --timeout 60 --force --execute"));
        (server, report)
    }

    /// The later backups have a history that shows the rejoin too.
    fn remove_backups_after_the_rejoin(&self) {
        let backups = self.dir.join(BACKUPS);
        for number in 5..=7 {
            fs::remove_file(backups.join(format!("{number:020}-1.json"))).unwrap();
        }
        fs::remove_dir_all(backups.join("shutdowns")).unwrap();
    }
}

#[test]
fn a_rejoined_topic_keeps_its_quarantined_records_and_copies_until_a_failback() {
    let fixture = Fixture::new();
    let (west, _west_node) = fixture.start_west();
    let (east, _east_node) = fixture.start_east();
    assert_eq!(run_json(&west, "mirror describe east")["state"], "promoted");
    assert_output(&east, "topic describe orders", 0, "read-only: following in mirror west");

    produce(&west, "orders", "c\n");
    run(&east, "mirror describe west --wait 1m");
    run(&east, "mirror failback west --execute");
    produce(&east, "orders", "new\n");

    assert_eq!(read(&east, "orders"), "a b c new");
    assert_eq!(run(&east, "consume jobs --from beginning -e"), format!("failing\n{}", "job\n".repeat(3000)));
    for (offset, value) in [(2, "X"), (3, "Y"), (4, "Z")] {
        let cut = fixture.dir.join(format!("east/orders-0/{offset:020}.log.1.cut"));
        assert_output(&east, &format!("log dump --print-data-log {}", cut.display()), 0, &format!("payload: {value}"));
    }
}

#[test]
fn a_mirror_knows_which_group_configs_it_has_copied() {
    let fixture = Fixture::new();
    let (west, _west_node) = fixture.start_west();

    // East is down, so only the stored values tell its copies from its own settings.
    run(&west, "config set group workers milena.share.retry.backoff.ms=5000 share.delivery.count.limit=8");
    await_output(&west, "config get group workers", 0, "5000");
    let (east, _east_node) = fixture.start_east();

    await_output(&east, "config get group workers", 0, "5000");
    await_output(&east, "mirror describe west", 0, "share.delivery.count.limit is 9 here and 8 at the source");
}

#[test]
fn a_share_group_keeps_its_back_off_and_the_records_that_have_passed_a_waiting_one() {
    let fixture = Fixture::new();
    let (west, _node) = fixture.start_west();
    await_output(&west, "group describe workers", 0, "a new record waits 10ms; a failed record waits 24h");

    // A restart ends the wait, and the worker fails that record again.
    assert_eq!(work(&west, 1), [(0, 2)]);

    produce(&west, "jobs", "job\n");
    assert_eq!(work(&west, 1), [(3001, 1)]);
}

#[test]
fn a_stored_policy_allows_only_a_lower_retention() {
    let fixture = Fixture::new();
    let (west, _node) = fixture.start_west();

    run(&west, "config set topic jobs retention.bytes=1000000");
    assert_output(&west, "topic delete jobs", 1, "Policy prod");
}

#[test]
fn a_restore_leaves_out_the_remote_records_that_a_rejoin_has_cut() {
    let fixture = Fixture::new();
    fixture.remove_backups_after_the_rejoin();
    let (server, _) = fixture.restore("bucket");
    produce(&server, "orders", "new\n");
    assert_eq!(read(&server, r"orders -f %o:%s\n"), "0:a 1:b 2:new");

    let fixture = Fixture::new();
    fixture.remove_backups_after_the_rejoin();
    fs::remove_dir_all(fixture.dir.join("bucket/+milena/rejoins")).unwrap();
    let (server, _) = fixture.restore("bucket");
    assert_eq!(read(&server, "orders"), "a b X Y");
}

#[test]
fn a_restore_follows_the_history_of_its_backup_and_names_the_state_that_is_left_behind() {
    let fixture = Fixture::new();

    let (server, report) = fixture.restore("unclean-bucket");
    produce(&server, "clicks", "new\n");

    assert_eq!(read(&server, r"clicks -f %o:%s\n"), "0:a 1:b 2:new");
    assert!(report["warnings"].to_string().contains("a former leader's offsets 2 to 3"), "{report}");
    assert!(report["not_restored"].to_string().contains("policies: names"), "{report}");
}

#[test]
fn a_restored_partition_follows_the_history_of_its_claim_also_after_the_loss_of_its_log() {
    for is_log_lost in [false, true] {
        let fixture = Fixture::new();
        if is_log_lost {
            fs::remove_dir_all(fixture.dir.join("restored/clicks-0")).unwrap();
        }

        let (server, _node) = fixture.start("restored", &free_address(), Some("restored-bucket"));
        produce(&server, "clicks", "new\n");

        assert_eq!(read(&server, r"clicks -f %o:%s\n"), "0:a 1:b 2:new", "{is_log_lost}");
    }
}

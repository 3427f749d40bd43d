//! The commands that show and check tiered storage, on a directory as the store.

use std::fs;
use std::path::{Path, PathBuf};

use super::authorization::with_authorizer;
use super::nodes::{assert_output, await_output, run_json};
use super::*;

pub(super) fn with_store(store: &Path) -> Options {
    with_authorizer()
        .set("milena.remote.storage.url", &format!("file://{}", store.display()))
        .set("rlmm.config.remote.log.metadata.topic.num.partitions", "1")
        .set("remote.log.manager.task.interval.ms", "100")
        .set("log.retention.check.interval.ms", "100")
        .set("log.initial.task.delay.ms", "100")
}

/// Writes records to `t` that each start a segment.
fn add_segments(server: &Server, count: usize) {
    produce(server, "t -X compression.type=none", &format!("{}\n", "x".repeat(600_000)).repeat(count));
}

/// Creates `t` with three remote segments, one in both tiers and the active one.
pub(super) fn create_tiered(server: &Server) {
    run(server, "topic create t -c remote.storage.enable=true -c segment.bytes=1MiB -c local.retention.bytes=1MiB");
    add_segments(server, 5);
    let tiered = wait_for("the copies", || {
        let it = &run_json(server, "topic describe t")[0]["partitions"][0];
        ensure!(it["local_start"] == 3 && it["remote_end"] == 4 && it["remote_segments"] == 4, "{it}");
        Ok(())
    });
    tiered.unwrap();
}

/// Lets the copy of one more segment fail.
pub(super) fn fail_a_copy(server: &Server, store: &Path) {
    let dir = partition_dir(server, store);
    fs::remove_dir_all(&dir).unwrap();
    fs::write(dir, "").unwrap();
    add_segments(server, 1);
}

fn partition_dir(server: &Server, store: &Path) -> PathBuf {
    store.join(format!("t-{}/0", run_json(server, "topic describe t")[0]["id"].as_str().unwrap()))
}

#[test]
fn the_commands_show_both_tiers_and_a_failing_copy() {
    let store = tempfile::tempdir().unwrap();
    let server = with_store(store.path()).start().unwrap();
    create_tiered(&server);
    topic(&server, "plain", 1, "v\n");
    let words = |line| Vec::from_iter(run(&server, line).split_whitespace()).join(" ");
    assert!(words("topic describe t").ends_with(" 0 3 4 5 2.29 MiB 0 B"));
    let rpo = wait_for("the recovery point", || {
        let it = &run_json(&server, "topic describe t")[0]["partitions"][0];
        ensure!(it["recovery_point"] == 4 && it["rpo_records"] == 1 && it["rpo_seconds"].as_i64() > Some(0), "{it}");
        Ok(())
    });
    rpo.unwrap();
    assert!(words("offsets plain t").ends_with("LOCAL-START REMOTE-END plain 0 0 1 1 0 - t 0 0 5 5 3 4"));
    assert!(words("offsets t --by-topic").ends_with(" 2.29 MiB"));
    assert!(!words("topic describe plain").contains("REMOTE") && !words("offsets plain").contains("REMOTE"));
    assert_output(&server, "doctor", 0, "can write, read and delete");
    assert_output(&server, "doctor", 0, " s, in t-0");
    for line in ["offsets", "topic describe", "topic delete *"] {
        assert!(!words(line).contains("__remote_log_metadata"), "{line}");
    }
    assert_output(&server, "topic delete __remote_log_metadata", 1, "pass --internal");

    fail_a_copy(&server, store.path());
    await_output(&server, "doctor", 1, "copy lag: 1 segment (586.01 KiB); failing for t-0: ");
    assert_output(&server, "topic describe t", 0, "tiered storage fails: ");
}

#[test]
fn log_verify_finds_missing_short_and_corrupt_objects_that_a_cache_still_has() {
    let store = tempfile::tempdir().unwrap();
    let server = with_store(store.path()).start().unwrap();
    create_tiered(&server);
    assert_output(&server, "log verify --topic t", 0, "1 partition, 4 segments, 4 batches");
    assert_output(&server, "log verify --topic none", 4, "topic none");
    assert_eq!(run(&server, "consume t --last 5 -e").lines().count(), 5);

    let files = fs::read_dir(partition_dir(&server, store.path())).unwrap().map(|entry| entry.unwrap().path());
    let mut logs: Vec<_> = files.filter(|path| path.extension().unwrap() == "log").collect();
    logs.sort();
    fs::remove_file(&logs[0]).unwrap();
    fs::write(&logs[1], "short").unwrap();
    let mut bytes = fs::read(&logs[2]).unwrap();
    bytes[1000] ^= 1;
    fs::write(&logs[2], bytes).unwrap();
    for finding in ["missing (offsets 0 to 0 of t-0)", "has 5 bytes instead of", ".log: at byte 0: ", "3 problems"] {
        assert_output(&server, "log verify --topic t -o text", 1, finding);
    }
    assert_output(&server, "log verify --topic t -o json", 1, "\"problems\": 3");
}

#[test]
fn a_probe_needs_alter_on_the_cluster_and_a_verification_read_on_the_topic() {
    let store = tempfile::tempdir().unwrap();
    let server = with_store(store.path()).start().unwrap();
    create_tiered(&server);
    run(&server, "acl add User:ANONYMOUS describe,describe-configs --topic t");
    assert_output(&server, "log verify --topic t", 1, "TOPIC_AUTHORIZATION_FAILED");
    run(&server, "acl add User:ANONYMOUS describe,describe-configs,cluster-action --cluster");
    assert_output(&server, "doctor", 0, "A test write needs Alter on the cluster");
}

#[test]
fn doctor_tests_a_store_by_its_url_or_a_config() {
    let server = server();
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().display();
    assert_output(&server, &format!("doctor --remote-storage file://{dir}"), 0, "this user can write, read and delete");
    assert_eq!(fs::read_dir(dir.to_string()).unwrap().count(), 0);
    let config = fs::read_to_string(server.dir().join("server.properties")).unwrap();
    fs::write(format!("{dir}/file"), format!("{config}\nmilena.remote.storage.url=file://{dir}/file/store")).unwrap();
    assert_output(&server, &format!("doctor --config {dir}/file"), 1, "error    object store");

    run(&server, "topic create t");
    assert_output(&server, "log verify --topic t", 1, "not a Milena broker with tiered storage");
}

#[test]
fn doctor_finds_a_restart_with_another_store_or_none() {
    let store = tempfile::tempdir().unwrap();
    let other = tempfile::tempdir().unwrap();
    let mut server = with_store(store.path()).start().unwrap();
    create_tiered(&server);
    let other_url = format!("file://{}", other.path().display());
    server.stop().unwrap();
    server.set("milena.remote.storage.url", &other_url).unwrap();
    server.start().unwrap();
    await_output(&server, "doctor", 1, "broker 1 cannot find t-");

    server.stop().unwrap();
    server.set("milena.remote.storage.url", "").unwrap();
    let refusal = server.start().unwrap_err().to_string();
    assert!(refusal.contains("topic t is tiered, but this node has no store"), "{refusal}");
    server.set("remote.log.storage.system.enable", "false").unwrap();
    server.start().unwrap();
    await_output(&server, "doctor", 1, "off on broker 1, but these topics use it: t");
}

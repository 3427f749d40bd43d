//! Record deletion by DeleteRecords and by retention.

use std::time::{Duration, Instant};

use milena_testkit::batch::Batch;
use milena_testkit::client::RawClient;
use milena_testkit::requests::Fetch;
use milena_testkit::wait::wait_until;
use serde_json::{Value, json};

use crate::common::child::Process;
use crate::common::requests::{create_topic, delete_topic, fetch, produce};
use crate::common::{Node, TempDir, format_directory};

/// A timestamp far older than any test topic's retention.
const LONG_AGO: i64 = 1_500_000_000_000;

/// Produces six old records in two batches.
fn produce_six(client: &mut RawClient) {
    for _ in 0..2 {
        let response = produce(client, "t", 0, &Batch::of(3, LONG_AGO).build());
        assert_eq!(response["errorCode"], 0, "{response}");
    }
}

fn delete_records(client: &mut RawClient, before: i64) -> Value {
    let partitions = json!([{"partitionIndex": 0, "offset": before}]);
    let body = json!({"topics": [{"name": "t", "partitions": partitions}], "timeoutMs": 30000});
    client.call("DeleteRecords", 2, &body).unwrap()["topics"][0]["partitions"][0].take()
}

fn offset(client: &mut RawClient, timestamp: i64) -> i64 {
    let partitions = json!([{"partitionIndex": 0, "currentLeaderEpoch": -1, "timestamp": timestamp}]);
    let body = json!({"replicaId": -1, "topics": [{"name": "t", "partitions": partitions}]});
    client.call("ListOffsets", 7, &body).unwrap()["topics"][0]["partitions"][0]["offset"].as_i64().unwrap()
}

fn earliest(client: &mut RawClient) -> i64 {
    offset(client, -2)
}

fn set(client: &mut RawClient, name: &str, value: &str) {
    let configs = json!([{"name": name, "configOperation": 0, "value": value}]);
    let resources = json!([{"resourceType": 2, "resourceName": "t", "configs": configs}]);
    let response = client.call("IncrementalAlterConfigs", 1, &json!({"resources": resources})).unwrap();
    assert_eq!(response["responses"][0]["errorCode"], 0, "{response}");
}

/// The number of the partition's files with this suffix.
fn files(node: &Node, suffix: &str) -> usize {
    let names = std::fs::read_dir(node.data_dir().join("t-0")).unwrap();
    names.filter(|name| name.as_ref().unwrap().file_name().to_string_lossy().ends_with(suffix)).count()
}

#[test]
fn deleted_records_stay_deleted_after_a_stop_or_a_kill() {
    let dir = TempDir::with_prefix("milena-deleted-").unwrap();
    let data = dir.path().join("data");
    format_directory(&data);
    let process = Process::start(&data);
    let mut client = process.client();
    create_topic(&mut client, "t", 1, &[("retention.ms", "-1")]);
    produce_six(&mut client);
    assert_eq!(delete_records(&mut client, 4)["lowWatermark"], 4);
    process.kill();
    let mut node = Node::on(dir);
    let mut client = node.client();
    assert_eq!((earliest(&mut client), offset(&mut client, -1)), (4, 6));
    assert_eq!(fetch(&mut client, "t", 0, 3)["errorCode"], 1);
    assert_eq!(delete_records(&mut client, -1)["lowWatermark"], 6);
    node.stop();
    node.start_again();
    let mut client = node.client();
    assert_eq!((earliest(&mut client), offset(&mut client, -1)), (6, 6));
    assert_eq!(produce(&mut client, "t", 0, &Batch::of(1, LONG_AGO).build())["baseOffset"], 6);
    assert_eq!(fetch(&mut client, "t", 0, 6)["logStartOffset"], 6);
}

#[test]
fn constant_delete_records_requests_do_not_starve_maintenance() {
    let node = Node::start_with(&["replica.high.watermark.checkpoint.interval.ms=1"]);
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &[]);
    produce_six(&mut client);
    let kept = || std::fs::read_to_string(node.data_dir().join("replication-offset-checkpoint")).unwrap_or_default();
    let timeout = Instant::now() + Duration::from_secs(20);
    while !kept().contains("t 0 6") {
        assert!(Instant::now() < timeout, "no high watermark is kept: {}", kept());
        assert_eq!(delete_records(&mut client, 1)["errorCode"], 0);
    }
}

#[test]
fn a_limit_that_is_set_while_a_topic_is_in_use_takes_effect() {
    let often = ["log.initial.task.delay.ms=0", "log.retention.check.interval.ms=10"];
    let node = Node::start_with(&often);
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &[("retention.ms", "-1"), ("file.delete.delay.ms", "0")]);
    produce_six(&mut client);
    set(&mut client, "retention.ms", "1000");
    wait_until("retention", || earliest(&mut client) >= 6);
    wait_until("the removal of the files", || files(&node, ".log.deleted") + files(&node, "index.deleted") == 0);
    assert_eq!(files(&node, ".log"), 1);
    set(&mut client, "cleanup.policy", "");
    produce_six(&mut client);
    assert_eq!((delete_records(&mut client, 7)["lowWatermark"].as_i64(), offset(&mut client, -1)), (Some(7), 12));
}

#[test]
fn the_session_of_a_consumer_that_has_gone_keeps_no_file_of_a_deleted_topic_open() {
    // As in Kafka, the broker's delay applies to a deleted topic.
    let node = Node::start_with(&["log.segment.delete.delay.ms=0"]);
    let mut client = node.client();
    let id = create_topic(&mut client, "t", 1, &[("retention.ms", "-1"), ("file.delete.delay.ms", "3600000")]);
    produce_six(&mut client);
    let mut opening = Fetch::new("t", 0, 0).topic_id(&id).body();
    opening["sessionEpoch"] = 0.into();
    assert_ne!(node.client().call("Fetch", 12, &opening).unwrap()["sessionId"], 0);
    let partition = node.data_dir().canonicalize().unwrap().join("t-0").display().to_string();
    let is_open = || {
        let mut open = std::fs::read_dir("/proc/self/fd").unwrap().flatten().flat_map(|fd| fd.path().read_link());
        open.any(|file| file.to_string_lossy().starts_with(&partition))
    };
    assert!(is_open());
    delete_topic(&mut client, "t");
    wait_until("the deleted files to be closed", || !is_open());
}

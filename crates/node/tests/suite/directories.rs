//! Log directories that fail while a node runs, or are unusable at startup.

use std::path::{Path, PathBuf};

use milena_node::NodeError;
use milena_runtime::Fatal;
use milena_testkit::batch::Batch;
use milena_testkit::client::RawClient;
use serde_json::{Value, json};

use crate::common::Node;
use crate::common::requests::{create_topic, fetch, metadata, produce};

const STORAGE_ERROR: i64 = 56;
const LEADER_NOT_AVAILABLE: i64 = 5;

/// The two directories of a node that starts in two.
fn dirs(node: &Node) -> (PathBuf, PathBuf) {
    (node.data_dir(), node.data_dir().with_file_name("more"))
}

/// A node with two log directories, each holding two one-record partitions of `t`. Also returns the partitions in the
/// second directory.
fn node() -> (Node, RawClient, Vec<i32>) {
    let node = Node::start_in_two_directories();
    let mut client = node.client();
    create_topic(&mut client, "t", 4, &[]);
    for partition in 0..4 {
        assert_eq!(produce(&mut client, "t", partition, &one())["baseOffset"], 0);
    }
    let more = dirs(&node).1;
    let second = (0..4).filter(|partition| more.join(format!("t-{partition}")).exists()).collect();
    (node, client, second)
}

fn one() -> Vec<u8> {
    Batch::of(1, 1_700_000_000_000).build()
}

/// Fails the second directory by moving it away and creating a topic. Creating another topic then waits for the failure
/// to be handled.
fn fail_second(node: &Node, client: &mut RawClient) -> PathBuf {
    let (_, more) = dirs(node);
    let away = more.with_file_name("away");
    std::fs::rename(&more, &away).unwrap();
    create_topic(client, "u", 2, &[]);
    create_topic(client, "v", 1, &[]);
    away
}

fn error_of(response: &Value) -> i64 {
    response["errorCode"].as_i64().unwrap()
}

fn list_offsets(client: &mut RawClient, partition: i32) -> Value {
    let requested = json!({"partitionIndex": partition, "currentLeaderEpoch": -1, "timestamp": -1});
    let body = json!({"replicaId": -1, "isolationLevel": 0, "topics": [{"name": "t", "partitions": [requested]}]});
    client.call("ListOffsets", 6, &body).unwrap()["topics"][0]["partitions"][0].take()
}

fn end_of_epoch(client: &mut RawClient, partition: i32) -> Value {
    let requested = json!({"partition": partition, "currentLeaderEpoch": -1, "leaderEpoch": 0});
    let body = json!({"replicaId": -1, "topics": [{"topic": "t", "partitions": [requested]}]});
    client.call("OffsetForLeaderEpoch", 4, &body).unwrap()["topics"][0]["partitions"][0].take()
}

fn log_dir(client: &mut RawClient, dir: &Path) -> Value {
    let response = client.call("DescribeLogDirs", 4, &json!({"topics": null})).unwrap();
    let mut results = response["results"].as_array().unwrap().iter();
    results.find(|result| result["logDir"] == dir.to_str().unwrap()).unwrap().clone()
}

/// The AlterReplicaLogDirs error code for a partition of `t`.
fn alter(client: &mut RawClient, version: i16, partition: i32, dir: &Path) -> i64 {
    let body = json!({"dirs": [{"path": dir, "topics": [{"name": "t", "partitions": [partition]}]}]});
    let response = client.call("AlterReplicaLogDirs", version, &body).unwrap();
    assert_eq!(response["results"][0]["topicName"], "t");
    error_of(&response["results"][0]["partitions"][0])
}

/// Whether DescribeLogDirs reports a partition of `t` in `dir` as a future replica. `None` if it is not there.
fn is_future(client: &mut RawClient, dir: &Path, partition: i32) -> Option<bool> {
    let listed = log_dir(client, dir);
    let topics = listed["topics"].as_array().unwrap().iter().filter(|topic| topic["name"] == "t");
    let mut partitions = topics.flat_map(|topic| topic["partitions"].as_array().unwrap());
    let listed = partitions.find(|listed| listed["partitionIndex"] == partition)?;
    assert!(listed["offsetLag"].as_i64() >= Some(0) && listed["partitionSize"].as_i64() >= Some(0));
    listed["isFutureKey"].as_bool()
}

#[test]
fn a_partition_moves_to_another_directory_while_it_is_written_to() {
    let (mut node, mut client, second) = node();
    let (data, more) = dirs(&node);
    let moved = second[0];
    let mut end = 1;
    assert_eq!(alter(&mut client, 2, moved, Path::new("/nowhere")), 57);
    assert_eq!(alter(&mut client, 1, moved, &more), 0, "where it is");
    assert_eq!(alter(&mut client, 2, moved, &data), 0);
    while is_future(&mut client, &data, moved) != Some(false) {
        assert_eq!(produce(&mut client, "t", moved, &one())["baseOffset"], end);
        end += 1;
    }
    assert_eq!(is_future(&mut client, &more, moved), None);
    assert_eq!(produce(&mut client, "t", moved, &one())["baseOffset"], end);
    let name = format!("t-{moved}");
    assert!(data.join(&name).exists() && !more.join(&name).exists());
    node.stop();
    // A failure of its previous directory must not affect the partition.
    std::fs::rename(&more, more.with_file_name("away")).unwrap();
    std::fs::write(&more, b"").unwrap();
    node.start_again();
    let mut client = node.client();
    assert_eq!(list_offsets(&mut client, moved)["offset"], end + 1);
    assert_eq!(produce(&mut client, "t", moved, &one())["baseOffset"], end + 1);
}

#[test]
fn a_directory_that_fails_takes_its_partitions_offline_and_the_others_serve_on() {
    let (node, mut client, second) = node();
    assert_eq!(second.len(), 2);
    fail_second(&node, &mut client);
    for partition in 0..4 {
        let expected = if second.contains(&partition) { STORAGE_ERROR } else { 0 };
        assert_eq!(error_of(&produce(&mut client, "t", partition, &one())), expected, "{partition}");
        assert_eq!(error_of(&fetch(&mut client, "t", partition, 0)), expected, "{partition}");
        assert_eq!(error_of(&list_offsets(&mut client, partition)), expected, "{partition}");
        assert_eq!(error_of(&end_of_epoch(&mut client, partition)), expected, "{partition}");
    }
    for listed in metadata(&mut client, "t")["partitions"].as_array().unwrap() {
        let offline = second.iter().any(|partition| listed["partitionIndex"] == *partition);
        let expected = match offline {
            true => json!([LEADER_NOT_AVAILABLE, -1, [], [1]]),
            false => json!([0, 1, [1], []]),
        };
        let listed = json!([listed["errorCode"], listed["leaderId"], listed["isrNodes"], listed["offlineReplicas"]]);
        assert_eq!(listed, expected);
    }
    let (data, more) = dirs(&node);
    let failed = log_dir(&mut client, &more);
    assert_eq!((error_of(&failed), &failed["topics"], &failed["totalBytes"]), (STORAGE_ERROR, &json!([]), &json!(-1)));
    assert_eq!(error_of(&log_dir(&mut client, &data)), 0);
    assert_eq!(produce(&mut client, "u", 1, &one())["baseOffset"], 0, "what is new goes to the other directory");
}

#[test]
fn a_failed_directorys_partitions_return_with_the_directory() {
    let (mut node, mut client, second) = node();
    let away = fail_second(&node, &mut client);
    node.stop();
    assert!(!away.join(".kafka_cleanshutdown").exists());
    let (data, more) = dirs(&node);
    assert!(data.join(".kafka_cleanshutdown").exists());
    // The path exists, but is not a directory.
    std::fs::write(&more, b"").unwrap();
    node.start_again();
    let mut client = node.client();
    for partition in 0..4 {
        let expected = if second.contains(&partition) { STORAGE_ERROR } else { 0 };
        assert_eq!(error_of(&produce(&mut client, "t", partition, &one())), expected, "{partition}");
    }
    assert_eq!(error_of(&log_dir(&mut client, &more)), STORAGE_ERROR);
    node.stop();
    std::fs::remove_file(&more).unwrap();
    std::fs::rename(&away, &more).unwrap();
    node.start_again();
    let mut client = node.client();
    for partition in 0..4 {
        let end = if second.contains(&partition) { 1 } else { 2 };
        assert_eq!(produce(&mut client, "t", partition, &one())["baseOffset"], end, "{partition}");
    }
    assert!(metadata(&mut client, "t")["partitions"].as_array().unwrap().iter().all(|listed| listed["leaderId"] == 1));
}

#[test]
fn a_failed_metadata_directory_stops_the_node() {
    let (node, mut client, _) = node();
    let (data, _) = dirs(&node);
    let failed = node.broker().failed();
    std::fs::rename(&data, data.with_file_name("away")).unwrap();
    let body = json!({"topics": [{"name": "x", "numPartitions": 1, "replicationFactor": 1}]});
    let response = client.call("CreateTopics", 7, &body).unwrap();
    assert_eq!(error_of(&response["topics"][0]), STORAGE_ERROR);
    let fatal = tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(failed);
    assert_eq!(fatal, Fatal::Metadata { dir: data });
}

#[test]
fn a_partition_in_two_directories_fails_startup_and_changes_nothing() {
    let (mut node, _, second) = node();
    node.stop();
    let (data, more) = dirs(&node);
    let name = format!("t-{}", second[0]);
    crate::common::copy(&more.join(&name), &data.join(&name));
    let overrides = [format!("log.dirs={},{}", data.display(), more.display())];
    let rejected = crate::common::start(&data, "127.0.0.1:0", &[&overrides[0]], false).err().unwrap();
    assert!(matches!(rejected, NodeError::Log(_)) && rejected.to_string().contains(&name), "{rejected}");
    assert!(data.join(".kafka_cleanshutdown").exists() && more.join(".kafka_cleanshutdown").exists());
}

#[test]
fn the_metadata_records_each_partitions_directory_also_after_a_manual_move() {
    let (mut node, _, second) = node();
    node.stop();
    let (data, more) = dirs(&node);
    let name = format!("t-{}", second[0]);
    std::fs::rename(more.join(&name), data.join(&name)).unwrap();
    node.start_again();
    assert_eq!(produce(&mut node.client(), "t", second[0], &one())["baseOffset"], 1);
    node.stop();
    // The metadata now places it in the first directory, so a failure of the second must not affect it.
    std::fs::rename(&more, more.with_file_name("away")).unwrap();
    std::fs::write(&more, b"").unwrap();
    node.start_again();
    let mut client = node.client();
    assert_eq!(produce(&mut client, "t", second[0], &one())["baseOffset"], 2);
    let leaders = metadata(&mut client, "t");
    let leader = |partition: i32| {
        let mut listed = leaders["partitions"].as_array().unwrap().iter();
        listed.find(|listed| listed["partitionIndex"] == partition).unwrap()["leaderId"].clone()
    };
    assert_eq!((leader(second[0]), leader(second[1])), (json!(1), json!(-1)));
}

#[test]
fn the_metadata_log_may_have_a_directory_of_its_own() {
    let node = Node::start_with_metadata_apart();
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &[]);
    let apart = node.data_dir().with_file_name("metadata");
    assert!(apart.join("__cluster_metadata-0").exists() && apart.join(".lock").exists());
    assert!(node.data_dir().join("t-0").exists() && !apart.join("t-0").exists());
    assert_eq!(
        client.call("DescribeLogDirs", 4, &json!({"topics": null})).unwrap()["results"].as_array().unwrap().len(),
        1
    );
}

#[test]
fn a_dangling_link_to_a_partition_stays_until_its_target_is_back() {
    let mut node = Node::start();
    create_topic(&mut node.client(), "t", 1, &[]);
    produce(&mut node.client(), "t", 0, &Batch::of(3, 1_700_000_000_000).build());
    node.stop();
    let (link, elsewhere) = (node.data_dir().join("t-0"), tempfile::tempdir_in(node.data_dir().join("..")).unwrap());
    let (target, unmounted) = (elsewhere.path().join("t-0"), elsewhere.path().join("unmounted"));
    std::fs::rename(&link, &unmounted).unwrap();
    std::os::unix::fs::symlink(&target, &link).unwrap();
    assert!(crate::common::start(&node.data_dir(), "127.0.0.1:0", &[], false).is_err());
    std::fs::rename(&unmounted, &target).unwrap();
    node.start_again();
    assert_eq!(produce(&mut node.client(), "t", 0, &Batch::of(1, 1_700_000_000_000).build())["baseOffset"], 3);
    assert!(link.is_symlink());
}

#[test]
fn a_partition_behind_a_dangling_link_does_not_begin_empty_in_another_directory() {
    let mut node = Node::start_in_two_directories();
    create_topic(&mut node.client(), "t", 2, &[]);
    node.stop();
    let (data, more) = (node.data_dir(), node.data_dir().with_file_name("more"));
    let name = ["t-0", "t-1"].into_iter().find(|name| more.join(name).exists()).unwrap();
    std::fs::remove_dir_all(more.join(name)).unwrap();
    std::os::unix::fs::symlink("unmounted", more.join(name)).unwrap();
    for _ in 0..2 {
        node.start_again();
        node.stop();
        assert!(more.join(name).is_symlink() && !data.join(name).exists());
    }
}

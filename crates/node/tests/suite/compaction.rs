//! Compaction on a running broker: what consumers read, the effect of its configs, and the state after a restart.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;
use milena_testkit::batch::{Batch, Codec, Record, Stored};
use milena_testkit::client::RawClient;
use milena_testkit::ready;
use milena_testkit::wait::{wait_for, wait_until};
use serde_json::{Value, json};

use crate::common::Node;
use crate::common::requests::{create_topic, delete_topic, fetch, fetch_all, produce};

const TIME: i64 = 1_700_000_000_000;
/// Timeout for background work.
const QUICK: &[&str] = &["log.cleaner.backoff.ms=20", "log.segment.delete.delay.ms=0"];

/// Every batch of `put` begins a new segment.
const SMALL: [(&str, &str); 4] = [
    ("cleanup.policy", "compact"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("segment.ms", "1000"),
    ("retention.ms", "-1"),
];

/// Produces one batch of records; the batches are a minute apart.
fn put(client: &mut RawClient, topic: &str, minute: i64, records: &[(&str, Option<&str>)]) {
    let records = records.iter().enumerate().map(|(at, (key, value))| Record {
        value: value.map(|value| value.as_bytes().to_vec()),
        ..Record::text(at as i64, 0, key, "")
    });
    let codec = Codec::ALL[minute as usize % 5];
    let batch = Batch::new(TIME + 60_000 * minute, records.collect()).with(codec).build();
    let result = produce(client, topic, 0, &batch);
    assert_eq!(result["errorCode"], 0, "{result}");
}

/// Offset, key and value of each record.
fn records(client: &mut RawClient, topic: &str) -> Vec<(i64, String, Option<String>)> {
    let bytes = fetch_all(client, topic, 0);
    let all = Stored::split(&bytes).unwrap().into_iter().flat_map(|batch| batch.records().unwrap());
    let text = |value: &Value| value.as_str().map(str::to_owned);
    all.map(|record| (record["o"].as_i64().unwrap(), text(&record["k"]).unwrap(), text(&record["v"]))).collect()
}

/// Waits until the topic has these records.
fn settles(client: &mut RawClient, topic: &str, expected: &[(i64, &str, Option<&str>)]) {
    let expected: Vec<_> =
        expected.iter().map(|(offset, key, value)| (*offset, (*key).to_owned(), value.map(str::to_owned))).collect();
    wait_for(&format!("the compaction of {topic}"), || {
        let found = records(client, topic);
        ensure!(found == expected, "{found:?}");
        Ok(())
    })
    .unwrap();
}

fn alter(client: &mut RawClient, kind: i64, name: &str, key: &str, value: &str) {
    let config = json!({"name": key, "configOperation": 0, "value": value});
    let resource = json!({"resourceType": kind, "resourceName": name, "configs": [config]});
    let result = client.call("IncrementalAlterConfigs", 1, &json!({"resources": [resource]})).unwrap();
    assert_eq!(result["responses"][0]["errorCode"], 0, "{result}");
}

fn cleaner_checkpoint(node: &Node) -> String {
    std::fs::read_to_string(node.data_dir().join("cleaner-offset-checkpoint")).unwrap()
}

/// Produces five batches. The last is in the active segment.
fn fill(client: &mut RawClient, topic: &str) {
    put(client, topic, 0, &[("a", Some("1")), ("b", Some("1")), ("c", Some("1"))]);
    put(client, topic, 1, &[("a", Some("2")), ("b", None)]);
    put(client, topic, 2, &[("c", Some("2")), ("c", Some("3"))]);
    put(client, topic, 3, &[("d", Some("1"))]);
    put(client, topic, 4, &[("a", Some("9"))]);
}

const CLEAN: &[(i64, &str, Option<&str>)] =
    &[(3, "a", Some("2")), (4, "b", None), (6, "c", Some("3")), (7, "d", Some("1")), (8, "a", Some("9"))];

#[test]
fn the_last_of_each_key_stays_and_the_checkpoint_outlives_the_broker() {
    let mut node = Node::start_with(QUICK);
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &SMALL);
    create_topic(&mut client, "plain", 1, &SMALL[1..]);
    fill(&mut client, "t");
    fill(&mut client, "plain");
    settles(&mut client, "t", CLEAN);
    wait_until("the checkpoint", || cleaner_checkpoint(&node) == "0\n1\nt 0 8\n");
    assert_eq!(records(&mut client, "plain").len(), 9);
    node.stop();
    node.start_again();
    let mut client = node.client();
    settles(&mut client, "t", CLEAN);
    assert_eq!(cleaner_checkpoint(&node), "0\n1\nt 0 8\n");
    put(&mut client, "t", 5, &[("e", Some("1"))]);
    settles(&mut client, "t", &[&CLEAN[1..], &[(9, "e", Some("1"))]].concat());
    delete_topic(&mut client, "t");
    create_topic(&mut client, "t", 1, &SMALL);
    assert_eq!(cleaner_checkpoint(&node), "0\n0\n");
}

#[test]
fn tombstones_expire_and_a_change_of_policy_leaves_the_topic_readable() {
    let node = Node::start_with(QUICK);
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &[&SMALL[1..], &[("delete.retention.ms", "0")]].concat());
    fill(&mut client, "t");
    // Everything is cleaned in one pass. A second pass would remove the tombstone.
    alter(&mut client, 2, "t", "cleanup.policy", "compact");
    settles(&mut client, "t", CLEAN);
    put(&mut client, "t", 5, &[("x", Some("1"))]);
    let without: Vec<_> = CLEAN[2..].iter().copied().chain([(9, "x", Some("1"))]).collect();
    settles(&mut client, "t", &without);
    alter(&mut client, 2, "t", "cleanup.policy", "delete");
    for minute in 6..9 {
        put(&mut client, "t", minute, &[("x", Some("2"))]);
    }
    let more: Vec<_> = without.iter().copied().chain((10..13).map(|offset| (offset, "x", Some("2")))).collect();
    settles(&mut client, "t", &more);
    alter(&mut client, 2, "t", "cleanup.policy", "compact,delete");
    let last: Vec<_> = without[..3].iter().copied().chain([(11, "x", Some("2")), (12, "x", Some("2"))]).collect();
    settles(&mut client, "t", &last);
}

#[test]
fn compaction_respects_the_minimum_lag_and_the_dirty_ratio() {
    let node = Node::start_with(QUICK);
    let mut client = node.client();
    create_topic(&mut client, "lag", 1, &[&SMALL[..], &[("min.compaction.lag.ms", "9000000000000")]].concat());
    create_topic(&mut client, "ratio", 1, &[&[SMALL[0], ("min.cleanable.dirty.ratio", "1")], &SMALL[2..]].concat());
    create_topic(&mut client, "off", 1, &SMALL[1..]);
    create_topic(&mut client, "t", 1, &SMALL);
    for topic in ["lag", "ratio", "off", "t"] {
        fill(&mut client, topic);
    }
    settles(&mut client, "t", CLEAN);
    for (topic, key, value) in [
        ("lag", "min.compaction.lag.ms", "1000"),
        ("ratio", "max.compaction.lag.ms", "1000"),
        ("off", "cleanup.policy", "compact"),
    ] {
        assert_eq!(records(&mut client, topic).len(), 9, "{topic}");
        alter(&mut client, 2, topic, key, value);
        settles(&mut client, topic, CLEAN);
    }
}

#[test]
fn the_cleaners_settings_and_thread_count_are_dynamic() {
    let node = Node::start_with(&["log.cleaner.backoff.ms=3600000", "log.cleaner.min.cleanable.ratio=0.01"]);
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &[&SMALL[..1], &SMALL[2..]].concat());
    fill(&mut client, "t");
    alter(&mut client, 4, "", "log.cleaner.dedupe.buffer.size", "4194304");
    assert_eq!(records(&mut client, "t").len(), 9);
    // A new thread cleans before its first backoff.
    alter(&mut client, 4, "", "log.cleaner.threads", "2");
    alter(&mut client, 4, "", "log.cleaner.backoff.ms", "20");
    settles(&mut client, "t", CLEAN);
    alter(&mut client, 4, "", "log.cleaner.threads", "1");
    put(&mut client, "t", 5, &[("e", Some("1"))]);
    settles(&mut client, "t", &[&CLEAN[1..], &[(9, "e", Some("1"))]].concat());
}

#[test]
fn without_the_cleaner_nothing_is_cleaned_and_a_damaged_log_is_left_to_be_read() {
    let mut node = Node::start_with(&["log.cleaner.enable=false", "log.cleaner.backoff.ms=20"]);
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &SMALL);
    create_topic(&mut client, "damaged", 1, &SMALL);
    fill(&mut client, "t");
    fill(&mut client, "damaged");
    node.stop();
    let path = node.data_dir().join("damaged-0/00000000000000000003.log");
    let mut bytes = std::fs::read(&path).unwrap();
    let last = bytes.len() - 1;
    bytes[last] ^= 1;
    std::fs::write(&path, &bytes).unwrap();
    let segments = || {
        let files = std::fs::read_dir(path.parent().unwrap()).unwrap().map(|entry| entry.unwrap().path());
        let logs = files.filter(|file| file.extension().is_some_and(|extension| extension == "log"));
        BTreeSet::from_iter(logs.map(|file| std::fs::read(file).unwrap()).filter(|bytes| !bytes.is_empty()))
    };
    let before = segments();
    assert_eq!(before.len(), 5);
    node.start_again();
    assert_eq!(records(&mut node.client(), "t").len(), 9);
    node.stop();
    node.set("log.cleaner.enable=true");
    node.start_again();
    let mut client = node.client();
    settles(&mut client, "t", CLEAN);
    let code_at = |offset| fetch(&mut client, "damaged", 0, offset)["errorCode"].as_i64().unwrap();
    assert_eq!([0, 3, 8].map(code_at), [0, 2, 0], "only the damaged batch gets CORRUPT_MESSAGE");
    assert_eq!(segments(), before);
    assert!(!cleaner_checkpoint(&node).contains("damaged"));
}

#[test]
fn a_throttled_cleaner_resumes_when_its_rate_is_raised() {
    let node = Node::start_with(&[QUICK, &["log.cleaner.io.max.bytes.per.second=0.001"]].concat());
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &SMALL);
    fill(&mut client, "t");
    // Many backoff periods. However long this takes, the I/O budget does not cover one batch.
    std::thread::sleep(Duration::from_millis(500));
    assert_eq!(records(&mut client, "t").len(), 9);
    alter(&mut client, 4, "", "log.cleaner.io.max.bytes.per.second", "1000000000");
    settles(&mut client, "t", CLEAN);
}

/// A message of format 0 or 1.
fn legacy_message(magic: u8, codec: u8, offset: i64, key: Option<&[u8]>, value: Option<&[u8]>) -> Vec<u8> {
    let mut body = vec![magic, codec];
    if magic == 1 {
        body.extend(TIME.to_be_bytes());
    }
    for field in [key, value] {
        body.extend(field.map_or(-1, |field| field.len() as i32).to_be_bytes());
        body.extend(field.unwrap_or_default());
    }
    // The trailer of gzip holds the CRC-32 of its input.
    let gzip = Codec::Gzip.compress(&body).unwrap();
    let crc = u32::from_le_bytes(*gzip[gzip.len() - 8..].first_chunk().unwrap());
    [&offset.to_be_bytes()[..], &(body.len() as i32 + 4).to_be_bytes(), &crc.to_be_bytes(), &body].concat()
}

/// The offsets that group `g` has committed for the first three partitions of `t`.
fn committed(client: &mut RawClient) -> Vec<i64> {
    let body = json!({"groupId": "g", "topics": [{"name": "t", "partitionIndexes": [0, 1, 2]}]});
    ready::all_groups(client).unwrap();
    let response = client.call("OffsetFetch", 7, &body).unwrap();
    assert_eq!(response["errorCode"], 0, "{response}");
    let partitions = response["topics"][0]["partitions"].as_array().unwrap();
    partitions.iter().map(|partition| partition["committedOffset"].as_i64().unwrap()).collect()
}

#[test]
fn offsets_committed_in_message_formats_0_and_1_are_loaded_before_and_after_their_compaction() {
    let mut node = Node::start_with(&["offsets.topic.num.partitions=1", "log.cleaner.backoff.ms=20"]);
    let mut client = node.client();
    create_topic(&mut client, "t", 3, &[]);
    client.call("FindCoordinator", 3, &json!({"key": "g", "keyType": 0})).unwrap();
    assert_eq!(committed(&mut client), [-1; 3]);
    node.stop();

    let commit = |magic: u8, offset, partition: u8, committed: Option<u8>| {
        let key = [0, magic, 0, 1, b'g', 0, 1, b't', 0, 0, 0, partition];
        // Value version 0: offset, empty metadata, and a commit time that is far from expiring.
        let value = committed.map(|committed| [&[0; 9][..], &[committed, 0, 0], &(4 * TIME).to_be_bytes()].concat());
        legacy_message(magic, 0, offset, Some(&key), value.as_deref())
    };
    let inner = [commit(1, 0, 1, Some(6)), commit(1, 1, 2, Some(7)), commit(1, 3, 1, None)].concat();
    let wrapper = legacy_message(1, 1, 5, None, Some(&Codec::Gzip.compress(&inner).unwrap()));
    let dir = node.data_dir().join("__consumer_offsets-0");
    std::fs::remove_dir_all(&dir).unwrap();
    std::fs::create_dir(&dir).unwrap();
    let first = dir.join(format!("{:020}.log", 0));
    std::fs::write(&first, [commit(0, 0, 0, Some(4)), commit(0, 1, 0, Some(5)), wrapper].concat()).unwrap();

    node.start_again();
    assert_eq!(committed(&mut node.client()), [5, -1, 7]);
    node.stop();
    // A later segment lets the cleaner take the first one.
    std::fs::write(dir.join(format!("{:020}.log", 6)), []).unwrap();
    node.start_again();
    wait_until("the compaction", || std::fs::read(&first).is_ok_and(|bytes| bytes[16] == 2));
    node.stop();
    node.start_again();
    assert_eq!(committed(&mut node.client()), [5, -1, 7]);
}

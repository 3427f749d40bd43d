//! Requests that read both tiers, with a store that can hang or fail.

use std::sync::Arc;

use milena_objects::{Faults, MemoryStore};
use milena_runtime::{Env, block_on};
use milena_testkit::batch::{Batch, Stored};
use milena_testkit::client::RawClient;
use milena_testkit::requests::Fetch;
use milena_testkit::wait::wait_until;
use milena_testkit::wire::from_base64;
use serde_json::{Value, json};

use crate::common::requests::{await_completion, create_topic, fetch, fetch_all, produce};
use crate::common::{TempDir, config};
use crate::share_partitions::{REJECT, ShareMember, acquired, initialize};
use crate::transactions;

const SETTINGS: &[&str] = &[
    "milena.remote.storage.url=file:///unused",
    "rlmm.config.remote.log.metadata.topic.num.partitions=1",
    "remote.log.manager.task.interval.ms=20",
    "remote.fetch.max.wait.ms=600000",
    "log.initial.task.delay.ms=0",
    "log.retention.check.interval.ms=20",
    "share.coordinator.state.topic.num.partitions=1",
    "errors.deadletterqueue.auto.create.topics.enable=true",
];
/// Each batch has a segment, and only the last stays local.
const TOPIC: &[(&str, &str)] = &[
    ("remote.storage.enable", "true"),
    ("internal.segment.bytes", "120"),
    ("local.retention.bytes", "1"),
    ("retention.ms", "-1"),
];
/// In the year 2100.
const FUTURE: i64 = 4_102_444_800_000;

/// A node with the tiered topic `t` of three partitions.
struct Tiered {
    node: Option<milena_node::Node>,
    client: RawClient,
    store: MemoryStore,
    topic_id: String,
    _dir: TempDir,
}

fn connect(node: &milena_node::Node) -> RawClient {
    RawClient::connect(node.addresses().next().unwrap().1).unwrap()
}

impl Tiered {
    fn start(settings: &[&str]) -> Self {
        let dir = TempDir::new().unwrap();
        let store = MemoryStore::default();
        let config = config(&dir.path().join("data"), "127.0.0.1:0", &[SETTINGS, settings].concat());
        let env = Env::real().with_object_store(Arc::new(store.clone()));
        let node = block_on(|| milena_node::Node::start(config, env, true)).unwrap();
        let mut client = connect(&node);
        let topic_id = create_topic(&mut client, "t", 3, TOPIC);
        Self { node: Some(node), client, store, topic_id, _dir: dir }
    }

    /// Writes a record for each timestamp, and waits until all but the last are only remote.
    fn fill(&mut self, partition: i32, timestamps: &[i64]) {
        for timestamp in timestamps {
            assert_eq!(produce(&mut self.client, "t", partition, &Batch::of(1, *timestamp).build())["errorCode"], 0);
        }
        let last = self.offset(partition, -1, 0).unwrap() - 1;
        wait_until("the local deletion", || self.offset(partition, -4, 0) == Ok(last));
    }

    /// The offset or the error code of ListOffsets.
    fn offset(&mut self, partition: i32, timestamp: i64, timeout_ms: i32) -> Result<i64, i64> {
        let topic = json!({"name": "t", "partitions": [{"partitionIndex": partition, "timestamp": timestamp}]});
        let request = json!({"replicaId": -1, "timeoutMs": timeout_ms, "topics": [topic]});
        let found = &self.client.call("ListOffsets", 11, &request).unwrap()["topics"][0]["partitions"][0];
        match found["errorCode"].as_i64().unwrap() {
            0 => Ok(found["offset"].as_i64().unwrap()),
            code => Err(code),
        }
    }

    /// The number of batches of each partition.
    fn batch_counts(&mut self, request: &Fetch) -> Vec<usize> {
        let response = self.client.call("Fetch", 12, &request.clone().body()).unwrap();
        let count = |data: &Value| {
            assert_eq!(data["errorCode"], 0, "{response}");
            Stored::split(&from_base64(data["records"].as_str().unwrap()).unwrap()).unwrap().len()
        };
        response["responses"][0]["partitions"].as_array().unwrap().iter().map(count).collect()
    }

    fn share_member(&mut self, reset: &str) -> ShareMember {
        let configs = json!([
            {"name": "share.auto.offset.reset", "value": reset},
            {"name": "errors.deadletterqueue.topic.name", "value": "dlq.g"},
            {"name": "errors.deadletterqueue.copy.record.enable", "value": "true"},
        ]);
        let resource = json!({"resourceType": 32, "resourceName": "g", "configs": configs});
        self.client.call("IncrementalAlterConfigs", 1, &json!({"resources": [resource]})).unwrap();
        initialize(&mut self.client, &self.topic_id, -1);
        ShareMember::new(connect(self.node.as_ref().unwrap()), "a", &self.topic_id)
    }
}

impl Drop for Tiered {
    fn drop(&mut self) {
        _ = self.node.take().map(milena_node::Node::stop_blocking);
    }
}

#[test]
fn a_fetch_reads_all_its_remote_partitions_within_its_limit() {
    let mut tiered = Tiered::start(&[]);
    (0..3).for_each(|partition| tiered.fill(partition, &[1, 2, 3]));
    assert_eq!(Stored::split(&fetch_all(&mut tiered.client, "t", 0)).unwrap().len(), 3);
    let all = Fetch::each("t", 0..3, 1);
    wait_until("all partitions", || tiered.batch_counts(&all) == [1, 1, 1]);
    for max_bytes in [1, 120] {
        assert_eq!(tiered.batch_counts(&all.clone().set("maxBytes", max_bytes)).iter().sum::<usize>(), 1);
    }
    assert_eq!(fetch(&mut tiered.client, "t", 0, -1)["errorCode"], 1);
}

#[test]
fn a_bad_store_harms_only_the_remote_partitions_of_a_fetch() {
    let mut tiered = Tiered::start(&[]);
    tiered.fill(0, &[1, 2]);
    tiered.fill(1, &[1]);
    tiered.store.set_faults(Faults::outage());
    assert_eq!(fetch(&mut tiered.client, "t", 0, 0)["errorCode"], 56);
    assert_eq!(tiered.offset(0, 1, 0), Err(56));
    tiered.store.set_faults(Faults::hang());
    let both = Fetch::each("t", 0..2, 0).set("maxWaitMs", 600_000).set("minBytes", 1);
    assert_eq!(tiered.batch_counts(&both), [0, 1]);
    assert_eq!([tiered.offset(0, 1, 10), tiered.offset(0, 2, 0)], [Err(7), Ok(1)]);
    tiered.store.set_faults(Faults::default());
    wait_until("both partitions", || tiered.batch_counts(&both) == [1, 1]);
}

#[test]
fn a_remote_fetch_has_its_own_timeout() {
    let mut tiered = Tiered::start(&["remote.fetch.max.wait.ms=10"]);
    tiered.fill(0, &[1, 2]);
    tiered.store.set_faults(Faults::hang());
    assert_eq!(tiered.batch_counts(&Fetch::new("t", 0, 0).set("maxWaitMs", 600_000).set("minBytes", 1)), [0]);
}

#[test]
fn every_kind_of_offset_covers_both_tiers() {
    let mut tiered = Tiered::start(&[]);
    let offsets = |tiered: &mut Tiered| [-2, -4, -5, -6, -3, 0, 5, 10].map(|kind| tiered.offset(0, kind, 0).unwrap());
    assert_eq!(offsets(&mut tiered), [0, 0, -1, -1, -1, -1, -1, -1]);
    tiered.fill(0, &[1]);
    assert_eq!(offsets(&mut tiered), [0, 0, -1, 0, 0, 0, -1, -1]);
    tiered.fill(0, &[9, 3, 7]);
    assert_eq!(offsets(&mut tiered), [0, 3, 2, 3, 1, 0, 1, -1]);
    let topic = json!({"name": "t", "partitions": [{"offset": 2}]});
    tiered.client.call("DeleteRecords", 2, &json!({"topics": [topic], "timeoutMs": 60_000})).unwrap();
    assert_eq!(offsets(&mut tiered), [2, 3, 2, 3, 3, 2, 3, -1]);
    assert_eq!(fetch(&mut tiered.client, "t", 0, 1)["errorCode"], 1);
}

#[test]
fn remote_records_are_aborted_by_a_marker_in_either_tier() {
    let mut tiered = Tiered::start(&[]);
    let producer = transactions::init(&mut tiered.client);
    assert_eq!(transactions::send(&mut tiered.client, 12, producer, 0, 0), 0);
    transactions::end(&mut tiered.client, producer, false);
    await_completion(&mut tiered.client, "x");
    for (timestamps, end) in [(&[][..], 2), (&[1], 3)] {
        tiered.fill(0, timestamps);
        assert_eq!(transactions::view(&mut tiered.client, 0, 0), (end, end, vec![0], true));
    }
}

#[test]
fn a_share_group_reads_both_tiers_and_copies_remote_dead_letters() {
    let mut tiered = Tiered::start(&[]);
    tiered.fill(0, &[1, 2, 3]);
    let mut member = tiered.share_member("earliest");
    for offset in 0..3 {
        assert_eq!(acquired(&member.fetch()), [[offset, offset, 1]]);
        member.request["maxWaitMs"] = 0.into();
    }
    assert_eq!(member.acknowledge(0, 2, REJECT), 0);
    wait_until("the dead letters", || fetch(&mut tiered.client, "dlq.g", 0, 0)["highWatermark"] == 3);
    let [letters, records] = ["dlq.g", "t"].map(|topic| {
        let bytes = fetch_all(&mut tiered.client, topic, 0);
        let records = Stored::split(&bytes).unwrap().into_iter().flat_map(|batch| batch.records().unwrap());
        records.map(|record| record["v"].clone()).collect::<Vec<_>>()
    });
    assert!(!records[0].is_null());
    assert_eq!(letters, records);
}

#[test]
fn a_share_group_starts_at_a_remote_timestamp() {
    let mut tiered = Tiered::start(&["log.message.timestamp.after.max.ms=9223372036854775807"]);
    tiered.fill(0, &[1, FUTURE, FUTURE]);
    assert_eq!(acquired(&tiered.share_member("by_duration:PT1H").fetch()), [[1, 1, 1]]);
}

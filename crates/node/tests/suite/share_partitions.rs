//! Share partitions with settings, restarts and concurrency that the recorded cases lack.

use std::sync::Mutex;

use milena_testkit::batch::Batch;
use milena_testkit::client::RawClient;
use milena_testkit::wait::wait_until;
use serde_json::{Value, json};

use crate::common::Node;
use crate::common::requests::{create_topic, delete_topic, fetch, produce};

const ACCEPT: i64 = 1;
const RELEASE: i64 = 2;
pub const REJECT: i64 = 3;

/// A member of the group `g` with a session for partition 0 of one topic.
pub struct ShareMember {
    pub client: RawClient,
    /// The next ShareFetch request.
    pub request: Value,
}

impl ShareMember {
    pub fn new(client: RawClient, id: &str, topic_id: &str) -> Self {
        let request = json!({
            "groupId": "g", "memberId": id, "shareSessionEpoch": 0, "maxWaitMs": 600_000, "minBytes": 1,
            "maxRecords": 100, "batchSize": 100, "topics": [{"topicId": topic_id, "partitions": [{}]}],
        });
        Self { client, request }
    }

    fn next_request(&mut self) -> Value {
        let request = self.request.clone();
        self.request["shareSessionEpoch"] = (request["shareSessionEpoch"].as_i64().unwrap() + 1).into();
        request
    }

    pub fn fetch(&mut self) -> Value {
        let request = self.next_request();
        self.client.call("ShareFetch", 2, &request).unwrap()
    }

    /// Returns the partition's error code.
    pub fn acknowledge(&mut self, first: i64, last: i64, kind: i64) -> Value {
        let batch = json!({"firstOffset": first, "lastOffset": last, "acknowledgeTypes": [kind]});
        let mut request = self.next_request();
        request["topics"][0]["partitions"][0]["acknowledgementBatches"] = json!([batch]);
        request
            .as_object_mut()
            .unwrap()
            .retain(|key, _| ["groupId", "memberId", "shareSessionEpoch", "topics"].contains(&&**key));
        self.client.call("ShareAcknowledge", 2, &request).unwrap()["responses"][0]["partitions"][0]["errorCode"].take()
    }
}

/// The first offset, last offset and delivery count of each acquired range.
pub fn acquired(response: &Value) -> Vec<[i64; 3]> {
    let ranges = response["responses"][0]["partitions"][0]["acquiredRecords"].as_array();
    let range = |range: &Value| ["firstOffset", "lastOffset", "deliveryCount"].map(|key| range[key].as_i64().unwrap());
    ranges.unwrap_or_else(|| panic!("{response}")).iter().map(range).collect()
}

fn call_coordinator(client: &mut RawClient, api: &str, topic_id: &str, partition: &Value) -> Value {
    let request = json!({"groupId": "g", "topics": [{"topicId": topic_id, "partitions": [partition]}]});
    client.call(api, 0, &request).unwrap()["results"][0]["partitions"][0].take()
}

/// Waits until the coordinator of a group's share of partition 0 has loaded.
pub fn await_share_coordinator(client: &mut RawClient, group: &str, topic_id: &str) {
    let find = json!({"keyType": 2, "coordinatorKeys": [format!("{group}:{topic_id}:0")]});
    let read = json!({"groupId": group, "topics": [{"topicId": topic_id, "partitions": [{}]}]});
    wait_until("the share coordinator", || {
        client.call("FindCoordinator", 6, &find).unwrap();
        client.call("ReadShareGroupStateSummary", 0, &read).unwrap()["results"][0]["partitions"][0]["errorCode"] == 0
    });
}

pub fn initialize(client: &mut RawClient, topic_id: &str, start_offset: i64) {
    await_share_coordinator(client, "g", topic_id);
    let state = json!({"startOffset": start_offset});
    assert_eq!(call_coordinator(client, "InitializeShareGroupState", topic_id, &state)["errorCode"], 0);
}

/// A node with the topic `t`, for which `g` is initialized at offset 0.
struct Queue {
    node: Node,
    topic_id: String,
}

impl Queue {
    fn start(settings: &[&str]) -> Self {
        let node = Node::start_with(&[&["share.coordinator.state.topic.num.partitions=1"], settings].concat());
        let topic_id = create_topic(&mut node.client(), "t", 1, &[("retention.ms", "-1")]);
        initialize(&mut node.client(), &topic_id, 0);
        Self { node, topic_id }
    }

    fn member(&self, id: &str) -> ShareMember {
        ShareMember::new(self.node.client(), id, &self.topic_id)
    }

    fn produce(&self, records: usize, timestamp: i64) {
        assert_eq!(produce(&mut self.node.client(), "t", 0, &Batch::of(records, timestamp).build())["errorCode"], 0);
    }

    fn restart(&mut self) {
        self.node.stop();
        self.node.start_again();
    }

    fn await_start_offset(&self, offset: i64) {
        let summary =
            || call_coordinator(&mut self.node.client(), "ReadShareGroupStateSummary", &self.topic_id, &json!({}));
        wait_until("the start offset", || summary()["startOffset"] == offset);
    }

    /// ListOffsets for partition 0.
    fn offset(&self, topic: &str, timestamp: i64) -> i64 {
        let request = json!({"replicaId": -1, "topics": [{"name": topic, "partitions": [{"timestamp": timestamp}]}]});
        self.node.client().call("ListOffsets", 7, &request).unwrap()["topics"][0]["partitions"][0]["offset"]
            .as_i64()
            .unwrap()
    }
}

#[test]
fn a_waiting_fetch_gets_new_records_and_those_whose_lock_expires() {
    let queue =
        Queue::start(&["group.share.min.record.lock.duration.ms=1000", "group.share.record.lock.duration.ms=1000"]);
    let [mut first, mut second] = ["a", "b"].map(|id| queue.member(id));
    let request = first.next_request();
    let waiting = first.client.send("ShareFetch", 2, &request).unwrap();
    queue.produce(3, 0);
    assert_eq!(acquired(&first.client.receive("ShareFetch", 2, waiting).unwrap()), [[0, 2, 1]]);
    assert_eq!(acquired(&second.fetch()), [[0, 2, 2]]);
    assert_eq!(first.acknowledge(0, 2, ACCEPT), 121);
}

#[test]
fn the_state_survives_pruning_and_a_restart_and_ends_with_its_topic() {
    let mut queue = Queue::start(&[
        "share.coordinator.snapshot.update.records.per.snapshot=1",
        "share.coordinator.state.topic.prune.interval.ms=20",
    ]);
    queue.produce(4, 0);
    let mut member = queue.member("a");
    member.fetch();
    for (offset, kind) in (0..).zip([ACCEPT, RELEASE, REJECT, RELEASE]) {
        assert_eq!(member.acknowledge(offset, offset, kind), 0);
    }
    wait_until("pruning", || queue.offset("__share_group_state", -2) == 4);
    queue.restart();
    let mut member = queue.member("b");
    assert_eq!(acquired(&member.fetch()), [[1, 1, 2], [3, 3, 2]]);
    let request = member.next_request();
    let waiting = member.client.send("ShareFetch", 2, &request).unwrap();
    delete_topic(&mut queue.node.client(), "t");
    let response = member.client.receive("ShareFetch", 2, waiting).unwrap();
    assert!(matches!(response["responses"][0]["partitions"][0]["errorCode"].as_i64(), Some(3 | 100)), "{response}");
    wait_until("an empty log", || queue.offset("__share_group_state", -2) == queue.offset("__share_group_state", -1));
}

#[test]
fn the_latest_offset_is_chosen_once() {
    let mut queue = Queue::start(&[]);
    queue.produce(3, 0);
    initialize(&mut queue.node.client(), &queue.topic_id, -1);
    let mut member = queue.member("a");
    member.request["maxWaitMs"] = 0.into();
    assert!(acquired(&member.fetch()).is_empty());
    queue.await_start_offset(3);
    queue.produce(2, 0);
    queue.restart();
    assert_eq!(acquired(&queue.member("a").fetch()), [[3, 4, 1]]);
}

#[test]
fn the_latest_offset_is_that_of_the_first_fetch() {
    let queue = Queue::start(&[]);
    initialize(&mut queue.node.client(), &queue.topic_id, -1);
    let mut member = queue.member("a");
    let mut first = member.next_request();
    first["maxWaitMs"] = 0.into();
    first["minBytes"] = 0.into();

    // The state may still be loading when the records arrive.
    let batch = Batch::of(2, 0).build();
    member.client.call("ShareFetch", 2, &first).unwrap();
    assert_eq!(produce(&mut member.client, "t", 0, &batch)["errorCode"], 0);
    let summary =
        || call_coordinator(&mut queue.node.client(), "ReadShareGroupStateSummary", &queue.topic_id, &json!({}));
    wait_until("a start offset", || summary()["startOffset"] != -1);
    assert_eq!(summary()["startOffset"], 0);
}

#[test]
fn released_records_that_compaction_has_removed_are_skipped() {
    let queue = Queue::start(&[
        "log.cleanup.policy=compact",
        "log.roll.ms=1",
        "log.cleaner.backoff.ms=10",
        "log.cleaner.min.cleanable.ratio=0",
        "group.share.partition.max.record.locks=100",
    ]);
    queue.produce(100, 0);
    let mut member = queue.member("a");
    member.fetch();
    assert_eq!(member.acknowledge(0, 99, RELEASE), 0);
    (1..=3).for_each(|batch| queue.produce(100, batch * 1000));
    wait_until("compaction", || queue.offset("t", 0) >= 200);
    let ranges = acquired(&member.fetch());
    assert!(ranges == [[200, 299, 1]] || ranges == [[300, 399, 1]], "{ranges:?}");
}

#[test]
fn concurrent_members_get_each_record_once() {
    let queue = Queue::start(&["num.network.threads=3", "group.share.partition.max.record.locks=300"]);
    // Small and large batches, whose headers are read in different ways.
    let sizes = (0..600).map(|at| if at % 150 == 149 { 400 } else { 1 });
    sizes.clone().for_each(|records| queue.produce(records, 0));
    let (total, offsets) = (sizes.sum::<usize>(), &Mutex::new(Vec::new()));
    std::thread::scope(|scope| {
        for (mut member, mode) in ["a", "b", "c", "d"].map(|id| queue.member(id)).into_iter().zip([0, 1, 1, 1]) {
            member.request["maxWaitMs"] = 20.into();
            member.request["shareAcquireMode"] = mode.into();
            scope.spawn(move || {
                wait_until("all records", || {
                    for [first, last, _] in acquired(&member.fetch()) {
                        assert_eq!(member.acknowledge(first, last, ACCEPT), 0);
                        offsets.lock().unwrap().extend(first..=last);
                    }
                    offsets.lock().unwrap().len() >= total
                });
            });
        }
    });
    offsets.lock().unwrap().sort_unstable();
    assert_eq!(*offsets.lock().unwrap(), Vec::from_iter(0..total as i64));
}

#[test]
fn a_missing_dead_letter_topic_is_created_and_batches_fit_its_limit() {
    let queue = Queue::start(&["errors.deadletterqueue.auto.create.topics.enable=true", "message.max.bytes=1000"]);
    let configs = json!([
        {"name": "errors.deadletterqueue.topic.name", "value": "dlq.g"},
        {"name": "errors.deadletterqueue.copy.record.enable", "value": "true"},
    ]);
    let (mut member, resource) =
        (queue.member("a"), json!({"resourceType": 32, "resourceName": "g", "configs": configs}));
    member.client.call("IncrementalAlterConfigs", 1, &json!({"resources": [resource]})).unwrap();
    queue.produce(20, 0);
    member.fetch();
    assert_eq!(member.acknowledge(0, 19, REJECT), 0);
    wait_until("the dead letters", || fetch(&mut member.client, "dlq.g", 0, 0)["highWatermark"] == 20);
}

#[test]
fn sessions_are_limited_and_need_the_feature() {
    let queue = Queue::start(&["group.share.max.share.sessions=1", "group.share.max.size=1"]);
    let open = |id, mode: i8| {
        let request = json!({"groupId": "g", "memberId": id, "shareAcquireMode": mode});
        let mut client = queue.node.client();
        (client.call("ShareFetch", 2, &request).unwrap()["errorCode"].take(), client)
    };
    let (error, connection) = open("a", 0);
    assert_eq!([error, open("b", 0).0, open("a", 2).0], [0, 133, 42]);
    drop(connection);
    // A request with a wrong epoch changes nothing. It gets SHARE_SESSION_NOT_FOUND once the session has ended.
    let probe = json!({"groupId": "g", "memberId": "a", "shareSessionEpoch": 9});
    wait_until("a free session", || queue.node.client().call("ShareFetch", 2, &probe).unwrap()["errorCode"] == 122);
    assert_eq!(open("b", 0).0, 0);
    let update = json!({"feature": "share.version", "maxVersionLevel": 0, "upgradeType": 2});
    queue.node.client().call("UpdateFeatures", 1, &json!({"featureUpdates": [update]})).unwrap();
    assert_eq!(open("b", 0).0, 35);
}

#[test]
fn a_reset_takes_effect_although_an_old_session_is_open_and_the_state_epoch_is_the_same() {
    let queue = Queue::start(&[]);
    queue.produce(3, 0);
    let mut old = queue.member("old");
    old.fetch();
    assert_eq!(old.acknowledge(0, 2, ACCEPT), 0);
    for start_offset in [0, 2] {
        initialize(&mut old.client, &queue.topic_id, start_offset);
        let mut member = queue.member("new");
        // The first fetch may end with the fenced state.
        let ranges = (0..2).map(|_| acquired(&member.fetch())).find(|ranges| !ranges.is_empty());
        assert_eq!(ranges.unwrap(), [[start_offset, 2, 1]]);
    }
}

#[test]
fn a_late_acknowledgement_does_not_undo_a_reset_with_the_same_state_epoch() {
    let queue = Queue::start(&[]);
    queue.produce(3, 0);
    let mut old = queue.member("old");
    for is_deleted in [false, true] {
        assert_eq!(acquired(&old.fetch()), [[0, 2, 1]]);
        assert_eq!(old.acknowledge(0, 1, ACCEPT), 0);
        if is_deleted {
            call_coordinator(&mut old.client, "DeleteShareGroupState", &queue.topic_id, &json!({}));
        }
        initialize(&mut old.client, &queue.topic_id, 0);
        assert_ne!(old.acknowledge(2, 2, ACCEPT), 0);
    }
    assert_eq!(acquired(&queue.member("new").fetch()), [[0, 2, 1]]);
}

#[test]
fn the_stored_start_offset_follows_the_log_start_offset_without_acknowledgements() {
    let queue = Queue::start(&[]);
    queue.produce(3, 0);
    let mut member = queue.member("a");
    let request = json!({"topics": [{"name": "t", "partitions": [{"offset": 3}]}], "timeoutMs": 30_000});
    member.client.call("DeleteRecords", 2, &request).unwrap();
    member.client.send("ShareFetch", 2, &member.request).unwrap();
    queue.await_start_offset(3);
    // Ends the fetch.
    queue.produce(1, 0);
}

#[test]
fn a_session_can_not_collect_partitions_that_do_not_exist() {
    let queue = Queue::start(&[]);
    let mut member = queue.member("a");
    member.request["maxWaitMs"] = 0.into();
    let errors = [0..200, 200..400].map(|indexes| {
        member.request["topics"][0]["partitions"] = indexes.map(|index| json!({"partitionIndex": index})).collect();
        member.fetch()["errorCode"].take()
    });
    assert_eq!(errors, [0, 133]);
}

#[test]
fn closing_a_session_releases_its_records_in_more_partitions_than_one_step_visits() {
    const PARTITIONS: i32 = 300;
    const LAST: i32 = PARTITIONS - 1;

    let node = Node::start_with(&[
        "share.coordinator.state.topic.num.partitions=1",
        "group.share.max.record.lock.duration.ms=3600000",
        "group.share.record.lock.duration.ms=3600000",
    ]);
    let mut client = node.client();
    let topic_id = create_topic(&mut client, "t", PARTITIONS, &[("retention.ms", "-1")]);
    await_share_coordinator(&mut client, "g", &topic_id);
    let states = Vec::from_iter((0..PARTITIONS).map(|index| json!({"partition": index, "startOffset": 0})));
    let request = json!({"groupId": "g", "topics": [{"topicId": topic_id, "partitions": states}]});
    client.call("InitializeShareGroupState", 0, &request).unwrap();
    assert_eq!(produce(&mut client, "t", LAST, &Batch::of(3, 0).build())["errorCode"], 0);

    let [mut first, mut second] = ["a", "b"].map(|id| ShareMember::new(node.client(), id, &topic_id));
    first.request["topics"][0]["partitions"] = (0..PARTITIONS).map(|index| json!({"partitionIndex": index})).collect();
    second.request["topics"][0]["partitions"][0]["partitionIndex"] = LAST.into();
    let response = first.fetch();
    assert_eq!(response["responses"][0]["partitions"][LAST as usize]["acquiredRecords"][0]["lastOffset"], 2);

    // Another session keeps the share partitions loaded, so only the release can free the records.
    second.request["maxWaitMs"] = 0.into();
    assert!(acquired(&second.fetch()).is_empty());
    drop(first);

    second.request["maxWaitMs"] = 600_000.into();
    assert_eq!(acquired(&second.fetch()), [[0, 2, 2]]);
}

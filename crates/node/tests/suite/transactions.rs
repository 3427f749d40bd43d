//! Transactions on a whole broker: what consumers read, and the state after a kill.

use milena_testkit::batch::Batch;
use milena_testkit::client::RawClient;
use milena_testkit::ready;
use milena_testkit::requests::{Fetch, Produce};
use milena_testkit::wait::wait_until;
use serde_json::{Value, json};

use crate::common::child::Process;
use crate::common::requests::{await_completion, create_topic};
use crate::common::{Node, TempDir, format_directory};

const TRANSACTIONAL: i16 = 0x10;
const TIME: i64 = 1_700_000_000_000;

/// Id and epoch.
type Producer = (i64, i64);

pub fn init(client: &mut RawClient) -> Producer {
    ready::all_transactions(client).unwrap();
    let body = json!({"transactionalId": "x", "transactionTimeoutMs": 60000, "producerId": -1, "producerEpoch": -1});
    producer(&client.call("InitProducerId", 4, &body).unwrap())
}

fn producer(response: &Value) -> Producer {
    assert_eq!(response["errorCode"], 0, "{response}");
    (response["producerId"].as_i64().unwrap(), response["producerEpoch"].as_i64().unwrap())
}

/// Produces a one-record batch in the transaction, and returns the error code.
pub fn send(client: &mut RawClient, version: i16, (id, epoch): Producer, sequence: i32, partition: i32) -> i64 {
    let batch = Batch {
        producer_id: id,
        producer_epoch: epoch as i16,
        base_sequence: sequence,
        attributes: TRANSACTIONAL,
        ..Batch::of(1, TIME)
    };
    let request = Produce::new("t", partition, &batch.build()).set("transactionalId", "x");
    request.call(client, version).unwrap()["errorCode"].as_i64().unwrap()
}

pub fn end(client: &mut RawClient, (id, epoch): Producer, committed: bool) -> Value {
    let body = json!({"transactionalId": "x", "producerId": id, "producerEpoch": epoch, "committed": committed});
    client.call("EndTxn", 5, &body).unwrap()
}

/// Fetches committed records from `offset`. Returns the high watermark, the last stable offset, the first offsets of
/// aborted transactions, and whether there are records.
pub fn view(client: &mut RawClient, partition: i32, offset: i64) -> (i64, i64, Vec<i64>, bool) {
    let partition = Fetch::new("t", partition, offset).set("isolationLevel", 1).call(client, 12).unwrap();
    assert_eq!(partition["errorCode"], 0, "{partition}");
    let aborted = partition["abortedTransactions"].as_array().unwrap().iter();
    (
        partition["highWatermark"].as_i64().unwrap(),
        partition["lastStableOffset"].as_i64().unwrap(),
        aborted.map(|aborted| aborted["firstOffset"].as_i64().unwrap()).collect(),
        !partition["records"].as_str().unwrap_or_default().is_empty(),
    )
}

fn state(client: &mut RawClient) -> String {
    let response = client.call("DescribeTransactions", 0, &json!({"transactionalIds": ["x"]})).unwrap();
    response["transactionStates"][0]["transactionState"].as_str().unwrap().to_owned()
}

#[test]
fn read_committed_fetches_wait_for_the_marker_and_list_aborted_transactions() {
    let node = Node::start();
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &[]);
    let first = init(&mut client);
    assert_eq!(send(&mut client, 12, first, 0, 0), 0);
    assert_eq!(view(&mut client, 0, 0), (1, 0, vec![], false));
    let second = producer(&end(&mut client, first, false));
    assert_eq!(await_completion(&mut client, "x"), "CompleteAbort");
    assert_eq!(view(&mut client, 0, 0), (2, 2, vec![0], true));
    assert_eq!(send(&mut client, 12, second, 0, 0), 0);
    producer(&end(&mut client, second, true));
    assert_eq!(await_completion(&mut client, "x"), "CompleteCommit");
    assert_eq!(view(&mut client, 0, 2), (4, 4, vec![], true));
    assert_eq!(send(&mut client, 12, first, 1, 0), 47, "its epoch is over");
}

#[test]
fn a_transactions_first_batch_waits_for_the_coordinators_fsync() {
    let node = Node::start();
    let mut client = node.client();
    create_topic(&mut client, "t", 2, &[]);
    let producer = init(&mut client);
    assert_eq!([0, 1].map(|partition| send(&mut client, 12, producer, 0, partition)), [0, 0]);
    assert_eq!(view(&mut client, 1, 0), (1, 0, vec![], false));

    ready::all_groups(&mut client).unwrap();
    let topics = json!([{"name": "t", "partitions": [{"partitionIndex": 0, "committedOffset": 1}]}]);
    let body = json!({
        "transactionalId": "x", "groupId": "g", "producerId": producer.0, "producerEpoch": producer.1, "topics": topics,
    });
    assert_eq!(client.call("TxnOffsetCommit", 5, &body).unwrap()["topics"][0]["partitions"][0]["errorCode"], 0);
}

#[test]
fn older_clients_add_partitions_themselves() {
    let node = Node::start();
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &[]);
    let producer = init(&mut client);
    assert_eq!([9, 11].map(|version| send(&mut client, version, producer, 0, 0)), [48, 120]);
    let topics = json!([{"name": "t", "partitions": [0]}]);
    let body = json!({
        "v3AndBelowTransactionalId": "x", "v3AndBelowProducerId": producer.0,
        "v3AndBelowProducerEpoch": producer.1, "v3AndBelowTopics": topics,
    });
    client.call("AddPartitionsToTxn", 3, &body).unwrap();
    assert_eq!(send(&mut client, 9, producer, 0, 0), 0);
}

#[test]
fn a_transaction_continues_after_a_kill_and_its_decision_is_carried_out() {
    let dir = TempDir::with_prefix("milena-transactions-").unwrap();
    let data = dir.path().join("data");
    format_directory(&data);
    let process = Process::start(&data);
    let mut client = process.client();
    create_topic(&mut client, "t", 2, &[]);
    let first = init(&mut client);
    assert_eq!(send(&mut client, 12, first, 0, 0), 0);
    process.kill();
    let process = Process::start(&data);
    let mut client = process.client();
    ready::all_transactions(&mut client).unwrap();
    assert_eq!((state(&mut client).as_str(), view(&mut client, 0, 0).1), ("Ongoing", 0));
    assert_eq!(send(&mut client, 12, first, 0, 1), 0);
    let second = producer(&end(&mut client, first, true));
    process.kill();
    let node = Node::on(dir);
    let mut client = node.client();
    ready::all_transactions(&mut client).unwrap();
    assert_eq!(await_completion(&mut client, "x"), "CompleteCommit");
    for partition in [0, 1] {
        // The marker is written again if the kill came between it and the completion.
        let (end, stable_end, aborted, has_records) = view(&mut client, partition, 0);
        assert!((2..=3).contains(&end) && stable_end == end && aborted.is_empty() && has_records, "{end} {stable_end}");
    }
    assert_eq!(producer(&end(&mut client, first, true)), second, "the same end again");
}

#[test]
fn a_transaction_is_complete_when_its_markers_are() {
    let node = Node::start();
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &[]);
    let first = init(&mut client);
    assert_eq!(send(&mut client, 12, first, 0, 0), 0);
    producer(&end(&mut client, first, true));
    assert_eq!(await_completion(&mut client, "x"), "CompleteCommit");
    assert_eq!(view(&mut client, 0, 0), (2, 2, vec![], true));
}

/// Adds a partition with AddPartitionsToTxn v3, as old clients do, and returns the error code.
fn add(client: &mut RawClient, (id, epoch): Producer, topic: &str, partition: i32) -> i64 {
    let body = json!({
        "v3AndBelowTransactionalId": "x", "v3AndBelowProducerId": id, "v3AndBelowProducerEpoch": epoch,
        "v3AndBelowTopics": [{"name": topic, "partitions": [partition]}],
    });
    let response = client.call("AddPartitionsToTxn", 3, &body).unwrap();
    response["resultsByTopicV3AndBelow"][0]["resultsByPartition"][0]["partitionErrorCode"].as_i64().unwrap()
}

#[test]
fn a_topic_that_is_deleted_holds_up_no_transaction_also_when_there_is_a_new_one_of_its_name() {
    for is_recreated in [false, true] {
        let node = Node::start();
        let mut client = node.client();
        create_topic(&mut client, "t", 1, &[]);
        create_topic(&mut client, "gone", 1, &[]);
        let producer = init(&mut client);
        assert_eq!([add(&mut client, producer, "gone", 0), send(&mut client, 12, producer, 0, 0)], [0, 0]);
        client.call("DeleteTopics", 5, &json!({"topicNames": ["gone"], "timeoutMs": 30000})).unwrap();
        if is_recreated {
            create_topic(&mut client, "gone", 1, &[]);
        }
        assert_eq!(end(&mut client, producer, true)["errorCode"], 0);
        assert_eq!(await_completion(&mut client, "x"), "CompleteCommit");
        assert_eq!(view(&mut client, 0, 0), (2, 2, vec![], true));
    }
}

#[test]
fn a_timed_out_transaction_is_aborted_and_its_producer_fenced() {
    // The scan for timeouts begins only with the restart, so that it cannot come before the record.
    let mut node = Node::start_with(&["transaction.abort.timed.out.transaction.cleanup.interval.ms=3600000"]);
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &[]);
    init(&mut client);
    let body = json!({"transactionalId": "x", "transactionTimeoutMs": 1, "producerId": -1, "producerEpoch": -1});
    let producer = producer(&client.call("InitProducerId", 4, &body).unwrap());
    assert_eq!(send(&mut client, 12, producer, 0, 0), 0);
    node.stop();
    node.set("transaction.abort.timed.out.transaction.cleanup.interval.ms=20");
    node.start_again();
    let mut client = node.client();
    assert_eq!(await_completion(&mut client, "x"), "CompleteAbort");
    assert_eq!(view(&mut client, 0, 0), (2, 2, vec![0], true));
    assert_eq!(
        [end(&mut client, producer, true)["errorCode"].as_i64(), Some(send(&mut client, 12, producer, 1, 0))],
        [Some(48), Some(47)]
    );
}

#[test]
fn a_transactional_id_that_rests_for_too_long_is_forgotten() {
    let settings =
        ["transactional.id.expiration.ms=1", "transaction.remove.expired.transaction.cleanup.interval.ms=20"];
    let node = Node::start_with(&settings);
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &[]);
    let first = init(&mut client);
    let error = |client: &mut RawClient| {
        let response = client.call("DescribeTransactions", 0, &json!({"transactionalIds": ["x"]})).unwrap();
        response["transactionStates"][0]["errorCode"].as_i64().unwrap()
    };
    wait_until("the expiry", || error(&mut client) == 105);
    assert_eq!([add(&mut client, first, "t", 0), send(&mut client, 12, first, 0, 0)], [49, 49]);
    let second = init(&mut client);
    assert!(second.0 > first.0 && second.1 == 0, "{second:?} after {first:?}");
}

#[test]
fn without_verification_older_clients_may_write_to_partitions_they_did_not_add() {
    let node = Node::start_with(&["transaction.partition.verification.enable=false"]);
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &[]);
    let producer = init(&mut client);
    assert_eq!(send(&mut client, 9, producer, 0, 0), 0);
    // The coordinator does not know this transaction, so it hangs until a marker is written.
    assert_eq!((state(&mut client).as_str(), view(&mut client, 0, 0).1), ("Empty", 0));
    let marker = json!({
        "producerId": producer.0, "producerEpoch": producer.1, "transactionResult": false, "coordinatorEpoch": 0,
        "topics": [{"name": "t", "partitionIndexes": [0]}],
    });
    let response = client.call("WriteTxnMarkers", 1, &json!({"markers": [marker]})).unwrap();
    assert_eq!(response["markers"][0]["topics"][0]["partitions"][0]["errorCode"], 0, "{response}");
    assert_eq!(view(&mut client, 0, 0), (2, 2, vec![0], true));
}

#[test]
fn unstable_versions_are_served_only_when_enabled() {
    let body = |two_phases: bool, keep: bool| {
        json!({
            "transactionalId": "x", "transactionTimeoutMs": 60000, "producerId": -1, "producerEpoch": -1,
            "enable2Pc": two_phases, "keepPreparedTxn": keep,
        })
    };
    let node = Node::start();
    init(&mut node.client());
    assert!(node.client().call("InitProducerId", 6, &body(false, false)).is_err(), "the connection is closed");
    let settings = ["unstable.api.versions.enable=true", "transaction.two.phase.commit.enable=true"];
    for (settings, expected) in [(&settings[..1], [0, 53, 35]), (&settings[..], [0, 0, 35])] {
        let node = Node::start_with(settings);
        let mut client = node.client();
        init(&mut client);
        let apis =
            client.call("ApiVersions", 3, &json!({"clientSoftwareName": "c", "clientSoftwareVersion": "1"})).unwrap();
        let newest =
            apis["apiKeys"].as_array().unwrap().iter().find(|api| api["apiKey"] == 22).unwrap()["maxVersion"].clone();
        assert_eq!(newest, 6);
        let mut send_request = |two_phases, keep| {
            let response = client.call("InitProducerId", 6, &body(two_phases, keep)).unwrap();
            assert_eq!(
                (&response["ongoingTxnProducerId"], &response["ongoingTxnProducerEpoch"]),
                (&json!(-1), &json!(-1))
            );
            response["errorCode"].as_i64().unwrap()
        };
        assert_eq!([send_request(false, false), send_request(true, false), send_request(false, true)], expected);
    }
}

#[test]
fn a_partition_that_is_named_again_gets_a_marker_once() {
    let node = Node::start();
    let mut client = node.client();
    create_topic(&mut client, "t", 1, &[]);
    let topic = json!({"name": "t", "partitionIndexes": [0, 0, 0]});
    let marker = json!({
        "producerId": 77, "producerEpoch": 0, "transactionResult": true, "coordinatorEpoch": 0, "topics": [topic, topic],
    });
    let response = client.call("WriteTxnMarkers", 1, &json!({"markers": [marker]})).unwrap();
    let partitions = json!([{"partitionIndex": 0, "errorCode": 0}]);
    assert_eq!(response["markers"][0]["topics"], json!([{"name": "t", "partitions": partitions}]));
    let partitions = json!([{"partitionIndex": 0, "timestamp": -1}]);
    let body = json!({"replicaId": -1, "topics": [{"name": "t", "partitions": partitions}]});
    let response = client.call("ListOffsets", 2, &body).unwrap();
    assert_eq!(response["topics"][0]["partitions"][0]["offset"], 1, "{response}");
}

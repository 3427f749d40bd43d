//! What the commands do about the defaults that differ from Kafka's.

use milena_testkit::client::RawClient;
use milena_testkit::cluster::{Cluster, Quorum};
use serde_json::json;

use super::nodes::{assert_output, await_output, outcome};
use super::*;

#[test]
fn a_console_producer_fails_after_its_input_if_a_record_was_rejected() {
    let server = server();
    run(&server, "topic create t -p 1 -c max.message.bytes=200");
    let line = "kafka-console-producer {at} --topic t --batch-size 1";
    let mut producer = command(&server, line).stdin(Stdio::piped()).spawn().unwrap();
    writeln!(producer.stdin.take().unwrap(), "{}\nlater", "x".repeat(300)).unwrap();

    assert_eq!(finish(producer).status.code(), Some(1));
    assert_eq!(run(&server, "consume t --from beginning -e"), "later\n");
}

#[test]
fn reading_to_the_end_waits_for_the_records_behind_an_open_transaction() {
    let server = server();
    topic(&server, "t", 1, "before\n");
    let mut open = command(&server, "produce t -X transactional.id=i").stdin(Stdio::piped()).spawn().unwrap();
    let mut input = open.stdin.take().unwrap();
    writeln!(input, "aborted").unwrap();
    wait_until("the record", || end_offset(&server) == 2);
    produce(&server, "t", "behind\n");
    assert_eq!(run(&server, "consume t --from beginning -e --uncommitted"), "before\naborted\nbehind\n");

    let mut consumer = command(&server, "consume t --from beginning -e").spawn().unwrap();
    let mut printed = BufReader::new(consumer.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(printed.next().unwrap(), "before");
    terminate(open);
    assert_eq!(Vec::from_iter(printed), ["behind"]);
    assert!(finish(consumer).status.success());
}

#[test]
fn a_group_skips_neither_the_rest_of_a_shortened_log_nor_a_partition_that_it_has_not_committed() {
    let server = server();
    topic(&server, "t", 1, "a\nb\nc\n");
    run(&server, "group reset g --topic t --to 0 --execute");
    run(&server, "topic delete-records t:0:2");
    run(&server, "kafka-topics {at} --alter --topic t --partitions 2");
    produce(&server, "t -p 1", "d\n");

    let (code, text) = outcome(&server, "consume t -g g -e");
    let has = |value| text.lines().any(|line| line == value);
    assert!(code == 0 && has("c") && has("d") && text.contains("2 offsets of t-0 were deleted"), "{text}");
    assert_eq!(run(&server, "consume t -g new -e"), "");
}

#[test]
fn a_group_beyond_the_log_end_skips_none_of_the_records_that_the_log_has_now() {
    let server = server();
    topic(&server, "t", 1, "a\nb\n");
    let partitions = json!([{"partitionIndex": 0, "committedOffset": 9}]);
    run(&server, "group reset g --topic t --to 0 --execute");
    let commit =
        json!({"groupId": "g", "generationIdOrMemberEpoch": -1, "topics": [{"name": "t", "partitions": partitions}]});
    RawClient::connect(server.addr()).unwrap().call("OffsetCommit", 8, &commit).unwrap();

    assert_eq!(run(&server, "consume t -g g -e"), "a\nb\n");
}

#[test]
fn a_topic_shows_how_long_its_tombstones_stay() {
    let server = server();
    run(&server, "topic create t -c cleanup.policy=compact");
    assert_output(&server, "topic describe t", 0, "tombstones stay for 14 days");
    run(&server, "config set topic t delete.retention.ms=86400000");
    assert!(!outcome(&server, "topic describe t").1.contains("14 days"));
}

#[test]
fn only_a_minimum_of_one_that_a_user_has_declared_stays() {
    let nodes = vec![Options::new(Kind::Milena(binary().into())); 3];
    let cluster = Cluster::with_quorum(Quorum::Static, Vec::new(), nodes).unwrap();
    let server = cluster.node(1);
    run(server, "topic create _schemas -p 1 -r 1 -c min.insync.replicas=1");
    assert_output(server, "cluster rebalance -r 3 --execute", 0, "_schemas loses its own min.insync.replicas=1");
    await_output(server, "topic describe _schemas", 0, " min.insync.replicas=2");
    assert!(!run(server, "export").contains("min.insync.replicas"));

    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "brokers:\n  default: {min.insync.replicas: 1}\n").unwrap();
    run(server, &format!("apply {} --execute", file.path().display()));
    await_output(server, "kafka-configs {at} --describe --all --topic _schemas", 0, " min.insync.replicas=1");
    await_output(server, "export", 0, "min.insync.replicas");
}

//! The log of a running `milena start`: its events, the request log, and levels that change at run time.

use anyhow::Context;
use milena_testkit::batch::Batch;
use milena_testkit::cluster::Cluster;
use milena_testkit::ready;
use milena_testkit::requests::{Fetch, Produce, create_topic};
use milena_testkit::server::{Kind, Options, Server};
use milena_testkit::wait::wait_for;
use milena_testkit::wire;
use serde_json::{Value, json};

use crate::binary;

/// Starts a broker that has the topic `t` and allows short timeouts.
fn broker(levels: &str) -> Server {
    let options = Options::new(Kind::Milena(binary().into()))
        .log_levels(levels)
        .set("offsets.topic.num.partitions", "1")
        .set("transaction.state.log.num.partitions", "1")
        .set("transaction.abort.timed.out.transaction.cleanup.interval.ms", "50")
        .set("group.initial.rebalance.delay.ms", "0")
        .set("group.min.session.timeout.ms", "1")
        .set("group.consumer.min.heartbeat.interval.ms", "10")
        .set("group.consumer.heartbeat.interval.ms", "10")
        .set("group.consumer.min.session.timeout.ms", "100")
        .set("group.consumer.session.timeout.ms", "100")
        .set("log.retention.ms", "-1");
    let server = options.start().unwrap();
    create_topic(&mut server.client().unwrap(), "t", 1, &[]).unwrap();
    server
}

fn call(server: &Server, api: &str, version: i16, request: &Value) -> Value {
    server.client().unwrap().call(api, version, request).unwrap()
}

/// Waits for a line that contains all of `parts`.
fn logged(server: &Server, parts: &[&str]) {
    let matches = |line: &str| parts.iter().all(|part| line.contains(part));
    wait_for(&parts.join(" ... "), || server.log().lines().any(matches).then_some(()).with_context(|| server.log()))
        .unwrap();
}

fn produce_request(topic: &str, acks: i16) -> Value {
    Produce::new(topic, 0, &Batch::of(3, 1000).build()).set("acks", acks).body()
}

/// Sets a config, or deletes it with `None`; returns the error code.
fn alter(server: &Server, (kind, resource): (i8, &str), name: &str, value: Option<&str>, validate_only: bool) -> Value {
    let config = json!({"name": name, "value": value, "configOperation": i8::from(value.is_none())});
    let resource = json!({"resourceType": kind, "resourceName": resource, "configs": [config]});
    let request = json!({"resources": [resource], "validateOnly": validate_only});
    call(server, "IncrementalAlterConfigs", 1, &request)["responses"][0]["errorCode"].take()
}

const LOGGERS: (i8, &str) = (8, "1");
const TOPIC: (i8, &str) = (2, "t");

fn level(server: &Server, logger: &str) -> Value {
    let resource = json!({"resourceType": 8, "resourceName": "1", "configurationKeys": [logger]});
    call(server, "DescribeConfigs", 4, &json!({"resources": [resource]}))["results"][0]["configs"][0]["value"].take()
}

#[test]
fn rebalances_expired_members_and_deleted_groups_are_logged_in_escaped_lines() {
    let server = broker("");
    ready::all_groups(&mut server.client().unwrap()).unwrap();
    let join = json!({
        "groupId": "a\nb", "sessionTimeoutMs": 100, "rebalanceTimeoutMs": 600_000, "groupInstanceId": "i",
        "protocolType": "consumer", "protocols": [{"name": "range"}], "reason": "x\r\nforged\u{1b}[2J",
    });
    call(&server, "JoinGroup", 9, &join);
    logged(
        &server,
        &[r#"INFO rebalance started group="a\nb" protocol=classic"#, r"joined (client reason: x\r\nforged"],
    );
    logged(&server, &[r#"INFO member expired group="a\nb" member="i-"#, "session timeout"]);
    logged(&server, &["INFO rebalance completed", "generation=2 members=0"]);
    call(&server, "DeleteGroups", 2, &json!({"groupsNames": ["a\nb"]}));
    logged(&server, &[r#"INFO group deleted group="a\nb""#]);

    let heartbeat = json!({
        "groupId": "c", "memberId": "m", "rebalanceTimeoutMs": 600_000, "subscribedTopicNames": ["t"], "topicPartitions": [],
    });
    call(&server, "ConsumerGroupHeartbeat", 1, &heartbeat);
    logged(&server, &[r#"INFO rebalance started group="c" protocol=consumer"#, "reason=member m joined"]);
    logged(&server, &[r#"INFO member expired group="c" member="m""#]);
    logged(&server, &[r#"INFO rebalance started group="c""#, "reason=member m expired"]);
    assert!(!server.log().contains(['\r', '\u{1b}']) && !server.log().contains("request completed"));
}

#[test]
fn transaction_timeouts_and_deleted_segments_are_logged() {
    let server = broker("info");
    ready::all_transactions(&mut server.client().unwrap()).unwrap();
    let request = json!({"transactionalId": "x", "transactionTimeoutMs": 1});
    let producer = ready::producer(&mut server.client().unwrap(), 4, &request).unwrap();
    let request = json!({"transactionalId": "x", "producerId": producer["producerId"], "groupId": "g"});
    ready::all_groups(&mut server.client().unwrap()).unwrap();
    call(&server, "AddOffsetsToTxn", 3, &request);
    logged(&server, &[r#"INFO transaction aborted by timeout transactional_id="x""#, "timeout_ms=1"]);

    call(&server, "Produce", 9, &produce_request("t", -1));
    assert_eq!(alter(&server, TOPIC, "retention.ms", Some("1"), false), 0);
    logged(&server, &["INFO segments deleted partition=t-0 segments=1", "reason=older than retention.ms=1"]);
}

#[test]
fn every_request_has_one_line_whether_its_response_is_immediate_deferred_or_absent() {
    let server = broker("warn,kafka.request.logger=debug");
    logged(&server, &["DEBUG request completed api=CreateTopics version=7", r#"client_id="test""#, "error=NONE"]);
    logged(&server, &["api=ApiVersions", "error=NONE"]);
    call(&server, "Produce", 3, &produce_request("missing", 1));
    logged(&server, &["api=Produce version=3", "peer=127.0.0.1:", "time_ms=", "error=UNKNOWN_TOPIC_OR_PARTITION"]);
    let mut client = server.client().unwrap();
    client.send("Produce", 4, &produce_request("t", 0)).unwrap();
    logged(&server, &["api=Produce version=4", "error=NONE"]);
    assert_eq!(alter(&server, TOPIC, "flush.messages", Some("1"), false), 0);
    call(&server, "Produce", 5, &produce_request("t", -1));
    logged(&server, &["api=Produce version=5", "error=NONE"]);
    call(&server, "Fetch", 12, &Fetch::new("t", 0, 6).set("maxWaitMs", 20).set("minBytes", 1).body());
    logged(&server, &["api=Fetch version=12", "error=NONE"]);
    call(&server, "DeleteTopics", 5, &json!({"topicNames": ["u", "v"], "timeoutMs": 30000}));
    logged(&server, &["api=DeleteTopics", "error=UNKNOWN_TOPIC_OR_PARTITION*2"]);
    client.send_frame(&wire::header("Metadata", 12, 77, None).unwrap()).unwrap();
    logged(&server, &["api=Metadata version=12 correlation_id=77", "error=NO_RESPONSE"]);
    assert_eq!(["api=Produce", "api=Fetch"].map(|api| server.log().matches(api).count()), [3, 1]);
}

#[test]
fn levels_change_at_run_time() {
    let server = broker("info");
    assert_eq!(alter(&server, LOGGERS, "root", Some("TRACE"), true), 0);
    assert_eq!(alter(&server, LOGGERS, "none.such", Some("TRACE"), false), 40);
    assert_eq!([level(&server, "root"), level(&server, "kafka.request.logger")], ["INFO", "INFO"]);
    call(&server, "Produce", 3, &produce_request("t", -1));

    assert_eq!(alter(&server, LOGGERS, "kafka.request.logger", Some("DEBUG"), false), 0);
    assert_eq!([level(&server, "root"), level(&server, "kafka.request.logger")], ["INFO", "DEBUG"]);
    call(&server, "Produce", 4, &produce_request("t", -1));
    logged(&server, &["api=Produce version=4"]);
    assert!(!server.log().contains("api=Produce version=3") && !server.log().contains("local log"));

    assert_eq!(alter(&server, LOGGERS, "kafka.request.logger", None, false), 0);
    assert_eq!(alter(&server, LOGGERS, "root", Some("TRACE"), false), 0);
    assert_eq!(level(&server, "kafka.request.logger"), "TRACE");
    call(&server, "Produce", 5, &produce_request("t", -1));
    logged(&server, &["api=Produce version=5"]);
    let position = format!("segment=00000000000000000000.log position={}", 2 * Batch::of(3, 1000).build().len());
    // The high watermark waits for the sync.
    let steps = ["appending to", &position, "first_offset=6 next_offset=9", "offset=6", "last_offset=8"];
    let log = server.log();
    let lines: Vec<_> = log.lines().filter(|line| line.contains("TRACE") && line.contains("partition=t-0")).collect();
    assert!(lines.len() == steps.len() && lines.iter().zip(steps).all(|(line, step)| line.contains(step)), "{log}");
}

#[test]
fn a_newly_formatted_broker_with_replicas_reports_no_earlier_shutdown() {
    let options = Options::new(Kind::Milena(binary().into()));
    let mut cluster = Cluster::start(options.clone(), vec![options; 2]).unwrap();
    cluster.create_topic("t", &[&[1, 2]], &[]).unwrap();

    let broker = cluster.node_mut(2);
    broker.stop().unwrap();
    broker.replace_disks(&[]).unwrap();
    broker.start().unwrap();
    broker.stop().unwrap();

    assert!(broker.data_dir().join("t-0").exists());
    assert!(!broker.log().contains("last time"), "{}", broker.log());
}

//! `consume`, `group` and `top` with share and Streams groups.

use super::connecting::outputs;
use super::nodes::{assert_output, await_output, create_t, run_json};
use super::*;

#[test]
fn the_commands_manage_share_and_streams_groups() {
    check(Kind::Milena(binary().into()));
}

#[test]
#[ignore = "needs Apache Kafka"]
fn the_commands_manage_kafkas_share_and_streams_groups() {
    check(Kind::Kafka(milena_testkit::oracle::jars().unwrap()));
}

fn check(kind: Kind) {
    let options = Options::new(kind).set("group.streams.initial.rebalance.delay.ms", "0");
    let settings = ["num.partitions", "replication.factor", "min.isr"];
    let options = settings.iter().fold(options, |it, key| it.set(&format!("share.coordinator.state.topic.{key}"), "1"));
    let server = options.start().unwrap();
    create_t(&server, "--partitions 1", "a\nb\nc\n");
    share_group(&server);
    streams_group(&server);
    let top = run_json(&server, "top -c 1 -i 1ms");
    let rows = top["groups"].as_array().unwrap().iter().map(|group| json!([group["type"], group["lag"]]));
    assert_eq!(Value::from_iter(rows), json!([["streams", 2], ["share", 1]]));
    assert_eq!(run_json(&server, "group list --type share")[0]["group"], "queue");
    copies(&server);
    assert_eq!(run(&server, "group delete-offsets queue --topic t"), "offsets of t deleted\n");
    assert_eq!(run(&server, "group delete-offsets app --topic t"), "offset of t-0 deleted\n");
    run(&server, "group delete queue app");
    assert_eq!(run_json(&server, "group lag"), json!([]));

    let mut consumer = command(&server, "consume t -g new --share").spawn().unwrap();
    let hint = BufReader::new(consumer.stderr.take().unwrap()).lines().next().unwrap().unwrap();
    assert!(terminate(consumer).status.success() && hint.contains("group reset new --share"), "{hint}");
}

fn share_group(server: &Server) {
    assert_output(server, "group reset queue --share --topic t --to earliest --execute", 0, "queue");
    assert_eq!(run(server, "consume t -g queue --share -c 1"), "a\n");
    await_output(server, "group describe queue", 0, "  2 records behind");
    assert_output(server, "consume t -g queue", 1, "queue is a share group, so add --share");
    assert_output(server, "consume t -g queue -e -X group.protocol=consumer", 4, "so add --share");
    assert_output(server, "consume t -g queue --share --value c", 2, "a filter would take the other records");
    // Records that cannot be written go to the next member.
    outputs(command(server, "consume t -g queue --share").stdout(closed_pipe()), 0);
    let mut consumer = command(server, "consume t* -g queue --share").spawn().unwrap();
    assert_eq!(lines(&mut consumer, 2), ["b", "c"]);
    await_output(server, "group describe queue --members", 0, "(share): Stable, 1 member");
    assert_output(server, "group reset queue --to 0", 1, "NON_EMPTY_GROUP");
    run(server, "group reset idle --topic t --to 0 --execute");
    assert_output(server, "group copy idle queue --execute", 1, "NON_EMPTY_GROUP");
    run(server, "group delete idle");
    assert!(terminate(consumer).status.success());
    await_output(server, "group describe queue", 0, "  0 records behind");
    run(server, "group reset queue --to 2 --execute");
    await_output(server, "group lag queue -o yaml", 0, " lag: 1");
}

fn streams_group(server: &Server) {
    let mut client = server.client().unwrap();
    let mut heartbeat = |mut request: Value| {
        (request["groupId"], request["memberId"]) = (json!("app"), json!("m"));
        let response = client.call("StreamsGroupHeartbeat", 0, &request).unwrap();
        assert_eq!(response["errorCode"], 0, "{response}");
    };
    heartbeat(json!({
        "memberEpoch": 0, "rebalanceTimeoutMs": 60_000, "processId": "p",
        "activeTasks": [], "standbyTasks": [], "warmupTasks": [],
        "topology": { "epoch": 0, "subtopologies": [{ "subtopologyId": "0", "sourceTopics": ["t"] }] },
    }));
    let described = &run_json(server, "group describe app")[0];
    assert_eq!((&described["type"], &described["members"][0]["member"]), (&json!("streams"), &json!("m")));
    heartbeat(json!({ "memberEpoch": -1 }));
    assert_output(server, "group reset app --share --topic t --to 1", 1, "app is a streams group");
    run(server, "group reset app --topic t --to 1 --execute");
}

fn copies(server: &Server) {
    let mut client = server.client().unwrap();
    let partitions = json!([{ "partitionIndex": 0, "committedOffset": 3, "committedMetadata": "note" }]);
    let commit = json!({ "groupId": "old", "topics": [{ "name": "t", "partitions": partitions }] });
    assert_eq!(client.call("OffsetCommit", 8, &commit).unwrap()["topics"][0]["partitions"][0]["errorCode"], 0);
    assert_output(server, "group copy old a", 0, "nothing was changed");
    assert_output(server, "group copy a b", 4, "group a: GROUP_ID_NOT_FOUND");
    assert_output(server, "group copy old a --topic t:1", 1, "no committed offsets for t:1");
    for (arguments, to, kind, offset) in
        [("old", "a", "classic", 3), ("queue", "b", "share", 2), ("--share --topic t app", "c", "share", 1)]
    {
        run(server, &format!("group copy {arguments} {to} --execute"));
        let copy = &run_json(server, &format!("group describe {to}"))[0];
        assert_eq!(json!([copy["type"], copy["offsets"][0]["committed"]]), json!([kind, offset]));
    }
    let fetched = client.call("OffsetFetch", 7, &json!({ "groupId": "a", "topics": null })).unwrap();
    assert_eq!(fetched["topics"][0]["partitions"][0]["metadata"], "note");
    run(server, "group delete old a b c");
}

#[test]
fn records_at_the_delivery_limit_are_counted_and_logged_without_a_dead_letter_queue() {
    const METRIC: &str = "milena_share_discarded_records_total";
    let (server, metrics) = monitoring::monitored(&[
        ("share.coordinator.state.topic.num.partitions", "1"),
        ("share.coordinator.state.topic.replication.factor", "1"),
        ("share.coordinator.state.topic.min.isr", "1"),
        ("group.share.delivery.count.limit", "2"),
    ]);
    topic(&server, "t", 1, "a\nb\nc\n");
    run(&server, "group reset queue --share --topic t --to 1 --execute");
    monitoring::await_metrics(&metrics, &[(METRIC, 0)]);

    let member =
        command(&server, "kafka-console-share-consumer {at} --topic t --group queue --release").spawn().unwrap();
    monitoring::await_metrics(&metrics, &[(METRIC, 2)]);
    terminate(member);

    let parts = ["WARN", "delivery limit", "group=\"queue\"", "partition=t-0", "first_offset=1"];
    wait_until("the warning", || server.log().lines().any(|line| parts.iter().all(|part| line.contains(part))));
}

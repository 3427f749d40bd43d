//! Groups whose offsets give no reliable lag.

use super::nodes::{assert_output, outcome, run_json};
use super::*;

/// Commits any offset in partition 0, which `group reset` would clamp.
pub(super) fn commit(server: &Server, group: &str, topic: &str, offset: i64) {
    let topics = json!([{ "name": topic, "partitions": [{ "partitionIndex": 0, "committedOffset": offset }] }]);
    let response = server.client().unwrap().call("OffsetCommit", 8, &json!({ "groupId": group, "topics": topics }));
    assert_eq!(response.unwrap()["topics"][0]["partitions"][0]["errorCode"], 0);
}

#[track_caller]
fn assert_finding(server: &Server, level: &str, message: &str) {
    let (_, report) = outcome(server, "doctor");
    assert!(report.lines().any(|line| line.starts_with(level) && line.ends_with(message)), "{report}");
    assert_eq!(report.contains("none lagging"), level == "ok", "{report}");
}

#[track_caller]
fn assert_unknown(server: &Server, finding: &str) {
    assert_output(server, "group describe g", 0, "  lag unknown");
    assert_eq!(run_json(server, "group lag")[0].get("lag"), Some(&Value::Null));
    assert_output(server, "top -c 1 -i 1ms", 0, "total lag unknown");
    assert_finding(server, "warning", finding);
}

#[test]
fn a_group_that_never_commits_has_an_unknown_lag_with_and_without_members() {
    let server = server();
    topic(&server, "t", 1, "a\n");
    let mut member = command(&server, "consume t -g g --from beginning -X enable.auto.commit=false").spawn().unwrap();
    assert_eq!(lines(&mut member, 1), ["a"]);
    assert_unknown(&server, "no committed offset: g (t-0)");

    terminate(member);
    assert_unknown(&server, "no committed offset: g");
}

#[test]
fn a_partition_without_a_commit_counts_only_while_it_has_records() {
    let server = server();
    topic(&server, "t", 2, "a\n");
    run(&server, "group reset g --topic t:0 --to latest --execute");
    produce(&server, "t -p 1", "b\n");
    let mut member = command(&server, "consume t -g g --from beginning -X enable.auto.commit=false").spawn().unwrap();
    assert_eq!(lines(&mut member, 1), ["b"]);
    assert_unknown(&server, "no committed offset: g (t-1)");

    produce(&server, "t -p 0", "c\nd\n");
    assert_output(&server, "group describe g", 0, "  at least 2 records behind");

    run(&server, "topic delete-records t:1:1");
    assert_output(&server, "group describe g", 0, "  2 records behind");
    assert_finding(&server, "ok", "1, none lagging");

    terminate(member);
    run(&server, "group reset g --to latest --execute");
    assert_output(&server, "group describe g", 0, "  0 records behind");
    produce(&server, "t -p 1", "e\n");
    assert_unknown(&server, "no committed offset: g (t-1)");
}

#[test]
fn an_offset_outside_the_log_gets_a_warning() {
    let server = server();
    topic(&server, "t", 1, "a\nb\n");
    run(&server, "group reset g --topic t --to earliest --execute");
    run(&server, "topic delete-records t:0:1");
    assert_output(&server, "group describe g", 0, "group g has an offset before the start of the log in t-0");
    assert_finding(&server, "warning", "an offset before the start of the log: g (t-0)");

    commit(&server, "g", "t", 3);
    assert_unknown(&server, "an offset beyond the end of the log: g (t-0)");
    for line in ["group copy g h", "consume t -g g -e"] {
        assert_output(&server, line, 0, "group g has an offset beyond the end of the log in t-0");
    }
}

#[test]
fn the_assignment_of_a_hidden_topic_fails_no_list_of_lags() {
    let options = Options::new(Kind::Milena(binary().into()))
        .set("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
        .set("allow.everyone.if.no.acl.found", "true");
    let server = options.start().unwrap();
    topic(&server, "t", 1, "a\n");
    let line = "kafka-console-consumer {at} --topic t --group g --from-beginning";
    let mut member = command(&server, &format!("{line} --command-property group.protocol=classic")).spawn().unwrap();
    assert_eq!(lines(&mut member, 1), ["a"]);

    // The group keeps the assignment of a killed member for its session timeout.
    member.kill().unwrap();
    member.wait().unwrap();
    run(&server, "acl add User:other all --topic t");
    wait_until("the topic is hidden", || !run(&server, "topic list").contains('t'));
    assert_eq!(run_json(&server, "group lag")[0]["topic"], "t");
}

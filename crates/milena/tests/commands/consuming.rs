//! The ranges, patterns, formats and hints of `milena consume`.

use milena_testkit::cluster::{Cluster, Quorum};

use super::connecting::outputs;
use super::nodes::create_t;
use super::*;

#[test]
fn from_and_until_select_a_range() {
    let server = server();
    run(&server, "topic create t -p 2 -c retention.ms=-1");
    let days = (1..=4).map(|day| format!("{}\n", json!({ "key": "\0é", "value": day, "timestamp": day * 86_400_000 })));
    produce(&server, "t -p 0 --format json -H a=b", &String::from_iter(days));
    produce(&server, "t -p 0", "5\n");
    let consume = |line: &str| outputs(command(&server, &format!("consume {line}")).env("TZ", "EST5"), 0).0;
    for (range, expected) in [
        ("t --from earliest --until 15m", "1234"),
        ("t --from 15m --until latest", "5"),
        ("t --from 1970-01-02 --until @345600000", "23"),
        ("t:0 --from 1 --until 3", "23"),
        ("t --from earliest --until 99 -e", "12345"),
        ("t --from earliest --until 2999-01-01 -e", "12345"),
        ("t --from earliest --until earliest", ""),
    ] {
        assert_eq!(consume(&format!("{range} -f %s")), expected, "{range}");
    }
    assert_eq!(
        consume("t:0 --from 0 -c 1 -f %{k:hex},%{s:hex},%{h:hex},%{T:utc},%{T:local}"),
        "00c3a9,31,a=62,1970-01-02T00:00:00.000Z,1970-01-01T19:00:00.000-05:00"
    );
}

#[test]
fn until_waits_for_a_future_position() {
    let server = server();
    topic(&server, "t", 1, "a\n");
    let later = milena_operations::time::now_ms() + 1_800_000;
    let consumers = ["2".to_owned(), format!("@{later}")].map(|until| {
        let mut consumer = command(&server, &format!("consume t --from 0 --until {until}")).spawn().unwrap();
        assert_eq!(lines(&mut consumer, 1), ["a"]);
        consumer
    });
    produce(&server, "t --format json", &format!("{}\n{}\n", json!({ "value": "b" }), json!({ "timestamp": later })));
    assert_eq!(consumers.map(|consumer| consumer.wait_with_output().unwrap().stdout), [b"b\n"; 2]);
}

#[test]
fn a_group_member_exits_at_the_end_and_commits_what_it_printed() {
    let server = server();
    topic(&server, "t", 2, "a\nb\nc\n");
    for protocol in ["classic", "consumer"] {
        let line = format!("consume t* -g {protocol} -X group.protocol={protocol} --from earliest -e");
        assert_eq!(run(&server, &format!("{line} --until 1")), "a\n");
        assert_eq!(run(&server, &line), "b\nc\n");
        assert_eq!(outputs(&mut command(&server, &line), 0), Default::default());
        assert_eq!(group(&server, protocol), (3.into(), 0));
    }
}

#[test]
fn a_member_without_partitions_exits_with_a_warning() {
    let server = server();
    topic(&server, "t", 1, "a\n");
    // The range assignor prefers a static member. Otherwise the random member ids decide.
    let line = "consume t -g g -X group.protocol=consumer -X group.remote.assignor=range --from earliest";
    let mut owner = command(&server, &format!("{line} -X group.instance.id=owner")).spawn().unwrap();
    assert_eq!(lines(&mut owner, 1), ["a"]);
    nodes::assert_output(&server, &format!("{line} -e --timeout 5"), 0, "assigned no partition");
    assert!(terminate(owner).status.success());
}

#[test]
fn starting_at_the_end_gives_a_hint_if_nothing_is_printed() {
    let server = server();
    topic(&server, "t", 1, "a\n");
    assert!(outputs(&mut command(&server, "consume t -g g -e"), 0).1.contains("milena group reset g"));
    let mut consumer = command(&server, "consume t").spawn().unwrap();
    let hint = BufReader::new(consumer.stderr.as_mut().unwrap()).lines().next().unwrap().unwrap();
    let output = terminate(consumer);
    assert!(output.status.success() && output.stdout.is_empty(), "{output:?}");
    assert!(hint.ends_with("--from beginning"), "{hint}");
}

#[test]
fn patterns_select_topics_but_not_internal_ones() {
    let server = server();
    ["a.1", "a.2", "ab1"].into_iter().for_each(|name| topic(&server, name, 1, "x\n"));
    for (line, expected) in
        [("a.* a.1 -e", ["a.1", "a.2"]), ("^a.1 -e", ["a.1", "ab1"]), ("a?2 ab1 -g g -c 2", ["a.2", "ab1"])]
    {
        let text = run(&server, &format!("consume {line} --from earliest -f %t\\n"));
        let mut topics = Vec::from_iter(text.lines());
        topics.sort_unstable();
        assert_eq!(topics, expected, "{line}");
    }
    outputs(&mut command(&server, "offsets __*"), 4);
    outputs(&mut command(&server, "topic describe ^("), 2);
    assert!(run(&server, "group delete-offsets g --topic ab*").contains("nothing was changed"));
    assert_eq!(run(&server, "group delete-offsets g --topic ab* --execute"), "offset of ab1-0 deleted\n");
    assert!(run(&server, "topic delete *").contains("nothing was changed"));
    assert_eq!(run(&server, "topic delete a.? z* --if-exists --execute"), "topic a.1 deleted\ntopic a.2 deleted\n");
    assert_eq!(run(&server, "topic list *").lines().count(), 2);
}

#[test]
fn filters_select_the_records_that_are_printed_and_counted() {
    let server = server();
    run(&server, "topic create t -p 1");
    let records = [
        json!({ "key": "user-1", "value": r#"{"name": "M\u00fcller", "total": 1e2}"#, "headers": { "try": "12" } }),
        json!({ "key": "user-12", "value": { "total": 7 }, "headers": { "try": "\0\0\0\x02", "by": r#"{"n": "\u00e9"}"# } }),
        json!({ "key": { "id": 1 }, "value": null }),
    ];
    produce(&server, "t --format json", &records.map(|record| record.to_string()).join("\n"));
    for (filter, offsets) in [
        ("--key USER-1", "01"),
        ("--key user --key 2", "1"),
        ("--value müller", "0"),
        ("--value null", ""),
        ("-H try=2", "1"),
        ("-H by=é", "1"),
        ("-H try --field total=100", "0"),
        ("--field @key=user-1", "0"),
        ("--field @key.id=1 --field @value=null", "2"),
        ("--field @header.by.n=é", "1"),
        ("--field @header.try<10 -c 1 -g g", "1"),
    ] {
        assert_eq!(run(&server, &format!("consume t --from earliest -e -f %o {filter}")), offsets, "{filter}");
    }
    assert_eq!(group(&server, "g"), (2.into(), 0));
    nodes::assert_output(&server, "consume t --field total", 2, "such as customer.name=Ada");

    let commits =
        "consume __consumer_offsets --from earliest -e --decode-internal --field @key.group=g --field offset=2";
    let key = run(&server, &format!("{commits} -c 1 -f %k"));
    assert_eq!(key, r#"{"group":"g","topic":"t","partition":0,"recordType":1}"#);
}

#[test]
fn binary_numbers_are_printed_filtered_and_copied() {
    let server = server();
    topic(&server, "t", 1, "\0\0\x01\0\nodd\n\0\0\0\x07\n");
    let consume = |flags: &str| outputs(&mut command(&server, &format!("consume t --from 0 -e {flags}")), 1);
    let (printed, warnings) = consume("--value-type int32 --key-type long");
    assert_eq!(printed, "256\nodd\n7\n");
    assert!(warnings.contains("the value at offset 1 of t-0: its size is 3, and that of int32 is 4"), "{warnings}");
    assert_eq!(consume("--value-type uint32le --field @value<70000").0, "65536\n");
    produce(&server, "t --format json", &consume("--value-type int32 -J").0);
    assert_eq!(run(&server, "consume t --from 3 -e -f %{s:hex},"), "00000100,6f6464,00000007,");
}

#[test]
fn kafkas_tools_read_a_time_without_a_zone_as_utc() {
    let server = server();
    run(&server, "topic create t -c retention.ms=-1");
    let at = |hour: i64| format!("{}\n", json!({ "value": "v", "timestamp": hour * 3_600_000 }));
    produce(&server, "t --format json", &[0, 1, 6].map(at).concat());
    for (time, offset) in [("01:00:00.000", 1), ("01:00:00.000Z", 1), ("01:00:00.000-05", 2)] {
        let line = "kafka-consumer-groups {at} --reset-offsets --group g --topic t --dry-run --export --to-datetime";
        let plan = outputs(command(&server, &format!("{line} 1970-01-01T{time}")).env("TZ", "EST5"), 0).0;
        assert_eq!(plan.trim(), format!("t,0,{offset}"));
    }
}

#[test]
fn the_records_of_a_node_whose_peers_are_silent_can_be_read() {
    let node = || Options::new(Kind::Milena(binary().into()));
    let mut cluster = Cluster::with_quorum(Quorum::Static, Vec::new(), vec![node(), node(), node()]).unwrap();
    create_t(cluster.node(1), "--replica-assignment 1:2:3,2:3:1", "a\nb\n");
    cluster.node_mut(2).pause().unwrap();
    cluster.node_mut(3).pause().unwrap();
    let survivor = cluster.node(1);
    let warns = || !command(survivor, "consume t:0 --from beginning -e").output().unwrap().stderr.is_empty();
    wait_until("the lease has run out", warns);

    let cases = [
        ("t --from beginning -c 2", "a\nb\n", "waiting for a leader of t-1"),
        ("t:0 --from beginning -e", "a\nb\n", "the leader of t-0 cannot confirm"),
        ("t:0 --from 1 -c 1", "b\n", "the leader of t-0 cannot confirm"),
        ("t:0 -n 1 -c 1", "b\n", "the leader of t-0 cannot confirm"),
    ];
    let mut at_end = command(survivor, "consume t:0").spawn().unwrap();
    let consumers = cases.map(|(line, ..)| command(survivor, &format!("consume {line}")).spawn().unwrap());
    for (consumer, (line, records, warning)) in consumers.into_iter().zip(cases) {
        let output = finish(consumer);
        assert!(output.status.success() && output.stdout == records.as_bytes(), "{line}: {output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(warning), "{line}: {output:?}");
    }

    let mut errors = BufReader::new(at_end.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(errors.next().unwrap().contains("the leader of t-0 cannot confirm"));
    terminate(at_end);
}

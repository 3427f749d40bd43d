//! Lag in time, and the last write of topics.

use milena_testkit::batch::Batch;
use milena_testkit::cluster::{Cluster, Quorum};
use milena_testkit::requests::Produce;
use milena_testkit::scrape::{get, sum};
use milena_testkit::{oracle, ports};

use super::lag::commit;
use super::monitoring::monitored;
use super::nodes::{assert_output, await_output, outcome, run_json};
use super::*;

const HOUR_MS: i64 = 3_600_000;

/// Writes a record that is this many hours old.
pub(super) fn write_aged(server: &Server, topic: &str, partition: i32, hours: i64) {
    write_at(server, topic, partition, milena_operations::time::now_ms() - hours * HOUR_MS);
}

fn write_at(server: &Server, topic: &str, partition: i32, timestamp: i64) {
    let request = Produce::new(topic, partition, &Batch::of(1, timestamp).build());
    let response = request.call(&mut server.client().unwrap(), 9).unwrap();
    assert_eq!(response["errorCode"], 0, "{response}");
}

fn hours_behind(server: &Server, group: &str) -> Option<i64> {
    run_json(server, &format!("group lag {group}"))[0]["behind_ms"].as_i64().map(|ms| ms / HOUR_MS)
}

fn hours_in(metrics: &str, group: &str) -> Option<i64> {
    sum(metrics, &format!("milena_consumergroup_lag_seconds consumergroup={group}")).map(|it| it as i64 / 3600)
}

#[test]
fn the_commands_and_the_metric_have_the_age_of_the_oldest_unread_record() {
    let (server, address) = monitored(&[]);
    run(&server, "topic create t -c message.timestamp.after.max.ms=1d");
    for hours in [50, 30, 20] {
        write_aged(&server, "t", 0, hours);
    }
    write_at(&server, "t", 0, -1);
    write_aged(&server, "t", 0, -5);
    produce(&server, "t -X transactional.id=x", "committed\n");
    await_output(&server, "offsets t", 0, " 7");
    run(&server, "topic delete-records t:0:1");
    run(&server, "group reset first --topic t --to earliest --execute");

    for (group, offset, hours) in [
        ("before-the-start", 0, Some(30)),
        ("second", 2, Some(20)),
        ("no-timestamp", 3, None),
        ("future", 4, Some(0)),
        ("marker", 6, Some(0)),
        ("done", 7, Some(0)),
        ("beyond-the-end", 8, None),
    ] {
        commit(&server, group, "t", offset);
        assert_eq!(hours_behind(&server, group), hours, "{group}");
        assert_eq!(hours_in(&get(&address, "/metrics").unwrap().1, group), hours, "{group}");
    }
    assert_eq!(run_json(&server, "group lag marker")[0]["behind_ms"], 0);
    for line in ["group lag first", "group describe first", "top -c 1 -i 1ms"] {
        let text = run(&server, line);
        assert!(text.contains("BEHIND") && text.contains(" 30h"), "{text}");
    }

    // The remembered timestamp goes with its record.
    run(&server, "topic delete-records t:0:2");
    assert_eq!(hours_behind(&server, "first"), Some(20));

    run(&server, "group reset queue --share --topic t --to earliest --execute");
    assert_eq!(hours_behind(&server, "queue"), Some(20));
    assert_output(&server, "group describe queue", 0, "lower bound");
}

#[test]
fn a_partition_with_records_and_without_an_offset_makes_a_zero_unknown() {
    let (server, address) = monitored(&[]);
    topic(&server, "t", 2, "a\n");
    run(&server, "group reset g --topic t:0 --to latest --execute");
    assert_eq!(hours_in(&get(&address, "/metrics").unwrap().1, "g"), Some(0));

    write_aged(&server, "t", 1, 9);
    let metrics = get(&address, "/metrics").unwrap().1;
    assert_eq!(
        (hours_in(&metrics, "g"), sum(&metrics, "milena_consumergroup_lag_seconds_incomplete")),
        (None, Some(1.0))
    );
}

#[test]
fn doctor_warns_of_a_group_near_its_retention_and_of_a_late_one_with_members() {
    let server = server();
    for (name, configs) in [("short", "retention.ms=10h"), ("long", "retention.ms=13h"), ("endless", "retention.ms=-1")]
    {
        run(&server, &format!("topic create {name} -c {configs}"));
        write_aged(&server, name, 0, 6);
        run(&server, &format!("group reset of-{name} --topic {name} --to earliest --execute"));
    }
    let warnings =
        || {
            let (code, report) = outcome(&server, "doctor");
            assert_eq!(code, 0, "{report}");
            Vec::from_iter(report.lines().filter_map(|line| {
                Some(line.strip_prefix("warning")?.trim().strip_prefix("groups")?.trim().to_owned())
            }))
        };
    let at_risk = "behind by over half of the retention: of-short (6h in short, which keeps 10h)";
    assert_eq!(warnings(), [at_risk]);

    let mut member = command(&server, "consume endless -g of-endless -X enable.auto.commit=false").spawn().unwrap();
    lines(&mut member, 1);
    assert_eq!(warnings(), [at_risk, "an hour or more behind: of-endless (6h in endless)"]);
    terminate(member);
}

#[test]
fn a_leader_that_does_not_respond_costs_only_its_own_ages() {
    let addresses = [(); 2].map(|()| format!("127.0.0.1:{}", ports::free()));
    let options = || Options::new(Kind::Milena(binary().into()));
    let brokers = addresses.iter().map(|address| options().set("milena.metrics.listener", address));
    let mut cluster = Cluster::with_quorum(Quorum::Static, vec![options()], brokers.collect()).unwrap();
    let server = cluster.node(1);
    for (name, broker) in [("__consumer_offsets", 1), ("near", 1), ("far", 2)] {
        run(server, &format!("kafka-topics {{at}} --create --topic {name} --replica-assignment {broker}"));
    }
    for (name, broker) in [("near", 1), ("far", 2)] {
        await_output(cluster.node(broker), &format!("offsets {name}"), 0, "PARTITION");
        write_aged(cluster.node(broker), name, 0, 3);
        run(server, &format!("group reset {name} --topic {name} --to earliest --execute"));
    }
    let ages = || {
        let metrics = get(&addresses[0], "/metrics").unwrap().1;
        ["near", "far"].map(|group| hours_in(&metrics, group))
    };
    wait_until("both ages", || ages() == [Some(3); 2]);

    cluster.node_mut(2).pause().unwrap();
    wait_until("one age", || ages() == [Some(3), None]);
    let brokers = run_json(cluster.node(1), "client list --timeout 3")["brokers"].take();
    assert_eq!([&brokers[0]["state"], &brokers[1]["state"]], ["watching", "unresponsive"]);
}

fn check_last_writes(server: &Server) {
    run(server, "topic create empty stale -p 2");
    await_output(server, "offsets stale", 0, "PARTITION");
    write_aged(server, "stale", 0, 100);
    write_aged(server, "stale", 1, 80);

    let listed = run_json(server, "topic list");
    assert_eq!(listed[0]["last_write_ms"], Value::Null);
    assert_eq!((milena_operations::time::now_ms() - listed[1]["last_write_ms"].as_i64().unwrap()) / HOUR_MS, 80);
    for line in ["topic list", "top -c 1 -i 1ms"] {
        assert_output(server, line, 0, "3d ago");
    }
    let update = run_json(server, "top stale --partitions -c 1 -i 1ms");
    assert_eq!(
        update["partitions"].as_array().map(|rows| (rows.len(), &rows[1]["records_per_second"])),
        Some((2, &json!(0.0)))
    );
}

#[test]
fn the_last_write_is_the_largest_timestamp_of_all_partitions() {
    check_last_writes(&server());
}

#[test]
#[ignore = "needs Apache Kafka"]
fn apache_kafka_has_last_writes_but_neither_ages_nor_clients() {
    let server = Options::new(Kind::Kafka(oracle::jars().unwrap())).start().unwrap();
    check_last_writes(&server);

    run(&server, "group reset g --topic stale --to earliest --execute");
    let lag = run_json(&server, "group lag g")[0].take();
    assert_eq!([&lag["lag"], &lag["behind_ms"]], [&json!(2), &Value::Null]);
    assert_output(&server, "client list", 0, "the clients of broker 1 are missing: Kafka");
}

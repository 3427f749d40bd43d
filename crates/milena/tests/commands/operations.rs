//! `cluster health`, `cluster rebalance`, `cluster decommission` and `doctor` on a cluster.

use std::os::unix::fs::FileExt;

use milena::testing::Cluster;

use super::nodes::*;
use super::*;

#[test]
fn health_and_doctor_follow_the_loss_and_the_return_of_a_node() {
    prepare_test();
    let mut cluster = Cluster::start(3);
    let server = at(&cluster.address(1));
    create_t(&server, "--partitions 1", "one\n");
    run(&server, "kafka-topics {at} --create --topic single --replica-assignment 3");
    wait_until_healthy(&server, 3);
    await_output(&server, "cluster health --brokers 4", 1, "active brokers: 3, expected at least 4");
    await_output(&server, "doctor --can-stop 2", 0, "node 2 is safe to stop now");
    await_output(&server, "doctor --can-stop 3", 1, "1 would go offline: single-0");
    await_output(&server, "cluster rebalance -r 2", 0, "never removes replicas");
    run(&server, "cluster rebalance --throttle 50MB");
    assert_output(&server, "cluster rebalance --throttle 50M", 2, "expected bytes per second");
    wait_until("the warning", || outcome(&server, "doctor").1.contains("with only one replica: single\n"));
    assert_output(&server, "doctor --can-stop 9", 4, "no node 9");

    cluster.stop(3);
    let problems =
        "lagging: 3\n  fenced brokers: 3\n  offline partitions: single-0\n  under-replicated partitions: t-0\n";
    await_output(&server, "cluster health", 1, problems);
    await_output(&server, "cluster rebalance --by bytes", 1, "the size of single-0 is unknown");
    assert_eq!(run_json(&server, "cluster rebalance")["brokers"][2].get("bytes"), Some(&Value::Null));
    assert_output(&at(&cluster.address(3)), "cluster health", 3, "no connection");
    await_output(
        &server,
        "doctor --can-stop 2",
        1,
        "error    quorum      voters that are caught up without node 2: 1 of 3",
    );
    await_output(&server, "doctor --can-stop 2", 1, "1 would fall below min.insync.replicas: t-0");
    await_output(&server, "cluster decommission 3 --reduce-replicas", 1, "offline partitions cannot move: single-0");
    assert_output(&server, "cluster decommission 3 --reduce-replicas", 1, "`milena cluster recover`");

    let waiting = command(&at(&cluster.address(3)), "cluster health --wait 60 -o json").spawn().unwrap();
    cluster.restart(3);
    let health: Value = serde_json::from_slice(&waiting.wait_with_output().unwrap().stdout).unwrap();
    assert_eq!((&health["healthy"], &health["brokers"]), (&json!(true), &json!([1, 2, 3])), "{health}");
    await_output(&server, "cluster decommission 3 --reduce-replicas", 0, "kraft.version=1");
}

#[test]
fn the_only_intact_copy_is_not_decommissioned_until_it_is_given_up() {
    prepare_test();
    let mut cluster = Cluster::start(3);
    let server = at(&cluster.address(1));
    create_t(&server, "--replica-assignment 1:2:3", "one\n");
    produce(&server, "t", "two\n");
    wait_until_healthy(&server, 3);
    cluster.stop(3);
    for id in [1, 2] {
        let segment = cluster.data_dir(id).join("t-0/00000000000000000000.log");
        std::fs::File::options().write(true).open(segment).unwrap().write_all_at(b"X", 68).unwrap();
    }
    await_output(&server, "doctor --can-stop 3", 1, "node 3 may have the only intact copy of records in t-0");
    for line in ["cluster health", "doctor"] {
        await_output(&server, line, 1, "repairs that may wait: t-0 (for broker 3)");
    }
    let decommission = "cluster decommission 3 --reduce-replicas";
    assert_output(&server, decommission, 1, "start broker 3");
    assert_output(&server, &format!("{decommission} --execute"), 1, "`milena cluster unregister 3`");
    run(&server, "cluster unregister 3");
    await_output(&server, decommission, 0, "nothing was changed");
}

#[test]
fn a_cut_file_is_dumped_as_a_segment() {
    let server = server();
    topic(&server, "t", 1, "one\n");
    let segment = server.data_dir().join("t-0/00000000000000000000.log");
    let cut = segment.with_extension("log.1.cut");
    std::fs::copy(segment, &cut).unwrap();
    assert_output(&server, &format!("log dump --print-data-log {}", cut.display()), 0, "payload: one");
}

#[test]
fn an_interrupted_rebalance_is_completed_by_the_next_which_removes_the_throttle() {
    prepare_test();

    // At the lowest rate, a follower gets its first small fetch and then waits.
    let cluster = Cluster::options().set("replica.fetch.max.bytes", "1000").start_cluster(3);
    let server = at(&cluster.address(1));
    create_t(&server, "--replica-assignment 1,1,1", "");
    let records = format!("{}\n", "x".repeat(1000)).repeat(200);
    (0..3).for_each(|partition| produce(&server, &format!("t -p {partition} -X batch.size=1100"), &records));
    await_output(&server, "cluster rebalance -r 4", 1, "it needs 4, and would have 3");
    await_output(&server, "cluster rebalance", 0, "2 leaders to change\nnothing was changed");
    let plan = run_json(&server, "cluster rebalance");
    assert_eq!((&plan["executed"], &plan["replicas_to_copy"]), (&json!(false), &json!(2)));
    assert!(plan["bytes_to_copy"].as_u64().unwrap() > 400_000, "{plan}");

    let slow = command(&server, "cluster rebalance --execute --throttle 1").spawn().unwrap();
    await_output(&server, "cluster health", 0, "0 under-replicated, 2 reassigning");
    let output = terminate(slow);
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("run the command again"), "{output:?}");
    await_output(&server, "config describe broker 2", 0, "follower.replication.throttled.rate");

    let rest = run_json(&server, "cluster rebalance --execute --throttle 100000000");
    assert_eq!((&rest["in_progress"], &rest["moves"]), (&json!(2), &json!([])));
    let is_unthrottled = |resource| !run(&server, &format!("config describe {resource}")).contains("throttled");
    wait_until("the removal of the throttles", || {
        ["topic t", "broker 1", "broker 2", "broker 3"].into_iter().all(is_unthrottled)
    });
    await_output(&server, "cluster rebalance", 0, "the cluster is balanced");
    assert_eq!(run(&server, "consume t --from beginning -c 600"), records.repeat(3));
}

#[test]
fn a_rebalance_by_bytes_evens_out_brokers_that_have_equal_counts() {
    prepare_test();
    let cluster = Cluster::start(3);
    let server = at(&cluster.address(1));
    create_t(&server, "--replica-assignment 1,1,1,2,2,2,3,3,3", "");
    // A batch of 1 KiB.
    let record = format!("{}\n", "x".repeat(954));
    (0..3).for_each(|partition| produce(&server, &format!("t -p {partition}"), &record));
    await_output(&server, "cluster rebalance", 0, "the cluster is balanced");
    await_output(&server, "cluster rebalance --by bytes", 0, "3.00 KiB   1.00 KiB");
    let column = |plan: &Value, key: &str| [0, 1, 2].map(|row| plan["brokers"][row][key].as_i64().unwrap());
    let plan = run_json(&server, "cluster rebalance --by bytes --execute");
    assert_eq!([column(&plan, "bytes"), column(&plan, "new_bytes")], [[3072, 0, 0], [1024; 3]]);
    assert_eq!(plan["bytes_to_copy"], 2048);
    await_output(&server, "cluster rebalance --by bytes", 0, "the cluster is balanced");
    assert_eq!(run(&server, "consume t --from beginning -c 3"), record.repeat(3));
}

#[test]
fn a_leftover_throttle_is_reported_and_removed_but_a_permanent_one_stays() {
    let server = server();
    for (name, list) in [("left", "0:1"), ("permanent", "*")] {
        run(&server, &format!("topic create {name} -c leader.replication.throttled.replicas={list}"));
    }
    run(&server, "config set broker 1 leader.replication.throttled.rate=5");
    let doctor = || String::from_utf8(command(&server, "doctor").output().unwrap().stdout).unwrap();
    assert!(doctor().contains("set without a reassignment on left\n"));
    run(&server, "cluster rebalance --execute");
    assert!(!doctor().contains("throttles"));
    assert_output(&server, "config describe topic permanent", 0, "throttled.replicas");
    assert_output(&server, "config describe broker 1", 0, "throttled.rate");
}

#[test]
fn a_topic_with_a_permanent_and_a_leftover_throttle_loses_only_the_leftover() {
    let (server, key) = (server(), "replication.throttled.replicas");
    let sides = [("leader", "follower"), ("follower", "leader")];
    for (kept, left) in sides {
        run(&server, &format!("topic create {kept} -c {kept}.{key}=* -c {left}.{key}=0:1"));
    }
    run(&server, "cluster rebalance --execute");
    for (kept, left) in sides {
        let configs = run(&server, &format!("config describe topic {kept}"));
        assert_eq!([kept, left].map(|side| configs.contains(&format!("{side}.{key}"))), [true, false], "{configs}");
    }
}

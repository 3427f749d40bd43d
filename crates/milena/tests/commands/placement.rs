//! `topic alter --replication-factor` and `cluster cordon`.

use milena::testing::Cluster;

use super::nodes::*;
use super::*;

fn replicas(server: &Server, topic: &str) -> Vec<Value> {
    let described = run_json(server, &format!("topic describe {topic}"));
    described[0]["partitions"].as_array().unwrap().iter().map(|partition| partition["replicas"].clone()).collect()
}

fn await_factor(server: &Server, factor: usize) {
    wait_until("the replicas", || replicas(server, "t").iter().all(|ids| ids.as_array().unwrap().len() == factor));
}

#[test]
fn one_command_raises_or_lowers_a_replication_factor() {
    prepare_test();
    let cluster = Cluster::options().in_memory().start_cluster(3);
    let server = at(&cluster.address(1));
    create_t(&server, "--replica-assignment 1,2 --config min.insync.replicas=2", "one\n");

    assert_output(&server, "topic alter t -r 4", 1, "4");
    assert_output(&server, "topic alter absent -r 2", 4, "topic absent");
    assert_output(&server, "topic alter t -r 3 --dry-run", 0, "writes with acks=all fail during the copy");
    assert_eq!(replicas(&server, "t"), [json!([1]), json!([2])]);

    assert_output(&server, "topic alter t -r 3", 0, "4 replicas to copy");
    await_factor(&server, 3);
    wait_until("the end of the throttle", || !run(&server, "topic describe t").contains("throttled"));

    assert_output(&server, "topic alter t -r 2", 0, "loses replicas");
    await_factor(&server, 2);
    assert_eq!(run(&server, "consume t --from beginning -e"), "one\n");
}

#[test]
fn a_cordoned_broker_is_shown_and_gets_no_replicas() {
    prepare_test();
    let cluster = Cluster::options().in_memory().start_cluster(3);
    let server = at(&cluster.address(1));
    assert_output(&server, "cluster cordon 9", 4, "broker 9");

    run(&server, "cluster cordon 3");
    assert_output(&server, "cluster", 0, "active, cordoned");
    let broker = run_json(&server, "cluster")["brokers"][2].take();
    assert_eq!([&broker["state"], &broker["cordoned"]], [&json!("active"), &json!(true)]);
    create_t(&server, "--partitions 6 --replication-factor 2", "one\n");
    assert!(replicas(&server, "t").iter().all(|ids| !ids.as_array().unwrap().contains(&json!(3))));

    run(&server, "cluster uncordon 3");
    assert!(!run(&server, "cluster").contains("cordoned"));
    run(&server, "topic alter t -r 3");
}

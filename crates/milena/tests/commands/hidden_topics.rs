//! A login that may not describe all topics and groups.

use milena_testkit::cluster::{Cluster, Quorum};

use super::authorization::with_authorizer;
use super::nodes::{assert_output, await_output, outcome, run_json};
use super::*;

/// Broker 3 has the only replica of `ledger`, and a replica of `shop`.
fn cluster() -> Cluster {
    let nodes = vec![with_authorizer(), with_authorizer(), with_authorizer()];
    let cluster = Cluster::with_quorum(Quorum::Static, vec![with_authorizer()], nodes).unwrap();
    for topic in ["shop --replica-assignment 1:3", "ledger --replica-assignment 3"] {
        run(cluster.node(1), &format!("kafka-topics {{at}} --create --topic {topic}"));
    }
    await_output(cluster.node(1), "offsets ledger", 0, "PARTITION");
    cluster
}

fn hide(cluster: &Cluster, topic: &str) {
    run(cluster.node(1), &format!("acl add User:other read --topic {topic}"));
    for id in 1..=3 {
        wait_until("the ACL", || !run(cluster.node(id), "topic list").contains(topic));
    }
}

#[test]
fn no_step_is_called_safe_and_no_report_complete_while_a_topic_is_hidden() {
    let cluster = cluster();
    let server = cluster.node(1);
    run(server, "group reset payroll --topic shop --to 0 --execute");
    run(server, "group reset shop-reader --topic shop --topic ledger --to 0 --execute");
    run(server, "acl add User:other read --group payroll");
    hide(&cluster, "ledger");

    let hidden = "may not describe these topics: ledger";
    for line in [
        "cluster decommission 3 --execute",
        "cluster shrink --brokers 3 --execute",
        "cluster shrink --brokers 2 --unregister",
        "doctor --can-stop 2",
        "cluster heal --execute",
    ] {
        assert_output(server, line, 1, hidden);
    }
    assert_eq!(run_json(server, "topic describe shop")[0]["partitions"][0]["replicas"], json!([1, 3]));

    for line in ["cluster health", "cluster rebalance", "cluster heal", "cluster recover", "group lag shop-reader"] {
        await_output(server, line, 0, hidden);
    }
    assert_eq!(run_json(server, "cluster health")["hidden_topics"], json!(["ledger"]));
    let (_, findings) = outcome(server, "doctor");
    assert!(findings.contains(hidden) && findings.contains("may not describe these groups"), "{findings}");
}

#[test]
fn a_group_that_the_login_may_not_describe_is_not_called_absent() {
    let server = with_authorizer().start().unwrap();
    run(&server, "topic create shop");
    run(&server, "group reset payroll --topic shop --to 0 --execute");
    run(&server, "acl add User:other read --group payroll");
    run(&server, "acl add User:other all --cluster");
    assert_output(&server, "group lag payroll", 1, "needs Describe on group payroll");
    assert_output(&server, "group lag absent", 4, "group absent");
}

#[test]
fn a_broker_that_is_down_is_named_and_can_be_removed() {
    let mut cluster = cluster();
    cluster.node_mut(2).stop().unwrap();
    await_output(cluster.node(1), "cluster", 0, "fenced");
    assert_output(cluster.node(1), "cluster heal --execute", 0, "no response from broker 2");
    let (code, text) = outcome(cluster.node(1), "cluster decommission 2 --execute");
    assert!(code == 0 && text.contains("no response from broker 2") && text.contains("this login can see"), "{text}");
}

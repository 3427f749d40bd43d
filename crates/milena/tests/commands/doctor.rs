//! `milena doctor` against an unhealthy cluster, and the effect of its advice.

use milena_testkit::batch::Batch;
use milena_testkit::cluster::{Cluster, Quorum};
use milena_testkit::ready;
use milena_testkit::requests::Produce;

use super::nodes::{assert_output, await_output, create_t, outcome, run_json};
use super::*;

#[test]
fn a_partition_that_rejects_writes_is_an_error_until_a_write_succeeds() {
    // Beyond this file size a write fails with EFBIG, which does not take the log directory offline.
    let limited = ["sh", "-c", "trap '' XFSZ; ulimit -f 200; exec \"$@\"", "sh"];
    let server = Options::new(Kind::Milena(binary().into())).under(&limited).start().unwrap();
    topic(&server, "t", 2, "one\n");
    let batch = Batch::of(40_000, 1_700_000_000_000).build();
    let response = Produce::new("t", 0, &batch).set("acks", 1).call(&mut server.client().unwrap(), 9);
    assert_eq!(response.unwrap()["errorCode"], 56);

    let output = command(&server, "doctor").output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("rejected by t-0 (t-0: writing ") && text.contains("File too large"), "{text}");
    produce(&server, "t -p 0", "two\n");
    assert!(!run(&server, "doctor").contains("rejected by"));
}

fn milena() -> Options {
    Options::new(Kind::Milena(binary().into()))
}

/// Waits for a finding, and returns the commands in its advice.
fn advice(server: &Server, finding: &str) -> Vec<String> {
    let advice = wait_for(finding, || {
        let report = outcome(server, "doctor").1;
        let below = report.lines().skip_while(|line| !line.contains(finding)).nth(1).map(str::to_owned);
        below.context(report)
    });
    let advice = advice.unwrap().replace("--bootstrap-server …", "{at}");
    advice.split('`').filter_map(|text| text.strip_prefix("milena ")).map(str::to_owned).collect()
}

#[test]
fn a_directory_that_would_stop_the_start_is_an_error() {
    let server = server();
    std::fs::create_dir(server.data_dir().join("lost+found")).unwrap();
    let output = isolated(binary()).args(["doctor", "--config"]).arg(server.config()).output();
    let output = output.unwrap();
    assert!(String::from_utf8_lossy(&output.stdout).contains("lost+found: is not named"), "{output:?}");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn an_idle_transactional_id_is_no_finding() {
    let server = server();
    run(&server, "topic create t");
    produce(&server, "t -X transactional.id=idle", "");
    assert_output(&server, "txn list", 0, "idle");
    assert!(!outcome(&server, "doctor").1.contains("15 minutes"));
}

#[test]
fn hanging_transactions_are_found_and_aborted_also_in_the_offsets_topic() {
    let options = milena().set("transaction.partition.verification.enable", "false");
    let server = options.set("offsets.topic.num.partitions", "1").start().unwrap();
    run(&server, "topic create t -c retention.ms=-1");
    let mut client = server.client().unwrap();
    ready::group_coordinator(&mut client, "g").unwrap();
    let old = Batch { producer_id: 5, producer_epoch: 0, base_sequence: 0, attributes: 0x10, ..Batch::of(1, 1000) };
    let response = Produce::new("t", 0, &old.build()).set("transactionalId", "x").call(&mut client, 9);
    assert_eq!(response.unwrap()["errorCode"], 0);
    let topics = json!([{"name": "t", "partitions": [{"partitionIndex": 0, "committedOffset": 1}]}]);
    let commit = json!({"transactionalId": "x", "groupId": "g", "producerId": 5, "producerEpoch": 0, "topics": topics});
    assert_eq!(client.call("TxnOffsetCommit", 2, &commit).unwrap()["topics"][0]["partitions"][0]["errorCode"], 0);
    let find = "kafka-transactions {at} find-hanging --broker-id 1 --max-transaction-timeout 0";
    await_output(&server, find, 0, "__consumer_offsets");
    for line in advice(&server, "open for more than 15 minutes on t:0") {
        for partition in ["t:0", "__consumer_offsets:0"] {
            run(&server, &line.replace("TOPIC:PARTITION", partition).replace("OFFSET", "0"));
        }
    }
    assert!(!run(&server, find).contains("__consumer_offsets"));
    wait_until("the abort", || outcome(&server, "doctor").1.contains("no hanging transactions"));
}

#[test]
fn the_advice_on_features_leaves_the_quorum_static() {
    let server = milena().feature("transaction.version=1").start().unwrap();
    run(&server, &advice(&server, "transaction.version 1 of")[0]);
    wait_until("the upgrade", || !outcome(&server, "doctor").1.contains("transaction.version"));
    assert!(outcome(&server, "doctor").1.contains("kraft.version 0 of 1"));
}

#[test]
fn the_advice_makes_a_voter_with_a_new_disk_vote_again() {
    let mut cluster =
        Cluster::with_quorum(Quorum::Dynamic, vec![milena(), milena(), milena()], vec![milena()]).unwrap();
    await_output(cluster.node(1), "cluster health --voters 3", 0, "");
    let replaced = cluster.node_mut(cluster.controller_ids()[2]);
    replaced.stop().unwrap();
    replaced.replace_disks(&["--no-initial-controllers"]).unwrap();
    replaced.start().unwrap();
    let config = replaced.config().display().to_string();
    for line in advice(cluster.node(1), "runs with a new metadata directory") {
        run(cluster.node(1), &line.replace("server.properties", &config));
    }
    await_output(cluster.node(1), "cluster health --voters 3", 0, "");
}

#[test]
fn the_advice_elects_a_replica_when_the_last_one_in_sync_is_gone() {
    let mut cluster = Cluster::start(milena(), vec![milena(), milena()]).unwrap();
    create_t(cluster.node(1), "--replica-assignment 1:2", "one\n");
    cluster.node_mut(2).stop().unwrap();
    produce(cluster.node(1), "t", "two\n");
    cluster.node_mut(1).stop().unwrap();
    cluster.node_mut(2).start().unwrap();
    let server = cluster.node(2);
    let recover = advice(server, "1 without a leader: t-0").remove(0);
    await_output(server, &recover, 0, "t-0 waits for broker 1\n  broker 1 is unavailable\n  broker 2 ends at offset 1");
    assert_output(server, &format!("{recover} --topic t --partition 1"), 4, "has partitions 0 to 0");
    assert_output(server, &format!("{recover} --topic none --execute"), 4, "topic none");
    assert_output(server, &format!("{recover} --json"), 0, "\"leader\": null");
    assert_eq!(run_json(server, &format!("{recover} --topic t --execute"))["partitions"][0]["leader"], 2);
    assert_eq!(run(server, "consume t --from beginning -e"), "one\n");
    assert_output(server, &recover, 0, "no partition is without a leader");
}

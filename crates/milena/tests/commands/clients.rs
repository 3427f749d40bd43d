//! `milena client list`.

use milena_testkit::batch::Batch;
use milena_testkit::cluster::{Cluster, Quorum};
use milena_testkit::requests::Produce;

use super::authorization::with_authorizer;
use super::nodes::{assert_output, await_output, outcome, run_json};
use super::*;

fn rows(server: &Server, flags: &str) -> Vec<Value> {
    run_json(server, &format!("client list {flags}"))["clients"].as_array().unwrap().clone()
}

/// Waits for the only row of a client id, with these values.
fn await_row(server: &Server, client_id: &str, expected: &Value) {
    wait_for(client_id, || {
        let rows = rows(server, &format!("--client-id {client_id}"));
        let matches = |row: &Value| expected.as_object().unwrap().iter().all(|(key, value)| row[key] == *value);
        ensure!(rows.len() == 1 && matches(&rows[0]), "{rows:?}");
        Ok(())
    })
    .unwrap();
}

#[test]
fn pipelined_requests_count_in_their_own_rows() {
    let mut server = server();
    run(&server, "topic create a b -p 2");
    await_output(&server, "offsets a b", 0, " 0");
    let mut client = server.client().unwrap();

    // The broker gets them together.
    server.pause().unwrap();
    let sent = [("a", -1), ("a", -1), ("a", -1), ("a", 1), ("b", 1), ("b", 1), ("absent", 1), ("a", -1)].map(
        |(topic, acks)| {
            let request = Produce::each(topic, [0, 1], &Batch::of(3, 0).build()).set("acks", acks);
            client.send("Produce", 9, &request.body()).unwrap()
        },
    );
    server.resume().unwrap();
    for correlation in sent {
        client.receive("Produce", 9, correlation).unwrap();
    }

    let counts = |row: &Value| json!([row["topic"], row["acks"], row["records"], row["errors"]]);
    let expected = json!([[null, "1", 0, 2], ["a", "all", 24, 0], ["a", "1", 6, 0], ["b", "1", 12, 0]]);
    assert_eq!(rows(&server, "").iter().map(counts).collect::<Value>(), expected);
}

#[test]
fn finished_jobs_and_idle_consumers_are_listed_with_their_settings_and_counts() {
    let server = server();
    run(&server, "topic create t quiet");
    for _ in 0..2 {
        produce(&server, "t -X client.id=job -X compression.type=zstd", "a\nb\nc\n");
    }
    produce(&server, "t -X client.id=hasty -X acks=0", "d\n");
    let job = json!({ "user": "ANONYMOUS", "host": "127.0.0.1", "topic": "t", "does": "writes", "acks": "all", "codec": "zstd",
        "idempotent": true, "transactional": false, "records": 6, "errors": 0, "last_error": null });
    await_row(&server, "job", &job);
    await_row(&server, "hasty", &json!({ "acks": "0", "idempotent": false, "records": 1, "batches": 1, "bytes": 69 }));

    run(&server, "consume t --from beginning -e -X client.id=reader");
    let written: i64 = rows(&server, "--topic t")
        .iter()
        .filter(|it| it["does"] == "writes")
        .map(|it| it["bytes"].as_i64().unwrap())
        .sum();
    await_row(&server, "reader", &json!({ "does": "reads", "api": "Fetch", "bytes": written, "records": null }));
    produce(&server, "t -X client.id=ledger -X transactional.id=x", "e\n");
    await_row(&server, "ledger", &json!({ "transactional": true, "records": 1 }));

    for (flags, api) in [("-X client.id=Fetch", "Fetch"), ("-g queue --share -X client.id=ShareFetch", "ShareFetch")] {
        let idle = command(&server, &format!("consume quiet {flags}")).spawn().unwrap();
        await_row(&server, api, &json!({ "topic": "quiet", "api": api, "bytes": 0 }));
        terminate(idle);
    }

    // The commands that only read metadata have no row.
    assert_eq!(
        [rows(&server, "").len(), rows(&server, "--topic quiet").len(), rows(&server, "--user bob").len()],
        [6, 2, 0]
    );
    assert_output(&server, "client list", 0, "An absent client may still exist");
    assert_output(&server, "client list --topic tt", 4, "topic tt");
    run(&server, "topic delete t");
    assert_eq!(rows(&server, "").len(), 2);
}

#[test]
fn a_rejected_producer_is_named_and_a_hidden_topic_is_not() {
    let server = with_authorizer().start().unwrap();
    run(&server, "topic create small -c max.message.bytes=100");
    topic(&server, "secret", 1, "a\n");
    topic(&server, "fine", 1, "a\n");
    let write =
        |topic| Produce::new(topic, 0, &Batch::of(20, 0).build()).call(&mut server.client().unwrap(), 9).unwrap();
    for topic in ["small", "small", "no-such-topic"] {
        assert_ne!(write(topic)["errorCode"], 0);
    }

    let summary = |row: &Value| json!([row["topic"], row["last_error"], row["errors"], row["bytes"], row["software"]]);
    let expected =
        [json!([null, "UNKNOWN_TOPIC_OR_PARTITION", 1, 0, null]), json!(["small", "MESSAGE_TOO_LARGE", 2, 0, null])];
    assert_eq!(Vec::from_iter(rows(&server, "--failing").iter().map(summary)), expected);

    assert_output(&server, "client list", 0, "secret");
    run(&server, "acl add User:other read --topic secret");
    assert_ne!(write("secret")["errorCode"], 0);
    let (_, listed) = outcome(&server, "client list");
    assert!(listed.contains("TOPIC_AUTHORIZATION_FAILED") && !listed.contains("secret"), "{listed}");

    run(&server, "acl add User:other describe --cluster");
    assert_output(&server, "client list", 1, "describe --cluster");
}

#[test]
fn brokers_are_added_up_and_doctor_names_the_producer_that_turns_off_early_failover() {
    let options = || Options::new(Kind::Milena(binary().into()));
    let cluster = Cluster::with_quorum(Quorum::Static, vec![options()], vec![options(), options()]).unwrap();
    let server = cluster.node(1);
    run(server, "kafka-topics {at} --create --topic t --replica-assignment 1:2,2:1");
    for partition in 0..2 {
        produce(server, &format!("t -p {partition} -X client.id=legacy -X acks=1"), "a\n");
        produce(server, &format!("t -p {partition} -X client.id=careful"), "a\n");
    }

    await_row(server, "legacy", &json!({ "acks": "1", "records": 2 }));
    assert_eq!(rows(server, "").len(), 2, "a follower is no client");
    await_output(
        server,
        "doctor",
        0,
        "these producers turn off early failover: legacy of ANONYMOUS at 127.0.0.1 (writes acks=1 to t)\n",
    );
}

//! `milena topic redrive`. The console's tests have the headers of each writer, and the simulator has the interruptions.

use super::authorization::with_authorizer;
use super::nodes::{assert_output, await_output, outcome, run_json};
use super::*;

/// Writes a letter of the share group `group` for each offset of `t`, with the value `v` and that offset.
fn fail(server: &Server, group: &str, offsets: &[u32]) {
    let letter = |offset: &u32| {
        let headers = json!({
            "__dlq.errors.topic": "t", "__dlq.errors.partition": "0", "__dlq.errors.offset": offset.to_string(),
            "__dlq.errors.group": group,
        });
        json!({ "value": format!("v{offset}"), "headers": headers }).to_string()
    };
    produce(server, "dlq --format json", &Vec::from_iter(offsets.iter().map(letter)).join("\n"));
}

fn queue(server: &Server) {
    topic(server, "t", 1, "v0\nv1\nv2\n");
    run(server, "topic create dlq -p 1");
}

/// The letters that return, that already have, and that fail.
fn counts(server: &Server, flags: &str) -> [u64; 3] {
    let row = &run_json(server, &format!("topic redrive dlq {flags}"))[0];
    ["letters", "already_returned", "failed"].map(|column| row[column].as_u64().unwrap())
}

/// A commit's markers are written after its response.
fn await_values(server: &Server, topic: &str, expected: &str) {
    await_output(server, &format!("consume {topic} --from beginning -e -f %s,"), 0, expected);
    assert_eq!(run(server, &format!("consume {topic} --from beginning -e -f %s,")), expected);
}

#[test]
fn a_dry_run_changes_nothing_and_each_selected_letter_returns_once() {
    let server = server();
    queue(&server);
    fail(&server, "g", &[0, 1, 2]);
    assert_output(&server, "topic redrive dlq", 0, "pass --execute to return 3 letters");
    assert_output(&server, "topic describe dlq.returned", 4, "");

    assert_eq!(counts(&server, "--value v1 --execute"), [1, 0, 0]);
    assert_eq!(counts(&server, "--execute"), [2, 1, 0]);
    assert_eq!(counts(&server, "--execute"), [0, 3, 0]);
    await_values(&server, "t", "v0,v1,v2,v1,v0,v2,");
}

#[test]
fn the_letters_of_one_group_for_one_record_count_as_one() {
    let server = server();
    queue(&server);
    fail(&server, "g", &[0, 0]);
    fail(&server, "other", &[0]);
    assert_eq!(counts(&server, ""), [2, 1, 0]);
    assert_eq!(counts(&server, "--execute"), [2, 1, 0]);
    fail(&server, "g", &[0]);
    assert_eq!(counts(&server, "--execute"), [0, 4, 0]);
}

#[test]
fn no_receipt_applies_to_topics_that_were_created_again() {
    let server = server();
    for _ in 0..2 {
        queue(&server);
        fail(&server, "g", &[0]);
        assert_eq!(counts(&server, "--execute"), [1, 0, 0]);
        run(&server, "topic delete t dlq");
    }
}

#[test]
fn a_rejected_letter_gets_no_receipt_and_keeps_no_other_back() {
    let server = server();
    run(&server, "topic create small -p 1 -c max.message.bytes=500");
    topic(&server, "dlq", 1, &format!("a\n{}\nb\n", "x".repeat(1000)));
    assert_output(&server, "topic redrive dlq --execute", 1, "Name one with --to");
    assert_output(
        &server,
        "topic redrive dlq --to small --execute",
        1,
        "letter dlq:0:1: topic small: MESSAGE_TOO_LARGE",
    );
    await_values(&server, "small", "a,b,");

    run(&server, "topic create large");
    assert_eq!(counts(&server, "--to large --execute"), [1, 2, 0]);
}

#[test]
fn a_run_ends_at_the_initial_end_of_its_queue() {
    let server = server();
    topic(&server, "dlq", 1, &"a\n".repeat(250));
    assert_eq!(counts(&server, "--to dlq --execute"), [250, 0, 0]);
}

#[test]
fn internal_and_frozen_topics_and_expiring_receipts_are_refused() {
    let server = server();
    queue(&server);
    fail(&server, "g", &[0]);
    assert_output(&server, "topic redrive __consumer_offsets --to t", 1, "is an internal topic");
    assert_output(&server, "topic redrive dlq --to _schemas", 1, "is an internal topic");
    assert_output(&server, "topic redrive absent", 4, "topic absent");

    run(&server, "mirror freeze --topic t --execute");
    assert_output(&server, "topic redrive dlq --execute", 1, "Topic t is read-only: frozen");
    run(&server, "topic create dlq.returned");
    assert_output(&server, "topic redrive dlq --execute", 1, "would expire");
}

#[test]
fn each_denial_names_the_missing_permission() {
    let server = with_authorizer().start().unwrap();
    queue(&server);
    fail(&server, "g", &[0]);
    let resources = ["--topic dlq", "--topic dlq.returned", "--topic t", "--transactional-id milena-redrive.dlq"];
    for resource in resources {
        run(&server, &format!("acl add User:bob all {resource}"));
    }

    for resource in resources {
        let (code, text) = outcome(&server, "topic redrive dlq --execute");
        let grant = text.split('`').find_map(|it| it.strip_prefix("milena acl add ")).unwrap_or_default();
        assert!(code == 1 && grant.ends_with(resource), "{resource}: {text}");
        run(&server, &format!("acl add {grant}"));
    }
    assert_eq!(counts(&server, "--execute"), [1, 0, 0]);
}

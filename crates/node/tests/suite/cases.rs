//! The cases whose outcomes were recorded from Apache Kafka, except those that depend on time passing.

use milena_testkit::differential::{cases, runner};

use crate::common::Node;

/// Runs the cases whose ids start with a prefix in `only`. Each must have the same outcome as on Apache Kafka.
fn agree(only: &[&str]) {
    let node = Node::start();
    let only: Vec<_> = only.iter().map(|&start| start.to_owned()).collect();
    let all = runner::run(&node.server(), cases::all().unwrap(), &only, |_| {}).unwrap();
    println!("{}", runner::summary(&all));
    let wrong: Vec<_> = all.iter().filter(|outcomes| outcomes.is_bad()).map(ToString::to_string).collect();
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn frames_and_headers_are_read_as_by_kafka() {
    agree(&["frame."]);
}

#[test]
fn versions_are_negotiated_as_by_kafka() {
    agree(&["vers.", "apiv.unsupported", "apiv.v", "apiv.header", "apiv.mid", "apiv.every", "apiv.coherent"]);
}

#[test]
fn produce_responses_match_kafka() {
    agree(&["prod."]);
}

#[test]
fn read_responses_match_kafka() {
    agree(&["fetch.", "session.", "lo.", "ofle."]);
}

#[test]
fn metadata_topic_and_config_responses_match_kafka() {
    agree(&["meta.", "topics.", "conf.default", "conf.describe", "conf.alter", "conf.inc"]);
}

#[test]
fn batches_are_accepted_and_rejected_as_by_kafka() {
    agree(&["batch.", "ts.", "key.null", "key.third", "key.five", "key.tombstone", "comp.", "limit.", "seed."]);
}

#[test]
fn responses_to_idempotent_producers_match_kafka() {
    agree(&["idem."]);
}

#[test]
fn records_are_deleted_as_by_kafka() {
    agree(&["delrec."]);
}

#[test]
fn responses_to_sequences_of_produce_requests_match_kafka() {
    agree(&["steps."]);
}

#[test]
fn minimal_requests_of_every_version_and_log_directories_match_kafka() {
    agree(&["adv.", "admin."]);
}

#[test]
fn share_partitions_and_their_coordinator_match_kafka() {
    agree(&["share.", "coord.share"]);
}

//! The boundaries of each rule. `engine/tests/comparisons.rs` has whole elections.

use std::time::Duration;

use milena_protocol::messages::BrokerHeartbeatRequest;
use milena_protocol::messages::broker_heartbeat_request::EpochStart;
use milena_types::Offset;

use super::*;
use crate::reports::BrokerReports;
use crate::testing::{TestNode, broker, image};

const KAFKA: i32 = 5;

/// The brokers 1 to 4, which are not heard yet, and a running Kafka broker.
fn node() -> TestNode {
    let image = image((1..=KAFKA).map(broker));
    let mut reports =
        BrokerReports::new(Duration::from_secs(9), Duration::ZERO, Offset::ZERO, false, Default::default());
    let heartbeat =
        BrokerHeartbeatRequest { broker_id: KAFKA, broker_epoch: KAFKA.into(), logs: None, ..Default::default() };
    reports.record(&image, heartbeat);
    TestNode { image, reports, ..TestNode::new() }
}

fn log(epoch: Option<i32>, end_offset: i64) -> ReplicaLog {
    let epochs = Vec::from_iter(epoch.map(|epoch| EpochStart { epoch, start_offset: 0 }));
    ReplicaLog { end_offset, epochs, ..Default::default() }
}

fn member<'a>(node: &'a TestNode, id: i32, log: Option<&'a ReplicaLog>) -> Replica<'a> {
    let broker = node.image.cluster().broker(BrokerId(id)).unwrap();
    Replica { broker, log, may_lead: true, has_directory: true, was_in_sync: true }
}

#[test]
fn a_log_of_another_epoch_extends_one_only_if_it_is_committed_beyond_its_end() {
    let node = node();
    let other = log(Some(1), 10);
    for (high_watermark, extends) in [(9, false), (10, false), (11, true)] {
        let own = ReplicaLog { high_watermark, ..log(Some(2), 20) };
        assert_eq!(member(&node, 1, Some(&own)).extends(&member(&node, 2, Some(&other))), extends, "{high_watermark}");
    }
}

#[test]
fn logs_rank_by_epoch_then_by_end_and_then_by_completeness() {
    let node = node();
    for logs in [
        [log(Some(2), 5), log(Some(1), 9)],
        [log(Some(1), 6), log(Some(1), 5)],
        [log(Some(1), 5), ReplicaLog { is_incomplete: true, ..log(Some(1), 5) }],
        [log(None, 6), log(Some(1), 5)],
        [log(Some(1), 5), log(None, 5)],
    ] {
        let [better, worse] = logs.each_ref().map(|log| member(&node, 1, Some(log)));
        assert!(better.outranks(&worse) && !worse.outranks(&better), "{logs:?}");
        assert!(!better.outranks(&better) && !worse.outranks(&worse), "{logs:?}");
    }
}

#[test]
fn half_of_the_replicas_do_not_elect_at_once() {
    let node = node();
    let intact = ReplicaLog { is_intact: true, ..log(Some(1), 5) };
    for (reported, all, elects) in [(1, 2, false), (2, 3, true), (2, 4, false), (3, 4, true)] {
        let replicas = (1..=all).map(|id| member(&node, id, (id <= reported).then_some(&intact))).collect();
        assert_eq!(Comparison { view: node.view(), replicas }.winner(None).is_some(), elects, "{reported} of {all}");
    }
}

#[test]
fn a_longer_log_that_may_not_lead_is_awaited_unless_a_member_is_intact() {
    let node = node();
    for (end, is_intact, is_awaited) in [(4, false, false), (5, false, false), (6, false, true), (6, true, false)] {
        let available = ReplicaLog { is_intact, ..log(Some(1), 5) };
        let fenced = log(Some(1), end);
        let mut replicas = Vec::from([1, 2].map(|id| member(&node, id, Some(&available))));
        replicas.push(Replica { may_lead: false, ..member(&node, 3, Some(&fenced)) });
        let awaited = Comparison { view: node.view(), replicas }.awaited();
        assert_eq!(awaited, Vec::from_iter(is_awaited.then_some(BrokerId(3))), "{end} {is_intact}");
    }
}

#[test]
fn a_last_leader_that_runs_kafka_yields_only_to_a_member_and_only_if_it_was_none() {
    let node = node();
    let log = log(Some(1), 5);
    for (is_kafka_member, is_other_member, winner) in [(true, true, KAFKA), (false, false, KAFKA), (false, true, 1)] {
        let replicas = vec![
            Replica { was_in_sync: is_other_member, ..member(&node, 1, Some(&log)) },
            Replica { was_in_sync: is_kafka_member, ..member(&node, KAFKA, None) },
        ];
        assert_eq!(Comparison { view: node.view(), replicas }.winner(Some(BrokerId(KAFKA))), Some(BrokerId(winner)));
    }
}

#[test]
fn an_unclean_election_expects_a_report_only_if_one_can_come_and_there_is_a_choice() {
    let node = node();
    let log = log(Some(1), 5);
    for (ids, expects) in [(&[2][..], false), (&[1, 2], true), (&[1, KAFKA], false)] {
        let replicas = ids.iter().map(|id| member(&node, *id, (*id == 1).then_some(&log))).collect();
        assert_eq!(Comparison { view: node.view(), replicas }.expects_report(), expects, "{ids:?}");
    }
}

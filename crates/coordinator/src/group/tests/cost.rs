//! Only small events, and heartbeats that change nothing, are cheap.

use milena_protocol::messages::{ShareGroupHeartbeatRequest, StreamsGroupHeartbeatRequest};

use super::consumers::Consumer;
use super::streams::Thread;
use super::*;
use crate::Engine;
use crate::group::{ShareHeartbeat, StreamsHeartbeat};
use crate::transaction::Producer;

#[test]
fn offsets_are_cheap_to_commit_and_fetch_up_to_256_partitions() {
    for (count, is_cheap) in [(256, true), (257, false)] {
        let harness = &mut harness();
        let offsets: Vec<_> = (0..count).map(|index| (index, 0, "")).collect();
        let request = || commit_request("", -1, "t", &offsets);
        assert_eq!(harness.is_cheap(&Request::Commit { request: request(), version: 9 }), is_cheap);

        commit(harness, request(), 9);
        let group = OffsetFetchRequestGroup { group_id: "g".into(), topics: None, ..Default::default() };
        assert_eq!(harness.is_cheap(&Request::Fetch { group, require_stable: true, max_bytes: 0 }), is_cheap);

        let producer = Producer { id: 7, epoch: 0 };
        harness.call(Request::CommitInTransaction { request: request(), version: 5, producer });
        assert_eq!([7, 8].map(|producer| harness.runtime.engine().is_cheap_to_end(producer)), [is_cheap, true]);
    }
}

#[test]
fn a_commit_of_the_log_is_cheap_up_to_256_continuations() {
    let harness = &mut harness();
    harness.log.commits = false;
    for count in 1..=257 {
        harness.send(Request::Commit { request: commit_request("", -1, "t", &[(0, 0, "")]), version: 9 });
        assert_eq!(harness.is_cheap_to_commit(), count <= 256);
    }
    assert!(harness.runtime.is_cheap_to_commit(milena_types::Offset(256)));
}

#[test]
fn a_large_classic_group_is_cheap_only_for_heartbeats() {
    for (count, is_cheap) in [(256, true), (257, false)] {
        let harness = &mut Harness::load(TestLog::new(), GroupSettings { max_size: 1_000, ..settings() });
        let tickets: Vec<_> = (0..count).map(|_| join(harness, "")).collect();
        harness.advance(6_000);
        let leader = joined(harness, tickets[0]).unwrap().leader;

        harness.log.commits = false;
        send_sync(harness, &leader, 1, &[]);
        assert_eq!([harness.is_cheap_to_commit(), harness.is_cheap(&Request::Describe("g"))], [is_cheap; 2]);
        assert!(harness.is_cheap(&Request::Heartbeat(HeartbeatRequest { group_id: "g".into(), ..Default::default() })));
    }
}

#[test]
fn a_share_heartbeat_is_cheap_if_it_changes_nothing() {
    let harness = &mut share::with_topic();
    let mut member_epoch = 0;
    for _ in 0..4 {
        member_epoch = share::heartbeat(harness, "m", member_epoch).unwrap().member_epoch;
        share::perform(harness, ErrorCode::NONE);
        harness.advance(1_000);
    }
    let is_cheap = |harness: &Group, request: &ShareGroupHeartbeatRequest<'_>| {
        harness.is_cheap(&Request::ShareHeartbeat(ShareHeartbeat { request, client_id: "c", client_host: "/h" }))
    };

    let steady =
        ShareGroupHeartbeatRequest { group_id: "g".into(), member_id: "m".into(), member_epoch, ..Default::default() };
    assert!(is_cheap(harness, &steady));
    assert!(!is_cheap(harness, &ShareGroupHeartbeatRequest { member_epoch: -1, ..steady.clone() }));
    assert!(!is_cheap(harness, &ShareGroupHeartbeatRequest { rack_id: Some("r".into()), ..steady.clone() }));
    harness.settings.metadata = Cluster::of(2, &[("t", 1, 2)]);
    assert!(!is_cheap(harness, &steady));
}

#[test]
fn a_streams_heartbeat_is_cheap_if_it_changes_nothing() {
    let harness = &mut streams::with_topics();
    let mut threads = [Thread::new("a")];
    streams::settle(harness, &mut threads);
    let is_cheap = |harness: &Group, request: &StreamsGroupHeartbeatRequest<'_>| {
        let heartbeat = StreamsHeartbeat { request, version: 1, client_id: "c", client_host: "/h" };
        harness.is_cheap(&Request::StreamsHeartbeat(heartbeat))
    };

    let steady = threads[0].request();
    assert!(is_cheap(harness, &steady));
    for changed in [
        StreamsGroupHeartbeatRequest { member_epoch: -1, ..steady.clone() },
        StreamsGroupHeartbeatRequest { process_id: Some("b".into()), ..steady.clone() },
        StreamsGroupHeartbeatRequest { endpoint_information_epoch: 7, ..steady.clone() },
        StreamsGroupHeartbeatRequest { active_tasks: Some(Vec::new()), ..steady.clone() },
    ] {
        assert!(!is_cheap(harness, &changed), "{changed:?}");
    }
    harness.settings.metadata = Cluster::of(2, &[]);
    assert!(!is_cheap(harness, &steady));
}

#[test]
fn only_a_small_consumer_group_is_cheap_to_describe() {
    for (partitions, is_cheap) in [(10, true), (300, false)] {
        let metadata = Cluster::of(1, &[("t", 1, partitions)]);
        let harness = &mut Harness::load(TestLog::new(), GroupSettings { metadata, ..settings() });
        Consumer::new("m").send_heartbeat(harness);
        assert_eq!(harness.is_cheap(&Request::DescribeConsumers("g")), is_cheap);

        let request = HeartbeatRequest { group_id: "g".into(), member_id: "m".into(), ..Default::default() };
        assert!(harness.is_cheap(&Request::Heartbeat(request)));
    }
}

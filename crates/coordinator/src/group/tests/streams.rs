//! Streams groups over time: timeouts, lost responses, failed writes and restarts.

use std::collections::BTreeSet;

use milena_protocol::messages::streams_group_describe_response::DescribedGroup;
use milena_protocol::messages::streams_group_heartbeat_request::{
    CopartitionGroup, Endpoint, Subtopology, TaskIds, TaskOffset, TopicInfo, Topology,
};
use milena_protocol::messages::streams_group_topology_description_update_request::{
    TopologyDescriptionNode, TopologyDescriptionSubtopology,
};
use milena_protocol::messages::{
    StreamsGroupHeartbeatRequest, StreamsGroupHeartbeatResponse, StreamsGroupTopologyDescriptionUpdateRequest,
};
use milena_protocol::{Message, Reader, Writer};

use super::*;
use crate::group::{DescriptionUpdate, StreamsHeartbeat};

const TASKS: usize = 7;

type Outcome = Result<StreamsGroupHeartbeatResponse<'static>, ErrorCode>;

/// A stream thread. The first letter of its id is its process.
#[derive(Debug, Default)]
pub(super) struct Thread {
    id: String,
    epoch: i32,
    active: Vec<i32>,
    standby: Vec<i32>,
    /// The port of its endpoint, whose host is its id.
    port: Option<u16>,
}

impl Thread {
    pub(super) fn new(id: &str) -> Self {
        Self { id: id.to_owned(), ..Self::default() }
    }

    pub(super) fn request(&self) -> StreamsGroupHeartbeatRequest<'static> {
        let subtopology = Subtopology {
            subtopology_id: "0".into(),
            source_topics: vec!["t".into()],
            state_changelog_topics: vec![TopicInfo { name: "log".into(), ..Default::default() }],
            ..Default::default()
        };
        let tasks = |all: &[i32]| {
            Some(all.iter().map(|it| TaskIds { subtopology_id: "0".into(), partitions: vec![*it].into() }).collect())
        };
        StreamsGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: self.id.clone().into(),
            member_epoch: self.epoch,
            rebalance_timeout_ms: 40_000,
            topology: (self.epoch == 0).then(|| Topology { epoch: 0, subtopologies: vec![subtopology] }),
            active_tasks: tasks(&self.active),
            standby_tasks: tasks(&self.standby),
            warmup_tasks: tasks(&[]),
            process_id: Some(self.id[..1].to_owned().into()),
            user_endpoint: self.port.map(|port| Endpoint { host: self.id.clone().into(), port }),
            ..Default::default()
        }
    }

    pub(super) fn heartbeat(&mut self, harness: &mut Group) {
        match send(harness, &self.request()) {
            Ok(response) => {
                self.epoch = response.member_epoch;
                if let (Some(active), Some(standby)) = (response.active_tasks, response.standby_tasks) {
                    [self.active, self.standby] =
                        [active, standby].map(|all| all.iter().flat_map(|it| it.partitions.to_vec()).collect());
                }
            }
            Err(ErrorCode::COORDINATOR_NOT_AVAILABLE) => {}
            Err(ErrorCode::FENCED_MEMBER_EPOCH) => *self = Self::new(&self.id),
            Err(error) => panic!("{error:?}"),
        }
    }
}

fn send(harness: &mut Group, request: &StreamsGroupHeartbeatRequest<'_>) -> Outcome {
    let heartbeat = StreamsHeartbeat { request, version: 1, client_id: "c", client_host: "/h" };
    heartbeat.check().map_err(|error| error.code)?;
    match harness.call(Request::StreamsHeartbeat(heartbeat)) {
        Reply::StreamsHeartbeat(reply) => {
            let mut writer = Writer::new();
            reply.response.encode(&mut writer, 1).unwrap();
            let mut encoded = writer.into_bytes();
            reply.insert_endpoints(&mut encoded);
            let mut reader = Reader::new(encoded.leak());
            let response = StreamsGroupHeartbeatResponse::decode(&mut reader, 1).unwrap();
            assert!(reader.rest().is_empty());
            Ok(response)
        }
        Reply::Rejected(error) => Err(error.code),
        other => panic!("{other:?}"),
    }
}

pub(super) fn heartbeat(harness: &mut Group, member: &str, epoch: i32) -> Outcome {
    send(harness, &Thread { epoch, ..Thread::new(member) }.request())
}

pub(super) fn with_topics() -> Group {
    let metadata = Cluster::of(1, &[("t", 1, TASKS), ("log", 2, TASKS)]);
    Harness::load(TestLog::new(), GroupSettings { metadata, ..settings() })
}

fn described(harness: &mut Group) -> DescribedGroup<'static> {
    match harness.call(Request::DescribeStreams { id: "g", with_description: true }) {
        Reply::DescribeStreams(group) => *group,
        other => panic!("{other:?}"),
    }
}

pub(super) fn settle(harness: &mut Group, threads: &mut [Thread]) {
    for _ in 0..10 {
        threads.iter_mut().for_each(|thread| thread.heartbeat(harness));
        harness.advance(1_000);
    }
}

#[test]
fn a_task_is_never_active_twice_or_twice_in_a_process_and_the_group_converges() {
    for seed in milena_testkit::seeds(20) {
        let (mut rng, mut harness) = (fastrand::Rng::with_seed(seed), with_topics());
        let mut threads = ["a1", "a2", "a3", "b1", "b2", "c1"].map(Thread::new);
        for _ in 0..200 {
            let thread = &mut threads[rng.usize(..6)];
            harness.log.rejections = u32::from(rng.u8(..10) == 0);
            match rng.u8(..20) {
                0 => harness = harness.restart(),
                // The response is lost.
                1..=3 => drop(send(&mut harness, &thread.request())),
                4 | 5 => {
                    drop(heartbeat(&mut harness, &thread.id, -1));
                    *thread = Thread::new(&thread.id);
                }
                _ => thread.heartbeat(&mut harness),
            }
            harness.advance(150);
            let (mut active, mut local) = (BTreeSet::new(), BTreeSet::new());
            for thread in &threads {
                assert!(thread.active.iter().all(|task| active.insert(task)), "seed {seed}: {threads:?}");
                let mut all = thread.active.iter().chain(&thread.standby);
                assert!(all.all(|task| local.insert((&thread.id[..1], task))), "seed {seed}: {threads:?}");
            }
        }
        settle(&mut harness, &mut threads);
        let counts = threads.iter().fold((0, 0), |sum, it| (sum.0 + it.active.len(), sum.1 + it.standby.len()));
        assert!(counts == (TASKS, TASKS) && threads.iter().all(|it| !it.active.is_empty()), "seed {seed}: {threads:?}");
        let (before, mut harness) = (described(&mut harness), harness.restart());
        settle(&mut harness, &mut threads);
        assert_eq!((&*before.group_state, &before), ("Stable", &described(&mut harness)), "seed {seed}");
    }
}

#[test]
fn a_member_that_does_not_revoke_in_time_is_removed() {
    let (mut harness, mut threads) = (with_topics(), ["a", "b"].map(Thread::new));
    settle(&mut harness, &mut threads[..1]);
    threads[1].heartbeat(&mut harness);
    send(&mut harness, &threads[0].request()).unwrap();
    let harness = &mut harness.restart();
    harness.advance(39_999);
    send(harness, &threads[0].request()).unwrap();
    harness.advance(1);
    assert_eq!(send(harness, &threads[0].request()), Err(ErrorCode::UNKNOWN_MEMBER_ID));
    settle(harness, &mut threads[1..]);
    assert_eq!(threads[1].active.len(), TASKS);
}

#[test]
fn a_static_member_repeats_a_join_whose_response_was_lost_also_in_a_full_group() {
    let mut harness = with_topics();
    harness.settings.streams_max_size = 1;
    let request = |id: &str, epoch: i32| StreamsGroupHeartbeatRequest {
        instance_id: Some("i".into()),
        ..Thread { epoch, ..Thread::new(id) }.request()
    };

    // The first join adds a member, and the second replaces it.
    for id in ["a1", "a2"] {
        send(&mut harness, &request(id, 0)).unwrap();
        harness.advance(3_000);
        let response = send(&mut harness, &request(id, 0)).unwrap();
        let active = response.active_tasks.iter().flatten().map(|tasks| tasks.partitions.len());
        assert_eq!((response.member_epoch, active.sum::<usize>()), (2, TASKS));

        assert_eq!(send(&mut harness, &request("a3", 0)), Err(ErrorCode::UNRELEASED_INSTANCE_ID));
        assert_eq!(heartbeat(&mut harness, "b1", 0), Err(ErrorCode::GROUP_MAX_SIZE_REACHED));
        send(&mut harness, &request(id, -2)).unwrap();
    }
}

#[test]
fn a_malformed_or_huge_topology_is_not_stored() {
    let changes: [fn(&mut Topology<'static>); 7] = [
        |it| it.subtopologies[0].subtopology_id = "x".repeat(256).into(),
        |it| it.epoch = -1,
        |it| it.subtopologies.extend_from_within(..),
        |it| it.subtopologies[0].state_changelog_topics.extend_from_within(..),
        |it| it.subtopologies[0].source_topics = vec!["t".into(); 10_000],
        |it| {
            it.subtopologies[0]
                .copartition_groups
                .push(CopartitionGroup { source_topics: vec![1].into(), ..Default::default() })
        },
        |it| {
            it.subtopologies[0].repartition_source_topics.push(TopicInfo {
                name: "r".into(),
                partitions: i32::MAX,
                ..Default::default()
            })
        },
    ];
    for change in changes {
        let (mut harness, mut request) = (with_topics(), Thread::new("a").request());
        change(request.topology.as_mut().unwrap());
        assert_eq!(
            (send(&mut harness, &request), harness.log.batches.len()),
            (Err(ErrorCode::STREAMS_INVALID_TOPOLOGY), 0)
        );
    }
}

#[test]
fn the_topology_description_is_requested_until_it_is_stored_and_again_after_a_restart() {
    let mut harness = with_topics();
    let is_asked = |harness: &mut Group| heartbeat(harness, "a", 0).unwrap().topology_description_required;
    let update = |harness: &mut Group, topology_epoch, node_type, bytes| {
        let mut request = StreamsGroupTopologyDescriptionUpdateRequest {
            group_id: "g".into(),
            member_id: "a".into(),
            topology_epoch,
            ..Default::default()
        };
        let nodes = vec![TopologyDescriptionNode { name: "n".into(), node_type, ..Default::default() }];
        request
            .topology_description
            .subtopologies
            .push(TopologyDescriptionSubtopology { subtopology_id: "0".into(), nodes });
        harness.call(Request::UpdateDescription(DescriptionUpdate { request: &request, bytes })) == Reply::Done
    };
    assert_eq!([is_asked(&mut harness), is_asked(&mut harness)], [true, false]);
    assert!(!update(&mut harness, 1, 1, 0) && !update(&mut harness, 0, 9, 0));
    harness.advance(30_000);
    assert!(is_asked(&mut harness) && update(&mut harness, 0, 1, 0) && !is_asked(&mut harness));
    assert_eq!(described(&mut harness).topology_description.unwrap().subtopologies[0].nodes[0].name, "n");
    let harness = &mut harness.restart();
    assert!(is_asked(harness) && !update(harness, 0, 1, 2 << 20));
    harness.advance(30_000);
    assert!(!is_asked(harness) && described(harness).topology_description.is_none());
}

#[test]
fn the_reports_of_a_member_are_bounded() {
    let (harness, threads) = (&mut with_topics(), &mut [Thread::new("a")]);
    settle(harness, threads);
    let offsets = [("0", 1), ("0", 99), ("1", 1)].map(|(id, partition)| TaskOffset {
        subtopology_id: id.into(),
        partition,
        offset: 5,
    });
    let mut request = StreamsGroupHeartbeatRequest { task_offsets: Some(offsets.into()), ..threads[0].request() };
    send(harness, &request).unwrap();
    assert_eq!(described(harness).members[0].task_offsets.len(), 1);
    request.active_tasks = Some(vec![TaskIds { subtopology_id: "0".into(), partitions: vec![0; 100_001].into() }]);
    assert_eq!(send(harness, &request), Err(ErrorCode::INVALID_REQUEST));
}

#[test]
fn a_thread_from_another_cluster_is_unknown_to_a_group_that_has_only_offsets() {
    let mut harness = with_topics();
    commit(&mut harness, commit_request("", -1, "t", &[(0, 5, "")]), 8);
    assert_eq!(heartbeat(&mut harness, "a1", 5).err(), Some(ErrorCode::UNKNOWN_MEMBER_ID));
    assert!(heartbeat(&mut harness, "a1", 0).is_ok());
}

#[test]
fn a_response_has_the_current_partitions_of_each_endpoint_and_its_own_last() {
    let harness = &mut with_topics();
    let mut threads = Vec::new();
    let check = |harness: &mut Group, threads: &mut [Thread]| {
        settle(harness, threads);
        let request = StreamsGroupHeartbeatRequest { endpoint_information_epoch: -1, ..threads[0].request() };
        let endpoints = send(harness, &request).unwrap().partitions_by_user_endpoint.unwrap();
        let found = endpoints.into_iter().map(|it| {
            let partitions = [it.active_partitions, it.standby_partitions].map(|topics| {
                assert!(topics.iter().all(|topic| topic.topic == "t"));
                topics.iter().flat_map(|topic| topic.partitions.to_vec()).collect::<Vec<_>>()
            });
            (it.user_endpoint.host.to_string(), it.user_endpoint.port, partitions)
        });
        let expected = threads[1..].iter().chain(&threads[..1]);
        let expected =
            expected.filter_map(|it| Some((it.id.clone(), it.port?, [it.active.clone(), it.standby.clone()])));
        assert_eq!(found.collect::<Vec<_>>(), expected.collect::<Vec<_>>());
    };

    for (id, port) in [("a", Some(1)), ("b", Some(2)), ("c", None), ("d", Some(4))] {
        threads.push(Thread { port, ..Thread::new(id) });
        check(harness, &mut threads);
    }
    threads[1].port = Some(20);
    check(harness, &mut threads);
    heartbeat(harness, &threads.pop().unwrap().id, -1).unwrap();
    check(harness, &mut threads);
    harness.settings.metadata = Cluster::of(2, &[("t", 1, 9), ("log", 2, 9)]);
    check(harness, &mut threads);
}

#[test]
fn a_host_that_is_too_long_to_store_fails_the_heartbeat() {
    let user_endpoint = Some(Endpoint { host: "h".repeat(40_000).into(), port: 1 });
    let request = StreamsGroupHeartbeatRequest { user_endpoint, ..Thread::new("a").request() };
    assert_eq!(send(&mut with_topics(), &request), Err(ErrorCode::UNKNOWN_SERVER_ERROR));
}

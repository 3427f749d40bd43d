//! Group scenarios over an in-memory log and a manually advanced clock.

mod classic;
mod consumers;
mod cost;
mod embedded;
mod growth;
mod large_consumers;
mod migration;
mod names;
mod offsets;
mod pages;
mod rebalances;
mod rejected;
mod share;
mod simulation;
mod streams;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use milena_config::group_key::GroupKey;
use milena_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use milena_protocol::messages::offset_commit_request::{OffsetCommitRequestPartition, OffsetCommitRequestTopic};
use milena_protocol::messages::offset_fetch_request::{OffsetFetchRequestGroup, OffsetFetchRequestTopics};
use milena_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use milena_protocol::messages::{
    HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, OffsetCommitRequest, SyncGroupRequest, SyncGroupResponse,
};
use milena_protocol::{ErrorCode, Uuid};

use super::fetch::FetchedOffset;
use super::{GroupSettings, Groups, Join, Metadata, Migration, Reply, Request, TopicInfo};
use crate::engine::{DeletedTopic, Ticket};
use crate::test_log::{Harness, TestLog};

pub(crate) type Group = Harness<Groups>;

/// Topics by name, each with the byte that fills its id and its partition count.
#[derive(Debug, Default)]
struct Cluster {
    version: i64,
    topics: BTreeMap<String, (u8, usize)>,
    /// The only topic that differs from the previous version, if that is known.
    changed: Option<&'static str>,
    /// Counts the calls of `topic`, `has` and `names`.
    lookups: AtomicUsize,
}

impl Cluster {
    fn of(version: i64, topics: &[(&str, u8, usize)]) -> Arc<Self> {
        let topics = topics.iter().map(|(name, id, partitions)| ((*name).to_owned(), (*id, *partitions))).collect();
        Arc::new(Self { version, topics, ..Self::default() })
    }
}

impl Metadata for Cluster {
    fn version(&self) -> i64 {
        self.version
    }

    fn changed_since(&self, version: i64) -> Option<Vec<Arc<str>>> {
        self.changed.filter(|_| version + 1 == self.version).map(|name| vec![name.into()])
    }

    fn id(&self, name: &str) -> Option<Uuid> {
        self.topics.get(name).map(|(id, _)| Uuid::from_bytes([*id; 16]))
    }

    fn topic(&self, name: &str) -> Option<TopicInfo> {
        self.lookups.fetch_add(1, Ordering::Relaxed);
        let (id, partitions) = self.topics.get(name)?;
        Some(TopicInfo { id: Uuid::from_bytes([*id; 16]), racks: vec![Vec::new(); *partitions] })
    }

    fn name(&self, id: Uuid) -> Option<String> {
        self.topics.iter().find(|(_, (known, _))| id == Uuid::from_bytes([*known; 16])).map(|(name, _)| name.clone())
    }

    /// The topic of [`commit_request`] always exists.
    fn has(&self, id: Uuid) -> bool {
        self.lookups.fetch_add(1, Ordering::Relaxed);
        id == Uuid::ONE || self.name(id).is_some()
    }

    fn names(&self) -> Vec<String> {
        self.lookups.fetch_add(1, Ordering::Relaxed);
        self.topics.keys().cloned().collect()
    }

    fn assignors(&self) -> Vec<String> {
        ["uniform", "range"].map(str::to_owned).to_vec()
    }

    fn stores_topology_descriptions(&self) -> bool {
        true
    }

    fn group_config_text(&self, _: &str, _: GroupKey<String>) -> String {
        String::new()
    }

    fn group_config(&self, _: &str, key: GroupKey<i64>) -> i64 {
        match key.name.split_once('.').unwrap().1 {
            "session.timeout.ms" => 45_000,
            "heartbeat.interval.ms" | "task.offset.interval.ms" | "acceptable.recovery.lag" => 5_000,
            "assignment.interval.ms" => 1_000,
            "initial.rebalance.delay.ms" => 3_000,
            "num.standby.replicas" => 1,
            other => panic!("{other}"),
        }
    }
}

pub(crate) fn settings() -> GroupSettings {
    GroupSettings {
        min_session_timeout_ms: 6_000,
        max_session_timeout_ms: 1_800_000,
        max_size: 3,
        initial_rebalance_delay_ms: 3_000,
        offset_metadata_max_bytes: 8,
        offsets_retention_ms: 1_000_000,
        spare_offsets_retention_ms: 0,
        offsets_retention_check_interval_ms: 600_000,
        consumer_max_size: 3,
        share_max_size: 6,
        streams_max_size: 6,
        share_retry_interval_ms: 30_000,
        migration: Migration { upgrades: true, downgrades: true },
        metadata: Arc::new(Cluster::default()),
    }
}

fn deleted(name: &str, id: u8) -> DeletedTopic {
    DeletedTopic { name: name.into(), id: Uuid::from_bytes([id; 16]) }
}

fn harness() -> Group {
    Harness::load(TestLog::new(), settings())
}

/// A JoinGroup request with the defaults that most tests use.
fn join_request<'r>(member: &'r str, protocols: &[&'r str]) -> JoinGroupRequest<'r> {
    let protocol = |name: &&'r str| JoinGroupRequestProtocol { name: (*name).into(), metadata: b"m"[..].into() };
    JoinGroupRequest {
        group_id: "g".into(),
        session_timeout_ms: 10_000,
        rebalance_timeout_ms: 60_000,
        member_id: member.into(),
        protocol_type: "consumer".into(),
        protocols: protocols.iter().map(protocol).collect(),
        ..Default::default()
    }
}

fn send_join(harness: &mut Group, request: JoinGroupRequest<'_>) -> Ticket {
    harness.send(Request::Join(Join {
        request,
        client_id: "c",
        client_host: "/127.0.0.1",
        requires_member_id: false,
        skips_assignment: true,
    }))
}

fn join(harness: &mut Group, member: &str) -> Ticket {
    send_join(harness, join_request(member, &["range"]))
}

fn joined(harness: &mut Group, ticket: Ticket) -> Option<JoinGroupResponse<'static>> {
    match harness.reply(ticket)? {
        Reply::Join(response) => Some(response),
        other => panic!("{other:?}"),
    }
}

fn send_sync(harness: &mut Group, member: &str, generation: i32, assignment: &[(&str, &[u8])]) -> Ticket {
    let assignments = assignment
        .iter()
        .map(|(member, bytes)| SyncGroupRequestAssignment { member_id: (*member).into(), assignment: (*bytes).into() });
    harness.send(Request::Sync(SyncGroupRequest {
        group_id: "g".into(),
        generation_id: generation,
        member_id: member.into(),
        assignments: assignments.collect(),
        ..Default::default()
    }))
}

fn synced(harness: &mut Group, ticket: Ticket) -> Option<SyncGroupResponse<'static>> {
    match harness.reply(ticket)? {
        Reply::Sync(response) => Some(response),
        other => panic!("{other:?}"),
    }
}

fn heartbeat(harness: &mut Group, member: &str, generation: i32) -> ErrorCode {
    let request = HeartbeatRequest {
        group_id: "g".into(),
        generation_id: generation,
        member_id: member.into(),
        ..Default::default()
    };
    match harness.call(Request::Heartbeat(request)) {
        Reply::Heartbeat(response) => ErrorCode(response.error_code),
        other => panic!("{other:?}"),
    }
}

fn describe(harness: &mut Group) -> (String, Vec<String>) {
    let Reply::Describe(group) = harness.call(Request::Describe("g")) else { panic!("another answer") };
    let members = group.members.iter().map(|member| member.member_id.to_string()).collect();
    (group.group_state.into(), members)
}

fn state(harness: &mut Group) -> String {
    describe(harness).0
}

/// Creates a stable group with one member and returns the member id.
fn stable(harness: &mut Group) -> String {
    let ticket = join(harness, "");
    harness.advance(3_000);
    let member = joined(harness, ticket).unwrap().member_id.to_string();
    let ticket = send_sync(harness, &member, 1, &[(&member, b"a")]);
    assert_eq!(synced(harness, ticket).unwrap().assignment[..], *b"a");
    member
}

fn commit_request<'r>(
    member: &'r str,
    generation: i32,
    topic: &'r str,
    offsets: &[(i32, i64, &'r str)],
) -> OffsetCommitRequest<'r> {
    let partition = |(index, offset, metadata): &(i32, i64, &'r str)| OffsetCommitRequestPartition {
        partition_index: *index,
        committed_offset: *offset,
        committed_metadata: Some((*metadata).into()),
        ..Default::default()
    };
    OffsetCommitRequest {
        group_id: "g".into(),
        member_id: member.into(),
        generation_id_or_member_epoch: generation,
        topics: vec![OffsetCommitRequestTopic {
            name: topic.into(),
            topic_id: Uuid::ONE,
            partitions: offsets.iter().map(partition).collect(),
        }],
        ..Default::default()
    }
}

fn commit(harness: &mut Group, request: OffsetCommitRequest<'_>, version: i16) -> Vec<ErrorCode> {
    match harness.call(Request::Commit { request, version }) {
        Reply::Commit(topics) => {
            topics.iter().flat_map(|topic| &topic.partitions).map(|partition| ErrorCode(partition.error_code)).collect()
        }
        other => panic!("{other:?}"),
    }
}

fn fetch_all(harness: &mut Group, require_stable: bool) -> Vec<(String, Vec<FetchedOffset>)> {
    let group = OffsetFetchRequestGroup { group_id: "g".into(), topics: None, ..Default::default() };
    match harness.call(Request::Fetch { group, require_stable, max_bytes: usize::MAX }) {
        Reply::Fetch(fetched) => fetched.topics,
        other => panic!("{other:?}"),
    }
}

/// The committed offset of a partition of `t`, or -1.
pub(crate) fn fetch(harness: &mut Group, partition: i32) -> i64 {
    let partitions = vec![partition];
    let topics =
        vec![OffsetFetchRequestTopics { name: "t".into(), partition_indexes: partitions.into(), ..Default::default() }];
    let group = OffsetFetchRequestGroup { group_id: "g".into(), topics: Some(topics), ..Default::default() };
    match harness.call(Request::Fetch { group, require_stable: false, max_bytes: usize::MAX }) {
        Reply::Fetch(fetched) => fetched.topics[0].1[0].offset,
        other => panic!("{other:?}"),
    }
}

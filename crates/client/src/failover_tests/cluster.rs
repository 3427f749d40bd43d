//! A fake cluster of three brokers whose health, membership, leaders and versions a test controls.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use milena_protocol::messages::*;
use milena_protocol::{ApiKey, ErrorCode, Records, Structs, Uuid, apis};
use milena_records::{Batch, BatchMut};
use milena_rpc::{Connecting, Connector, Resolving, plain_transport};
use parking_lot::{Mutex, MutexGuard};
use tokio::io::duplex;

use crate::Client;
use crate::test_peer::{Peer, ReceivedRequest};

pub(super) const TOPIC: &str = "t";
const TOPIC_ID: Uuid = Uuid::from_bytes([1; 16]);

/// The newest versions of Apache Kafka 2.1.1, for the APIs that this cluster serves.
const KAFKA_2_1: [(ApiKey, i16); 17] = [
    (ApiKey::PRODUCE, 7),
    (ApiKey::FETCH, 10),
    (ApiKey::LIST_OFFSETS, 4),
    (ApiKey::METADATA, 7),
    (ApiKey::OFFSET_COMMIT, 6),
    (ApiKey::OFFSET_FETCH, 5),
    (ApiKey::FIND_COORDINATOR, 2),
    (ApiKey::JOIN_GROUP, 3),
    (ApiKey::HEARTBEAT, 2),
    (ApiKey::LEAVE_GROUP, 2),
    (ApiKey::SYNC_GROUP, 2),
    (ApiKey::LIST_GROUPS, 2),
    (ApiKey::CREATE_TOPICS, 3),
    (ApiKey::DELETE_TOPICS, 3),
    (ApiKey::DESCRIBE_CONFIGS, 2),
    (ApiKey::INIT_PRODUCER_ID, 1),
    (ApiKey::OFFSET_FOR_LEADER_EPOCH, 2),
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Health {
    Up,
    /// Accepts connections and never responds.
    Silent,
    /// Takes 10 s for each request after the handshake.
    Slow,
    /// Refuses connections, and closes an open one at its next request.
    Down,
}

#[derive(Debug, Default)]
pub(super) struct Partition {
    /// -1 without a leader.
    pub(super) leader: i32,
    pub(super) epoch: i32,
    /// Each batch has one record.
    pub(super) batches: Vec<Vec<u8>>,
}

#[derive(Debug, Default)]
pub(super) struct State {
    /// By broker id, which is the broker's address too. Other addresses refuse connections.
    pub(super) health: BTreeMap<i32, Health>,
    /// The brokers that Metadata lists.
    pub(super) members: Vec<i32>,
    /// The addresses of host names.
    pub(super) dns: BTreeMap<&'static str, Vec<i32>>,
    /// Empty while the topic does not exist.
    pub(super) partitions: Vec<Partition>,
    /// The coordinator of every group, and the controller.
    pub(super) coordinator: i32,
    pub(super) committed: Option<i64>,
    pub(super) left: Vec<String>,
    /// Whether Metadata requests get no response.
    pub(super) mute_metadata: bool,
    /// Brokers that answer Metadata with `REBOOTSTRAP_REQUIRED`.
    pub(super) retired: Vec<i32>,
    /// How many more ListGroups requests the coordinator answers with `BROKER_NOT_AVAILABLE`.
    pub(super) rejected_lists: u32,
    pub(super) is_2_1: bool,
    /// Every request with the broker that received it.
    pub(super) requests: Vec<(i32, ApiKey)>,
}

#[derive(Debug, Clone)]
pub(super) struct Cluster(Arc<Mutex<State>>);

impl Connector for Cluster {
    fn resolve<'a>(&'a self, host: &'a str) -> Resolving<'a> {
        let addresses = self.state().dns.get(host).cloned().or_else(|| Some(vec![host.parse().ok()?]));
        let addresses = addresses.map(|ids| ids.iter().map(i32::to_string).collect());
        Box::pin(async move { addresses.ok_or_else(|| io::ErrorKind::NotFound.into()) })
    }

    fn connect<'a>(&'a self, host: &'a str, _: u16) -> Connecting<'a> {
        Box::pin(async move {
            let id = host.parse().unwrap();
            if self.health(id) == Health::Down {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let (ours, theirs) = duplex(1 << 16);
            tokio::spawn(self.clone().serve(id, Peer(theirs)));
            Ok(plain_transport(ours))
        })
    }
}

impl Cluster {
    /// Brokers 1 to 3 and a topic whose partitions have these leaders. The name `seed` resolves to broker 1.
    pub(super) fn new(leaders: &[i32]) -> Self {
        milena_testkit::wait::arm_watchdog();

        Self(Arc::new(Mutex::new(State {
            health: (1..=3).map(|id| (id, Health::Up)).collect(),
            members: vec![1, 2, 3],
            dns: [("seed", vec![1])].into(),
            partitions: leaders.iter().map(|&leader| Partition { leader, ..Partition::default() }).collect(),
            coordinator: 1,
            ..State::default()
        })))
    }

    /// A client with Kafka's defaults that bootstraps from `seed`, unless the properties say otherwise.
    pub(super) fn client(&self, properties: &[(&str, &str)]) -> Client {
        let builder = Client::builder().bootstrap_servers("seed:1").properties(properties.iter().copied());
        builder.unwrap().build_over(Arc::new(self.clone())).unwrap()
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// A broker fails now. After 9 s, Kafka's session timeout, it is fenced and `successor` takes its roles.
    pub(super) fn fail(&self, id: i32, health: Health, successor: i32) {
        self.state().health.insert(id, health);
        let cluster = self.clone();
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_secs(9)).await;
            cluster.fence(id, successor);
        });
    }

    pub(super) fn fence(&self, id: i32, successor: i32) {
        self.state().members.retain(|member| *member != id);
        self.hand_over(id, successor);
    }

    /// Gives a broker's roles to `successor`.
    pub(super) fn hand_over(&self, id: i32, successor: i32) {
        let mut state = self.state();
        for partition in state.partitions.iter_mut().filter(|partition| partition.leader == id) {
            (partition.leader, partition.epoch) = (successor, partition.epoch + 1);
        }
        if state.coordinator == id {
            state.coordinator = successor;
        }
    }

    pub(super) fn count(&self, api: ApiKey) -> usize {
        self.state().requests.iter().filter(|(_, of)| *of == api).count()
    }

    fn health(&self, id: i32) -> Health {
        self.state().health.get(&id).copied().unwrap_or(Health::Down)
    }

    async fn serve(self, id: i32, mut peer: Peer) {
        while let Some(received) = peer.try_next().await {
            self.state().requests.push((id, received.api));
            if matches!(received.api, ApiKey::FETCH | ApiKey::SHARE_FETCH) {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            if self.health(id) == Health::Slow && received.api != ApiKey::API_VERSIONS {
                tokio::time::sleep(Duration::from_secs(10)).await;
            }
            let muted = received.api == ApiKey::METADATA && self.state().mute_metadata;
            match self.health(id) {
                Health::Down => return,
                Health::Up if received.api == ApiKey::PRODUCE && received.body::<ProduceRequest<'_>>().acks == 0 => {
                    let response = self.state().produce(id, &received.body());
                    if response.responses[0].partition_responses.iter().any(|partition| partition.error_code != 0) {
                        return;
                    }
                }
                Health::Up | Health::Slow if !muted => self.respond(id, &received, &mut peer).await,
                _ => while peer.try_next().await.is_some() {},
            }
        }
    }

    async fn respond(&self, id: i32, received: &ReceivedRequest, peer: &mut Peer) {
        macro_rules! send {
            ($response:expr) => {{
                let response = $response;
                peer.respond(received.id, received.version, &response).await
            }};
        }
        let error_code = if self.state().coordinator == id { 0 } else { ErrorCode::NOT_COORDINATOR.0 };
        match received.api {
            ApiKey::API_VERSIONS => send!(self.state().versions()),
            ApiKey::METADATA => send!(self.state().metadata(id, &received.body())),
            ApiKey::INIT_PRODUCER_ID => send!(InitProducerIdResponse { producer_id: 7, ..Default::default() }),
            ApiKey::PRODUCE => send!(self.state().produce(id, &received.body())),
            ApiKey::FETCH => {
                let partitions =
                    self.state().partitions.iter().map(|partition| partition.batches.concat()).collect::<Vec<_>>();
                send!(self.state().fetch(id, &received.body(), &partitions));
            }
            ApiKey::LIST_OFFSETS => send!(self.state().list_offsets(id, &received.body())),
            ApiKey::OFFSET_FOR_LEADER_EPOCH => send!(self.state().epoch_ends(&received.body())),
            ApiKey::DELETE_RECORDS => send!(self.state().delete_records(id, &received.body())),
            ApiKey::FIND_COORDINATOR => send!(self.state().find_coordinator(received.version)),
            ApiKey::JOIN_GROUP => send!(join(&received.body(), error_code)),
            ApiKey::SYNC_GROUP => {
                let assignment = received.body::<SyncGroupRequest<'_>>().assignments[0].assignment.to_vec().into();
                send!(SyncGroupResponse { error_code, assignment, ..Default::default() });
            }
            ApiKey::HEARTBEAT => send!(HeartbeatResponse { error_code, ..Default::default() }),
            ApiKey::LEAVE_GROUP => {
                self.state().left.push(received.body::<LeaveGroupRequest<'_>>().member_id.to_string());
                send!(LeaveGroupResponse { error_code, ..Default::default() });
            }
            ApiKey::OFFSET_COMMIT => send!(self.state().commit(&received.body(), error_code)),
            ApiKey::OFFSET_FETCH => send!(self.state().committed(received.version, error_code)),
            ApiKey::LIST_GROUPS if error_code == 0 && self.state().rejected_lists > 0 => {
                self.state().rejected_lists -= 1;
                send!(ListGroupsResponse { error_code: ErrorCode::BROKER_NOT_AVAILABLE.0, ..Default::default() });
            }
            ApiKey::LIST_GROUPS => {
                let group = list_groups_response::ListedGroup { group_id: "g".into(), ..Default::default() };
                let groups = if error_code == 0 { vec![group] } else { Vec::new() };
                send!(ListGroupsResponse { groups, ..Default::default() });
            }
            ApiKey::CREATE_TOPICS => {
                let topic = create_topics_response::CreatableTopicResult { name: TOPIC.into(), ..Default::default() };
                send!(CreateTopicsResponse { topics: vec![topic], ..Default::default() });
            }
            ApiKey::DESCRIBE_CONFIGS => send!(broker_configs()),
            ApiKey::DELETE_TOPICS => {
                self.state().partitions.clear();
                send!(DeleteTopicsResponse::default());
            }
            ApiKey::INCREMENTAL_ALTER_CONFIGS => {
                let error_code = if error_code == 0 { 0 } else { ErrorCode::NOT_CONTROLLER.0 };
                let result = incremental_alter_configs_response::AlterConfigsResourceResponse {
                    error_code,
                    ..Default::default()
                };
                send!(IncrementalAlterConfigsResponse { responses: vec![result], ..Default::default() });
            }
            ApiKey::ADD_PARTITIONS_TO_TXN => send!(AddPartitionsToTxnResponse::default()),
            ApiKey::END_TXN => send!(EndTxnResponse { error_code, ..Default::default() }),
            ApiKey::DESCRIBE_CLUSTER => send!(self.state().describe_cluster()),
            ApiKey::SHARE_GROUP_HEARTBEAT => send!(share_assignment()),
            ApiKey::SHARE_FETCH => send!(ShareFetchResponse::default()),
            other => panic!("{other} is not served"),
        }
    }
}

impl State {
    fn versions(&self) -> ApiVersionsResponse<'static> {
        let newest = apis().map(|info| (info.key, info.stable_max()));
        let served: Vec<_> = if self.is_2_1 { KAFKA_2_1.into() } else { newest.collect() };
        let api = |(key, max_version): (ApiKey, i16)| api_versions_response::ApiVersion {
            api_key: key.0,
            min_version: 0,
            max_version,
        };
        ApiVersionsResponse { api_keys: served.into_iter().map(api).collect(), ..Default::default() }
    }

    fn metadata(&mut self, id: i32, request: &MetadataRequest<'_>) -> MetadataResponse<'static> {
        use metadata_response::{MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic};
        if self.retired.contains(&id) {
            return MetadataResponse { error_code: ErrorCode::REBOOTSTRAP_REQUIRED.0, ..Default::default() };
        }
        let names_topic = request.topics.as_ref().is_some_and(|topics| !topics.is_empty());
        if self.partitions.is_empty() && names_topic && request.allow_auto_topic_creation {
            self.partitions.push(Partition { leader: 1, ..Partition::default() });
        }
        let partitions = (0..).zip(&self.partitions).map(|(partition_index, partition)| MetadataResponsePartition {
            partition_index,
            leader_id: partition.leader,
            leader_epoch: partition.epoch,
            ..Default::default()
        });
        let topic = MetadataResponseTopic {
            error_code: if self.partitions.is_empty() { ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0 } else { 0 },
            name: Some(TOPIC.into()),
            topic_id: TOPIC_ID,
            partitions: Structs::Items(partitions.collect()),
            ..Default::default()
        };
        let broker =
            |id: &i32| MetadataResponseBroker { node_id: *id, host: id.to_string().into(), port: 1, rack: None };
        MetadataResponse {
            brokers: self.members.iter().map(broker).collect(),
            topics: if names_topic || request.topics.is_none() { vec![topic] } else { Vec::new() },
            controller_id: self.coordinator,
            ..Default::default()
        }
    }

    fn describe_cluster(&self) -> DescribeClusterResponse<'static> {
        use describe_cluster_response::DescribeClusterBroker as Node;
        let node = |id: &i32| Node { broker_id: *id, host: id.to_string().into(), port: 1, ..Default::default() };
        let brokers = self.members.iter().map(node).collect();
        DescribeClusterResponse { brokers, controller_id: self.coordinator, ..Default::default() }
    }

    /// The error code of a request for a partition at a broker.
    fn check_leader(&self, id: i32, index: i32) -> i16 {
        match self.partitions.get(index as usize) {
            None => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0,
            Some(partition) if partition.leader != id => ErrorCode::NOT_LEADER_OR_FOLLOWER.0,
            Some(_) => 0,
        }
    }

    fn produce(&mut self, id: i32, request: &ProduceRequest<'_>) -> ProduceResponse<'static> {
        use produce_response::{LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse, TopicProduceResponse};
        let (mut partition_responses, mut node_endpoints) = (Vec::new(), Vec::new());
        for data in &request.topic_data[0].partition_data {
            let error_code = self.check_leader(id, data.index);
            let mut response = PartitionProduceResponse { index: data.index, error_code, ..Default::default() };
            match self.partitions.get_mut(data.index as usize) {
                Some(partition) if error_code == 0 => {
                    response.base_offset = partition.batches.len() as i64;
                    let mut bytes = data.records.as_ref().unwrap().bytes().to_vec();
                    assert_eq!(Batch::parse(&bytes).unwrap().next_offset(), 1);
                    let mut batch = BatchMut::parse(&mut bytes).unwrap();
                    batch.set_base_offset(response.base_offset);
                    batch.set_partition_leader_epoch(partition.epoch);
                    partition.batches.push(bytes);
                }
                Some(&mut Partition { leader, epoch, .. }) if leader >= 0 && !self.is_2_1 => {
                    response.current_leader = LeaderIdAndEpoch { leader_id: leader, leader_epoch: epoch };
                    node_endpoints.push(NodeEndpoint {
                        node_id: leader,
                        host: leader.to_string().into(),
                        port: 1,
                        rack: None,
                    });
                }
                _ => {}
            }
            partition_responses.push(response);
        }
        let topic = TopicProduceResponse { name: TOPIC.into(), topic_id: TOPIC_ID, partition_responses };
        ProduceResponse { responses: vec![topic], node_endpoints, ..Default::default() }
    }

    /// Serves a fetch without fetch sessions. `logs` has the bytes of each partition.
    fn fetch<'a>(&self, id: i32, request: &FetchRequest<'_>, logs: &'a [Vec<u8>]) -> FetchResponse<'a> {
        use fetch_response::{FetchableTopicResponse, LeaderIdAndEpoch, NodeEndpoint, PartitionData};
        let (mut partitions, mut node_endpoints) = (Vec::new(), Vec::new());
        for fetched in request.topics.iter().flat_map(|topic| &topic.partitions) {
            let (index, error_code) = (fetched.partition, self.check_leader(id, fetched.partition));
            let Partition { leader, epoch, ref batches } = self.partitions[index as usize];
            let mut data = PartitionData { partition_index: index, error_code, ..Default::default() };
            if error_code == 0 {
                let skipped: usize = batches[..fetched.fetch_offset as usize].iter().map(Vec::len).sum();
                data.records = Some(Records::Bytes(&logs[index as usize][skipped..]));
            } else if leader >= 0 && !self.is_2_1 {
                data.current_leader = LeaderIdAndEpoch { leader_id: leader, leader_epoch: epoch };
                node_endpoints.push(NodeEndpoint {
                    node_id: leader,
                    host: leader.to_string().into(),
                    port: 1,
                    rack: None,
                });
            }
            partitions.push(data);
        }
        let topic = FetchableTopicResponse { topic: TOPIC.into(), topic_id: TOPIC_ID, partitions };
        FetchResponse { responses: vec![topic], node_endpoints, ..Default::default() }
    }

    fn end(&self, index: i32) -> i64 {
        self.partitions[index as usize].batches.len() as i64
    }

    fn list_offsets(&self, id: i32, request: &ListOffsetsRequest<'_>) -> ListOffsetsResponse<'static> {
        use list_offsets_response::{ListOffsetsPartitionResponse, ListOffsetsTopicResponse};
        let partitions = request.topics[0].partitions.iter().map(|requested| ListOffsetsPartitionResponse {
            partition_index: requested.partition_index,
            error_code: self.check_leader(id, requested.partition_index),
            offset: if requested.timestamp == -1 { self.end(requested.partition_index) } else { 0 },
            ..Default::default()
        });
        let topic = ListOffsetsTopicResponse { name: TOPIC.into(), partitions: partitions.collect() };
        ListOffsetsResponse { topics: vec![topic], ..Default::default() }
    }

    fn epoch_ends(&self, request: &OffsetForLeaderEpochRequest<'_>) -> OffsetForLeaderEpochResponse<'static> {
        use offset_for_leader_epoch_response::{EpochEndOffset, OffsetForLeaderTopicResult};
        let partitions = request.topics[0].partitions.iter().map(|requested| EpochEndOffset {
            error_code: 0,
            partition: requested.partition,
            leader_epoch: requested.leader_epoch,
            end_offset: self.end(requested.partition),
        });
        let topic = OffsetForLeaderTopicResult { topic: TOPIC.into(), partitions: partitions.collect() };
        OffsetForLeaderEpochResponse { topics: vec![topic], ..Default::default() }
    }

    fn delete_records(&self, id: i32, request: &DeleteRecordsRequest<'_>) -> DeleteRecordsResponse<'static> {
        use delete_records_response::{DeleteRecordsPartitionResult, DeleteRecordsTopicResult};
        let partitions = request.topics[0].partitions.iter().map(|requested| DeleteRecordsPartitionResult {
            partition_index: requested.partition_index,
            low_watermark: requested.offset,
            error_code: self.check_leader(id, requested.partition_index),
        });
        let topic = DeleteRecordsTopicResult { name: TOPIC.into(), partitions: partitions.collect() };
        DeleteRecordsResponse { topics: vec![topic], ..Default::default() }
    }

    fn find_coordinator(&self, version: i16) -> FindCoordinatorResponse<'static> {
        let (node_id, host) = (self.coordinator, self.coordinator.to_string().into());
        if version < 4 {
            return FindCoordinatorResponse { node_id, host, port: 1, ..Default::default() };
        }
        let found = find_coordinator_response::Coordinator { node_id, host, port: 1, ..Default::default() };
        FindCoordinatorResponse { coordinators: vec![found], ..Default::default() }
    }

    /// Only partition 0 has a committed offset.
    fn commit(&mut self, request: &OffsetCommitRequest<'_>, error_code: i16) -> OffsetCommitResponse<'static> {
        use offset_commit_response::{OffsetCommitResponsePartition, OffsetCommitResponseTopic};
        if error_code == 0 {
            self.committed = Some(request.topics[0].partitions[0].committed_offset);
        }
        let partitions = vec![OffsetCommitResponsePartition { partition_index: 0, error_code }];
        let topic = OffsetCommitResponseTopic { name: TOPIC.into(), topic_id: TOPIC_ID, partitions };
        OffsetCommitResponse { topics: vec![topic], ..Default::default() }
    }

    fn committed(&self, version: i16, error_code: i16) -> OffsetFetchResponse<'static> {
        use offset_fetch_response::*;
        let committed_offset = self.committed.unwrap_or(-1);
        if version < 8 {
            let partitions = vec![OffsetFetchResponsePartition { committed_offset, ..Default::default() }];
            let topics = vec![OffsetFetchResponseTopic { name: TOPIC.into(), partitions }];
            return OffsetFetchResponse { topics, error_code, ..Default::default() };
        }
        let partitions = vec![OffsetFetchResponsePartitions { committed_offset, ..Default::default() }];
        let topics = vec![OffsetFetchResponseTopics { name: TOPIC.into(), topic_id: TOPIC_ID, partitions }];
        let groups = vec![OffsetFetchResponseGroup { group_id: "g".into(), topics, error_code }];
        OffsetFetchResponse { groups, ..Default::default() }
    }
}

fn broker_configs() -> DescribeConfigsResponse<'static> {
    use describe_configs_response::{DescribeConfigsResourceResult, DescribeConfigsResult};
    let config = |(name, value): (&'static str, &'static str)| DescribeConfigsResourceResult {
        name: name.into(),
        value: Some(value.into()),
        ..Default::default()
    };
    let configs = [("num.partitions", "6"), ("default.replication.factor", "2")].into_iter().map(config).collect();
    DescribeConfigsResponse {
        results: vec![DescribeConfigsResult { configs, ..Default::default() }],
        ..Default::default()
    }
}

fn share_assignment() -> ShareGroupHeartbeatResponse<'static> {
    use share_group_heartbeat_response::{Assignment, TopicPartitions};
    let topic_partitions = vec![TopicPartitions { topic_id: TOPIC_ID, partitions: vec![0].into() }];
    let assignment = Some(Assignment { topic_partitions });
    ShareGroupHeartbeatResponse { member_epoch: 1, heartbeat_interval_ms: 5000, assignment, ..Default::default() }
}

/// The only member leads its group.
fn join(request: &JoinGroupRequest<'_>, error_code: i16) -> JoinGroupResponse<'static> {
    let metadata = request.protocols[0].metadata.to_vec().into();
    let member =
        join_group_response::JoinGroupResponseMember { member_id: "me".into(), metadata, ..Default::default() };
    JoinGroupResponse {
        error_code,
        generation_id: 1,
        protocol_name: Some(request.protocols[0].name.to_string().into()),
        leader: "me".into(),
        member_id: "me".into(),
        members: vec![member],
        ..Default::default()
    }
}

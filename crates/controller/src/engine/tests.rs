//! Tests of the engine through its events and effects, with a driver that commits only when told to.

mod admin_apis;
mod commits;
mod comparisons;
mod directories;
mod elections;
mod evacuation;
mod failover;
mod isr;
mod lifecycle;
mod membership;
mod mirrors;
mod policies;
mod reassignments;
mod refusals;
mod work;

use std::collections::BTreeMap;

use milena_io::SimRng;
use milena_metadata::{Broker, LeaderRecoveryState, MetadataVersion, Partition, bootstrap_features};
use milena_protocol::messages::create_topics_request::{CreatableReplicaAssignment, CreatableTopic};
use milena_protocol::messages::*;
use milena_protocol::{ApiKey, Message, Reader, Writer};
use milena_types::{BrokerId, Offset};

use super::*;
use crate::testing::{config, create_request};

const CLUSTER_ID: &str = "cluster";
/// The default of `broker.session.timeout.ms`.
const SESSION_TIMEOUT: Duration = Duration::from_secs(9);

fn uuid(n: u8) -> Uuid {
    Uuid::from_bytes([n; 16])
}

fn encoded<'a, M: Message<'a>>(message: &M, version: i16) -> Request {
    let mut body = Writer::new();
    message.encode(&mut body, version).unwrap();
    Request { key: ApiKey(M::API_KEY.unwrap()), version, body: body.into_bytes().into(), sender: crate::Sender::NODE }
}

/// Decodes a response. It borrows from the bytes, so they are leaked.
fn decoded<M: Message<'static>>(body: Vec<u8>, version: i16) -> M {
    M::decode(&mut Reader::new(body.leak()), version).unwrap()
}

/// The controller of node 1, and its log.
struct Cluster {
    engine: Engine,
    now: Duration,
    incarnation_id: Uuid,
    committed: Committed,
    uncommitted: VecDeque<Append>,
    /// The name and version of each record of each committed append.
    written: Vec<Vec<String>>,
    responses: BTreeMap<RequestId, Result<Vec<u8>, RequestError>>,
    next_id: u64,
}

impl Cluster {
    /// An active controller without brokers.
    fn new() -> Self {
        Self::of_release(None)
    }

    fn of_release(release: Option<&str>) -> Self {
        let release = release.map(|name| MetadataVersion::from_name(name).unwrap());
        let levels = bootstrap_features(release, &BTreeMap::new()).unwrap().into_iter();
        let records: Records = levels
            .map(|(name, feature_level)| FeatureLevelRecord { name: name.into(), feature_level }.into())
            .collect();
        let image = Image::default().apply(&records).unwrap().0;
        Self::start(Committed { image, high_watermark: Offset(10), ..Default::default() }, 1, SimRng::new(1))
    }

    fn start(committed: Committed, run: u8, rng: impl Rng + 'static) -> Self {
        let mut cluster = Self {
            engine: Engine::new(config(""), CLUSTER_ID.to_owned(), uuid(run), Box::new(rng)),
            now: Duration::ZERO,
            incarnation_id: uuid(run),
            committed: committed.clone(),
            uncommitted: VecDeque::new(),
            written: Vec::new(),
            responses: BTreeMap::new(),
            next_id: 0,
        };
        cluster.step(Event::Committed(committed.into()));
        cluster.step(Event::LeadershipGained);
        cluster
    }

    /// Unfenced brokers `1..=count`, and the topic `a` with one partition on all of them, led by broker 1.
    fn with_brokers(count: i32) -> Self {
        let mut cluster = Self::new();
        (1..=count).for_each(|id| cluster.join(&cluster.registration(id)));
        cluster.create_topic(&Vec::from_iter(1..=count));
        cluster.written.clear();
        cluster
    }

    /// The next process of this node, after its first tick.
    fn restart(self) -> Self {
        let run = self.incarnation_id.as_bytes()[0] + 1;
        let mut next = Self::start(self.committed, run, SimRng::new(run.into()));
        next.advance(Duration::ZERO);
        next
    }

    fn step(&mut self, event: Event) {
        let mut effects = Vec::new();
        self.engine.step(self.now, event, &mut effects);
        for effect in effects {
            match effect {
                Effect::Append(append) => self.uncommitted.push_back(append),
                Effect::Respond(id, response) => assert!(self.responses.insert(id, response).is_none()),
            }
        }
    }

    fn send(&mut self, request: Request) -> RequestId {
        self.next_id += 1;
        self.step(Event::Request(RequestId(self.next_id), request));
        RequestId(self.next_id)
    }

    /// Commits the oldest `count` appends.
    fn commit(&mut self, count: usize) {
        for append in self.uncommitted.drain(..count) {
            let committed = &mut self.committed;
            assert_eq!(append.base_offset, committed.high_watermark);
            committed.image = committed.image.apply(append.records.iter().map(|r| &r.record)).unwrap().0;
            committed.kraft_version = append.kraft_version.unwrap_or(committed.kraft_version);
            committed.high_watermark += append.records.len() as i64 + append.kraft_version.map_or(0, |_| 2);
            self.written.push(append.records.iter().map(|r| format!("{} v{}", r.record.name(), r.version)).collect());
        }
        self.step(Event::Committed(self.committed.clone().into()));
    }

    /// Discards the uncommitted appends.
    fn fail_write(&mut self) {
        self.uncommitted.clear();
        self.step(Event::WriteFailed);
    }

    /// Lets time pass, and commits what the expired deadlines cause.
    fn advance(&mut self, by: Duration) {
        self.now += by;
        while self.engine.next_deadline().is_some_and(|deadline| deadline <= self.now) {
            self.step(Event::Tick);
        }
        self.commit(self.uncommitted.len());
    }

    fn response<R: Message<'static>>(&mut self, id: RequestId, version: i16) -> R {
        decoded(self.responses.remove(&id).expect("a response").unwrap(), version)
    }

    /// Sends a request in its newest version, commits, and returns the response.
    fn call<'a, M: Message<'a>, R: Message<'static>>(&mut self, request: &M) -> R {
        self.call_at(request, M::MAX_VERSION)
    }

    fn call_at<'a, M: Message<'a>, R: Message<'static>>(&mut self, request: &M, version: i16) -> R {
        let id = self.send(encoded(request, version));
        self.commit(self.uncommitted.len());
        self.response(id, version)
    }

    /// The appends committed since the last call.
    fn take_written(&mut self) -> Vec<Vec<String>> {
        std::mem::take(&mut self.written)
    }

    fn broker(&self, id: i32) -> &Broker {
        self.committed.image.cluster().broker(BrokerId(id)).unwrap()
    }

    /// Partition 0 of the topic `a`.
    fn partition(&self) -> &Partition {
        self.committed.image.topics().get("a").unwrap().partition(0).unwrap()
    }

    fn topic_id(&self) -> Uuid {
        self.committed.image.topics().get("a").unwrap().id
    }

    fn create_topic(&mut self, replicas: &[i32]) {
        self.create_named("a", replicas);
    }

    fn create_named(&mut self, name: &str, replicas: &[i32]) {
        let assignments = vec![CreatableReplicaAssignment { partition_index: 0, broker_ids: replicas.to_vec().into() }];
        let mut request = create_request(name, -1);
        request.topics[0] = CreatableTopic { assignments, ..request.topics[0].clone() };
        let response: CreateTopicsResponse<'_> = self.call(&request);
        assert_eq!(response.topics[0].error_code, 0);
    }

    fn set_topic_config(&mut self, key: &str, value: &str) {
        let response: IncrementalAlterConfigsResponse<'_> =
            self.call(&set_config(ConfigResourceType::TOPIC, "a", key, value));
        assert_eq!(response.responses[0].error_code, 0);
    }

    /// The registration of a broker with the directory `uuid(10 * id)`. Broker 1 runs in the controller's process.
    fn registration(&self, broker_id: i32) -> BrokerRegistrationRequest<'static> {
        let features = milena_metadata::registered_features().map(|feature| broker_registration_request::Feature {
            name: feature.name.into(),
            min_supported_version: feature.min,
            max_supported_version: feature.max,
        });
        BrokerRegistrationRequest {
            broker_id,
            cluster_id: CLUSTER_ID.into(),
            incarnation_id: if broker_id == 1 { self.incarnation_id } else { uuid(100) },
            features: features.collect(),
            log_dirs: vec![uuid(10 * u8::try_from(broker_id).unwrap())].into(),
            ..Default::default()
        }
    }

    /// A registration without Milena's own features.
    fn kafka_registration(&self, broker_id: i32) -> BrokerRegistrationRequest<'static> {
        let mut request = self.registration(broker_id);
        request.features.retain(|feature| !feature.name.starts_with("milena."));
        request
    }

    fn register(&mut self, request: &BrokerRegistrationRequest<'_>) -> Result<i64, ErrorCode> {
        let response: BrokerRegistrationResponse = self.call(request);
        if response.error_code == 0 { Ok(response.broker_epoch) } else { Err(ErrorCode(response.error_code)) }
    }

    /// Registers and unfences a broker.
    fn join(&mut self, request: &BrokerRegistrationRequest<'_>) {
        self.register(request).unwrap();
        assert!(!self.heartbeat(request.broker_id, |_| {}).is_fenced);
    }

    /// The heartbeat of a caught-up broker that is ready to serve.
    fn heartbeat_request(&self, broker_id: i32) -> BrokerHeartbeatRequest<'static> {
        BrokerHeartbeatRequest {
            broker_id,
            broker_epoch: self.broker(broker_id).epoch.0,
            current_metadata_offset: self.committed.high_watermark.0 - 1,
            cordoned_log_dirs: Some(Vec::new().into()),
            ..Default::default()
        }
    }

    fn heartbeat(
        &mut self,
        id: i32,
        edit: impl FnOnce(&mut BrokerHeartbeatRequest<'_>),
    ) -> BrokerHeartbeatResponse<'static> {
        let mut request = self.heartbeat_request(id);
        edit(&mut request);
        self.call(&request)
    }

    /// Asks to shut down, and returns whether the broker may.
    fn shut_down(&mut self, id: i32) -> bool {
        self.heartbeat(id, |request| request.want_shut_down = true).should_shut_down
    }

    /// An ISR change for partition 0 of `a` from its leader, with the current epochs, in version 2.
    fn isr_request(&self, isr: &[i32]) -> AlterPartitionRequest<'static> {
        let partition = self.partition();
        let change = alter_partition_request::PartitionData {
            leader_epoch: partition.leader_epoch.0,
            partition_epoch: partition.partition_epoch.0,
            new_isr: isr.to_vec().into(),
            ..Default::default()
        };
        let topics = vec![alter_partition_request::TopicData { topic_id: self.topic_id(), partitions: vec![change] }];
        let broker_id = BrokerId::to_wire(partition.leader);
        AlterPartitionRequest { broker_id, broker_epoch: self.broker(broker_id).epoch.0, topics }
    }

    fn alter_isr(&mut self, isr: &[i32]) -> alter_partition_response::PartitionData<'static> {
        let mut response: AlterPartitionResponse<'_> = self.call_at(&self.isr_request(isr), 2);
        response.topics.remove(0).partitions.remove(0)
    }
}

/// Sets one config of a resource.
fn set_config<'a>(
    kind: ConfigResourceType,
    name: &'a str,
    key: &'a str,
    value: &'a str,
) -> IncrementalAlterConfigsRequest<'a> {
    use incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
    let configs = vec![AlterableConfig { name: key.into(), config_operation: 0, value: Some(value.into()) }];
    let resources = vec![AlterConfigsResource { resource_type: kind.0, resource_name: name.into(), configs }];
    IncrementalAlterConfigsRequest { resources, validate_only: false, ..Default::default() }
}

fn upgrade(feature: &str, max_version_level: i16) -> UpdateFeaturesRequest<'_> {
    let update = update_features_request::FeatureUpdateKey {
        feature: feature.into(),
        max_version_level,
        upgrade_type: 1,
        ..Default::default()
    };
    UpdateFeaturesRequest { feature_updates: vec![update], ..Default::default() }
}

//! One controller engine, with simulated brokers and a log that commits at once.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_config::{BrokerConfig, Settings};
use milena_controller::{Committed, Effect, Engine, Event, Request, RequestId};
use milena_io::SimRng;
use milena_metadata::{ConfigResourceType, Image, VersionedRecord, bootstrap_features, features};
use milena_protocol::messages::broker_registration_request::Feature;
use milena_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use milena_protocol::messages::create_topics_request::CreatableTopic;
use milena_protocol::messages::delete_topics_request::DeleteTopicState;
use milena_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use milena_protocol::messages::{
    BrokerHeartbeatRequest, BrokerRegistrationRequest, CreatePartitionsRequest, CreateTopicsRequest,
    DeleteTopicsRequest, FeatureLevelRecord, IncrementalAlterConfigsRequest,
};
use milena_protocol::{Message, MetadataRecord, Uuid, Writer};
use milena_types::BrokerId;
use rustix::time::{ClockId, clock_gettime};

const CLUSTER_ID: &str = "scale";
/// The lowest broker id. The controller is node 1.
pub(crate) const FIRST_BROKER: i32 = 2;
/// The default of `broker.session.timeout.ms`.
const SESSION_TIMEOUT: Duration = Duration::from_secs(9);
const RACKS: i32 = 4;
/// The controller's limit on the partitions that one request creates is 10,000 records.
const PARTITIONS_PER_REQUEST: i32 = 5000;

pub(crate) struct Cluster {
    engine: Engine,
    now: Duration,
    /// The CPU time at the last commit of an election.
    elected_at: Duration,
    pub(crate) committed: Committed,
    /// The CPU time of the replays so far. A node has another thread for them.
    pub(crate) replay_cpu: Duration,
}

impl Cluster {
    /// Unfenced brokers in four racks, and topics of `width` partitions with three replicas each.
    pub(crate) fn new(brokers: i32, topics: i32, width: i32) -> Self {
        let config = BrokerConfig::load(&Settings::new()).expect("the defaults are valid");
        let levels = bootstrap_features(None, &BTreeMap::new()).expect("the defaults are valid");
        let record =
            |(name, feature_level): (String, _)| FeatureLevelRecord { name: name.into(), feature_level }.into();
        let records: Vec<MetadataRecord<'_>> = levels.into_iter().map(record).collect();
        let (image, _) = Image::default().apply(&records).expect("the levels are supported");
        let engine = Engine::new(config, CLUSTER_ID.into(), Uuid::ONE, Box::new(SimRng::new(1)));
        let committed = Committed { image, ..Default::default() };
        let mut cluster =
            Self { engine, now: Duration::ZERO, elected_at: Duration::ZERO, committed, replay_cpu: Duration::ZERO };
        cluster.step(Event::Committed(cluster.committed.clone().into()));
        cluster.step(Event::LeadershipGained);
        for id in FIRST_BROKER..FIRST_BROKER + brokers {
            cluster.register(id, 1);
            cluster.heartbeat(id, |_| {});
        }
        (0..topics).for_each(|topic| cluster.create_topic(&format!("topic-{topic}"), width));
        cluster
    }

    pub(crate) fn create_topic(&mut self, name: &str, width: i32) {
        let mut count = width.min(PARTITIONS_PER_REQUEST);
        let topic =
            CreatableTopic { name: name.into(), num_partitions: count, replication_factor: 3, ..Default::default() };
        self.send(&CreateTopicsRequest { topics: vec![topic], ..Default::default() });
        while count < width {
            count = width.min(count + PARTITIONS_PER_REQUEST);
            let topics = vec![CreatePartitionsTopic { name: name.into(), count, assignments: None }];
            self.send(&CreatePartitionsRequest { topics, timeout_ms: 1, validate_only: false, ..Default::default() });
        }
    }

    pub(crate) fn delete_topic(&mut self, name: &str) {
        let topics = vec![DeleteTopicState { name: Some(name.into()), topic_id: Uuid::ZERO }];
        self.send(&DeleteTopicsRequest { topics, timeout_ms: 1, ..Default::default() });
    }

    /// Sets cluster-wide broker configs.
    pub(crate) fn set_defaults(&mut self, configs: &[(String, String)]) {
        let configs = configs.iter().map(|(name, value)| AlterableConfig {
            name: name.into(),
            value: Some(value.into()),
            ..Default::default()
        });
        let resource_type = ConfigResourceType::BROKER.0;
        let resource = AlterConfigsResource { resource_type, resource_name: "".into(), configs: configs.collect() };
        self.send(&IncrementalAlterConfigsRequest {
            resources: vec![resource],
            validate_only: false,
            ..Default::default()
        });
    }

    /// Registers a process of a broker, as after an unclean shutdown.
    pub(crate) fn register(&mut self, broker_id: i32, incarnation: u8) {
        let features = features().iter().map(|feature| Feature {
            name: feature.name.into(),
            min_supported_version: feature.min,
            max_supported_version: feature.max,
        });
        self.send(&BrokerRegistrationRequest {
            broker_id,
            cluster_id: CLUSTER_ID.into(),
            incarnation_id: Uuid::from_bytes([incarnation; 16]),
            features: features.collect(),
            rack: Some(format!("rack-{}", broker_id % RACKS).into()),
            log_dirs: vec![Uuid::from_bytes(i128::from(broker_id).to_le_bytes())].into(),
            ..Default::default()
        });
    }

    /// Lets the sessions of one rack's brokers expire, and returns the CPU time until they lead no partition.
    pub(crate) fn lose_rack_of(&mut self, first: i32) -> Duration {
        let start = cpu_time();
        let is_lost = |id: BrokerId| (id.0 - first) % RACKS == 0;
        let ids = Vec::from_iter(self.committed.image.cluster().brokers().map(|broker| broker.id));
        self.now += SESSION_TIMEOUT / 2;
        for id in ids.iter().filter(|id| !is_lost(**id)) {
            let heartbeat = self.heartbeat_of(id.0);
            self.step(Event::Request(RequestId(0), encoded(&heartbeat)));
        }

        self.now += SESSION_TIMEOUT / 2;
        while ids.iter().any(|id| is_lost(*id) && self.committed.image.cluster().is_active(*id)) {
            self.step(Event::Tick);
        }
        self.elected_at - start
    }

    /// Sends the heartbeat of a caught-up broker.
    pub(crate) fn heartbeat(&mut self, broker_id: i32, edit: impl FnOnce(&mut BrokerHeartbeatRequest<'_>)) {
        let mut request = self.heartbeat_of(broker_id);
        edit(&mut request);
        self.send(&request);
    }

    fn heartbeat_of(&self, broker_id: i32) -> BrokerHeartbeatRequest<'static> {
        let broker = self.committed.image.cluster().broker(BrokerId(broker_id)).expect("the broker has registered");
        let (broker_epoch, current_metadata_offset) = (broker.epoch.0, self.committed.high_watermark.0);
        BrokerHeartbeatRequest { broker_id, broker_epoch, current_metadata_offset, ..Default::default() }
    }

    /// Sends a request that must change the metadata.
    fn send<'a, M: Message<'a> + milena_protocol::Request>(&mut self, message: &M) {
        let before = self.committed.high_watermark;
        self.step(Event::Request(RequestId(0), encoded(message)));
        assert!(self.committed.high_watermark > before, "{} changed nothing", M::KEY);
    }

    /// Steps the engine, and replays its records into the committed image as a node does.
    pub(crate) fn step(&mut self, event: Event) {
        let mut effects = Vec::new();
        self.engine.step(self.now, event, &mut effects);
        for effect in effects {
            if let Effect::Append(append) = effect {
                let records = append.records.iter().map(|versioned| &versioned.record);
                let start = cpu_time();
                self.committed.image = self.committed.image.apply(records).expect("the engine has applied them").0;
                self.replay_cpu += cpu_time() - start;
                self.committed.high_watermark += append.records.len() as i64;
                self.step(Event::Committed(self.committed.clone().into()));

                let is_election = |it: &VersionedRecord<'_>| matches!(&it.record, MetadataRecord::PartitionChange(it) if it.leader >= 0);
                if append.records.iter().any(is_election) {
                    self.elected_at = cpu_time();
                }
            }
        }
    }
}

fn encoded<'a, M: Message<'a> + milena_protocol::Request>(message: &M) -> Request {
    let mut body = Writer::new();
    message.encode(&mut body, M::MAX_VERSION).expect("the newest version has all fields");
    Request {
        key: M::KEY,
        version: M::MAX_VERSION,
        body: body.into_bytes().into(),
        sender: milena_controller::Sender::NODE,
    }
}

pub(crate) fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).expect("CPU time is not negative")
}

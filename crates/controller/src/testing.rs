//! Test helpers that build images and configs.

use std::borrow::Cow;
use std::path::Path;

use milena_config::{BrokerConfig, Settings};
use milena_metadata::{Broker, Image, VersionRange};
use milena_protocol::messages::create_topics_request::CreatableTopic;
use milena_protocol::messages::register_broker_record::BrokerFeature;
use milena_protocol::messages::{CreateTopicsRequest, FeatureLevelRecord, RegisterBrokerRecord};
use milena_protocol::{MetadataRecord, Uuid};
use milena_types::{BrokerEpoch, BrokerId, Offset};

use crate::guarded::GuardedView;
use crate::policies::PartitionTotals;
use crate::reports::BrokerReports;
use crate::request::Sender;
use crate::view::View;
use crate::work::Work;

/// An unfenced broker with one directory.
pub(crate) fn broker(id: i32) -> Broker {
    Broker {
        id: BrokerId(id),
        epoch: BrokerEpoch(i64::from(id)),
        incarnation_id: Uuid::ONE,
        listeners: Vec::new(),
        features: milena_metadata::features()
            .iter()
            .map(|feature| (feature.name.to_owned(), VersionRange { min: feature.min, max: feature.max }))
            .collect(),
        rack: None,
        fenced: false,
        in_controlled_shutdown: false,
        is_migrating_zk_broker: false,
        directories: vec![Uuid::from_bytes([u8::try_from(id).unwrap(); 16])],
        cordoned_directories: None,
    }
}

/// A cluster of the newest metadata version with these brokers.
pub(crate) fn image(brokers: impl IntoIterator<Item = Broker>) -> Image {
    let level = |name: &'static str, feature_level| FeatureLevelRecord { name: name.into(), feature_level };
    let features = [level("metadata.version", 33), level("eligible.leader.replicas.version", 1)];
    let brokers = brokers.into_iter().map(|b| registration(&b));
    with(&Image::default(), &features.into_iter().map(MetadataRecord::from).chain(brokers).collect::<Vec<_>>())
}

fn registration(broker: &Broker) -> MetadataRecord<'static> {
    let feature = |(name, range): (&String, &VersionRange)| BrokerFeature {
        name: name.clone().into(),
        min_supported_version: range.min,
        max_supported_version: range.max,
    };
    RegisterBrokerRecord {
        broker_id: broker.id.0,
        incarnation_id: broker.incarnation_id,
        broker_epoch: broker.epoch.0,
        features: broker.features.iter().map(feature).collect(),
        rack: broker.rack.clone().map(Cow::Owned),
        fenced: broker.fenced,
        in_controlled_shutdown: broker.in_controlled_shutdown,
        log_dirs: Cow::Owned(broker.directories.clone()),
        cordoned_log_dirs: broker.cordoned_directories.clone().map(Cow::Owned),
        ..RegisterBrokerRecord::default()
    }
    .into()
}

/// The image after these records.
pub(crate) fn with(image: &Image, records: &[MetadataRecord<'_>]) -> Image {
    image.apply(records).unwrap().0
}

/// The config of node 1, with `lines` appended to its properties file.
pub(crate) fn config(lines: &str) -> BrokerConfig {
    let mut settings = Settings::new();
    let own = "process.roles=broker,controller\nnode.id=1\nlisteners=PLAINTEXT://:9092,CONTROLLER://:9093\n\
               controller.listener.names=CONTROLLER\ncontroller.quorum.bootstrap.servers=localhost:9093\n\
               log.dirs=/data\noffsets.topic.replication.factor=1\ntransaction.state.log.replication.factor=1\n\
               share.coordinator.state.topic.replication.factor=1\n";
    settings.file(Path::new("server.properties"), &format!("{own}{lines}")).unwrap();
    BrokerConfig::load(&settings).unwrap()
}

/// A request for one topic with the default replication factor.
pub(crate) fn create_request(name: &str, num_partitions: i32) -> CreateTopicsRequest<'_> {
    let topic = CreatableTopic { name: name.into(), num_partitions, replication_factor: -1, ..Default::default() };
    CreateTopicsRequest { topics: vec![topic], ..Default::default() }
}

/// One node with its configuration.
pub(crate) struct TestNode {
    pub(crate) image: Image,
    pub(crate) config: BrokerConfig,
    pub(crate) kraft_version: i16,
    pub(crate) voters: Vec<BrokerId>,
    pub(crate) totals: PartitionTotals,
    pub(crate) reports: BrokerReports,
    pub(crate) work: Work,
}

impl TestNode {
    /// A cluster of only node 1, with the default test config.
    pub(crate) fn new() -> Self {
        Self {
            image: image([broker(1)]),
            config: config(""),
            kraft_version: 0,
            voters: vec![BrokerId(1)],
            totals: PartitionTotals::default(),
            reports: BrokerReports::default(),
            work: Work::default(),
        }
    }

    pub(crate) fn view(&self) -> View<'_> {
        View {
            image: &self.image,
            kraft_version: self.kraft_version,
            voters: &self.voters,
            config: &self.config,
            totals: &self.totals,
            reports: &self.reports,
            next_offset: Offset(100),
            work: &self.work,
        }
    }

    /// The view of a client with all permissions.
    pub(crate) fn guarded(&self) -> GuardedView<'_> {
        GuardedView::new(self.view(), &Sender::NODE, None)
    }

    /// Applies records to the image.
    pub(crate) fn commit(&mut self, records: &[MetadataRecord<'_>]) {
        self.image = with(&self.image, records);
        self.totals = PartitionTotals::count(self.config.policies(), &self.image);
    }
}

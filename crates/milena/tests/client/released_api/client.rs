//! The released API of `milena-client`.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::iter::FusedIterator;
use std::ops::{RangeBounds, RangeInclusive};
use std::panic::UnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use milena_client::admin::{
    ApiRange, BrokerDescription, ClusterDescription, ConfigChange, ConfigEntry, ConfigResource, ConfigSource,
    ConfigSynonym, ConfigType, CreatedTopic, ElectionType, Endpoints, Feature, FeatureUpdate, Features,
    GroupDescription, GroupListing, GroupMember, ListedOffset, LogDir, MemberName, NewPartitions, NewTopic, OffsetSpec,
    Outcomes, PartitionDescription, ProducerState, QuorumDescription, QuorumReplica, Reassignment, ReplicaInfo,
    ReplicaMove, ResourceType, TopicDescription, TopicListing, TransactionDescription, TransactionFilter,
    TransactionListing, UpgradeType, VoterEndpoint,
};
use milena_client::{
    Acks, Admin, ApiVersions, Assignor, Broker, Call, Client, ClientBuilder, Commit, CommittedOffset, Connection,
    Consumer, ConsumerBuilder, ConsumerRecord, ConsumerRecordIter, ConsumerRecords, CoordinatorKind, Corruption,
    Delivery, Error, GroupMetadata, GroupProtocol, Header, IsolationLevel, Metadata, OffsetReset, Partition,
    Partitioner, Pending, Producer, ProducerBuilder, RebalanceListener, Record, RecordMetadata, Reply, RoundRobin,
    SeekTo, Target, Topic, TopicPartition, Transaction, check, partition_of_key,
};
use milena_protocol::messages::{ListGroupsRequest, ListGroupsResponse};
use milena_protocol::{ApiKey, DecodeError, EncodeError, ErrorCode, Request, Uuid};
use milena_records::{BatchError, BuildError, Compression, Headers, RecordError, TimestampType};

use super::pin::*;

constants! {
    [Assignor; 4]: Assignor::ALL;
}

same_types! {
    Header<'static> = (&'static str, Option<&'static [u8]>);
    Outcomes<String, i64> = Vec<(String, Result<i64, Error>)>;
    milena_client::Compression = Compression;
    milena_client::Headers<'static> = Headers<'static>;
    milena_client::TimestampType = TimestampType;
    milena_client::admin::Admin = Admin;
    milena_client::admin::CommittedOffset = CommittedOffset;
    milena_client::admin::TopicPartition = TopicPartition;
    milena_client::protocol::Uuid = Uuid;
}

struct_literals! {
    Broker { id: i32, host: String, port: u16, rack: Option<String> }
    CommittedOffset { offset: i64, leader_epoch: Option<i32>, metadata: String }
    GroupMetadata { group: String, generation: i32, member: String, instance: Option<String> }
    Partition { index: i32, leader: Option<i32>, leader_epoch: i32, replicas: Vec<i32>, isr: Vec<i32>,
        offline: Vec<i32> }
    TopicPartition { topic: Arc<str>, partition: i32 }
    ApiRange { key: ApiKey, min: i16, max: i16 }
    BrokerDescription { id: i32, host: String, port: i32, rack: Option<String>, fenced: bool }
    ClusterDescription { id: String, controller: Option<i32>, brokers: Vec<BrokerDescription> }
    ConfigEntry { name: String, value: Option<String>, source: ConfigSource, read_only: bool, sensitive: bool,
        kind: ConfigType, synonyms: Vec<ConfigSynonym> }
    ConfigResource { kind: ResourceType, name: String }
    ConfigSynonym { name: String, value: Option<String>, source: ConfigSource }
    CreatedTopic { id: Uuid, partitions: i32, replication_factor: i16 }
    Feature { name: String, supported_min: i16, supported_max: i16, finalized: i16 }
    FeatureUpdate { name: String, level: i16, kind: UpgradeType }
    Features { epoch: Option<i64>, features: Vec<Feature> }
    GroupDescription { id: String, kind: &'static str, protocol_type: String, state: String, assignor: String,
        epoch: Option<i32>, assignment_epoch: Option<i32>, members: Vec<GroupMember> }
    GroupListing { id: String, protocol_type: String, state: String, kind: String }
    GroupMember { id: String, instance_id: Option<String>, client_id: String, host: String, epoch: Option<i32>,
        assignment: Vec<TopicPartition>, target: Option<Vec<TopicPartition>>, upgraded: Option<bool> }
    ListedOffset { offset: Option<i64>, timestamp: Option<i64>, leader_epoch: Option<i32> }
    LogDir { path: String, error: Option<ErrorCode>, total_bytes: Option<i64>, usable_bytes: Option<i64>,
        cordoned: bool, replicas: Vec<(TopicPartition, ReplicaInfo)> }
    NewPartitions { count: i32, assignments: Option<Vec<Vec<i32>>> }
    NewTopic { name: String, partitions: Option<i32>, replication_factor: Option<i16>, assignments: Vec<Vec<i32>>,
        configs: Vec<(String, String)> }
    PartitionDescription { partition: i32, leader: Option<i32>, leader_epoch: i32, replicas: Vec<i32>,
        in_sync: Vec<i32>, offline: Vec<i32>, eligible_leaders: Option<Vec<i32>>,
        last_known_eligible: Option<Vec<i32>> }
    ProducerState { id: i64, epoch: i32, coordinator_epoch: Option<i32>, last_sequence: i32, last_timestamp: i64,
        transaction_start: Option<i64> }
    QuorumDescription { leader: i32, leader_epoch: i32, high_watermark: i64, voters: Vec<QuorumReplica>,
        observers: Vec<QuorumReplica>, endpoints: BTreeMap<i32, Vec<VoterEndpoint>> }
    QuorumReplica { id: i32, directory_id: Uuid, log_end_offset: i64, last_fetch: Option<i64>,
        last_caught_up: Option<i64> }
    Reassignment { topic: String, partition: i32, replicas: Vec<i32>, adding: Vec<i32>, removing: Vec<i32> }
    ReplicaInfo { size: i64, offset_lag: i64, is_future: bool }
    ReplicaMove { partition: TopicPartition, broker: i32, to: String }
    TopicDescription { name: String, id: Uuid, internal: bool, partitions: Vec<PartitionDescription> }
    TopicListing { name: String, id: Uuid, internal: bool, partitions: usize, replication_factor: usize }
    TransactionDescription { id: String, coordinator: i32, state: String, producer_id: i64, producer_epoch: i16,
        timeout: i32, started: Option<i64>, partitions: Vec<TopicPartition> }
    TransactionFilter { states: Vec<String>, producer_ids: Vec<i64>, longer_than: Option<i64>,
        id_pattern: Option<String> }
    TransactionListing { id: String, coordinator: i32, producer_id: i64, state: String }
    VoterEndpoint { listener: String, host: String, port: u16 }
}

public_fields! {
    ConsumerRecord<'static> { offset: i64, timestamp: i64, timestamp_type: TimestampType, leader_epoch: Option<i32>,
        key: Option<&'static [u8]>, value: Option<&'static [u8]>, headers: Headers<'static> }
    Metadata { cluster_id: Option<String>, controller: Option<i32> }
    RecordMetadata { topic: Arc<str>, partition: i32, offset: Option<i64>, timestamp: i64 }
    Topic { name: Arc<str>, id: Uuid, is_internal: bool, partitions: Vec<Partition> }
}

exhaustive_enums! {
    Acks { None, Leader, All }
    Assignor { Range, RoundRobin, Sticky, CooperativeSticky }
    CoordinatorKind { Group, Transaction, Share }
    Corruption { Batch(BatchError), Records(RecordError) }
    GroupProtocol { Classic, Consumer }
    IsolationLevel { ReadUncommitted, ReadCommitted }
    OffsetReset { Earliest, Latest, ByDuration(Duration), None }
    SeekTo { Offset(i64), Beginning, End, Committed, Time(i64) }
    ConfigChange { Set(String, String), Delete(String), Append(String, String), Subtract(String, String) }
    ConfigSource { DynamicTopic, DynamicBroker, DynamicDefaultBroker, StaticBroker, Default, DynamicBrokerLogger,
        ClientMetrics, Group, Unknown }
    ElectionType { Preferred, Unclean }
    Endpoints { Brokers, WithFenced }
    MemberName { Id(String), Instance(String) }
    OffsetSpec { Earliest, Latest, MaxTimestamp, EarliestLocal, LatestTiered, EarliestPendingUpload, Timestamp(i64) }
    ResourceType { Topic, Broker, BrokerLogger, ClientMetrics, Group }
    UpgradeType { Upgrade, SafeDowngrade, UnsafeDowngrade }
}

enum_variants! {
    Error { Config { key: String, reason: String }, Connect { address: Arc<str>, source: Arc<std::io::Error> },
        Disconnected { address: Arc<str>, source: Arc<std::io::Error> }, Timeout { what: String, after: Duration,
        last: Option<Box<Error>> }, UnsupportedVersion { api: ApiKey, wanted: RangeInclusive<i16>,
        served: Option<RangeInclusive<i16>> }, Malformed { what: &'static str, source: DecodeError },
        Request(EncodeError), Broker { code: ErrorCode, message: Option<Arc<str>> }, RecordTooLarge { size: usize,
        limit: usize, key: &'static str }, NoSuchPartition { partition: i32, of: usize }, Batch(BuildError),
        Transaction { fatal: bool, cause: Box<Error> }, Partition { partition: TopicPartition, offset: Option<i64>,
        cause: Box<Error> }, Corrupt(Corruption), NoOffset, Truncated { to: Option<i64> }, NothingAssigned, Aborted,
        Closed }
    Target<'static> { Any, Controller, Broker(i32), Leader(&'static str, i32),
        Coordinator(CoordinatorKind, &'static str) }
    ConfigType { Boolean, String, Int, Short, Long, Double, List, Class, Password, Unknown }
}

implements! {
    Acks, ConsumerRecord<'static>, GroupProtocol, IsolationLevel, OffsetReset, SeekTo, Target<'static>, ApiRange,
        ElectionType, ListedOffset, ReplicaInfo, UpgradeType: [AutoTraits + Debug + Clone + Copy + PartialEq + Eq];
    Admin, Client, Connection, ConsumerBuilder, Producer, ProducerBuilder, Reply<ListGroupsRequest<'static>>: [Send +
        Sync + Unpin + Debug + Clone];
    ApiVersions, ClientBuilder, Metadata: [AutoTraits + Debug + Clone + Default];
    Assignor, CoordinatorKind, ConfigSource, ConfigType, OffsetSpec: [AutoTraits + Debug + Clone + Copy + PartialEq +
        Eq + Hash];
    Broker, CommittedOffset, GroupMetadata, Partition, RecordMetadata, BrokerDescription, ClusterDescription,
        ConfigChange, ConfigEntry, ConfigSynonym, CreatedTopic, Feature, FeatureUpdate, Features, GroupDescription,
        GroupListing, GroupMember, MemberName, NewPartitions, PartitionDescription, ProducerState, QuorumDescription,
        QuorumReplica, Reassignment, ReplicaMove, TopicDescription, TopicListing, TransactionDescription,
        TransactionListing, VoterEndpoint: [AutoTraits + Debug + Clone + PartialEq + Eq];
    Call<'static, ListGroupsRequest<'static>>, ConsumerRecords, Transaction: [Send + Sync + Unpin + Debug];
    Commit: [Send + Sync + Unpin + Debug + Future<Output = Result<(), Error>>];
    Consumer: [Send + Unpin + Debug];
    ConsumerRecordIter<'static>: [AutoTraits + Debug + Clone + DoubleEndedIterator + ExactSizeIterator + FusedIterator +
        Iterator<Item = ConsumerRecord<'static>>];
    &'static ConsumerRecords: [IntoIterator<Item = ConsumerRecord<'static>, IntoIter = ConsumerRecordIter<'static>>];
    Corruption: [AutoTraits + Debug + Clone + Copy + PartialEq + Eq + Display + From<BatchError> + From<RecordError> +
        std::error::Error];
    Delivery: [Send + Sync + Unpin + Debug + Future<Output = Result<RecordMetadata, Error>>];
    Error: [Send + Sync + Unpin + Debug + Clone + Display + From<BuildError> + From<Corruption> + From<EncodeError> +
        From<ErrorCode> + std::error::Error];
    Pending<ListGroupsRequest<'static>>: [Send + Sync + Unpin + Debug +
        Future<Output = Result<Reply<ListGroupsRequest<'static>>, Error>>];
    Record<'static>, Endpoints: [AutoTraits + Debug + Clone + Copy + PartialEq + Eq + Default];
    RoundRobin: [Send + Sync + Unpin + UnwindSafe + Debug + Default + Partitioner];
    Topic: [AutoTraits + Debug];
    TopicPartition: [AutoTraits + Debug + Clone + PartialEq + Eq + PartialOrd + Ord + Hash + Display];
    ConfigResource: [AutoTraits + Debug + Clone + PartialEq + Eq + PartialOrd + Ord + Hash];
    LogDir: [AutoTraits + Debug + Clone + PartialEq];
    NewTopic, TransactionFilter: [AutoTraits + Debug + Clone + PartialEq + Eq + Default];
    ResourceType: [AutoTraits + Debug + Clone + Copy + PartialEq + Eq + PartialOrd + Ord + Hash];
}

const_fns! {
    ConfigSource::name(a: ConfigSource) -> &'static str;
}

fns! {
    Admin::client(a: &Admin) -> &Client;
    ApiVersions::iter(a: &ApiVersions) -> impl Iterator<Item = (ApiKey, RangeInclusive<i16>)>;
    ApiVersions::feature(a: &ApiVersions, b: &str) -> i16;
    ApiVersions::highest(a: &ApiVersions, b: ApiKey, c: &RangeInclusive<i16>) -> Result<i16, Error>;
    Assignor::name(a: Assignor) -> &'static str;
    Assignor::from_name(a: &str) -> Option<Assignor>;
    Call::versions['a, R: Request](a: Call<'a, R>, b: impl RangeBounds<i16>) -> Call<'a, R>;
    Call::within['a, R: Request](a: Call<'a, R>, b: Duration) -> Call<'a, R>;
    Call::request_timeout['a, R: Request](a: Call<'a, R>, b: Duration) -> Call<'a, R>;
    Call::once['a, R: Request](a: Call<'a, R>) -> Call<'a, R>;
    Call::reply['a, R: Request](a: Call<'a, R>) -> impl Future<Output = Result<Reply<R>, Error>>;
    Call::read['a, R: Request, T](a: Call<'a, R>, b: impl for<'r> FnMut(R::Response<'r>) -> Result<T, Error>)
        -> impl Future<Output = Result<T, Error>>;
    Client::admin(a: &Client) -> Admin;
    Client::builder() -> ClientBuilder;
    Client::call['a, R: Request](a: &'a Client, b: Target<'a>, c: &'a R) -> Call<'a, R>;
    Client::producer(a: &Client) -> ProducerBuilder;
    Client::consumer(a: &Client) -> ConsumerBuilder;
    Client::known(a: &Client) -> Arc<Metadata>;
    ClientBuilder::bootstrap_servers(a: ClientBuilder, b: &str) -> ClientBuilder;
    ClientBuilder::client_id(a: ClientBuilder, b: impl Into<String>) -> ClientBuilder;
    ClientBuilder::request_timeout(a: ClientBuilder, b: Duration) -> ClientBuilder;
    ClientBuilder::default_api_timeout(a: ClientBuilder, b: Duration) -> ClientBuilder;
    ClientBuilder::retry_backoff(a: ClientBuilder, b: Duration, c: Duration) -> ClientBuilder;
    ClientBuilder::reconnect_backoff(a: ClientBuilder, b: Duration, c: Duration) -> ClientBuilder;
    ClientBuilder::connection_setup_timeout(a: ClientBuilder, b: Duration) -> ClientBuilder;
    ClientBuilder::metadata_max_age(a: ClientBuilder, b: Duration) -> ClientBuilder;
    ClientBuilder::connections_max_idle(a: ClientBuilder, b: Duration) -> ClientBuilder;
    ClientBuilder::max_response(a: ClientBuilder, b: usize) -> ClientBuilder;
    ClientBuilder::set(a: ClientBuilder, b: &str, c: &str) -> Result<ClientBuilder, Error>;
    ClientBuilder::properties[K: AsRef<str>, V: AsRef<str>](a: ClientBuilder, b: impl IntoIterator<Item = (K, V)>)
        -> Result<ClientBuilder, Error>;
    ClientBuilder::property(a: &mut ClientBuilder, b: &str, c: &str) -> Result<bool, Error>;
    ClientBuilder::build(a: ClientBuilder) -> Result<Client, Error>;
    CommittedOffset::at(a: i64) -> CommittedOffset;
    Connection::address(a: &Connection) -> &str;
    Connection::versions(a: &Connection) -> &ApiVersions;
    Connection::is_closed(a: &Connection) -> bool;
    Connection::send[R: Request](a: &Connection, b: &R, c: i16, d: Duration)
        -> impl Future<Output = Result<Pending<R>, Error>>;
    Consumer::group_metadata(a: &Consumer) -> Result<GroupMetadata, Error>;
    Consumer::positions(a: &Consumer) -> Vec<(TopicPartition, CommittedOffset)>;
    Consumer::commit_async(a: &mut Consumer) -> Result<Commit, Error>;
    Consumer::subscribe[T: Into<String>](a: &mut Consumer, b: impl IntoIterator<Item = T>) -> Result<(), Error>;
    Consumer::subscribe_pattern(a: &mut Consumer, b: &str) -> Result<(), Error>;
    Consumer::subscription(a: &Consumer) -> Vec<String>;
    Consumer::on_rebalance(a: &mut Consumer, b: impl RebalanceListener + 'static);
    Consumer::assign(a: &mut Consumer, b: impl IntoIterator<Item = TopicPartition>);
    Consumer::assignment(a: &Consumer) -> Vec<TopicPartition>;
    Consumer::seek(a: &mut Consumer, b: &TopicPartition, c: SeekTo) -> Result<(), Error>;
    Consumer::pause['p](a: &mut Consumer, b: impl IntoIterator<Item = &'p TopicPartition>) -> Result<(), Error>;
    Consumer::resume['p](a: &mut Consumer, b: impl IntoIterator<Item = &'p TopicPartition>) -> Result<(), Error>;
    Consumer::paused(a: &Consumer) -> Vec<TopicPartition>;
    Consumer::lag(a: &Consumer, b: &TopicPartition) -> Option<i64>;
    ConsumerBuilder::group_id(a: ConsumerBuilder, b: impl Into<String>) -> ConsumerBuilder;
    ConsumerBuilder::auto_commit(a: ConsumerBuilder, b: bool) -> ConsumerBuilder;
    ConsumerBuilder::offset_reset(a: ConsumerBuilder, b: OffsetReset) -> ConsumerBuilder;
    ConsumerBuilder::isolation_level(a: ConsumerBuilder, b: IsolationLevel) -> ConsumerBuilder;
    ConsumerBuilder::rack(a: ConsumerBuilder, b: impl Into<String>) -> ConsumerBuilder;
    ConsumerBuilder::max_wait(a: ConsumerBuilder, b: Duration) -> ConsumerBuilder;
    ConsumerBuilder::set(a: ConsumerBuilder, b: &str, c: &str) -> Result<ConsumerBuilder, Error>;
    ConsumerBuilder::properties[K: AsRef<str>, V: AsRef<str>](a: ConsumerBuilder, b: impl IntoIterator<Item = (K, V)>)
        -> Result<ConsumerBuilder, Error>;
    ConsumerBuilder::build(a: ConsumerBuilder) -> Result<Consumer, Error>;
    ConsumerBuilder::property(a: &mut ConsumerBuilder, b: &str, c: &str) -> Result<bool, Error>;
    ConsumerRecords::topic_partition(a: &ConsumerRecords) -> &TopicPartition;
    ConsumerRecords::topic(a: &ConsumerRecords) -> &str;
    ConsumerRecords::partition(a: &ConsumerRecords) -> i32;
    ConsumerRecords::next_offset(a: &ConsumerRecords) -> i64;
    ConsumerRecords::len(a: &ConsumerRecords) -> usize;
    ConsumerRecords::get(a: &ConsumerRecords, b: usize) -> Option<ConsumerRecord<'_>>;
    ConsumerRecords::iter(a: &ConsumerRecords) -> ConsumerRecordIter<'_>;
    Delivery::partition(a: &Delivery) -> (&str, i32);
    Error::is_retriable(a: &Error) -> bool;
    Error::code(a: &Error) -> Option<ErrorCode>;
    GroupMetadata::of(a: impl Into<String>) -> GroupMetadata;
    Metadata::brokers(a: &Metadata) -> impl Iterator<Item = &Arc<Broker>>;
    Metadata::broker(a: &Metadata, b: i32) -> Option<&Arc<Broker>>;
    Metadata::topics(a: &Metadata) -> impl Iterator<Item = &Arc<Topic>>;
    Metadata::topic['s](a: &'s Metadata, b: &str) -> Option<&'s Arc<Topic>>;
    T::partition[T: Partitioner](a: &T, b: &Topic, c: Option<&[u8]>, d: Option<&[u8]>) -> Option<i32>;
    ProducerBuilder::acks(a: ProducerBuilder, b: Acks) -> ProducerBuilder;
    ProducerBuilder::linger(a: ProducerBuilder, b: Duration) -> ProducerBuilder;
    ProducerBuilder::batch_size(a: ProducerBuilder, b: usize) -> ProducerBuilder;
    ProducerBuilder::buffer_memory(a: ProducerBuilder, b: usize) -> ProducerBuilder;
    ProducerBuilder::compression(a: ProducerBuilder, b: Compression) -> ProducerBuilder;
    ProducerBuilder::delivery_timeout(a: ProducerBuilder, b: Duration) -> ProducerBuilder;
    ProducerBuilder::max_block(a: ProducerBuilder, b: Duration) -> ProducerBuilder;
    ProducerBuilder::partitioner(a: ProducerBuilder, b: impl Partitioner + 'static) -> ProducerBuilder;
    ProducerBuilder::transactional_id(a: ProducerBuilder, b: impl Into<String>) -> ProducerBuilder;
    ProducerBuilder::set(a: ProducerBuilder, b: &str, c: &str) -> Result<ProducerBuilder, Error>;
    ProducerBuilder::properties[K: AsRef<str>, V: AsRef<str>](a: ProducerBuilder, b: impl IntoIterator<Item = (K, V)>)
        -> Result<ProducerBuilder, Error>;
    ProducerBuilder::build(a: ProducerBuilder) -> Result<Producer, Error>;
    ProducerBuilder::property(a: &mut ProducerBuilder, b: &str, c: &str) -> Result<bool, Error>;
    T::assigned[T: RebalanceListener](a: &mut T, b: &[TopicPartition]) -> Vec<(TopicPartition, SeekTo)>;
    T::revoked[T: RebalanceListener](a: &mut T, b: &[TopicPartition]) -> Vec<(TopicPartition, CommittedOffset)>;
    T::lost[T: RebalanceListener](a: &mut T, b: &[TopicPartition]);
    Record::to['a](a: &'a str) -> Record<'a>;
    Record::partition['a](a: Record<'a>, b: i32) -> Record<'a>;
    Record::timestamp['a](a: Record<'a>, b: i64) -> Record<'a>;
    Record::key['a, B: AsRef<[u8]> + ?Sized](a: Record<'a>, b: &'a B) -> Record<'a>;
    Record::value['a, B: AsRef<[u8]> + ?Sized](a: Record<'a>, b: &'a B) -> Record<'a>;
    Record::headers['a](a: Record<'a>, b: &'a [Header<'a>]) -> Record<'a>;
    Reply::version[R: Request](a: &Reply<R>) -> i16;
    Reply::frame[R: Request](a: &Reply<R>) -> &(impl Clone + Send + Sync + AsRef<[u8]> + From<Vec<u8>>);
    Reply::decode[R: Request](a: &Reply<R>) -> Result<R::Response<'_>, Error>;
    Topic::leader(a: &Topic, b: i32) -> Option<i32>;
    Topic::partition(a: &Topic, b: i32) -> Option<&Partition>;
    TopicPartition::new(a: impl Into<Arc<str>>, b: i32) -> TopicPartition;
    check(a: i16, b: Option<&str>) -> Result<(), Error>;
    partition_of_key(a: &[u8], b: usize) -> i32;
    ConfigEntry::is_default(a: &ConfigEntry) -> bool;
    ConfigResource::topic(a: impl Into<String>) -> ConfigResource;
    NewTopic::named(a: impl Into<String>) -> NewTopic;
}

async_fns! {
    Admin::describe_cluster(a: &Admin) -> Result<ClusterDescription, Error>;
    Admin::describe_endpoints(a: &Admin, b: Endpoints) -> Result<ClusterDescription, Error>;
    Admin::api_versions(a: &Admin, b: i32) -> Result<Vec<ApiRange>, Error>;
    Admin::unregister_broker(a: &Admin, b: i32) -> Result<(), Error>;
    Admin::unregister_controller(a: &Admin, b: i32) -> Result<(), Error>;
    Admin::describe_configs(a: &Admin, b: Vec<ConfigResource>, c: bool)
        -> Result<Outcomes<ConfigResource, Vec<ConfigEntry>>, Error>;
    Admin::alter_configs(a: &Admin, b: Vec<(ConfigResource, Vec<ConfigChange>)>, c: bool)
        -> Result<Outcomes<ConfigResource, ()>, Error>;
    Admin::list_config_resources(a: &Admin, b: ResourceType) -> Result<Vec<ConfigResource>, Error>;
    Admin::describe_features(a: &Admin) -> Result<Features, Error>;
    Admin::describe_features_of(a: &Admin, b: Option<i32>) -> Result<Features, Error>;
    Admin::update_features(a: &Admin, b: &[FeatureUpdate], c: bool) -> Result<Outcomes<String, ()>, Error>;
    Admin::list_groups(a: &Admin, b: &[String], c: &[String]) -> Result<Vec<GroupListing>, Error>;
    Admin::describe_groups(a: &Admin, b: &[String]) -> Result<Outcomes<String, GroupDescription>, Error>;
    Admin::remove_member(a: &Admin, b: &str, c: &MemberName) -> Result<(), Error>;
    Admin::delete_groups(a: &Admin, b: &[String]) -> Result<Outcomes<String, ()>, Error>;
    Admin::describe_log_dirs(a: &Admin, b: &[i32]) -> Result<Outcomes<i32, Vec<LogDir>>, Error>;
    Admin::alter_replica_log_dirs(a: &Admin, b: Vec<ReplicaMove>) -> Result<Outcomes<TopicPartition, ()>, Error>;
    Admin::committed_offsets(a: &Admin, b: &str) -> Result<Vec<(TopicPartition, CommittedOffset)>, Error>;
    Admin::alter_offsets(a: &Admin, b: &str, c: &[(TopicPartition, CommittedOffset)])
        -> Result<Outcomes<TopicPartition, ()>, Error>;
    Admin::delete_offsets(a: &Admin, b: &str, c: &[TopicPartition]) -> Result<Outcomes<TopicPartition, ()>, Error>;
    Admin::describe_quorum(a: &Admin) -> Result<QuorumDescription, Error>;
    Admin::add_raft_voter(a: &Admin, b: i32, c: Uuid, d: &[VoterEndpoint]) -> Result<(), Error>;
    Admin::remove_raft_voter(a: &Admin, b: i32, c: Uuid) -> Result<(), Error>;
    Admin::elect_leaders(a: &Admin, b: ElectionType, c: Option<&[TopicPartition]>)
        -> Result<Outcomes<TopicPartition, ()>, Error>;
    Admin::alter_reassignments(a: &Admin, b: &BTreeMap<TopicPartition, Option<Vec<i32>>>, c: bool)
        -> Result<Outcomes<TopicPartition, ()>, Error>;
    Admin::list_reassignments(a: &Admin) -> Result<Vec<Reassignment>, Error>;
    Admin::list_offsets(a: &Admin, b: Vec<(TopicPartition, OffsetSpec)>) -> Outcomes<TopicPartition, ListedOffset>;
    Admin::delete_records(a: &Admin, b: Vec<(TopicPartition, i64)>) -> Outcomes<TopicPartition, i64>;
    Admin::list_topics(a: &Admin) -> Result<Vec<TopicListing>, Error>;
    Admin::describe_topics(a: &Admin, b: &[String]) -> Result<Outcomes<String, TopicDescription>, Error>;
    Admin::create_topics(a: &Admin, b: Vec<NewTopic>, c: bool) -> Result<Outcomes<String, CreatedTopic>, Error>;
    Admin::delete_topics(a: &Admin, b: &[String]) -> Result<Outcomes<String, ()>, Error>;
    Admin::create_partitions(a: &Admin, b: Vec<(String, NewPartitions)>, c: bool)
        -> Result<Outcomes<String, ()>, Error>;
    Admin::list_transactions(a: &Admin, b: &TransactionFilter) -> Result<Vec<TransactionListing>, Error>;
    Admin::describe_transactions(a: &Admin, b: &[String]) -> Result<Outcomes<String, TransactionDescription>, Error>;
    Admin::describe_producers(a: &Admin, b: &TopicPartition, c: Option<i32>) -> Result<Vec<ProducerState>, Error>;
    Admin::terminate_transaction(a: &Admin, b: &str) -> Result<(), Error>;
    Admin::abort_transaction(a: &Admin, b: &TopicPartition, c: i64, d: i16, e: i32) -> Result<(), Error>;
    Client::cluster(a: &Client) -> Result<Arc<Metadata>, Error>;
    Client::all_topics(a: &Client) -> Result<Arc<Metadata>, Error>;
    Client::topic(a: &Client, b: &str, c: bool) -> Result<Arc<Topic>, Error>;
    Client::connection(a: &Client, b: Target<'_>) -> Result<Connection, Error>;
    Client::close(a: &Client, b: Duration);
    Client::coordinator(a: &Client, b: CoordinatorKind, c: &str) -> Result<Arc<Broker>, Error>;
    Consumer::commit_sync(a: &mut Consumer) -> Result<(), Error>;
    Consumer::commit_offsets(a: &mut Consumer, b: &[(TopicPartition, CommittedOffset)]) -> Result<(), Error>;
    Consumer::committed(a: &mut Consumer, b: &[TopicPartition])
        -> Result<Vec<(TopicPartition, Option<CommittedOffset>)>, Error>;
    Consumer::beginning_offsets(a: &mut Consumer, b: &[TopicPartition]) -> Outcomes<TopicPartition, i64>;
    Consumer::end_offsets(a: &mut Consumer, b: &[TopicPartition]) -> Outcomes<TopicPartition, i64>;
    Consumer::offsets_for_times(a: &mut Consumer, b: &[(TopicPartition, i64)])
        -> Outcomes<TopicPartition, ListedOffset>;
    Consumer::unsubscribe(a: &mut Consumer) -> Result<(), Error>;
    Consumer::recv(a: &mut Consumer) -> Result<ConsumerRecords, Error>;
    Consumer::poll(a: &mut Consumer, b: Duration) -> Result<Option<ConsumerRecords>, Error>;
    Consumer::position(a: &mut Consumer, b: &TopicPartition) -> Result<i64, Error>;
    Consumer::close(a: Consumer, b: Duration) -> Result<(), Error>;
    Producer::send(a: &Producer, b: &Record<'_>) -> Result<Delivery, Error>;
    Producer::begin(a: &Producer) -> Result<Transaction, Error>;
    Producer::partitions(a: &Producer, b: &str) -> Result<usize, Error>;
    Producer::flush(a: &Producer);
    Producer::close(a: &Producer, b: Duration);
    Transaction::send(a: &Transaction, b: &Record<'_>) -> Result<Delivery, Error>;
    Transaction::send_offsets(a: &Transaction, b: &[(TopicPartition, CommittedOffset)], c: &GroupMetadata)
        -> Result<(), Error>;
    Transaction::commit(a: Transaction) -> Result<(), Error>;
    Transaction::abort(a: Transaction) -> Result<(), Error>;
}

// The generic futures are `Send` if their arguments are.
async_fns! {
    Call::reply['a, R: Request + Sync](a: Call<'a, R>) -> Result<Reply<R>, Error>;
    Call::read['a](a: Call<'a, ListGroupsRequest<'a>>, b: fn(ListGroupsResponse<'_>) -> Result<(), Error>)
        -> Result<(), Error>;
    Connection::send[R: Request + Sync](a: &Connection, b: &R, c: i16, d: Duration) -> Result<Pending<R>, Error>;
}

/// Implements the traits with only their required items.
#[derive(Debug)]
struct Custom;

impl Partitioner for Custom {
    fn partition(&self, _: &Topic, _: Option<&[u8]>, _: Option<&[u8]>) -> Option<i32> {
        None
    }
}

impl RebalanceListener for Custom {}

implements! {
    Box<dyn Partitioner>: [Debug + Send + Sync];
    Box<dyn RebalanceListener>: [Send];
}

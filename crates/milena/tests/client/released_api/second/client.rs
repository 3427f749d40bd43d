//! The additions to `milena-client`.

use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::num::NonZeroU32;
use std::ops::{Deref, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use milena_client::admin::{
    Acl, AclFilter, AclOperation, AclPatternType, AclPermission, AclResourceType, DelegationToken, GroupDescription,
    Outcomes, QuotaEntity, Quotas, ScramCredentialInfo, ScramMechanism, ShareOffset, StreamsGroupDescription,
    StreamsMember, Subtopology, TaskAssignment, TaskId,
};
use milena_client::{
    AcknowledgeType, AcknowledgementMode, AcquireMode, Admin, Client, ClientBuilder, ConsumerRecord,
    ConsumerRecordIter, ConsumerRecords, Environment, Error, ProducerBuilder, ShareConsumer, ShareConsumerBuilder,
    ShareRecords, TopicPartition,
};
use tokio::io::{AsyncRead, AsyncWrite};

use crate::released_api::pin::*;

constants! {
    [ScramMechanism; 2]: ScramMechanism::ALL;
    RangeInclusive<i32>: ScramMechanism::ITERATIONS;
}

associated_constants! {
    AclOperation { ANY, ALL, READ, WRITE, CREATE, DELETE, ALTER, DESCRIBE, CLUSTER_ACTION, DESCRIBE_CONFIGS,
        ALTER_CONFIGS, IDEMPOTENT_WRITE, CREATE_TOKENS, DESCRIBE_TOKENS, TWO_PHASE_COMMIT }
    AclPatternType { ANY, MATCH, LITERAL, PREFIXED }
    AclPermission { ANY, DENY, ALLOW }
    AclResourceType { ANY, TOPIC, GROUP, CLUSTER, TRANSACTIONAL_ID, DELEGATION_TOKEN, USER }
}

same_types! {
    QuotaEntity = BTreeMap<String, Option<String>>;
    Quotas = BTreeMap<String, f64>;
}

struct_literals! {
    Acl { resource_type: AclResourceType, resource_name: String, pattern_type: AclPatternType, principal: String,
        host: String, operation: AclOperation, permission: AclPermission }
    AclFilter { resource_type: AclResourceType, resource_name: Option<String>, pattern_type: AclPatternType,
        principal: Option<String>, host: Option<String>, operation: AclOperation, permission: AclPermission }
    TaskId { subtopology: String, partition: i32 }
}

public_fields! {
    ConsumerRecord<'static> { has_timestamp_type: bool }
    DelegationToken { id: String, hmac: Vec<u8>, owner: String, requester: String, renewers: Vec<String>,
        issued_ms: i64, expires_ms: i64, max_ms: i64 }
    ScramCredentialInfo { user: String, mechanism: ScramMechanism, iterations: i32 }
    ShareOffset { start_offset: Option<i64>, leader_epoch: Option<i32>, lag: Option<i64> }
    StreamsGroupDescription { id: String, state: String, epoch: i32, assignment_epoch: i32, assignor: Option<String>,
        topology_epoch: Option<i32>, subtopologies: Vec<Subtopology>, members: Vec<StreamsMember> }
    StreamsMember { id: String, instance_id: Option<String>, client_id: String, host: String, process_id: String,
        epoch: i32, topology_epoch: i32, is_classic: bool, assignment: TaskAssignment, target: TaskAssignment }
    Subtopology { id: String, source_topics: Vec<String>, repartition_source_topics: Vec<String>,
        repartition_sink_topics: Vec<String>, changelog_topics: Vec<String> }
    TaskAssignment { active: Vec<TaskId>, standby: Vec<TaskId>, warmup: Vec<TaskId> }
}

exhaustive_enums! {
    AcknowledgementMode { Implicit, Explicit }
    AcquireMode { BatchOptimized, RecordLimit }
    ScramMechanism { Sha256, Sha512 }
}

enum_variants! {
    AcknowledgeType { Accept, Release, Reject, Renew }
    Error { Authentication { address: Arc<str>, reason: Arc<str> } }
}

implements! {
    AclOperation, AclPatternType, AclPermission, AclResourceType: [AutoTraits + Debug + Display + Default + Copy + Ord +
        Hash];
    AcknowledgeType, AcknowledgementMode, AcquireMode, ScramMechanism, ShareOffset: [AutoTraits + Debug + Copy + Eq];
    Acl, AclFilter, DelegationToken, ScramCredentialInfo, StreamsGroupDescription, StreamsMember, Subtopology,
        TaskAssignment, TaskId: [AutoTraits + Debug + Clone + Eq];
    Acl: [Ord + Hash];
    AclFilter: [Default + From<Acl>];
    TaskId: [Ord + Hash + Display];
    Environment, ShareConsumer, ShareConsumerBuilder, ShareRecords: [Send + Sync + Unpin + Debug];
    Environment: [Default];
    ShareConsumerBuilder: [Clone];
    ShareRecords: [Deref<Target = ConsumerRecords>];
    &'static ShareRecords: [IntoIterator<Item = ConsumerRecord<'static>, IntoIter = ConsumerRecordIter<'static>>];
}

const_fns! {
    AclOperation(a: i8) -> AclOperation;
    AclPatternType(a: i8) -> AclPatternType;
    AclPermission(a: i8) -> AclPermission;
    AclResourceType(a: i8) -> AclResourceType;
}

fns! {
    AclOperation::from_name(a: &str) -> Option<AclOperation>;
    AclPatternType::from_name(a: &str) -> Option<AclPatternType>;
    AclPermission::from_name(a: &str) -> Option<AclPermission>;
    AclResourceType::from_name(a: &str) -> Option<AclResourceType>;
    Client::share_consumer(a: &Client) -> ShareConsumerBuilder;
    ClientBuilder::build_with(a: ClientBuilder, b: Environment) -> Result<Client, Error>;
    DelegationToken::password(a: &DelegationToken) -> String;
    Environment::connector[F: Future<Output = std::io::Result<S>> + Send + 'static,
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static]
        (a: Environment, b: impl Fn(String, u16) -> F + Send + Sync + 'static) -> Environment;
    Environment::wall_clock(a: Environment, b: impl Fn() -> i64 + Send + Sync + 'static) -> Environment;
    Environment::seed(a: Environment, b: u64) -> Environment;
    ProducerBuilder::auto_create_topics(a: ProducerBuilder, b: bool) -> ProducerBuilder;
    ScramMechanism::from_name(a: &str) -> Option<ScramMechanism>;
    ScramMechanism::from_id(a: i8) -> Option<ScramMechanism>;
    ScramMechanism::name(a: ScramMechanism) -> &'static str;
    ScramMechanism::id(a: ScramMechanism) -> i8;
    ScramMechanism::random_text() -> String;
    ScramMechanism::salted_password(a: ScramMechanism, b: &str, c: &[u8], d: NonZeroU32) -> Vec<u8>;
    ScramMechanism::server_keys(a: ScramMechanism, b: &[u8]) -> (Vec<u8>, Vec<u8>);
    ShareConsumer::subscribe(a: &mut ShareConsumer, b: impl IntoIterator<Item = impl Into<String>>)
        -> Result<(), Error>;
    ShareConsumer::member_id(a: &ShareConsumer) -> &str;
    ShareConsumer::assignment(a: &ShareConsumer) -> Vec<TopicPartition>;
    ShareConsumer::lock_timeout(a: &ShareConsumer) -> Option<Duration>;
    ShareConsumer::acknowledge(a: &mut ShareConsumer, b: &ShareRecords, c: i64, d: AcknowledgeType)
        -> Result<(), Error>;
    ShareConsumer::acknowledge_all(a: &mut ShareConsumer, b: &ShareRecords, c: AcknowledgeType) -> Result<(), Error>;
    ShareConsumerBuilder::group_id(a: ShareConsumerBuilder, b: impl Into<String>) -> ShareConsumerBuilder;
    ShareConsumerBuilder::acknowledgement_mode(a: ShareConsumerBuilder, b: AcknowledgementMode) -> ShareConsumerBuilder;
    ShareConsumerBuilder::acquire_mode(a: ShareConsumerBuilder, b: AcquireMode) -> ShareConsumerBuilder;
    ShareConsumerBuilder::max_records(a: ShareConsumerBuilder, b: usize) -> ShareConsumerBuilder;
    ShareConsumerBuilder::max_wait(a: ShareConsumerBuilder, b: Duration) -> ShareConsumerBuilder;
    ShareConsumerBuilder::set(a: ShareConsumerBuilder, b: &str, c: &str) -> Result<ShareConsumerBuilder, Error>;
    ShareConsumerBuilder::properties[K: AsRef<str>, V: AsRef<str>]
        (a: ShareConsumerBuilder, b: impl IntoIterator<Item = (K, V)>) -> Result<ShareConsumerBuilder, Error>;
    ShareConsumerBuilder::property(a: &mut ShareConsumerBuilder, b: &str, c: &str) -> Result<bool, Error>;
    ShareConsumerBuilder::build(a: ShareConsumerBuilder) -> Result<ShareConsumer, Error>;
    ShareRecords::delivery_count(a: &ShareRecords, b: i64) -> Option<i16>;
    StreamsGroupDescription::partitions_of(a: &StreamsGroupDescription, b: &[TaskId]) -> Vec<TopicPartition>;
}

async_fns! {
    Admin::describe_acls(a: &Admin, b: &AclFilter) -> Result<Vec<Acl>, Error>;
    Admin::create_acls(a: &Admin, b: Vec<Acl>) -> Result<Outcomes<Acl, ()>, Error>;
    Admin::delete_acls(a: &Admin, b: Vec<AclFilter>) -> Result<Outcomes<AclFilter, Vec<Acl>>, Error>;
    Admin::describe_client_quotas(a: &Admin, b: &QuotaEntity) -> Result<BTreeMap<QuotaEntity, Quotas>, Error>;
    Admin::alter_client_quotas(a: &Admin, b: &QuotaEntity, c: &[(&str, Option<f64>)], d: bool) -> Result<(), Error>;
    Admin::describe_any_group(a: &Admin, b: &str) -> Result<GroupDescription, Error>;
    Admin::describe_share_group(a: &Admin, b: &str) -> Result<GroupDescription, Error>;
    Admin::describe_streams_group(a: &Admin, b: &str) -> Result<StreamsGroupDescription, Error>;
    Admin::share_offsets(a: &Admin, b: &str) -> Result<Vec<(TopicPartition, ShareOffset)>, Error>;
    Admin::alter_share_offsets(a: &Admin, b: &str, c: &[(TopicPartition, i64)])
        -> Result<Outcomes<TopicPartition, ()>, Error>;
    Admin::delete_share_offsets(a: &Admin, b: &str, c: &[String]) -> Result<Outcomes<String, ()>, Error>;
    Admin::create_delegation_token(a: &Admin, b: Option<&str>, c: &[&str], d: Option<Duration>)
        -> Result<DelegationToken, Error>;
    Admin::renew_delegation_token(a: &Admin, b: &[u8], c: Option<Duration>) -> Result<i64, Error>;
    Admin::expire_delegation_token(a: &Admin, b: &[u8], c: Option<Duration>) -> Result<i64, Error>;
    Admin::describe_delegation_tokens(a: &Admin, b: Option<&[&str]>) -> Result<Vec<DelegationToken>, Error>;
    Admin::list_scram_credentials(a: &Admin) -> Result<Vec<ScramCredentialInfo>, Error>;
    Admin::set_scram_credential(a: &Admin, b: &str, c: ScramMechanism, d: &str, e: i32) -> Result<(), Error>;
    Admin::delete_scram_credential(a: &Admin, b: &str, c: ScramMechanism) -> Result<(), Error>;
    ShareConsumer::recv(a: &mut ShareConsumer) -> Result<ShareRecords, Error>;
    ShareConsumer::poll(a: &mut ShareConsumer, b: Duration) -> Result<Option<ShareRecords>, Error>;
    ShareConsumer::commit(a: &mut ShareConsumer) -> Outcomes<TopicPartition, ()>;
    ShareConsumer::close(a: ShareConsumer, b: Duration) -> Result<(), Error>;
}

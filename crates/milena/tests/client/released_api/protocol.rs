//! The released API of the hand-written part of `milena-protocol`.

use std::borrow::Cow;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::ops::{Deref, DerefMut, Range};
use std::panic::UnwindSafe;
use std::str::FromStr;
use std::sync::Arc;

use milena_protocol::coordinator_record::{Coordinator, CoordinatorRecord};
use milena_protocol::json::ToJson;
use milena_protocol::messages::api_versions_response::{ApiVersion, FinalizedFeatureKey, SupportedFeatureKey};
use milena_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use milena_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic, ReplicaState};
use milena_protocol::messages::list_groups_response::ListedGroup;
use milena_protocol::messages::metadata_request::MetadataRequestTopic;
use milena_protocol::messages::metadata_response::{
    MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use milena_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use milena_protocol::messages::{
    AbortTransactionRecord, AccessControlEntryRecord, ApiVersionsResponse, BeginTransactionRecord,
    BrokerRegistrationChangeRecord, ClearElrRecord, ClientQuotaRecord, ConfigRecord, CreateTopicsRequest,
    DelegationTokenRecord, EndTransactionRecord, FeatureLevelRecord, FenceBrokerRecord, FetchRequest,
    ListGroupsRequest, ListGroupsResponse, MetadataRequest, MetadataResponse, NoOpRecord, PartitionChangeRecord,
    PartitionRecord, ProduceRequest, ProduceResponse, ProducerIdsRecord, RegisterBrokerRecord,
    RegisterControllerRecord, RemoteLogSegmentMetadataRecord, RemoteLogSegmentMetadataSnapshotRecord,
    RemoteLogSegmentMetadataUpdateRecord, RemotePartitionDeleteMetadataRecord, RemoveAccessControlEntryRecord,
    RemoveDelegationTokenRecord, RemoveTopicRecord, RemoveUserScramCredentialRecord, RequestHeader, ResponseHeader,
    TopicRecord, UnfenceBrokerRecord, UnregisterBrokerRecord, UnregisterControllerRecord, UserScramCredentialRecord,
    ZkMigrationStateRecord,
};
use milena_protocol::reuse::{Reused, Shelf};
use milena_protocol::{
    ApiInfo, ApiKey, DecodeError, EncodeError, ErrorCode, Gap, Mark, Message, MetadataRecord, ParseUuidError, Reader,
    Records, RemoteLogRecord, Request, Str, Structs, Uuid, Writer, api_info, apis, coordinator_record, framing,
    request_header_version, response_header_version,
};
use serde_json::Value;

use super::pin::*;

constants! {
    &[ErrorCode]: ErrorCode::ALL;
    Uuid: Uuid::ZERO, Uuid::ONE;
}

associated_constants! {
    ApiKey { PRODUCE, FETCH, LIST_OFFSETS, METADATA, LEADER_AND_ISR, STOP_REPLICA, UPDATE_METADATA, CONTROLLED_SHUTDOWN,
        OFFSET_COMMIT, OFFSET_FETCH, FIND_COORDINATOR, JOIN_GROUP, HEARTBEAT, LEAVE_GROUP, SYNC_GROUP, DESCRIBE_GROUPS,
        LIST_GROUPS, SASL_HANDSHAKE, API_VERSIONS, CREATE_TOPICS, DELETE_TOPICS, DELETE_RECORDS, INIT_PRODUCER_ID,
        OFFSET_FOR_LEADER_EPOCH, ADD_PARTITIONS_TO_TXN, ADD_OFFSETS_TO_TXN, END_TXN, WRITE_TXN_MARKERS,
        TXN_OFFSET_COMMIT, DESCRIBE_ACLS, CREATE_ACLS, DELETE_ACLS, DESCRIBE_CONFIGS, ALTER_CONFIGS,
        ALTER_REPLICA_LOG_DIRS, DESCRIBE_LOG_DIRS, SASL_AUTHENTICATE, CREATE_PARTITIONS, CREATE_DELEGATION_TOKEN,
        RENEW_DELEGATION_TOKEN, EXPIRE_DELEGATION_TOKEN, DESCRIBE_DELEGATION_TOKEN, DELETE_GROUPS, ELECT_LEADERS,
        INCREMENTAL_ALTER_CONFIGS, ALTER_PARTITION_REASSIGNMENTS, LIST_PARTITION_REASSIGNMENTS, OFFSET_DELETE,
        DESCRIBE_CLIENT_QUOTAS, ALTER_CLIENT_QUOTAS, DESCRIBE_USER_SCRAM_CREDENTIALS, ALTER_USER_SCRAM_CREDENTIALS,
        VOTE, BEGIN_QUORUM_EPOCH, END_QUORUM_EPOCH, DESCRIBE_QUORUM, ALTER_PARTITION, UPDATE_FEATURES, ENVELOPE,
        FETCH_SNAPSHOT, DESCRIBE_CLUSTER, DESCRIBE_PRODUCERS, BROKER_REGISTRATION, BROKER_HEARTBEAT, UNREGISTER_BROKER,
        DESCRIBE_TRANSACTIONS, LIST_TRANSACTIONS, ALLOCATE_PRODUCER_IDS, CONSUMER_GROUP_HEARTBEAT,
        CONSUMER_GROUP_DESCRIBE, CONTROLLER_REGISTRATION, GET_TELEMETRY_SUBSCRIPTIONS, PUSH_TELEMETRY,
        ASSIGN_REPLICAS_TO_DIRS, LIST_CONFIG_RESOURCES, DESCRIBE_TOPIC_PARTITIONS, SHARE_GROUP_HEARTBEAT,
        SHARE_GROUP_DESCRIBE, SHARE_FETCH, SHARE_ACKNOWLEDGE, ADD_RAFT_VOTER, REMOVE_RAFT_VOTER, UPDATE_RAFT_VOTER,
        INITIALIZE_SHARE_GROUP_STATE, READ_SHARE_GROUP_STATE, WRITE_SHARE_GROUP_STATE, DELETE_SHARE_GROUP_STATE,
        READ_SHARE_GROUP_STATE_SUMMARY, STREAMS_GROUP_HEARTBEAT, STREAMS_GROUP_DESCRIBE, DESCRIBE_SHARE_GROUP_OFFSETS,
        ALTER_SHARE_GROUP_OFFSETS, DELETE_SHARE_GROUP_OFFSETS, STREAMS_GROUP_TOPOLOGY_DESCRIPTION_UPDATE,
        UNREGISTER_CONTROLLER }
    ErrorCode { UNKNOWN_SERVER_ERROR, NONE, OFFSET_OUT_OF_RANGE, CORRUPT_MESSAGE, UNKNOWN_TOPIC_OR_PARTITION,
        INVALID_FETCH_SIZE, LEADER_NOT_AVAILABLE, NOT_LEADER_OR_FOLLOWER, REQUEST_TIMED_OUT, BROKER_NOT_AVAILABLE,
        REPLICA_NOT_AVAILABLE, MESSAGE_TOO_LARGE, STALE_CONTROLLER_EPOCH, OFFSET_METADATA_TOO_LARGE, NETWORK_EXCEPTION,
        COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE, NOT_COORDINATOR, INVALID_TOPIC_EXCEPTION,
        RECORD_LIST_TOO_LARGE, NOT_ENOUGH_REPLICAS, NOT_ENOUGH_REPLICAS_AFTER_APPEND, INVALID_REQUIRED_ACKS,
        ILLEGAL_GENERATION, INCONSISTENT_GROUP_PROTOCOL, INVALID_GROUP_ID, UNKNOWN_MEMBER_ID, INVALID_SESSION_TIMEOUT,
        REBALANCE_IN_PROGRESS, INVALID_COMMIT_OFFSET_SIZE, TOPIC_AUTHORIZATION_FAILED, GROUP_AUTHORIZATION_FAILED,
        CLUSTER_AUTHORIZATION_FAILED, INVALID_TIMESTAMP, UNSUPPORTED_SASL_MECHANISM, ILLEGAL_SASL_STATE,
        UNSUPPORTED_VERSION, TOPIC_ALREADY_EXISTS, INVALID_PARTITIONS, INVALID_REPLICATION_FACTOR,
        INVALID_REPLICA_ASSIGNMENT, INVALID_CONFIG, NOT_CONTROLLER, INVALID_REQUEST, UNSUPPORTED_FOR_MESSAGE_FORMAT,
        POLICY_VIOLATION, OUT_OF_ORDER_SEQUENCE_NUMBER, DUPLICATE_SEQUENCE_NUMBER, INVALID_PRODUCER_EPOCH,
        INVALID_TXN_STATE, INVALID_PRODUCER_ID_MAPPING, INVALID_TRANSACTION_TIMEOUT, CONCURRENT_TRANSACTIONS,
        TRANSACTION_COORDINATOR_FENCED, TRANSACTIONAL_ID_AUTHORIZATION_FAILED, SECURITY_DISABLED,
        OPERATION_NOT_ATTEMPTED, KAFKA_STORAGE_ERROR, LOG_DIR_NOT_FOUND, SASL_AUTHENTICATION_FAILED,
        UNKNOWN_PRODUCER_ID, REASSIGNMENT_IN_PROGRESS, DELEGATION_TOKEN_AUTH_DISABLED, DELEGATION_TOKEN_NOT_FOUND,
        DELEGATION_TOKEN_OWNER_MISMATCH, DELEGATION_TOKEN_REQUEST_NOT_ALLOWED, DELEGATION_TOKEN_AUTHORIZATION_FAILED,
        DELEGATION_TOKEN_EXPIRED, INVALID_PRINCIPAL_TYPE, NON_EMPTY_GROUP, GROUP_ID_NOT_FOUND,
        FETCH_SESSION_ID_NOT_FOUND, INVALID_FETCH_SESSION_EPOCH, LISTENER_NOT_FOUND, TOPIC_DELETION_DISABLED,
        FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH, UNSUPPORTED_COMPRESSION_TYPE, STALE_BROKER_EPOCH,
        OFFSET_NOT_AVAILABLE, MEMBER_ID_REQUIRED, PREFERRED_LEADER_NOT_AVAILABLE, GROUP_MAX_SIZE_REACHED,
        FENCED_INSTANCE_ID, ELIGIBLE_LEADERS_NOT_AVAILABLE, ELECTION_NOT_NEEDED, NO_REASSIGNMENT_IN_PROGRESS,
        GROUP_SUBSCRIBED_TO_TOPIC, INVALID_RECORD, UNSTABLE_OFFSET_COMMIT, THROTTLING_QUOTA_EXCEEDED, PRODUCER_FENCED,
        RESOURCE_NOT_FOUND, DUPLICATE_RESOURCE, UNACCEPTABLE_CREDENTIAL, INCONSISTENT_VOTER_SET, INVALID_UPDATE_VERSION,
        FEATURE_UPDATE_FAILED, PRINCIPAL_DESERIALIZATION_FAILURE, SNAPSHOT_NOT_FOUND, POSITION_OUT_OF_RANGE,
        UNKNOWN_TOPIC_ID, DUPLICATE_BROKER_REGISTRATION, BROKER_ID_NOT_REGISTERED, INCONSISTENT_TOPIC_ID,
        INCONSISTENT_CLUSTER_ID, TRANSACTIONAL_ID_NOT_FOUND, FETCH_SESSION_TOPIC_ID_ERROR, INELIGIBLE_REPLICA,
        NEW_LEADER_ELECTED, OFFSET_MOVED_TO_TIERED_STORAGE, FENCED_MEMBER_EPOCH, UNRELEASED_INSTANCE_ID,
        UNSUPPORTED_ASSIGNOR, STALE_MEMBER_EPOCH, MISMATCHED_ENDPOINT_TYPE, UNSUPPORTED_ENDPOINT_TYPE,
        UNKNOWN_CONTROLLER_ID, UNKNOWN_SUBSCRIPTION_ID, TELEMETRY_TOO_LARGE, INVALID_REGISTRATION,
        TRANSACTION_ABORTABLE, INVALID_RECORD_STATE, SHARE_SESSION_NOT_FOUND, INVALID_SHARE_SESSION_EPOCH,
        FENCED_STATE_EPOCH, INVALID_VOTER_KEY, DUPLICATE_VOTER, VOTER_NOT_FOUND, INVALID_REGULAR_EXPRESSION,
        REBOOTSTRAP_REQUIRED, STREAMS_INVALID_TOPOLOGY, STREAMS_INVALID_TOPOLOGY_EPOCH, STREAMS_TOPOLOGY_FENCED,
        SHARE_SESSION_LIMIT_REACHED, GROUP_DELETION_FAILED, STREAMS_TOPOLOGY_DESCRIPTION_UPDATE_FAILED,
        CONTROLLER_ID_NOT_REGISTERED }
}

same_types! {
    Str<'static> = Cow<'static, str>;
}

struct_literals! {
    ApiInfo { key: ApiKey, name: &'static str, min: i16, max: i16, flexible_from: i16, latest_unstable: bool,
        on_broker: bool, on_controller: bool, cluster_action: bool, forwardable: bool }
    Gap { at: usize, len: usize }
    Writer { buf: Vec<u8>, gaps: Vec<Gap> }
    CoordinatorRecord { coordinator: Coordinator, record_type: i16, max_value_version: i16, key: fn(&[u8])
        -> Result<Value, DecodeError>, value: fn(&[u8], i16) -> Result<Value, DecodeError> }
    ApiVersionsResponse<'static> { error_code: i16, api_keys: Vec<ApiVersion>, throttle_time_ms: i32,
        supported_features: Vec<SupportedFeatureKey<'static>>, finalized_features_epoch: i64,
        finalized_features: Vec<FinalizedFeatureKey<'static>>, zk_migration_ready: bool }
    CreatableTopic<'static> { name: Str<'static>, num_partitions: i32, replication_factor: i16,
        assignments: Vec<CreatableReplicaAssignment<'static>>, configs: Vec<CreatableTopicConfig<'static>> }
    CreateTopicsRequest<'static> { topics: Vec<CreatableTopic<'static>>, timeout_ms: i32, validate_only: bool }
    FetchPartition { partition: i32, current_leader_epoch: i32, fetch_offset: i64, last_fetched_epoch: i32,
        log_start_offset: i64, partition_max_bytes: i32, replica_directory_id: Uuid, high_watermark: i64 }
    FetchRequest<'static> { cluster_id: Option<Str<'static>>, replica_id: i32, replica_state: ReplicaState,
        max_wait_ms: i32, min_bytes: i32, max_bytes: i32, isolation_level: i8, session_id: i32, session_epoch: i32,
        topics: Vec<FetchTopic<'static>>, forgotten_topics_data: Vec<ForgottenTopic<'static>>, rack_id: Str<'static> }
    ListGroupsRequest<'static> { states_filter: Vec<Str<'static>>, types_filter: Vec<Str<'static>> }
    ListGroupsResponse<'static> { throttle_time_ms: i32, error_code: i16, groups: Vec<ListedGroup<'static>> }
    ListedGroup<'static> { group_id: Str<'static>, protocol_type: Str<'static>, group_state: Str<'static>,
        group_type: Str<'static> }
    MetadataRequest<'static> { topics: Option<Vec<MetadataRequestTopic<'static>>>, allow_auto_topic_creation: bool,
        include_cluster_authorized_operations: bool, include_topic_authorized_operations: bool }
    MetadataResponse<'static> { throttle_time_ms: i32, brokers: Vec<MetadataResponseBroker<'static>>,
        cluster_id: Option<Str<'static>>, controller_id: i32, topics: Vec<MetadataResponseTopic<'static>>,
        cluster_authorized_operations: i32, error_code: i16 }
    MetadataResponseTopic<'static> { error_code: i16, name: Option<Str<'static>>, topic_id: Uuid, is_internal: bool,
        partitions: Structs<MetadataResponsePartition<'static>>, topic_authorized_operations: i32 }
    PartitionProduceData<'static> { index: i32, records: Option<Records<'static>> }
    ProduceRequest<'static> { transactional_id: Option<Str<'static>>, acks: i16, timeout_ms: i32,
        topic_data: Vec<TopicProduceData<'static>> }
    RequestHeader<'static> { request_api_key: i16, request_api_version: i16, correlation_id: i32,
        client_id: Option<Str<'static>> }
    ResponseHeader { correlation_id: i32 }
    TopicProduceData<'static> { name: Str<'static>, topic_id: Uuid, partition_data: Vec<PartitionProduceData<'static>> }
}

public_fields! {
    ApiKey { 0: i16 }
    ErrorCode { 0: i16 }
}

exhaustive_enums! {
    DecodeError { Truncated { needed: usize, remaining: usize }, VarintTooLong, TooManyElements { count: usize,
        remaining: usize }, TooManyTaggedFields(u32), StringTooLong(usize), UnexpectedNull(&'static str),
        TagNotInVersion { tag: u32, version: i16 }, UnsupportedVersion { message: &'static str, version: i16 },
        FrameVersion(u32), UnknownRecordType(u32), TrailingBytes(usize) }
    EncodeError { UnsupportedVersion { message: &'static str, version: i16 }, FieldNotInVersion { field: &'static str,
        version: i16 }, UnexpectedNull { field: &'static str }, TooLong { what: &'static str, len: usize } }
    MetadataRecord<'static> { RegisterBroker(RegisterBrokerRecord<'static>), UnregisterBroker(UnregisterBrokerRecord),
        Topic(TopicRecord<'static>), Partition(PartitionRecord<'static>), Config(ConfigRecord<'static>),
        PartitionChange(PartitionChangeRecord<'static>), FenceBroker(FenceBrokerRecord),
        UnfenceBroker(UnfenceBrokerRecord), RemoveTopic(RemoveTopicRecord),
        DelegationToken(DelegationTokenRecord<'static>), UserScramCredential(UserScramCredentialRecord<'static>),
        FeatureLevel(FeatureLevelRecord<'static>), ClientQuota(ClientQuotaRecord<'static>),
        ProducerIds(ProducerIdsRecord), BrokerRegistrationChange(BrokerRegistrationChangeRecord<'static>),
        AccessControlEntry(AccessControlEntryRecord<'static>), RemoveAccessControlEntry(RemoveAccessControlEntryRecord),
        NoOp(NoOpRecord), ZkMigrationState(ZkMigrationStateRecord),
        RemoveUserScramCredential(RemoveUserScramCredentialRecord<'static>),
        BeginTransaction(BeginTransactionRecord<'static>), EndTransaction(EndTransactionRecord),
        AbortTransaction(AbortTransactionRecord<'static>), RemoveDelegationToken(RemoveDelegationTokenRecord<'static>),
        RegisterController(RegisterControllerRecord<'static>), ClearElr(ClearElrRecord<'static>),
        UnregisterController(UnregisterControllerRecord) }
    Records<'static> { Bytes(&'static [u8]), Gap(usize) }
    RemoteLogRecord<'static> { RemoteLogSegmentMetadata(RemoteLogSegmentMetadataRecord<'static>),
        RemoteLogSegmentMetadataUpdate(RemoteLogSegmentMetadataUpdateRecord<'static>),
        RemotePartitionDeleteMetadata(RemotePartitionDeleteMetadataRecord<'static>),
        RemoteLogSegmentMetadataSnapshot(RemoteLogSegmentMetadataSnapshotRecord<'static>) }
    Structs<i32> { Items(Vec<i32>), Encoded(Arc<[u8]>) }
    Coordinator { Group, Transaction, Share }
}

implements! {
    ApiInfo, Gap, Coordinator: [AutoTraits + Debug + Clone + Copy + PartialEq + Eq];
    ApiKey: [AutoTraits + Debug + Clone + Copy + PartialEq + Eq + PartialOrd + Ord + Hash + Display];
    DecodeError, EncodeError: [AutoTraits + Debug + Clone + Copy + PartialEq + Eq + Display + std::error::Error];
    i16: [From<ErrorCode>];
    ErrorCode: [AutoTraits + Debug + Clone + Copy + PartialEq + Eq + PartialOrd + Ord + Hash + Display + From<i16>];
    Mark, CoordinatorRecord: [AutoTraits + Debug + Clone + Copy];
    MetadataRecord<'static>: [AutoTraits + Debug + Clone + PartialEq + From<AbortTransactionRecord<'static>> +
        From<AccessControlEntryRecord<'static>> + From<BeginTransactionRecord<'static>> +
        From<BrokerRegistrationChangeRecord<'static>> + From<ClearElrRecord<'static>> +
        From<ClientQuotaRecord<'static>> + From<ConfigRecord<'static>> + From<DelegationTokenRecord<'static>> +
        From<EndTransactionRecord> + From<FeatureLevelRecord<'static>> + From<FenceBrokerRecord> + From<NoOpRecord> +
        From<PartitionChangeRecord<'static>> + From<PartitionRecord<'static>> + From<ProducerIdsRecord> +
        From<RegisterBrokerRecord<'static>> + From<RegisterControllerRecord<'static>> +
        From<RemoveAccessControlEntryRecord> + From<RemoveDelegationTokenRecord<'static>> + From<RemoveTopicRecord> +
        From<RemoveUserScramCredentialRecord<'static>> + From<TopicRecord<'static>> + From<UnfenceBrokerRecord> +
        From<UnregisterBrokerRecord> + From<UnregisterControllerRecord> + From<UserScramCredentialRecord<'static>> +
        From<ZkMigrationStateRecord>];
    ParseUuidError: [AutoTraits + Debug + Clone + PartialEq + Eq + Display + std::error::Error];
    Reader<'static>: [AutoTraits + Debug + Clone];
    Records<'static>: [AutoTraits + Debug + Clone + Copy + PartialEq + Eq + ToJson];
    RemoteLogRecord<'static>: [AutoTraits + Debug + Clone + PartialEq + From<RemoteLogSegmentMetadataRecord<'static>> +
        From<RemoteLogSegmentMetadataSnapshotRecord<'static>> + From<RemoteLogSegmentMetadataUpdateRecord<'static>> +
        From<RemotePartitionDeleteMetadataRecord<'static>>];
    Structs<i32>: [AutoTraits + Debug + Clone + PartialEq + Eq + Default + Deref<Target = [i32]> + ToJson];
    Uuid: [AutoTraits + Debug + Clone + Copy + PartialEq + Eq + PartialOrd + Ord + Hash + Default + Display +
        FromStr<Err = ParseUuidError> + ToJson];
    Writer: [AutoTraits + Debug + Clone + PartialEq + Eq + Default];
    Reused<i32>: [AutoTraits + Debug + Deref<Target = Vec<i32>> + DerefMut];
    Shelf<i32>: [Send + Unpin + UnwindSafe + Debug];
}

const_fns! {
    ApiInfo::stable_max(a: &ApiInfo) -> i16;
    ApiKey(a: i16) -> ApiKey;
    ApiKey::name(a: ApiKey) -> &'static str;
    ErrorCode(a: i16) -> ErrorCode;
    ErrorCode::name(a: ErrorCode) -> &'static str;
    ErrorCode::exception(a: ErrorCode) -> &'static str;
    ErrorCode::text(a: ErrorCode) -> &'static str;
    ErrorCode::is_retriable(a: ErrorCode) -> bool;
    ErrorCode::is_none(a: ErrorCode) -> bool;
    Uuid::from_bytes(a: [u8; 16]) -> Uuid;
    Uuid::as_bytes(a: &Uuid) -> &[u8; 16];
    Uuid::to_bytes(a: Uuid) -> [u8; 16];
    Shelf::empty[T]() -> Shelf<T>;
}

fns! {
    T::decode['a, T: Message<'a>](a: &mut Reader<'a>, b: i16) -> Result<T, DecodeError>;
    T::encode['a, T: Message<'a>](a: &T, b: &mut Writer, c: i16) -> Result<(), EncodeError>;
    T::throttle_time_ms['a, T: Message<'a>](a: &T) -> i32;
    MetadataRecord::record_type['a](a: &MetadataRecord<'a>) -> i16;
    MetadataRecord::name['a](a: &MetadataRecord<'a>) -> &'static str;
    MetadataRecord::max_version['a](a: &MetadataRecord<'a>) -> i16;
    MetadataRecord::decode_body['a](a: i16, b: &mut Reader<'a>, c: i16) -> Result<MetadataRecord<'a>, DecodeError>;
    MetadataRecord::encode_body['a](a: &MetadataRecord<'a>, b: &mut Writer, c: i16) -> Result<(), EncodeError>;
    MetadataRecord::decode_framed['a](a: &'a [u8]) -> Result<(MetadataRecord<'a>, i16), DecodeError>;
    MetadataRecord::encode_framed['a](a: &MetadataRecord<'a>, b: &mut Writer, c: i16) -> Result<(), EncodeError>;
    MetadataRecord::to_json['a](a: &MetadataRecord<'a>, b: i16) -> Value;
    Reader::new['a](a: &'a [u8]) -> Reader<'a>;
    Reader::remaining['a](a: &Reader<'a>) -> usize;
    Reader::rest['a](a: &Reader<'a>) -> &'a [u8];
    Reader::array_bytes['a](a: &Reader<'a>) -> usize;
    Reader::finish['a](a: &Reader<'a>) -> Result<(), DecodeError>;
    Reader::take['a](a: &mut Reader<'a>, b: usize) -> Result<&'a [u8], DecodeError>;
    Reader::i8['a](a: &mut Reader<'a>) -> Result<i8, DecodeError>;
    Reader::i16['a](a: &mut Reader<'a>) -> Result<i16, DecodeError>;
    Reader::u16['a](a: &mut Reader<'a>) -> Result<u16, DecodeError>;
    Reader::i32['a](a: &mut Reader<'a>) -> Result<i32, DecodeError>;
    Reader::u32['a](a: &mut Reader<'a>) -> Result<u32, DecodeError>;
    Reader::i64['a](a: &mut Reader<'a>) -> Result<i64, DecodeError>;
    Reader::f64['a](a: &mut Reader<'a>) -> Result<f64, DecodeError>;
    Reader::bool['a](a: &mut Reader<'a>) -> Result<bool, DecodeError>;
    Reader::uuid['a](a: &mut Reader<'a>) -> Result<Uuid, DecodeError>;
    Reader::uvarint['a](a: &mut Reader<'a>) -> Result<u32, DecodeError>;
    Reader::opt_string['a](a: &mut Reader<'a>, b: bool) -> Result<Option<Cow<'a, str>>, DecodeError>;
    Reader::string['a](a: &mut Reader<'a>, b: bool) -> Result<Cow<'a, str>, DecodeError>;
    Reader::opt_bytes['a](a: &mut Reader<'a>, b: bool) -> Result<Option<Cow<'a, [u8]>>, DecodeError>;
    Reader::bytes['a](a: &mut Reader<'a>, b: bool) -> Result<Cow<'a, [u8]>, DecodeError>;
    Reader::opt_records['a](a: &mut Reader<'a>, b: bool) -> Result<Option<Records<'a>>, DecodeError>;
    Reader::records['a](a: &mut Reader<'a>, b: bool) -> Result<Option<Records<'a>>, DecodeError>;
    Records::len['a](a: &Records<'a>) -> usize;
    Records::is_empty['a](a: &Records<'a>) -> bool;
    Records::bytes['a](a: &Records<'a>) -> &'a [u8];
    Records::range_in['a](a: &Records<'a>, b: &[u8]) -> Option<Range<usize>>;
    RemoteLogRecord::record_type['a](a: &RemoteLogRecord<'a>) -> i16;
    RemoteLogRecord::name['a](a: &RemoteLogRecord<'a>) -> &'static str;
    RemoteLogRecord::max_version['a](a: &RemoteLogRecord<'a>) -> i16;
    RemoteLogRecord::decode_body['a](a: i16, b: &mut Reader<'a>, c: i16) -> Result<RemoteLogRecord<'a>, DecodeError>;
    RemoteLogRecord::encode_body['a](a: &RemoteLogRecord<'a>, b: &mut Writer, c: i16) -> Result<(), EncodeError>;
    RemoteLogRecord::decode_framed['a](a: &'a [u8]) -> Result<(RemoteLogRecord<'a>, i16), DecodeError>;
    RemoteLogRecord::encode_framed['a](a: &RemoteLogRecord<'a>, b: &mut Writer, c: i16) -> Result<(), EncodeError>;
    RemoteLogRecord::to_json['a](a: &RemoteLogRecord<'a>, b: i16) -> Value;
    T::encode_request[T: Request](a: &T, b: &mut Writer, c: i32, d: Option<&str>, e: i16) -> Result<(), EncodeError>;
    Structs::encode(a: &Structs<MetadataResponsePartition<'_>>, b: i16) -> Result<Arc<[u8]>, EncodeError>;
    Uuid::is_zero(a: &Uuid) -> bool;
    Uuid::is_reserved(a: &Uuid) -> bool;
    Uuid::random(a: impl FnMut(&mut [u8])) -> Uuid;
    Uuid::kafka_order(a: &Uuid) -> (i64, i64);
    Writer::new() -> Writer;
    Writer::over(a: Vec<u8>) -> Writer;
    Writer::into_bytes(a: Writer) -> Vec<u8>;
    Writer::i8(a: &mut Writer, b: i8);
    Writer::i16(a: &mut Writer, b: i16);
    Writer::u16(a: &mut Writer, b: u16);
    Writer::i32(a: &mut Writer, b: i32);
    Writer::u32(a: &mut Writer, b: u32);
    Writer::i64(a: &mut Writer, b: i64);
    Writer::f64(a: &mut Writer, b: f64);
    Writer::bool(a: &mut Writer, b: bool);
    Writer::uuid(a: &mut Writer, b: Uuid);
    Writer::uvarint(a: &mut Writer, b: u32);
    Writer::opt_string(a: &mut Writer, b: bool, c: Option<&str>) -> Result<(), EncodeError>;
    Writer::string(a: &mut Writer, b: bool, c: &str) -> Result<(), EncodeError>;
    Writer::opt_bytes(a: &mut Writer, b: bool, c: Option<&[u8]>) -> Result<(), EncodeError>;
    Writer::bytes(a: &mut Writer, b: bool, c: &[u8]) -> Result<(), EncodeError>;
    Writer::opt_records(a: &mut Writer, b: bool, c: Option<&Records<'_>>) -> Result<(), EncodeError>;
    Writer::records(a: &mut Writer, b: bool, c: &Records<'_>) -> Result<(), EncodeError>;
    Writer::begin_frame(a: &mut Writer) -> Mark;
    Writer::end_frame(a: &mut Writer, b: Mark) -> Result<(), EncodeError>;
    Writer::cancel_frame(a: &mut Writer, b: Mark);
    api_info(a: ApiKey) -> Option<&'static ApiInfo>;
    apis() -> impl Iterator<Item = &'static ApiInfo>;
    request_header_version(a: ApiKey, b: i16) -> Option<i16>;
    response_header_version(a: ApiKey, b: i16) -> Option<i16>;
    coordinator_record::find(a: Coordinator, b: i16) -> Option<&'static CoordinatorRecord>;
    framing::decode_coordinator_key['a, M: Message<'a>](a: &mut Reader<'a>) -> Result<M, DecodeError>;
    framing::decode_prefixed['a, M: Message<'a>](a: &mut Reader<'a>) -> Result<(M, i16), DecodeError>;
    framing::decode_record_frame(a: &mut Reader<'_>) -> Result<(i16, i16), DecodeError>;
    framing::decode_request_header(a: &[u8]) -> Result<(RequestHeader<'_>, Reader<'_>), DecodeError>;
    framing::decode_response_header(a: &[u8], b: ApiKey, c: i16) -> Result<(ResponseHeader, Reader<'_>), DecodeError>;
    framing::encode_coordinator_key['a, M: Message<'a>](a: &mut Writer, b: &M) -> Result<(), EncodeError>;
    framing::encode_prefixed['a, M: Message<'a>](a: &mut Writer, b: i16, c: &M) -> Result<(), EncodeError>;
    framing::encode_record_frame(a: &mut Writer, b: i16, c: i16);
    framing::encode_request['a, M: Message<'a>](a: &mut Writer, b: i32, c: Option<&str>, d: i16, e: &M)
        -> Result<(), EncodeError>;
    framing::encode_response['a, M: Message<'a>](a: &mut Writer, b: i32, c: i16, d: &M) -> Result<(), EncodeError>;
    T::to_json[T: ToJson](a: &T, b: i16) -> Value;
    Reused::with[T](a: Reused<T>, b: impl IntoIterator<Item = T>) -> Reused<T>;
    Shelf::take[T](a: &Shelf<T>) -> Vec<T>;
    Shelf::keep[T, U](a: &Shelf<T>, b: Vec<U>);
}

implements! {
    ProduceRequest<'static>: [AutoTraits + Debug + Clone + PartialEq + Default + Message<'static> + Request + ToJson];
    ProduceResponse<'static>: [AutoTraits + Debug + Clone + PartialEq + Default + Message<'static> + ToJson];
    Box<dyn ToJson>: [Sized];
    bool, i8, i16, u16, i32, i64, f64, Cow<'static, str>, Cow<'static, [u8]>, Vec<i32>, Option<i32>: [ToJson];
}

same_types! {
    <ListGroupsRequest<'static> as Request>::Response<'static> = ListGroupsResponse<'static>;
}

fn reused_macro() -> Reused<&'static str> {
    milena_protocol::reused!(&'static str)
}

/// Implements the traits with only their required items.
struct Custom;

impl<'a> Message<'a> for Custom {
    const NAME: &'static str = "Custom";
    const API_KEY: Option<i16> = None;
    const MIN_VERSION: i16 = 0;
    const MAX_VERSION: i16 = 0;
    const FLEXIBLE_FROM: i16 = 0;

    fn decode(_: &mut Reader<'a>, _: i16) -> Result<Self, DecodeError> {
        Ok(Self)
    }

    fn encode(&self, _: &mut Writer, _: i16) -> Result<(), EncodeError> {
        Ok(())
    }
}

impl Request for Custom {
    const KEY: ApiKey = ApiKey(1000);

    type Response<'r> = Self;

    fn encode_request(&self, _: &mut Writer, _: i32, _: Option<&str>, _: i16) -> Result<(), EncodeError> {
        Ok(())
    }
}

impl ToJson for Custom {
    fn to_json(&self, _: i16) -> Value {
        Value::Null
    }
}

//! The response to a request that fails as a whole: it is denied on the cluster, the controller is not active, or a
//! broker cannot forward it.

use std::collections::BTreeSet;

use milena_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use milena_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use milena_protocol::messages::*;
use milena_protocol::{ApiKey, DecodeError, EncodeError, ErrorCode, Message, Reader, Uuid, Writer};

/// Why a controller request gets no response. Nothing was changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The request is malformed, or the controller does not serve its API.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The response is too large, or cannot be represented in the request's version.
    #[error(transparent)]
    Encode(#[from] EncodeError),
}

/// The body of the response that fails every item of the request `body` with `code`.
///
/// # Errors
/// When the request is malformed, or its API cannot fail in these ways.
pub fn error_response(key: ApiKey, version: i16, body: &[u8], code: ErrorCode) -> Result<Vec<u8>, RequestError> {
    let (error_code, mut out) = (code.0, Writer::new());
    macro_rules! top_level {
        ($response:ident $(, $null:ident)*) => {
            $response { error_code, $($null: None,)* ..Default::default() }.encode(&mut out, version)
        };
    }
    macro_rules! per_item {
        ($build:expr) => {
            $build(Message::decode(&mut Reader::new(body), version)?, error_code).encode(&mut out, version)
        };
    }
    macro_rules! share_state {
        ($request:ident => $module:ident::{$response:ident, $topic:ident}) => {{
            let topics = $request::decode(&mut Reader::new(body), version)?.topics;
            let failed = |partition| $module::PartitionResult { partition, error_code, ..Default::default() };
            let results = topics.iter().map(|topic| $module::$topic {
                topic_id: topic.topic_id,
                partitions: topic.partitions.iter().map(|data| failed(data.partition)).collect(),
            });
            $response { results: results.collect() }.encode(&mut out, version)
        }};
    }
    match key {
        ApiKey::CREATE_TOPICS => per_item!(create_topics),
        ApiKey::DELETE_TOPICS => per_item!(delete_topics),
        ApiKey::CREATE_ACLS => per_item!(create_acls),
        ApiKey::DELETE_ACLS => per_item!(delete_acls),
        ApiKey::ALTER_CONFIGS => per_item!(alter_configs),
        ApiKey::CREATE_PARTITIONS => per_item!(create_partitions),
        ApiKey::ELECT_LEADERS => per_item!(|request, code| elect_leaders(request, code, version)),
        ApiKey::INCREMENTAL_ALTER_CONFIGS => per_item!(incremental_alter_configs),
        ApiKey::ALTER_PARTITION_REASSIGNMENTS => per_item!(alter_partition_reassignments),
        ApiKey::ALTER_CLIENT_QUOTAS => per_item!(alter_client_quotas),
        ApiKey::ALTER_USER_SCRAM_CREDENTIALS => per_item!(alter_user_scram_credentials),
        ApiKey::CREATE_DELEGATION_TOKEN => top_level!(CreateDelegationTokenResponse),
        ApiKey::RENEW_DELEGATION_TOKEN => top_level!(RenewDelegationTokenResponse),
        ApiKey::EXPIRE_DELEGATION_TOKEN => top_level!(ExpireDelegationTokenResponse),
        ApiKey::LIST_PARTITION_REASSIGNMENTS => top_level!(ListPartitionReassignmentsResponse, error_message),
        ApiKey::DESCRIBE_QUORUM => top_level!(DescribeQuorumResponse, error_message),
        ApiKey::UPDATE_FEATURES => top_level!(UpdateFeaturesResponse, error_message),
        ApiKey::UNREGISTER_BROKER => top_level!(UnregisterBrokerResponse, error_message),
        ApiKey::UNREGISTER_CONTROLLER => top_level!(UnregisterControllerResponse, error_message),
        ApiKey::ADD_RAFT_VOTER => top_level!(AddRaftVoterResponse, error_message),
        ApiKey::REMOVE_RAFT_VOTER => top_level!(RemoveRaftVoterResponse, error_message),
        ApiKey::CONTROLLER_REGISTRATION => top_level!(ControllerRegistrationResponse, error_message),
        ApiKey::BROKER_REGISTRATION => top_level!(BrokerRegistrationResponse),
        ApiKey::BROKER_HEARTBEAT => top_level!(BrokerHeartbeatResponse),
        ApiKey::ALTER_PARTITION => top_level!(AlterPartitionResponse),
        ApiKey::ASSIGN_REPLICAS_TO_DIRS => top_level!(AssignReplicasToDirsResponse),
        ApiKey::ALLOCATE_PRODUCER_IDS => top_level!(AllocateProducerIdsResponse),
        ApiKey::FETCH => top_level!(FetchResponse),
        ApiKey::FETCH_SNAPSHOT => top_level!(FetchSnapshotResponse),
        ApiKey::VOTE => top_level!(VoteResponse),
        ApiKey::BEGIN_QUORUM_EPOCH => top_level!(BeginQuorumEpochResponse),
        ApiKey::END_QUORUM_EPOCH => top_level!(EndQuorumEpochResponse),
        ApiKey::UPDATE_RAFT_VOTER => top_level!(UpdateRaftVoterResponse),
        ApiKey::ENVELOPE => top_level!(EnvelopeResponse),
        ApiKey::DESCRIBE_CLUSTER => top_level!(DescribeClusterResponse),
        ApiKey::DESCRIBE_ACLS => top_level!(DescribeAclsResponse, error_message),
        ApiKey::DESCRIBE_LOG_DIRS => top_level!(DescribeLogDirsResponse),
        ApiKey::LIST_CONFIG_RESOURCES => top_level!(ListConfigResourcesResponse),
        ApiKey::DESCRIBE_CLIENT_QUOTAS => top_level!(DescribeClientQuotasResponse, error_message, entries),
        ApiKey::DESCRIBE_USER_SCRAM_CREDENTIALS => per_item!(describe_user_scram_credentials),
        ApiKey::ALTER_REPLICA_LOG_DIRS => per_item!(alter_replica_log_dirs),
        ApiKey::WRITE_TXN_MARKERS => per_item!(write_txn_markers),
        ApiKey::INITIALIZE_SHARE_GROUP_STATE => share_state!(InitializeShareGroupStateRequest =>
            initialize_share_group_state_response::{InitializeShareGroupStateResponse, InitializeStateResult}),
        ApiKey::READ_SHARE_GROUP_STATE => share_state!(ReadShareGroupStateRequest =>
            read_share_group_state_response::{ReadShareGroupStateResponse, ReadStateResult}),
        ApiKey::WRITE_SHARE_GROUP_STATE => share_state!(WriteShareGroupStateRequest =>
            write_share_group_state_response::{WriteShareGroupStateResponse, WriteStateResult}),
        ApiKey::DELETE_SHARE_GROUP_STATE => share_state!(DeleteShareGroupStateRequest =>
            delete_share_group_state_response::{DeleteShareGroupStateResponse, DeleteStateResult}),
        ApiKey::READ_SHARE_GROUP_STATE_SUMMARY => share_state!(ReadShareGroupStateSummaryRequest =>
            read_share_group_state_summary_response::{ReadShareGroupStateSummaryResponse, ReadStateSummaryResult}),
        _ => return Err(DecodeError::UnsupportedVersion { message: key.name(), version }.into()),
    }?;
    Ok(out.into_bytes())
}

/// Defines the builder of a response with one result per item, which repeats the listed fields of the item.
macro_rules! one_result_per_item {
    ($($name:ident: $request:ident.$items:ident => $response:ident.$results:ident, $module:ident::$result:ident { $($field:ident),* };)*) => {$(
        #[allow(clippy::needless_update, reason = "some results have further fields")]
        fn $name(request: $request<'_>, error_code: i16) -> $response<'_> {
            let results = request.$items.into_iter().map(|_item| {
                $module::$result { error_code, error_message: None, $($field: _item.$field,)* ..Default::default() }
            });
            $response { $results: results.collect(), ..Default::default() }
        }
    )*};
}

one_result_per_item! {
    create_topics: CreateTopicsRequest.topics => CreateTopicsResponse.topics,
        create_topics_response::CreatableTopicResult { name };
    create_partitions: CreatePartitionsRequest.topics => CreatePartitionsResponse.results,
        create_partitions_response::CreatePartitionsTopicResult { name };
    create_acls: CreateAclsRequest.creations => CreateAclsResponse.results,
        create_acls_response::AclCreationResult {};
    delete_acls: DeleteAclsRequest.filters => DeleteAclsResponse.filter_results,
        delete_acls_response::DeleteAclsFilterResult {};
    alter_configs: AlterConfigsRequest.resources => AlterConfigsResponse.responses,
        alter_configs_response::AlterConfigsResourceResponse { resource_type, resource_name };
}

fn incremental_alter_configs(
    request: IncrementalAlterConfigsRequest<'_>,
    error_code: i16,
) -> IncrementalAlterConfigsResponse<'_> {
    use incremental_alter_configs_response::{AlterConfigsResourceResponse, MirrorResult};
    let results = request.resources.into_iter().map(|resource| AlterConfigsResourceResponse {
        error_code,
        error_message: None,
        resource_type: resource.resource_type,
        resource_name: resource.resource_name,
    });
    let mirror = request.mirror.map(|_| MirrorResult { error_code, ..Default::default() });
    IncrementalAlterConfigsResponse { responses: results.collect(), mirror, ..Default::default() }
}

fn delete_topics(request: DeleteTopicsRequest<'_>, error_code: i16) -> DeleteTopicsResponse<'_> {
    use delete_topics_response::DeletableTopicResult;
    let by_name = request.topic_names.into_iter().map(|name| (Some(name), Uuid::ZERO));
    let topics = by_name.chain(request.topics.into_iter().map(|topic| (topic.name, topic.topic_id)));
    let results =
        topics.map(|(name, topic_id)| DeletableTopicResult { name, topic_id, error_code, error_message: None });
    DeleteTopicsResponse { responses: results.collect(), ..Default::default() }
}

/// Version 0 has no top-level error code.
fn elect_leaders(request: ElectLeadersRequest<'_>, error_code: i16, version: i16) -> ElectLeadersResponse<'_> {
    let failed = |&partition_id: &i32| PartitionResult { partition_id, error_code, error_message: None };
    let results = request.topic_partitions.into_iter().flatten().map(|topic| ReplicaElectionResult {
        topic: topic.topic,
        partition_result: topic.partitions.iter().map(failed).collect(),
    });
    let error_code = if version == 0 { ErrorCode::NONE.0 } else { error_code };
    ElectLeadersResponse { error_code, replica_election_results: results.collect(), ..Default::default() }
}

fn alter_partition_reassignments(
    request: AlterPartitionReassignmentsRequest<'_>,
    error_code: i16,
) -> AlterPartitionReassignmentsResponse<'_> {
    let failed = |partition_index| ReassignablePartitionResponse { partition_index, error_code, error_message: None };
    let topics = request.topics.into_iter().map(|topic| ReassignableTopicResponse {
        name: topic.name,
        partitions: topic.partitions.iter().map(|partition| failed(partition.partition_index)).collect(),
    });
    let responses = topics.collect();
    AlterPartitionReassignmentsResponse { error_code, error_message: None, responses, ..Default::default() }
}

fn alter_client_quotas(request: AlterClientQuotasRequest<'_>, error_code: i16) -> AlterClientQuotasResponse<'_> {
    use alter_client_quotas_response::{EntityData, EntryData};
    let entries = request.entries.into_iter().map(|entry| {
        let entity =
            entry.entity.into_iter().map(|it| EntityData { entity_type: it.entity_type, entity_name: it.entity_name });
        EntryData { error_code, error_message: None, entity: entity.collect() }
    });
    AlterClientQuotasResponse { entries: entries.collect(), ..Default::default() }
}

fn alter_user_scram_credentials(
    request: AlterUserScramCredentialsRequest<'_>,
    error_code: i16,
) -> AlterUserScramCredentialsResponse<'_> {
    use alter_user_scram_credentials_response::AlterUserScramCredentialsResult;
    let deleted = request.deletions.into_iter().map(|deletion| deletion.name);
    let users = deleted.chain(request.upsertions.into_iter().map(|upsertion| upsertion.name)).collect::<BTreeSet<_>>();
    let results =
        users.into_iter().map(|user| AlterUserScramCredentialsResult { user, error_code, error_message: None });
    AlterUserScramCredentialsResponse { results: results.collect(), ..Default::default() }
}

/// As in Kafka, the results have no user names.
fn describe_user_scram_credentials(
    request: DescribeUserScramCredentialsRequest<'_>,
    error_code: i16,
) -> DescribeUserScramCredentialsResponse<'_> {
    use describe_user_scram_credentials_response::DescribeUserScramCredentialsResult;
    let result = DescribeUserScramCredentialsResult { error_code, error_message: None, ..Default::default() };
    let results = vec![result; request.users.map_or(0, |users| users.len())];
    DescribeUserScramCredentialsResponse { error_code, error_message: None, results, ..Default::default() }
}

fn alter_replica_log_dirs(request: AlterReplicaLogDirsRequest<'_>, error_code: i16) -> AlterReplicaLogDirsResponse<'_> {
    use alter_replica_log_dirs_response::{AlterReplicaLogDirPartitionResult, AlterReplicaLogDirTopicResult};
    let failed = |&partition_index: &i32| AlterReplicaLogDirPartitionResult { partition_index, error_code };
    let results = request.dirs.into_iter().flat_map(|dir| dir.topics).map(|topic| AlterReplicaLogDirTopicResult {
        topic_name: topic.name,
        partitions: topic.partitions.iter().map(failed).collect(),
    });
    AlterReplicaLogDirsResponse { results: results.collect(), ..Default::default() }
}

fn write_txn_markers(request: WriteTxnMarkersRequest<'_>, error_code: i16) -> WriteTxnMarkersResponse<'_> {
    use write_txn_markers_response::*;
    let failed = |&partition_index: &i32| WritableTxnMarkerPartitionResult { partition_index, error_code };
    let markers = request.markers.into_iter().map(|marker| {
        let topics = marker.topics.into_iter().map(|topic| WritableTxnMarkerTopicResult {
            name: topic.name,
            partitions: topic.partition_indexes.iter().map(failed).collect(),
        });
        WritableTxnMarkerResult { producer_id: marker.producer_id, topics: topics.collect() }
    });
    WriteTxnMarkersResponse { markers: markers.collect() }
}

//! Topics and their partitions.

use std::collections::BTreeMap;

use milena_acl::CLUSTER_NAME;
use milena_metadata::ConfigResourceType;
use milena_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, AlterReplicaLogDirsRequest,
    AlterReplicaLogDirsResponse, CreatePartitionsRequest, CreatePartitionsResponse, CreateTopicsRequest,
    CreateTopicsResponse, DeleteRecordsRequest, DeleteRecordsResponse, DeleteTopicsRequest, DeleteTopicsResponse,
    ElectLeadersRequest, ElectLeadersResponse,
};
use milena_protocol::{ErrorCode, Uuid};
use serde_json::{Value, json};

use super::{AuditedRequest, MAX_ENTRIES, configs};

const TOPIC: &str = "topic";

fn id_text(id: Uuid) -> Option<String> {
    (!id.is_zero()).then(|| id.to_string())
}

pub(super) fn create(audited: &AuditedRequest) -> Option<()> {
    let request: CreateTopicsRequest<'_> = audited.request()?;
    let response: CreateTopicsResponse<'_> = audited.response();
    let codes = audited.codes(0, response.topics.iter().map(|it| (&it.name, it.error_code)));
    let mut codes = codes.validate_only(request.validate_only);
    // Old versions lack the sizes, and so does the response to a client that may not describe configs.
    let sized = response.topics.iter().filter(|it| it.num_partitions > 0);
    let sizes: BTreeMap<_, _> = sized.map(|it| (&it.name, (it.num_partitions, it.replication_factor))).collect();
    for topic in &request.topics {
        // Clients race for an automatic creation.
        let code =
            codes.take(&topic.name).filter(|it| !audited.is_automatic || *it != ErrorCode::TOPIC_ALREADY_EXISTS.0);
        audited.record((TOPIC, &topic.name), code, &|| {
            let requested = (topic.num_partitions, topic.replication_factor);
            let (partitions, replication_factor) = sizes.get(&topic.name).copied().unwrap_or(requested);
            let mut entries = topic.configs.iter().map(|it| (&*it.name, it.value.as_deref()));
            json!({
                "partitions": partitions,
                "replication_factor": replication_factor,
                "configs": configs::shown(ConfigResourceType::TOPIC, code, &mut entries),
                "automatic": audited.is_automatic,
            })
        });
    }
    Some(())
}

pub(super) fn delete(audited: &AuditedRequest) -> Option<()> {
    let record = |name: Option<&str>, id: Uuid, code| {
        let name = name.or_else(|| Some(&*audited.image.topics().get_by_id(id)?.name));
        audited.record((TOPIC, name.unwrap_or_default()), Some(code), &|| json!({"id": id_text(id)}));
    };
    if let Err(code) = audited.response {
        let request: DeleteTopicsRequest<'_> = audited.request()?;
        request.topics.iter().for_each(|it| record(it.name.as_deref(), it.topic_id, code.0));
        request.topic_names.iter().for_each(|name| record(Some(name), Uuid::default(), code.0));
    }
    let response: DeleteTopicsResponse<'_> = audited.response();
    response.responses.iter().for_each(|it| record(it.name.as_deref(), it.topic_id, it.error_code));
    Some(())
}

pub(super) fn add_partitions(audited: &AuditedRequest) -> Option<()> {
    let request: CreatePartitionsRequest<'_> = audited.request()?;
    let response: CreatePartitionsResponse<'_> = audited.response();
    let codes = audited.codes(0, response.results.iter().map(|it| (&it.name, it.error_code)));
    let mut codes = codes.validate_only(request.validate_only);
    for topic in &request.topics {
        audited.record((TOPIC, &topic.name), codes.take(&topic.name), &|| json!({"partitions": topic.count}));
    }
    Some(())
}

/// The error code of each partition in the topics of a response.
macro_rules! by_partition {
    ($topics:expr, $name:ident) => {
        $topics
            .iter()
            .flat_map(|topic| topic.partitions.iter().map(|it| ((&topic.$name, it.partition_index), it.error_code)))
    };
}

pub(super) fn delete_records(audited: &AuditedRequest) -> Option<()> {
    let request: DeleteRecordsRequest<'_> = audited.request()?;
    let response: DeleteRecordsResponse<'_> = audited.response();
    let mut codes = audited.codes(0, by_partition!(response.topics, name));
    // The last offset of a partition counts.
    for topic in request.topics.iter().rev() {
        for it in topic.partitions.iter().rev() {
            let details = || json!({"partition": it.partition_index, "offset": it.offset});
            audited.record((TOPIC, &topic.name), codes.take((&topic.name, it.partition_index)), &details);
        }
    }
    Some(())
}

pub(super) fn reassign(audited: &AuditedRequest) -> Option<()> {
    let request: AlterPartitionReassignmentsRequest<'_> = audited.request()?;
    let response: AlterPartitionReassignmentsResponse<'_> = audited.response();
    let mut codes = audited.codes(response.error_code, by_partition!(response.responses, name));
    for topic in &request.topics {
        for it in &topic.partitions {
            audited.record((TOPIC, &topic.name), codes.take((&topic.name, it.partition_index)), &|| {
                let replicas = it.replicas.as_ref().map(|ids| Value::from_iter(ids.iter().copied().take(MAX_ENTRIES)));
                json!({"partition": it.partition_index, "replicas": replicas})
            });
        }
    }
    Some(())
}

pub(super) fn move_replicas(audited: &AuditedRequest) -> Option<()> {
    let request: AlterReplicaLogDirsRequest<'_> = audited.request()?;
    let response: AlterReplicaLogDirsResponse<'_> = audited.response();
    let mut codes = audited.codes(0, by_partition!(response.results, topic_name));
    // The last directory of a partition counts.
    for directory in request.dirs.iter().rev() {
        for topic in &directory.topics {
            for &partition in topic.partitions.iter() {
                let details = || json!({"partition": partition, "directory": directory.path});
                audited.record((TOPIC, &topic.name), codes.take((&topic.name, partition)), &details);
            }
        }
    }
    Some(())
}

/// Goes by the response, because a request may stand for all partitions.
pub(super) fn elect(audited: &AuditedRequest) -> Option<()> {
    let is_unclean = audited.request::<ElectLeadersRequest<'_>>()?.election_type == 1;
    let response: ElectLeadersResponse<'_> = audited.response();
    let code = audited.code(response.error_code);
    if code != 0 {
        audited.record(("cluster", CLUSTER_NAME), Some(code), &|| json!({"unclean": is_unclean}));
        return Some(());
    }
    for topic in &response.replica_election_results {
        for it in topic.partition_result.iter().filter(|it| it.error_code != ErrorCode::ELECTION_NOT_NEEDED.0) {
            let details = || json!({"partition": it.partition_id, "unclean": is_unclean});
            audited.record((TOPIC, &topic.topic), Some(it.error_code), &details);
        }
    }
    Some(())
}

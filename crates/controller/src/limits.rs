//! Limits on the size of one request, its changes and its response.

use milena_protocol::messages::{
    AlterClientQuotasRequest, AlterConfigsRequest, AlterPartitionReassignmentsRequest,
    AlterUserScramCredentialsRequest, CreatePartitionsRequest, CreateTopicsRequest, DeleteTopicsRequest,
    ElectLeadersRequest, IncrementalAlterConfigsRequest, ListPartitionReassignmentsRequest, UpdateFeaturesRequest,
};
use milena_protocol::{ApiKey, EncodeError, ErrorCode, MetadataRecord};

use crate::error::ApiError;
use crate::request::{Request, RequestError};

/// Maximum number of records per request, since they are committed in one batch.
pub(crate) const MAX_RECORDS: usize = 10_000;

/// Maximum size of a response that reports on each requested partition, bytes.
const MAX_RESPONSE_BYTES: usize = 256 << 20;
/// The approximate size of one partition's result without the topic name, bytes.
const PARTITION_RESULT_BYTES: usize = 128;

/// A name that is longer than a topic's may be repeated up to this size.
const MAX_EXCESS_BYTES: usize = 16 << 20;
const MAX_TOPIC_NAME_BYTES: usize = 249;

/// Limit on the topics or other resources that a request lists. Raft waits while they are checked, even if none of them
/// yields a record.
const MAX_RESOURCES: usize = 100_000;
/// Limit on the entries within those resources: partitions, replicas, configs and quotas.
const MAX_ENTRIES: usize = 500_000;
/// The bytes of salted passwords that count as one entry, because they are hashed.
const HASHED_BYTES_PER_ENTRY: usize = 64;

/// Whether a client's request exceeds [`MAX_RESOURCES`] or [`MAX_ENTRIES`].
///
/// # Errors
/// When the request is malformed, or even its rejection would be too large.
pub(crate) fn has_too_many_entries(request: &Request) -> Result<bool, RequestError> {
    /// Takes the number of entries in each resource.
    fn exceeds(resources: impl ExactSizeIterator<Item = usize>) -> bool {
        resources.len() > MAX_RESOURCES || resources.sum::<usize>() > MAX_ENTRIES
    }

    // Each resource takes at least a byte, so an ordinary request is not decoded for this.
    if request.body.len() <= MAX_RESOURCES {
        return Ok(false);
    }

    Ok(match request.key {
        ApiKey::CREATE_TOPICS => exceeds(request.decode::<CreateTopicsRequest<'_>>()?.topics.iter().map(|topic| {
            topic.configs.len() + topic.assignments.iter().map(|it| 1 + it.broker_ids.len()).sum::<usize>()
        })),
        ApiKey::CREATE_PARTITIONS => {
            let topics = request.decode::<CreatePartitionsRequest<'_>>()?.topics;
            exceeds(
                topics.iter().map(|topic| topic.assignments.iter().flatten().map(|it| 1 + it.broker_ids.len()).sum()),
            )
        }
        ApiKey::DELETE_TOPICS => {
            let body: DeleteTopicsRequest<'_> = request.decode()?;
            body.topics.len() + body.topic_names.len() > MAX_RESOURCES
        }
        ApiKey::ALTER_CONFIGS => {
            exceeds(request.decode::<AlterConfigsRequest<'_>>()?.resources.iter().map(|it| it.configs.len()))
        }
        ApiKey::INCREMENTAL_ALTER_CONFIGS => {
            exceeds(request.decode::<IncrementalAlterConfigsRequest<'_>>()?.resources.iter().map(|it| it.configs.len()))
        }
        ApiKey::ELECT_LEADERS => {
            let topics = request.decode::<ElectLeadersRequest<'_>>()?.topic_partitions.unwrap_or_default();
            check_response_size(topics.iter().map(|topic| (&*topic.topic, topic.partitions.len())))?;
            exceeds(topics.iter().map(|topic| topic.partitions.len()))
        }
        ApiKey::ALTER_PARTITION_REASSIGNMENTS => {
            let topics = request.decode::<AlterPartitionReassignmentsRequest<'_>>()?.topics;
            check_response_size(topics.iter().map(|topic| (&*topic.name, topic.partitions.len())))?;
            exceeds(topics.iter().map(|topic| {
                topic.partitions.iter().map(|it| 1 + it.replicas.as_ref().map_or(0, |replicas| replicas.len())).sum()
            }))
        }
        ApiKey::LIST_PARTITION_REASSIGNMENTS => {
            let topics = request.decode::<ListPartitionReassignmentsRequest<'_>>()?.topics.unwrap_or_default();
            exceeds(topics.iter().map(|topic| topic.partition_indexes.len()))
        }
        ApiKey::ALTER_CLIENT_QUOTAS => {
            let entries = request.decode::<AlterClientQuotasRequest<'_>>()?.entries;
            exceeds(entries.iter().map(|it| it.entity.len() + it.ops.len()))
        }
        ApiKey::ALTER_USER_SCRAM_CREDENTIALS => {
            let upsertions = request.decode::<AlterUserScramCredentialsRequest<'_>>()?.upsertions;
            exceeds(upsertions.iter().map(|it| it.salted_password.len() / HASHED_BYTES_PER_ENTRY))
        }
        ApiKey::UPDATE_FEATURES => request.decode::<UpdateFeaturesRequest<'_>>()?.feature_updates.len() > MAX_RESOURCES,
        _ => false,
    })
}

/// Takes each topic's name and number of requested partitions. Every partition's result may repeat the name.
///
/// # Errors
/// When the response could exceed [`MAX_RESPONSE_BYTES`], or is out of proportion to the number of partitions, which the
/// node's memory limit bounds.
pub(crate) fn check_response_size<'a>(topics: impl Iterator<Item = (&'a str, usize)>) -> Result<(), EncodeError> {
    let (mut len, mut excess) = (0usize, 0usize);
    for (name, partitions) in topics {
        len = len.saturating_add(partitions.saturating_mul(name.len() + PARTITION_RESULT_BYTES));
        excess = excess.saturating_add(partitions.saturating_mul(name.len().saturating_sub(MAX_TOPIC_NAME_BYTES)));
    }

    let fits = len <= MAX_RESPONSE_BYTES && excess <= MAX_EXCESS_BYTES;
    if fits { Ok(()) } else { Err(EncodeError::TooLong { what: "response", len }) }
}

/// # Errors
/// POLICY_VIOLATION for the whole request when it creates too many partitions, each of which needs a record. `what`
/// names them in the message.
pub(crate) fn check_partitions(count: u64, what: &str) -> Result<(), ApiError> {
    if count <= MAX_RECORDS as u64 {
        return Ok(());
    }
    Err(ApiError::new(ErrorCode::POLICY_VIOLATION, format!("Excessively large number of {what} per request.")))
}

/// # Errors
/// POLICY_VIOLATION for the whole request when there are too many records.
pub(crate) fn check_records(records: &[MetadataRecord<'_>]) -> Result<(), ApiError> {
    if records.len() <= MAX_RECORDS {
        return Ok(());
    }
    Err(ApiError::new(ErrorCode::POLICY_VIOLATION, "Unable to perform excessively large batch operation."))
}

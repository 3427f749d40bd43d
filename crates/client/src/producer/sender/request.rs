//! Encodes Produce requests and extracts the results from their responses.

use std::sync::Arc;

use milena_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use milena_protocol::messages::produce_response::PartitionProduceResponse;
use milena_protocol::messages::{ProduceRequest, ProduceResponse};
use milena_protocol::{ApiKey, ErrorCode, Records, Request, Uuid, Writer};
use milena_records::Compression;
use milena_rpc::RequestFrame;

use rustc_hash::FxHashMap;

use crate::connection::ApiVersions;
use crate::error::Error;
use crate::metadata::Topic;
use crate::producer::batch::SealedBatch;
use crate::producer::config::ProducerConfig;

/// First version with topic ids instead of names.
const TOPIC_IDS: i16 = 13;
/// First version that supports zstd.
const ZSTD: i16 = 7;

/// The response for one partition.
#[derive(Debug, Clone)]
pub(super) struct PartitionResult {
    pub(super) code: ErrorCode,
    pub(super) base_offset: i64,
    pub(super) append_time: i64,
    /// Id and epoch of the current leader; -1 without a hint.
    pub(super) leader: (i32, i32),
    pub(super) message: Option<Arc<str>>,
    pub(super) records: Vec<(i32, Option<Arc<str>>)>,
}

/// First version in which a transactional batch adds its partition to the transaction implicitly.
const IMPLICIT_ADD_FROM: i16 = 12;

/// The Produce version to use with a broker. `version_2` is whether the cluster uses transaction version 2.
pub(super) fn version(
    versions: &ApiVersions,
    config: &ProducerConfig,
    ids: bool,
    version_2: bool,
) -> Result<i16, Error> {
    let mut first = if config.compression == Compression::Zstd { ZSTD } else { 3 };
    let mut last = if ids { i16::MAX } else { TOPIC_IDS - 1 };
    match (config.transactional_id.is_some(), version_2) {
        (true, true) => first = IMPLICIT_ADD_FROM,
        (true, false) => last = IMPLICIT_ADD_FROM - 1,
        (false, _) => {}
    }
    versions.highest(ApiKey::PRODUCE, &(first..=last))
}

/// Encodes a request. Each batch must be for a different partition, and the batches of a topic must be adjacent.
pub(super) fn encode(
    batches: &[(Arc<Topic>, SealedBatch)],
    config: &ProducerConfig,
    timeout_ms: i32,
    version: i16,
    correlation: i32,
    client_id: &str,
) -> Result<RequestFrame, Error> {
    let mut request = ProduceRequest {
        transactional_id: config.transactional_id.as_deref().map(Into::into),
        acks: config.acks.code(),
        timeout_ms,
        topic_data: Vec::new(),
    };
    let mut last = None;
    for (topic, batch) in batches {
        if last != Some(batch.key.0) {
            last = Some(batch.key.0);
            let (name, topic_id) = if version < TOPIC_IDS { (&*topic.name, Uuid::ZERO) } else { ("", topic.id) };
            request.topic_data.push(TopicProduceData { name: name.into(), topic_id, partition_data: Vec::new() });
        }
        if let Some(topic) = request.topic_data.last_mut() {
            let records = Some(Records::Gap(batch.bytes.len()));
            topic.partition_data.push(PartitionProduceData { index: batch.key.1, records });
        }
    }
    let mut writer = Writer::new();
    request.encode_request(&mut writer, correlation, Some(client_id), version)?;
    let positions = writer.gaps.iter().map(|gap| gap.at);
    let gaps = positions.zip(batches.iter().map(|(_, batch)| batch.bytes.clone())).collect();
    Ok(RequestFrame { bytes: writer.buf, gaps, max_response: None })
}

/// Collects a response's results by topic index and partition. `topic_index` maps a topic's name or id to its index.
pub(super) fn results(
    response: &ProduceResponse<'_>,
    topic_index: impl Fn(&str, Uuid) -> Option<usize>,
) -> FxHashMap<(usize, i32), PartitionResult> {
    let mut results = FxHashMap::default();
    for topic in &response.responses {
        let Some(topic_index) = topic_index(&topic.name, topic.topic_id) else { continue };
        for partition in &topic.partition_responses {
            results.insert((topic_index, partition.index), partition_result(partition));
        }
    }
    results
}

fn partition_result(partition: &PartitionProduceResponse<'_>) -> PartitionResult {
    let text = |text: &Option<milena_protocol::Str<'_>>| text.as_deref().map(Into::into);
    PartitionResult {
        code: ErrorCode(partition.error_code),
        base_offset: partition.base_offset,
        append_time: partition.log_append_time_ms,
        leader: (partition.current_leader.leader_id, partition.current_leader.leader_epoch),
        message: text(&partition.error_message),
        records: partition
            .record_errors
            .iter()
            .map(|record| (record.batch_index, text(&record.batch_index_error_message)))
            .collect(),
    }
}

//! Validates a Produce request before anything is written, in Kafka's order: topic and partition, structure, acks,
//! internal topics, min ISR, batch header, size, checksum. Individual records are validated in `records`.

use std::ops::Range;
use std::sync::Arc;

use milena_acl::{Authorized, Caller, Operation, kind};
use milena_metadata::is_internal;
use milena_protocol::messages::produce_request::{ProduceRequest, TopicProduceData};
use milena_protocol::{ErrorCode, Message, Reader, Records};
use milena_records::{Batch, BatchError, Compression, batches};

use super::plan::{Plan, ProducePart, Request, Topic, TopicName};
use super::{mirror, repeats};
use crate::guarded::GuardedTopics;
use milena_api::clients::BatchKind;
use milena_api::{Header, RequestError};
use milena_replica::millis::millis;
use milena_replica::partition::{Drain, Partition};

/// First version that may carry zstd.
const FIRST_ZSTD_VERSION: i16 = 7;
/// First version that names topics by id.
pub(super) const FIRST_TOPIC_ID_VERSION: i16 = 13;

/// An error for every partition of a request, with its message.
type WholeRequestError = (ErrorCode, Option<&'static str>);
type TransactionalId<'r> = Authorized<'r, kind::TransactionalId>;

const TRANSACTION_DENIED: WholeRequestError = (ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, None);

/// Validates one request and adds it to the plan.
///
/// # Errors
/// If the request is malformed, which closes the connection.
pub(super) fn request(
    frame: &[u8],
    caller: &Caller,
    topics: &GuardedTopics<'_>,
    plan: &mut Plan,
) -> Result<(), RequestError> {
    let (header, body_at) = Header::parse(frame)?;
    let body = ProduceRequest::decode(&mut Reader::new(&frame[body_at..]), header.version)?;

    let first_part = plan.parts.len();
    let first_topic = plan.topics.len();
    // A topic without partitions is omitted from the response.
    let requested = body.topic_data.iter().filter(|topic| !topic.partition_data.is_empty());
    let mut has_null_records = false;
    for (response, topic) in requested.enumerate() {
        has_null_records |= add_topic(topic, response, header.version, body.acks, frame, topics, plan);
    }
    if repeats::are_in(&body.topic_data) {
        repeats::mark(&mut plan.topics[first_topic..], &mut plan.parts);
    }

    let parts = &mut plan.parts[first_part..];
    let checked = match check_leading_headers(parts, frame, body.transactional_id.as_deref(), caller) {
        Ok(_) if has_null_records => Err((ErrorCode::INVALID_RECORD, None)),
        Ok(id) => check_parts(parts, frame, header.version, body.acks, id),
        Err(error) => Err(error),
    };
    let transactional_id = match checked {
        Ok(id) => id,
        Err(error) => {
            fail_all(parts, error);
            None
        }
    };

    plan.requests.push(Request {
        version: header.version,
        correlation_id: header.correlation_id,
        acks: body.acks,
        timeout: millis(body.timeout_ms),
        transactional_id: transactional_id.map(Authorized::into_owned),
        topics: first_topic..plan.topics.len(),
        parts: first_part..plan.parts.len(),
        throttle_ms: 0,
        logged: None,
    });
    body.recycle();
    Ok(())
}

/// Fails every partition of a request. Unlike [`ProducePart::fail`], it replaces their earlier errors.
fn fail_all(parts: &mut [ProducePart], (error, message): WholeRequestError) {
    for part in parts {
        part.error = error;
        part.message = message;
        part.log_start_offset = -1;
    }
}

/// Resolves the partitions of one requested topic. `response` is the topic's index in the response. Returns true if a
/// partition that is served here has null records.
fn add_topic(
    topic: &TopicProduceData<'_>,
    response: usize,
    version: i16,
    acks: i16,
    frame: &[u8],
    topics: &GuardedTopics<'_>,
    plan: &mut Plan,
) -> bool {
    let by_id = version >= FIRST_TOPIC_ID_VERSION;
    let found = if by_id { topics.by_id(topic.topic_id) } else { topics.by_name(&topic.name) };

    let start = plan.parts.len();
    let mut has_null_records = false;
    for data in &topic.partition_data {
        let mut served = found.and_then(|topic| topic.leader(data.index));
        if acks == 0 && served.is_err() {
            // Such a write is forwarded.
            let replica = found.and_then(|topic| topic.replica(data.index));
            served = replica.ok().filter(|replica| Drain::is_handed_over(replica)).map_or(served, Ok);
        }
        has_null_records |= data.records.is_none() && served.is_ok();
        let batch = range_in_frame(frame, data.records.as_ref());
        plan.parts.push(ProducePart::new(plan.requests.len(), batch, data.index, served.cloned()));
    }

    let name = match found {
        Ok(topic) => TopicName::Known(Arc::clone(&topic.identity)),
        Err(_) => TopicName::Unknown(topic.name.to_string()),
    };
    plan.topics.push(Topic { name, id: topic.topic_id, parts: start..plan.parts.len(), response_index: response });
    has_null_records
}

/// The byte range of a partition's records in the frame. It is empty for null or empty records.
fn range_in_frame(frame: &[u8], records: Option<&Records<'_>>) -> Range<usize> {
    records.filter(|records| !records.is_empty()).and_then(|records| records.range_in(frame)).unwrap_or(0..0)
}

/// Checks the partitions of a request. If one has a transactional batch, `id` is required and returned.
///
/// # Errors
/// An error that fails the whole request.
fn check_parts<'r>(
    parts: &mut [ProducePart],
    frame: &[u8],
    version: i16,
    acks: i16,
    id: Option<TransactionalId<'r>>,
) -> Result<Option<TransactionalId<'r>>, WholeRequestError> {
    let mut is_transactional = false;
    let mut producer = None;
    for part in parts {
        let Some(batch) = check_part(part, frame, version, acks)?.filter(Batch::is_transactional) else { continue };
        is_transactional = true;

        let own = (batch.producer_id(), batch.producer_epoch());
        if batch.producer_id() >= 0 && *producer.get_or_insert(own) != own {
            let message = "The transactional batches have more than one producer id or epoch";
            return Err((ErrorCode::INVALID_PRODUCER_ID_MAPPING, Some(message)));
        }
    }

    if is_transactional { id.map(Some).ok_or(TRANSACTION_DENIED) } else { Ok(None) }
}

/// Kafka reads the first header of each partition until one is transactional. Returns the transactional id if one is.
///
/// # Errors
/// A header before that one is unreadable, or the request lacks a transactional id that its client may use.
fn check_leading_headers<'r>(
    parts: &[ProducePart],
    frame: &[u8],
    transactional_id: Option<&'r str>,
    caller: &'r Caller,
) -> Result<Option<TransactionalId<'r>>, WholeRequestError> {
    for part in parts {
        let bytes = &frame[part.batch.clone()];
        let is_transactional = match batches(bytes).next() {
            Some(Err(BatchError::LengthTooSmall { .. } | BatchError::UnknownMagic(_))) => {
                return Err((ErrorCode::CORRUPT_MESSAGE, Some("A batch header can't be read")));
            }
            Some(Err(BatchError::BelowOverhead { .. })) => has_transactional_flag(bytes),
            Some(Ok(batch)) => batch.is_transactional(),
            _ => false,
        };

        if is_transactional {
            let id = transactional_id.and_then(|id| caller.transactional_id(Operation::Write, id).ok());
            return id.map(Some).ok_or(TRANSACTION_DENIED);
        }
    }
    Ok(None)
}

/// Reads the flag of a batch that is too short to be parsed.
fn has_transactional_flag(bytes: &[u8]) -> bool {
    const LOW_ATTRIBUTES_AT: usize = 22;
    const TRANSACTIONAL: u8 = 0x10;
    bytes.get(LOW_ATTRIBUTES_AT).is_some_and(|attributes| attributes & TRANSACTIONAL != 0)
}

/// Checks the records of one partition; returns its batch if there is exactly one.
///
/// # Errors
/// The errors of [`check_first_header`].
fn check_part<'f>(
    part: &mut ProducePart,
    frame: &'f [u8],
    version: i16,
    acks: i16,
) -> Result<Option<Batch<'f>>, WholeRequestError> {
    let Some(partition) = part.partition.clone().filter(|_| part.is_accepted()) else { return Ok(None) };
    let bytes = &frame[part.batch.clone()];
    let batch = match sole_batch(bytes, version) {
        Ok(batch) => batch,
        Err(error) => {
            part.fail(error, None);
            check_first_header(bytes, version)?;
            return Ok(None);
        }
    };

    // A trailing partial batch is not stored.
    part.batch.end = part.batch.start + batch.size();
    part.records = batch.count().cast_unsigned();
    part.kind = Some(BatchKind { attributes: batch.attributes() as u8, is_idempotent: batch.has_producer_id() });
    part.awaits_isr = acks == -1;
    part.awaits_leader = acks == 1;

    if !(-1..=1).contains(&acks) {
        part.fail(ErrorCode::INVALID_REQUIRED_ACKS, None);
    } else if is_internal(&partition.topic.name) {
        part.fail(ErrorCode::INVALID_TOPIC_EXCEPTION, None);
    } else {
        // This precedes the checks of producer epochs and schemas, whose errors a producer does not retry.
        let is_rejected = mirror::reject_if_read_only(part, &batch, &partition);
        // A transactional batch is checked by `transactional`, after its verification.
        if !is_rejected && !batch.is_transactional() {
            check_batch(part, &batch, &partition);
        }
    }
    Ok(Some(batch))
}

/// Kafka reads some fields of every header before it appends to any partition.
///
/// # Errors
/// The header ends before the producer's fields, or names an unknown codec in a version that checks for zstd.
fn check_first_header(bytes: &[u8], version: i16) -> Result<(), WholeRequestError> {
    const PRODUCER_ID_END: usize = 51;
    const BASE_SEQUENCE_END: usize = 57;
    let needed = if has_transactional_flag(bytes) { BASE_SEQUENCE_END } else { PRODUCER_ID_END };
    // A further batch fails only this partition, before those fields are read.
    let is_last =
        |size: usize| matches!(batches(&bytes[size..]).next(), None | Some(Err(BatchError::Truncated { .. })));

    match batches(bytes).next() {
        Some(Err(BatchError::BelowOverhead { size })) if size < needed && is_last(size) => {
            Err((ErrorCode::UNKNOWN_SERVER_ERROR, None))
        }
        Some(Ok(batch)) if version < FIRST_ZSTD_VERSION && batch.compression().is_none() => {
            Err((ErrorCode::UNSUPPORTED_COMPRESSION_TYPE, None))
        }
        _ => Ok(()),
    }
}

/// Validates the headers of transactional batches. This runs after verification, so coordinator errors take precedence.
pub(super) fn transactional(frames: &[&mut [u8]], plan: &mut Plan) {
    for part in plan.parts.iter_mut().filter(|part| part.is_accepted()) {
        let batch = Batch::parse(&frames[part.frame][part.batch.clone()]).ok();
        if let (Some(batch), Some(partition)) = (batch.filter(Batch::is_transactional), part.partition.clone()) {
            check_batch(part, &batch, &partition);
        }
    }
}

/// The single complete batch in a partition's records. A trailing partial batch is dropped.
fn sole_batch(bytes: &[u8], version: i16) -> Result<Batch<'_>, ErrorCode> {
    let mut found = batches(bytes);
    let batch = match found.next() {
        Some(Ok(batch)) => batch,
        Some(Err(
            BatchError::BelowOverhead { .. } | BatchError::LengthTooSmall { .. } | BatchError::UnknownMagic(_),
        )) => return Err(ErrorCode::CORRUPT_MESSAGE),
        _ => return Err(ErrorCode::INVALID_RECORD),
    };

    if version < FIRST_ZSTD_VERSION && matches!(batch.compression(), Some(Compression::Zstd) | None) {
        return Err(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE);
    }

    match found.next() {
        None | Some(Err(BatchError::Truncated { .. })) => Ok(batch),
        Some(Err(BatchError::LengthTooSmall { .. } | BatchError::UnknownMagic(_))) => Err(ErrorCode::CORRUPT_MESSAGE),
        Some(_) => Err(ErrorCode::INVALID_RECORD),
    }
}

/// Checks the size of the ISR, then the batch by its header and checksum.
fn check_batch(part: &mut ProducePart, batch: &Batch<'_>, partition: &Partition) {
    if part.awaits_isr
        && let Err(error) = partition.check_min_isr()
    {
        return part.fail_at_log(error);
    }

    if batch.base_offset() != 0 {
        return part.fail_at_log(ErrorCode::INVALID_RECORD);
    }
    if batch.size() > partition.settings().records.max_batch_bytes {
        return part.fail(ErrorCode::MESSAGE_TOO_LARGE, None);
    }
    if batch.verify_crc().is_err() {
        return part.fail(ErrorCode::CORRUPT_MESSAGE, None);
    }

    let counted = i64::from(batch.last_offset_delta()) + 1;
    if batch.count() <= 0 || i64::from(batch.count()) != counted || batch.is_control() {
        return part.fail_at_log(ErrorCode::INVALID_RECORD);
    }
    if batch.has_producer_id() && batch.base_sequence() < 0 {
        part.fail_at_log(ErrorCode::INVALID_RECORD);
    }
}

#[cfg(test)]
#[path = "check_tests.rs"]
mod tests;

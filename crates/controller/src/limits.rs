//! Limits on the size of one request's changes and response.

use milena_protocol::{EncodeError, ErrorCode, MetadataRecord};

use crate::error::ApiError;

/// Maximum number of records per request, since they are committed in one batch.
pub(crate) const MAX_RECORDS: usize = 10_000;

/// Maximum size of a response that reports on each requested partition, bytes.
const MAX_RESPONSE_BYTES: usize = 256 << 20;
/// The approximate size of one partition's result without the topic name, bytes.
const PARTITION_RESULT_BYTES: usize = 128;

/// Takes each topic's name and number of requested partitions. Every partition's result may repeat the name.
///
/// # Errors
/// When the response could exceed [`MAX_RESPONSE_BYTES`].
pub(crate) fn check_response_size<'a>(topics: impl Iterator<Item = (&'a str, usize)>) -> Result<(), EncodeError> {
    let sizes = topics.map(|(name, partitions)| partitions.saturating_mul(name.len() + PARTITION_RESULT_BYTES));
    let len = sizes.fold(0, usize::saturating_add);
    if len <= MAX_RESPONSE_BYTES { Ok(()) } else { Err(EncodeError::TooLong { what: "response", len }) }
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

//! Limits on the size of one request's changes.

use milena_protocol::{ErrorCode, MetadataRecord};

use crate::error::ApiError;

/// Maximum number of records per request, since they are committed in one batch.
pub const MAX_RECORDS: usize = 10_000;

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

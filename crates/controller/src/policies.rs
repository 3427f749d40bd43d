//! Applies the verdicts of topic policies to the cluster's state.

mod configs;
mod totals;

pub(crate) use configs::ConfigChecks;
pub(crate) use totals::{PartitionBudget, PartitionTotals};

use milena_config::policy::Violation;
use milena_protocol::ErrorCode;

use crate::error::ApiError;

pub(crate) fn violated(violation: Violation) -> ApiError {
    ApiError::new(ErrorCode::POLICY_VIOLATION, format!("{violation}."))
}

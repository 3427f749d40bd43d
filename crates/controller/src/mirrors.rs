//! The permissions, topic states and errors that the APIs of mirrors share.

pub(crate) mod support;
pub(crate) mod transition;

use milena_acl::{Caller, Operation};
use milena_config::mirror::key;
use milena_metadata::ConfigResourceType;
use milena_protocol::ErrorCode;
use milena_protocol::messages::incremental_alter_configs_request::{AlterConfigsResource, MirrorChange};

use crate::error::{ApiError, truncated};

/// Requires Alter on the cluster, because a mirror can import ACLs. The brokers, which run the mirrors, have ClusterAction.
pub(crate) fn authorize(caller: &Caller) -> Result<(), ErrorCode> {
    if caller.may_on_cluster(Operation::ClusterAction) { Ok(()) } else { caller.cluster(Operation::Alter).map(drop) }
}

/// As [`authorize`]. The source's brokers get the mirror's secrets, so only a broker may name them: it can read those anyway.
/// The request's `resources` can only be the groups whose configs a broker copies.
pub(crate) fn authorize_change(
    caller: &Caller,
    change: &MirrorChange<'_>,
    resources: &[AlterConfigsResource<'_>],
) -> Result<(), ErrorCode> {
    authorize(caller)?;
    if resources.iter().any(|resource| resource.resource_type != ConfigResourceType::GROUP.0) {
        return Err(ErrorCode::INVALID_REQUEST);
    }

    if !resources.is_empty() || change.settings.iter().any(|setting| setting.name == key::SOURCE_BROKERS) {
        caller.cluster(Operation::ClusterAction)?;
    }
    Ok(())
}

/// Explains why the configs that a topic takes from its source are invalid here.
pub(crate) fn config_conflict(error: ApiError) -> ApiError {
    let cause = error.message.unwrap_or_default();
    let remedy = "Override a value with `milena mirror alter --set`, or change the local setting";
    let message = format!("the source's configs are not valid here: {}. {remedy}.", cause.trim_end_matches('.'));
    ApiError::new(error.code, message)
}

/// Prefixes an error's message with the topic's name.
pub(crate) fn about_topic(name: &str, error: ApiError) -> ApiError {
    ApiError::new(error.code, format!("Topic {}: {}", truncated(name), error.message.unwrap_or_default()))
}

/// The error for a malformed change.
pub(crate) fn invalid(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::INVALID_REQUEST, message.into())
}

/// The error for a well-formed change that the state of the topic or the cluster does not allow.
pub(crate) fn refused(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::POLICY_VIOLATION, message.into())
}

/// The error for a change that its sender has decided on older metadata.
pub(crate) fn stale(message: impl Into<String>) -> ApiError {
    ApiError::new(ErrorCode::INVALID_UPDATE_VERSION, message.into())
}

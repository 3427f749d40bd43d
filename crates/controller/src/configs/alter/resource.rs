//! Alters one resource: runs the receiving broker's checks, then the controller's, then builds the records.

use std::borrow::Cow;

use milena_config::alter::{self, Change, Edit, Operation, Resource};
use milena_config::{Overrides, client_metrics, dynamic, effect, group, logger, topic};
use milena_metadata::{ConfigResource, ConfigResourceType, validate_topic_name};
use milena_protocol::ErrorCode;
use milena_protocol::messages::ConfigRecord;
use milena_types::BrokerId;

use super::{Alteration, RawEdit};
use crate::configs::records::{MAX_VALUE_LENGTH, MIN_INSYNC_REPLICAS, value_too_long};
use crate::error::{ApiError, config_error};
use crate::view::{Records, View};

/// Validates an alteration and returns its records.
pub(super) fn alter(view: View<'_>, alteration: &Alteration<'_, '_>) -> Result<Records, ApiError> {
    check_shape(alteration)?;
    if alteration.kind == ConfigResourceType::BROKER_LOGGER.0 && !alteration.replaces {
        return alter_loggers(view, alteration);
    }
    let resource = Resource::from_code(alteration.kind)
        .ok_or_else(|| invalid_request(format!("Unknown resource type {}", alteration.kind)))?;
    let edits = alteration.edits().map_err(|operation| match resource {
        Resource::Broker => invalid_request(format!("Unknown operations type {operation}")),
        _ => ApiError::code(ErrorCode::UNKNOWN_SERVER_ERROR),
    });
    if resource == Resource::Broker && !is_checked_by_broker(view, &alteration.name) {
        // An empty name means the cluster-wide default.
        if !alteration.name.is_empty() {
            check_node(view, &alteration.name, "Unexpected broker id, expected", "but received")?;
        }
        check_dynamic(view, alteration, edits.as_deref().map_err(ApiError::clone)?)?;
    }
    let changed = ConfigResource { kind: ConfigResourceType(alteration.kind), name: alteration.name.to_string() };
    let existing = view.image.configs().get(&changed).map(|stored| resource.supported(stored)).unwrap_or_default();
    let changes = if alteration.replaces {
        alter::replace(resource, &existing, &replacement(&edits?))
    } else {
        alter::incremental(resource, &existing, &edits?).map_err(config_error)?
    };
    for change in &changes {
        check_change(view, &changed, change)?;
    }
    check_outcome(view, resource, &changed.name, &existing, &changes)?;
    Ok(changes.into_iter().map(|change| record(&changed, change)).collect())
}

fn record(resource: &ConfigResource, change: Change) -> milena_protocol::MetadataRecord<'static> {
    ConfigRecord {
        resource_type: resource.kind.0,
        resource_name: Cow::Owned(resource.name.clone()),
        name: Cow::Owned(change.name),
        value: change.value.map(Cow::Owned),
    }
    .into()
}

fn invalid_request(message: impl Into<Cow<'static, str>>) -> ApiError {
    ApiError::new(ErrorCode::INVALID_REQUEST, message)
}

/// Rejects duplicate keys and missing values. An unknown operation also requires a value.
fn check_shape<'r>(alteration: &Alteration<'_, 'r>) -> Result<(), ApiError> {
    let edit = |raw: &RawEdit<'r>| {
        let operation = Operation::from_code(raw.operation).unwrap_or(Operation::Set);
        Edit { name: raw.name, operation, value: raw.value }
    };
    let edits: Vec<Edit<'_>> = alteration.edits.iter().map(edit).collect();
    alter::check_shape(&edits).map_err(config_error)
}

/// Log levels are not metadata: nothing is recorded, and the broker's handler applies an accepted change.
fn alter_loggers(view: View<'_>, alteration: &Alteration<'_, '_>) -> Result<Records, ApiError> {
    check_node(view, &alteration.name, "Unexpected node id. Expected", "but received")?;
    let edits = alteration.edits().map_err(|operation| invalid_request(format!("Unknown operation type: {operation}")));
    logger::validate(&edits?, logger::exists).map_err(config_error)?;
    Ok(Vec::new())
}

/// Whether a broker resource concerns a broker in another process. That broker has checked the change against its own
/// config before forwarding it.
fn is_checked_by_broker(view: View<'_>, name: &str) -> bool {
    match name.parse().map(BrokerId) {
        Ok(id) => id != view.config.node_id() && view.image.cluster().broker(id).is_some_and(|broker| !broker.fenced),
        Err(_) => name.is_empty() && !view.config.is_broker(),
    }
}

/// Checks that the resource name is this node's id.
fn check_node(view: View<'_>, name: &str, expected: &str, received: &str) -> Result<(), ApiError> {
    let own = view.config.node_id();
    match name.parse::<i32>() {
        Ok(id) if own == BrokerId(id) => Ok(()),
        Ok(id) => Err(invalid_request(format!("{expected} {own}, {received} {id}"))),
        Err(_) => Err(invalid_request(format!("Node id must be an integer, but it is: {name}"))),
    }
}

/// Checks that the running broker would accept its new config.
fn check_dynamic(view: View<'_>, alteration: &Alteration<'_, '_>, edits: &[Edit<'_>]) -> Result<(), ApiError> {
    let per_broker = !alteration.name.is_empty();
    // Reject an oversized value before its config provider references are resolved.
    let added = edits.iter().filter(|edit| matches!(edit.operation, Operation::Set | Operation::Append));
    if added.filter_map(|edit| edit.value).any(|value| value.len() > MAX_VALUE_LENGTH && value.contains("${")) {
        return Err(value_too_long());
    }
    if alteration.replaces {
        return dynamic::check_replacement(view.config, per_broker, &replacement(edits)).map_err(config_error);
    }
    dynamic::check_alter(view.config, per_broker, edits).map_err(config_error)
}

fn replacement(edits: &[Edit<'_>]) -> Overrides {
    edits.iter().filter_map(|edit| Some((edit.name.to_owned(), edit.value?.to_owned()))).collect()
}

/// Checks the per-key rules that only the controller can enforce.
fn check_change(view: View<'_>, resource: &ConfigResource, change: &Change) -> Result<(), ApiError> {
    let fail = |message: &'static str| Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
    let features = view.image.features();
    let of_broker = resource.kind == ConfigResourceType::BROKER;
    if of_broker && change.name == MIN_INSYNC_REPLICAS && features.elr_enabled() {
        match (&*resource.name, &change.value) {
            ("", Some(_)) => {}
            ("", None) => return fail("Cluster-level min.insync.replicas cannot be removed while ELR is enabled."),
            _ => return fail("Broker-level min.insync.replicas cannot be altered while ELR is enabled."),
        }
    }
    if of_broker && change.name == "cordoned.log.dirs" && !features.metadata_version().supports_cordoned_directories() {
        return fail(
            "The cordoned.log.dirs configuration value cannot be set because it requires metadata.version >= 4.3-IV0",
        );
    }
    match &change.value {
        Some(value) if value.len() > MAX_VALUE_LENGTH => Err(value_too_long()),
        _ => Ok(()),
    }
}

/// Checks that the resulting config is valid and that the resource exists.
fn check_outcome(
    view: View<'_>,
    resource: Resource,
    name: &str,
    existing: &Overrides,
    changes: &[Change],
) -> Result<(), ApiError> {
    let new = alter::apply(existing, changes);
    match resource {
        Resource::Topic if name.is_empty() => Err(invalid_request("Default topic resources are not allowed.")),
        Resource::Topic => {
            validate_topic_name(name)?;
            topic::validate(view.config, &new, existing).map_err(config_error)?;
            if view.image.topics().get(name).is_some() {
                return Ok(());
            }
            let message = format!("The topic '{name}' does not exist.");
            Err(ApiError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message))
        }
        Resource::Group if name.is_empty() => Err(invalid_request("Default group resources are not allowed.")),
        Resource::Group => group::validate(view.config, &new).map_err(config_error),
        Resource::ClientMetrics => client_metrics::validate(name, &new).map_err(config_error),
        Resource::Broker if is_checked_by_broker(view, name) => Ok(()),
        // No existence check: only this node's id gets here, and this node is registered.
        Resource::Broker => effect::check_changes(view.config, existing, changes).map_err(config_error),
    }
}

//! Alters one resource: runs the controller's checks, then builds the records. The broker that forwards a change of a
//! broker's config has checked its values.

use std::borrow::Cow;

use milena_config::alter::{self, Change, Edit, Operation, Resource};
use milena_config::{Overrides, client_metrics, group, mirror, policy, topic};
use milena_metadata::{ConfigResource, ConfigResourceType, validate_topic_name};
use milena_protocol::ErrorCode;
use milena_types::{BrokerId, min_isr};

use super::copies::Copies;
use super::{Alteration, RawEdit};
use crate::config_records::{MAX_VALUE_LENGTH, value_too_long};
use crate::error::{ApiError, config_error};
use crate::guarded::{AlterableConfigs, GuardedRecords, GuardedView};
use crate::policies::ConfigChecks;
use crate::work::MAX_ITEMS_PER_ROUND;

/// Validates an alteration and adds its records.
pub(super) fn alter(
    view: GuardedView<'_>,
    alteration: &Alteration<'_, '_>,
    copies: &Copies,
    checks: &mut ConfigChecks<'_>,
    records: &mut GuardedRecords,
) -> Result<(), ApiError> {
    check_shape(alteration)?;
    let resource = Resource::from_code(alteration.kind)
        .ok_or_else(|| invalid_request(format!("Unknown resource type {}", alteration.kind)))?;

    // Only a sender that may alter the resource gets its configs.
    let changed = ConfigResource { kind: ConfigResourceType(alteration.kind), name: alteration.name.to_string() };
    let configs = view.alterable_configs(changed).map_err(ApiError::described)?;

    let edits = alteration.edits().map_err(|_| ApiError::code(ErrorCode::UNKNOWN_SERVER_ERROR))?;
    mirror::reject_keys(edits.iter().map(|edit| edit.name)).map_err(config_error)?;
    let existing = configs.overrides().map(|stored| resource.supported(stored)).unwrap_or_default();
    let changes = if alteration.replaces {
        alter::replace(resource, &existing, &replacement(&edits))
    } else {
        alter::incremental(resource, &existing, &edits).map_err(config_error)?
    };

    for change in &changes {
        check_change(view, configs.resource(), change)?;
    }
    check_outcome(view, resource, &configs, &existing, &changes)?;
    copies.check(&configs, &changes)?;

    // The policies come last, because they judge the request's later resources on top of the accepted ones.
    checks.accept(configs.resource(), alter::apply(&existing, &changes))?;
    let chooses_1 = |it: &Change| it.name == min_isr::KEY && it.value.as_deref().is_some_and(|it| it.trim() == "1");
    if resource == Resource::Broker && changes.iter().any(chooses_1) {
        records.keep_min_isr_of_1();
    }
    records.alter_configs(&configs, changes);
    Ok(())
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

/// Checks that the resource is the cluster-wide default, or a registered node.
fn check_node(view: GuardedView<'_>, name: &str) -> Result<(), ApiError> {
    if name.is_empty() {
        return Ok(());
    }
    let id = name.parse().map_err(|_| invalid_request("Unable to parse broker name as a base 10 number."))?;
    let cluster = view.cluster();

    match BrokerId::from_wire(id) {
        None => Err(invalid_request("Invalid negative broker ID.")),
        Some(id) if id == view.config.node_id() || cluster.broker(id).is_some() || cluster.controller(id).is_some() => {
            Ok(())
        }
        Some(id) => Err(ApiError::new(ErrorCode::BROKER_ID_NOT_REGISTERED, format!("No node with id {id} found."))),
    }
}

fn replacement(edits: &[Edit<'_>]) -> Overrides {
    edits.iter().filter_map(|edit| Some((edit.name.to_owned(), edit.value?.to_owned()))).collect()
}

/// Checks the per-key rules that only the controller can enforce.
fn check_change(view: GuardedView<'_>, resource: &ConfigResource, change: &Change) -> Result<(), ApiError> {
    let fail = |message: &'static str| Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
    let features = view.features();
    let of_broker = resource.kind == ConfigResourceType::BROKER;

    // The ELR is derived from `min.insync.replicas`, so all brokers must have the same value.
    if of_broker && change.name == min_isr::KEY && features.elr_enabled() {
        match (&*resource.name, &change.value) {
            ("", Some(_)) => {}
            ("", None) => return fail("Cluster-level min.insync.replicas cannot be removed while ELR is enabled."),
            _ => return fail("Broker-level min.insync.replicas cannot be altered while ELR is enabled."),
        }
    }

    if change.name == min_isr::ORIGIN_KEY {
        return fail("milena.min.insync.replicas.origin cannot be changed as a config. Set min.insync.replicas.");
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
    view: GuardedView<'_>,
    resource: Resource,
    configs: &AlterableConfigs<'_>,
    existing: &Overrides,
    changes: &[Change],
) -> Result<(), ApiError> {
    let name = &*configs.resource().name;
    let new = alter::apply(existing, changes);

    match resource {
        Resource::Topic if name.is_empty() => Err(invalid_request("Default topic resources are not allowed.")),
        Resource::Topic => {
            validate_topic_name(name)?;
            topic::validate(view.config, &new, existing).map_err(config_error)?;
            if configs.is_existing_topic() {
                return Ok(());
            }
            let message = format!("The topic '{name}' does not exist.");
            Err(ApiError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message))
        }
        Resource::Group if name.is_empty() => Err(invalid_request("Default group resources are not allowed.")),
        Resource::Group => group::validate(view.config, &new).map_err(config_error),
        Resource::ClientMetrics => client_metrics::validate(name, &new).map_err(config_error),
        Resource::Broker => {
            check_node(view, name)?;
            // The checks of a broker parse whole configs and policies, even if they only validate.
            view.work.add(MAX_ITEMS_PER_ROUND);
            // A Kafka broker forwards the keys that it does not know unchecked.
            policy::check_changes(view.config.statics(), !name.is_empty(), existing, changes)
                .map_err(|error| config_error(error.into()))
        }
    }
}

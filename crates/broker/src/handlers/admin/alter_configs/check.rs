//! The checks of config changes that Kafka's broker makes before it forwards them, with its error messages. Only the
//! broker knows whether it can run with a new config.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};

use milena_acl::Caller;
use milena_config::alter::{self, Edit, Operation, Resource};
use milena_config::{AlterError, BrokerConfig, Overrides, dynamic, effect, logger, policy};
use milena_metadata::{ApiError, ConfigResource, ConfigResourceType, SCHEMAS_TOPIC};
use milena_protocol::ErrorCode;
use milena_types::BrokerId;

use crate::guarded::{GuardedEnv, GuardedImage, GuardedMetadata};
use crate::handlers::admin::protected_topic;
use crate::log_levels;
use crate::schema_lookup::SchemaLookup;

/// The controller's limit on a value, in bytes.
const MAX_VALUE_BYTES: usize = 32_767;

/// For each resource the broker's result, or `None` if the controller decides.
pub(super) type Outcomes = Vec<Option<ApiError>>;

/// The requested changes to one resource.
pub(super) struct Alteration<'r> {
    /// The resource type's code.
    pub kind: i8,
    pub name: &'r str,
    /// Whether keys that are not listed revert to their defaults.
    pub replaces: bool,
    pub edits: Vec<RawEdit<'r>>,
}

/// One edit of a request.
pub(super) struct RawEdit<'r> {
    pub name: &'r str,
    /// The operation, or its code if that is unknown.
    pub operation: Result<Operation, i8>,
    pub value: Option<&'r str>,
}

/// Checks the resources of a request, and applies the accepted log levels.
pub(super) fn check_all(
    alterations: &[Alteration<'_>],
    caller: &Caller,
    metadata: &GuardedMetadata,
    env: &GuardedEnv,
    registry: Option<&dyn SchemaLookup>,
    validate_only: bool,
) -> Outcomes {
    let check_broker = |alteration: &Alteration<'_>, edits: &[Edit<'_>]| {
        // An empty name means the cluster-wide default.
        if !alteration.name.is_empty() {
            check_node(alteration.name, metadata.node().id, "Unexpected broker id, expected")?;
        }
        check_operations(alteration, "Unknown operations type")?;
        check_dynamic(alteration, edits, &stored(alteration, &metadata.image(caller))?, &metadata.config(), env)
    };
    let is_protected = || metadata.protected_topic(registry, caller, milena_acl::Operation::AlterConfigs).is_some();
    check_each(alterations, |alteration| {
        if may_expire_schemas(alteration) && is_protected() {
            return Err(ApiError::new(ErrorCode::POLICY_VIOLATION, protected_topic::MESSAGE));
        }
        check(alteration, caller, metadata.node().id, validate_only, check_broker)
    })
}

/// Whether an alteration may give `_schemas` another cleanup policy than `compact`.
fn may_expire_schemas(alteration: &Alteration<'_>) -> bool {
    let is_harmless = |edit: &RawEdit<'_>| {
        matches!(
            (edit.operation, edit.value.map(str::trim)),
            (Ok(Operation::Set | Operation::Append), Some("compact")) | (Ok(Operation::Subtract), Some("delete"))
        )
    };
    let policy = alteration.edits.iter().find(|edit| edit.name == "cleanup.policy");
    alteration.kind == ConfigResourceType::TOPIC.0
        && alteration.name == SCHEMAS_TOPIC
        && policy.map_or(alteration.replaces, |edit| !is_harmless(edit))
}

/// As [`check_all`] on a controller listener. It takes the configs of any broker, also of one that is down.
pub(super) fn check_on_controller(
    alterations: &[Alteration<'_>],
    image: &GuardedImage<'_>,
    node: BrokerId,
    validate_only: bool,
) -> Outcomes {
    check_each(alterations, |it| {
        check(it, image.caller, node, validate_only, |it, edits| check_uncordoning(edits, &stored(it, image)?))
    })
}

/// The overrides of the broker that an alteration names.
fn stored(alteration: &Alteration<'_>, image: &GuardedImage<'_>) -> Result<Overrides, ApiError> {
    let resource = ConfigResource { kind: ConfigResourceType::BROKER, name: alteration.name.to_owned() };
    let overrides = image.configs(milena_acl::Operation::AlterConfigs, &resource).map_err(ApiError::code)?;
    Ok(overrides.map(|stored| Resource::Broker.supported(stored)).unwrap_or_default())
}

/// Only a broker can check the names of its log directories, so a controller's client may uncordon but not cordon.
fn check_uncordoning(edits: &[Edit<'_>], existing: &Overrides) -> Result<(), ApiError> {
    const KEY: &str = "cordoned.log.dirs";
    fn directories(list: Option<&str>) -> HashSet<&str> {
        list.unwrap_or_default().split(',').map(str::trim).filter(|path| !path.is_empty()).collect()
    }
    let added = edits.iter().find(|it| it.name == KEY && matches!(it.operation, Operation::Set | Operation::Append));
    if added.is_none_or(|edit| directories(edit.value).is_subset(&directories(existing.get(KEY).map(String::as_str)))) {
        return Ok(());
    }
    let message = "A controller can only remove directories from cordoned.log.dirs. Send the request to the broker.";
    Err(ApiError::new(ErrorCode::INVALID_CONFIG, message))
}

fn check_each(
    alterations: &[Alteration<'_>],
    check: impl Fn(&Alteration<'_>) -> Result<Option<ApiError>, ApiError>,
) -> Outcomes {
    let mut counts: HashMap<_, usize> = HashMap::new();
    alterations.iter().for_each(|it| *counts.entry((it.kind, it.name)).or_default() += 1);
    let outcome = |alteration: &Alteration<'_>| match counts[&(alteration.kind, alteration.name)] {
        1 => check(alteration).unwrap_or_else(Some),
        _ => Some(invalid_request("Each resource must appear at most once.")),
    };
    alterations.iter().map(outcome).collect()
}

fn check(
    alteration: &Alteration<'_>,
    caller: &Caller,
    node: BrokerId,
    validate_only: bool,
    check_broker: impl Fn(&Alteration<'_>, &[Edit<'_>]) -> Result<(), ApiError>,
) -> Result<Option<ApiError>, ApiError> {
    // An unknown operation requires a value, like SET.
    let edit = |raw: &RawEdit<'_>| raw.operation.unwrap_or(Operation::Set);
    let edits = alteration.edits.iter().map(|raw| Edit { name: raw.name, operation: edit(raw), value: raw.value });
    let edits: Vec<_> = edits.collect();
    alter::check_shape(&edits).map_err(rejected)?;
    // The controller authorizes the other resources.
    let authorize = || caller.cluster(milena_acl::Operation::AlterConfigs).map_err(ApiError::code);
    match Resource::from_code(alteration.kind) {
        Some(Resource::Broker) => authorize().and_then(|_| check_broker(alteration, &edits)).map(|()| None),
        Some(_) => Ok(None),
        None if alteration.kind == ConfigResourceType::BROKER_LOGGER.0 && !alteration.replaces => {
            let cluster = authorize()?;
            check_node(alteration.name, node, "Unexpected node id. Expected")?;
            check_operations(alteration, "Unknown operation type:")?;
            logger::validate(&edits, logger::exists).map_err(rejected)?;
            if !validate_only {
                log_levels::alter(
                    &cluster,
                    edits.iter().map(|it| (it.name, it.value.filter(|_| it.operation == Operation::Set))),
                );
            }
            Ok(Some(ApiError::code(ErrorCode::NONE)))
        }
        None => Err(invalid_request(format!("Unknown resource type {}", alteration.kind))),
    }
}

fn check_operations(alteration: &Alteration<'_>, message: &str) -> Result<(), ApiError> {
    let unknown = alteration.edits.iter().find_map(|raw| raw.operation.err());
    unknown.map_or(Ok(()), |code| Err(invalid_request(format!("{message} {code}"))))
}

/// Checks that the resource name is this node's id.
fn check_node(name: &str, own: BrokerId, expected: &str) -> Result<(), ApiError> {
    match name.parse::<i32>() {
        Ok(id) if own == BrokerId(id) => Ok(()),
        Ok(id) => Err(invalid_request(format!("{expected} {own}, but received {id}"))),
        Err(_) => Err(invalid_request(format!("Node id must be an integer, but it is: {name}"))),
    }
}

/// Checks that the running broker would accept its new config, and act on it.
fn check_dynamic(
    alteration: &Alteration<'_>,
    edits: &[Edit<'_>],
    existing: &Overrides,
    config: &BrokerConfig,
    env: &GuardedEnv,
) -> Result<(), ApiError> {
    // Reject an oversized value before its config provider references are resolved.
    let added = edits.iter().filter(|edit| matches!(edit.operation, Operation::Set | Operation::Append));
    if added.filter_map(|edit| edit.value).any(|value| value.len() > MAX_VALUE_BYTES && value.contains("${")) {
        let message = format!(
            "The configuration value cannot be added because it exceeds the maximum value size of {MAX_VALUE_BYTES} bytes."
        );
        return Err(ApiError::new(ErrorCode::INVALID_CONFIG, message));
    }
    check_changes(alteration, edits, config, existing, env).map_err(rejected)
}

fn check_changes(
    alteration: &Alteration<'_>,
    edits: &[Edit<'_>],
    config: &BrokerConfig,
    existing: &Overrides,
    env: &GuardedEnv,
) -> Result<(), AlterError> {
    let per_broker = !alteration.name.is_empty();
    let (new_config, changes) = if alteration.replaces {
        let new = edits
            .iter()
            .filter_map(|edit| Some((edit.name.to_owned(), edit.value?.to_owned())))
            .collect::<BTreeMap<_, _>>();
        (dynamic::check_replacement(config, per_broker, &new)?, alter::replace(Resource::Broker, existing, &new))
    } else {
        (dynamic::check_alter(config, per_broker, edits)?, alter::incremental(Resource::Broker, existing, edits)?)
    };
    policy::check_changes(config.statics(), per_broker, existing, &changes)?;
    effect::check_changes(config, existing, &changes)?;
    // Setting a store's path again reloads the file.
    let names: Vec<_> = edits.iter().map(|edit| edit.name).chain(changes.iter().map(|it| &*it.name)).collect();
    env.check_listeners(config, &new_config, &names).map_err(AlterError::InvalidRequest)
}

fn invalid_request(message: impl Into<Cow<'static, str>>) -> ApiError {
    ApiError::new(ErrorCode::INVALID_REQUEST, message)
}

fn rejected(error: AlterError) -> ApiError {
    ApiError::new(ErrorCode(error.code()), error.to_string())
}

#[cfg(test)]
mod tests;

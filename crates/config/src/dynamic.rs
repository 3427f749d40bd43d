//! Validates changes to dynamic broker configuration, with Kafka's error messages. Kafka's broker runs these checks
//! before it forwards the request to the controller.

use std::collections::HashSet;

use crate::Overrides;
use crate::alter::{Edit, Operation};
use crate::broker::{BrokerConfig, DynamicConfig};
use crate::broker_key::{LISTENER_ONLY, is_per_broker, is_read_only, resolve};
pub use crate::broker_key::{check_value, definition_of, is_dynamic, is_security, listener_base, synonyms};
use crate::definition::{self, ConfigType};
use crate::error::{AlterError, ConfigError};
use crate::value::Value;

/// Thread counts that one change may at most double or halve.
const THREAD_COUNTS: [&str; 8] = [
    "background.threads",
    "num.io.threads",
    "num.recovery.threads.per.data.dir",
    "num.replica.fetchers",
    "remote.log.manager.copier.thread.pool.size",
    "remote.log.manager.expiration.thread.pool.size",
    "remote.log.manager.follower.thread.pool.size",
    "remote.log.reader.threads",
];

/// Validates IncrementalAlterConfigs for this broker (`per_broker`) or for the cluster-wide default. Returns the new config.
///
/// # Errors
/// INVALID_CONFIG or INVALID_REQUEST with Kafka's message.
pub fn check_alter(config: &BrokerConfig, per_broker: bool, edits: &[Edit<'_>]) -> Result<BrokerConfig, AlterError> {
    let dynamic = config.dynamic();
    let mut props = if per_broker { dynamic.broker.clone() } else { dynamic.default.clone() };
    for edit in edits {
        let value = edit.value.unwrap_or_default();
        match edit.operation {
            Operation::Set => drop(props.insert(edit.name.to_owned(), value.to_owned())),
            Operation::Delete => drop(props.remove(edit.name)),
            Operation::Append | Operation::Subtract => {
                let list = edit_list(edit, props.get(edit.name))?;
                props.insert(edit.name.to_owned(), list);
            }
        }
    }
    check_replacement(config, per_broker, &props)
}

/// Validates `props` as the complete dynamic configuration of this broker (`per_broker`) or of the cluster-wide
/// default, as set by AlterConfigs. Returns the new config.
///
/// # Errors
/// INVALID_REQUEST with Kafka's message.
pub fn check_replacement(
    config: &BrokerConfig,
    per_broker: bool,
    props: &Overrides,
) -> Result<BrokerConfig, AlterError> {
    crate::mirror::reject_keys(props.keys().map(String::as_str))?;
    reject_names(props, "Cannot update these configs dynamically", is_read_only)?;
    reject_names(
        props,
        "These security configs can be dynamically updated only per-listener using the listener prefix",
        |name| LISTENER_ONLY.contains(&name),
    )?;
    // As in Kafka, types are checked with the providers of the same resource only.
    if let Some((_, error)) = resolve(props, props).1.into_iter().next() {
        return Err(invalid_request(error));
    }
    if !per_broker {
        let what = "Cannot update these configs at default cluster level, broker id must be specified";
        reject_names(props, what, is_per_broker)?;
    }
    let dynamic = config.dynamic().clone();
    let dynamic = match per_broker {
        true => DynamicConfig { broker: props.clone(), ..dynamic },
        false => DynamicConfig { default: props.clone(), ..dynamic },
    };
    let new = config.try_with_dynamic(dynamic).map_err(invalid_request)?;
    check_transition(config, &new).map(|()| new).map_err(|sentence| {
        AlterError::InvalidRequest(format!(
            "Invalid value org.apache.kafka.common.config.ConfigException: {sentence} for configuration Invalid \
             dynamic configuration"
        ))
    })
}

fn invalid_request(error: ConfigError) -> AlterError {
    AlterError::InvalidRequest(error.to_string())
}

pub(crate) fn reject_names(props: &Overrides, what: &str, rejected: impl Fn(&str) -> bool) -> Result<(), AlterError> {
    let names: Vec<&str> = props.keys().map(String::as_str).filter(|name| rejected(name)).collect();
    if names.is_empty() {
        return Ok(());
    }
    Err(AlterError::InvalidRequest(format!("{what}: [{}]", names.join(", "))))
}

fn edit_list(edit: &Edit<'_>, current: Option<&String>) -> Result<String, AlterError> {
    let name = edit.name;
    let Some(definition) = definition::broker().get(name).or_else(|| crate::policy::definition(name)) else {
        return Err(AlterError::InvalidConfig(format!("Unknown config name: {name}")));
    };
    let append = edit.operation == Operation::Append;
    if definition.kind != ConfigType::List {
        let operation = if append { "append" } else { "subtract" };
        let message = format!("Config value {operation} is not allowed for config key: {name}");
        return Err(AlterError::InvalidConfig(message));
    }
    let base = current.cloned().or_else(|| definition.default_text()).unwrap_or_default();
    let mut entries: Vec<&str> = base.split(',').filter(|entry| !entry.is_empty()).collect();
    let named = edit.value.unwrap_or_default().split(',');
    if append {
        let known: HashSet<&str> = entries.iter().copied().collect();
        entries.extend(named.filter(|entry| !known.contains(entry)));
    } else {
        let named: HashSet<&str> = named.collect();
        entries.retain(|entry| !named.contains(entry));
    }
    Ok(entries.join(","))
}

/// The checks that a running broker's components apply on reconfiguration.
fn check_transition(old: &BrokerConfig, new: &BrokerConfig) -> Result<(), String> {
    check_listeners(old, new)?;
    // Kafka's default counts in place of a lowered one, so that a memory limit refuses no change.
    for name in THREAD_COUNTS {
        check_threads(name, old.integer_without_limit(name), new.integer_without_limit(name))?;
    }
    for listener in new.broker_listeners() {
        let name = "num.network.threads";
        let count = |config: &BrokerConfig| config.for_listener(&listener.name, name).integer();
        check_threads(name, count(old), count(new))?;
    }
    check_cleaner_threads(old.log_cleaner_threads(), new.log_cleaner_threads())?;
    let rate = |listener: &str| new.for_listener(listener, "max.connection.creation.rate").integer();
    if let Some(rate) = new.broker_listeners().filter_map(|l| rate(&l.name)).find(|rate| *rate <= 0) {
        return Err(format!("Invalid max.connection.creation.rate {rate}"));
    }
    let retentions = [("ms", new.log_retention_ms()), ("bytes", new.integer("log.retention.bytes").unwrap_or(-1))];
    retentions.iter().try_for_each(|(unit, total)| check_local_retention(new, unit, *total))?;
    retentions.iter().try_for_each(|(unit, total)| check_copy_lag(new, unit, *total))
}

/// A broker listener can be added or removed, but not changed.
fn check_listeners(old: &BrokerConfig, new: &BrokerConfig) -> Result<(), String> {
    for (name, protocol) in new.used_listeners() {
        if old.used_listeners().any(|before| before.0 == name && before.1 != protocol) {
            return Err(format!("Security protocol cannot be updated for existing listener ListenerName({name})"));
        }
    }
    for listener in new.listeners().iter().filter(|listener| !old.listeners().contains(listener)) {
        if old.listeners().iter().any(|before| before.name == listener.name) {
            return Err(format!("The address of listener {} cannot change; remove it, then add it", listener.name));
        }
    }
    Ok(())
}

fn check_threads(name: &str, old: Option<i64>, new: Option<i64>) -> Result<(), String> {
    let (Some(old), Some(new)) = (old, new) else { return Ok(()) };
    let limit = match new {
        _ if new == old => return Ok(()),
        _ if new <= 0 => "value should be at least 1".to_owned(),
        _ if new < old / 2 => format!("value should be at least half the current value {old}"),
        _ if new > old * 2 => format!("value should not be greater than double the current value {old}"),
        _ => return Ok(()),
    };
    Err(format!("Dynamic thread count update validation failed for {name}={new}, {limit}"))
}

fn check_cleaner_threads(old: i32, new: i32) -> Result<(), String> {
    match new {
        _ if new < 1 => Err("Log cleaner threads should be at least 1".to_owned()),
        _ if new < old / 2 => {
            Err(format!("Log cleaner threads cannot be reduced to less than half the current value {old}"))
        }
        _ if i64::from(new) > i64::from(old) * 2 => {
            Err(format!("Log cleaner threads cannot be increased to more than double the current value {old}"))
        }
        _ => Ok(()),
    }
}

fn check_local_retention(config: &BrokerConfig, unit: &str, total: i64) -> Result<(), String> {
    let (local_name, total_name) = (format!("log.local.retention.{unit}"), format!("log.retention.{unit}"));
    let Value::Long(local) = *config.value(&local_name) else { return Ok(()) };
    let reason = match local {
        -2 => return Ok(()),
        _ if total == -1 => return Ok(()),
        -1 => format!("Value must not be -1 as {total_name} value is set as {total}."),
        _ if local > total => format!("Value must not be more than {total_name} property value: {total}"),
        _ => return Ok(()),
    };
    Err(ConfigError::invalid(&local_name, local.to_string(), reason).to_string())
}

fn check_copy_lag(config: &BrokerConfig, unit: &str, total: i64) -> Result<(), String> {
    let name = format!("log.remote.copy.lag.{unit}");
    let local = config.integer(&format!("log.local.retention.{unit}")).filter(|local| *local != -2).unwrap_or(total);
    let Some(lag) = config.integer(&name).filter(|lag| local >= 0 && *lag > local) else { return Ok(()) };
    let reason = format!("Value must not exceed log.local.retention.{unit} (effective value: {local})");
    Err(ConfigError::invalid(&name, lag.to_string(), reason).to_string())
}

//! Static settings that have no effect, because a dynamic config has another value.

use std::fmt;

use milena_types::min_isr;

use crate::Overrides;
use crate::broker::DynamicConfig;
use crate::broker_key::{definition_of, is_security, listener_base, overlay, synonyms};
use crate::definition::ConfigType;
use crate::value::Value;

/// A static setting, and the dynamic config that overrides it. It holds no secret.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HiddenSetting {
    /// The name of the static setting.
    pub name: String,
    /// The name of the dynamic config: the same, one with another unit, or one with a listener's prefix.
    pub dynamic_name: String,
    /// The static and the dynamic value, if they are numbers or booleans. Text may come from a config provider.
    pub values: Option<(String, String)>,
    /// Whether the dynamic config is that of one broker, and not the cluster's default.
    pub is_per_broker: bool,
}

impl fmt::Display for HiddenSetting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, dynamic_name, values, is_per_broker } = self;
        let scope = if *is_per_broker { "the broker's dynamic config" } else { "the cluster's dynamic default" };
        match values {
            Some((hidden, value)) => {
                write!(f, "the static {name}={hidden} is overridden by {scope} {dynamic_name}={value}")
            }
            None => write!(f, "the static {name} is overridden by {scope} {dynamic_name}"),
        }
    }
}

impl HiddenSetting {
    /// How to make the two agree on this node.
    pub fn remedy(&self, node: i32) -> String {
        let resource = if self.is_per_broker { format!("broker {node}") } else { "broker default".to_owned() };
        let command = match &self.values {
            // With eligible leader replicas, the controller refuses to delete it (KIP-966).
            Some((hidden, _)) if self.name == min_isr::KEY => format!("set {resource} {}={hidden}", self.name),
            _ => format!("unset {resource} {}", self.dynamic_name),
        };
        format!("To use the static value, run `milena config {command}`. Otherwise, change the static setting.")
    }
}

/// The settings in `statics` that `dynamic` overrides with another value.
pub fn find(statics: &Overrides, dynamic: &DynamicConfig) -> Vec<HiddenSetting> {
    let dynamic_values = overlay(&dynamic.default, &dynamic.broker);
    let is_derived = dynamic.default.get(min_isr::ORIGIN_KEY).is_some_and(|origin| origin == min_isr::DERIVED);
    let hidden_by = |(dynamic_name, value): (&String, &String)| {
        // The scheduler's interval is only a fallback of the flush interval, and keeps its own effect.
        let mut names = synonyms(dynamic_name).into_iter().filter(|name| !name.contains(".scheduler."));
        let (name, hidden) = names.find_map(|name| statics.get_key_value(name))?;
        let base = listener_base(dynamic_name);
        // A limit for one listener applies in addition to the broker's.
        let is_additional = name != dynamic_name && base.is_some_and(|base| !is_security(base));
        let parsed = parse(name, hidden).zip(parse(dynamic_name, value));
        let is_same = parsed.as_ref().map_or(hidden == value, |(hidden, value)| hidden == value);
        let is_text = |kind| matches!(kind, ConfigType::String | ConfigType::List | ConfigType::Class);
        let is_shown = parsed.is_some() && definition_of(name).is_some_and(|it| !it.sensitive && !is_text(it.kind));
        let is_raised = is_derived && name == min_isr::KEY && (hidden.trim(), value.trim()) == ("2", "1");
        (!is_same && !is_additional && !is_raised).then(|| HiddenSetting {
            name: name.clone(),
            dynamic_name: dynamic_name.clone(),
            values: is_shown.then(|| (hidden.trim().to_owned(), value.trim().to_owned())),
            is_per_broker: dynamic.broker.contains_key(dynamic_name),
        })
    };
    dynamic_values.iter().filter_map(hidden_by).collect()
}

/// A value for comparison, with hours and minutes as milliseconds.
fn parse(name: &str, text: &str) -> Option<Value> {
    let value = definition_of(name)?.parse(text).ok()?;
    let unit = match name.rsplit('.').next() {
        Some("hours") => 3_600_000,
        Some("minutes") => 60_000,
        _ => return Some(value),
    };
    Some(Value::Long(value.integer()?.saturating_mul(unit).max(-1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(statics: &str, default: &str, broker: &str) -> String {
        let layer = |text: &str| -> Overrides {
            text.split_once('=').map(|(name, value)| (name.to_owned(), value.to_owned())).into_iter().collect()
        };
        let dynamic = DynamicConfig { default: layer(default), broker: layer(broker) };
        find(&layer(statics), &dynamic).iter().map(|it| format!("{it}. {}", it.remedy(7))).collect()
    }

    #[test]
    fn a_static_value_that_is_in_effect_is_not_reported() {
        for (statics, default, broker) in [
            ("", "min.insync.replicas=1", ""),
            ("num.io.threads=4", "num.io.threads=8", "num.io.threads=4"),
            ("log.retention.hours=1", "log.retention.ms=3600000", ""),
            ("log.retention.minutes=-1", "log.retention.ms=-1", ""),
            ("log.preallocate=TRUE", "log.preallocate=true", ""),
            ("log.flush.scheduler.interval.ms=5", "log.flush.interval.ms=9", ""),
            ("max.connections=9", "", "listener.name.a.max.connections=5"),
            ("ssl.key.password=a", "", "listener.name.a.ssl.key.password=a"),
        ] {
            assert_eq!(found(statics, default, broker), "");
        }
    }

    #[test]
    fn a_hidden_value_is_reported_without_secrets() {
        for (statics, default, broker, expected) in [
            ("min.insync.replicas=2", "min.insync.replicas=1", "", "set broker default min.insync.replicas=2`"),
            ("log.retention.hours=1", "log.retention.ms=1", "", "hours=1 is overridden by the cluster's"),
            ("num.io.threads=4", "num.io.threads=4", "num.io.threads=8", "unset broker 7 num.io.threads`"),
            ("ssl.key.password=secret1", "", "listener.name.a.ssl.key.password=secret2", "password is overridden"),
            ("plugin.key=secret1", "plugin.key=secret2", "", "plugin.key is overridden"),
        ] {
            let text = found(statics, default, broker);
            assert!(text.contains(expected) && !text.contains("secret"), "{text}");
        }
    }
}

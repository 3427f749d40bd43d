//! Fits a topic's configs to the rules of CreateTopics. A running topic may break them: an earlier release has accepted
//! its configs, or the brokers' defaults have changed since.

use anyhow::Result;
use milena_client::Error;
use milena_config::definition;
use milena_metadata::ConfigMap;
use milena_protocol::ErrorCode;

pub(crate) const REMOTE_STORAGE_ENABLE: &str = "remote.storage.enable";
pub(crate) const CLEANUP_POLICY: &str = "cleanup.policy";
/// They decide which records are deleted, so any other config gives way to them.
const REQUIRED: [&str; 4] = [CLEANUP_POLICY, REMOTE_STORAGE_ENABLE, "retention.bytes", "retention.ms"];
/// Values that conflict with no other config, which a broker's defaults might.
const NEUTRAL: [(&str, &str); 5] = [
    ("local.retention.bytes", "-2"),
    ("local.retention.ms", "-2"),
    ("max.compaction.lag.ms", "9223372036854775807"),
    ("remote.copy.lag.bytes", "-1"),
    ("remote.copy.lag.ms", "0"),
];

/// Removes the values that do not parse. The topic has run with the defaults in their place.
pub(crate) fn remove_invalid(configs: &mut ConfigMap, warnings: &mut Vec<String>) {
    configs.retain(|key, value| {
        let Some(Err(error)) = definition::topic().get(key).map(|it| it.parse(value)) else { return true };
        warnings.push(format!("{key}={value} is left out: {error}"));
        false
    });
}

/// A tiered topic can inherit compaction from the brokers, but cannot be created with it.
pub(crate) fn remove_compaction(configs: &mut ConfigMap, defaults: &ConfigMap, warnings: &mut Vec<String>) {
    let policy = configs.get(CLEANUP_POLICY).or(defaults.get(CLEANUP_POLICY));
    if let Some(policy) = policy.filter(|policy| policy.contains("compact")) {
        let rest = if policy.contains("delete") { "delete" } else { "" };
        warnings.push(format!("a tiered topic cannot be compacted, so {CLEANUP_POLICY} becomes \"{rest}\""));
        configs.insert(CLEANUP_POLICY.to_owned(), rest.to_owned());
    }
}

/// As much of `wanted` as `validate` accepts. The keys of `overrides` are never left out.
pub(crate) async fn fit(
    wanted: &ConfigMap,
    overrides: &[(String, String)],
    validate: impl AsyncFn(&ConfigMap) -> Result<()>,
    warnings: &mut Vec<String>,
) -> Result<ConfigMap> {
    let is_rejected =
        |error: &anyhow::Error| error.downcast_ref().and_then(Error::code) == Some(ErrorCode::INVALID_CONFIG);
    match validate(wanted).await {
        Err(error) if is_rejected(&error) => {}
        result => return result.map(|()| wanted.clone()),
    }
    let is_required = |key: &String| REQUIRED.contains(&&**key) || overrides.iter().any(|(it, _)| it == key);
    let mut accepted = ConfigMap::from(NEUTRAL.map(|(key, value)| (key.to_owned(), value.to_owned())));
    accepted.extend(wanted.clone().into_iter().filter(|(key, _)| is_required(key)));
    validate(&accepted).await?;
    let inherited = NEUTRAL.into_iter().map(|(key, _)| key).filter(|key| !wanted.contains_key(*key));
    for key in wanted.keys().map(String::as_str).chain(inherited) {
        let mut candidate = accepted.clone();
        candidate.remove(key);
        candidate.extend(wanted.get(key).map(|value| (key.to_owned(), value.clone())));
        match validate(&candidate).await {
            Ok(()) => accepted = candidate,
            Err(error) if is_rejected(&error) => warnings.push(match accepted.get(key) {
                Some(neutral) => format!("{key} becomes {neutral}: {error}"),
                None => format!("{key}={} is left out: {error}", wanted[key]),
            }),
            Err(error) => return Err(error),
        }
    }
    Ok(accepted)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use milena_config::{BrokerConfig, Settings, topic};

    use super::*;

    fn map(text: &str) -> ConfigMap {
        text.split(' ').filter_map(|it| it.split_once('=')).map(|(key, value)| (key.into(), value.into())).collect()
    }

    /// The configs of a tiered topic, and the number of warnings.
    fn fitted(wanted: &str, overrides: &str, default: &str) -> Result<(ConfigMap, usize)> {
        let mut settings = Settings::new();
        for flag in format!("remote.log.storage.system.enable=true {default}").split_whitespace() {
            settings.override_flag(flag).unwrap();
        }
        let broker = BrokerConfig::load(&settings).unwrap();
        let validate = async |configs: &ConfigMap| {
            let is_valid = topic::validate(&broker, configs, &ConfigMap::new()).is_ok();
            Ok(milena_client::check(if is_valid { 0 } else { ErrorCode::INVALID_CONFIG.0 }, None)?)
        };
        let mut warnings = Vec::new();
        let mut wanted = map(&format!("{REMOTE_STORAGE_ENABLE}=true {wanted} {overrides}"));
        remove_invalid(&mut wanted, &mut warnings);
        remove_compaction(&mut wanted, &ConfigMap::new(), &mut warnings);
        let mut configs =
            fit(&wanted, &Vec::from_iter(map(overrides)), validate, &mut warnings).now_or_never().unwrap()?;
        configs.remove(REMOTE_STORAGE_ENABLE).unwrap();
        Ok((configs, warnings.len()))
    }

    #[test]
    fn a_rejected_config_gives_way_and_retention_never_does() {
        for (wanted, default, expected) in [
            ("message.format.version=3.0 segment.ms=5", "", "segment.ms=5"),
            ("segment.bytes=14 segment.ms=5", "", "segment.ms=5"),
            ("retention.ms=soon", "", ""),
            ("cleanup.policy=compact", "", "cleanup.policy="),
            ("cleanup.policy=compact,delete", "", "cleanup.policy=delete"),
            ("retention.ms=5 local.retention.ms=9", "", "retention.ms=5 local.retention.ms=-2"),
            ("retention.ms=5", "log.local.retention.ms=9", "retention.ms=5 local.retention.ms=-2"),
            ("local.retention.ms=5 remote.copy.lag.ms=9", "", "local.retention.ms=5 remote.copy.lag.ms=0"),
            ("min.compaction.lag.ms=9 max.compaction.lag.ms=5", "", "max.compaction.lag.ms=5"),
        ] {
            assert_eq!(fitted(wanted, "", default).unwrap(), (map(expected), 1), "{wanted}");
        }
    }

    #[test]
    fn a_wrong_override_is_an_error() {
        assert!(fitted("", "retention.millis=-1", "").is_err());
    }
}

//! Puts the dynamic values on top of the static ones.

use super::{BrokerConfig, DynamicConfig, Layers, parse_values};
use crate::Overrides;
use crate::broker_key;
use crate::error::ConfigError;
use crate::policy;
use crate::providers::is_provider_setting;

impl BrokerConfig {
    /// Returns the configuration with new dynamic values. A stored value may be invalid, because another version wrote
    /// it or because the static settings or a provider's values changed. Such a value is ignored and its error is
    /// returned. All other values apply, except the state of mirrors.
    pub fn with_dynamic(&self, mut dynamic: DynamicConfig) -> (Self, Vec<ConfigError>) {
        for layer in [&mut dynamic.default, &mut dynamic.broker] {
            layer.retain(|name, _| !crate::mirror::is_key(name));
        }
        let mut ignored = broker_key::remove_invalid(&mut dynamic.default, false);
        ignored.extend(broker_key::remove_invalid(&mut dynamic.broker, true));
        loop {
            let error = match self.try_with_dynamic(dynamic.clone()) {
                Ok(config) => return (config, ignored),
                Err(error) => error,
            };
            let cause = self.cause_of(&error, &dynamic);
            ignored.push(error);
            let Some(name) = cause else { return (self.clone(), ignored) };
            dynamic.remove(&name);
        }
    }

    /// The static [defaults of retention](policy::is_retention_default). A controller's file often lacks those of its brokers.
    pub fn static_retention(&self) -> Overrides {
        let settings = self.statics.iter().filter(|(key, _)| policy::is_retention_default(key));
        settings.map(|(key, value)| (key.clone(), value.clone())).collect()
    }

    /// The static keys of policies.
    pub fn static_policies(&self) -> impl Iterator<Item = (&String, &String)> {
        policy::entries(&self.statics)
    }

    /// Returns the configuration with another broker's static retention and dynamic values.
    #[must_use]
    pub fn with_defaults_of(&self, static_retention: &Overrides, dynamic: DynamicConfig) -> Self {
        let mut other = self.clone();
        other.statics.retain(|key, _| !policy::is_retention_default(key));
        other.statics.extend(static_retention.clone());
        other.with_dynamic(dynamic).0
    }

    /// The dynamic key that causes `error`. A rule between keys may name another one, so keys are removed from a copy, the named
    /// one first, until the error is gone.
    fn cause_of(&self, error: &ConfigError, stored: &DynamicConfig) -> Option<String> {
        let names = stored.broker.keys().chain(stored.default.keys()).map(String::as_str);
        let others = names.filter(|name| broker_key::definition_of(name).is_some() && !is_provider_setting(name));
        let others = others.filter(|name| !policy::is_key(name));
        let mut rest = stored.clone();
        let ends_error =
            |name: &&str| rest.remove(name) && self.try_with_dynamic(rest.clone()).err().as_ref() != Some(error);
        std::iter::once(error.name()).chain(others).find(ends_error).map(str::to_owned)
    }

    /// Returns the configuration with new dynamic values, or an error if any is invalid.
    pub(crate) fn try_with_dynamic(&self, dynamic: DynamicConfig) -> Result<Self, ConfigError> {
        let written = broker_key::overlay(&dynamic.default, &dynamic.broker);
        let (resolved, errors) = broker_key::resolve(&written, &broker_key::overlay(&self.statics, &written));
        let effective = broker_key::overlay(&self.statics, &resolved);
        let (values, parse_errors) = parse_values(&effective);
        if let Some((_, error)) = errors.into_iter().next() {
            return Err(error);
        }
        if let Some(error) = parse_errors.into_iter().next() {
            return Err(error);
        }
        let layers = Layers { statics: self.statics.clone(), dynamic, effective };
        let mut config =
            Self::assemble(layers, values, self.built_in_defaults, self.memory_limit).map_err(|error| match written
                .get(error.name())
            {
                Some(reference) if resolved.get(error.name()) != Some(reference) => error.redacted(reference),
                _ => error,
            })?;

        if policy::entries(&self.dynamic.default).eq(policy::entries(&config.dynamic.default)) {
            config.policies.clone_from(&self.policies);
        }
        Ok(config)
    }
}

impl DynamicConfig {
    /// Removes a key from both layers, and returns whether either had it.
    fn remove(&mut self, name: &str) -> bool {
        self.broker.remove(name).is_some() | self.default.remove(name).is_some()
    }
}

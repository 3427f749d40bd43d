//! References to config providers in dynamic values. The metadata log keeps the reference, and the node resolves it at every
//! change of its configuration.

use super::{LISTENER_ONLY, applies_dynamically, check_value, definition_of};
use crate::Overrides;
use crate::definition::ConfigType;
use crate::error::ConfigError;
use crate::providers::{Providers, is_provider_setting};
use crate::validator::Validator;

/// Resolves and validates `values` with the providers that `settings` configure. Returns the valid entries, and the name and
/// error of each other one. An error shows the reference, not the value that it resolved to.
pub(crate) fn resolve(values: &Overrides, settings: &Overrides) -> (Overrides, Vec<(String, ConfigError)>) {
    let mut providers = None;
    let mut resolve_one = |name: &str, written: &String| {
        let mut value = written.clone();
        if is_provider_setting(name) || (written.contains("${") && takes_references(name)) {
            let providers = providers.get_or_insert_with(|| Providers::for_dynamic_values(settings));
            let providers = providers.as_mut().map_err(|error| error.clone())?;
            if let Some(error) = providers.unavailable().find(|error| error.name() == name) {
                return Err(error.clone());
            }
            if takes_references(name) {
                value = providers.resolve(name, written)?.value;
            }
        }
        match check_value(name, &value) {
            Ok(()) => Ok(value),
            Err(error) if value == *written => Err(error),
            Err(error) => Err(error.redacted(written)),
        }
    };
    let (mut valid, mut errors) = (Overrides::new(), Vec::new());
    for (name, written) in values {
        match resolve_one(name, written) {
            Ok(value) => drop(valid.insert(name.clone(), value)),
            Err(error) => errors.push((name.clone(), error)),
        }
    }
    (valid, errors)
}

/// Numbers, booleans and choices from a fixed set are resolved. So are secrets and the settings of stores, whose resolved values no
/// response has. With other free text, a client could read the node's files and environment by setting a key and describing it.
fn takes_references(name: &str) -> bool {
    definition_of(name).is_some_and(|definition| match definition.kind {
        ConfigType::Boolean | ConfigType::Int | ConfigType::Short | ConfigType::Long | ConfigType::Double => true,
        ConfigType::Password => true,
        _ if LISTENER_ONLY.contains(&definition.name) => true,
        ConfigType::String | ConfigType::List | ConfigType::Class => {
            let is_choice = match &definition.validator {
                Validator::OneOf(_) | Validator::OneOfAnyCase(_) => true,
                Validator::List { of, .. } => !of.is_empty(),
                _ => false,
            };
            is_choice && definition.name == name && applies_dynamically(definition)
        }
    })
}

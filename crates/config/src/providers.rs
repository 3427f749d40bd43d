//! `config.providers` (KIP-421): references of the form `${provider:[path:]key}` in values, resolved by the equivalents of
//! Kafka's file, directory and environment providers. A reference that no provider resolves stays as written, as in Kafka.

mod files;
pub mod kubernetes;

use std::collections::{BTreeMap, HashSet};
use std::fs;
use std::path::{Path, PathBuf};

use regex_lite::Regex;

use self::files::Files;
use crate::Overrides;
use crate::error::ConfigError;
use crate::properties;
use crate::value::{java_trim, parse_list};

/// The setting that lists the providers; their classes and parameters have it as a prefix.
const PROVIDERS: &str = "config.providers";
/// Java package of the providers that Kafka ships.
const PACKAGE: &str = "org.apache.kafka.common.config.provider.";
/// Maximum bytes that references may add to one value.
const MAX_EXPANSION_BYTES: usize = 1 << 20;

/// Whether `name` configures providers.
pub fn is_provider_setting(name: &str) -> bool {
    name.strip_prefix(PROVIDERS).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Resolves the references in a client's settings, using the providers configured there. For a duplicate name, only the
/// last entry is kept.
///
/// # Errors
/// The errors of [`Providers::new`] and [`Providers::resolve`].
pub fn resolve_all(settings: &mut Vec<(String, String)>) -> Result<(), ConfigError> {
    let mut providers = Providers::new(&settings.iter().cloned().collect::<BTreeMap<_, _>>())?;
    let mut seen = HashSet::new();
    settings.reverse();
    settings.retain(|(name, _)| seen.insert(name.clone()));
    settings.reverse();
    for (name, value) in settings {
        *value = providers.resolve(name, value)?.value;
    }
    Ok(())
}

/// The providers of one configuration, by name. Each properties file is read once.
#[derive(Debug)]
pub struct Providers {
    providers: BTreeMap<String, Provider>,
    files: Files,
}

/// A value after its references were replaced. Not `Debug`, since it may be a secret.
pub struct Resolved {
    /// The value.
    pub value: String,
    /// Whether a reference stayed as written.
    pub has_unresolved: bool,
}

impl Providers {
    /// Creates the providers that `settings` configure. A listed name without a class is skipped.
    ///
    /// # Errors
    /// An invalid parameter.
    pub fn new(settings: &Overrides) -> Result<Self, ConfigError> {
        let mut providers = BTreeMap::new();
        for name in settings.get(PROVIDERS).map(|names| parse_list(names)).unwrap_or_default() {
            if let Some(provider) = Provider::new(&name, settings)? {
                providers.insert(name, provider);
            }
        }
        Ok(Self { providers, files: Files::default() })
    }

    /// As [`Self::new`], for values that a client sets.
    pub(crate) fn for_dynamic_values(settings: &Overrides) -> Result<Self, ConfigError> {
        Ok(Self { files: Files::stored_only(), ..Self::new(settings)? })
    }

    /// For each provider whose class is not supported, the error that a reference to it gives.
    pub(crate) fn unavailable(&self) -> impl Iterator<Item = &ConfigError> {
        self.providers.values().filter_map(|provider| match provider {
            Provider::Unavailable(error) => Some(error),
            _ => None,
        })
    }

    /// Replaces the references in `text`, the value of the setting `name`. Replacements are not scanned again.
    ///
    /// # Errors
    /// A provider that is not available, a file that cannot be read, a path given to the environment provider, or a result
    /// that is too long. No error contains a resolved value.
    pub fn resolve(&mut self, name: &str, text: &str) -> Result<Resolved, ConfigError> {
        let mut resolved = Resolved { value: String::new(), has_unresolved: false };
        let mut rest = text;
        while let Some((before, after)) = rest.split_once("${")
            && let Some((body, after)) = after.split_once('}')
        {
            let written = &rest[before.len()..rest.len() - after.len()];
            let found = self.look_up(body).map_err(|message| ConfigError::rule(name, message))?;
            resolved.has_unresolved |= found.is_none() && body.contains(':');
            resolved.value.extend([before, found.as_deref().unwrap_or(written)]);
            if resolved.value.len() > text.len() + MAX_EXPANSION_BYTES {
                let message = format!("The references in {name} resolve to more than {MAX_EXPANSION_BYTES} bytes");
                return Err(ConfigError::rule(name, message));
            }
            rest = after;
        }
        resolved.value.push_str(rest);
        Ok(resolved)
    }

    fn look_up(&mut self, reference: &str) -> Result<Option<String>, String> {
        let Some((provider, rest)) = reference.split_once(':') else { return Ok(None) };
        let (path, key) = rest.split_once(':').unwrap_or(("", rest));
        self.providers.get_mut(provider).map_or(Ok(None), |provider| provider.get(&mut self.files, path, key))
    }
}

#[derive(Debug)]
enum Provider {
    /// `key` of the properties file `path`.
    File { allowed: AllowedPaths },
    /// The content of the file `key` in the directory `path`.
    Directory { allowed: AllowedPaths },
    /// The environment variable `key`.
    Environment { allowlist: Option<Regex> },
    /// The keys that match `key` in the Secret or ConfigMap `path`.
    Kubernetes(kubernetes::Provider),
    /// Any other class.
    Unavailable(ConfigError),
}

impl Provider {
    fn new(name: &str, settings: &Overrides) -> Result<Option<Self>, ConfigError> {
        let class_key = format!("{PROVIDERS}.{name}.class");
        let Some(class) = settings.get(&class_key) else { return Ok(None) };
        let separator = settings.get(&format!("{PROVIDERS}.{name}.param.separator")).map(String::as_str);
        if let Some(provider) = kubernetes::Provider::new(java_trim(class), separator) {
            return Ok(Some(Self::Kubernetes(provider)));
        }
        let parameter = |parameter: &str| {
            let key = format!("{PROVIDERS}.{name}.param.{parameter}");
            settings.get_key_value(&key).map(|(key, value)| (key.as_str(), java_trim(value)))
        };
        let allowed = || AllowedPaths::new(parameter("allowed.paths"));
        let allowlist = |(key, pattern): (&str, &str)| {
            // The pattern is compiled alone first, so that an unbalanced parenthesis cannot escape the anchors.
            let anchored = Regex::new(pattern).and_then(|_| Regex::new(&format!("^(?:{pattern})$")));
            anchored.map_err(|error| ConfigError::invalid(key, pattern, error.to_string()))
        };
        Ok(Some(match java_trim(class).strip_prefix(PACKAGE) {
            Some("FileConfigProvider") => Self::File { allowed: allowed()? },
            Some("DirectoryConfigProvider") => Self::Directory { allowed: allowed()? },
            Some("EnvVarConfigProvider") => {
                Self::Environment { allowlist: parameter("allowlist.pattern").map(allowlist).transpose()? }
            }
            _ => {
                let reason = format!(
                    "Could not load config provider class or one of its dependencies. The available classes are \
                     FileConfigProvider, DirectoryConfigProvider and EnvVarConfigProvider in {}, and \
                     KubernetesSecretConfigProvider and KubernetesConfigMapConfigProvider in io.strimzi.kafka",
                    PACKAGE.trim_end_matches('.')
                );
                Self::Unavailable(ConfigError::invalid(&class_key, class, reason))
            }
        }))
    }

    fn get(&mut self, files: &mut Files, path: &str, key: &str) -> Result<Option<String>, String> {
        match self {
            Self::Unavailable(error) => Err(error.to_string()),
            Self::Kubernetes(provider) => provider.get(path, key, files.stored_only).map(Some),
            Self::File { allowed } => {
                let Some(file) = allowed.check(path) else { return Ok(None) };
                let failed = |error| format!("Could not read properties from file {path}: {error}");
                Ok(files.properties(&file).map_err(failed)?.get(key).cloned())
            }
            Self::Directory { allowed } => {
                let file = allowed.check(path).filter(|_| !key.contains('/')).map(|directory| directory.join(key));
                let Some(file) = file.filter(|file| file.is_file()) else { return Ok(None) };
                let failed = |error| format!("Could not read file {} for property {key}: {error}", file.display());
                files.text(&file).map(Some).map_err(failed)
            }
            Self::Environment { .. } if !path.is_empty() => {
                Err(format!("Path is not supported for EnvVarConfigProvider, invalid value '{path}'"))
            }
            Self::Environment { allowlist } => {
                let allowed = allowlist.as_ref().is_none_or(|pattern| pattern.is_match(key));
                let value = std::env::var_os(key).filter(|_| allowed);
                Ok(value.map(|value| properties::utf8_or_latin1(value.as_encoded_bytes()).into_owned()))
            }
        }
    }
}

/// The parameter `allowed.paths`, with links resolved; `None` allows every path.
#[derive(Debug)]
struct AllowedPaths(Option<Vec<PathBuf>>);

impl AllowedPaths {
    fn new(parameter: Option<(&str, &str)>) -> Result<Self, ConfigError> {
        let Some((key, list)) = parameter.filter(|(_, list)| !list.is_empty()) else { return Ok(Self(None)) };
        let real_path = |path: String| {
            if !Path::new(&path).is_absolute() {
                return Err(ConfigError::rule(key, format!("Path {path} is not absolute")));
            }
            fs::canonicalize(&path).map_err(|_| ConfigError::rule(key, format!("Path {path} does not exist")))
        };
        let paths = parse_list(list).into_iter().filter(|path| !path.is_empty());
        Ok(Self(Some(paths.map(real_path).collect::<Result<_, _>>()?)))
    }

    /// The path to open, if it is allowed.
    fn check(&self, path: &str) -> Option<PathBuf> {
        match &self.0 {
            _ if path.is_empty() => None,
            None => Some(PathBuf::from(path)),
            Some(roots) => fs::canonicalize(path).ok().filter(|real| roots.iter().any(|root| real.starts_with(root))),
        }
    }
}

#[cfg(test)]
mod tests;

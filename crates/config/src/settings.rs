//! Sources of static settings and their precedence: flags over environment over file. Settings are raw strings with an
//! origin here. The broker configuration parses them into typed values.

mod remote;
mod resolve;

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use thiserror::Error;

use crate::broker_key;
use crate::definition;
use crate::environment;
use crate::error::ConfigError;
use crate::mirror::{self, Mirror};
use crate::properties;
use crate::providers::is_provider_setting;
use crate::secrets::{self, HIDDEN};
use crate::suggest;
use crate::value;

/// The source of a setting, in order of rising precedence.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Origin {
    /// A built-in default for a start without a properties file.
    BuiltIn,
    /// A properties file.
    File {
        /// The file.
        path: PathBuf,
        /// Line of the entry, from 1.
        line: usize,
    },
    /// An environment variable.
    Environment {
        /// Its name.
        variable: String,
    },
    /// The command line.
    Flag {
        /// The flag as typed, without a secret: `--override num.partitions=0`.
        flag: String,
    },
}

/// Rank of the command line, the highest.
const FLAG: u8 = 3;

impl Origin {
    fn rank(&self) -> u8 {
        match self {
            Self::BuiltIn => 0,
            Self::File { .. } => 1,
            Self::Environment { .. } => 2,
            Self::Flag { .. } => FLAG,
        }
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::BuiltIn => f.write_str("built in"),
            Self::File { path, line } => write!(f, "{}, line {line}", path.display()),
            Self::Environment { variable } => write!(f, "environment variable {variable}"),
            Self::Flag { flag } => write!(f, "{flag}"),
        }
    }
}

/// One raw setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    /// Raw value.
    pub value: String,
    /// Where it was set.
    pub origin: Origin,
}

/// A configuration problem that does not prevent startup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Warning {
    /// The complete message.
    pub message: String,
}

/// A source of settings that cannot be read.
#[derive(Debug, Error)]
pub enum SettingsError {
    /// A properties file with a broken escape.
    #[error("{path}: {source}")]
    Properties {
        /// The file.
        path: PathBuf,
        /// The parse error.
        source: properties::MalformedEscape,
    },
    /// An override that is not `name=value`.
    #[error("--override {0}: expected name=value")]
    Override(String),
    /// A `--listen` without host and port.
    #[error("--listen {0}: expected HOST:PORT, such as localhost:9092, or :9092 for all interfaces")]
    Listen(String),
}

/// An invalid static setting that prevents startup, with its origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartError {
    /// The validation error.
    pub error: ConfigError,
    /// Where the setting was set, or `None` if it is missing.
    pub origin: Option<Origin>,
    /// A suggested fix.
    pub advice: Option<&'static str>,
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.origin {
            Some(origin) => write!(f, "{} ({origin})", self.error)?,
            None => write!(f, "{}", self.error)?,
        }
        self.advice.map_or(Ok(()), |advice| write!(f, "\n  {advice}"))
    }
}

impl std::error::Error for StartError {}

/// The memory that a process may use, such as the limit of its container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryLimit {
    /// The limit.
    pub bytes: u64,
    /// The number of nodes in the process, which share it equally.
    pub nodes: u16,
}

impl MemoryLimit {
    pub(crate) fn per_node(self) -> u64 {
        self.bytes / u64::from(self.nodes.max(1))
    }
}

/// The raw static settings by name.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    entries: BTreeMap<String, Setting>,
    has_file: bool,
    /// The value of `--listen`.
    listen: Option<String>,
    /// The original text of values that had provider references, by name. `None` until they are resolved.
    references: Option<BTreeMap<String, String>>,
    /// Warnings from reading and resolving.
    notes: Vec<Warning>,
    pub(crate) memory_limit: Option<MemoryLimit>,
}

impl Settings {
    /// Creates empty settings.
    pub fn new() -> Self {
        Self::default()
    }

    /// Lowers the defaults of the large buffers, so that they fit this limit.
    pub fn set_memory_limit(&mut self, limit: Option<MemoryLimit>) {
        self.memory_limit = limit;
    }

    /// Adds the text of a properties file. For a duplicate name, the last entry wins.
    ///
    /// # Errors
    /// A malformed unicode escape.
    pub fn file(&mut self, path: &Path, text: &str) -> Result<(), SettingsError> {
        self.has_file = true;
        let parsed =
            properties::parse(text).map_err(|source| SettingsError::Properties { path: path.to_owned(), source })?;
        let mut follows_stray = false;
        for property in secrets::hide_stray_lines(parsed) {
            let origin = Origin::File { path: path.to_owned(), line: property.line };
            let is_stray = property.value == HIDDEN && !is_known(&property.name);
            if !is_stray {
                self.set(property.name, property.value, origin);
            } else if !follows_stray {
                let advice = "to continue a value, end each of its lines but the last with a backslash";
                self.notes
                    .push(Warning { message: format!("ignoring text that is not a setting ({origin}); {advice}") });
            }
            follows_stray = is_stray;
        }
        Ok(())
    }

    /// Adds the `KAFKA_*` variables in `variables`, with their values unchanged.
    pub fn environment(&mut self, variables: impl IntoIterator<Item = (String, String)>) {
        for (variable, value) in variables {
            if let Some(name) = environment::configuration_name(&variable) {
                self.set(name, value, Origin::Environment { variable });
            }
        }
    }

    /// Adds the `KAFKA_*` variables among `variables` as the apache/kafka image reads them: as lines of a properties file.
    pub fn image_environment(&mut self, variables: impl IntoIterator<Item = (String, String)>) {
        for (variable, value) in variables {
            let Some(name) = environment::configuration_name(&variable) else { continue };
            let (value, further) = environment::parse_value(&value);
            let origin = Origin::Environment { variable };
            self.set(name, value, origin.clone());
            // The other lines are not quoted, since they may be part of a secret.
            let (known, unknown): (Vec<_>, Vec<_>) = further.into_iter().partition(|line| is_known(&line.name));
            if !unknown.is_empty() {
                self.notes.push(Warning { message: format!("the value ends at its first line break ({origin})") });
            }
            known.into_iter().for_each(|line| self.set(line.name, line.value, origin.clone()));
        }
    }

    /// Adds one `--override name=value`.
    ///
    /// # Errors
    /// A text without `=` or without name.
    pub fn override_flag(&mut self, text: &str) -> Result<(), SettingsError> {
        let parts = text.split_once('=').filter(|(name, _)| !name.trim().is_empty());
        let (name, value) = parts.ok_or_else(|| SettingsError::Override(secrets::redact_argument(text, &[])))?;
        let shown = if is_known(name.trim()) && !secrets::is_secret(name) { value } else { HIDDEN };
        self.set(name.trim().to_owned(), value.to_owned(), Origin::Flag { flag: format!("--override {name}={shown}") });
        Ok(())
    }

    /// `--data-dir DIR`: the one log directory.
    pub fn data_dir_flag(&mut self, dir: &str) {
        self.set("log.dirs".to_owned(), dir.to_owned(), Origin::Flag { flag: format!("--data-dir {dir}") });
    }

    /// `--listen ADDRESS`: `host:port`, or a listener list in Kafka's syntax. Replaces the listeners for clients and
    /// brokers, and keeps the controller listeners.
    ///
    /// # Errors
    /// An address without a port.
    pub fn listen_flag(&mut self, address: &str) -> Result<(), SettingsError> {
        let has_port =
            |endpoint: &String| endpoint.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
        let addresses = value::parse_list(address);
        if addresses.is_empty() || !addresses.iter().all(has_port) {
            return Err(SettingsError::Listen(address.to_owned()));
        }
        self.listen = Some(address.to_owned());
        Ok(())
    }

    /// Merges `--listen` into `listeners`.
    pub(crate) fn apply_listen_flag(&mut self) {
        let Some(address) = self.listen.take() else { return };
        let entries = |name| self.get(name).map_or_else(Vec::new, |setting| value::parse_list(&setting.value));
        let name_of = |listener: &str| listener.split_once("://").map(|(name, _)| name.to_uppercase());
        let controllers = entries("controller.listener.names");
        let (kept, replaced): (Vec<String>, Vec<String>) = entries("listeners")
            .into_iter()
            .partition(|listener| name_of(listener).is_some_and(|name| controllers.contains(&name)));
        let mut listeners = value::parse_list(&address);
        if let [endpoint] = &mut listeners[..]
            && !endpoint.contains("://")
        {
            let name = if let [one] = &replaced[..] { name_of(one) } else { None };
            *endpoint = format!("{}://{endpoint}", name.unwrap_or_else(|| "PLAINTEXT".to_owned()));
        }
        let is_replaced = |listener: &String| listeners.iter().any(|new| name_of(new) == name_of(listener));
        let kept: Vec<String> = kept.into_iter().filter(|listener| !is_replaced(listener)).collect();
        listeners.extend(kept);
        let origin = Origin::Flag { flag: format!("--listen {address}") };
        self.set("listeners".to_owned(), listeners.join(","), origin);
    }

    /// Sets a value unless a source with higher precedence has set it.
    pub fn set(&mut self, name: String, value: String, origin: Origin) {
        let stays = self.entries.get(&name).is_some_and(|present| present.origin.rank() > origin.rank());
        if !stays {
            self.entries.insert(name, Setting { value, origin });
        }
    }

    /// The setting of that name.
    pub fn get(&self, name: &str) -> Option<&Setting> {
        self.entries.get(name)
    }

    /// Whether a properties file is among the sources.
    pub fn has_file(&self) -> bool {
        self.has_file
    }

    /// All settings by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Setting)> {
        self.entries.iter().map(|(name, setting)| (name.as_str(), setting))
    }

    /// Warnings about the settings, including unknown names (with the closest known name) and a `--listen` that leaves
    /// `advertised.listeners` unchanged.
    pub fn warnings(&self) -> Vec<Warning> {
        let unknown =
            self.iter().filter(|(name, _)| !is_known(name) && !self.is_plugin_setting(name)).map(unknown_name);
        let advertised = self
            .get("advertised.listeners")
            .filter(|advertised| self.listen.is_some() && advertised.origin.rank() < FLAG);
        let advertised = advertised.map(|Setting { value, origin }| Warning {
            message: format!("advertised.listeners={value} ({origin}) is advertised to clients regardless of --listen"),
        });
        unknown.chain(advertised).chain(self.custom_assignors()).chain(self.notes.iter().cloned()).collect()
    }

    fn custom_assignors(&self) -> impl Iterator<Item = Warning> {
        let names = self.get("group.consumer.assignors").map(|setting| value::parse_list(&setting.value));
        names.into_iter().flatten().filter(|name| built_in_assignor(name).is_none()).map(|name| Warning {
            message: format!("group.consumer.assignors: {name} is not available; using uniform instead"),
        })
    }
}

pub(crate) fn is_known(name: &str) -> bool {
    const PROVIDER_SUFFIXES: [&str; 4] =
        [".class", ".param.allowed.paths", ".param.allowlist.pattern", ".param.separator"];
    broker_key::definition_of(name).is_some()
        || broker_key::listener_base(name).unwrap_or(name) == broker_key::URL_ENCODE
        || broker_key::AUTHORIZER_KEYS.contains(&name)
        || Mirror::split_key(name).is_some_and(|(_, setting)| setting == mirror::key::CLIENT_CONFIG)
        || (is_provider_setting(name) && PROVIDER_SUFFIXES.iter().any(|suffix| name.ends_with(suffix)))
}

/// The short name of an assignor that Kafka ships, given that name or its class.
pub(crate) fn built_in_assignor(name: &str) -> Option<&'static str> {
    match name {
        "uniform" | "org.apache.kafka.coordinator.group.assignor.UniformAssignor" => Some("uniform"),
        "range" | "org.apache.kafka.coordinator.group.assignor.RangeAssignor" => Some("range"),
        _ => None,
    }
}

fn unknown_name((name, setting): (&str, &Setting)) -> Warning {
    let nearest = suggest::nearest(name, definition::broker().iter().map(|d| d.name));
    let hint = nearest.map(|n| format!(", did you mean {n}?")).unwrap_or_default();
    Warning { message: format!("unknown configuration {name} ({}){hint}", setting.origin) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_win_over_environment_and_environment_over_file() {
        let mut settings = Settings::new();
        settings.override_flag("a=flag").unwrap();
        settings.environment([("KAFKA_A".into(), "env".into()), ("KAFKA_B".into(), "env".into())]);
        settings.file(Path::new("s.properties"), "a=file\nb=file\nc=1\nc=2").unwrap();
        let value = |name: &str| settings.get(name).unwrap().value.as_str();
        assert_eq!((value("a"), value("b"), value("c")), ("flag", "env", "2"));
        assert_eq!(settings.get("c").unwrap().origin.to_string(), "s.properties, line 4");
    }

    #[test]
    fn an_unknown_name_is_a_warning_with_the_nearest_name() {
        let mut settings = Settings::new();
        settings.file(Path::new("f"), "num.partition=3\nlog.dirs=/d").unwrap();
        let messages: Vec<_> = settings.warnings().into_iter().map(|w| w.message).collect();
        assert_eq!(messages, ["unknown configuration num.partition (f, line 1), did you mean num.partitions?"]);
    }

    #[test]
    fn a_listen_address_needs_a_port() {
        for address in ["localhost:9092", ":9092", "[::1]:0", "A://h:1,B://:2"] {
            assert!(Settings::new().listen_flag(address).is_ok(), "{address}");
        }
        for address in ["9092", "localhost", "", "A://h", "h:x", "h:1,h"] {
            let error = Settings::new().listen_flag(address).unwrap_err().to_string();
            assert!(error.contains("expected HOST:PORT"), "{error}");
        }
    }

    #[test]
    fn advertised_listeners_with_a_listen_flag_cause_a_warning() {
        let mut settings = Settings::new();
        settings.file(Path::new("f"), "advertised.listeners=PLAINTEXT://a:1").unwrap();
        assert!(settings.warnings().is_empty());
        settings.listen_flag("localhost:2").unwrap();
        let messages: Vec<_> = settings.warnings().into_iter().map(|w| w.message).collect();
        assert_eq!(
            messages,
            ["advertised.listeners=PLAINTEXT://a:1 (f, line 1) is advertised to clients regardless of --listen"]
        );
        settings.override_flag("advertised.listeners=PLAINTEXT://localhost:2").unwrap();
        assert!(settings.warnings().is_empty());
    }

    #[test]
    fn an_override_needs_a_name_and_a_value() {
        for text in ["a", "=b", " =b"] {
            assert!(Settings::new().override_flag(text).is_err(), "{text}");
        }
    }
}

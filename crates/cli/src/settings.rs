//! Builds the broker configuration from flags, the environment and a properties file.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{Context, Result};
use milena_config::broker::UnreachableReplicas;
use milena_config::{BrokerConfig, Settings, properties};
use milena_operations::units::config_value;

use crate::failure::Multiple;
use crate::output::warn;

/// The variable that the image's entry point sets to 1.
const IN_IMAGE: &str = "MILENA_IN_IMAGE";

/// The configuration sources. Flags override the environment, which overrides the file.
#[derive(clap::Args, Clone, Default)]
#[group(skip)]
pub struct Arguments {
    /// A Kafka properties file (server.properties).
    #[arg(long, short, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Overrides one config; can be repeated.
    #[arg(long = "override", value_name = "KEY=VALUE")]
    pub overrides: Vec<String>,
    /// Directory for records and metadata (log.dirs).
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Listen address for clients; replaces all listeners except the controller listeners.
    #[arg(long, value_name = "HOST:PORT")]
    pub listen: Option<String>,
    /// The environment variables that do not apply.
    #[arg(skip)]
    pub ignored_variables: Vec<String>,
}

impl Arguments {
    /// Loads the settings and validates them into a configuration. Warnings go to standard error.
    ///
    /// # Errors
    /// One message for each invalid value, or the error from reading the file.
    pub fn load(&self) -> Result<(Settings, BrokerConfig)> {
        let settings = self.settings()?;
        let config = validate(&settings)?;
        Ok((settings, config))
    }

    /// Loads the settings without validating them.
    ///
    /// # Errors
    /// The file cannot be read, or a config provider fails.
    pub fn settings(&self) -> Result<Settings> {
        let read = |path: &PathBuf| properties::read_text(path).with_context(|| format!("reading {}", path.display()));
        self.settings_with(&self.config.as_ref().map(read).transpose()?.unwrap_or_default())
    }

    /// As [`settings`](Self::settings), with this text for the file, which need not exist.
    ///
    /// # Errors
    /// A setting is malformed, or a config provider fails.
    pub fn settings_with(&self, file: &str) -> Result<Settings> {
        let mut settings = Settings::new();
        if let Some(path) = &self.config {
            settings.file(path, file)?;
        }
        let text = |text: OsString| properties::utf8_or_latin1(text.as_encoded_bytes()).into_owned();
        let variables = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
        let variables = variables.filter(|(name, _)| !self.ignored_variables.contains(name));
        match is_in_image() {
            true => settings.image_environment(variables),
            false => settings.environment(variables),
        }
        if let Some(dir) = &self.data_dir {
            settings.data_dir_flag(dir);
        }
        if let Some(address) = &self.listen {
            settings.listen_flag(address)?;
        }
        for text in &self.overrides {
            settings.override_flag(&without_unit(text))?;
        }
        settings.resolve()?;
        Ok(settings)
    }
}

/// Whether the container image has started this process.
pub fn is_in_image() -> bool {
    std::env::var_os(IN_IMAGE).is_some_and(|value| value == "1")
}

/// Converts the unit in `KEY=VALUE`. An invalid value is kept, so that validation reports it with its origin.
fn without_unit(assignment: &str) -> String {
    let convert = |(key, value): (&str, &str)| Some(format!("{key}={}", config_value(key.trim(), value).ok()?));
    assignment.split_once('=').and_then(convert).unwrap_or_else(|| assignment.to_owned())
}

/// Validates settings into a configuration. Warnings go to standard error.
///
/// # Errors
/// One message for each invalid value.
pub fn validate(settings: &Settings) -> Result<BrokerConfig> {
    for warning in settings.warnings() {
        warn(&warning.message);
    }
    match BrokerConfig::load(settings) {
        Ok(config) => Ok(config),
        Err(errors) => {
            let mut lines = Vec::new();
            for mut error in errors {
                let advice = error.advice.take();
                lines.push(error.to_string());
                lines.extend(advice.map(|advice| format!("  {advice}")));
            }
            Err(Multiple(lines).into())
        }
    }
}

/// Whether the configuration refers to controllers on other nodes.
pub fn has_other_controllers(config: &BrokerConfig) -> bool {
    !config.is_controller()
        || config.quorum_voters().len() > 1
        || config.controller_quorum_bootstrap_servers().len() > 1
        || config.controller_quorum_auto_join_enable()
}

/// The replication factors that a node which is a cluster by itself cannot meet.
pub fn unreachable_replicas(config: &BrokerConfig) -> Vec<UnreachableReplicas> {
    if config.is_broker() && !has_other_controllers(config) { config.unreachable_replicas(1) } else { Vec::new() }
}

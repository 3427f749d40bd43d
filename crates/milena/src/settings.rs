//! From flags, environment and file to a configuration.

use std::ffi::OsString;
use std::path::PathBuf;

use anyhow::{Context, Result};
use milena_config::{BrokerConfig, Settings, properties};

use crate::failure::Several;
use crate::output::{escape, print_error};

/// The variable that the image's entry point sets to 1.
const IN_IMAGE: &str = "MILENA_IN_IMAGE";

/// Where the configuration comes from. Flags win over the environment, the environment over the file.
#[derive(clap::Args)]
#[group(skip)]
pub struct Arguments {
    /// A properties file with Kafka's names (server.properties).
    #[arg(long, short, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Sets one key; can be given many times.
    #[arg(long = "override", value_name = "KEY=VALUE")]
    pub overrides: Vec<String>,
    /// Where records and metadata are kept (log.dirs).
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<String>,
    /// Where clients connect: takes the place of all listeners that are not the controllers'.
    #[arg(long, value_name = "HOST:PORT")]
    pub listen: Option<String>,
}

impl Arguments {
    /// The settings, and the configuration that they make. Warnings go to standard error.
    ///
    /// # Errors
    /// One message for every bad value, or what is wrong with the file.
    pub fn load(&self) -> Result<(Settings, BrokerConfig)> {
        let settings = self.settings()?;
        for warning in settings.warnings() {
            warn(&warning.message);
        }
        match BrokerConfig::load(&settings) {
            Ok(config) => Ok((settings, config)),
            Err(errors) => {
                let mut lines = Vec::new();
                for mut error in errors {
                    let advice = error.advice.take();
                    lines.push(error.to_string());
                    lines.extend(advice.map(|advice| format!("  {advice}")));
                }
                Err(Several(lines).into())
            }
        }
    }

    /// The settings as they are, whether they make sense or not.
    ///
    /// # Errors
    /// The file cannot be read, or a config provider fails.
    pub fn settings(&self) -> Result<Settings> {
        let mut settings = Settings::new();
        if let Some(path) = &self.config {
            let text = properties::read_text(path).with_context(|| format!("reading {}", path.display()))?;
            settings.file(path, &text)?;
        }
        let text = |text: OsString| properties::utf8_or_latin1(text.as_encoded_bytes()).into_owned();
        let variables = std::env::vars_os().map(|(name, value)| (text(name), text(value)));
        match std::env::var_os(IN_IMAGE).is_some_and(|value| value == "1") {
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
            settings.override_flag(text)?;
        }
        settings.resolve()?;
        Ok(settings)
    }
}

/// A warning on standard error, which nobody needs to read.
pub fn warn(message: &str) {
    print_error(&format!("milena: warning: {}\n", escape(message)));
}

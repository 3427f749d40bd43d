//! The client settings of a command: how files and flags are read, and which of a file's settings are withheld.
//!
//! Kafka's tools use only [`properties_in`]. Milena's commands also take units and the names of librdkafka.

mod ciphers;
mod librdkafka;
pub(crate) mod typos;

use std::path::Path;

use anyhow::{Context, Result};
use milena_config::properties::{self, Property};
use milena_config::providers;
use milena_config::secrets::hide_stray_lines;
use milena_operations::units::config_value;

pub(crate) use self::librdkafka::escape_credentials;
pub use self::librdkafka::{convert_credentials, java_name};
use crate::failure::usage;

pub(crate) const GROUP_ID: &str = "group.id";
pub(crate) const AUTO_COMMIT: &str = "enable.auto.commit";
pub(crate) const TRANSACTIONAL_ID: &str = "transactional.id";
/// A file may be an application's own. With these settings, a command would move its offsets or fence it.
pub(crate) const APPLICATION_KEYS: [&str; 4] = [GROUP_ID, "group.instance.id", AUTO_COMMIT, TRANSACTIONAL_ID];

/// Kafka configs. A later entry overrides an earlier one.
pub type Properties = Vec<(String, String)>;

/// The settings in a file for one of Milena's commands. Once all sources are joined, call [`convert_credentials`].
///
/// # Errors
/// The file cannot be read, a provider fails, or a unit does not fit its config.
pub fn read(path: &Path) -> Result<Properties> {
    normalize(properties_in(path)?).with_context(|| path.display().to_string())
}

/// Gives the settings of one source the names and the values of the Java client.
pub(crate) fn normalize(properties: Properties) -> Result<Properties> {
    without_units(librdkafka::rename(properties))
}

/// Adds the settings of a source with a higher precedence.
pub(crate) fn join(properties: &mut Properties, later: Properties) {
    librdkafka::remove_replaced(properties, &later);
    properties.extend(later);
}

/// Removes the [`APPLICATION_KEYS`] from the settings of a file.
pub(crate) fn remove_application_keys(properties: &mut Properties, is_profile: bool) {
    // Without this setting of `--command-config`, a look at a group's backlog with `-g` would commit it.
    let is_kept =
        |key: &str, value: &str| !is_profile && key == AUTO_COMMIT && !value.trim().eq_ignore_ascii_case("true");
    properties.retain(|(key, value)| !APPLICATION_KEYS.contains(&key.as_str()) || is_kept(key, value));
}

/// The entries of a client's file, as they are written.
///
/// # Errors
/// The file cannot be read or parsed.
pub fn entries(path: &Path) -> Result<Vec<Property>> {
    let context = || format!("reading {}", path.display());
    let text = properties::read_text(path).with_context(context)?;

    let parsed = properties::parse(&escape_credentials(&text));
    parsed.map_err(|error| std::io::Error::new(std::io::ErrorKind::InvalidData, error)).with_context(context)
}

/// The client settings in a file, with the references to its `config.providers` resolved.
///
/// # Errors
/// The file cannot be read, or a provider fails.
pub fn properties_in(path: &Path) -> Result<Properties> {
    let context = || format!("reading {}", path.display());
    let read = hide_stray_lines(entries(path)?);
    let mut properties: Properties = read.into_iter().map(|property| (property.name, property.value)).collect();
    providers::resolve_all(&mut properties).with_context(context)?;
    Ok(properties)
}

/// Converts config values such as `7d` and `100MiB` to numbers.
///
/// # Errors
/// A unit does not fit its config.
pub fn without_units(mut properties: Properties) -> Result<Properties> {
    for (key, value) in &mut properties {
        *value = config_value(key, value).map_err(|error| usage!("{error}"))?;
    }
    Ok(properties)
}

/// The last value of a setting, without surrounding blanks.
pub(crate) fn last<'p>(properties: &'p Properties, name: &str) -> Option<&'p str> {
    properties.iter().rfind(|(key, _)| key == name).map(|(_, value)| value.trim())
}

/// The properties as the builders take them.
pub fn pairs(properties: &Properties) -> impl Iterator<Item = (&str, &str)> {
    properties.iter().map(|(key, value)| (&**key, &**value))
}

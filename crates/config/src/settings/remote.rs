//! The static settings of tiered storage that depend on each other.

use super::{Settings, is_known};

const URL: &str = "milena.remote.storage.url";
const SWITCH: &str = "remote.log.storage.system.enable";

/// The keys that name the prefixes of Kafka's two plugins, and their defaults.
const PLUGIN_PREFIXES: [(&str, &str); 2] = [
    ("remote.log.storage.manager.impl.prefix", "rsm.config."),
    ("remote.log.metadata.manager.impl.prefix", "rlmm.config."),
];

impl Settings {
    /// Turns tiered storage on for a URL, unless the switch is set with the same or a higher precedence.
    pub(crate) fn apply_remote_storage_url(&mut self) {
        if let Some(url) = self.get(URL).filter(|url| !url.value.trim().is_empty())
            && self.get(SWITCH).is_none_or(|switch| switch.origin.rank() < url.origin.rank())
        {
            self.set(SWITCH.to_owned(), "true".to_owned(), url.origin.clone());
        }
    }

    /// Whether the key configures the store or the metadata topic. It has no definition, so its value is never shown.
    pub(crate) fn is_plugin_setting(&self, name: &str) -> bool {
        let prefixes = PLUGIN_PREFIXES.map(|(key, default)| self.get(key).map_or(default, |it| it.value.trim()));
        !is_known(name) && prefixes.iter().any(|prefix| name.starts_with(prefix))
    }
}

//! The keys below the prefix of one of Kafka's plugins. Any value may be a secret, so errors quote none.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::str::FromStr;

use milena_config::BrokerConfig;

use super::SettingsError;

/// Reading a key removes it.
pub(super) struct Plugin<'a> {
    prefix: &'a str,
    unread: BTreeMap<&'a str, &'a str>,
}

impl<'a> Plugin<'a> {
    pub(super) fn new(config: &'a BrokerConfig, prefix: Option<&'a str>) -> Self {
        let prefix = prefix.unwrap_or_default();
        let below =
            config.statics().iter().filter_map(|(name, value)| Some((name.strip_prefix(prefix)?, value.trim())));
        Self { prefix, unread: below.filter(|(_, value)| !value.is_empty()).collect() }
    }

    pub(super) fn invalid(&self, key: &str, reason: impl ToString) -> SettingsError {
        super::invalid(&format!("{}{key}", self.prefix), reason)
    }

    pub(super) fn text(&mut self, key: &str) -> Option<&'a str> {
        self.unread.remove(key)
    }

    pub(super) fn required(&mut self, key: &str) -> Result<&'a str, SettingsError> {
        self.text(key).ok_or_else(|| self.invalid(key, "it must be set"))
    }

    pub(super) fn flag(&mut self, key: &str) -> Result<Option<bool>, SettingsError> {
        let flag = self.text(key).map(|text| text.to_ascii_lowercase().parse()).transpose();
        flag.map_err(|_| self.invalid(key, "it must be true or false"))
    }

    pub(super) fn is_on(&mut self, key: &str) -> Result<bool, SettingsError> {
        Ok(self.flag(key)? == Some(true))
    }

    pub(super) fn number<T: FromStr + Ord + Display>(&mut self, key: &str, min: T) -> Result<Option<T>, SettingsError> {
        let Some(text) = self.text(key) else { return Ok(None) };
        let number = text.parse().ok().filter(|number| *number >= min);
        let reason = || format!("it must be a {}-bit integer of at least {min}", size_of::<T>() * 8);
        number.map(Some).ok_or_else(|| self.invalid(key, reason()))
    }

    /// The full names.
    pub(super) fn unread(&self) -> impl Iterator<Item = String> {
        self.unread.keys().map(|key| format!("{}{key}", self.prefix))
    }
}

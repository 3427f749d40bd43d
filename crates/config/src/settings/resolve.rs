//! The static values that depend on the machine: references to config providers, and log directories that Kafka created under
//! another name.

use std::collections::BTreeMap;
use std::path::Path;

use encoding_rs::mem::decode_latin1;

use super::{FLAG, Settings, StartError, Warning};
use crate::Overrides;
use crate::error::ConfigError;
use crate::providers::Providers;
use crate::value::java_trim;

/// Keys whose values name log directories.
const DIRECTORY_KEYS: [&str; 4] = ["cordoned.log.dirs", "log.dir", "log.dirs", "metadata.log.dir"];

impl Settings {
    /// Resolves references and finds log directories. Call it after all sources were added; a second call does nothing.
    ///
    /// # Errors
    /// A provider that is misconfigured or cannot read its file.
    pub fn resolve(&mut self) -> Result<(), StartError> {
        if self.references.is_some() {
            return Ok(());
        }
        let references = self.resolve_references().map_err(|error| {
            let origin = self.get(error.name()).map(|setting| setting.origin.clone());
            StartError { error, origin, advice: None }
        })?;
        self.references = Some(references);
        self.find_directories();
        Ok(())
    }

    /// Hides a provider's value in an error that quotes it as invalid.
    pub(crate) fn redact(&self, error: ConfigError) -> ConfigError {
        match self.references.as_ref().and_then(|references| references.get(error.name())) {
            Some(reference) if matches!(error, ConfigError::Invalid { .. }) => error.redacted(reference),
            _ => error,
        }
    }

    /// Returns the original text of the values that changed.
    fn resolve_references(&mut self) -> Result<Overrides, ConfigError> {
        let written =
            self.iter().map(|(name, setting)| (name.to_owned(), setting.value.clone())).collect::<BTreeMap<_, _>>();
        let mut providers = Providers::new(&written)?;
        let warning = |error| Warning { message: format!("{error}. No value can refer to this provider") };
        self.notes.extend(providers.unavailable().map(warning));
        let mut references = Overrides::new();
        for (name, setting) in &mut self.entries {
            let resolved = providers.resolve(name, &setting.value)?;
            // Text in a password may look like a reference by chance, so it is not quoted.
            if resolved.has_unresolved {
                let message = format!(
                    "{name} has a ${{provider:key}} reference that no provider in config.providers resolves; it is used as written"
                );
                self.notes.push(Warning { message });
            }
            if resolved.value != setting.value {
                references.insert(name.clone(), std::mem::replace(&mut setting.value, resolved.value));
            }
        }
        if let Some(address) = &mut self.listen {
            *address = providers.resolve("listeners", address)?.value;
        }
        Ok(references)
    }

    /// Kafka reads its file as ISO 8859-1, so `données` in a UTF-8 file is the directory `donnÃ©es`. The same holds for the
    /// variables of its image. That directory is used if it exists and the one that was meant is not formatted.
    fn find_directories(&mut self) {
        for name in DIRECTORY_KEYS {
            let Some(setting) = self.entries.get_mut(name).filter(|setting| setting.origin.rank() < FLAG) else {
                continue;
            };
            let mut find = |written: &str| {
                let (path, misread) = (java_trim(written), decode_latin1(java_trim(written).as_bytes()));
                if misread == path || !Path::new(&*misread).is_dir() {
                    return written.to_owned();
                }
                let is_formatted = |directory: &str| Path::new(directory).join("meta.properties").exists();
                let keep = is_formatted(path) || (Path::new(path).exists() && !is_formatted(&misread));
                let used = if keep { path } else { &misread };
                let message = format!("{name}: Kafka reads {path} as {misread}, which exists; using {used}");
                self.notes.push(Warning { message });
                used.to_owned()
            };
            setting.value = setting.value.split(',').map(&mut find).collect::<Vec<_>>().join(",");
        }
    }
}

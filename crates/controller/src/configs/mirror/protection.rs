//! Judges the configs that a mirror gives a protected copy.

use milena_config::mirror::{ConfigOwner, Mirror, Undo};
use milena_config::{Overrides, definition};
use milena_protocol::messages::incremental_alter_configs_request::TopicChange;

use crate::error::ApiError;
use crate::policies::{ConfigChecks, violated};
use crate::view::View;

/// The circumstances of a topic's change.
pub(super) struct Protection<'a> {
    pub(super) view: View<'a>,
    pub(super) checks: &'a ConfigChecks<'a>,
    pub(super) now_ms: i64,
}

impl Protection<'_> {
    /// Refuses the new `configs` if they keep fewer records, unless the source has taken back its last change. Adds the
    /// keys that will let it take back this one.
    pub(super) fn check(
        &self,
        mirror: &Mirror,
        change: &TopicChange<'_>,
        stored: &Overrides,
        configs: &mut Overrides,
    ) -> Result<(), ApiError> {
        let topic = &*change.name;
        let mut judged = configs.clone();
        for name in change.configs.iter().map(|config| &*config.name) {
            let Some((before, after)) = stored.get(name).zip(configs.get(name).cloned()) else { continue };
            if *before == after || mirror.config_owner(topic, name) != Some(ConfigOwner::Source) {
                continue;
            }

            if Undo::allows(stored, name, &after, self.now_ms) {
                judged.insert(name.to_owned(), before.clone());
                configs.remove(&Undo::key(name));
            } else if self.is_refused(topic, name, &after, before) {
                configs.insert(Undo::key(name), Undo { time_ms: self.now_ms, before, after: &after }.to_string());
            }
        }

        self.checks.check_copy(topic, &judged).map_err(violated)
    }

    fn is_refused(&self, topic: &str, name: &str, from: &str, to: &str) -> bool {
        let Some(config) = definition::topic().get(name) else { return false };
        let (Ok(from), Ok(to)) = (config.parse(from), config.parse(to)) else { return false };
        self.view.config.policies().check_protected_config(topic, name, &from, &to).is_err()
    }
}

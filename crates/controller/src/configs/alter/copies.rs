//! Rejects the config changes of a copied topic that its mirror would undo.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use milena_config::alter::Change;
use milena_config::mirror::{ConfigOwner, Mirror, TopicMirror, halts, is_kept};
use milena_metadata::SCHEMAS_TOPIC;

use crate::error::ApiError;
use crate::guarded::AlterableConfigs;
use crate::mirrors::refused;

/// The cluster's mirrors, parsed once for a request, which may change thousands of topics.
#[derive(Default)]
pub(super) struct Copies(OnceCell<BTreeMap<String, Mirror>>);

impl Copies {
    /// Fails for the first change of a config that the topic's mirror would set back.
    pub(super) fn check(&self, configs: &AlterableConfigs<'_>, changes: &[Change]) -> Result<(), ApiError> {
        let Some(mirror) = self.mirror_of(configs) else { return Ok(()) };
        let topic = &configs.resource().name;
        let mut followed =
            changes.iter().filter(|it| !configs.overrides().is_some_and(|stored| is_kept(stored, &it.name)));
        let owned = followed.find_map(|it| Some((&it.name, mirror.config_owner(topic, &it.name)?)));
        let Some((key, owner)) = owned else { return Ok(()) };

        let name = &mirror.name;
        let command = format!("`milena mirror alter {name} --set {key}=VALUE`, which applies to all of its topics");
        let remedy = match owner {
            ConfigOwner::Source if topic == SCHEMAS_TOPIC => "Change it at the source".to_owned(),
            ConfigOwner::Source => format!("Change it at the source, or run {command}"),
            ConfigOwner::Mirror => format!("Run {command}, or `--unset {key}` there"),
        };
        Err(refused(format!(
            "Topic {topic} is a copy, and mirror {name} would set its {key} back. {remedy}, or promote the topic first."
        )))
    }

    /// The mirror that sets the configs of this resource. A mirror sets none after a halt.
    fn mirror_of(&self, configs: &AlterableConfigs<'_>) -> Option<&Mirror> {
        let stored = configs.overrides().filter(|_| configs.is_existing_topic())?;
        let TopicMirror { state, origin } = TopicMirror::of(stored)?;
        if !state.is_mirrored() || halts(stored).next().is_some() {
            return None;
        }
        self.0.get_or_init(|| configs.mirrors()).get(&origin?.mirror)
    }
}

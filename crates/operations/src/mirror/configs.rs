//! The configs that a plan gives the copies: what is left out or translated, and what the target would reject.

use std::collections::BTreeMap;

use milena_client::admin::{ConfigResource, ConfigSource};
use milena_client::{Admin, Error};
use milena_config::Overrides;
use milena_config::mirror::{Adjustment, COPIED_CONFIGS, CopyConfigs, TIMESTAMP_DIFFERENCE};
use milena_protocol::ErrorCode;
use milena_protocol::messages::incremental_alter_configs_request::MirrorChange;

use super::change::{of_settings, send};
use super::{Mirror, MirrorError, Settings, key};
use crate::{SCHEMAS_TOPIC, abbreviate, throttle};

/// Topics in one DescribeConfigs request. Its response has all their defaults.
const DESCRIBED_AT_ONCE: usize = 500;

/// The configs of a topic in either cluster. They are empty if the user may not describe them.
#[derive(Default)]
pub(super) struct Described {
    pub effective: Overrides,
    /// Those that are set on the topic itself.
    own: Overrides,
}

pub(super) async fn describe(admin: &Admin, names: &[String]) -> Result<BTreeMap<String, Described>, Error> {
    let mut topics = BTreeMap::new();
    for names in names.chunks(DESCRIBED_AT_ONCE) {
        let resources = names.iter().map(|name| ConfigResource::topic(name.clone())).collect();
        for (resource, entries) in admin.describe_configs(resources, false).await? {
            let topic: &mut Described = topics.entry(resource.name).or_default();
            for entry in entries.unwrap_or_default() {
                let Some(value) = entry.value else { continue };
                if entry.source == ConfigSource::DynamicTopic {
                    topic.own.insert(entry.name.clone(), value.clone());
                }
                topic.effective.insert(entry.name, value);
            }
        }
    }
    Ok(topics)
}

/// The configs of a topic that the mirror is going to create.
pub(super) struct NewCopy {
    pub name: String,
    pub configs: CopyConfigs,
    /// Those that are set on the source's topic, and that the copy does not get.
    pub left_out: Overrides,
}

impl NewCopy {
    pub(super) fn new(mirror: &Mirror, name: String, source: Described) -> Self {
        let is_left_out = |key: &str| {
            // The user has chosen to leave out a retention. The throttles name brokers of the source.
            let is_expected =
                COPIED_CONFIGS.contains(&key) || key == TIMESTAMP_DIFFERENCE || throttle::REPLICAS.contains(&key);
            !is_expected && mirror.config_owner(&name, key).is_none()
        };
        let mut left_out = source.own;
        // The target's registry chooses the other configs of its topic.
        left_out.retain(|key, _| name != SCHEMAS_TOPIC && is_left_out(key));

        Self { configs: mirror.copy_configs(&name, source.effective), name, left_out }
    }
}

/// One warning for each config that is left out, and for each value that is translated.
pub(super) fn warnings(mirror: &Mirror, copies: &[NewCopy]) -> Vec<String> {
    let mut left_out = BTreeMap::<&str, Vec<String>>::new();
    let mut adjusted = BTreeMap::<&Adjustment, Vec<&str>>::new();
    for copy in copies {
        for (key, value) in &copy.left_out {
            left_out.entry(key).or_default().push(format!("{} ({value})", copy.name));
        }
        for adjustment in &copy.configs.adjustments {
            adjusted.entry(adjustment).or_default().push(&copy.name);
        }
    }

    let mut warnings = Vec::new();
    for (key, topics) in left_out {
        warnings.push(format!("{key} is not copied, and the source sets it on {}", abbreviate(topics)));
    }
    for (adjustment, topics) in adjusted {
        warnings.push(format!("{adjustment} in {}", abbreviate(topics)));
    }
    if !mirror.topic_configs.is_empty() && copies.iter().any(|copy| copy.name == SCHEMAS_TOPIC) {
        warnings.push(format!("--set does not apply to {SCHEMAS_TOPIC}"));
    }
    warnings
}

/// A change of a mirror's settings that the controller has accepted in a validation.
pub(super) struct Proposal<'a> {
    pub mirror: &'a Mirror,
    pub settings: &'a Settings,
    pub is_new: bool,
}

impl Proposal<'_> {
    /// One obstacle for each reason why the target would reject the configs of some topics.
    pub(super) async fn obstacles(
        &self,
        target: &Admin,
        topics: Vec<(&str, &Overrides)>,
    ) -> Result<Vec<String>, MirrorError> {
        if self.mirror.topic_configs.is_empty() {
            return Ok(Vec::new());
        }

        let mut by_configs = BTreeMap::<&Overrides, Vec<&str>>::new();
        for (name, configs) in topics.into_iter().filter(|(name, _)| *name != SCHEMAS_TOPIC) {
            by_configs.entry(configs).or_default().push(name);
        }

        let mut by_cause = BTreeMap::<String, Vec<&str>>::new();
        for (configs, names) in by_configs {
            if let Some(cause) = self.rejection(target, configs).await? {
                by_cause.entry(cause).or_default().extend(names);
            }
        }

        let remedy = "give another value, or set it only on the other topics with `milena config set`";
        let obstacle = |(cause, names)| format!("--set would block topic {}: {cause}; {remedy}", abbreviate(names));
        Ok(by_cause.into_iter().map(obstacle).collect())
    }

    /// The controller validates a mirror's overrides as the configs of a topic. Unlike a trial of CreateTopics, that needs
    /// no further right and no free name.
    async fn rejection(&self, target: &Admin, configs: &Overrides) -> Result<Option<String>, MirrorError> {
        let mut settings = self.settings.clone();
        for (name, value) in configs {
            settings.insert(format!("{}{name}", key::TOPIC_CONFIG), Some(value.clone()));
        }

        let change = MirrorChange { is_new: self.is_new, ..of_settings(&self.mirror.name, &settings) };
        match send(target, change, true).await {
            Err(MirrorError::Target(Error::Broker { code: ErrorCode::INVALID_CONFIG, message })) => {
                Ok(Some(message.as_deref().unwrap_or_default().trim_end_matches('.').to_owned()))
            }
            outcome => outcome.map(|_| None),
        }
    }
}

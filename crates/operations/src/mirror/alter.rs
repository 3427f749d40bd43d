//! Plans and makes a change of a mirror's settings.

use std::collections::BTreeSet;
use std::time::Duration;

use milena_client::Admin;
use milena_config::Overrides;
use milena_config::mirror::TOPIC_KEY;
use milena_protocol::messages::incremental_alter_configs_request::{CopiedConfig, MirrorChange, TopicChange};

use super::change::{self, of_settings, send};
use super::configs::{self, NewCopy, Proposal};
use super::logs::check_source;
use super::patterns::{self, AT_SOURCE, GROUPS, PatternMatch, TOPICS};
use super::selection::filter;
use super::{Mirror, MirrorError, MirrorReport, Notice, NoticeKind, Report, Settings, TopicReport, Wait, key};
use crate::{SCHEMAS_TOPIC, abbreviate};

const TOPIC_PATTERNS: [&str; 2] = [key::TOPICS, key::EXCLUDED_TOPICS];
const GROUP_PATTERNS: [&str; 2] = [key::GROUPS, key::EXCLUDED_GROUPS];
/// The scope of the names that stand in for those of the source.
const AT_TARGET: &str = "that this cluster knows";
/// Limit on the retries of a change during which topics keep changing their state.
const RETRY_TIME: Duration = Duration::from_secs(30);

/// The effects of a change.
#[derive(Debug, Clone, Default)]
pub struct Plan {
    /// All patterns of the topics if any of them changes, and the same for the groups.
    pub patterns: Vec<PatternMatch>,
    /// Effects that the user may not expect.
    pub warnings: Vec<String>,
    /// Why the plan cannot be executed, with the remedies.
    pub obstacles: Vec<String>,
}

/// Whether a change has patterns, so that its plan is better with the source.
pub fn has_patterns(settings: &Settings) -> bool {
    has_any(settings, TOPIC_PATTERNS) || has_any(settings, GROUP_PATTERNS)
}

fn has_any(settings: &Settings, keys: [&str; 2]) -> bool {
    keys.iter().any(|key| settings.contains_key(*key))
}

/// Has the controller validate the change. Without `source`, the patterns are compared with the names that the target knows.
pub async fn plan(
    target: &Admin,
    source: Option<&Admin>,
    report: &Report,
    name: &str,
    settings: &Settings,
) -> Result<Plan, MirrorError> {
    let old = report.mirror(name)?;
    send(target, of_settings(name, settings), true).await?;
    if let Some(source) = source {
        check_source(source, old).await?;
    }

    let planner = Planner { target, source, report, old, new: changed(old, settings), settings };
    let mut plan = Plan::default();
    if has_any(settings, TOPIC_PATTERNS) {
        Box::pin(planner.add_topics(&mut plan)).await?;
    }
    if has_any(settings, GROUP_PATTERNS) {
        Box::pin(planner.add_groups(&mut plan)).await?;
    }
    plan.warnings.extend(plan.patterns.iter().filter_map(|it| it.warning.clone()));

    Box::pin(planner.add_overrides(&mut plan)).await?;
    planner.add_removed_overrides(&mut plan);
    Ok(plan)
}

fn changed(old: &MirrorReport, settings: &Settings) -> Mirror {
    let kept = old.keys.iter().filter(|(key, _)| !settings.contains_key(*key));
    let given = settings.iter().filter_map(|(key, value)| Some((key, value.as_ref()?)));

    let mut mirror = Mirror { name: old.settings.name.clone(), ..Mirror::default() };
    for (key, value) in kept.chain(given) {
        mirror.set(key, value);
    }
    mirror
}

/// The topic configs that a change sets.
fn overrides(settings: &Settings) -> Overrides {
    let given =
        settings.iter().filter_map(|(key, value)| Some((key.strip_prefix(key::TOPIC_CONFIG)?, value.as_ref()?)));
    given.map(|(name, value)| (name.to_owned(), value.clone())).collect()
}

/// A halted topic may be the last copy, so a value that was meant for the others must not shorten its retention.
fn takes_overrides(topic: &TopicReport) -> bool {
    topic.state.is_mirrored() && topic.halts().next().is_none() && topic.name != SCHEMAS_TOPIC
}

struct Planner<'a> {
    target: &'a Admin,
    source: Option<&'a Admin>,
    report: &'a Report,
    old: &'a MirrorReport,
    new: Mirror,
    settings: &'a Settings,
}

impl Planner<'_> {
    fn proposal(&self) -> Proposal<'_> {
        Proposal { mirror: &self.new, settings: self.settings, is_new: false }
    }

    async fn add_topics(&self, plan: &mut Plan) -> Result<(), MirrorError> {
        if self.new.is_promoted {
            plan.warnings.push(format!("mirror {} is promoted, so it creates no topics", self.new.name));
        }
        let Some(source) = self.source else {
            plan.patterns.extend(TOPICS.matches(&self.new.topics, &self.known_topics(), AT_TARGET));
            return Ok(());
        };

        let topics = patterns::source_topics(source).await.map_err(MirrorError::Source)?;
        let mut names = Vec::from_iter(topics.into_iter().map(|topic| topic.name));
        plan.patterns.extend(TOPICS.matches(&self.new.topics, &names, AT_SOURCE));

        names.retain(|name| {
            self.new.selects_topic(name)
                && !self.old.settings.selects_topic(name)
                && !self.report.topics.contains_key(name)
        });
        let described = configs::describe(source, &names).await.map_err(MirrorError::Source)?;
        let added = Vec::from_iter(described.into_iter().map(|(name, it)| NewCopy::new(&self.new, name, it)));
        plan.warnings.extend(configs::warnings(&self.new, &added));

        let values = added.iter().map(|copy| (&*copy.name, &copy.configs.values)).collect();
        plan.obstacles.extend(self.proposal().obstacles(self.target, values).await?);
        Ok(())
    }

    /// The mirror's topics, and those of the source that the brokers cannot create.
    fn known_topics(&self) -> Vec<String> {
        let is_uncopied = |notice: &Notice| notice.known_kind().is_some_and(NoticeKind::is_uncopied_topic);
        let reported = self.old.notices().iter().filter(|it| is_uncopied(it) && !it.resource.is_empty());
        let copies = self.report.topics_of(self.old).map(|topic| &topic.name);
        copies.chain(reported.map(|it| &it.resource)).collect::<BTreeSet<_>>().into_iter().cloned().collect()
    }

    async fn add_groups(&self, plan: &mut Plan) -> Result<(), MirrorError> {
        let groups = &self.new.groups;
        let (names, scope) = match self.source {
            Some(source) => (patterns::source_groups(source, groups).await.map_err(MirrorError::Source)?, AT_SOURCE),
            None => (self.known_groups().await, AT_TARGET),
        };
        plan.patterns.extend(GROUPS.matches(groups, &names, scope));

        // New patterns replace the earlier ones, which is easy to miss. An exclusion is explicit.
        let included = filter(&groups.included);
        let dropped =
            abbreviate(names.iter().filter(|it| self.old.settings.groups.matches(it) && !included.matches(it)));
        if !dropped.is_empty() {
            plan.warnings.push(format!("the offsets of these groups are no longer copied: {dropped}"));
        }
        Ok(())
    }

    /// They only serve warnings, so a broker that is down must not fail the change.
    async fn known_groups(&self) -> Vec<String> {
        let listed = self.target.skipping(&self.report.unresponsive).list_groups(&[], &[]).await;
        let mut names = Vec::from_iter(listed.unwrap_or_default().into_iter().map(|group| group.id));
        names.sort();
        names
    }

    /// The effect of `--set` on the topics that exist.
    async fn add_overrides(&self, plan: &mut Plan) -> Result<(), MirrorError> {
        let overrides = overrides(self.settings);
        if overrides.is_empty() {
            return Ok(());
        }

        let topics = self.report.topics_of(self.old);
        let skipped = abbreviate(topics.clone().filter(|it| !takes_overrides(it)).map(|it| &it.name));
        if !skipped.is_empty() {
            plan.warnings.push(format!(
                "--set does not apply to {skipped}; `milena config set` changes a halted or promoted topic"
            ));
        }

        let names = Vec::from_iter(topics.filter(|it| takes_overrides(it)).map(|it| it.name.clone()));
        let mut described = configs::describe(self.target, &names).await?;
        for topic in described.values_mut() {
            topic.effective.extend(overrides.clone());
        }
        let values = described.iter().map(|(name, topic)| (&**name, &topic.effective)).collect();
        plan.obstacles.extend(self.proposal().obstacles(self.target, values).await?);
        Ok(())
    }

    /// The effect of `--unset`.
    fn add_removed_overrides(&self, plan: &mut Plan) {
        let removed = self.settings.iter().filter(|(_, value)| value.is_none());
        for name in removed.filter_map(|(key, _)| key.strip_prefix(key::TOPIC_CONFIG)) {
            if !self.old.settings.topic_configs.contains_key(name) {
                plan.warnings.push(format!("mirror {} has no --set {name}", self.new.name));
                continue;
            }

            let topics = self.report.topics_of(self.old).filter(|it| takes_overrides(it)).map(|it| &it.name);
            let kept = abbreviate(topics.filter(|topic| self.new.config_owner(topic, name).is_none()));
            if !kept.is_empty() {
                plan.warnings.push(format!("these topics keep their {name} until `milena config unset`: {kept}"));
            }
        }
    }
}

/// Changes the settings, and in the same commit the overridden configs of the copies. The brokers apply those only while
/// they can read the source, so they would be missing after a failover.
pub async fn execute(target: &Admin, name: &str, settings: &Settings, validate_only: bool) -> Result<(), MirrorError> {
    let overrides = overrides(settings);
    if overrides.is_empty() {
        return change::alter(target, name, settings, validate_only).await;
    }

    let mut wait = Wait::new(RETRY_TIME);
    loop {
        let report = Report::read(target).await?;
        let copies = report.topics_of(report.mirror(name)?).filter(|it| takes_overrides(it));
        let topics = copies.map(|topic| with_configs(topic, &overrides)).collect();

        match send(target, MirrorChange { topics, ..of_settings(name, settings) }, validate_only).await {
            Err(error) if error.is_stale() => wait.pause(vec![error.to_string()]).await?,
            outcome => return outcome.map(drop),
        }
    }
}

fn with_configs<'a>(topic: &'a TopicReport, configs: &'a Overrides) -> TopicChange<'a> {
    let configs = configs.iter().map(|(name, value)| CopiedConfig { name: name.into(), value: Some(value.into()) });
    TopicChange {
        name: (&topic.name).into(),
        topic_id: topic.id,
        expected: topic.keys.get(TOPIC_KEY).map(Into::into),
        configs: configs.collect(),
        ..Default::default()
    }
}

//! Reads topic policies. A Kafka broker reports none.

use std::collections::{BTreeMap, BTreeSet};

use milena_client::admin::{ConfigChange, ConfigSource};
use milena_client::{Admin, Error, Target, TopicPattern};
use milena_config::Overrides;
use milena_config::alter::Resource;
use milena_config::mirror::NameFilter;
use milena_config::policy::{self, DIFFERING_KEYS_KEY, Policies, Policy, QUERY_KEY, Violation};
use milena_protocol::ErrorCode;

use crate::configs::{Cleanup, describe};
use crate::{abbreviate, enumerate, throttle};

/// Up to this many topics of a policy are all named.
const MAX_SELECTED_SHOWN: usize = 50;

/// The policies of each topic that has any. This needs DescribeConfigs on the topic, and no right on the cluster.
pub async fn of_topics(admin: &Admin, names: &[String]) -> Result<BTreeMap<String, Policies>, Error> {
    let described = describe(admin, Target::Any, Resource::Topic, names, &[QUERY_KEY]).await?;
    let parsed = described.into_iter().map(|(name, rules)| (name, Policies::parse(&[&rules])));
    Ok(parsed.filter(|(_, policies)| !policies.all().is_empty()).collect())
}

/// The policies of one topic, as far as they can be read.
pub async fn of_topic(admin: &Admin, name: &str) -> Policies {
    of_topics(admin, &[name.to_owned()]).await.unwrap_or_default().remove(name).unwrap_or_default()
}

/// The protection for which DeleteRecords has failed, whose response has no message.
pub async fn explain_kept_records(admin: &Admin, topic: &str, error: &Error) -> Option<Violation> {
    if error.code() != Some(ErrorCode::POLICY_VIOLATION) {
        return None;
    }
    of_topic(admin, topic).await.check_record_deletion(topic).err()
}

/// Which of these topics are protected. It leaves out those whose configs the login may not read, so that a list of topics
/// does not log a denial for each.
pub async fn protected(admin: &Admin, names: &[String]) -> Result<BTreeSet<String>, Error> {
    let all = Cleanup::read(admin, names).await?.into_iter();
    Ok(all.filter(|(_, cleanup)| cleanup.is_protected).map(|(name, _)| name).collect())
}

/// What a change of the cluster's defaults does to the topics' policies.
#[derive(Debug, Default)]
pub struct Effects {
    /// For each policy that it changes, a sentence with the topics that the policy then selects.
    pub selections: Vec<String>,
    /// The topics that lose their protection, and the near misses of patterns.
    pub warnings: Vec<String>,
}

/// Changes nothing. It needs DescribeConfigs on the cluster.
pub async fn effects_of(admin: &Admin, changes: &[ConfigChange]) -> Result<Effects, Error> {
    let edits = Vec::from_iter(changes.iter().filter_map(|change| match change {
        ConfigChange::Set(name, value) if policy::is_key(name) => Some((name, Some(value))),
        ConfigChange::Delete(name) if policy::is_key(name) => Some((name, None)),
        _ => None,
    }));
    let mut effects = Effects::default();
    if edits.is_empty() {
        return Ok(effects);
    }

    let mut keys = BrokerKeys::read_any(admin).await?;
    let before = keys.policies();
    for (name, value) in &edits {
        keys.dynamic.remove(*name);
        keys.dynamic.extend(value.map(|value| (String::clone(name), value.clone())));
    }
    let after = keys.policies();

    let listed = admin.list_topics().await?;
    let names = Vec::from_iter(listed.iter().map(|topic| topic.name.as_str()).collect::<BTreeSet<_>>());
    let unprotected = names.iter().filter(|it| before.check_deletion(it).is_err() && after.check_deletion(it).is_ok());
    let unprotected = abbreviate(unprotected);
    if !unprotected.is_empty() {
        effects.warnings.push(format!("these topics lose their protection: {unprotected}"));
    }

    let changed = edits.iter().filter_map(|(name, _)| Some(policy::split_key(name).ok()?.0)).collect::<BTreeSet<_>>();
    for policy in after.all().iter().filter(|policy| changed.contains(&*policy.name)) {
        effects.selections.push(selection(policy, &names));
        effects.warnings.extend(near_misses(policy, &names));
        effects.warnings.extend(lowerable(policy, &names));
    }
    Ok(effects)
}

fn selection(policy: &Policy, topics: &[&str]) -> String {
    let selected = Vec::from_iter(topics.iter().filter(|topic| policy.topics().matches(topic)));
    let start = format!("policy {} selects {} of {} topics", policy.name, selected.len(), topics.len());
    match selected.len() {
        0 => start,
        1..=MAX_SELECTED_SHOWN => format!("{start}: {}", enumerate(selected)),
        _ => format!("{start}: {}; `milena policy list -o json` has all", abbreviate(selected)),
    }
}

/// A sentence on the topics whose retention a policy does not guard, if it lists any.
fn lowerable(policy: &Policy, topics: &[&str]) -> Option<String> {
    if policy.lowerable().is_empty() {
        return None;
    }
    let listed =
        abbreviate(topics.iter().filter(|it| policy.topics().matches(it) && policy.allows_lower_retention(it)));
    Some(if listed.is_empty() {
        format!("{} takes names, and has none of a topic that policy {} protects", policy::LOWERABLE, policy.name)
    } else {
        format!("policy {} allows a lower retention of: {listed}", policy.name)
    })
}

/// A sentence for each pattern that selects fewer topics than it does in Kafka's tools, where it is a regular expression.
pub(crate) fn near_misses(policy: &Policy, topics: &[&str]) -> Vec<String> {
    let filter = policy.topics();
    let is_excluded = |topic: &str| !NameFilter { included: Vec::new(), ..filter.clone() }.matches(topic);
    let sentences = filter.included.iter().filter(|pattern| pattern.contains(['.', '*'])).filter_map(|pattern| {
        let regex = TopicPattern::new(pattern).ok()?;
        let missed = topics.iter().filter(|it| regex.is_match(it) && !filter.matches(it) && !is_excluded(it));
        let missed = abbreviate(missed);
        (!missed.is_empty()).then(|| {
            format!(
                "policy {} does not select {missed}, although `{pattern}` does as a regular expression; in a policy, a dot \
                 is a dot and * is any text",
                policy.name
            )
        })
    });
    sentences.collect()
}

/// A policy's name and rules in one line.
pub fn summary(policy: &Policy) -> String {
    format!("{}: {}", policy.name, rules(policy).join(" "))
}

/// A policy's rules, each as `setting=value`.
pub fn rules(policy: &Policy) -> Vec<String> {
    let mut rules = Vec::from_iter(policy.rules.iter().map(|(setting, value)| format!("{setting}={value}")));
    if !policy.lowerable().is_empty() {
        rules.push(format!("{}={}", policy::LOWERABLE, policy.lowerable().join(",")));
    }
    rules
}

/// The keys of policies as one broker has them.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct BrokerKeys {
    /// The keys of its properties file.
    pub statics: Overrides,
    /// The cluster-wide ones.
    pub dynamic: Overrides,
    /// The keys that are stored for this broker alone, and have no effect.
    pub misplaced: Overrides,
    /// The static keys that the active controller lacks, or has alone or with another value, each with its value.
    pub differing: BTreeMap<String, Option<String>>,
    /// Whether it hides their values, as a broker does with keys that it does not know.
    pub are_unknown: bool,
}

impl BrokerKeys {
    /// This needs DescribeConfigs on the cluster.
    pub async fn read(admin: &Admin, broker: i32) -> Result<Self, Error> {
        let mut keys = Self::default();
        for (_, entries) in admin.describe_configs(vec![throttle::broker(broker)], true).await? {
            for entry in entries?.into_iter().filter(|entry| policy::is_key(&entry.name)) {
                keys.are_unknown |= entry.sensitive;
                for synonym in entry.synonyms {
                    let layer = match synonym.source {
                        ConfigSource::StaticBroker => &mut keys.statics,
                        ConfigSource::DynamicDefaultBroker => &mut keys.dynamic,
                        _ => &mut keys.misplaced,
                    };
                    layer.extend(synonym.value.map(|value| (synonym.name, value)));
                }
            }
        }

        let name = [broker.to_string()];
        let described = describe(admin, Target::Broker(broker), Resource::Broker, &name, &[DIFFERING_KEYS_KEY]).await?;
        for values in described.values() {
            let names = values.get(DIFFERING_KEYS_KEY).into_iter().flat_map(|list| list.split(','));
            keys.differing.extend(names.map(|key| (key.to_owned(), values.get(key).cloned())));
        }
        Ok(keys)
    }

    /// The policies of the first broker that runs.
    pub async fn read_any(admin: &Admin) -> Result<Self, Error> {
        let mut outcome = Err(ErrorCode::BROKER_NOT_AVAILABLE.into());
        for broker in admin.describe_cluster().await?.brokers {
            outcome = Self::read(admin, broker.id).await;
            if !outcome.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::BROKER_NOT_AVAILABLE)) {
                break;
            }
        }
        outcome
    }

    /// The policies as the active controller enforces them.
    pub fn policies(&self) -> Policies {
        let mut statics = self.statics.clone();
        statics.retain(|key, _| !self.differing.contains_key(key));
        statics.extend(self.differing.iter().filter_map(|(key, value)| Some((key.clone(), value.clone()?))));
        Policies::parse(&[&statics, &self.dynamic])
    }
}

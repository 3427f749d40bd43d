//! Topic policies: the cluster-wide keys `milena.policy.NAME.*`, which protect topics and bound their sizes and configs.

mod bound;
mod keys;
mod selection;
mod verdicts;

pub(crate) use keys::definition;
pub use keys::{
    DIFFERING_KEYS_KEY, LOWERABLE, QUERY_KEY, UNENFORCING_NODES_KEY, check_changes, is_key, key, other_entries,
    split_key,
};
pub use verdicts::{COMPACTION_CONFIGS, RETENTION_MS, TopicClass, Violation, is_only_compacted};

use std::collections::BTreeMap;

use self::bound::Bound;
use self::selection::Selection;
use crate::Overrides;
use crate::error::ConfigError;
use crate::name_filter::NameFilter;

/// Limit on the policies of a cluster. A set of them fits into a `u128`.
const MAX_POLICIES: usize = 100;

/// Whether a broker's setting is a default that decides which records a topic deletes.
pub fn is_retention_default(key: &str) -> bool {
    matches!(
        key,
        "log.cleaner.delete.retention.ms"
            | "log.cleaner.max.compaction.lag.ms"
            | "log.cleaner.min.compaction.lag.ms"
            | "log.cleanup.policy"
            | "log.retention.bytes"
            | "log.retention.hours"
            | "log.retention.minutes"
            | "log.retention.ms"
    )
}

/// The rules for some topics.
#[derive(Debug, Clone, Default)]
pub struct Policy {
    /// The name, which has no dot.
    pub name: String,
    /// Its valid settings as they were written, without those that name topics.
    pub rules: Overrides,
    topics: NameFilter,
    protects: bool,
    /// The patterns of the protected topics whose own retention may be lowered.
    lowerable: Vec<String>,
    forbids_creation: bool,
    min_replication_factor: Option<usize>,
    max_partitions: Option<usize>,
    max_total_partitions: Option<usize>,
    /// By topic config.
    bounds: BTreeMap<&'static str, Bound>,
}

impl Policy {
    /// The policy's `topics` and `exclude`.
    pub fn topics(&self) -> &NameFilter {
        &self.topics
    }

    /// Whether it protects its topics.
    pub fn protects(&self) -> bool {
        self.protects
    }

    /// Whether it protects a topic, but lets its own retention be lowered.
    pub fn allows_lower_retention(&self, topic: &str) -> bool {
        self.protects && self.lowerable.iter().any(|pattern| crate::name_filter::matches(pattern, topic))
    }

    /// The policy's `allow.lower.retention`.
    pub fn lowerable(&self) -> &[String] {
        &self.lowerable
    }

    /// The patterns with which it protects none of these topics, as after a typo.
    pub fn unmatched_patterns(&self, topics: &[&str]) -> Vec<&str> {
        let patterns = self.topics.included.iter().map(String::as_str).filter(|_| self.protects);
        patterns.filter(|pattern| !topics.iter().any(|topic| crate::name_filter::matches(pattern, topic))).collect()
    }
}

/// The policies of a cluster. All that select a topic apply to it.
#[derive(Debug, Default)]
pub struct Policies {
    all: Vec<Policy>,
    selection: Selection,
    errors: Vec<ConfigError>,
}

impl Policies {
    /// The policies in layers of broker settings, of which the last wins. An invalid key is skipped alone.
    pub fn parse(layers: &[&Overrides]) -> Self {
        let mut policies = Self::default();
        for (key, value) in layers.iter().flat_map(|layer| entries(layer)) {
            if let Err(error) = policies.set(key, value) {
                policies.errors.push(error);
            }
        }

        policies.selection = Selection::new(policies.all.iter().map(|policy| &policy.topics));
        policies
    }

    fn set(&mut self, key: &str, value: &str) -> Result<(), ConfigError> {
        let (name, _) = split_key(key)?;
        match self.all.binary_search_by(|policy| policy.name.as_str().cmp(name)) {
            Ok(position) => self.all[position].set(key, value),
            Err(_) if self.all.len() == MAX_POLICIES => Err(keys::too_many(key)),
            Err(position) => {
                let mut policy = Policy { name: name.to_owned(), ..Policy::default() };
                policy.set(key, value)?;
                self.all.insert(position, policy);
                Ok(())
            }
        }
    }

    /// All policies, ascending by name.
    pub fn all(&self) -> &[Policy] {
        &self.all
    }

    /// Why keys were skipped.
    pub fn errors(&self) -> &[ConfigError] {
        &self.errors
    }

    /// The policies that select a topic, which need not exist.
    pub fn of<'a>(&'a self, topic: &str) -> impl Iterator<Item = &'a Policy> + use<'a> {
        self.selection.positions(topic).map(|position| &self.all[position])
    }
}

/// The keys of policies among broker settings.
pub(crate) fn entries(settings: &Overrides) -> impl Iterator<Item = (&String, &String)> {
    settings.iter().filter(|(name, _)| is_key(name))
}

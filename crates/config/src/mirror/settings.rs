//! A mirror's settings: the cluster-wide keys `milena.mirror.NAME.*`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::{CopiedGroup, below};
use crate::Overrides;
use crate::name_filter::{NameFilter, matches};

const PREFIX: &str = "milena.mirror.";
/// A string of a record has up to 32,767 bytes.
const MAX_GROUP_ID_BYTES: usize = 32_000;

/// The keys below `milena.mirror.NAME.`. A list has one entry per line, because a group's name may have commas.
pub mod key {
    /// The source's addresses.
    pub const BOOTSTRAP_SERVERS: &str = "bootstrap.servers";
    /// Some addresses that the source has advertised, for when the given ones are down. Only the brokers store them.
    pub const SOURCE_BROKERS: &str = "source.brokers";
    /// The source's cluster id. It never changes.
    pub const CLUSTER_ID: &str = "source.cluster.id";
    /// Patterns of the copied topics.
    pub const TOPICS: &str = "topics";
    /// Patterns of the topics that are left out.
    pub const EXCLUDED_TOPICS: &str = "topics.exclude";
    /// Patterns of the copied groups.
    pub const GROUPS: &str = "groups";
    /// Patterns of the groups that are left out.
    pub const EXCLUDED_GROUPS: &str = "groups.exclude";
    /// Whether ACLs are copied.
    pub const ACLS: &str = "acls";
    /// Whether the source's log start and retention are ignored.
    pub const OWN_RETENTION: &str = "own.retention";
    /// Bytes per second and broker.
    pub const THROTTLE: &str = "throttle";
    /// Whether the source is left alone.
    pub const PAUSED: &str = "paused";
    /// Whether the whole mirror was promoted.
    pub const PROMOTED: &str = "promoted";
    /// Followed by the name of a promoted topic.
    pub const PROMOTED_TOPIC: &str = "promoted.topic.";
    /// Whether the source has lost all copied topics, so that its ACLs and group configs are no longer copied.
    pub const SOURCE_EMPTIED: &str = "source.emptied";
    /// Followed by a config, a colon and a group. It has the value that was last copied.
    pub const GROUP_CONFIG: &str = "group.config.";
    /// Followed by a group whose configs have not been compared since a rejoin.
    pub const REJOINED_GROUP: &str = "group.rejoined.";
    /// Followed by a topic config that overrides the source's.
    pub const TOPIC_CONFIG: &str = "topic.config.";
    /// Followed by a property of the source's client.
    pub const CLIENT: &str = "client.";
    /// Only in a broker's own settings: the path of a file with all properties of the source's client.
    pub const CLIENT_CONFIG: &str = "client.config";
}

/// What a mirror copies, and from where.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Mirror {
    /// The name, which has no dot.
    pub name: String,
    /// The source's addresses.
    pub bootstrap_servers: String,
    /// Some addresses that the source has advertised, which commas separate.
    pub source_brokers: String,
    /// The source's cluster id.
    pub cluster_id: String,
    /// The properties of the source's client, with its secrets.
    pub client: Overrides,
    /// The topics to create.
    pub topics: NameFilter,
    /// The groups whose offsets are copied.
    pub groups: NameFilter,
    /// Topic configs that override the source's.
    pub topic_configs: Overrides,
    /// Whether ACLs are copied.
    pub copies_acls: bool,
    /// Whether the source's log start and retention are ignored.
    pub has_own_retention: bool,
    /// Bytes per second and broker.
    pub throttle: Option<u64>,
    /// Whether the source is left alone.
    pub is_paused: bool,
    /// Whether the whole mirror was promoted. It then creates no topics and copies no ACLs, until a topic rejoins.
    pub is_promoted: bool,
    /// The promoted topics, which are not created again after a deletion.
    pub promoted_topics: BTreeSet<String>,
    /// Whether the source has lost all copied topics. Nothing that it lacks is then removed here, until a topic rejoins.
    pub is_source_emptied: bool,
    /// The groups whose configs follow the source, by id.
    pub copied_groups: BTreeMap<String, CopiedGroup>,
}

impl Mirror {
    /// The cluster-wide key of a mirror's setting.
    pub fn key(name: &str, setting: &str) -> String {
        format!("{PREFIX}{name}.{setting}")
    }

    /// The mirror's name and the setting of a cluster-wide key.
    pub fn split_key(key: &str) -> Option<(&str, &str)> {
        key.strip_prefix(PREFIX)?.split_once('.')
    }

    /// Whether the value of a setting must not be shown.
    pub fn is_secret(setting: &str) -> bool {
        setting.strip_prefix(key::CLIENT).is_some_and(|name| !matches!(name, "security.protocol" | "sasl.mechanism"))
    }

    /// Whether only the brokers need a setting, so that reports leave it out.
    pub fn is_bookkeeping(setting: &str) -> bool {
        setting == key::SOURCE_BROKERS
            || [key::GROUP_CONFIG, key::REJOINED_GROUP].iter().any(|it| setting.starts_with(it))
    }

    /// The mirrors in the cluster-wide configs, by name.
    pub fn all(cluster: &Overrides) -> BTreeMap<String, Self> {
        let mut mirrors = BTreeMap::new();
        for (key, value) in below(cluster, PREFIX) {
            let Some((name, setting)) = key.split_once('.') else { continue };
            let named = || Self { name: name.to_owned(), ..Self::default() };
            mirrors.entry(name.to_owned()).or_insert_with(named).set(setting, value);
        }
        mirrors
    }

    /// Applies a setting. Returns `None` if it is unknown or malformed.
    pub fn set(&mut self, setting: &str, value: &str) -> Option<()> {
        let list = || value.lines().map(str::to_owned).collect();
        match setting {
            key::BOOTSTRAP_SERVERS => self.bootstrap_servers = value.to_owned(),
            key::SOURCE_BROKERS => self.source_brokers = value.to_owned(),
            key::CLUSTER_ID => self.cluster_id = value.to_owned(),
            key::TOPICS => self.topics.included = list(),
            key::EXCLUDED_TOPICS => self.topics.excluded = list(),
            key::GROUPS => self.groups.included = list(),
            key::EXCLUDED_GROUPS => self.groups.excluded = list(),
            key::ACLS => self.copies_acls = value.parse().ok()?,
            key::OWN_RETENTION => self.has_own_retention = value.parse().ok()?,
            key::THROTTLE => self.throttle = Some(value.parse().ok().filter(|rate| *rate > 0)?),
            key::PAUSED => self.is_paused = value.parse().ok()?,
            key::PROMOTED => self.is_promoted = value.parse().ok()?,
            key::SOURCE_EMPTIED => self.is_source_emptied = value.parse().ok()?,
            _ => {
                if let Some(topic) = setting.strip_prefix(key::PROMOTED_TOPIC) {
                    self.promoted_topics.insert(topic.to_owned());
                } else if let Some(name) = setting.strip_prefix(key::TOPIC_CONFIG) {
                    self.topic_configs.insert(name.to_owned(), value.to_owned());
                } else if let Some(group) = setting.strip_prefix(key::REJOINED_GROUP) {
                    self.copied_groups.entry(group.to_owned()).or_default().has_rejoined = true;
                } else if let Some(config) = setting.strip_prefix(key::GROUP_CONFIG) {
                    let (name, group) = config.split_once(':')?;
                    let copied = self.copied_groups.entry(group.to_owned()).or_default();
                    copied.values.insert(name.to_owned(), value.to_owned());
                } else {
                    self.client.insert(setting.strip_prefix(key::CLIENT)?.to_owned(), value.to_owned());
                }
            }
        }
        Some(())
    }

    /// Whether the mirror copies the configs of this group. The id is a part of a setting's name, which has a limit.
    pub fn selects_group_configs(&self, group: &str) -> bool {
        (1..=MAX_GROUP_ID_BYTES).contains(&group.len()) && self.groups.matches(group)
    }

    /// Whether the mirror creates this topic of the source. Only a pattern that begins with `__` selects such a name.
    /// The caller leaves out Kafka's internal topics.
    pub fn selects_topic(&self, name: &str) -> bool {
        let is_named = |pattern: &String| pattern.starts_with("__") && matches(pattern, name);
        let is_hidden = name.starts_with("__") && !self.topics.included.iter().any(is_named);
        !self.is_promoted && !is_hidden && self.topics.matches(name) && !self.promoted_topics.contains(name)
    }
}

impl fmt::Debug for Mirror {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Mirror").field("name", &self.name).finish_non_exhaustive()
    }
}

//! Which cluster decides when a copy's old records go.

use super::{Mirror, key};
use crate::Overrides;

/// The key of a topic that has rejoined with `--keep-history`, until its promotion.
pub const KEEPS_HISTORY_KEY: &str = "milena.mirror.keeps.history";

/// Among the configs of a rejoin, the sender's statement that the cuts give up no record. It is not stored.
pub const KEEPS_RECORDS_KEY: &str = "milena.mirror.keeps.records";

/// Whether a topic keeps its own value of a config that would otherwise follow the source's.
pub fn is_kept(topic: &Overrides, config: &str) -> bool {
    topic.contains_key(KEEPS_HISTORY_KEY) && (config.starts_with("retention.") || config == "cleanup.policy")
}

/// What deletes the old records of a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retention {
    /// The source's log start. No record expires by time before that, because the source may have raised its retention.
    Source,
    /// The source's log start, and the time that the operator has given with `--set`.
    Overridden,
    /// Only the topic's own configs.
    Own,
}

impl Retention {
    /// For a topic of the mirror with this name. `setting` looks up a cluster-wide key.
    pub fn of<'a>(mirror: &str, topic: &Overrides, setting: impl Fn(&str) -> Option<&'a str>) -> Self {
        let setting = |name: &str| setting(&Mirror::key(mirror, name));
        if topic.contains_key(KEEPS_HISTORY_KEY) || setting(key::OWN_RETENTION) == Some("true") {
            Self::Own
        } else if setting(&format!("{}retention.ms", key::TOPIC_CONFIG)).is_some() {
            Self::Overridden
        } else {
            Self::Source
        }
    }
}

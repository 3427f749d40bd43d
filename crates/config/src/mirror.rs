//! The state of mirrors. It is kept in ConfigRecords, because a Kafka controller fails on an unknown record type.

mod settings;
mod topic;

pub use settings::{Mirror, NameFilter, key};
pub use topic::{Cut, Origin, Promotion, State, TOPIC_KEY, TopicMirror, cut_key, cuts, halt_key, halts};

use crate::Overrides;

/// The cluster-wide key with the next producer id before the first mirror raised it.
pub const PRODUCER_ID_FLOOR_KEY: &str = "milena.mirrors.producer.id.floor";

/// The topic configs that follow the source's effective values.
pub const COPIED_CONFIGS: [&str; 11] = [
    "cleanup.policy",
    "compression.type",
    "delete.retention.ms",
    "max.compaction.lag.ms",
    "max.message.bytes",
    "message.timestamp.after.max.ms",
    "message.timestamp.before.max.ms",
    "message.timestamp.type",
    "min.compaction.lag.ms",
    "retention.bytes",
    "retention.ms",
];

/// Whether a key of a topic or of the cluster belongs to mirroring. No plain config change sets or drops it.
pub fn is_key(name: &str) -> bool {
    name.starts_with(TOPIC_KEY)
}

/// A producer id below this one may belong both to a local producer and to one of a source.
pub fn producer_id_floor(cluster: &Overrides) -> i64 {
    cluster.get(PRODUCER_ID_FLOOR_KEY).and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// The entries whose keys begin with `prefix`, without it.
fn below<'a>(overrides: &'a Overrides, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    overrides.range(prefix.to_owned()..).map_while(move |(key, value)| Some((key.strip_prefix(prefix)?, &**value)))
}

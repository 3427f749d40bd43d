//! The state of mirrors. It is kept in ConfigRecords, because a Kafka controller fails on an unknown record type.

mod checkpoint;
mod client;
mod configs;
mod groups;
mod halt;
mod notice;
mod retention;
mod settings;
mod topic;
mod undo;
mod vendor;

pub use crate::name_filter::NameFilter;
pub use checkpoint::{Checkpoint, SourceEpoch};
pub use client::{CLIENT_KEYS, check_client};
pub use configs::{COPIED_CONFIGS, ConfigOwner, CopyConfigs, DELETE_RETENTION, TIMESTAMP_DIFFERENCE};
pub use groups::{CopiedGroup, GroupUpdate};
pub use halt::Halt;
pub use notice::NoticeKind;
pub use retention::{KEEPS_HISTORY_KEY, KEEPS_RECORDS_KEY, Retention, is_kept};
pub use settings::{Mirror, key};
pub use topic::{
    CUTS_REMOTE_KEY, Origin, Promotion, RejoinPoint, State, TOPIC_KEY, TopicMirror, halt_key, halts, rejoin_points,
    rejoin_points_key,
};
pub use undo::Undo;
pub use vendor::Adjustment;

use crate::Overrides;
use crate::error::AlterError;

/// The most offsets that a copy or a promotion may skip. Each 2^31 of them take a segment.
pub const MAX_GAP: i64 = 1 << 41;
/// Clients ignore a lower leader epoch than they have seen, so a copy starts this far ahead of its source.
pub const EPOCH_LEAD: i32 = 100_000;
/// The cluster-wide key with the next producer id before the first mirror raised it.
pub const PRODUCER_ID_FLOOR_KEY: &str = "milena.mirrors.producer.id.floor";
/// The cluster-wide key with the number of the last forced promotion of `_schemas`. It outlives the topic and its mirror.
pub const REGISTRY_FAILOVERS_KEY: &str = "milena.mirrors.registry.failovers";

/// Whether a key of a topic or of the cluster belongs to mirroring. No plain config change sets or drops it.
pub fn is_key(name: &str) -> bool {
    name.starts_with(TOPIC_KEY)
}

/// Rejects a plain config change that names a key of mirroring.
///
/// # Errors
/// INVALID_CONFIG with the first such key.
pub fn reject_keys<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<(), AlterError> {
    let Some(name) = names.into_iter().find(|name| is_key(name)) else { return Ok(()) };
    Err(AlterError::InvalidConfig(format!("{name} cannot be changed as a config. Use `milena mirror`.")))
}

/// The configs of a topic or of the cluster without the keys of mirroring.
pub fn without_keys(stored: &Overrides) -> Overrides {
    plain(stored).map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Whether the configs of a resource differ in keys of mirroring, and in no others.
pub fn is_only_change(old: Option<&Overrides>, new: Option<&Overrides>) -> bool {
    old != new && old.into_iter().flat_map(plain).eq(new.into_iter().flat_map(plain))
}

fn plain(stored: &Overrides) -> impl Iterator<Item = (&String, &String)> {
    stored.iter().filter(|(name, _)| !is_key(name))
}

/// A producer id below this one may belong both to a local producer and to one of a source.
pub fn producer_id_floor(cluster: &Overrides) -> i64 {
    cluster.get(PRODUCER_ID_FLOOR_KEY).and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// The value of [`REGISTRY_FAILOVERS_KEY`].
pub fn registry_failovers(cluster: &Overrides) -> i32 {
    cluster.get(REGISTRY_FAILOVERS_KEY).and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// The lowest number of a forced promotion in this leader epoch. Each copy and each rejoin adds [`EPOCH_LEAD`] to the epochs
/// of a topic, so the numbers keep rising when two clusters swap their roles.
pub fn min_failover_number(promotion: &Promotion) -> i32 {
    (promotion.epoch.0 / EPOCH_LEAD).max(1)
}

/// The entries whose keys begin with `prefix`, without it.
fn below<'a>(overrides: &'a Overrides, prefix: &'a str) -> impl Iterator<Item = (&'a str, &'a str)> {
    overrides.range(prefix.to_owned()..).map_while(move |(key, value)| Some((key.strip_prefix(prefix)?, &**value)))
}

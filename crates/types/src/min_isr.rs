//! The keys that decide how many in-sync replicas a write with acks=all needs.

/// Kafka's setting, of a topic or a broker.
pub const KEY: &str = "min.insync.replicas";

/// The hidden cluster-wide key that says where a default of 1 comes from. Kafka stores that value by itself (KIP-966), so
/// it does not show whether a user wants it. Without this key, it holds.
pub const ORIGIN_KEY: &str = "milena.min.insync.replicas.origin";
/// A request has set the default to 1.
pub const CHOSEN: &str = "chosen";
/// Nobody has set it, so a partition with [`SAFE_REPLICAS`] needs [`SAFE_MIN_ISR`].
pub const DERIVED: &str = "derived";

/// The fewest replicas of which one may be down while each write reaches [`SAFE_MIN_ISR`].
pub const SAFE_REPLICAS: usize = 3;
/// The fewest copies that survive the loss of a disk.
pub const SAFE_MIN_ISR: usize = 2;

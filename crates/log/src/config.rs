//! The topic configs that apply to a log. The broker resolves their values, and supplies its checkpoints.

use milena_types::Offset;

/// Parameters for opening a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OpenParams {
    /// The log directory was shut down cleanly, so file sizes are trusted and nothing is scanned.
    pub clean: bool,
    /// From `recovery-point-offset-checkpoint`; 0 without an entry.
    pub recovery_point: Offset,
    /// From `log-start-offset-checkpoint`; 0 without an entry. A new log starts here.
    pub log_start_offset: Offset,
    /// From `cleaner-offset-checkpoint`; 0 without an entry. Offsets below it were compacted, whatever the current
    /// cleanup policy.
    pub cleaned_to: Offset,
    /// Wall clock, ms since 1970.
    pub now_ms: i64,
}

/// A log's settings, by Kafka's names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogConfig {
    /// `segment.bytes`: a segment's `.log` grows to at most this.
    pub segment_bytes: u64,
    /// `segment.ms`: a segment rolls when a batch is this much newer than its first batch, ms.
    pub segment_ms: i64,
    /// `segment.jitter.ms`: maximum per-segment jitter subtracted from `segment_ms`, ms.
    pub segment_jitter_ms: i64,
    /// `preallocate`: a new segment's `.log` has its full length from the start.
    pub preallocate: bool,
    /// `segment.index.bytes`: a segment's `.index` and `.timeindex` grow to at most this each.
    pub segment_index_bytes: u64,
    /// `index.interval.bytes`: an index entry is due when more than this was appended since the last one.
    pub index_interval_bytes: u64,
    /// `cleanup.policy` contains `compact`: offsets may be missing between batches.
    pub compact: bool,
    /// An append must be durable before it is acknowledged or read. The log only stores the value; the caller enforces
    /// it.
    pub is_durable: bool,
    /// `cleanup.policy` contains `delete`: the two retention limits below apply.
    pub delete: bool,
    /// `retention.ms`: segments whose largest timestamp is older are deleted, ms. Negative means unlimited.
    pub retention_ms: i64,
    /// `retention.bytes`: the oldest segments are deleted while at least this many bytes remain. Negative means
    /// unlimited.
    pub retention_bytes: i64,
    /// A segment is not older than its file, whatever its timestamps (`milena.log.retention.from.write`).
    pub ages_from_write: bool,
    /// `remote.storage.enable`: the records below the first segment may be in tiered storage (KIP-405). The log keeps
    /// their leader epochs, because Kafka deletes the remote segments that no epoch covers.
    pub tiered: bool,
    /// `remote.log.delete.on.disable`: tiering may have ended while the broker was down, which leaves such epochs too.
    pub was_tiered: bool,
    /// Set if the log is tiered and the broker has a store. Without one, retention leaves a tiered log alone.
    pub tiering: Option<TieringConfig>,
    /// `producer.id.expiration.ms`: a producer that is idle this long may be expired, ms.
    pub producer_id_expiration_ms: i64,
    /// `transaction.partition.verification.enable`: the coordinator must verify a transaction before its first batch is
    /// written.
    pub transaction_verification: bool,
}

/// When the segments of a tiered log are copied, and how long they stay on the broker's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TieringConfig {
    /// `local.retention.ms`, or else `retention.ms`. Negative means unlimited.
    pub local_retention_ms: i64,
    /// `local.retention.bytes`, or else `retention.bytes`. Negative means unlimited.
    pub local_retention_bytes: i64,
    /// `remote.log.copy.disable`.
    pub copy_disabled: bool,
    /// `remote.copy.lag.ms`, or else the local retention. If negative, no segment is due by its age.
    pub copy_lag_ms: i64,
    /// `remote.copy.lag.bytes`, or else the local retention. If negative, no segment is due by the log's size.
    pub copy_lag_bytes: i64,
}

impl LogConfig {
    /// Length of a new `.log` file, bytes.
    pub(crate) fn new_length(&self) -> u64 {
        if self.preallocate { self.segment_bytes } else { 0 }
    }
}

impl Default for LogConfig {
    /// Kafka's topic defaults.
    fn default() -> Self {
        Self {
            segment_bytes: 1 << 30,
            segment_ms: 7 * 24 * 60 * 60 * 1000,
            segment_jitter_ms: 0,
            preallocate: false,
            segment_index_bytes: 10 << 20,
            index_interval_bytes: 4096,
            compact: false,
            is_durable: false,
            delete: true,
            retention_ms: 7 * 24 * 60 * 60 * 1000,
            retention_bytes: -1,
            ages_from_write: false,
            tiered: false,
            was_tiered: false,
            tiering: None,
            producer_id_expiration_ms: 24 * 60 * 60 * 1000,
            transaction_verification: true,
        }
    }
}

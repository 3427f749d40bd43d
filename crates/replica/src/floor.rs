//! The floor, which is the minimum free space (`milena.log.min.free.bytes`), and the limits that follow from it.
//! This module does no I/O.

use milena_metadata::is_internal;

const MAX_DEFAULT_FLOOR: u64 = 512 << 20;
const MAX_RESERVE_BYTES: u64 = 4 << 20;
/// Below this many floors, no space is reserved ahead of appends.
pub(crate) const PREPARATION_FLOORS: u64 = 4;
/// Below this many floors, files that may be deleted are deleted at once.
pub(crate) const RECLAIM_FLOORS: u64 = 2;

/// The floor of a volume of `total` bytes; 0 for none.
pub(crate) fn floor(min_free_bytes: i64, total: u64) -> u64 {
    u64::try_from(min_free_bytes).unwrap_or(MAX_DEFAULT_FLOOR.min(total / 20))
}

/// The size of a reserve file. Followers can't take its space once it is released. It is a power of two, because some
/// file systems report a size that varies.
pub(crate) fn reserve_bytes(floor: u64) -> u64 {
    MAX_RESERVE_BYTES.min(floor / 2).checked_ilog2().map_or(0, |bits| 1 << bits)
}

/// The source of an append.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writer {
    Producer,
    Follower,
    /// Transaction markers, and the topics that the cluster needs.
    Cluster,
}

impl Writer {
    /// Clients must commit offsets on a full volume, and tiered storage must record the copies that let it free space.
    pub(crate) fn to_topic(self, topic: &str) -> Self {
        if is_internal(topic) || topic == "__remote_log_metadata" { Self::Cluster } else { self }
    }

    /// The bytes that an append by this writer must leave free.
    pub(crate) fn margin(self, floor: u64) -> u64 {
        match self {
            Self::Producer => floor,
            Self::Follower => floor / 2,
            // The rest is for the metadata log and the checkpoints.
            Self::Cluster => reserve_bytes(floor) / 8,
        }
    }
}

/// Whether a directory rejects producers. Once an append does not fit, all wait until it would. Otherwise small batches
/// would overtake it, and the state would change with every checkpoint.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Fill {
    #[default]
    Writable,
    /// With the size of the first append that was rejected.
    Full(u64),
}

impl Fill {
    /// The state for a producer that wants to append `bytes`.
    pub(crate) fn next(self, free: u64, floor: u64, bytes: u64) -> Self {
        let lacks = |bytes: u64| free < floor + bytes.min(floor);
        match self {
            Self::Full(rejected) if lacks(rejected.max(floor / 8)) => self,
            _ if lacks(bytes) => Self::Full(bytes),
            _ => Self::Writable,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Fill::{Full, Writable};
    use super::*;

    #[test]
    fn a_full_directory_takes_writes_again_once_the_rejected_one_fits() {
        for (before, free, bytes, after) in [
            (Writable, 800, 0, Writable),
            (Writable, 799, 0, Full(0)),
            (Writable, 1100, 300, Writable),
            (Writable, 1099, 300, Full(300)),
            (Full(300), 1099, 1, Full(300)),
            (Full(300), 1100, 1, Writable),
            (Full(300), 1100, 301, Full(301)),
            (Full(0), 899, 0, Full(0)),
            (Full(0), 900, 0, Writable),
            // One huge append does not stop the others.
            (Writable, 1600, 5000, Writable),
            (Full(5000), 1599, 0, Full(5000)),
            (Full(5000), 1600, 0, Writable),
        ] {
            assert_eq!(before.next(free, 800, bytes), after, "{before:?}, {free} free, {bytes} bytes");
        }
        assert_eq!(Full(9).next(0, 0, 9), Writable);
    }

    #[test]
    fn the_clusters_own_topics_leave_the_least() {
        let margins = |topic| [Writer::Producer, Writer::Follower].map(|it| it.to_topic(topic).margin(5000));
        assert_eq!(["t", "__mine"].map(margins), [[5000, 2500]; 2]);
        assert_eq!(["__consumer_offsets", "__transaction_state", "__remote_log_metadata"].map(margins), [[256; 2]; 3]);
        assert_eq!([0, 1, 4095, 4096, 1 << 30].map(reserve_bytes), [0, 0, 1024, 2048, 4 << 20]);
    }
}

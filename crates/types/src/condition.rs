//! The conditions that a broker reports for its replicas.

/// A state of a replica that an operator should know of.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// The log has lost its end, and has not caught up with a leader since.
    Incomplete,
    /// Records inside the log are corrupt or missing, and are not repaired yet.
    Damaged,
    /// A write or an fsync that the replica depends on does not return.
    Stalled,
    /// Its appends wait for a disk that is much slower than those of the other replicas.
    SlowDisk,
    /// The replica can't be created or appended to for lack of space.
    DiskFull,
    /// A repair, a copy, a move or a compaction waits for free space. The replica keeps its role.
    AwaitsSpace,
    /// A record with a timestamp in the future keeps retention from deleting old segments.
    FutureTimestamp,
    /// It leads, and such a record keeps retention from deleting old segments in the remote tier.
    RemoteFutureTimestamp,
    /// It leads below `min.insync.replicas`, and live eligible replicas do not fetch from it.
    Unreachable,
    /// Committed records were found on no replica.
    Lost,
    /// Its directory has `*.cut` files, or a stray directory that it has left does.
    Kept,
    /// Records were restored from another replica, since the broker started.
    Repaired,
    /// It has won an unclean election, since the broker started.
    UncleanElection,
}

impl Condition {
    /// All conditions.
    pub const ALL: [Self; 13] = [
        Self::Incomplete,
        Self::Damaged,
        Self::Stalled,
        Self::SlowDisk,
        Self::DiskFull,
        Self::AwaitsSpace,
        Self::FutureTimestamp,
        Self::RemoteFutureTimestamp,
        Self::Unreachable,
        Self::Lost,
        Self::Kept,
        Self::Repaired,
        Self::UncleanElection,
    ];

    /// The name in responses and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Incomplete => "incomplete",
            Self::Damaged => "damaged",
            Self::Stalled => "stalled",
            Self::SlowDisk => "slow-disk",
            Self::DiskFull => "disk-full",
            Self::AwaitsSpace => "awaits-space",
            Self::FutureTimestamp => "future-timestamp",
            Self::RemoteFutureTimestamp => "remote-future-timestamp",
            Self::Unreachable => "unreachable",
            Self::Lost => "lost",
            Self::Kept => "kept",
            Self::Repaired => "repaired",
            Self::UncleanElection => "unclean-election",
        }
    }

    /// `None` for a name that only a newer broker knows.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|condition| condition.name() == name)
    }
}

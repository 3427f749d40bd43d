//! What one row counts.

use milena_protocol::ErrorCode;

/// What a client does with a topic. Each value of `acks` has its own, so that a corrected producer leaves its old row.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Activity {
    /// Produce with acks=all, or with an invalid value.
    WritesAcksAll,
    /// Produce with acks=0.
    WritesAcks0,
    /// Produce with acks=1.
    WritesAcks1,
    /// Fetch.
    Reads,
    /// ShareFetch.
    ReadsShared,
    /// A failed login, which has no topic.
    LogsIn,
}

/// How a producer has written a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchKind {
    /// The batch's attributes, with the codec and the transactional flag.
    pub attributes: u8,
    /// Whether it has a producer id.
    pub is_idempotent: bool,
}

/// The counts of a row. Its times are seconds on the monotonic clock, as of the last tick.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Usage {
    /// Of the batches that were written or sent.
    pub bytes: u64,
    /// Written.
    pub records: u64,
    /// Written.
    pub batches: u64,
    /// The partitions that have failed in a request.
    pub errors: u64,
    /// The code of the last of those, and its time.
    pub last_error: Option<(ErrorCode, u32)>,
    /// Of the last readable batch of a producer.
    pub batch_kind: Option<BatchKind>,
    /// Of the last request.
    pub api_version: i16,
    /// The time of the last request.
    pub seen_at: u32,
}

impl Usage {
    /// Counts a partition's error, unless it only tells of a new leader.
    #[cold]
    pub fn fail(&mut self, error: ErrorCode) {
        let is_new_leader = matches!(
            error,
            ErrorCode::NOT_LEADER_OR_FOLLOWER
                | ErrorCode::FENCED_LEADER_EPOCH
                | ErrorCode::UNKNOWN_LEADER_EPOCH
                | ErrorCode::OFFSET_NOT_AVAILABLE
        );
        if !is_new_leader {
            self.errors += 1;
            self.last_error = Some((error, self.seen_at));
        }
    }

    pub(super) fn merge(&mut self, other: &Self) {
        self.bytes += other.bytes;
        self.records += other.records;
        self.batches += other.batches;
        self.errors += other.errors;

        let failed_at = |usage: &Self| usage.last_error.map(|(_, at)| at);
        if failed_at(other) >= failed_at(self) {
            self.last_error = other.last_error;
        }
        if other.seen_at >= self.seen_at {
            self.seen_at = other.seen_at;
            self.api_version = other.api_version;
            self.batch_kind = other.batch_kind.or(self.batch_kind);
        }
    }
}

//! Judges reads of log ends and of committed offsets by their time: a read that was sent after a write or a commit was
//! acknowledged must not return less.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, Instant};

use super::{Anomaly, Violation};

/// The longest time for which a broker's lease outlasts its last fetch from the controller.
pub const LEASE: Duration = Duration::from_secs(2);

/// Partition indexes by topic.
pub type TopicPartitions = BTreeMap<String, Vec<i32>>;

/// An offset that never decreases.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct OffsetKey {
    /// `None` for the log end.
    group: Option<String>,
    topic: String,
    partition: i32,
}

impl OffsetKey {
    /// The high watermark of a partition.
    #[must_use]
    pub fn log_end(topic: &str, partition: i32) -> Self {
        Self { group: None, topic: topic.to_owned(), partition }
    }

    /// The committed offset of a group that never rewinds.
    #[must_use]
    pub fn committed(group: &str, topic: &str, partition: i32) -> Self {
        Self { group: Some(group.to_owned()), topic: topic.to_owned(), partition }
    }
}

impl fmt::Display for OffsetKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { group, topic, partition } = self;
        match group {
            Some(group) => write!(f, "the offset of group {group} in {topic}-{partition}"),
            None => write!(f, "the log end of {topic}-{partition}"),
        }
    }
}

/// An offset that a broker has returned without an error.
#[derive(Debug, Clone)]
pub struct OffsetRead {
    /// The offset that was requested.
    pub key: OffsetKey,
    /// The broker's id.
    pub broker: i32,
    /// A time before the request was sent.
    pub sent: Instant,
    /// -1 if a group has none.
    pub offset: i64,
}

/// The circumstances in which the rules of failover allow a stale read.
#[derive(Debug, Clone, Default)]
pub struct Excuses {
    /// The times at which a firewall has refused a node's connection to a broker, with that broker's id.
    pub refusals: Vec<(i32, Instant)>,
    /// For how long a lease can outlast the session. It is zero unless the session is very short.
    pub lease_overhang: Duration,
}

#[derive(Debug, Clone, Copy)]
struct Ack {
    at: Instant,
    offset: i64,
}

/// The acknowledgements and reads of a run.
#[derive(Debug, Default)]
pub struct OffsetHistory {
    /// Ascending in both time and offset.
    acks: BTreeMap<OffsetKey, Vec<Ack>>,
    reads: Vec<OffsetRead>,
}

impl OffsetHistory {
    /// Records that a client knew at the time `at` that `key` had reached `offset`. Call it in the order of time.
    pub fn acknowledge(&mut self, key: OffsetKey, offset: i64, at: Instant) {
        let acks = self.acks.entry(key).or_default();
        if acks.last().is_none_or(|last| last.offset < offset) {
            acks.push(Ack { at, offset });
        }
    }

    /// Records a read.
    pub fn add_read(&mut self, read: OffsetRead) {
        self.reads.push(read);
    }

    /// The partitions with an acknowledged write.
    #[must_use]
    pub fn written(&self) -> TopicPartitions {
        let mut topics = TopicPartitions::new();
        for key in self.acks.keys().filter(|key| key.group.is_none()) {
            topics.entry(key.topic.clone()).or_default().push(key.partition);
        }
        topics
    }

    /// The partitions with an acknowledged commit, by group.
    #[must_use]
    pub fn committed(&self) -> BTreeMap<String, TopicPartitions> {
        let mut groups = BTreeMap::<_, TopicPartitions>::new();
        for OffsetKey { group, topic, partition } in self.acks.keys() {
            if let Some(group) = group {
                groups.entry(group.clone()).or_default().entry(topic.clone()).or_default().push(*partition);
            }
        }
        groups
    }

    /// The number of reads of log ends, and of committed offsets.
    #[must_use]
    pub fn read_counts(&self) -> [usize; 2] {
        let log_ends = self.reads.iter().filter(|read| read.key.group.is_none()).count();
        [log_ends, self.reads.len() - log_ends]
    }

    /// All stale reads that have no excuse.
    #[must_use]
    pub fn check(&self, excuses: &Excuses) -> Vec<Violation> {
        self.reads.iter().filter_map(|read| self.judge(read, excuses)).collect()
    }

    fn judge(&self, read: &OffsetRead, excuses: &Excuses) -> Option<Violation> {
        let OffsetRead { key, broker, sent, offset } = read;
        let acks = self.acks.get(key)?;
        let first_missed = acks.get(acks.partition_point(|ack| ack.offset <= *offset))?;
        if *sent <= first_missed.at + excuses.lease_overhang {
            return None;
        }

        // A refusal that follows the acknowledgement has not moved the partition, so repeated ones extend nothing.
        let explains =
            |(refused, at): &(i32, Instant)| refused == broker && *at <= first_missed.at && *sent <= *at + LEASE;
        let anomaly = match key.group {
            Some(_) => Anomaly::StaleCommittedOffset,
            None if excuses.refusals.iter().any(explains) => return None,
            None => Anomaly::StaleLogEnd,
        };

        let (acknowledged, age) = (first_missed.offset, *sent - first_missed.at);
        Some((
            anomaly,
            format!("broker {broker} gave {offset} as {key}, {age:?} after {acknowledged} was acknowledged"),
        ))
    }
}

#[cfg(test)]
mod tests;

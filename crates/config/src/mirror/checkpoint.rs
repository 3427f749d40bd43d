//! What a copy's next leader must know beside the log: one topic key for each partition.

use std::fmt;

use milena_types::{LeaderEpoch, Offset};

use crate::Overrides;

const PREFIX: &str = "milena.mirror.checkpoint.";

/// A leader stores it before it appends the records that it describes.
///
/// Its text is `leader=100007 end=120 complete=1800000000000 source=5:0,6:100`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Checkpoint {
    /// The local epoch in which it was stored. It says nothing about the records of a later one.
    pub leader_epoch: LeaderEpoch,
    /// The log end offset when it was stored. Only an unclean election gives a later leader a shorter log.
    pub log_end: Offset,
    /// A log with that end has all that the source had at this time, or it had no records then.
    pub complete_ms: Option<i64>,
    /// The source's epochs of the last records, ascending by offset. Empty if the source has none.
    pub source_epochs: Vec<SourceEpoch>,
}

/// The records from `start` on have this leader epoch at the source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SourceEpoch {
    /// The source's epoch.
    pub epoch: LeaderEpoch,
    /// The epoch may have begun earlier.
    pub start: Offset,
}

impl Checkpoint {
    /// The topic key of a partition's checkpoint.
    pub fn key(partition: i32) -> String {
        format!("{PREFIX}{partition}")
    }

    /// The partition, if this is the key of a checkpoint.
    pub fn partition_of(key: &str) -> Option<i32> {
        key.strip_prefix(PREFIX)?.parse().ok()
    }

    /// A partition's checkpoint in a topic's configs.
    pub fn of(topic: &Overrides, partition: i32) -> Option<Self> {
        Self::parse(topic.get(&Self::key(partition))?)
    }

    /// Skips the fields of later releases.
    pub fn parse(text: &str) -> Option<Self> {
        let field = |name: &str| text.split(' ').find_map(|part| part.strip_prefix(name)?.strip_prefix('='));
        let source_epochs = field("source")?.split_terminator(',').map(|pair| {
            let (epoch, start) = pair.split_once(':')?;
            Some(SourceEpoch { epoch: LeaderEpoch(epoch.parse().ok()?), start: Offset(start.parse().ok()?) })
        });
        Some(Self {
            leader_epoch: LeaderEpoch(field("leader")?.parse().ok()?),
            log_end: Offset(field("end")?.parse().ok()?),
            complete_ms: field("complete").map(str::parse).transpose().ok()?,
            source_epochs: source_epochs.collect::<Option<_>>()?,
        })
    }

    /// The source's epoch of the last record of a log with this end. The log may lack the latest appends.
    pub fn last_epoch(&self, log_end: Offset) -> Option<SourceEpoch> {
        self.source_epochs.iter().rfind(|epoch| epoch.start < log_end).copied()
    }
}

impl fmt::Display for Checkpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "leader={} end={}", self.leader_epoch.0, self.log_end.0)?;
        if let Some(complete_ms) = self.complete_ms {
            write!(f, " complete={complete_ms}")?;
        }
        let epochs = Vec::from_iter(self.source_epochs.iter().map(|it| format!("{}:{}", it.epoch.0, it.start.0)));
        write!(f, " source={}", epochs.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_is_read_as_it_is_written_and_a_malformed_one_not_at_all() {
        for text in ["leader=7 end=9 complete=1800 source=5:0,6:100", "leader=7 end=9 source="] {
            assert_eq!(Checkpoint::parse(text).unwrap().to_string(), text);
        }
        for text in ["", "leader=7 end=9", "leader=7 end=9 source=5", "leader=7 end=9 complete=x source=", "source=5:0"]
        {
            assert_eq!(Checkpoint::parse(text), None, "{text}");
        }
    }

    #[test]
    fn the_last_epoch_is_that_of_a_record_which_the_log_has() {
        let checkpoint = Checkpoint::parse("leader=7 end=9 source=5:10,6:100").unwrap();
        let epochs = [10, 11, 100, 101].map(|end| checkpoint.last_epoch(Offset(end)).map(|last| last.epoch.0));
        assert_eq!(epochs, [None, Some(5), Some(5), Some(6)]);
    }
}

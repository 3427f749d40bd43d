//! The record of what compaction has removed from a log, on this replica or on one that it has copied. Neither the
//! segments nor the present `cleanup.policy` show that.
//!
//! The file is a text checkpoint with the lines `NAME VALUE`, the last of which is a checksum. A log that was never
//! compacted needs none.

use milena_io::Entry;
use milena_records::crc32c;
use milena_types::Offset;

use crate::error::Result;
use crate::names::{COMPACTION, COMPACTION_TRACKED, PartitionFiles};
use crate::text::{format_checkpoint, parse_checkpoint, read_file};

/// How far compaction has changed a log. Each offset is an exclusive bound, and is durable before the change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Compacted {
    /// Records may be missing within a segment or a batch.
    pub sparse_to: Offset,
    /// Records may also be missing between two segments.
    pub rewritten_to: Offset,
    /// Tombstones and transaction markers may have expired.
    pub expired_to: Offset,
    /// Whether tombstones or markers have expired is unknown, because the records come from Kafka or an earlier
    /// release.
    pub unrecorded_to: Offset,
    /// The logs that this one was copied from had no value that a tombstone below this offset deletes.
    pub copied_clean_to: Offset,
    /// The replica may have missed tombstones or markers, and must copy the log afresh once it has caught up.
    pub may_be_stale: bool,
}

impl Compacted {
    /// The record after segments below `end` were rewritten without some of their records.
    #[must_use]
    pub fn after_rewrite(self, end: Offset, expired_to: Offset) -> Self {
        Self {
            sparse_to: self.sparse_to.max(end),
            rewritten_to: self.rewritten_to.max(end),
            expired_to: self.expired_to.max(expired_to),
            ..self
        }
    }
}

/// The last moment at which a follower was empty, or had all committed records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CaughtUp {
    /// Wall clock, ms since 1970.
    pub(crate) time_ms: i64,
    pub(crate) log_end: Offset,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct CompactionRecord {
    pub(crate) compacted: Compacted,
    /// Saved with the other fields, and when the log closes. An outdated one is too early, which is safe.
    pub(crate) caught_up: CaughtUp,
    /// Only brokers that keep this record have used the log, so any other gap between segments is a loss.
    pub(crate) is_complete: bool,
}

impl CompactionRecord {
    /// Reads the record of a directory with these entries. `None` if its file is corrupt.
    pub(crate) fn read(files: &PartitionFiles, entries: &[Entry]) -> Result<Option<Self>> {
        let exists = |name| entries.iter().any(|entry| entry.name == name);
        let is_complete = exists(COMPACTION_TRACKED);
        if !exists(COMPACTION) {
            return Ok(Some(Self { is_complete, ..Self::default() }));
        }

        let bytes = read_file(&*files.disk, &files.dir.join(COMPACTION))?.unwrap_or_default();
        Ok(Self::parse(&String::from_utf8_lossy(&bytes)).map(|record| Self { is_complete, ..record }))
    }

    fn parse(text: &str) -> Option<Self> {
        let values: Vec<i64> =
            parse_checkpoint(COMPACTION.as_ref(), text, |fields| fields.get(1)?.parse().ok()).ok()?;
        let [sparse, rewritten, expired, unrecorded, copied_clean, stale, time_ms, log_end, _checksum] = values[..]
        else {
            return None;
        };

        let compacted = Compacted {
            sparse_to: Offset(sparse),
            rewritten_to: Offset(rewritten),
            expired_to: Offset(expired),
            unrecorded_to: Offset(unrecorded),
            copied_clean_to: Offset(copied_clean),
            may_be_stale: stale != 0,
        };
        let record = Self { compacted, caught_up: CaughtUp { time_ms, log_end: Offset(log_end) }, is_complete: false };

        // Comparing the whole text checks the names and the checksum.
        (record.format() == text).then_some(record)
    }

    pub(crate) fn format(&self) -> String {
        let mut lines = vec![
            format!("sparse-to {}", self.compacted.sparse_to),
            format!("rewritten-to {}", self.compacted.rewritten_to),
            format!("expired-to {}", self.compacted.expired_to),
            format!("unrecorded-to {}", self.compacted.unrecorded_to),
            format!("copied-clean-to {}", self.compacted.copied_clean_to),
            format!("may-be-stale {}", u8::from(self.compacted.may_be_stale)),
            format!("caught-up-ms {}", self.caught_up.time_ms),
            format!("caught-up-to {}", self.caught_up.log_end),
        ];
        lines.push(format!("crc32c {}", crc32c(lines.concat().as_bytes())));
        format_checkpoint(lines.len(), lines.iter())
    }
}

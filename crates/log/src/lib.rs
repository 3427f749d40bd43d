//! One partition's log, and a log directory's files.
//!
//! Covers segments and their indexes, reads and appends, recovery, the leader epoch cache, checkpoints and the other
//! small files of a log directory, all byte-compatible with Kafka. Leadership, the high watermark and batch validation
//! are handled elsewhere.

/// The transaction index, `.txnindex`.
mod aborted;
/// The segments that compaction has left.
mod cleaned_segments;
/// Log compaction.
mod cleaner;
/// The record of what compaction has removed.
mod compacted;
/// The topic configs that apply to a log.
mod config;
/// The damaged ranges of a log.
mod damage;
/// A log directory: its lock, metadata files and partitions.
mod directory;
/// The leader epoch cache.
mod epochs;
/// Log errors.
mod error;
/// The fields of a resume point.
mod fields;
/// Offset index, time index and transaction index of a segment.
mod index;
/// The journal of a log directory.
mod journal;
/// Quarantines the records that recovery truncates.
mod kept;
/// A partition's log: an ordered sequence of segments.
mod log;
/// Finds durable records that the files have lost.
mod missing;
/// Names of the files and directories of a partition.
mod names;
/// Writes bytes of a segment again.
mod overwrite;
/// `partition.metadata`, with the topic's id.
mod partition_metadata;
/// The idempotent producers of a partition.
mod producers;
/// `meta.properties`, with the ids of cluster, node and directory.
mod properties;
/// Offline rebuild of a partition's index files.
mod rebuild;
/// Segment recovery: validates each batch and rebuilds the indexes.
mod recover;
/// The replay of a journal after a crash.
mod replay;
/// The state at which recovery resumes.
mod resume;
/// Scans batch headers without reading the records.
mod scan;
/// One segment: a `.log` file with its indexes.
mod segment;
/// Small-file replacement and text checkpoints.
mod text;
/// Read-only verification of a log directory.
mod verify;

pub use aborted::AbortedTxn;
pub use cleaned_segments::write_cleaned_segments;
pub use cleaner::{CleanError, CleanStats, CleanTask, Cleaned, Cleaner, CleanerConfig, CleanerHost, Grace};
pub use compacted::Compacted;
pub use config::{LogConfig, OpenParams, TieringConfig};
pub use damage::{Damage, DamageKind};
pub use directory::{Checkpoint, CheckpointOffsets, CleanMarker, LogDirectory, PartitionDir};
pub use epochs::{EpochEnd, EpochEntry};
pub use error::{LogError, Result};
pub use journal::{Group, JournalEntry, JournalFile, JournalMark, journal_files, remove_journal};
pub use kept::{KeptFile, copy_kept_file, kept_bytes, kept_offsets, remove_all_but_kept, uncopied_kept_file};
pub use log::{
    Accepted, BatchCopy, Patch, RepairHost, ReplicaParams, ScrubCursor, Scrubbed, correct_epochs, may_hold_marker,
    rebuild_segment_indexes, replay_restored, scrub,
};
pub use log::{
    Appended, Cleanable, CleaningLimits, DueSegments, FetchedBatches, Flush, Log, LogView, MissingRecords, Preparation,
    Recovery, Removal, Slice, TailBudget, TimestampOffset, TxnMarker, read_optimistically, write_time,
};
pub use log::{
    EarlyClose, InPlaceSync, JointFlush, PendingResumePoint, Unread, expire_producers, first_producer_expiry,
};
pub use log::{
    ExportCheck, LocalSegment, ProducerReplay, RemoteState, SegmentBuilder, SegmentExport, export_segment,
    repair_snapshot,
};
pub use log::{ReadCheck, ReadVerdict};
pub use missing::first_missing_offset;
pub use names::{DirKind, PartitionDirName};
pub use partition_metadata::{
    TopicIdMatch, match_topic_id, read_topic_id, sync_topic_id, write_topic_id, write_topic_id_unsynced,
};
pub use producers::{ProducerAppendError, ProducerState, ProducerTable, VerificationGuard, VerificationStart};
pub use properties::MetaProperties;
pub use rebuild::{RebuildReport, RebuiltIndex, UnreadableSegment, rebuild_indexes};
pub use replay::{Replayed, replay};
pub use text::counted;
pub use text::{read_file, replace_file};
pub use verify::{
    BrokerCondition, Finding, Verified, VerifyReport, log_bytes, verify_directory, verify_partition, verify_snapshot,
};

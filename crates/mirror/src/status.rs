//! What a mirror's threads share with each other, with reports and with the metrics.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use milena_config::mirror::{Checkpoint, Mirror, NoticeKind, Retention};
use milena_metadata::PartitionId;
use milena_metrics::Counter;
use milena_protocol::Uuid;
use milena_replica::partition::{CommitTicket, Partition};
use milena_types::{LeaderEpoch, Offset};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// One mirror on this broker.
pub(crate) struct Status {
    mirror: Mutex<Arc<Mirror>>,
    /// Wakes the copying thread after a change of the settings, the topics or their leaders.
    pub changed: Notify,
    pub assignments: Mutex<BTreeMap<PartitionId, Arc<Assignment>>>,
    /// By topic. They outlast a leadership, because a counter must not fall.
    pub totals: Mutex<BTreeMap<String, Arc<Totals>>>,
    /// Why the last Metadata request has failed.
    pub unreachable: Mutex<Option<String>>,
    pub sync: Mutex<Option<SyncState>>,
}

/// What the sync task has last published.
#[derive(Default)]
pub(crate) struct SyncState {
    /// When the last committed reading began.
    pub complete_as_of_ms: Option<i64>,
    /// What the next reading waits for.
    pub held_back_by: Option<String>,
    pub groups: usize,
    pub acls: usize,
    pub notices: Vec<Notice>,
    pub topics: Vec<TopicSync>,
}

/// One topic of a [`SyncState`].
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct TopicSync {
    pub name: String,
    pub complete_as_of_ms: Option<i64>,
    pub quiet_since_ms: Option<i64>,
    /// The partitions whose end offsets differ in the last two readings.
    pub growing: Vec<i32>,
    /// The partitions with an open transaction at the source.
    pub in_transaction: Vec<i32>,
    /// The offsets that the source has taken since the promotion, once they are counted.
    pub stranded_offsets: Option<i64>,
}

/// Something that is not copied, and why.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Notice {
    pub kind: NoticeKind,
    pub resource: String,
    pub detail: String,
}

#[derive(Default)]
pub(crate) struct Totals {
    pub bytes: Counter,
    pub skipped_offsets: Counter,
}

/// What the metadata asks of a partition's leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Duty {
    Copy,
    Halt,
    Seal,
}

/// A read-only partition that this broker leads, for one leader epoch and duty.
pub(crate) struct Assignment {
    pub partition: Arc<Partition>,
    pub epoch: LeaderEpoch,
    pub duty: Duty,
    /// The topic's id at the source.
    pub source_id: Option<Uuid>,
    /// Whether the topic had yet to catch up when this leader took over.
    pub is_first_copy: bool,
    pub totals: Arc<Totals>,
    pub progress: Mutex<Progress>,
    pub is_revoked: AtomicBool,
}

#[derive(Default)]
pub(crate) struct Progress {
    /// `None` until the source's log is known to continue this one.
    pub source_start: Option<Offset>,
    pub retained: Option<Retained>,
    pub source_end: Option<Offset>,
    /// Whether the partition is in a working fetch session, which would report a new `source_end`.
    pub is_current: bool,
    /// The log has all that the source had at this time, or it had no records then.
    pub complete_ms: Option<i64>,
    /// The one that the metadata has.
    pub checkpoint: Option<Checkpoint>,
    pub bytes: i64,
    pub skipped_offsets: i64,
    pub problem: Option<Problem>,
    /// Of all that a promotion appends.
    pub seal: Option<CommitTicket>,
}

/// The source's first offset within a retention time. It is looked up only if this log starts after the source's.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Retained {
    pub retention_ms: i64,
    pub first: Offset,
}

/// Why a partition is not copied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Problem {
    /// Its leader at the source cannot be reached.
    Unreachable(Arc<str>),
    Retried(Arc<str>),
    /// It has halted, and the controller may not know yet.
    Halted(Arc<str>),
}

impl Problem {
    pub(crate) fn text(&self) -> &str {
        let (Self::Unreachable(text) | Self::Retried(text) | Self::Halted(text)) = self;
        text
    }
}

impl Status {
    pub(crate) fn new(mirror: Mirror) -> Self {
        Self {
            mirror: Mutex::new(Arc::new(mirror)),
            changed: Notify::new(),
            assignments: Mutex::default(),
            totals: Mutex::default(),
            unreachable: Mutex::new(Some("the source has not responded yet".to_owned())),
            sync: Mutex::default(),
        }
    }

    pub(crate) fn mirror(&self) -> Arc<Mirror> {
        Arc::clone(&self.mirror.lock())
    }

    pub(crate) fn configure(&self, mirror: Mirror) {
        *self.mirror.lock() = Arc::new(mirror);
    }

    /// The partitions of one topic follow each other.
    pub(crate) fn assigned(&self) -> Vec<Arc<Assignment>> {
        self.assignments.lock().values().cloned().collect()
    }

    /// Why this broker cannot read the source, or one of its leaders.
    pub(crate) fn source_problem(&self) -> Option<String> {
        if self.mirror().is_paused {
            return None;
        }
        let of_leader = |assignment: &Arc<Assignment>| match &assignment.progress.lock().problem {
            Some(Problem::Unreachable(text)) => Some(text.to_string()),
            _ => None,
        };
        let unreachable = self.unreachable.lock().clone();
        unreachable.or_else(|| self.assigned().iter().find_map(of_leader))
    }
}

/// Groups the result of [`Status::assigned`].
pub(crate) fn by_topic(assigned: &[Arc<Assignment>]) -> impl Iterator<Item = (&str, &[Arc<Assignment>])> {
    let topics = assigned.chunk_by(|one, other| one.partition.topic.id == other.partition.topic.id);
    topics.map(|assignments| (&*assignments[0].partition.topic.name, assignments))
}

impl Assignment {
    pub(crate) fn is_revoked(&self) -> bool {
        self.is_revoked.load(Ordering::Relaxed)
    }

    /// A replica may take its role some time after the metadata has named it.
    pub(crate) fn is_leading(&self) -> bool {
        self.partition.check_leader(Some(self.epoch)).is_ok()
    }

    /// The reason of a halt that the metadata lacks.
    pub(crate) fn pending_halt(&self) -> Option<Arc<str>> {
        match &self.progress.lock().problem {
            Some(Problem::Halted(reason)) => Some(Arc::clone(reason)),
            _ => None,
        }
    }

    /// The source's log start offset, if this log has yet to follow it.
    pub(crate) fn pending_start(&self) -> Option<Offset> {
        let start = self.progress.lock().source_start;
        let followed = if self.follows_start() { Offset::ZERO } else { self.partition.mirror().expiry_limit()? };
        start.filter(|start| *start > self.partition.log_start_offset().max(followed))
    }

    pub(crate) fn follows_start(&self) -> bool {
        let settings = self.partition.settings();
        settings.retention() != Retention::Own && !settings.is_protected
    }

    /// The offsets below this log's start that the source has within their retention, if that is known. They count
    /// until a lookup has shown that they are too old.
    pub(crate) fn missing_offsets(&self) -> Option<i64> {
        let settings = self.partition.settings();
        if settings.retention() != Retention::Source {
            return Some(0);
        }

        let progress = self.progress.lock();
        let retained =
            progress.retained.filter(|it| settings.log.delete && it.retention_ms == settings.log.retention_ms);
        let first = progress.source_start?.max(retained.map_or(Offset::ZERO, |it| it.first));
        drop(progress);
        let missing = (self.partition.log_start_offset() - first).max(0);

        // With other segment boundaries, the same limit leaves other offsets. The size of remote segments is unknown here.
        let is_at_limit = |limit| settings.log.delete && (settings.log.tiered || self.partition.log().size() >= limit);
        Some(if missing > 0 && u64::try_from(settings.log.retention_bytes).is_ok_and(is_at_limit) {
            0
        } else {
            missing
        })
    }

    /// The offsets that the source has and consumers here cannot read yet, if that is known.
    pub(crate) fn lag(&self) -> Option<i64> {
        let progress = self.progress.lock();
        let source_end = progress.source_end.filter(|_| progress.is_current)?;
        Some((source_end - self.partition.high_watermark()).max(0))
    }
}

//! The marks of a replica: what it may lack, until it is in the ISR again. They decide which replica may win an
//! election after a crash. These rules do no I/O; `storage/marks.rs` collects their facts and applies their results.
//!
//! # States
//!
//! | state | the replica | cause |
//! |---|---|---|
//! | intact | has lost nothing since it was in the ISR | |
//! | doubtful | may have lost records | The page cache or the marks are lost; the log is torn, missing or not open |
//! | incomplete | has lost records, and is doubtful too | The log ends below its checkpoints, or is certainly gone |
//!
//! A restart only adds marks. The replica is intact again once a review finds it in the ISR of a partition with a
//! leader, with an open log that awaits no remote check.
//!
//! Such a review also records a *departure* for each offline replica outside the ISR: this log's end offset.
//! A log that still reaches that offset *covers* the other replica, because it has all of that one's committed
//! records. The controller uses this to decide which replicas an election waits for.
//!
//! # Example
//!
//! Broker 1 starts with a log that ends at offset 40, and a checkpointed high watermark of 45. Its replica is
//! incomplete. If it fetches up to offset 50 and joins the ISR, the result is [`Completion::Fetched`]. If it is
//! elected instead, its epoch begins at 40, and the result is [`Completion::Lost`] with the offsets 40 to 44.
//!
//! Later, broker 3 is fenced and leaves the ISR while this log ends at 50. After a crash, this log covers broker 3
//! if it ends at 50 or above, and does not if it ends at 49.

mod file;

use std::collections::BTreeMap;
use std::ops::Range;

use milena_types::{BrokerEpoch, BrokerId, Offset};

pub(crate) use file::{MARKS_FILE, MarksFile};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Marks {
    /// The replica may have lost its unsynced records since it was in the ISR.
    is_doubtful: bool,
    /// The replica has lost records since it was in the ISR, and had this high watermark before.
    incomplete: Option<Offset>,
    /// The offline replicas.
    departures: BTreeMap<BrokerId, Departure>,
}

/// A replica has gone offline. All that was committed with it is below `end_offset` in this broker's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Departure {
    broker_epoch: BrokerEpoch,
    end_offset: Offset,
}

/// An assigned replica whose directory startup has not found.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MissingLog {
    /// The metadata shows that the replica was in sync. Otherwise it may be new.
    pub was_in_sync: bool,
    /// A log directory has failed, and may hold it.
    pub may_be_offline: bool,
    /// The checkpointed high watermark.
    pub high_watermark: Offset,
}

/// A log that startup has opened, and its checkpoints.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenedLog {
    pub end_offset: Offset,
    pub recovery_point: Offset,
    pub high_watermark: Offset,
    /// Recovery has truncated the log. A kill rarely tears a write.
    pub is_torn: bool,
    /// The shutdown was clean, or the page cache has survived it.
    pub has_kept_writes: bool,
}

impl OpenedLog {
    /// Whether the log lacks records that were fsynced or committed.
    pub(crate) fn is_short(&self) -> bool {
        self.end_offset < self.recovery_point.max(self.high_watermark)
    }
}

/// A replica as the current metadata shows it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Review<'a> {
    pub has_leader: bool,
    pub was_last_leader: bool,
    pub is_in_isr: bool,
    pub is_in_elr: bool,
    /// `None` if the log is not open.
    pub log: Option<HostedLog>,
    pub offline: &'a [OfflinePeer],
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct HostedLog {
    pub end_offset: Offset,
    /// If the replica leads, the offset at which its epoch began. Only needed for an incomplete replica.
    pub elected_at: Option<Offset>,
    pub awaits_remote_check: bool,
}

/// A replica whose broker is fenced, or whose directory has failed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OfflinePeer {
    pub id: BrokerId,
    pub broker_epoch: BrokerEpoch,
    pub has_failed_directory: bool,
    pub is_in_isr: bool,
}

/// How a replica has ceased to be incomplete.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Completion {
    /// The replica has its records back from the leader.
    Fetched,
    /// The replica leads, and lacks no record that it knows to be committed.
    Elected,
    /// The leader lacks these committed offsets.
    Lost(Range<Offset>),
}

impl Marks {
    pub(crate) fn is_doubtful(&self) -> bool {
        self.is_doubtful
    }

    /// The former high watermark of an incomplete replica.
    pub(crate) fn incomplete(&self) -> Option<Offset> {
        self.incomplete
    }

    /// The offline replicas that have no committed record which a log with this end lacks.
    pub(crate) fn covered(&self, end_offset: Offset) -> impl Iterator<Item = BrokerId> {
        self.departures.iter().filter(move |(_, departure)| departure.end_offset <= end_offset).map(|(id, _)| *id)
    }

    /// Whether the controller needs a report of the log for an election.
    pub(crate) fn needs_report(&self, review: &Review<'_>) -> bool {
        let is_eligible = review.is_in_isr || review.is_in_elr;
        !review.has_leader && (!is_eligible || self.incomplete.is_some())
    }

    /// The marks of the previous run can't be read.
    pub(crate) fn on_unknown(&mut self) {
        self.is_doubtful = true;
    }

    pub(crate) fn on_missing(&mut self, log: MissingLog) {
        self.is_doubtful = true;
        if log.was_in_sync && !log.may_be_offline {
            self.incomplete = self.incomplete.max(Some(log.high_watermark));
        }
    }

    pub(crate) fn on_opened(&mut self, log: OpenedLog) {
        self.is_doubtful |= log.is_short() || log.is_torn || !log.has_kept_writes;
        if log.is_short() {
            self.incomplete = self.incomplete.max(Some(log.high_watermark));
        }
    }

    /// Applies the current metadata. Returns a completion if the replica has ceased to be incomplete.
    pub(crate) fn on_review(&mut self, review: &Review<'_>) -> Option<Completion> {
        // A departure lasts while the other replica cannot have fetched. If this replica was the last leader and
        // there is none now, that holds for all: one that has returned has found no leader to fetch from.
        if review.has_leader || !review.was_last_leader {
            self.departures.retain(|id, departure| {
                let peer = review.offline.iter().find(|peer| peer.id == *id);
                peer.is_some_and(|peer| peer.has_failed_directory || peer.broker_epoch == departure.broker_epoch)
            });
        }

        let Some(log) = review.log else {
            self.is_doubtful = true;
            return None;
        };
        if !review.is_in_isr || !review.has_leader || log.awaits_remote_check {
            return None;
        }
        self.on_in_sync(log, review.offline)
    }

    /// A member of the ISR has all committed records, and so all that an offline replica has.
    fn on_in_sync(&mut self, log: HostedLog, offline: &[OfflinePeer]) -> Option<Completion> {
        self.is_doubtful = false;

        for peer in offline.iter().filter(|peer| !peer.is_in_isr) {
            let now = Departure { broker_epoch: peer.broker_epoch, end_offset: log.end_offset };
            let departure = self.departures.entry(peer.id).or_insert(now);
            departure.end_offset = departure.end_offset.min(log.end_offset);
        }

        // A leader's log counts only up to the start of its epoch. Later offsets hold new records, not the lost ones.
        let former_high_watermark = self.incomplete.take()?;
        let lost = log.elected_at.unwrap_or(log.end_offset)..former_high_watermark;
        if !lost.is_empty() {
            Some(Completion::Lost(lost))
        } else if log.elected_at.is_some() {
            Some(Completion::Elected)
        } else {
            Some(Completion::Fetched)
        }
    }
}

#[cfg(test)]
mod tests;

//! The marks of a replica: what it may lack, until it is in the ISR again. They decide who may win an election after a
//! crash. These rules do no I/O; `storage/marks.rs` collects their facts and applies their results.

mod file;

use std::collections::BTreeMap;
use std::ops::Range;

use milena_types::{BrokerEpoch, BrokerId, Offset};

pub(crate) use file::{MARKS_FILE, MarksFile};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Marks {
    /// It may have lost its unsynced records since it was in the ISR.
    is_doubtful: bool,
    /// It has lost records since it was in the ISR, and had this high watermark before.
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
    /// Otherwise it may be new.
    pub was_in_sync: bool,
    /// A log directory has failed, and may hold it.
    pub may_be_offline: bool,
    /// From the checkpoints.
    pub high_watermark: Offset,
}

/// A log that startup has opened, and its checkpoints.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OpenedLog {
    pub end_offset: Offset,
    pub recovery_point: Offset,
    pub high_watermark: Offset,
    /// Recovery has truncated it. A kill rarely tears a write.
    pub is_torn: bool,
    /// The shutdown was clean, or the page cache has survived it.
    pub has_kept_writes: bool,
}

impl OpenedLog {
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
    /// If it leads, where its epoch began. Only needed for an incomplete replica.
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
    /// It has its records back from the leader.
    Fetched,
    /// It leads, and lacks no record that it knows to be committed.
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
        self.incomplete = self.incomplete.max(log.is_short().then_some(log.high_watermark));
    }

    pub(crate) fn on_review(&mut self, review: &Review<'_>) -> Option<Completion> {
        // A replica that has returned since this one led has found no leader to fetch from.
        if review.has_leader || !review.was_last_leader {
            self.departures.retain(|id, departure| {
                let peer = review.offline.iter().find(|peer| peer.id == *id);
                peer.is_some_and(|peer| peer.has_failed_directory || peer.broker_epoch == departure.broker_epoch)
            });
        }
        self.is_doubtful |= review.log.is_none();
        let log = review.log.filter(|log| review.is_in_isr && review.has_leader && !log.awaits_remote_check)?;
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
        let lost = log.elected_at.unwrap_or(log.end_offset)..self.incomplete.take()?;
        Some(match log.elected_at {
            _ if !lost.is_empty() => Completion::Lost(lost),
            Some(_) => Completion::Elected,
            None => Completion::Fetched,
        })
    }
}

#[cfg(test)]
mod tests;

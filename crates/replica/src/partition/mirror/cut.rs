//! Gives up the records that a rejoined topic does not share with its source. Each replica does so before it takes a
//! role, so that none can bring them back.
//!
//! The records move to `*.cut` files, the checkpoints are rewritten, and then a file in the log's directory confirms
//! the cut. A crash before that repeats all steps.

use std::sync::atomic::Ordering;

use milena_config::mirror::RejoinPoint;
use milena_log::{Checkpoint, Log, LogError};
use milena_types::{LeaderEpoch, Offset};

use crate::partition::removal::{Reason, Target};
use crate::partition::{Leadership, Partition};

/// A log before it takes a role.
#[derive(Debug, Clone, Copy)]
struct UncutLog {
    end: Offset,
    /// An empty log loses it in a restart, and formats 0 and 1 have none.
    latest_epoch: Option<LeaderEpoch>,
    /// The epoch of the last cut that it is known to have had.
    rejoined_in: Option<LeaderEpoch>,
    /// It is in the ISR, and copying has ended.
    is_promoted_in_sync: bool,
}

impl UncutLog {
    /// The offset to truncate it to. The metadata keeps a cut for good, so all evidence of an earlier truncation counts.
    fn cut_offset(self, cuts: &[RejoinPoint]) -> Option<Offset> {
        // Kafka may have created this replica after the promotion.
        if self.latest_epoch.is_none() && self.is_promoted_in_sync {
            return None;
        }
        let pending = cuts.iter().filter(|cut| Some(cut.epoch) > self.latest_epoch.max(self.rejoined_in));
        pending.map(|cut| cut.offset).min().filter(|offset| *offset < self.end)
    }
}

impl Partition {
    /// Applies the cuts that precede a role. Returns whether the locked log was truncated.
    pub(in crate::partition) fn apply_cuts(&self, log: &mut Log, leadership: &Leadership) -> Result<bool, LogError> {
        let Some(mirror) = self.settings().mirror.clone() else { return Ok(false) };
        let cuts = mirror.rejoin_points(self.index);
        let cuts = &cuts[..cuts.partition_point(|cut| cut.epoch <= leadership.leader_epoch)];
        let Some(last) = cuts.last().filter(|last| Some(last.epoch) > self.cut_epoch()) else { return Ok(false) };
        for cut in cuts {
            if log.has_rejoined(cut.epoch)? {
                self.mirror.cut_epoch.fetch_max(cut.epoch.0, Ordering::Relaxed);
            }
        }
        if self.cut_epoch() == Some(last.epoch) {
            return Ok(false);
        }
        self.check_online()?;
        self.check_checkpoints(log)?;
        let uncut = UncutLog {
            end: log.log_end_offset(),
            latest_epoch: log.latest_epoch(),
            rejoined_in: self.cut_epoch(),
            is_promoted_in_sync: mirror.promotion.is_some() && leadership.isr.contains(&self.state.lock().id()),
        };
        let offset = uncut.cut_offset(cuts);
        if let Some(offset) = offset {
            self.truncate(log, Target::End(offset), Reason::Rejoin).map_err(|error| error.into_log_error(log))?;
        }

        // Also without a truncation, which may have preceded a crash.
        for checkpoint in Checkpoint::ALL {
            self.set_stale(checkpoint, true);
        }
        self.mirror.cut_epoch.store(last.epoch.0, Ordering::Relaxed);
        self.mirror.is_cut_unconfirmed.store(true, Ordering::Release);
        Ok(offset.is_some())
    }

    /// The epoch of the last cut that the log has had.
    pub(in crate::partition) fn cut_epoch(&self) -> Option<LeaderEpoch> {
        LeaderEpoch::from_wire(self.mirror.cut_epoch.load(Ordering::Relaxed))
    }

    /// The partition's cuts, with the oldest first.
    pub(crate) fn rejoin_points(&self) -> Vec<RejoinPoint> {
        self.settings().mirror.as_ref().map_or_else(Vec::new, |mirror| mirror.rejoin_points(self.index).to_vec())
    }

    /// Whether the checkpoints may still cover offsets that a rejoin has given up.
    pub(crate) fn has_unconfirmed_cut(&self) -> bool {
        self.mirror.is_cut_unconfirmed.load(Ordering::Acquire)
    }

    /// Call when a stale checkpoint has been written.
    pub(crate) fn confirm_cut(&self) {
        let log = self.log();
        if self.check_checkpoints(&log).is_ok()
            && self.check_online().is_ok()
            && self.mirror.is_cut_unconfirmed.swap(false, Ordering::AcqRel)
            && let Err(error) = self.record_cut_in(&log)
        {
            tracing::warn!(partition = %self, %error, "a rejoin can't be recorded; the next start retries it");
            self.note_error(&error);
        }
    }

    /// Records the last confirmed cut in the directory of the log or of its future replica.
    pub(in crate::partition) fn record_cut_in(&self, log: &Log) -> Result<(), LogError> {
        self.cut_epoch().filter(|_| !self.has_unconfirmed_cut()).map_or(Ok(()), |epoch| log.set_rejoined(epoch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_cuts_that_a_log_has_missed_truncate_it() {
        let cuts =
            [(10, 4), (20, 7)].map(|(epoch, offset)| RejoinPoint { epoch: LeaderEpoch(epoch), offset: Offset(offset) });
        for (end, latest_epoch, rejoined_in, is_promoted_in_sync, expected, why) in [
            (9, 9, -1, false, Some(4), "it has missed both"),
            (5, 9, -1, false, Some(4), "one record is given up"),
            (4, 9, -1, false, None, "it ends at the cut"),
            (3, 9, -1, false, None, "it lags"),
            (9, 10, -1, false, Some(7), "its epochs show the first"),
            (9, 19, 10, false, Some(7), "it has had the first"),
            (7, 19, 10, false, None, "it ends at the second"),
            (9, 20, -1, false, None, "its epochs show both"),
            (9, 9, 20, false, None, "its epochs are damaged"),
            (9, -1, 20, false, None, "retention has emptied it since"),
            (9, -1, 10, false, Some(7), "retention has emptied it in between"),
            (9, -1, -1, false, Some(4), "retention had emptied it before"),
            (9, -1, -1, true, None, "it is empty and was created later"),
            (9, 9, -1, true, Some(4), "it is elected uncleanly"),
        ] {
            let log = UncutLog {
                end: Offset(end),
                latest_epoch: LeaderEpoch::from_wire(latest_epoch),
                rejoined_in: LeaderEpoch::from_wire(rejoined_in),
                is_promoted_in_sync,
            };
            assert_eq!(log.cut_offset(&cuts), expected.map(Offset), "{why}");
        }
    }
}

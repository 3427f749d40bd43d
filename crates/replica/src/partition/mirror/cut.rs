//! Truncates the records that a rejoined topic does not share with its source. Each replica does so before it takes a
//! role, so that none can bring them back.
//!
//! The records move to `*.cut` files, the checkpoints are rewritten, and then a file in the log's directory confirms
//! the rejoin. A crash before that repeats all steps.
//!
//! For example, a partition has rejoined in epoch 10 at offset 4, and in epoch 20 at offset 7. A log that ends at 9 in
//! epoch 9 has missed both rejoins, and is truncated to 4. One that ends at 9 in epoch 19 is truncated to 7.

use std::sync::atomic::Ordering;

use milena_config::mirror::RejoinPoint;
use milena_log::{Checkpoint, Log, LogError};
use milena_types::{LeaderEpoch, Offset};

use super::MirrorView;
use crate::partition::Leadership;
use crate::partition::removal::{Reason, Target};

/// A log before it takes a role.
#[derive(Debug, Clone, Copy)]
struct RejoiningLog {
    end: Offset,
    /// An empty log loses its latest epoch in a restart, and formats 0 and 1 have none.
    latest_epoch: Option<LeaderEpoch>,
    /// The epoch of the last rejoin point that the log is known to have had.
    rejoined_in: Option<LeaderEpoch>,
    /// The replica is in the ISR, and copying has ended.
    is_promoted_in_sync: bool,
}

impl RejoiningLog {
    /// The offset to truncate the log to. The metadata keeps a rejoin point for good, so all evidence of an earlier
    /// truncation counts.
    fn truncation_offset(self, points: &[RejoinPoint]) -> Option<Offset> {
        // Kafka may have created this replica after the promotion.
        if self.latest_epoch.is_none() && self.is_promoted_in_sync {
            return None;
        }
        let pending = points.iter().filter(|point| Some(point.epoch) > self.latest_epoch.max(self.rejoined_in));
        pending.map(|point| point.offset).min().filter(|offset| *offset < self.end)
    }
}

impl MirrorView<'_> {
    /// Applies the rejoin points that precede a role. Returns whether the locked log was truncated.
    pub(in crate::partition) fn apply_rejoin_points(
        self,
        log: &mut Log,
        leadership: &Leadership,
    ) -> Result<bool, LogError> {
        let partition = self.partition;
        let Some(mirror) = partition.settings().mirror.clone() else { return Ok(false) };
        let points = mirror.rejoin_points(partition.index);
        let points = &points[..points.partition_point(|point| point.epoch <= leadership.leader_epoch)];
        let Some(last) = points.last().filter(|last| Some(last.epoch) > self.rejoin_epoch()) else { return Ok(false) };

        for point in points {
            if log.has_rejoined(point.epoch)? {
                self.mirror.rejoin_epoch.fetch_max(point.epoch.0, Ordering::Relaxed);
            }
        }
        if self.rejoin_epoch() == Some(last.epoch) {
            return Ok(false);
        }

        partition.check_online()?;
        partition.checkpoints().check_current(log)?;
        let state = RejoiningLog {
            end: log.log_end_offset(),
            latest_epoch: log.latest_epoch(),
            rejoined_in: self.rejoin_epoch(),
            is_promoted_in_sync: mirror.promotion.is_some() && leadership.isr.contains(&partition.state.lock().id()),
        };
        let truncation_offset = state.truncation_offset(points);
        if let Some(offset) = truncation_offset {
            // The remote tier may have some of these records too. The remote check saves and cuts those.
            if log.config().tiering.is_some() {
                log.set_needs_remote_check(true)?;
            }
            partition.truncate(log, Target::End(offset), Reason::Rejoin).map_err(|error| error.into_log_error(log))?;
        }

        // Rewrite the checkpoints even if nothing was truncated now: the broker may have truncated the log earlier,
        // and crashed before it wrote them.
        for checkpoint in Checkpoint::ALL {
            partition.checkpoints().set_stale(checkpoint, true);
        }
        self.mirror.rejoin_epoch.store(last.epoch.0, Ordering::Relaxed);
        self.mirror.is_rejoin_unconfirmed.store(true, Ordering::Release);
        Ok(truncation_offset.is_some())
    }

    /// The epoch of the last rejoin point that the log has had.
    pub(in crate::partition) fn rejoin_epoch(self) -> Option<LeaderEpoch> {
        LeaderEpoch::from_wire(self.mirror.rejoin_epoch.load(Ordering::Relaxed))
    }

    /// Whether the log has had a rejoin point.
    pub(crate) fn has_rejoined(self) -> bool {
        self.rejoin_epoch().is_some()
    }

    /// The partition's rejoin points, with the oldest first.
    pub(crate) fn rejoin_points(self) -> Vec<RejoinPoint> {
        let settings = self.partition.settings();
        settings.mirror.as_ref().map_or_else(Vec::new, |mirror| mirror.rejoin_points(self.partition.index).to_vec())
    }

    /// Whether the checkpoints may still cover offsets that a rejoin has truncated.
    pub(crate) fn has_unconfirmed_rejoin(self) -> bool {
        self.mirror.is_rejoin_unconfirmed.load(Ordering::Acquire)
    }

    /// Call when a stale checkpoint has been written.
    pub(crate) fn confirm_rejoin(self) {
        let partition = self.partition;
        let log = partition.log();
        if partition.checkpoints().check_current(&log).is_ok()
            && partition.check_online().is_ok()
            && self.mirror.is_rejoin_unconfirmed.swap(false, Ordering::AcqRel)
            && let Err(error) = self.record_rejoin_in(&log)
        {
            tracing::warn!(%partition, %error, "a rejoin can't be recorded; the next start retries it");
            partition.note_error(&error);
        }
    }

    /// Records the last confirmed rejoin in the directory of the log or of its future replica.
    pub(in crate::partition) fn record_rejoin_in(self, log: &Log) -> Result<(), LogError> {
        if let Some(epoch) = self.rejoin_epoch()
            && !self.has_unconfirmed_rejoin()
        {
            log.set_rejoined(epoch)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_rejoin_points_that_a_log_has_missed_truncate_it() {
        let points =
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
            let log = RejoiningLog {
                end: Offset(end),
                latest_epoch: LeaderEpoch::from_wire(latest_epoch),
                rejoined_in: LeaderEpoch::from_wire(rejoined_in),
                is_promoted_in_sync,
            };
            assert_eq!(log.truncation_offset(&points), expected.map(Offset), "{why}");
        }
    }
}

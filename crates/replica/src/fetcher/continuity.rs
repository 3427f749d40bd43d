//! Checks that the leader's batches continue a follower's log, in the respects that no checksum covers.

use milena_log::LogError;

use crate::partition::Partition;
use crate::partition::follower::{FetchPosition, Fetched};

/// A leader checks its file when a follower repeats an offset. After this many responses, a gap counts as genuine.
const MAX_REJECTIONS: u8 = 4;

#[derive(Default)]
pub(super) struct Continuity {
    /// Consecutive ones. Once a gap counts as genuine, so do all until the follower has caught up.
    rejections: u8,
    /// When the last response for a compacted log came, ms since 1970.
    last_response_ms: Option<i64>,
    /// The follower is catching up on records that may be older than `delete.retention.ms`.
    was_away: bool,
}

impl Continuity {
    /// Returns whether to append the batches. Marks the log as stale first if the leader may have removed tombstones or
    /// markers from them.
    pub(super) fn admits(
        &mut self,
        partition: &Partition,
        from: &FetchPosition,
        fetched: &Fetched<'_>,
        now_ms: i64,
    ) -> Result<bool, LogError> {
        let settings = partition.settings();
        let batches = fetched.batches;
        let is_behind = from.offset < fetched.high_watermark;
        let skips = !settings.log.compact && batches.has_gap(from.offset, false);
        if skips || batches.has_descending_epoch(from.last_epoch) {
            self.rejections = self.rejections.saturating_add(1);
            if self.rejections <= MAX_REJECTIONS {
                return Ok(false);
            }
        } else if !is_behind || (self.rejections <= MAX_REJECTIONS && !batches.is_empty()) {
            self.rejections = 0;
        }
        if settings.log.compact {
            let is_old = |ms: i64| now_ms.saturating_sub(ms) >= settings.compaction.delete_retention_ms;
            self.was_away &= is_behind;
            if is_behind && self.last_response_ms.is_none_or(is_old) {
                self.was_away |= partition.log().last_written_ms()?.is_some_and(is_old);
            }
            self.last_response_ms = Some(now_ms);
            if self.was_away && batches.has_gap(from.offset, true) {
                tracing::warn!(%partition, "the leader has compacted records that this replica has missed; the log will be copied afresh");
                partition.mark_stale(from.offset)?;
                self.was_away = false;
            }
        }
        Ok(true)
    }
}

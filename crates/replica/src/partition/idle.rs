//! Decides for how long no periodic task has work in a partition. It applies the tasks' own rules to a later time.

use milena_log::{Log, LogView};

use super::Partition;

/// The lengths of idleness, in minutes. The shortest is several times the interval of [`Partition::rest`].
const IDLE_MINUTES: [i64; 4] = [2, 15, 2 * 60, 16 * 60];

impl Partition {
    /// Makes the partition [idle](crate::activity) if it has no work now or soon. May block on disk I/O.
    pub(crate) fn rest(&self, now_ms: i64, flushes_in_background: bool) {
        self.log.rest(|log| {
            if !self.is_settled(&log) || (flushes_in_background && self.needs_background_flush(&log)) {
                return None;
            }
            let times = IDLE_MINUTES.map(|minutes| now_ms.saturating_add(minutes * 60_000));
            let unexpired = times.partition_point(|time| !log.has_expired_producers(*time));
            let view = log.view_of_all();
            drop(log);
            times[..unexpired].iter().copied().take_while(|time| self.keeps_segments(&view, *time)).last()
        });
    }

    /// Whether the log has anything for a background flush.
    pub(crate) fn needs_background_flush(&self, log: &Log) -> bool {
        log.has_unsynced_records() || log.bytes_since_resume_point() >= self.flusher.min_resume_bytes()
    }

    /// Repairs, moves and uploads change the log through its untracked lock.
    fn is_settled(&self, log: &Log) -> bool {
        let end = log.log_end_offset();
        log.recent_from() >= end
            && log.config().tiering.is_none()
            && !self.is_retired()
            && !self.has_damage()
            && !self.is_moving()
            && self.state.lock().leading().is_none_or(|leader| leader.is_settled(end))
    }

    /// Whether neither retention nor compaction is due at this time. An error is left to them.
    fn keeps_segments(&self, view: &LogView, time_ms: i64) -> bool {
        let settings = self.settings();
        let rules = &settings.compaction;
        let cleanable = || view.cleanable(self.cleaned_to(), &rules.limits(self.last_stable_offset(), time_ms));
        view.due_segments(self.high_watermark(), time_ms).is_ok_and(|due| due.count() == 0)
            && (!settings.log.compact || cleanable().is_ok_and(|it| !it.reset && !rules.is_due(&it)))
    }
}

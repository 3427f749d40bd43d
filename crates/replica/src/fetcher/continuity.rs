//! Checks that the leader's batches continue a follower's log, in the respects that no checksum covers.
//!
//! A gap in the offsets is normal in a compacted topic. In another topic, it is either left from an earlier
//! `cleanup.policy`, or a damaged base offset. Each response gets a [`Verdict`], which depends on whether the leader
//! has reported its compaction, and on how often the response was rejected.
//!
//! # Example
//!
//! The topic is not compacted, the follower's log ends at offset 100, and the response begins at 120.
//!
//! 1. The follower has no report, so it asks the leader, and fetches again.
//! 2. If the leader has compacted its log up to 150, the gap is explained, and the response is appended.
//! 3. If the leader has never compacted it, the response is rejected, which makes the leader check its file. After
//!    four rejections, the gap counts as genuine.

use crate::partition::follower::{FetchPosition, Fetched, FollowerError};
use crate::partition::{CompactionReport, LeaderCompaction, Partition};

/// A leader checks its file when a follower repeats an offset. After this many responses, a gap counts as genuine.
const MAX_REJECTIONS: u8 = 4;

#[derive(Default)]
pub(super) struct Continuity {
    /// Consecutive rejections. Once a gap counts as genuine, so do all until the follower has caught up.
    rejections: u8,
    /// Known from the leader's response until the follower has caught up.
    pub leader: Option<LeaderCompaction>,
    /// The log's record of compaction was consulted under this leader. It may demand a copy from before a restart.
    is_record_checked: bool,
    /// Nothing was appended since the leader's response.
    is_report_fresh: bool,
}

/// What to do with a response.
pub(super) enum Verdict {
    Append,
    /// Fetch it again after a backoff.
    Reject,
    /// Fetch it again once the leader has reported its compaction.
    AskLeader,
}

impl Continuity {
    /// Takes the leader's response to [`Verdict::AskLeader`].
    pub(super) fn on_report(&mut self, report: Option<CompactionReport>, caught_up_ms: i64) {
        let is_compared = self.leader.is_some_and(|known| known.is_compared);
        self.leader = Some(LeaderCompaction { report, caught_up_ms, is_compared });
        self.is_report_fresh = true;
    }

    /// Judges a response, and records the compaction of one that is to be appended.
    pub(super) fn check(
        &mut self,
        partition: &Partition,
        from: &FetchPosition,
        fetched: &Fetched<'_>,
        now_ms: i64,
    ) -> Result<Verdict, FollowerError> {
        let is_compact = partition.settings().log.compact;
        let batches = fetched.batches;
        let is_behind = from.offset < fetched.high_watermark;
        let has_gap = batches.has_gap(from.offset, is_compact && is_behind);

        let skips = match self.leader.map(|leader| leader.report) {
            _ if is_compact || !has_gap => false,
            None => return Ok(Verdict::AskLeader),
            Some(Some(report)) if !batches.has_gap(from.offset.max(report.sparse_to), false) => false,
            // The leader may have compacted further before the policy changed.
            Some(Some(_)) if !self.is_report_fresh => return Ok(Verdict::AskLeader),
            Some(_) => true,
        };
        if skips || batches.has_descending_epoch(from.last_epoch) {
            self.rejections = self.rejections.saturating_add(1);
            if self.rejections <= MAX_REJECTIONS {
                return Ok(Verdict::Reject);
            }
        } else if !is_behind || (self.rejections <= MAX_REJECTIONS && !batches.is_empty()) {
            self.rejections = 0;
        }

        // The responses of a follower in sync take no lock here.
        if has_gap || is_behind || !self.is_record_checked {
            if !partition.compaction().adopt(from, fetched, has_gap, self.leader, now_ms)? {
                return Ok(Verdict::AskLeader);
            }
            self.is_record_checked = true;
            self.is_report_fresh = false;
            if let Some(leader) = &mut self.leader {
                leader.is_compared = true;
            }
        }
        Ok(Verdict::Append)
    }
}

//! A replica is silent while it fsyncs, and an election takes some 20 fsyncs in a row. So a voter that has waited for its
//! own disk gives its peers time for theirs. This changes only when an election starts.

use std::time::Duration;

use super::{Effect, Raft, Role, Step};

/// The shortest wait that counts. The timeouts allow for a shorter one.
const MIN_WAIT: Duration = Duration::from_millis(100);
/// A peer's step can have more fsyncs than the one that was measured: the first append of an epoch has three.
const PEER_FACTOR: u32 = 3;
/// Limit on the time that a peer gets for its disk.
pub(super) const MAX_PEER_WAIT: Duration = Duration::from_secs(20);
/// How long a disk counts as slow after a wait.
const SLOW_PERIOD: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct DiskWaits {
    /// The longest wait since the quorum last made progress.
    longest: Duration,
    /// Whether the disk was probed since then.
    is_probed: bool,
    /// Until when the disk counts as slow.
    slow_until: Duration,
    /// When the last wait began.
    last_began: Duration,
    /// Whether the disk was slow already at that time. A single wait may be a pause or a stall.
    is_repeated: bool,
}

impl DiskWaits {
    /// A follower has heard its leader, or a leader has committed. Earlier waits explain no later silence.
    pub(super) fn on_progress(&mut self) {
        self.longest = Duration::ZERO;
        self.is_probed = false;
    }

    /// Records a wait for the disk of this replica or of another voter.
    pub(super) fn record(&mut self, wait: Duration) {
        if wait >= MIN_WAIT {
            self.longest = self.longest.max(wait);
        }
    }

    /// The extension of a timeout: the wait itself, and the time for a peer with a similar disk.
    fn allowance(&self) -> Duration {
        self.longest + (self.longest * PEER_FACTOR).min(MAX_PEER_WAIT)
    }
}

impl Raft {
    /// Notes that the driver could handle no input from `since` until `now`. Call it before the next poll.
    pub fn on_blocked(&mut self, since: Duration, now: Duration) {
        let wait = now.saturating_sub(since);
        self.disk_waits.record(wait);
        if wait >= MIN_WAIT {
            // The driver reports a wait again as it grows.
            if self.disk_waits.last_began != since {
                self.disk_waits.last_began = since;
                self.disk_waits.is_repeated = self.is_disk_slow(since);
            }
            self.disk_waits.slow_until = now + SLOW_PERIOD;
        }
    }

    /// Whether the driver has lately been [blocked](Self::on_blocked) for long.
    pub fn is_disk_slow(&self, now: Duration) -> bool {
        now < self.disk_waits.slow_until
    }

    /// Whether the wait for a peer has ended. Slow disks do not delay an election for which there is other evidence.
    pub(super) fn has_timed_out(&mut self, deadline: Duration, now: Duration) -> bool {
        let allowance = if self.is_hastened {
            Duration::ZERO
        } else if self.needs_probe() && !self.disk_waits.is_repeated {
            self.disk_waits.longest
        } else {
            self.disk_waits.allowance()
        };
        self.is_due(deadline.saturating_add(allowance), now)
    }

    fn needs_probe(&self) -> bool {
        matches!(&self.role, Role::Follower(follower) if follower.has_fetched) && !self.disk_waits.is_probed
    }

    /// The leader writes first, so it meets a stall of shared storage while its followers are idle. They measure their
    /// own disks before they give up on it. Returns whether a probe has begun.
    pub(super) fn probe_disk(&mut self, step: &mut Step<'_>) -> bool {
        if !self.needs_probe() {
            return false;
        }

        // After a single wait, only the probe decides on more time.
        if !self.disk_waits.is_repeated
            && let Role::Follower(follower) = &mut self.role
        {
            follower.deadline = step.now;
            self.disk_waits.longest = Duration::ZERO;
        }
        self.disk_waits.is_probed = true;
        self.deadline = Some(step.now);
        step.effects.push(Effect::ProbeDisk(self.election));
        true
    }
}

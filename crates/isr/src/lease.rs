//! Whether a broker may still assume that it leads. A controller that fences early replaces it after 2 s of silence, so
//! it stops acknowledging unreplicated records before then. The lease limits their number; it is no safety guarantee.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::Duration;

const TERM_MS: u64 = 1500;
/// The first message after a lapse may have waited in a socket. News of a successor follows within this time.
const SETTLE_MS: u64 = 250;
/// Time for a broker that was replaced to apply the metadata that says so.
const DOUBT_MS: u64 = 30_000;

/// All times are on the monotonic clock.
#[derive(Debug, Default)]
pub struct Lease {
    is_required: AtomicBool,
    valid_from: AtomicU64,
    /// When the contact with the controller, and with the followers, lapses. Zero before the first one.
    controller_until: AtomicU64,
    follower_until: AtomicU64,
    doubted_until: AtomicU64,
}

#[inline]
fn millis(time: Duration) -> u64 {
    time.as_secs().saturating_mul(1000).saturating_add(time.subsec_millis().into())
}

impl Lease {
    /// Records whether the controller may replace this broker during its session.
    pub fn set_required(&self, is_required: bool) {
        self.is_required.store(is_required, Relaxed);
    }

    /// Records the last contact with the controller. It is `Duration::MAX` on the only voter.
    pub fn on_controller(&self, at: Duration) {
        let at_ms = millis(at);
        if at < Duration::MAX && (1..=at_ms).contains(&self.controller_until.load(Relaxed)) {
            self.doubt(at);
            self.settle_after_lapse(at_ms);
        }
        self.controller_until.store(at_ms.saturating_add(TERM_MS), Relaxed);
    }

    /// Records a follower's Fetch.
    #[inline]
    pub fn on_follower(&self, now: Duration) {
        let now = millis(now);
        self.settle_after_lapse(now);
        self.follower_until.store(now + TERM_MS, Relaxed);
    }

    #[inline]
    fn settle_after_lapse(&self, now: u64) {
        if now >= self.valid_until() {
            self.valid_from.store(now + SETTLE_MS, Relaxed);
        }
    }

    #[inline]
    fn valid_until(&self) -> u64 {
        self.controller_until.load(Relaxed).max(self.follower_until.load(Relaxed))
    }

    /// Whether records that no follower has may be acknowledged.
    #[inline]
    pub fn is_valid(&self, now: Duration) -> bool {
        !self.is_required.load(Relaxed) || (self.valid_from.load(Relaxed)..self.valid_until()).contains(&millis(now))
    }

    /// Records a reason for which the controller may take this broker's leaderships.
    pub fn doubt(&self, now: Duration) {
        self.doubted_until.store(millis(now) + DOUBT_MS, Relaxed);
    }

    /// Whether a leadership that ends now might have lasted under Kafka's timeouts.
    pub fn is_doubted(&self, now: Duration) -> bool {
        let trusted = self.doubted_until.load(Relaxed)..self.controller_until.load(Relaxed);
        self.is_required.load(Relaxed) && !trusted.contains(&millis(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_contact_renews_the_lease_and_a_gap_in_that_with_the_controller_leaves_a_doubt() {
        type Input = (fn(&Lease, Duration), u64);
        let only_voter: Input = (|lease, _| lease.on_controller(Duration::MAX), 0);
        let not_required: Input = (|lease, _| lease.set_required(false), 0);
        let rows: [(&[Input], u64, bool, bool); 13] = [
            (&[], 2499, true, false),
            (&[], 2500, false, true),
            (&[not_required], 2500, true, false),
            (&[only_voter], 9000, true, false),
            (&[only_voter, (Lease::on_controller, 5000)], 6500, false, true),
            (&[(Lease::on_controller, 2499)], 2500, true, false),
            (&[(Lease::on_controller, 2500)], 2749, false, true),
            (&[(Lease::on_controller, 2500)], 2750, true, true),
            (&[(Lease::on_follower, 2499)], 2500, true, true),
            (&[(Lease::on_follower, 2499)], 3999, false, true),
            (&[(Lease::on_follower, 2500)], 2749, false, true),
            (&[only_voter, (Lease::doubt, 2000)], 31_999, true, true),
            (&[only_voter, (Lease::doubt, 2000)], 32_000, true, false),
        ];
        for (row, (inputs, now_ms, is_valid, is_doubted)) in rows.into_iter().enumerate() {
            let lease = Lease::default();
            lease.set_required(true);
            lease.on_controller(Duration::from_secs(1));
            inputs.iter().for_each(|(input, ms)| input(&lease, Duration::from_millis(*ms)));
            let now = Duration::from_millis(now_ms);
            assert_eq!((lease.is_valid(now), lease.is_doubted(now)), (is_valid, is_doubted), "row {row}");
        }
    }
}

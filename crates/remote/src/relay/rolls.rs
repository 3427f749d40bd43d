//! Rolls the segments whose records the relay's objects lack or will lose. The ordinary copy then has them, so no state of
//! the uploads has to survive a crash.

use std::collections::BTreeMap;
use std::time::Duration;

use milena_types::Offset;

use super::{Relay, relayed_partitions};

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Frequent elections or a failing store must not leave tiny segments.
const MIN_GAP_INTERVAL: Duration = Duration::from_secs(300);

/// The rolls of one partition. Times are those of the monotonic clock.
#[derive(Default)]
struct Rolls {
    /// The base offset of the active segment, and since when it has records.
    active: Option<(Offset, Duration)>,
    /// No gap causes a roll before this.
    quiet_until: Duration,
}

impl Rolls {
    /// Whether to roll an active segment that has records.
    fn is_due(&mut self, base: Offset, has_gap: bool, max_age: Duration, now: Duration) -> bool {
        self.active.take_if(|(seen, _)| *seen != base);
        let (_, since) = *self.active.get_or_insert((base, now));
        let closes_gap = has_gap && now >= self.quiet_until;
        if closes_gap {
            self.quiet_until = now + MIN_GAP_INTERVAL;
        }
        let is_due = closes_gap || now - since >= max_age;
        // A roll that fails is not repeated at each check.
        self.active.take_if(|_| is_due);
        is_due
    }
}

/// Runs until it is dropped. It blocks on the logs.
pub(super) async fn run(relay: &Relay) {
    let mut known = BTreeMap::<_, Rolls>::new();
    let mut had_gaps = false;
    loop {
        let max_age = relay.metadata.config().milena_relay_retention() / 2;
        tokio::time::sleep(CHECK_INTERVAL.min(max_age / 10)).await;
        let mut earlier = std::mem::take(&mut known);
        let mut gaps = 0;
        for partition in relayed_partitions(&relay.replicas.topics()) {
            let rolls = known.entry(partition.id()).or_insert(earlier.remove(&partition.id()).unwrap_or_default());
            let Some((base, has_gap)) = partition.relay().active_segment() else { continue };
            // While uploads pause, the gap may still grow, and the segment would not be copied.
            if !rolls.is_due(base, has_gap && partition.relay().is_relaying(), max_age, relay.env.monotonic()) {
                gaps += usize::from(has_gap);
            } else if let Err(error) = partition.roll_segment(base) {
                tracing::warn!(%partition, %error, "a segment can't be rolled, so a restore may lack its records");
            }
        }
        if !std::mem::replace(&mut had_gaps, gaps > 0) && had_gaps {
            tracing::warn!(
                partitions = gaps,
                "the relay's objects have gaps, so a restore lacks later records until the next roll"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_segment_is_rolled_for_its_age_and_at_most_once_in_five_minutes_for_a_gap() {
        let mut rolls = Rolls::default();
        for (seconds, base, has_gap, is_due) in [
            (0, 0, false, false),
            (1, 0, true, true),
            (300, 5, true, false),
            (301, 5, true, true),
            (400, 6, false, false),
            (3000, 7, false, false),
            (6599, 7, false, false),
            (6600, 7, false, true),
            (6601, 7, false, false),
            (6602, 8, true, true),
        ] {
            let now = Duration::from_secs(seconds);
            assert_eq!(rolls.is_due(Offset(base), has_gap, Duration::from_secs(3600), now), is_due, "{seconds}");
        }
    }
}

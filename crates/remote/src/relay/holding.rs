//! Whether records wait for the next object. They do so only while that is likely to fill, because the followers get those of
//! an underfilled one directly, a linger too late. Times are those of the monotonic clock.

use std::time::Duration;

/// The lingers for which records go at once after two underfilled objects. They double with each repeat.
const MIN_BACKOFF: u32 = 8;
const MAX_BACKOFF: u32 = 256;

/// How an object has ended.
#[derive(Clone, Copy)]
pub(super) struct Outcome {
    /// Whether followers have waited for it.
    pub was_held: bool,
    /// Whether the records that could have waited for it reach `milena.relay.min.bytes`.
    pub is_filled: bool,
}

#[derive(Default)]
pub(super) struct Holding {
    is_on: bool,
    /// Whether the last held object was underfilled. The first often is, because a producer's batches grow only once
    /// its requests wait.
    has_missed: bool,
    /// In lingers. Zero since a held object was filled.
    backoff: u32,
    /// Traffic alone is no proof: a producer with few bytes in flight stops while they are held.
    off_until: Duration,
}

impl Holding {
    pub(super) fn is_on(&self) -> bool {
        self.is_on
    }

    pub(super) fn record(&mut self, Outcome { was_held, is_filled }: Outcome, linger: Duration, now: Duration) {
        match (was_held, is_filled) {
            (true, true) => (self.has_missed, self.backoff) = (false, 0),
            // Its records were held just before the holding ended.
            (true, false) if !self.is_on => {}
            (true, false) if !self.has_missed => self.has_missed = true,
            (true, false) => {
                (self.is_on, self.has_missed) = (false, false);
                self.backoff = (2 * self.backoff).clamp(MIN_BACKOFF, MAX_BACKOFF);
                self.off_until = now + self.backoff * linger;
            }
            (false, true) => self.is_on |= now >= self.off_until,
            (false, false) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each letter is a linger's traffic: `l`ow, `h`igh, or high unless it is held, like that of a `w`indow. `H` is held.
    #[test]
    fn records_are_held_after_a_filled_linger_and_ever_more_rarely_after_underfilled_ones() {
        const LINGER: Duration = Duration::from_millis(250);
        for (traffic, expected) in [
            ("llll", "...."),
            ("hhhh", ".HHH"),
            ("hlhlhlh", ".HHHHHH"),
            ("hhlllllllllllhh", ".HHH..........H"),
            ("hllhhhhhhhhhllhhhhhhhhh", ".HH........HHH........H"),
            ("wwwwwwwwwwwwwwwwwwwwwwwwwwwwwww", ".HH........HH................HH"),
        ] {
            let mut holding = Holding::default();
            let held = (1..).zip(traffic.chars()).map(|(lingers, letter)| {
                let was_held = holding.is_on();
                let is_filled = letter == 'h' || (letter == 'w' && !was_held);
                holding.record(Outcome { was_held, is_filled }, LINGER, lingers * LINGER);
                if was_held { 'H' } else { '.' }
            });
            assert_eq!(String::from_iter(held), expected, "{traffic}");
        }
    }
}

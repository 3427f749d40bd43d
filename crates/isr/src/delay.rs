//! How long another broker keeps this one waiting. The unit is a tick of a timer, so that a pause of this process is no
//! evidence against another.

use std::collections::VecDeque;
use std::time::Duration;

/// The time between two ticks.
pub const TICK: Duration = Duration::from_millis(50);

/// The wait from which a broker is late. It is longer than the round trip between regions.
pub(crate) const LATE: u32 = ticks(Duration::from_millis(250));
/// The wait from which a broker is silent.
pub(crate) const SILENT: u32 = ticks(Duration::from_secs(1));
/// A wait that has ended counts as no longer than this, so that one long pause does not make a broker slow.
const MAX_ENDED_WAIT: u32 = ticks(Duration::from_secs(3));
/// The time over which late ticks are counted.
const WINDOW: u32 = ticks(Duration::from_secs(10));

pub(crate) const fn ticks(time: Duration) -> u32 {
    (time.as_millis() / TICK.as_millis()) as u32
}

/// What is wrong with a broker.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Symptom {
    /// The current wait has lasted 1 s.
    Silent,
    /// The wait was above 250 ms for more than half of the last 10 s.
    Slow,
}

impl Symptom {
    /// The name in logs, responses and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Silent => "silent",
            Self::Slow => "slow",
        }
    }
}

/// The waits for one broker during the last 10 s.
#[derive(Debug, Clone, Default)]
pub struct Delay {
    /// The length of the current wait, in ticks.
    waited: u32,
    /// The number of ticks so far.
    now: u64,
    /// The ticks in the window at which the broker was late.
    late: VecDeque<u64>,
}

impl Delay {
    /// Counts a tick, at which the current wait has lasted `waited` ticks.
    pub fn tick(&mut self, waited: u32) {
        // The previous wait has ended. Forget its ticks beyond the limit.
        if waited == 0 {
            let excess = self.waited.saturating_sub(MAX_ENDED_WAIT) as usize;
            self.late.truncate(self.late.len().saturating_sub(excess));
        }
        self.waited = waited;

        // The window moves by one tick, so at most one entry leaves it.
        self.now += 1;
        if self.late.front().is_some_and(|oldest| oldest + u64::from(WINDOW) <= self.now) {
            self.late.pop_front();
        }
        if self.is_late() {
            self.late.push_back(self.now);
        }
    }

    pub(crate) fn is_late(&self) -> bool {
        self.waited >= LATE
    }

    /// See [`Symptom::Silent`].
    pub fn is_silent(&self) -> bool {
        self.waited >= SILENT
    }

    /// How often the broker was late.
    pub fn lateness(&self) -> Lateness {
        Lateness(self.late.len())
    }

    /// Whether further ticks without a wait would change nothing.
    pub fn is_clear(&self) -> bool {
        self.waited == 0 && self.late.is_empty()
    }
}

/// The number of ticks in the last 10 s at which a broker was late.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Lateness(usize);

impl Lateness {
    pub(crate) fn is_slow(self) -> bool {
        self.0 > WINDOW as usize / 2
    }

    /// Whether the broker is slow, and twice as late as `other`. Under overload, one is always the first to become slow.
    pub fn is_slow_beside(self, other: Self) -> bool {
        self.is_slow() && self.0 >= 2 * other.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_is_silent_after_a_second_and_slow_while_it_is_late_for_half_of_the_window() {
        for (waits, is_silent, is_slow, is_clear) in [
            (&[(19, 1)][..], false, false, false),
            (&[(20, 1)], true, false, false),
            (&[(4, 500)], false, false, false),
            (&[(120, 116)], true, true, false),
            (&[(120, 116), (0, 1)], false, false, false),
            (&[(5, 100)], false, false, false),
            (&[(5, 101), (0, 99)], false, true, false),
            (&[(5, 101), (0, 100)], false, false, false),
            (&[(20, 500), (0, 199)], false, false, false),
            (&[(20, 500), (0, 200)], false, false, true),
        ] {
            let mut delay = Delay::default();
            waits.iter().for_each(|&(waited, times)| (0..times).for_each(|_| delay.tick(waited)));
            let found = (delay.is_silent(), delay.lateness().is_slow(), delay.is_clear());
            assert_eq!(found, (is_silent, is_slow, is_clear), "{waits:?}");
        }
    }

    #[test]
    fn a_broker_is_not_slow_beside_one_that_is_almost_as_late() {
        let pairs = [(100, 0), (102, 51), (102, 52)];
        assert_eq!(pairs.map(|(own, other)| Lateness(own).is_slow_beside(Lateness(other))), [false, true, false]);
    }
}

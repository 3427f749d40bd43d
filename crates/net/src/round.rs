//! Scheduling within a reactor's round, which lasts until the reactor goes idle.
//!
//! Back-to-back sends are cheaper than sends with other work between them, because the receiver or device is woken
//! once. So a connection that has served brief requests delays its send until the other ready connections have run. A
//! connection whose last turn was long lets those sends go first. The first connection of a round never waits.

use std::cell::Cell;

/// Maximum bytes of requests, and of replies, in a brief turn.
pub(crate) const BRIEF_BYTES: usize = 4 << 10;
/// Maximum connections per reactor with a delayed send.
pub(crate) const MAX_PUT_OFF: usize = 256;

thread_local! {
    /// Whether any connection has read in this round.
    static UNDER_WAY: Cell<bool> = const { Cell::new(false) };
    /// Number of connections with a delayed send.
    static PUT_OFF: Cell<usize> = const { Cell::new(0) };
}

/// Starts a new round after this thread's reactor was idle.
pub(crate) fn begin() {
    UNDER_WAY.set(false);
}

/// How a connection served the bytes that it read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Served {
    /// The requests were small, and all have short replies or none.
    Briefly {
        /// There is something to send.
        has_replies: bool,
    },
    /// Anything else.
    AtLength,
}

/// A connection's scheduling state in the round. It moves behind the others by waking itself.
#[derive(Debug, Default)]
pub(crate) enum Place {
    /// Its last read was not served briefly.
    #[default]
    Long,
    /// Like `Long`, and it has already yielded once.
    SteppedBack,
    /// Its last read was served briefly.
    Brief,
    /// Like `Brief`, and its replies wait for its next turn.
    PutOff { _counted: Counted },
}

/// Counts one connection in [`PUT_OFF`] until dropped.
#[derive(Debug)]
pub(crate) struct Counted(());

impl Counted {
    fn unless_too_many() -> Option<Self> {
        let before = PUT_OFF.get();
        (before < MAX_PUT_OFF).then(|| {
            PUT_OFF.set(before + 1);
            Self(())
        })
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        PUT_OFF.set(PUT_OFF.get() - 1);
    }
}

impl Place {
    /// Called at the start of a turn. Returns whether to yield to the others first, which happens at most once per
    /// turn.
    pub(crate) fn steps_back(&mut self) -> bool {
        match self {
            Self::Long if PUT_OFF.get() > 0 => *self = Self::SteppedBack,
            Self::SteppedBack => *self = Self::Long,
            Self::PutOff { .. } => *self = Self::Brief,
            Self::Long | Self::Brief => {}
        }
        matches!(self, Self::SteppedBack)
    }

    /// Called after serving a read. Returns whether to delay the send until the other connections have run.
    pub(crate) fn puts_off(&mut self, served: Served) -> bool {
        let is_first = !UNDER_WAY.replace(true);
        *self = match served {
            Served::Briefly { has_replies: true } if !is_first => {
                Counted::unless_too_many().map_or(Self::Brief, |_counted| Self::PutOff { _counted })
            }
            Served::Briefly { .. } => Self::Brief,
            Served::AtLength => Self::Long,
        };
        matches!(self, Self::PutOff { .. })
    }

    /// Whether the last turn was a brief one.
    pub(crate) fn is_brief(&self) -> bool {
        matches!(self, Self::Brief | Self::PutOff { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANSWERED: Served = Served::Briefly { has_replies: true };

    #[test]
    fn all_but_the_first_of_a_round_put_off_brief_replies_up_to_a_limit() {
        begin();
        let mut places: Vec<_> = (0..MAX_PUT_OFF + 2).map(|_| Place::default()).collect();
        let put_off: Vec<_> = places.iter_mut().map(|place| place.puts_off(ANSWERED)).collect();
        assert_eq!(put_off, [&[false][..], &[true; MAX_PUT_OFF], &[false]].concat());
        drop(places);
        assert_eq!(PUT_OFF.get(), 0);
        assert!(!Place::default().puts_off(Served::Briefly { has_replies: false }));
        assert!(!Place::default().puts_off(Served::AtLength));
    }

    #[test]
    fn who_takes_long_steps_back_once_and_only_for_replies_that_were_put_off() {
        let (mut long, mut brief) = (Place::default(), Place::default());
        long.puts_off(Served::AtLength);
        assert!(!long.steps_back());
        assert!(brief.puts_off(ANSWERED));
        assert_eq!([long.steps_back(), long.steps_back()], [true, false]);
        assert_eq!([brief.steps_back(), long.steps_back()], [false, false]);
    }
}

//! The order of work in a reactor's round, which lasts until it has nothing left to do.
//!
//! Sends that follow one another are cheaper than sends with other work between them: the receiver, or the device, is woken once. So a
//! connection that has answered brief requests sends behind the others that are ready, and one that is known for long turns lets
//! those send first. The first of a round waits for nobody.

use std::cell::Cell;

/// Most bytes of a brief turn's requests, and of its replies.
pub(crate) const BRIEF_BYTES: usize = 4 << 10;
/// Most connections of a reactor that have put off their sending.
pub(crate) const MAX_PUT_OFF: usize = 256;

thread_local! {
    /// Whether a connection has had a read in this round.
    static UNDER_WAY: Cell<bool> = const { Cell::new(false) };
    /// Connections that have put off their sending.
    static PUT_OFF: Cell<usize> = const { Cell::new(0) };
}

/// This thread's reactor was idle.
pub(crate) fn begin() {
    UNDER_WAY.set(false);
}

/// What a connection has made of what it read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Served {
    /// Few bytes, and all of them have short replies or none.
    Briefly {
        /// There is something to send.
        has_replies: bool,
    },
    /// Anything else.
    AtLength,
}

/// Where a connection stands in the round. It goes behind the others by waking itself.
#[derive(Debug, Default)]
pub(crate) enum Place {
    /// What it read last was not served briefly.
    #[default]
    Long,
    /// As `Long`, and it has let others go first.
    SteppedBack,
    /// What it read last was served briefly.
    Brief,
    /// As `Brief`, and its replies wait for its next turn.
    PutOff { _counted: Counted },
}

/// One of [`PUT_OFF`], until it is dropped.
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
    /// A turn begins: whether it is to wait behind the others, which it does once.
    pub(crate) fn steps_back(&mut self) -> bool {
        match self {
            Self::Long if PUT_OFF.get() > 0 => *self = Self::SteppedBack,
            Self::SteppedBack => *self = Self::Long,
            Self::PutOff { .. } => *self = Self::Brief,
            Self::Long | Self::Brief => {}
        }
        matches!(self, Self::SteppedBack)
    }

    /// What was read is served: whether the replies are to be sent behind the others' turns.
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

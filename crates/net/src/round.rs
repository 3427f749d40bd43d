//! Scheduling within a reactor's round, which lasts until the reactor goes idle.
//!
//! Back-to-back sends are cheaper than sends with other work between them, because the receiver or device is woken
//! once. So a connection that has served brief requests delays its send until the other ready connections have run. A
//! connection whose last turn was long lets those sends go first. The first connection of a round never waits.

use std::cell::Cell;
use std::task::Context;

/// Maximum bytes of requests, and of replies, in a brief turn.
pub(crate) const BRIEF_BYTES: usize = 4 << 10;
/// Maximum connections per reactor with a delayed send.
pub(crate) const MAX_DELAYED_SENDS: usize = 256;

thread_local! {
    /// Whether any connection has read in this round.
    static ROUND_STARTED: Cell<bool> = const { Cell::new(false) };
    /// Number of connections with a delayed send.
    static DELAYED_SENDS: Cell<usize> = const { Cell::new(0) };
}

/// Starts a new round after this thread's reactor was idle.
pub(crate) fn begin() {
    ROUND_STARTED.set(false);
}

/// Reschedules the task for after the runtime has polled for I/O. A plain wake-up would run before that, so a few busy
/// connections could starve the others for many turns.
pub(crate) fn yield_turn(cx: &mut Context<'_>) {
    let first_poll_defers = std::pin::pin!(tokio::task::yield_now()).poll(cx);
    debug_assert!(first_poll_defers.is_pending());
}

/// How a connection served the bytes that it read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Turn {
    /// The requests were small, and all have short replies or none.
    Brief {
        /// There is something to send.
        has_replies: bool,
    },
    /// Anything else.
    Long,
}

/// A connection's scheduling state in the round. It moves behind the others by waking itself.
#[derive(Debug, Default)]
pub(crate) enum Schedule {
    /// Its last read was not served briefly.
    #[default]
    Long,
    /// Like `Long`, and it has already yielded once.
    Yielded,
    /// Its last read was served briefly.
    Brief,
    /// Like `Brief`, and its replies wait for its next turn.
    Delayed { _permit: DelayPermit },
}

/// Counts one connection in [`DELAYED_SENDS`] until dropped.
#[derive(Debug)]
pub(crate) struct DelayPermit(());

impl DelayPermit {
    fn try_acquire() -> Option<Self> {
        let before = DELAYED_SENDS.get();
        (before < MAX_DELAYED_SENDS).then(|| {
            DELAYED_SENDS.set(before + 1);
            Self(())
        })
    }
}

impl Drop for DelayPermit {
    fn drop(&mut self) {
        DELAYED_SENDS.set(DELAYED_SENDS.get() - 1);
    }
}

impl Schedule {
    /// Called at the start of a turn. Returns whether to yield to the others first, which happens at most once per
    /// turn.
    #[inline]
    pub(crate) fn should_yield(&mut self) -> bool {
        match self {
            Self::Long if DELAYED_SENDS.get() > 0 => *self = Self::Yielded,
            Self::Yielded => *self = Self::Long,
            Self::Delayed { .. } => *self = Self::Brief,
            Self::Long | Self::Brief => {}
        }
        matches!(self, Self::Yielded)
    }

    /// Called after serving a read. Returns whether to delay the send until the other connections have run.
    #[inline]
    pub(crate) fn should_delay_send(&mut self, served: Turn) -> bool {
        let is_first = !ROUND_STARTED.replace(true);
        *self = match served {
            Turn::Brief { has_replies: true } if !is_first => {
                DelayPermit::try_acquire().map_or(Self::Brief, |_permit| Self::Delayed { _permit })
            }
            Turn::Brief { .. } => Self::Brief,
            Turn::Long => Self::Long,
        };
        matches!(self, Self::Delayed { .. })
    }

    /// Whether the last turn was a brief one.
    pub(crate) fn is_brief(&self) -> bool {
        matches!(self, Self::Brief | Self::Delayed { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPLIED: Turn = Turn::Brief { has_replies: true };

    #[test]
    fn all_connections_but_the_first_delay_brief_replies_up_to_a_limit() {
        begin();
        let mut schedules: Vec<_> = (0..MAX_DELAYED_SENDS + 2).map(|_| Schedule::default()).collect();
        let delayed: Vec<_> = schedules.iter_mut().map(|schedule| schedule.should_delay_send(REPLIED)).collect();
        assert_eq!(delayed, [&[false][..], &[true; MAX_DELAYED_SENDS], &[false]].concat());
        drop(schedules);
        assert_eq!(DELAYED_SENDS.get(), 0);
        assert!(!Schedule::default().should_delay_send(Turn::Brief { has_replies: false }));
        assert!(!Schedule::default().should_delay_send(Turn::Long));
    }

    #[test]
    fn a_slow_connection_yields_once_and_only_to_delayed_replies() {
        let (mut long, mut brief) = (Schedule::default(), Schedule::default());
        long.should_delay_send(Turn::Long);
        assert!(!long.should_yield());
        assert!(brief.should_delay_send(REPLIED));
        assert_eq!([long.should_yield(), long.should_yield()], [true, false]);
        assert_eq!([brief.should_yield(), long.should_yield()], [false, false]);
    }
}

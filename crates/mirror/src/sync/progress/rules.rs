//! The rules for the recovery point that a promotion trusts, and for when a topic has caught up.
//!
//! # The recovery point
//!
//! A topic is *complete as of* a time if this cluster has all records that the source had then, and the group offsets that
//! go with them. It is *quiet* while the source has taken nothing more. After the commit of a reading, the first rule
//! that matches applies:
//!
//! | Case | [`Advance`] |
//! |---|---|
//! | The topic lacks a record of the reading, or a partition has halted | `None` |
//! | The offsets of one of its groups are older than the reading | `Delayed`, to the time of those offsets |
//! | The source's end offsets have moved since the reading, or it has an open transaction | `Complete` as of the reading |
//! | Any other | `Quiet`, and complete as of the reading |
//!
//! For example, a reading begins at 12:00:00 and finds the end offset 100. Once the last stable offset here is 100, its
//! offsets are committed, and the topic is complete as of 12:00:00. It is quiet since then if the source still ends at 100.
//!
//! # Catching up
//!
//! A topic that is being copied may never reach the latest end offsets of a busy source. So it has a *goal*: the end
//! offsets of an earlier moment. The first rule that matches applies:
//!
//! | Case | [`Step`] |
//! |---|---|
//! | The topic has reached the latest end offsets | `CaughtUp` |
//! | It has reached its goal, and readings wait for it already | `CaughtUp` |
//! | It has not reached its goal, or an end offset is unknown | `Wait` |
//! | It has reached its goal within [`MAX_LAG`] | `NextGoalAwaited`: from now on, readings wait for it |
//! | Any other | `NextGoal` |
//!
//! For example, a topic takes ten minutes for its first goal of 1,000,000, and 20 s for the second of 1,030,000. Readings
//! now wait for it. When it reaches the third goal, it has the records of all readings that did not wait, so it has caught up.

use std::time::Duration;

/// Readings wait for a new topic only once it is this close to the source, so that it does not stop the others' offsets.
const MAX_LAG: Duration = Duration::from_secs(60);

/// What is known of a topic when a reading has been committed.
#[derive(Debug, Clone, Copy)]
pub(super) struct Committed {
    /// A `read_committed` consumer can read up to the reading's end offsets.
    pub has_records: bool,
    pub has_halted: bool,
    /// Set if some offsets are older than the reading: the time up to which they are complete, if any.
    pub delay: Option<Option<i64>>,
    /// The latest end offsets differ from those of the reading.
    pub has_moved: bool,
    pub is_in_transaction: bool,
}

/// How a topic's recovery point moves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Advance {
    None,
    Delayed(Option<i64>),
    Complete,
    Quiet,
}

impl Committed {
    pub(super) fn advance(self) -> Advance {
        match self.delay {
            _ if !self.has_records || self.has_halted => Advance::None,
            Some(as_of_ms) => Advance::Delayed(as_of_ms),
            None if self.has_moved || self.is_in_transaction => Advance::Complete,
            None => Advance::Quiet,
        }
    }
}

/// What is known of a topic that is being copied.
#[derive(Debug, Clone, Copy)]
pub(super) struct Copying {
    pub has_reached_latest: bool,
    pub goal: Goal,
    /// Readings wait for its records.
    pub is_awaited: bool,
    /// The source has given the latest end offset of each partition.
    pub are_ends_known: bool,
}

/// The end offsets that a topic is to reach next.
#[derive(Debug, Clone, Copy)]
pub(super) enum Goal {
    Unset,
    Ahead,
    ReachedAfter(Duration),
}

/// What follows for a topic that is being copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Wait,
    NextGoal,
    NextGoalAwaited,
    CaughtUp,
}

impl Copying {
    pub(super) fn step(self) -> Step {
        match self.goal {
            _ if self.has_reached_latest => Step::CaughtUp,
            Goal::ReachedAfter(_) if self.is_awaited => Step::CaughtUp,
            Goal::Ahead => Step::Wait,
            _ if !self.are_ends_known => Step::Wait,
            Goal::ReachedAfter(lag) if lag <= MAX_LAG => Step::NextGoalAwaited,
            Goal::ReachedAfter(_) | Goal::Unset => Step::NextGoal,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recovery_point_moves_only_with_all_records_and_only_as_far_as_the_offsets() {
        let quiet =
            Committed { has_records: true, has_halted: false, delay: None, has_moved: false, is_in_transaction: false };
        let delayed = Committed { delay: Some(Some(5)), ..quiet };
        for (facts, advance) in [
            (quiet, Advance::Quiet),
            (Committed { has_moved: true, ..quiet }, Advance::Complete),
            (Committed { is_in_transaction: true, ..quiet }, Advance::Complete),
            (delayed, Advance::Delayed(Some(5))),
            (Committed { delay: Some(None), has_moved: true, ..quiet }, Advance::Delayed(None)),
            (Committed { has_records: false, ..quiet }, Advance::None),
            (Committed { has_records: false, ..delayed }, Advance::None),
            (Committed { has_halted: true, ..quiet }, Advance::None),
            (Committed { has_halted: true, ..delayed }, Advance::None),
        ] {
            assert_eq!(facts.advance(), advance, "{facts:?}");
        }
    }

    #[test]
    fn a_busy_topic_catches_up_with_the_goal_after_one_that_it_has_reached_quickly() {
        let new = Copying { has_reached_latest: false, goal: Goal::Unset, is_awaited: false, are_ends_known: true };
        let quick = Copying { goal: Goal::ReachedAfter(MAX_LAG), ..new };
        let slow = Copying { goal: Goal::ReachedAfter(MAX_LAG * 2), ..new };
        for (facts, step) in [
            (new, Step::NextGoal),
            (Copying { is_awaited: true, ..new }, Step::NextGoal),
            (Copying { are_ends_known: false, ..new }, Step::Wait),
            (Copying { goal: Goal::Ahead, is_awaited: true, ..new }, Step::Wait),
            (Copying { goal: Goal::Ahead, has_reached_latest: true, ..new }, Step::CaughtUp),
            (slow, Step::NextGoal),
            (quick, Step::NextGoalAwaited),
            (Copying { are_ends_known: false, ..quick }, Step::Wait),
            (Copying { is_awaited: true, are_ends_known: false, ..slow }, Step::CaughtUp),
        ] {
            assert_eq!(facts.step(), step, "{facts:?}");
        }
    }
}

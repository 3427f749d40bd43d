//! Decides what becomes of an orphan of a tiered partition: the objects of a segment that the catalog lacks.
//!
//! An orphan is usually left over from a failed upload or deletion. But after a catalog was lost or restored, it may have
//! the only copy of some records. The first rule that matches applies:
//!
//! | Case | [`Fate`] |
//! |---|---|
//! | It is a whole segment with records that the log needs, and the log may continue after it | `Register` |
//! | It is such a segment, but from a later leader or from a cluster that the topic was taken back from | `Keep` |
//! | A restore could not read it | `Keep` |
//! | It cannot be read now, and the topic goes on without it | `Keep` |
//! | It is incomplete or damaged, and the log has a gap, whose records it may have | `Keep` |
//! | Any other: it is incomplete, damaged, a duplicate, or below the log start | `Delete` |
//!
//! # Example
//!
//! A log starts at 100, and has remote segments of 100 to 199 and of 300 to 399. The offsets 200 to 299 are a gap.
//!
//! | Orphan | Result |
//! |---|---|
//! | a whole segment of 0 to 99 | deleted: retention has passed it |
//! | a whole segment of 100 to 199, with the log's epochs | deleted: the catalog has another copy |
//! | a whole segment of 200 to 299 | registered, which closes the gap |
//! | a log file without its indexes | kept while the gap lasts |

/// What a sweep knows of an orphan.
#[derive(Debug, Clone, Copy)]
pub(super) struct Facts {
    pub contents: Contents,
    /// The topic's claim lists it among the segments that a restore could not read.
    pub was_unreadable: bool,
    /// Some offsets from the log start on are in neither tier.
    pub log_has_gaps: bool,
}

/// What reading an orphan's objects has shown.
#[derive(Debug, Clone, Copy)]
pub(super) enum Contents {
    /// The read has failed, and the topic's claim excuses the segment.
    Excused,
    /// An object is missing or damaged.
    Incomplete,
    /// A whole segment below the log start, or one whose records all have a finished copy.
    Redundant,
    /// A whole segment after which the log must not continue.
    Foreign,
    /// Any other whole segment.
    Needed,
}

/// What becomes of an orphan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fate {
    Delete,
    Keep,
    /// It is kept, and added to the catalog.
    Register,
}

impl Facts {
    pub(super) fn fate(self) -> Fate {
        match self.contents {
            Contents::Needed => Fate::Register,
            Contents::Foreign | Contents::Excused => Fate::Keep,
            Contents::Incomplete | Contents::Redundant if self.was_unreadable => Fate::Keep,
            Contents::Incomplete if self.log_has_gaps => Fate::Keep,
            Contents::Incomplete | Contents::Redundant => Fate::Delete,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Fate::{Delete, Keep, Register};
    use super::*;

    #[test]
    fn an_orphan_is_deleted_only_if_it_cannot_have_the_only_copy_of_a_record() {
        // The fates: as a rule, with a gap in the log, and if a restore could not read it.
        for (contents, [usual, with_gap, if_unreadable]) in [
            (Contents::Needed, [Register, Register, Register]),
            (Contents::Foreign, [Keep, Keep, Keep]),
            (Contents::Excused, [Keep, Keep, Keep]),
            (Contents::Incomplete, [Delete, Keep, Keep]),
            (Contents::Redundant, [Delete, Delete, Keep]),
        ] {
            let facts = Facts { contents, was_unreadable: false, log_has_gaps: false };
            assert_eq!(facts.fate(), usual, "{contents:?}");
            assert_eq!(Facts { log_has_gaps: true, ..facts }.fate(), with_gap, "{contents:?}");
            for log_has_gaps in [false, true] {
                assert_eq!(Facts { was_unreadable: true, log_has_gaps, ..facts }.fate(), if_unreadable, "{contents:?}");
            }
        }
    }
}

//! Decides whether a restore may still need an entry of an expired object of the relay. An object stays while one of its
//! entries is needed. Only topics whose segments are copied to the store come here. The first rule that matches applies:
//!
//! | Case | [`Need`] |
//! |---|---|
//! | This broker leads, and its log ends before the entry | `Discarded` |
//! | This broker's replica starts after the entry | `Expired` |
//! | The partition's segments are not known | `Needed` |
//! | A segment has a later leader's records, so the entry's are in a segment too, or were truncated | `Copied` |
//! | The segments reach the entry's end, or the leader's log end if that is lower | `Copied` |
//! | Any other | `Needed` |
//!
//! Only a replica knows the log start, so the turn of another broker may have to delete the object.
//!
//! # Example
//!
//! An entry has the offsets 100 to 149 of leader epoch 4, and the segments of that epoch end with offset 119.
//!
//! | This broker | Result |
//! |---|---|
//! | has no replica | needed: only the object has 120 to 149 |
//! | leads, and its log ends at 120 | copied: 120 to 149 were truncated |
//! | has a replica that starts at 150 | expired |

use std::ops::Range;

use milena_types::Offset;

/// What a broker knows of an entry's partition.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Facts {
    /// The log start offset of this broker's replica, if it has one.
    pub log_start: Option<Offset>,
    /// The log end offset, if this broker leads.
    pub leader_log_end: Option<Offset>,
    /// `None` if the catalog cannot tell yet.
    pub copied: Option<Copied>,
}

/// The highest offsets in the partition's remote segments.
#[derive(Debug, Clone, Copy)]
pub(super) struct Copied {
    /// Up to the entry's leader epoch.
    pub up_to_epoch: Option<Offset>,
    /// In any leader epoch.
    pub overall: Option<Offset>,
}

/// Why an entry may go, or that it must stay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// Its records were truncated. It must not outlast the objects that show this to a restore.
    Discarded,
    Expired,
    Copied,
    Needed,
}

impl Facts {
    pub(super) fn need_of(self, offsets: &Range<Offset>) -> Need {
        let end = offsets.end.min(self.leader_log_end.unwrap_or(Offset::MAX));
        if end <= offsets.start {
            return Need::Discarded;
        }
        if self.log_start.is_some_and(|start| start >= end) {
            return Need::Expired;
        }

        let Some(copied) = self.copied else { return Need::Needed };
        let is_superseded = copied.overall != copied.up_to_epoch;
        if is_superseded || copied.up_to_epoch >= Some(end - 1) { Need::Copied } else { Need::Needed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copied_to(up_to_epoch: Option<i64>, overall: Option<i64>) -> Facts {
        let copied = Copied { up_to_epoch: up_to_epoch.map(Offset), overall: overall.map(Offset) };
        Facts { copied: Some(copied), ..Facts::default() }
    }

    #[test]
    fn an_entry_is_needed_while_one_of_its_records_may_be_retained_and_in_no_segment() {
        let partly = copied_to(Some(119), Some(119));
        for (facts, need) in [
            (Facts::default(), Need::Needed),
            (copied_to(None, None), Need::Needed),
            (partly, Need::Needed),
            (copied_to(Some(148), Some(148)), Need::Needed),
            (copied_to(Some(149), Some(149)), Need::Copied),
            (copied_to(Some(119), Some(125)), Need::Copied),
            (copied_to(None, Some(125)), Need::Copied),
            (Facts { leader_log_end: Some(Offset(121)), ..partly }, Need::Needed),
            (Facts { leader_log_end: Some(Offset(120)), ..partly }, Need::Copied),
            (Facts { leader_log_end: Some(Offset(100)), ..Facts::default() }, Need::Discarded),
            (Facts { log_start: Some(Offset(149)), ..partly }, Need::Needed),
            (Facts { log_start: Some(Offset(150)), ..Facts::default() }, Need::Expired),
            (Facts { log_start: Some(Offset(130)), leader_log_end: Some(Offset(130)), ..partly }, Need::Expired),
        ] {
            assert_eq!(facts.need_of(&(Offset(100)..Offset(150))), need, "{facts:?}");
        }
    }
}

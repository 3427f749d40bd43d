//! Decides which offsets of a group to commit.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use milena_protocol::ErrorCode;

use crate::sync::offsets::{Offsets, Position};
use crate::sync::progress::Limits;
use crate::sync::view::ByTopic;

/// The earlier readings of a group.
#[derive(Default)]
pub(super) struct History {
    offsets: ByTopic<BTreeMap<i32, Copied>>,
    pub read_ms: i64,
}

#[derive(Clone, Copy)]
struct Copied {
    /// The source's offset that was last copied, or may have been.
    offset: i64,
    /// It covers all commits before this time.
    as_of_ms: Option<i64>,
}

#[derive(Default)]
pub(super) struct Plan {
    pub commits: Offsets,
    /// Whether a local offset stays above the source's.
    pub is_ahead: bool,
}

impl History {
    fn copied(&self, topic: &str, index: i32) -> Option<Copied> {
        self.offsets.get(topic)?.get(&index).copied()
    }

    /// With `marks`, an offset that both clusters agree on is committed too, unless it is recorded as a copy.
    pub(super) fn plan(
        &self,
        source: &Offsets,
        local: &Offsets,
        limits: &Limits,
        marks: bool,
    ) -> Result<Plan, ErrorCode> {
        let mut plan = Plan::default();
        for (name, index, source, limit) in limited(source, limits) {
            let local = local.get(name).and_then(|it| it.get(&index));
            if let Some(failed) = local.into_iter().chain([source]).find(|it| !it.error.is_none() && !it.is_unstable())
            {
                return Err(failed.error);
            }
            if source.offset < 0 {
                continue;
            }
            let offset = source.offset.min(limit);
            let is_needed = local.is_none_or(|local| match local.offset.cmp(&offset) {
                Ordering::Less => true,
                Ordering::Equal => (marks && !local.is_mirrored) || local.metadata != source.metadata,
                Ordering::Greater if local.offset <= source.offset => false,
                Ordering::Greater => {
                    // The source was reset. An offset above all copied ones is that of a group that has moved here.
                    let is_copy = local.is_mirrored
                        || self.copied(name, index).is_some_and(|copied| local.offset <= copied.offset);
                    plan.is_ahead |= !is_copy;
                    is_copy
                }
            });
            if is_needed {
                plan.commits.entry(Arc::clone(name)).or_default().insert(index, Position { offset, ..source.clone() });
            }
        }
        Ok(plan)
    }

    /// The topic of each recorded offset that a transaction is about to replace, with the time up to which it is complete.
    pub(super) fn unstable<'a>(
        &'a self,
        source: &'a Offsets,
        limits: &'a Limits,
    ) -> impl Iterator<Item = (&'a Arc<str>, Option<i64>)> {
        let unstable = limited(source, limits).filter(|(_, _, position, _)| position.is_unstable());
        unstable.map(|(name, index, ..)| (name, self.copied(name, index).and_then(|it| it.as_of_ms)))
    }

    pub(super) fn record(&mut self, source: &Offsets, limits: &Limits, read_ms: i64, is_mirrored: bool) {
        self.offsets.retain(|name, _| limits.contains_key(name));
        for (name, index, position, _) in limited(source, limits).filter(|(_, _, it, _)| it.offset >= 0) {
            let first = Copied { offset: position.offset, as_of_ms: None };
            let copied = self.offsets.entry(Arc::clone(name)).or_default().entry(index).or_insert(first);
            if !position.is_unstable() {
                copied.as_of_ms = Some(read_ms);
            } else if position.offset > copied.offset {
                // This transaction may have committed already, but the one of the last reading has ended.
                copied.as_of_ms = Some(self.read_ms);
            }
            // After a failure, either reading may be the local one, and a reset is still to be copied.
            copied.offset = if is_mirrored { position.offset } else { position.offset.max(copied.offset) };
        }
        self.read_ms = read_ms;
    }
}

/// The offsets that may be copied, with their limits.
fn limited<'a>(
    offsets: &'a Offsets,
    limits: &'a Limits,
) -> impl Iterator<Item = (&'a Arc<str>, i32, &'a Position, i64)> {
    offsets.iter().flat_map(|(name, partitions)| {
        let limits = limits.get(name);
        partitions.iter().filter_map(move |(index, it)| Some((name, *index, it, (*limits?.get(*index as usize)?)?)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const UNSTABLE: i16 = ErrorCode::UNSTABLE_OFFSET_COMMIT.0;

    fn offsets(offset: i64, metadata: &str, error: i16) -> Offsets {
        [("t".into(), [(0, Position::new(offset, Some(metadata), error))].into())].into()
    }

    fn at(offset: i64) -> Offsets {
        offsets(offset, "", 0)
    }

    fn copied(offset: i64) -> Offsets {
        [("t".into(), [(0, Position { is_mirrored: true, ..Position::new(offset, None, 0) })].into())].into()
    }

    fn limits() -> Limits {
        [("t".into(), vec![Some(100)])].into()
    }

    fn after(readings: &[(i64, bool)]) -> History {
        let mut history = History::default();
        readings.iter().for_each(|(offset, is_mirrored)| history.record(&at(*offset), &limits(), 7, *is_mirrored));
        history
    }

    #[test]
    fn an_offset_rises_up_to_the_data_and_falls_only_with_the_source() {
        // The earlier readings, the source's offset and the local one; the commit, and whether the group is ahead.
        let cases = [
            ("new", &[][..], 0, None, Some(0), false),
            ("no offset", &[], -1, None, None, false),
            ("expired here", &[(5, true)], 5, None, Some(5), false),
            ("risen", &[(5, true)], 6, Some(5), Some(6), false),
            ("unchanged", &[(5, true)], 5, Some(5), None, false),
            ("above the data", &[], 150, Some(5), Some(100), false),
            ("above a stale limit", &[(150, true)], 150, Some(150), None, false),
            ("moved", &[(5, true)], 5, Some(6), None, true),
            ("moved before a restart", &[], 5, Some(6), None, true),
            ("moved, and reset at the source", &[(5, true)], 2, Some(6), None, true),
            ("reset", &[(5, true)], 2, Some(5), Some(2), false),
            ("reset after a deletion", &[(5, true), (-1, true)], 2, Some(5), Some(2), false),
            ("reset whose commit failed", &[(5, true), (2, false)], 3, Some(5), Some(3), false),
            ("reset after a lost response", &[(5, true), (9, false)], 2, Some(9), Some(2), false),
            ("moved after a reset", &[(5, true), (2, true)], 2, Some(4), None, true),
        ];
        for (case, readings, source, local, commit, is_ahead) in cases {
            let plan = after(readings).plan(&at(source), &local.map(at).unwrap_or_default(), &limits(), false).unwrap();
            assert_eq!((plan.commits, plan.is_ahead), (commit.map(at).unwrap_or_default(), is_ahead), "{case}");
        }
    }

    #[test]
    fn a_recorded_copy_falls_with_the_source_without_any_earlier_reading() {
        let plan = after(&[]).plan(&at(2), &copied(5), &limits(), false).unwrap();
        assert_eq!((plan.commits, plan.is_ahead), (at(2), false));
    }

    #[test]
    fn an_equal_offset_is_committed_for_new_metadata_or_to_record_it_as_a_copy() {
        let commits = |source, local, marks| after(&[]).plan(&source, &local, &limits(), marks).unwrap().commits;
        assert_eq!(commits(offsets(5, "m", 0), at(5), false), offsets(5, "m", 0));
        assert_eq!(commits(at(5), at(5), true), at(5));
        assert_eq!(commits(at(5), copied(5), true), Offsets::new());
        assert_eq!(commits(at(5), at(6), true), Offsets::new());
    }

    #[test]
    fn an_error_is_no_absent_offset_and_a_partition_without_a_limit_is_left_out() {
        let failed = offsets(-1, "", ErrorCode::NOT_COORDINATOR.0);
        assert!(after(&[]).plan(&at(5), &failed, &limits(), false).is_err());
        assert!(after(&[]).plan(&failed, &at(5), &limits(), false).is_err());
        let halted = [("t".into(), vec![None])].into();
        assert!(after(&[]).plan(&at(5), &at(1), &halted, false).unwrap().commits.is_empty());
    }

    #[test]
    fn an_unstable_offset_is_copied_and_is_complete_as_of_an_earlier_reading() {
        let source = offsets(6, "", UNSTABLE);
        assert_eq!(after(&[]).plan(&source, &at(5), &limits(), false).unwrap().commits, source);
        let mut history = History::default();
        let readings = [
            (5, UNSTABLE, Some(None)),
            (5, 0, None),
            (5, UNSTABLE, Some(Some(1))),
            (5, UNSTABLE, Some(Some(1))),
            (6, UNSTABLE, Some(Some(3))),
        ];
        for (read_ms, (offset, error, expected)) in (0..).zip(readings) {
            let source = offsets(offset, "", error);
            history.record(&source, &limits(), read_ms, true);
            assert_eq!(history.unstable(&source, &limits()).next().map(|it| it.1), expected, "{read_ms}");
        }
    }
}

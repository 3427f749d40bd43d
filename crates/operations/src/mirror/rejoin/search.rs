//! Finds the offset from which a partition is copied again. The caller compares the ranges that this asks for.

use std::ops::Range;

use super::tombstones::Tombstones;
use crate::mirror::compare::{Comparison, Entry};

const FIRST_STEP: i64 = 64;
/// The equal records that must precede a difference. Fewer may be a batch that its producer has sent to both clusters.
const MIN_EQUAL: u64 = 32;

/// The facts about a partition in both clusters.
#[derive(Debug, Clone, Default)]
pub(super) struct Logs {
    pub local: Range<i64>,
    pub source: Range<i64>,
    /// Nothing is kept from this offset on, even if it is equal.
    pub limit: Option<i64>,
    /// The offset up to which one cluster is known to have copied the other.
    pub copied_to: Option<i64>,
    /// `None` without compaction.
    pub tombstones: Option<Tombstones>,
}

/// Why a whole partition is copied again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restart {
    /// Nothing shows that the logs have the same history.
    NoCommonRecord,
    /// Any replica may have removed a key's value in favour of a record that is now given up.
    Compacted,
    /// A key that the source has deleted would stay here.
    TombstonesMayBeGone,
    /// The source retains records before this log's start.
    Incomplete,
}

/// The result of a search.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Cut {
    /// The local records from here on are not known to be at the source.
    pub common_end: i64,
    /// Set if the earlier records are given up too.
    pub restart: Option<Restart>,
    /// Set if the records up to this later offset stay, because the source may have had them and expired them.
    pub kept_end: Option<i64>,
}

impl Cut {
    fn at(common_end: i64, restart: Option<Restart>) -> Self {
        Self { common_end, restart, kept_end: None }
    }

    /// The first offset that is copied again.
    pub fn offset(&self) -> i64 {
        if self.restart.is_some() { 0 } else { self.kept_end.unwrap_or(self.common_end) }
    }
}

#[derive(Debug)]
pub(super) struct Search {
    logs: Logs,
    /// The offsets that may hold the last common record.
    candidates: Range<i64>,
    step: i64,
    found: Option<Entry>,
    has_difference: bool,
}

impl Search {
    pub(super) fn new(logs: Logs) -> Self {
        let start = logs.local.start.max(logs.source.start);
        let end = logs.local.end.min(logs.source.end).min(logs.limit.unwrap_or(i64::MAX));
        Self { logs, candidates: start..end, step: FIRST_STEP, found: None, has_difference: false }
    }

    /// The range to compare next, or `None` when the search is over.
    pub(super) fn window(&self) -> Option<Range<i64>> {
        let Range { start, end } = self.candidates;
        (self.found.is_none() && start < end).then(|| start.max(end - self.step)..end)
    }

    pub(super) fn on_compared(&mut self, comparison: &Comparison) {
        let window = self.window().expect("a comparison follows a window");
        if comparison.difference.is_none() || comparison.equal >= MIN_EQUAL {
            self.found = comparison.last_equal;
        }
        self.has_difference |= comparison.difference.is_some();
        self.candidates.end = comparison.difference.map_or(window.start, |difference| difference.offset);
        self.step = self.step.saturating_mul(2);
    }

    pub(super) fn cut(&self) -> Cut {
        let mut cut = self.cut_by_records();
        let Logs { local, source, limit, copied_to, tombstones } = &self.logs;
        let Some(copied_to) = copied_to.filter(|_| !self.has_difference) else { return cut };
        let copied_end = copied_to.min(local.end).min(limit.unwrap_or(i64::MAX));

        if tombstones.is_some() {
            // Compaction has removed values that were copied, at the source because it has newer ones. They are not stranded.
            cut.common_end = cut.common_end.max(copied_end);
        } else if cut.restart.is_some() && local.start < copied_end && copied_end <= source.end {
            // Nor are those that the source has expired, perhaps during the search.
            cut = Cut::at(copied_end, None);
        }
        cut
    }

    fn cut_by_records(&self) -> Cut {
        let Logs { local, source, tombstones, .. } = &self.logs;
        let Some(last) = self.found.filter(|last| last.boundary > local.start) else {
            let is_behind = local.is_empty() && local.end <= source.start;
            return Cut::at(local.start, (!is_behind).then_some(Restart::NoCommonRecord));
        };
        let restart = match *tombstones {
            Some(_) if last.boundary < local.end || last.boundary > source.end => Some(Restart::Compacted),
            Some(Tombstones::MayBeGone) if last.boundary < source.end => Some(Restart::TombstonesMayBeGone),
            _ => None,
        };
        Cut::at(last.boundary, restart)
    }
}

#[cfg(test)]
mod tests {
    use super::Restart::*;
    use super::Tombstones::{MayBeGone, Retained};
    use super::*;

    /// One character for each offset: `_` is below the log start, `.` a gap or a filler, `!` a marker, and a letter a value.
    /// A capital is in the same batch as the next offset. Timestamps equal offsets.
    fn entry(log: &str, offset: i64) -> Option<Entry> {
        let (before, rest) = log.split_at(offset as usize);
        let letter = rest.bytes().next().filter(|letter| *letter != b'.')?;
        let base = before.trim_end_matches(char::is_uppercase).len() as i64;
        let boundary = if letter.is_ascii_uppercase() { base } else { offset + 1 };
        let value = letter.to_ascii_lowercase().into();
        Some(Entry { offset, boundary, timestamp: offset, value, is_marker: letter == b'!', ..Default::default() })
    }

    /// The cut, and the compared windows.
    fn search(local: &str, source: &str, limit: Option<i64>, tombstones: Option<Tombstones>) -> (Cut, Vec<Range<i64>>) {
        let range = |log: &str| log.matches('_').count() as i64..log.len() as i64;
        let mut search =
            Search::new(Logs { local: range(local), source: range(source), limit, copied_to: limit, tombstones });
        let mut windows = Vec::new();
        while let Some(window) = search.window() {
            let mut comparison = Comparison { is_compacted: tombstones.is_some(), ..Default::default() };
            for offset in window.clone() {
                if comparison.difference.is_none() {
                    comparison.step(entry(local, offset), entry(source, offset));
                }
            }
            search.on_compared(&comparison);
            windows.push(window);
        }
        (search.cut(), windows)
    }

    #[test]
    fn the_cut_follows_the_last_whole_batch_that_both_logs_have() {
        for (local, source, limit, common_end, restart) in [
            ("abc", "abc", None, 3, None),
            ("ab", "abcd", None, 2, None),
            ("abcd", "ab", None, 2, None),
            ("abxy", "abcd", None, 2, None),
            ("abxd", "abcd", None, 2, None),
            ("abcd", "abcd", Some(2), 2, None),
            ("axcd", "abcd", Some(3), 1, None),
            ("aBCx", "abcd", None, 1, None),
            ("aBc", "ab", None, 1, None),
            ("ABc", "aBCd", None, 3, None),
            ("a!x", "a!!", None, 2, None),
            ("abc", "a.c", None, 1, None),
            ("a.c", "abc", None, 1, None),
            ("a..d", "a..de", None, 4, None),
            ("abcx", "__cd", None, 3, None),
            ("__cx", "abcd", None, 3, None),
            ("", "ab", None, 0, None),
            ("__", "__c", None, 2, None),
            ("__", "_bc", None, 2, Some(NoCommonRecord)),
            ("ab", "__c", None, 0, Some(NoCommonRecord)),
            ("abx", "__c", Some(2), 2, None),
            ("abx", "____e", Some(2), 2, None),
            ("__x", "____e", Some(2), 2, Some(NoCommonRecord)),
            ("ab", "", Some(2), 0, Some(NoCommonRecord)),
            ("ab", "", None, 0, Some(NoCommonRecord)),
            ("___d", "ab", None, 3, Some(NoCommonRecord)),
            ("_Bx", "abc", None, 1, Some(NoCommonRecord)),
            ("xy", "ab", None, 0, Some(NoCommonRecord)),
        ] {
            let (cut, _) = search(local, source, limit, None);
            assert_eq!(cut, Cut::at(common_end, restart), "{local} {source}");
            assert_eq!(cut.offset(), restart.map_or(common_end, |_| 0));
        }
    }

    #[test]
    fn records_that_expire_during_the_search_are_not_stranded() {
        let mut search =
            Search::new(Logs { local: 0..9, source: 4..9, limit: Some(7), copied_to: Some(7), ..Logs::default() });
        search.on_compared(&Comparison::default());
        assert_eq!((search.window(), search.cut()), (None, Cut::at(7, None)));
    }

    #[test]
    fn a_compacted_log_is_kept_only_whole_and_only_if_it_has_missed_no_tombstone() {
        for (local, source, tombstones, common_end, restart) in [
            ("a.c", ".bcd", Retained, 3, None),
            ("a.c", ".bcd", MayBeGone, 3, Some(TombstonesMayBeGone)),
            ("a.c", ".bc", MayBeGone, 3, None),
            (".bx", "abc", Retained, 2, Some(Compacted)),
            ("abc", "ab.d", Retained, 2, Some(Compacted)),
            ("a.", ".b", Retained, 0, Some(NoCommonRecord)),
        ] {
            assert_eq!(
                search(local, source, None, Some(tombstones)).0,
                Cut::at(common_end, restart),
                "{local} {source}"
            );
        }
    }

    #[test]
    fn the_stranded_records_of_a_compacted_log_begin_at_the_promotion_unless_an_earlier_one_differs() {
        for (local, source, common_end, restart) in [
            ("abcx", "a..bc", 3, Some(Compacted)),
            ("abcx", "...abc", 3, Some(NoCommonRecord)),
            ("ab", "a..bc", 2, Some(Compacted)),
            ("abcx", "ay.bc", 1, Some(Compacted)),
        ] {
            assert_eq!(
                search(local, source, Some(3), Some(Retained)).0,
                Cut::at(common_end, restart),
                "{local} {source}"
            );
        }
    }

    #[test]
    fn the_steps_double_over_differences_and_over_gaps() {
        let log = |tail: &str| "a".repeat(1000) + &tail.repeat(300);
        for (local, source) in [("x", "y"), (".", ".")] {
            let (cut, windows) = search(&log(local), &log(source), None, None);
            assert_eq!(cut.offset(), 1000);
            assert_eq!(windows, [1236..1300, 1108..1236, 852..1108]);
        }
    }

    #[test]
    fn a_few_equal_records_between_differences_are_not_trusted() {
        for (equal, offset) in [(31, 1), (32, 34)] {
            let log = |own: &str| format!("a{own}{}{}", "e".repeat(equal), own.repeat(64 - equal));
            assert_eq!(search(&log("x"), &log("y"), None, None).0.offset(), offset);
        }
    }
}

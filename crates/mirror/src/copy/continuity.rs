//! Decides whether the source's log still continues the local one. When unsure, a partition halts and keeps its records,
//! because they may be the last copy.

use std::ops::Range;

pub(super) use milena_config::mirror::Halt;
use milena_config::mirror::MAX_GAP;
use milena_types::Offset;

/// The offsets of the source's log, at or after a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Reading {
    pub start: Offset,
    pub last_stable: Offset,
    /// The high watermark.
    pub end: Offset,
    /// When the source wrote the records, or -1.
    pub written_ms: i64,
    pub at_ms: i64,
}

impl Reading {
    /// For a log that has reached `end`: every transaction below the last stable offset has its marker before that.
    pub(super) fn check_markers(&self, first_open: Option<Offset>) -> Result<(), Halt> {
        // The last stable offset is never below the log start.
        first_open
            .filter(|first| self.start.max(*first) < self.last_stable)
            .map_or(Ok(()), |first| Err(Halt::MissingMarker(first)))
    }
}

/// What the next fetch is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// The local records from this offset on have yet to be compared.
    Comparing(Offset),
    /// The source's high watermark is below the local end. A new leader's may be, so this asks whether its log is too.
    Probing,
    Copying,
}

/// What to do about an offset that is out of the source's range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Recovery {
    Continue(Phase),
    /// Fill the log up to the source's start.
    Skip,
    /// The range has changed since.
    Restart,
}

impl Phase {
    pub(super) fn at(offset: Offset, log_end: Offset) -> Self {
        if offset < log_end { Self::Comparing(offset) } else { Self::Copying }
    }

    pub(super) fn offset(self, log_end: Offset) -> Offset {
        if let Self::Comparing(offset) = self { offset } else { log_end }
    }

    /// After a response whose records agree, and end at `received_to`.
    pub(super) fn after(self, received_to: Option<Offset>, source_end: Offset, log_end: Offset) -> Self {
        let Self::Comparing(from) = self else { return self };
        match Self::at(received_to.map_or(from, |to| to.max(from)), log_end) {
            Self::Comparing(next) if next >= source_end => Self::Probing,
            next => next,
        }
    }

    pub(super) fn out_of_range(self, source: &Range<Offset>, log_end: Offset) -> Result<Recovery, Halt> {
        let offset = self.offset(log_end);
        match source.start {
            _ if source.end < offset => Err(Halt::Ahead { source_end: source.end, log_end }),
            start if start <= offset || self == Self::Probing => Ok(Recovery::Restart),
            start if start <= log_end => Ok(Recovery::Continue(Self::at(start, log_end))),
            start if start - log_end > MAX_GAP => Err(Halt::Gap(start)),
            _ => Ok(Recovery::Skip),
        }
    }
}

/// Checks a gap in a compacted log. A tombstone stays for `delete.retention.ms` after the source has removed its key's
/// older records, and it still had the copied ones at `complete_ms`. That is `None` for a log without records.
pub(super) fn check_compacted(
    gap: Offset,
    complete_ms: Option<i64>,
    retention_ms: i64,
    now_ms: i64,
) -> Result<(), Halt> {
    let is_stale = complete_ms.is_some_and(|ms| now_ms.saturating_sub(ms) >= retention_ms);
    if is_stale { Err(Halt::MissingTombstone(gap)) } else { Ok(()) }
}

/// A record's offset, and a hash of its timestamp, key and value.
pub(super) type Digest = (Offset, u64);

/// Compares the records that both logs have. From `complete_from` on, the local log must have all of the source's.
pub(super) fn compare(local: &[Digest], source: &[Digest], complete_from: Option<Offset>) -> Result<(), Halt> {
    let differs = |&&(offset, hash): &&Digest| match local.binary_search_by_key(&offset, |record| record.0) {
        Ok(index) => local[index].1 != hash,
        Err(_) => complete_from.is_some_and(|from| offset >= from),
    };
    source.iter().find(differs).map_or(Ok(()), |(offset, _)| Err(Halt::Diverged(*offset)))
}

#[cfg(test)]
mod tests {
    use super::Phase::{Copying, Probing};
    use super::*;

    const END: Offset = Offset(10);

    fn comparing(offset: i64) -> Phase {
        Phase::Comparing(Offset(offset))
    }

    #[test]
    fn copying_resumes_only_after_the_whole_tail_was_compared() {
        for (phase, received_to, source_end, expected) in [
            (comparing(5), None, 20, comparing(5)),
            (comparing(5), Some(3), 20, comparing(5)),
            (comparing(5), Some(9), 10, comparing(9)),
            (comparing(5), Some(10), 10, Copying),
            (comparing(5), Some(15), 9, Copying),
            (comparing(5), Some(9), 9, Probing),
            (comparing(5), None, 5, Probing),
            (Copying, None, 5, Copying),
        ] {
            assert_eq!(
                phase.after(received_to.map(Offset), Offset(source_end), END),
                expected,
                "{phase:?} {received_to:?}"
            );
        }
    }

    #[test]
    fn an_offset_out_of_range_never_truncates() {
        let ahead = |end| Err(Halt::Ahead { source_end: Offset(end), log_end: END });
        for (phase, start, end, expected) in [
            (Copying, 0, 9, ahead(9)),
            (Probing, 0, 9, ahead(9)),
            (comparing(5), 0, 4, ahead(4)),
            (comparing(5), 5, 5, Ok(Recovery::Restart)),
            (Copying, 10, 10, Ok(Recovery::Restart)),
            (Probing, 11, 20, Ok(Recovery::Restart)),
            (comparing(5), 6, 8, Ok(Recovery::Continue(comparing(6)))),
            (comparing(5), 10, 20, Ok(Recovery::Continue(Copying))),
            (comparing(5), 11, 11, Ok(Recovery::Skip)),
            (Copying, MAX_GAP + 10, i64::MAX, Ok(Recovery::Skip)),
            (Copying, MAX_GAP + 11, i64::MAX, Err(Halt::Gap(Offset(MAX_GAP + 11)))),
        ] {
            assert_eq!(phase.out_of_range(&(Offset(start)..Offset(end)), END), expected, "{phase:?} {start}..{end}");
        }
    }

    #[test]
    fn only_compaction_excuses_a_record_that_the_copy_lacks() {
        let local = [(Offset(4), 40), (Offset(6), 60)];
        for (source, complete_from, expected) in [
            (&[(4, 40), (6, 60)][..], Some(4), None),
            (&[(6, 60)], Some(4), None),
            (&[(3, 30), (4, 40)], Some(4), None),
            (&[(5, 50), (6, 60)], None, None),
            (&[(5, 50), (6, 60)], Some(5), Some(5)),
            (&[(4, 40), (6, 61)], None, Some(6)),
        ] {
            let source = Vec::from_iter(source.iter().map(|&(offset, hash)| (Offset(offset), hash)));
            let halt = compare(&local, &source, complete_from.map(Offset)).err();
            assert_eq!(halt, expected.map(Offset).map(Halt::Diverged), "{source:?}");
        }
    }

    #[test]
    fn a_transaction_may_stay_open_while_it_may_be_at_the_source() {
        let reading = Reading { start: Offset(0), last_stable: Offset(7), end: END, written_ms: -1, at_ms: 0 };
        assert_eq!(reading.check_markers(None), Ok(()));
        assert_eq!(reading.check_markers(Some(Offset(7))), Ok(()));
        assert_eq!(reading.check_markers(Some(Offset(6))), Err(Halt::MissingMarker(Offset(6))));
    }

    #[test]
    fn a_compacted_gap_is_safe_within_the_retention_of_tombstones() {
        assert_eq!(check_compacted(END, None, 0, 1000), Ok(()));
        assert_eq!(check_compacted(END, Some(901), 100, 1000), Ok(()));
        assert_eq!(check_compacted(END, Some(900), 100, 1000), Err(Halt::MissingTombstone(END)));
    }
}

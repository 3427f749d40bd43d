//! Which of a leader's uncommitted records belong to which object, and what a relayed follower gets for an offset.
//!
//! A span that followers wait for is *held* until its object has an outcome. Then it is *stored*, or has *failed*.
//! Suppose that the offsets 0 to 9 are stored, 10 to 19 have failed, and 20 to 29 are held:
//!
//! | Fetch offset | The follower gets |
//! |---|---|
//! | 0 | a pointer to the offsets 0 to 9 |
//! | 5 | the records 5 to 9 directly, because a pointer covers a whole span |
//! | 10 | the records 10 to 19 directly |
//! | 20 | nothing yet |

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use milena_types::{BrokerId, Offset, Route};

/// Limit while the high watermark stands still. The records of a dropped span go directly.
const MAX_SPANS: usize = 1024;

/// An object as its partitions see it. The partitions share it, so that its pointers appear in all of them at once.
#[derive(Debug, Default)]
pub(super) struct Object {
    pub number: i64,
    /// The places of its ranges, or why their records go directly. Unset while they are held.
    pub outcome: OnceLock<Result<Vec<StoredRange>, Route>>,
}

/// The place of one partition's records in an uploaded object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredRange {
    /// Where the section of each follower has the records. Empty if they could not be read.
    pub positions: Vec<(BrokerId, u64)>,
    /// The size of the records in bytes.
    pub length: u32,
    /// The CRC-32C of the records. Unlike a batch's own, it covers the offsets and leader epochs.
    pub checksum: u32,
}

/// Consecutive records in one object.
pub(super) struct Span {
    pub offsets: Range<Offset>,
    pub object: Arc<Object>,
    /// The span's place among the object's ranges.
    pub index: usize,
    /// Whether followers wait for the object. Otherwise only a restore reads it.
    pub is_held: bool,
}

/// What a relayed follower gets for its fetch offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Relayed {
    /// Nothing yet.
    Held,
    /// Pointers.
    Stored,
    /// The records below this offset.
    Direct(Offset, Route),
}

/// The spans of one leader epoch, in ascending order.
#[derive(Default)]
pub(super) struct Spans {
    list: VecDeque<Span>,
    /// Why the last append that was not held went directly.
    pub bypass: Route,
}

impl Spans {
    /// Adds a span. Drops the committed ones, or the oldest if there are [`MAX_SPANS`].
    pub(super) fn push(&mut self, span: Span, high_watermark: Offset) {
        let committed = self.list.partition_point(|span| span.offsets.end <= high_watermark);
        self.list.drain(..committed.max(usize::from(self.list.len() == MAX_SPANS)));
        self.list.push_back(span);
    }

    /// The span of `object` that ends at `offset`.
    pub(super) fn last_in(&mut self, object: &Arc<Object>, offset: Offset) -> Option<&mut Span> {
        self.list.back_mut().filter(|last| Arc::ptr_eq(&last.object, object) && last.offsets.end == offset)
    }

    fn held_from(&self, offset: Offset) -> impl Iterator<Item = &Span> {
        self.list.range(self.list.partition_point(|span| span.offsets.end <= offset)..).filter(|span| span.is_held)
    }

    /// Where a follower at `offset` will have to wait for an upload.
    pub(super) fn released(&self, offset: Offset) -> Offset {
        let pending = self.held_from(offset).find(|span| span.object.outcome.get().is_none());
        pending.map_or(Offset::MAX, |span| span.offsets.start)
    }

    /// Whether any of these records is or was held.
    pub(super) fn has_delayed(&self, offsets: Range<Offset>) -> bool {
        !offsets.is_empty() && self.held_from(offsets.start).next().is_some_and(|span| span.offsets.start < offsets.end)
    }

    /// Calls `point` with the consecutive stored spans that begin at `offset`, and their positions.
    pub(super) fn lookup(
        &self,
        follower: BrokerId,
        offset: Offset,
        mut point: impl FnMut(&Span, &StoredRange, u64),
    ) -> Relayed {
        let Some(first) = self.held_from(offset).next() else { return Relayed::Direct(Offset::MAX, self.bypass) };
        if offset < first.offsets.start {
            return Relayed::Direct(first.offsets.start, self.bypass);
        }
        match first.object.outcome.get() {
            None => return Relayed::Held,
            Some(Err(route)) => return Relayed::Direct(first.offsets.end, *route),
            Some(Ok(_)) => {}
        }

        // The pointers end at a gap, at a span that is not stored, or at one that was not stored for this follower.
        let mut next = offset;
        for span in self.held_from(offset) {
            let Some(Ok(ranges)) = span.object.outcome.get().filter(|_| span.offsets.start == next) else { break };
            let range = &ranges[span.index];
            let Some((_, position)) = range.positions.iter().find(|(id, _)| *id == follower) else { break };
            point(span, range, *position);
            next = span.offsets.end;
        }

        if next > offset { Relayed::Stored } else { Relayed::Direct(first.offsets.end, Route::CatchUp) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ten offsets for each letter: `s`tored for follower 2, `f`ailed, `h`eld, `k`ept for a restore, or in no span.
    fn spans(letters: &str) -> Spans {
        let mut spans = Spans { bypass: Route::Small, ..Spans::default() };
        for (number, letter) in (0..).zip(letters.chars()).filter(|(_, letter)| *letter != '.') {
            let outcome = match letter {
                's' => Ok(vec![StoredRange { positions: vec![(BrokerId(2), 0)], ..StoredRange::default() }]).into(),
                'f' => Err(Route::UploadFailed).into(),
                _ => OnceLock::new(),
            };
            let offsets = Offset(number * 10)..Offset(number * 10 + 10);
            let object = Arc::new(Object { number, outcome });
            spans.push(Span { offsets, object, index: 0, is_held: letter != 'k' }, Offset::ZERO);
        }
        spans
    }

    #[test]
    fn a_follower_gets_pointers_only_from_the_start_of_its_own_stored_span() {
        let direct = |end, route| Relayed::Direct(Offset(end), route);
        for (letters, follower, offset, expected, objects) in [
            ("", 2, 0, direct(i64::MAX, Route::Small), &[][..]),
            ("hs", 2, 0, Relayed::Held, &[]),
            ("h", 2, 5, Relayed::Held, &[]),
            ("sshs", 2, 0, Relayed::Stored, &[0, 1]),
            ("sss", 2, 10, Relayed::Stored, &[1, 2]),
            ("s.s", 2, 0, Relayed::Stored, &[0]),
            ("sks", 2, 0, Relayed::Stored, &[0]),
            ("sfs", 2, 0, Relayed::Stored, &[0]),
            ("ss", 2, 5, direct(10, Route::CatchUp), &[]),
            ("ss", 3, 0, direct(10, Route::CatchUp), &[]),
            ("fs", 2, 0, direct(10, Route::UploadFailed), &[]),
            (".kh", 2, 0, direct(20, Route::Small), &[]),
            ("sk", 2, 10, direct(i64::MAX, Route::Small), &[]),
        ] {
            let mut pointed = Vec::new();
            let point = |span: &Span, _: &StoredRange, _| pointed.push(span.object.number);
            let found = spans(letters).lookup(BrokerId(follower), Offset(offset), point);
            assert_eq!((found, &*pointed), (expected, objects), "{letters} at {offset}");
        }
    }

    #[test]
    fn only_held_spans_delay_records() {
        let spans = spans("ksf.hsh");
        assert_eq!([0, 45, 50, 70].map(|offset| spans.released(Offset(offset)).0), [40, 40, 60, i64::MAX]);
        let delayed =
            [0..10, 0..11, 29..40, 30..40, 45..45].map(|it| spans.has_delayed(Offset(it.start)..Offset(it.end)));
        assert_eq!(delayed, [false, true, true, false, false]);
    }

    #[test]
    fn spans_end_at_the_high_watermark_and_at_their_limit() {
        assert_eq!(spans(&"s".repeat(2 * MAX_SPANS)).list.len(), MAX_SPANS);
        let mut spans = spans("ssss");
        let last = spans.list.pop_back().unwrap();
        spans.push(last, Offset(29));
        assert_eq!(spans.list[0].offsets.start, Offset(20));
    }
}

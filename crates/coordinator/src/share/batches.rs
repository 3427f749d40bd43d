//! Merges overlapping state batches, and keeps those of a stored state.

use std::collections::{BTreeMap, BinaryHeap};

use super::StateBatch;

/// The disjoint batches of a stored state. A change visits only those that it touches.
#[derive(Default)]
pub(super) struct Batches {
    /// The last offset, the delivery state and the delivery count, by first offset.
    by_offset: BTreeMap<i64, (i64, i8, i16)>,
}

fn to_batch((&first_offset, &(last_offset, delivery_state, delivery_count)): (&i64, &(i64, i8, i16))) -> StateBatch {
    StateBatch { first_offset, last_offset, delivery_state, delivery_count }
}

fn to_entry(batch: &StateBatch) -> (i64, (i64, i8, i16)) {
    (batch.first_offset, (batch.last_offset, batch.delivery_state, batch.delivery_count))
}

impl Batches {
    /// The memory of one, in a tree whose nodes are half full.
    pub(super) const ENTRY_BYTES: usize = 56;

    pub(super) fn of(batches: Vec<StateBatch>, start_offset: i64) -> Self {
        Self { by_offset: merge(batches, start_offset).iter().map(to_entry).collect() }
    }

    pub(super) fn len(&self) -> usize {
        self.by_offset.len()
    }

    pub(super) fn to_vec(&self) -> Vec<StateBatch> {
        self.by_offset.iter().map(to_batch).collect()
    }

    /// Forgets the offsets below `start_offset`, and [merges](merge) `changes` into the others.
    pub(super) fn apply(&mut self, start_offset: i64, changes: impl IntoIterator<Item = StateBatch>) {
        while let Some(passed) = self.by_offset.first_entry().filter(|entry| *entry.key() < start_offset) {
            let rest @ (last_offset, ..) = passed.remove();
            if last_offset >= start_offset {
                self.by_offset.insert(start_offset, rest);
            }
        }

        for change in changes {
            let mut touched = Vec::from_iter(self.touched_by(&change));
            if touched.is_empty() && (start_offset..=change.last_offset).contains(&change.first_offset) {
                self.by_offset.extend([to_entry(&change)]);
                continue;
            }

            for batch in &touched {
                self.by_offset.remove(&batch.first_offset);
            }

            touched.push(change);
            self.by_offset.extend(merge(touched, start_offset).iter().map(to_entry));
        }
    }

    /// Whether [`apply`](Self::apply) would visit at most `max` batches.
    pub(super) fn visits_at_most(&self, max: usize, start_offset: i64, changes: &[StateBatch]) -> bool {
        if (self.len() + 1) * (changes.len() + 1) <= max {
            return true;
        }

        let passed = self.by_offset.range(..start_offset).map(to_batch);
        let touched = changes.iter().flat_map(|change| self.touched_by(change));
        changes.len() <= max && passed.chain(touched).nth(max - changes.len()).is_none()
    }

    /// The batches that overlap `change`, or adjoin it.
    fn touched_by(&self, change: &StateBatch) -> impl Iterator<Item = StateBatch> {
        let earlier = self.by_offset.range(..=change.last_offset.saturating_add(1)).rev().map(to_batch);
        earlier.take_while(|batch| batch.last_offset >= change.first_offset.saturating_sub(1))
    }
}

/// Returns sorted, disjoint batches from `start_offset` on. Where batches overlap, the higher delivery count wins, and
/// then the higher state, as in Kafka. So the order of the input does not matter.
pub(super) fn merge(mut batches: Vec<StateBatch>, start_offset: i64) -> Vec<StateBatch> {
    batches.sort_unstable_by_key(|batch| batch.first_offset);
    let mut pending = batches.into_iter().peekable();
    // The batches that begin at or before `offset`, with the winner on top.
    let mut open = BinaryHeap::new();
    let mut merged = Vec::new();
    let mut offset = start_offset;

    loop {
        while let Some(batch) = pending.next_if(|batch| batch.first_offset <= offset) {
            open.push((batch.delivery_count, batch.delivery_state, batch.last_offset));
        }
        // A batch that has ended is removed only once it is on top, because it has no effect before.
        while open.peek().is_some_and(|(.., last_offset)| *last_offset < offset) {
            open.pop();
        }

        // The winner holds until it ends or the next batch begins. Without one, skip the gap before that batch.
        let mut next = pending.peek().map(|batch| batch.first_offset);
        if let Some(&(delivery_count, delivery_state, last_offset)) = open.peek() {
            let last_offset = next.map_or(last_offset, |next| last_offset.min(next - 1));
            append(&mut merged, StateBatch { first_offset: offset, last_offset, delivery_state, delivery_count });
            next = last_offset.checked_add(1);
        }
        let Some(next) = next else { return merged };
        offset = next;
    }
}

/// Appends a later batch, or extends the last one.
pub(super) fn append(batches: &mut Vec<StateBatch>, batch: StateBatch) {
    let state = |batch: &StateBatch| (batch.delivery_state, batch.delivery_count);
    match batches.last_mut() {
        Some(last) if last.last_offset + 1 == batch.first_offset && state(last) == state(&batch) => {
            last.last_offset = batch.last_offset;
        }
        _ => batches.push(batch),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_offset_gets_the_highest_count_and_state() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..500 {
            let start_offset = rng.i64(-1..10);
            let random = |_| StateBatch {
                first_offset: rng.i64(0..30),
                last_offset: if rng.u8(..20) == 0 { i64::MAX } else { rng.i64(0..30) },
                delivery_state: rng.i8(0..5),
                delivery_count: rng.i16(1..3),
            };
            let batches: Vec<_> = (0..6).map(random).collect();
            let merged = merge(batches.clone(), start_offset);
            assert!(merged.is_sorted_by(|a, b| a.last_offset < b.first_offset), "{merged:?}");

            let mut stored = Batches::default();
            stored.apply(-1, batches[..3].to_vec());
            stored.apply(start_offset, batches[3..].to_vec());
            assert_eq!(stored.to_vec(), merged);

            for offset in 0..31 {
                let at = |batches: &[StateBatch]| {
                    let covering = batches.iter().filter(|it| (it.first_offset..=it.last_offset).contains(&offset));
                    covering.map(|it| (it.delivery_count, it.delivery_state)).max()
                };
                assert_eq!(at(&merged), at(&batches).filter(|_| offset >= start_offset), "{offset} of {batches:?}");
            }
        }
    }
}

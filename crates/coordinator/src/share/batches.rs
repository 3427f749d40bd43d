//! Merges overlapping state batches.

use std::collections::BinaryHeap;

use super::StateBatch;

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

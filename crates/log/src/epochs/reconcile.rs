//! Decides between the epoch checkpoint and the epochs in the batch headers. No checksum covers either, so an epoch needs
//! two witnesses: two adjacent batches, or a batch and the checkpoint.
//!
//! With one batch for each of the offsets 0 to 3, and entries written as (epoch, first offset):
//!
//! ```text
//! headers   checkpoint      result
//! 1 1 3 3   (1, 0) (9, 2)   (1, 0) (3, 2)   two batches outvote the checkpoint
//! 1 1 0 3   (1, 0) (3, 2)   (1, 0) (3, 2)   offset 2 is disputed; epoch 0 cannot follow epoch 1
//! ```

use std::ops::{Range, RangeInclusive};

use milena_types::{LeaderEpoch, Offset};

use super::EpochCache;

/// Adjacent intact batches with the same epoch in their headers, and the same in the checkpoint.
#[derive(Debug, Clone)]
pub(crate) struct EpochRun {
    pub(crate) offsets: Range<Offset>,
    /// The epoch in the batch headers.
    pub(crate) stored: Option<LeaderEpoch>,
    /// The epoch in the checkpoint; `None` where that does not reach.
    pub(crate) listed: Option<LeaderEpoch>,
    /// The run has only one batch.
    pub(crate) is_single: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Reconciled {
    pub(crate) epochs: EpochCache,
    /// The batches that are left to the other replicas. Each has the lowest possible epoch meanwhile, so that a wrong
    /// one wins no election.
    pub(crate) disputed: Vec<Range<Offset>>,
}

/// The epochs of a log with these `runs`. The `checkpoint` counts alone where there are no batches, if it fits
/// between them.
pub(crate) fn reconcile(runs: &[EpochRun], checkpoint: &EpochCache, leader_epoch: LeaderEpoch) -> Reconciled {
    let mut result = Reconciled::default();
    let mut end = Offset::ZERO;
    for (at, run) in runs.iter().enumerate() {
        let mut epoch = run.stored;
        if is_disputed(runs, at, leader_epoch) {
            // The true epoch lies between the one before the batch and that of the next undisputed run.
            let min = result.epochs.latest();
            let next_undisputed = (at..runs.len()).find(|at| !is_disputed(runs, *at, leader_epoch));
            let max = next_undisputed.map_or(Some(leader_epoch), |at| runs[at].stored);

            let candidates = [run.stored, run.listed].into_iter().flatten();
            epoch = candidates.filter(|epoch| (min..=max).contains(&Some(*epoch))).min().or(min);
            result.disputed.push(run.offsets.clone());
        }

        fill_gap(&mut result.epochs, checkpoint, end..run.offsets.start, epoch);
        if let Some(epoch) = epoch {
            result.epochs.assign(epoch, run.offsets.start);
        }
        end = run.offsets.end;
    }

    fill_gap(&mut result.epochs, checkpoint, end..Offset::MAX, Some(leader_epoch));
    result
}

/// Whether the epoch of the run at index `at` is in doubt.
fn is_disputed(runs: &[EpochRun], at: usize, leader_epoch: LeaderEpoch) -> bool {
    let run = &runs[at];
    if !run.is_single {
        return false;
    }
    if run.listed.is_some() {
        return run.listed != run.stored;
    }

    // Where the checkpoint does not reach, only the order of the epochs can show a wrong one.
    let previous = runs[..at].last().and_then(|previous| previous.stored);
    let next = runs.get(at + 1).map_or(Some(leader_epoch), |next| next.stored);
    !(previous..=next).contains(&run.stored)
}

/// Adds the checkpoint's epochs that start within `gap`, up to the epoch `max`.
fn fill_gap(epochs: &mut EpochCache, checkpoint: &EpochCache, gap: Range<Offset>, max: Option<LeaderEpoch>) {
    let before_gap = checkpoint.entries_below(gap.start.min(gap.end)).len();
    for entry in &checkpoint.entries_below(gap.end)[before_gap..] {
        if Some(entry.epoch) <= max {
            epochs.assign_if_newer(Some(entry.epoch), entry.start_offset);
        }
    }
}

/// The epoch of a disputed batch, given those of its `copies`; `None` if none is `possible` between its neighbours. A copy
/// that differs wins, because an equal one may have been fetched from this log.
pub(crate) fn settle(
    stored: Option<LeaderEpoch>,
    copies: impl Iterator<Item = LeaderEpoch>,
    possible: &RangeInclusive<Option<LeaderEpoch>>,
) -> Option<LeaderEpoch> {
    copies.filter(|copy| Some(*copy) != stored).chain(stored).find(|epoch| possible.contains(&Some(*epoch)))
}

#[cfg(test)]
mod tests {
    use super::super::tests::{cache, pairs};
    use super::*;

    #[test]
    fn an_epoch_needs_two_witnesses() {
        type Entries = &'static [(i32, i64)];
        // The epoch in each offset's batch, the checkpoint, the result, and the disputed offsets. The leader epoch is 5.
        let cases: [(&str, Entries, Entries, &[i64]); 17] = [
            ("1133", &[(1, 0), (3, 2)], &[(1, 0), (3, 2)], &[]),
            ("1133", &[(1, 0), (9, 2)], &[(1, 0), (3, 2)], &[]),
            ("1133", &[(1, 0)], &[(1, 0), (3, 2)], &[]),
            ("1133", &[(1, 1), (3, 2)], &[(1, 0), (3, 2)], &[]),
            ("1133", &[(1, 0), (3, 1)], &[(1, 0), (3, 2)], &[1]),
            ("1133", &[(1, 0), (3, 3)], &[(1, 0), (3, 3)], &[2]),
            ("1103", &[(1, 0), (3, 2)], &[(1, 0), (3, 2)], &[2]),
            ("114", &[(1, 0), (3, 2)], &[(1, 0), (3, 2)], &[2]),
            // Above the recovery point, only the order counts.
            ("135", &[], &[(1, 0), (3, 1), (5, 2)], &[]),
            ("11433", &[], &[(1, 0), (3, 3)], &[2]),
            ("11033", &[], &[(1, 0), (3, 3)], &[2]),
            ("116", &[], &[(1, 0)], &[2]),
            // The metadata may have gone back.
            ("1166", &[], &[(1, 0), (6, 2)], &[]),
            ("116", &[(1, 0), (6, 2)], &[(1, 0), (6, 2)], &[]),
            // Gaps and holes.
            (".1..3.", &[(0, 0), (1, 1), (2, 2), (3, 3), (5, 5)], &[(0, 0), (1, 1), (2, 2), (3, 3), (5, 5)], &[]),
            ("11.33.", &[(1, 0), (4, 2), (6, 5)], &[(1, 0), (3, 3)], &[]),
            ("33.44", &[(1, 0), (2, 2)], &[(3, 0), (4, 3)], &[]),
        ];
        for (batches, checkpoint, expected, disputed) in cases {
            let checkpoint = cache(checkpoint);
            let batch = |(offset, digit): (i64, char)| {
                Some((Offset(offset), LeaderEpoch(digit.to_digit(10)? as i32), checkpoint.epoch_of(Offset(offset))))
            };
            let all = Vec::from_iter((0..).zip(batches.chars()).filter_map(batch));
            let runs = all.chunk_by(|a, b| (a.1, a.2) == (b.1, b.2)).map(|run| EpochRun {
                offsets: run[0].0..run[run.len() - 1].0 + 1,
                stored: Some(run[0].1),
                listed: run[0].2,
                is_single: run.len() == 1,
            });
            let result = reconcile(&Vec::from_iter(runs), &checkpoint, LeaderEpoch(5));
            assert_eq!(pairs(&result.epochs), expected, "{batches} {checkpoint:?}");
            assert_eq!(
                Vec::from_iter(result.disputed.iter().map(|it| it.start.0)),
                disputed,
                "{batches} {checkpoint:?}"
            );
        }
    }

    #[test]
    fn another_replica_outvotes_a_disputed_batch_within_the_epochs_of_its_neighbours() {
        let possible = Some(LeaderEpoch(2))..=Some(LeaderEpoch(4));
        for (stored, copies, expected) in
            [(3, &[][..], Some(3)), (3, &[2], Some(2)), (3, &[3, 4], Some(4)), (3, &[1, 5], Some(3)), (5, &[5], None)]
        {
            let settled = settle(Some(LeaderEpoch(stored)), copies.iter().copied().map(LeaderEpoch), &possible);
            assert_eq!(settled, expected.map(LeaderEpoch), "{stored} {copies:?}");
        }
    }
}

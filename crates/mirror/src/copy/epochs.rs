//! Decides which of the source's leader epochs a checkpoint needs, and what they say about a new leader's log.
//!
//! The copy ends at 200, and its last records have the source's epoch 5. After an unclean election, the new leader says
//! that epoch 5 ends at 100. It has lost the offsets 100 to 199, also if compaction has since removed what took their place.

use std::ops::Range;

use milena_config::mirror::SourceEpoch;
use milena_log::EpochEnd;
use milena_types::{LeaderEpoch, Offset};

use super::continuity::Halt;

/// Consecutive batches of a response that have the same epoch, with the gap before them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Run {
    pub epoch: LeaderEpoch,
    pub offsets: Range<Offset>,
}

/// The epochs of a log from its last record on, once it has appended a response. `last` is the recorded epoch of that
/// record, and `leader` that of the source's leader. Empty if the source's epochs cannot be used.
pub(super) fn after_append(
    last: Option<SourceEpoch>,
    runs: &[Run],
    log_end: Offset,
    leader: Option<LeaderEpoch>,
) -> Vec<SourceEpoch> {
    let Some(leader) = leader else { return Vec::new() };

    // Without a record, the batches that the source has repeated give the epoch of the last one.
    let from = if last.is_some() { log_end } else { log_end - 1 };
    let mut epochs = Vec::from_iter(last);
    for Run { epoch, offsets } in runs.iter().filter(|run| run.offsets.end > from) {
        if !(LeaderEpoch(0)..=leader).contains(epoch) {
            return Vec::new();
        }
        if epochs.last().is_none_or(|previous| previous.epoch != *epoch) {
            epochs.push(SourceEpoch { epoch: *epoch, start: offsets.start.max(from) });
        }
    }
    epochs
}

/// A new leader's response to OffsetForLeaderEpoch for the epoch of the copy's last record.
#[derive(Debug, Clone, Copy)]
pub(super) struct Lineage {
    pub last: SourceEpoch,
    pub end: EpochEnd,
}

impl Lineage {
    /// Where the source's batches must be read from, if it has none of that epoch. Either compaction has removed them, or
    /// an earlier leader's records are at their offsets.
    pub(super) fn doubted_from(&self, log_end: Offset) -> Option<Offset> {
        (self.end.epoch < self.last.epoch && self.end.end_offset >= log_end).then_some(self.last.start)
    }

    pub(super) fn check_batches(&self, runs: &[Run]) -> Result<(), Halt> {
        let is_older = |run: &Run| (LeaderEpoch(0)..self.last.epoch).contains(&run.epoch);
        let is_replaced = self.end.epoch < self.last.epoch
            && runs.iter().any(|run| is_older(run) && run.offsets.end > self.last.start);
        if is_replaced { Err(Halt::Truncated(self.last.start)) } else { Ok(()) }
    }

    /// A log that has skipped to the source's start ends after its last epoch.
    pub(super) fn check_end(&self, source_start: Offset, log_end: Offset) -> Result<(), Halt> {
        let end = self.end.end_offset;
        if end.max(source_start) < log_end { Err(Halt::Truncated(end)) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const END: Offset = Offset(10);
    const LAST: SourceEpoch = SourceEpoch { epoch: LeaderEpoch(5), start: Offset(4) };

    fn runs(runs: &[(i32, Range<i64>)]) -> Vec<Run> {
        let run = |(epoch, offsets): &(i32, Range<i64>)| Run {
            epoch: LeaderEpoch(*epoch),
            offsets: Offset(offsets.start)..Offset(offsets.end),
        };
        runs.iter().map(run).collect()
    }

    #[test]
    fn a_checkpoint_has_the_epochs_from_the_last_record_on() {
        for (last, received, leader, expected, why) in [
            (Some(LAST), &[][..], 7, &[(5, 4)][..], "nothing is new"),
            (Some(LAST), &[(4, 2..4), (5, 4..12)], 7, &[(5, 4)], "the epoch goes on"),
            (Some(LAST), &[(5, 10..12), (7, 12..15)], 7, &[(5, 4), (7, 12)], "a new epoch"),
            (Some(LAST), &[(4, 2..4), (7, 4..15)], 7, &[(5, 4), (7, 10)], "the last batch is compacted"),
            (None, &[(4, 2..8), (5, 8..10)], 7, &[(5, 9)], "it is learned from the last batch"),
            (None, &[(7, 10..15)], 7, &[(7, 10)], "the first records"),
            (Some(LAST), &[(-1, 10..12)], 7, &[], "an old message format"),
            (Some(LAST), &[(8, 10..12)], 7, &[], "the epoch is not the leader's to give"),
            (Some(LAST), &[(5, 10..12)], -1, &[], "the source's metadata has no epochs"),
        ] {
            let epochs = after_append(last, &runs(received), END, LeaderEpoch::from_wire(leader));
            assert_eq!(Vec::from_iter(epochs.iter().map(|it| (it.epoch.0, it.start.0))), expected, "{why}");
        }
    }

    #[test]
    fn a_leader_that_lacks_the_last_records_epoch_or_a_part_of_it_has_truncated() {
        for ((epoch, end), source_start, received, truncated_at, why) in [
            ((5, 10), 0, &[(5, 4..10), (7, 10..12)][..], None, "a clean election"),
            ((5, 15), 0, &[(4, 0..4), (5, 4..12)], None, "the copy lags"),
            ((5, 9), 0, &[(7, 9..12)], Some(9), "one record is lost"),
            ((4, 3), 0, &[(7, 9..12)], Some(3), "the whole epoch is lost"),
            ((4, 15), 0, &[(4, 4..15)], Some(4), "an earlier leader is back"),
            ((4, 15), 0, &[(4, 0..4), (7, 4..16)], None, "the epoch was compacted before the replica was made"),
            ((5, 6), 10, &[(7, 10..12)], None, "the copy has skipped to the source's start"),
        ] {
            let lineage = Lineage { last: LAST, end: EpochEnd { epoch: LeaderEpoch(epoch), end_offset: Offset(end) } };
            let checked = lineage.check_batches(&runs(received)).and(lineage.check_end(Offset(source_start), END));
            assert_eq!(checked.err(), truncated_at.map(Offset).map(Halt::Truncated), "{why}");
            assert_eq!(lineage.doubted_from(END), (epoch == 4 && end == 15).then_some(LAST.start), "{why}");
        }
    }
}

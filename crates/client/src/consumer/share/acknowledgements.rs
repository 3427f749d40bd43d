//! The queued acknowledgements of one partition.

use std::borrow::Cow;

/// The outcome of a record's delivery.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum AcknowledgeType {
    /// The record was processed.
    Accept,
    /// The record is delivered again, unless it has reached the group's delivery limit.
    Release,
    /// The record cannot be processed, and is not delivered again.
    Reject,
    /// The record's lock timeout starts again, and the record needs another acknowledgement (KIP-1222). Needs Kafka 4.2.
    Renew,
}

/// Consecutive offsets with the same outcome.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct OffsetRun {
    pub(super) first: i64,
    pub(super) last: i64,
    /// `None` for a gap: acquired offsets of control records, or of records that compaction has removed.
    pub(super) kind: Option<AcknowledgeType>,
}

impl OffsetRun {
    /// The field `AcknowledgeTypes`, in which a single type applies to all offsets.
    pub(super) fn types(&self) -> Cow<'static, [i8]> {
        Cow::Borrowed(match self.kind {
            None => &[0],
            Some(AcknowledgeType::Accept) => &[1],
            Some(AcknowledgeType::Release) => &[2],
            Some(AcknowledgeType::Reject) => &[3],
            Some(AcknowledgeType::Renew) => &[4],
        })
    }
}

/// Runs in ascending order and without overlaps, as a broker requires.
#[derive(Debug, Default)]
pub(super) struct Acknowledgements(Vec<OffsetRun>);

impl Acknowledgements {
    pub(super) fn runs(&self) -> &[OffsetRun] {
        &self.0
    }

    pub(super) fn has_renewal(&self) -> bool {
        self.0.iter().any(|run| run.kind == Some(AcknowledgeType::Renew))
    }

    /// Replaces the outcome of the run's offsets, and merges it with neighbours that have the same.
    pub(super) fn set(&mut self, mut new: OffsetRun) {
        let start = self.0.partition_point(|run| run.last.saturating_add(1) < new.first);
        let end = self.0.partition_point(|run| run.first <= new.last.saturating_add(1));
        let touched = &self.0[start..end];
        let before = touched.first().filter(|run| run.first < new.first);
        let mut before = before.map(|run| OffsetRun { last: new.first - 1, ..*run });
        let after = touched.last().filter(|run| run.last > new.last);
        let mut after = after.map(|run| OffsetRun { first: new.last + 1, ..*run });
        new.first = before.take_if(|run| run.kind == new.kind).map_or(new.first, |run| run.first);
        new.last = after.take_if(|run| run.kind == new.kind).map_or(new.last, |run| run.last);
        self.0.splice(start..end, before.into_iter().chain([new]).chain(after));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn the_runs_are_the_shortest_form_of_each_offsets_last_outcome() {
        for seed in 0..200 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let (mut queued, mut model) = (Acknowledgements::default(), BTreeMap::new());
            for _ in 0..20 {
                let first = rng.i64(0..40);
                let last = first + rng.i64(0..6);
                let kind = [None, Some(AcknowledgeType::Accept), Some(AcknowledgeType::Renew)][rng.usize(0..3)];
                queued.set(OffsetRun { first, last, kind });
                model.extend((first..=last).map(|offset| (offset, kind)));
            }
            let offsets = queued.runs().iter().flat_map(|run| (run.first..=run.last).map(|offset| (offset, run.kind)));
            assert!(offsets.eq(model), "seed {seed}");
            let can_merge = |pair: &[OffsetRun]| pair[0].last + 1 == pair[1].first && pair[0].kind == pair[1].kind;
            assert!(!queued.runs().windows(2).any(can_merge), "seed {seed}");
        }
    }
}

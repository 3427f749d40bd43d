//! Computes the new offsets of an offset reset.

use std::collections::BTreeMap;

use milena_client::admin::{OffsetSpec, TopicPartition};
use milena_client::{Admin, Error};

use crate::position::{self, Clamped, Position};

/// The target of a reset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ResetTarget {
    /// This offset, in each partition.
    Offset(i64),
    /// The committed offset plus this signed shift.
    Shift(i64),
    /// The first offset at or after this time in ms since the epoch, or the latest offset if there is none.
    Timestamp(i64),
    /// The earliest or latest offset.
    Listed(OffsetSpec),
    /// The committed offset, or the latest offset if none is committed.
    Current,
    /// An explicit offset for each partition.
    Given(BTreeMap<TopicPartition, i64>),
}

impl From<Position> for ResetTarget {
    fn from(position: Position) -> Self {
        match position {
            Position::Earliest => Self::Listed(OffsetSpec::Earliest),
            Position::Latest => Self::Listed(OffsetSpec::Latest),
            Position::Offset(offset) => Self::Offset(offset),
            Position::Time(time) => Self::Timestamp(time),
        }
    }
}

/// The result of planning a reset.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The new offset of each partition.
    pub offsets: BTreeMap<TopicPartition, i64>,
    /// Partitions with no record at or after the timestamp.
    pub empty: Vec<TopicPartition>,
    /// The offsets that were out of range.
    pub clamped: Vec<Clamped>,
}

impl Outcome {
    /// Why the new offsets may differ from those that `target` was meant to select.
    pub fn warnings(&self, target: &ResetTarget) -> Vec<String> {
        let cause = match target {
            ResetTarget::Offset(offset) if !self.clamped.is_empty() => position::offset_warning(*offset),
            ResetTarget::Timestamp(ms) => position::start_time_warning(*ms),
            _ => None,
        };
        cause.into_iter().chain(self.clamped.iter().map(Clamped::to_string)).collect()
    }
}

/// Why a reset cannot be planned.
#[derive(Debug, thiserror::Error)]
pub enum PlanError {
    /// The partition has no committed offset to shift.
    #[error("the group has committed no offset for {0}, so it cannot be shifted; reset it to an offset first")]
    NeverCommitted(TopicPartition),
    /// A request failed or timed out.
    #[error(transparent)]
    Client(#[from] Error),
}

/// Computes the new offsets of a group of any type from its `committed` offsets.
pub async fn plan(
    admin: &Admin,
    committed: &BTreeMap<TopicPartition, i64>,
    partitions: Vec<TopicPartition>,
    target: &ResetTarget,
) -> Result<Outcome, PlanError> {
    let mut outcome = Outcome::default();
    match target {
        ResetTarget::Listed(spec) => outcome.offsets = listed(admin, partitions, *spec).await?.0,
        ResetTarget::Timestamp(timestamp) => {
            let (found, empty) = listed(admin, partitions, OffsetSpec::Timestamp(*timestamp)).await?;
            outcome.offsets = found;
            outcome.offsets.extend(listed(admin, empty.clone(), OffsetSpec::Latest).await?.0);
            outcome.empty = empty;
        }
        ResetTarget::Offset(offset) => {
            let targets = partitions.into_iter().map(|partition| (partition, *offset)).collect::<BTreeMap<_, _>>();
            outcome = clamp(admin, targets).await?;
        }
        ResetTarget::Shift(by) => {
            let mut targets = BTreeMap::new();
            for partition in partitions {
                let Some(current) = committed.get(&partition) else {
                    return Err(PlanError::NeverCommitted(partition));
                };
                targets.insert(partition, current.saturating_add(*by));
            }
            outcome = clamp(admin, targets).await?;
        }
        ResetTarget::Current => {
            let (known, new): (Vec<_>, Vec<_>) =
                partitions.into_iter().partition(|partition| committed.contains_key(partition));
            outcome.offsets = listed(admin, new, OffsetSpec::Latest).await?.0;
            outcome.offsets.extend(known.into_iter().map(|partition| {
                let offset = committed[&partition];
                (partition, offset)
            }));
        }
        ResetTarget::Given(targets) => outcome = clamp(admin, targets.clone()).await?,
    }
    Ok(outcome)
}

/// The offsets that were found, and the partitions that have none.
async fn listed(
    admin: &Admin,
    partitions: Vec<TopicPartition>,
    spec: OffsetSpec,
) -> Result<(BTreeMap<TopicPartition, i64>, Vec<TopicPartition>), Error> {
    let (mut found, mut empty) = (BTreeMap::new(), Vec::new());
    let requested = partitions.into_iter().map(|partition| (partition, spec)).collect();
    for (partition, listed) in admin.list_offsets(requested).await {
        match listed?.offset {
            Some(offset) => drop(found.insert(partition, offset)),
            None => empty.push(partition),
        }
    }
    Ok((found, empty))
}

/// Clamps each offset to its partition's earliest and latest offset.
async fn clamp(admin: &Admin, targets: BTreeMap<TopicPartition, i64>) -> Result<Outcome, Error> {
    let partitions: Vec<TopicPartition> = targets.keys().cloned().collect();
    let (starts, _) = listed(admin, partitions.clone(), OffsetSpec::Earliest).await?;
    let (ends, _) = listed(admin, partitions, OffsetSpec::Latest).await?;

    let mut outcome = Outcome { offsets: targets, ..Outcome::default() };
    for (partition, offset) in &mut outcome.offsets {
        let start = starts.get(partition).copied().unwrap_or(0);
        let end = ends.get(partition).copied().unwrap_or(i64::MAX);
        if let Some(clamped) = Clamped::new(partition, *offset, start, end) {
            *offset = clamped.offset;
            outcome.clamped.push(clamped);
        }
    }
    Ok(outcome)
}

//! Finds the local transactions that begin before the logs' common end, and commit after it. The source has their first
//! records, but has aborted them in its promotion, so those are stranded too.

use std::collections::BTreeMap;
use std::ops::Range;

use milena_client::{Admin, Error, TopicPartition};
use milena_records::{Batch, EndTransaction};

use crate::mirror::reader::for_each_batch;

const FIRST_STEP: i64 = 64;

/// A batch of a transaction.
#[derive(Debug, Clone, Copy)]
enum Part {
    /// `is_first` if no batch of the transaction can precede it.
    Records {
        offset: i64,
        is_first: bool,
    },
    Marker {
        is_commit: bool,
    },
}

impl Part {
    fn of(batch: &Batch<'_>) -> Option<Self> {
        if !batch.is_transactional() {
            None
        } else if batch.is_control() {
            Some(Self::Marker { is_commit: EndTransaction::of(batch).is_some_and(|marker| marker.committed) })
        } else {
            Some(Self::Records { offset: batch.base_offset(), is_first: batch.base_sequence() == 0 })
        }
    }
}

/// A producer's last transaction within some offsets, if it is open at their end.
#[derive(Debug, Clone, Copy, Default)]
struct Open {
    first_offset: Option<i64>,
    /// Whether earlier offsets have no part of it.
    is_whole: bool,
}

impl Open {
    fn add(&mut self, part: Part) {
        match part {
            Part::Marker { .. } => *self = Self { first_offset: None, is_whole: true },
            Part::Records { offset, is_first } => {
                self.is_whole |= is_first;
                self.first_offset.get_or_insert(offset);
            }
        }
    }
}

/// The first offset of the earliest such transaction in a log with these offsets.
pub(super) async fn first_offset(
    admin: &Admin,
    partition: &TopicPartition,
    log: &Range<i64>,
    common_end: i64,
) -> Result<Option<i64>, Error> {
    // Whether a transaction of each producer may span the common end, and commits.
    let mut outcomes = BTreeMap::new();
    for_each_batch(admin, partition, common_end..log.end, |batch| match Part::of(batch) {
        Some(Part::Marker { is_commit }) => _ = outcomes.entry(batch.producer_id()).or_insert(is_commit),
        // Such a transaction begins after the common end.
        Some(Part::Records { is_first: true, .. }) => _ = outcomes.entry(batch.producer_id()).or_insert(false),
        Some(Part::Records { .. }) | None => {}
    })
    .await?;
    outcomes.retain(|_, is_commit| *is_commit);

    // A log can only be read forwards, so this steps back in growing windows until each transaction's start is found.
    let mut earliest = None;
    let mut end = common_end;
    let mut step = FIRST_STEP;
    while !outcomes.is_empty() && end > log.start {
        let window = log.start.max(end - step)..end;
        let mut open = BTreeMap::<i64, Open>::new();
        for_each_batch(admin, partition, window.clone(), |batch| {
            if let Some(part) = Part::of(batch).filter(|_| outcomes.contains_key(&batch.producer_id())) {
                open.entry(batch.producer_id()).or_default().add(part);
            }
        })
        .await?;

        earliest = open.values().filter_map(|open| open.first_offset).chain(earliest).min();
        outcomes.retain(|producer, _| !open.get(producer).is_some_and(|open| open.is_whole));
        end = window.start;
        step = step.saturating_mul(2);
    }
    Ok(earliest.map(|offset| offset.max(log.start)))
}

//! The promises of a mirror, as functions of the data that a run has collected.

use std::collections::{BTreeMap, BTreeSet};

use milena_records::{Batch, BatchBuilder};

use crate::history::{INVOICES, Logs, ORDERS, Position, RecordId};
use crate::watcher::PartitionId;

/// By base offset.
pub(super) type Batches = BTreeMap<i64, Vec<u8>>;
pub(super) type Offsets = BTreeMap<PartitionId, i64>;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Anomaly {
    DifferentBatch(i64),
    /// A consumer of the target has read a record that the source has not committed there.
    DifferentRecord(Position),
    OffsetAboveEnd(PartitionId),
    /// The copy job's offset has passed an order whose invoice is not readable.
    LostOutput(RecordId),
    /// An order that was acknowledged before "complete as of" is missing.
    Incomplete(PartitionId),
}

/// The state of a target. The fields are read in this order.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct Sample {
    /// The ends of the orders that were acknowledged before "complete as of".
    pub(super) promised: Offsets,
    /// Of the copy job.
    pub(super) committed: Offsets,
    pub(super) last_stable: Offsets,
}

impl Sample {
    /// `logs` are the target's at any later time.
    pub(super) fn check(&self, logs: &Logs) -> Result<(), Anomaly> {
        let above_end = |offsets: &Offsets| offsets.keys().find(|id| offsets[*id] > self.last_stable[*id]).cloned();
        above_end(&self.promised).map_or(Ok(()), |id| Err(Anomaly::Incomplete(id)))?;
        above_end(&self.committed).map_or(Ok(()), |id| Err(Anomaly::OffsetAboveEnd(id)))?;
        let mut visible = logs.clone();
        visible.retain(|(topic, index, offset), _| {
            let ends = if topic == ORDERS { &self.committed } else { &self.last_stable };
            ends.get(&(topic.clone(), *index)) > Some(offset)
        });
        no_output_is_lost(&visible)
    }
}

pub(super) fn no_output_is_lost(logs: &Logs) -> Result<(), Anomaly> {
    let ids = |topic: &str| BTreeSet::from_iter(logs.iter().filter(|(at, _)| at.0 == topic).map(|(_, id)| *id));
    ids(ORDERS).difference(&ids(INVOICES)).next().map_or(Ok(()), |id| Err(Anomaly::LostOutput(*id)))
}

pub(super) fn is_subset(read: &Logs, logs: &Logs) -> Result<(), Anomaly> {
    let different = read.iter().find(|(at, id)| logs.get(*at) != Some(*id));
    different.map_or(Ok(()), |(at, _)| Err(Anomaly::DifferentRecord(at.clone())))
}

/// Below `end`, both logs must have the same batches, apart from their leader epochs and from fillers.
pub(super) fn same_batches(source: &Batches, target: &Batches, end: i64) -> Result<(), Anomaly> {
    let checksum = |log: &Batches, offset: &i64| {
        log.get(offset).map(|bytes| Batch::parse(bytes).unwrap()).filter(|it| it.count() > 0).map(|it| it.crc())
    };
    let offsets = source.keys().chain(target.keys()).filter(|offset| **offset < end);
    let different = offsets.filter(|offset| checksum(source, offset) != checksum(target, offset)).min();
    different.map_or(Ok(()), |offset| Err(Anomaly::DifferentBatch(*offset)))
}

#[test]
fn a_changed_missing_or_added_batch_is_detected() {
    let log = |epoch, keys: &[(i64, u8)]| {
        Batches::from_iter(keys.iter().map(|&(offset, key)| {
            let mut batch = BatchBuilder::new().base_offset(offset).leader_epoch(epoch);
            batch.push(0, Some(&[key]), None, &[]);
            (offset, batch.build().unwrap())
        }))
    };
    let compare = |keys, end| same_batches(&log(0, &[(0, 7), (2, 8)]), &log(9, keys), end);
    assert_eq!(compare(&[(0, 7), (2, 8)], 3), Ok(()));
    assert_eq!(compare(&[(0, 7), (2, 9)], 2), Ok(()));
    assert_eq!(compare(&[(0, 7), (2, 9)], 3), Err(Anomaly::DifferentBatch(2)));
    assert_eq!(compare(&[(2, 8)], 3), Err(Anomaly::DifferentBatch(0)));
    assert_eq!(compare(&[(0, 7), (1, 7), (2, 8)], 3), Err(Anomaly::DifferentBatch(1)));
}

#[test]
fn an_early_offset_a_false_promise_and_a_foreign_record_are_detected() {
    let id = RecordId { host: 0, sequence: 5 };
    let [orders, invoices] = [ORDERS, INVOICES].map(|topic| (topic.to_owned(), 0));
    let logs = Logs::from([ORDERS, INVOICES].map(|topic| ((topic.to_owned(), 0, 0), id)));
    let check = |promised, committed, stable_invoices| {
        let [promised, committed] = [promised, committed].map(|offset| Offsets::from([(orders.clone(), offset)]));
        let last_stable = Offsets::from([(orders.clone(), 1), (invoices.clone(), stable_invoices)]);
        Sample { promised, committed, last_stable }.check(&logs)
    };
    assert_eq!(check(1, 1, 1), Ok(()));
    assert_eq!(check(1, 0, 0), Ok(()));
    assert_eq!(check(1, 1, 0), Err(Anomaly::LostOutput(id)));
    assert_eq!(check(1, 2, 1), Err(Anomaly::OffsetAboveEnd(orders.clone())));
    assert_eq!(check(2, 1, 1), Err(Anomaly::Incomplete(orders.clone())));

    for (offset, sequence) in [(0, 6), (1, 5)] {
        let at = (ORDERS.to_owned(), 0, offset);
        let read = Logs::from([(at.clone(), RecordId { sequence, ..id })]);
        assert_eq!(is_subset(&read, &logs), Err(Anomaly::DifferentRecord(at)));
    }
}

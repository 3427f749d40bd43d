//! The leader's appends that are not written yet. Each batch is fsynced before the next one is written (see `integrity`),
//! so appends share an fsync by sharing a batch.

use std::collections::VecDeque;

use crate::batches::{BatchPosition, ControlRecord, MAX_BATCH_BYTES, MAX_BATCH_RECORDS, control_batch, data_batch};
use crate::error::QuorumError;

pub(crate) enum UnflushedBatch {
    Control(Vec<ControlRecord>),
    Data {
        values: Vec<Vec<u8>>,
        bytes: usize,
        /// The previous batch holds the start of the append that this one continues.
        continues_append: bool,
    },
}

impl UnflushedBatch {
    fn records(&self) -> usize {
        match self {
            Self::Control(records) => records.len(),
            Self::Data { values, .. } => values.len(),
        }
    }

    /// Whether discarding this batch leaves the log consistent. The first records of an epoch are control records.
    pub(crate) fn can_be_discarded(&self) -> bool {
        match self {
            Self::Control(records) => !matches!(records.first(), Some(ControlRecord::LeaderChange { .. })),
            Self::Data { continues_append, .. } => !continues_append,
        }
    }

    pub(crate) fn encode(&self, at: BatchPosition) -> Result<Vec<u8>, QuorumError> {
        match self {
            Self::Control(records) => control_batch(at, records),
            Self::Data { values, .. } => data_batch(at, values),
        }
    }
}

#[derive(Default)]
pub(crate) struct Accumulator {
    pub(crate) batches: VecDeque<UnflushedBatch>,
}

impl Accumulator {
    /// Whether there is a write that may wait for the next flush. A full batch holds up further requests, and a change of
    /// the voters takes effect only when it is written.
    pub(crate) fn can_wait(&self) -> bool {
        self.batches.len() == 1
            && match &self.batches[0] {
                UnflushedBatch::Control(records) => matches!(records.first(), Some(ControlRecord::LeaderChange { .. })),
                UnflushedBatch::Data { .. } => true,
            }
    }

    pub(crate) fn records(&self) -> usize {
        self.batches.iter().map(UnflushedBatch::records).sum()
    }

    /// Appends control records as a batch of their own.
    pub(crate) fn append_control(&mut self, records: Vec<ControlRecord>) {
        self.batches.push_back(UnflushedBatch::Control(records));
    }

    /// Appends encoded records. If `atomic`, they all go into one batch. Nothing is appended after an error.
    pub(crate) fn append(&mut self, values: Vec<Vec<u8>>, atomic: bool) -> Result<(), QuorumError> {
        let (records, bytes) = (values.len(), values.iter().map(Vec::len).sum::<usize>());
        let exceeds_batch = records > MAX_BATCH_RECORDS || bytes > MAX_BATCH_BYTES;
        if (atomic && exceeds_batch) || values.iter().any(|value| value.len() > MAX_BATCH_BYTES) {
            return Err(QuorumError::TooLarge { records, bytes });
        }
        for (index, value) in values.into_iter().enumerate() {
            // An append starts in the open batch only if all of it fits there.
            let (needed_records, needed_bytes) = if index == 0 { (records, bytes) } else { (1, value.len()) };
            match self.batches.back_mut() {
                Some(UnflushedBatch::Data { values, bytes, .. })
                    if values.len() + needed_records <= MAX_BATCH_RECORDS
                        && *bytes + needed_bytes <= MAX_BATCH_BYTES =>
                {
                    *bytes += value.len();
                    values.push(value);
                }
                _ => {
                    let (bytes, continues_append) = (value.len(), index > 0);
                    self.batches.push_back(UnflushedBatch::Data { values: vec![value], bytes, continues_append });
                }
            }
        }
        Ok(())
    }
}

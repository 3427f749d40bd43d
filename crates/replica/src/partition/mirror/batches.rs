//! The batches that a mirror's leader writes itself.

use std::ops::Range;

use milena_config::mirror::MAX_GAP;
use milena_log::ProducerState;
use milena_records::{BatchBuilder, BatchMut, EndTransaction, NO_PRODUCER_EPOCH, TimestampType};
use milena_types::{LeaderEpoch, Offset};

/// The offsets of one filler. Their number must fit 32 bits, like that of any batch's records.
pub const MAX_FILLER_OFFSETS: i64 = i32::MAX as i64;
const NO_COORDINATOR_EPOCH: i32 = -1;

/// Appends batches without records that take up `offsets`. They have no timestamp, so they affect neither lookups by time
/// nor the retention of other records.
pub fn push_fillers(out: &mut Vec<u8>, mut offsets: Range<Offset>, epoch: LeaderEpoch) {
    while !offsets.is_empty() {
        let count = (offsets.end - offsets.start).min(MAX_FILLER_OFFSETS);
        let mut builder = BatchBuilder::new();
        builder.set_last_offset_delta((count - 1) as i32);
        push(out, builder, offsets.start, epoch);
        offsets = offsets.start + count..offsets.end;
    }
}

fn push(out: &mut Vec<u8>, builder: BatchBuilder, offset: Offset, epoch: LeaderEpoch) -> BatchMut<'_> {
    let start = out.len();
    let built = builder.base_offset(offset.0).leader_epoch(epoch.0).build();
    out.extend(built.expect("a short batch without compression can be built"));
    BatchMut::parse(&mut out[start..]).expect("the builder writes one batch")
}

/// What lies between the copied records and those of local producers.
pub(super) struct Seal {
    pub promotion_offset: Offset,
    pub gap: i64,
    pub producer_id_floor: i64,
    pub timestamp_type: TimestampType,
    pub epoch: LeaderEpoch,
    pub now_ms: i64,
}

impl Seal {
    /// The fillers and markers that a log with this end and these producers still lacks.
    pub(super) fn missing_batches(&self, log_end: Offset, producers: impl Iterator<Item = ProducerState>) -> Vec<u8> {
        let mut out = Vec::new();
        let gap_end = self.promotion_offset.saturating_add(self.gap.min(MAX_GAP)).max(log_end);
        push_fillers(&mut out, log_end..gap_end, self.epoch);

        for (index, marker) in (0..).zip(producers.filter_map(|producer| self.marker(&producer))) {
            push(&mut out, marker, gap_end.saturating_add(index), self.epoch)
                .set_max_timestamp(self.timestamp_type, self.now_ms);
        }
        out
    }

    /// A local producer may have the same id as one below the floor. A marker without epochs makes that id unknown
    /// again, so that the source's sequences and coordinator epochs reject nothing. Any other producer keeps its state,
    /// by which its retries are recognized.
    fn marker(&self, producer: &ProducerState) -> Option<BatchBuilder> {
        let current = (producer.epoch, producer.coordinator_epoch);
        let is_shared = producer.producer_id < self.producer_id_floor;
        let sealed = if is_shared { (NO_PRODUCER_EPOCH, NO_COORDINATOR_EPOCH) } else { current };
        let (epoch, coordinator_epoch) = sealed;

        let abort = EndTransaction { committed: false, coordinator_epoch };
        (producer.current_txn_first_offset.is_some() || current != sealed)
            .then(|| abort.marker(producer.producer_id, epoch, self.now_ms))
    }
}

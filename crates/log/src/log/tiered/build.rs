//! Builds remote segments in memory, from batches that no log has.

use std::io;
use std::sync::Arc;

use milena_io::File;
use milena_records::Batch;
use milena_types::Offset;

use super::{RemoteState, SegmentExport};
use crate::config::LogConfig;
use crate::epochs::EpochCache;
use crate::index::{IndexEntry, IndexFiles};
use crate::producers::{ProducerBatch, ProducerState, Producers, snapshot};
use crate::scan::Header;

/// Consecutive segments of one partition, with the files that a broker would have copied. The default begins a log.
#[derive(Default)]
pub struct SegmentBuilder {
    epochs: EpochCache,
    producers: Producers,
    /// `None` while the segment is empty.
    indexes: Option<IndexFiles>,
    bytes: Vec<u8>,
}

impl SegmentBuilder {
    /// Continues after a remote segment.
    pub fn after(state: &RemoteState) -> Self {
        let producers = Producers::from_states(state.producers.iter().copied());
        Self { epochs: state.epochs.clone(), producers, ..Self::default() }
    }

    /// Whether the segment is below `max_bytes`, and its indexes can hold the offsets of the next batch.
    pub fn admits(&self, batch: &Batch<'_>, max_bytes: usize) -> bool {
        let is_near = |indexes: &IndexFiles| i32::try_from(Offset(batch.last_offset()) - indexes.base_offset).is_ok();
        self.bytes.len() < max_bytes && self.indexes.as_ref().is_none_or(is_near)
    }

    /// Adds a verified batch, which follows the previous one.
    ///
    /// # Errors
    /// The fault of its header.
    pub fn push(&mut self, batch: &Batch<'_>) -> io::Result<()> {
        let header = Header::parse(batch.bytes(), self.bytes.len() as u64, u64::MAX).map_err(io::Error::other)?;
        let indexes = self.indexes.get_or_insert_with(|| IndexFiles::new(header.base_offset));
        indexes.add(&header, LogConfig::default().index_interval_bytes);

        self.epochs.assign_if_newer(header.leader_epoch, header.base_offset);
        if let Some(aborted) = ProducerBatch::of(batch).and_then(|batch| self.producers.apply(&batch)) {
            aborted.encode(indexes.base_offset, &mut indexes.aborted);
        }
        self.producers.replicated_to(Offset::MAX);

        self.bytes.extend_from_slice(batch.bytes());
        Ok(())
    }

    /// The producers after the last batch.
    pub fn producers(&self) -> impl Iterator<Item = ProducerState> {
        self.producers.states()
    }

    /// Ends the segment, unless it is empty. Also returns the state after it.
    pub fn finish(
        &mut self,
        now_ms: i64,
        file: impl FnOnce(Vec<u8>) -> Arc<dyn File>,
    ) -> Option<(SegmentExport, RemoteState)> {
        let mut indexes = self.indexes.take()?;
        indexes.add_time();

        // The export lists only the segment's own epochs, but its checkpoint has the earlier ones too.
        let mut own_epochs = self.epochs.clone();
        own_epochs.truncate_from_start(indexes.base_offset);
        let export = SegmentExport {
            base_offset: indexes.base_offset,
            end_offset: indexes.next_offset,
            max_timestamp_ms: Some(indexes.newest.timestamp).filter(|timestamp| *timestamp >= 0).unwrap_or(now_ms),
            written_ms: now_ms,
            epochs: own_epochs.entries().to_vec(),
            file: file(std::mem::take(&mut self.bytes)),
            size: indexes.size,
            offset_index: indexes.offsets,
            time_index: indexes.times,
            txn_index: Some(indexes.aborted).filter(|index| !index.is_empty()),
            producer_snapshot: snapshot::format(self.producers.states()),
            epoch_checkpoint: self.epochs.format().into_bytes(),
            check: None,
        };

        let producers = self.producers.states().collect();
        Some((export, RemoteState { next_offset: indexes.next_offset, epochs: self.epochs.clone(), producers }))
    }
}

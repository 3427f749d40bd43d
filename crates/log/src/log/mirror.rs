//! The log's side of mirroring: batches with another cluster's offsets, and the files that confirm the
//! truncations of rejoins.

use std::path::PathBuf;

use milena_io::OpenMode;
use milena_records::{AnyBatch, Batch, batches};
use milena_types::{LeaderEpoch, Offset};

use super::Log;
use super::append::check_offsets;
use crate::error::{IoContext, LogError, Result};
use crate::producers::ProducerBatch;

impl Log {
    /// Appends a leader's batches verbatim. The caller has verified their checksums. Neither their size nor their
    /// producers' sequences are checked, because another cluster has accepted them.
    ///
    /// # Errors
    /// [`LogError::OutOfOrder`] unless each begins where the previous one ends, or as [`append`](Self::append).
    ///
    /// # Panics
    /// If a batch has another epoch than `leader_epoch`.
    pub fn append_mirrored(
        &mut self,
        bytes: &[u8],
        leader_epoch: LeaderEpoch,
        copied_ms: Option<i64>,
        now_ms: i64,
    ) -> Result<()> {
        self.writable()?;

        let mut end = self.log_end_offset;
        let mut empty_end = Offset::ZERO;
        for batch in batches(bytes) {
            let batch = batch?;
            assert_eq!(batch.partition_leader_epoch(), leader_epoch.0, "the leader epoch of the batch at {end}");
            let offsets = check_offsets(&AnyBatch::Batch(batch), end)?;

            // Startup would report a gap as lost records, because this log's cleaner has not left it.
            if offsets.start > end {
                let last_offset = offsets.end - 1;
                return Err(LogError::OutOfOrder { base_offset: offsets.start, last_offset, log_end_offset: end });
            }
            end = offsets.end;
            if batch.count() == 0 {
                empty_end = end;
            }
        }

        if !bytes.is_empty() {
            self.append_batches(bytes, copied_ms, now_ms)?;
            self.recent.exclude_below(empty_end);
        }
        Ok(())
    }

    /// Remembers a batch that was rejected until the log takes writes. An unknown producer may begin at any
    /// sequence, so its next batch in flight could otherwise overtake the retry.
    pub fn postpone(&mut self, batch: &Batch<'_>, now_ms: i64) {
        if let Some(batch) = ProducerBatch::of(batch) {
            self.producers.postpone(&batch, now_ms);
        }
    }

    /// Durably records that the log and its checkpoints have nothing that the rejoin in `epoch` truncated. The
    /// leader epochs show that only while the log has later records.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn set_rejoined(&self, epoch: LeaderEpoch) -> Result<()> {
        let path = self.rejoined_file(epoch);
        self.files.disk.open(&path, OpenMode::Create).context("creating", &path)?;
        self.files.disk.sync_dir(&self.files.dir).context("syncing", &self.files.dir)
    }

    /// Whether [`set_rejoined`](Self::set_rejoined) was called for this epoch.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn has_rejoined(&self, epoch: LeaderEpoch) -> Result<bool> {
        let path = self.rejoined_file(epoch);
        Ok(self.files.disk.metadata(&path).context("checking", &path)?.is_some())
    }

    /// The file that confirms a rejoin. It is empty, so that no damage can change its meaning.
    fn rejoined_file(&self, epoch: LeaderEpoch) -> PathBuf {
        self.files.dir.join(format!("rejoined-in-epoch-{epoch}"))
    }
}

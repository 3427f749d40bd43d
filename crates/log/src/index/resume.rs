//! An index in a resume point. The point carries the buffered entries, so that it costs no write to the index file.

use milena_records::crc32c;
use milena_types::Offset;

use super::{Index, IndexEntry, MAX_ENTRY_BYTES, WINDOW};
use crate::error::{IoContext, Result};
use crate::fields::{Reader, Writer};
use crate::names::PartitionFiles;

impl<E: IndexEntry> Index<E> {
    /// Fsyncs the entries that are in the file.
    pub(crate) fn sync_written(&self, files: &PartitionFiles) -> Result<()> {
        if self.written == 0 {
            return Ok(());
        }
        self.existing_file(files)?.sync_data().context_at("syncing", || files.segment_file(self.base_offset, E::SUFFIX))
    }

    pub(crate) fn encode(&self, files: &PartitionFiles, out: &mut Writer) -> Result<()> {
        out.numbers([self.written.cast_signed(), self.tail_checksum(files)?]);
        out.count(self.pending.len() * E::SIZE);
        for entry in &self.pending {
            entry.encode(self.base_offset, &mut out.0);
        }
        Ok(())
    }

    /// `None` unless the file has the entries that were in it. Later ones are ignored, and will be overwritten.
    pub(crate) fn decode(files: &PartitionFiles, base_offset: Offset, fields: &mut Reader<'_>) -> Option<Self> {
        let [written, checksum] = fields.numbers()?;
        let pending = fields.bytes()?.chunks_exact(E::SIZE).map(|entry| E::decode(base_offset, entry)).collect();

        let mut index = Self { written: u32::try_from(written).ok()?.into(), pending, ..Self::new(base_offset) };
        index.last = index.len().checked_sub(1).map(|last| index.entry(files, last)).transpose().ok()?;
        (index.tail_checksum(files).ok()? == checksum).then_some(index)
    }

    /// The entry that the file has after all of this index.
    pub(crate) fn next_in_file(&self, files: &PartitionFiles) -> Option<E> {
        let bytes = &mut [0; MAX_ENTRY_BYTES][..E::SIZE];
        self.read(files, bytes, self.len()).ok().map(|()| E::decode(self.base_offset, bytes))
    }

    /// A checksum of the last entries in the file.
    fn tail_checksum(&self, files: &PartitionFiles) -> Result<i64> {
        let count = self.written.min(Self::WINDOW);
        let tail = &mut [0; WINDOW][..count as usize * E::SIZE];
        if count > 0 {
            self.read(files, tail, self.written - count)?;
        }
        Ok(crc32c(tail).into())
    }
}

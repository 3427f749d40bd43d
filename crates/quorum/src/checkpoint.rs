//! The file `metadata-log-checkpoint`: how far a replica's log has reached, and how much of it is committed. It lies
//! beside the log's directory, so that it outlives that. The only voter has none.
//!
//! Its first line is `CRC VERSION DIRECTORY_ID EPOCH COMMITTED END_OFFSET END_EPOCH VOTER...`, with an end offset of -1
//! for an unknown end. Both offsets are lower bounds, so they advance in place and are fsynced only now and then.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use milena_io::{Disk, File, FileExt, OpenMode};
use milena_log::{read_file, replace_file};
use milena_protocol::Uuid;
use milena_raft::{FormerLog, OffsetAndEpoch};
use milena_records::crc32c;
use milena_types::{BrokerId, LeaderEpoch, Offset};

use crate::error::{IoContext, QuorumError};
use crate::files::{remove_if_present, retry_out_of_files};
use crate::options::MetadataLogOptions;

pub(crate) const FILE_NAME: &str = "metadata-log-checkpoint";
const SYNC_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    /// The fsynced log.
    pub(crate) log: FormerLog,
    pub(crate) committed: Offset,
    /// A second copy of the epoch in `quorum-state`.
    pub(crate) epoch: LeaderEpoch,
}

impl Checkpoint {
    fn encode(&self, directory_id: Uuid) -> String {
        let end_offset = Offset::to_wire(self.log.end.map(|end| end.end_offset));
        let end_epoch = self.log.end.unwrap_or_default().epoch;
        let mut fields = vec![format!("0 {directory_id} {} {} {end_offset} {end_epoch}", self.epoch, self.committed)];
        fields.extend(self.log.voters.iter().map(BrokerId::to_string));
        let line = fields.join(" ");
        format!("{:08x} {line}\n", crc32c(line.as_bytes()))
    }

    /// `None` if the text is damaged, or from before the directory was formatted again.
    fn decode(text: &str, directory_id: Uuid) -> Option<Self> {
        let mut fields = text.lines().next()?.split(' ').skip(3);
        let epoch = fields.next()?.parse().ok()?;
        let committed = fields.next()?.parse().ok()?;
        let end_offset = Offset::from_wire(fields.next()?.parse().ok()?);
        let end_epoch = fields.next()?.parse().ok()?;
        let voters = fields.map(|id| id.parse().ok().map(BrokerId)).collect::<Option<_>>()?;
        let end = end_offset.map(|end_offset| OffsetAndEpoch { end_offset, epoch: end_epoch });
        let decoded = Self { log: FormerLog { end, voters }, committed, epoch };
        text.starts_with(&decoded.encode(directory_id)).then_some(decoded)
    }
}

pub(crate) struct CheckpointFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    directory_id: Uuid,
    content: Option<Checkpoint>,
    /// It stays open, so that commits go on while file descriptors are exhausted.
    file: Option<Arc<dyn File>>,
    sync_at: Duration,
}

/// Reads the checkpoint of a metadata directory, if it has a valid one.
pub(crate) fn read(
    disk: &dyn Disk,
    metadata_dir: &Path,
    directory_id: Uuid,
) -> Result<Option<Checkpoint>, QuorumError> {
    let bytes = read_file(disk, &metadata_dir.join(FILE_NAME))?.unwrap_or_default();
    Ok(Checkpoint::decode(&String::from_utf8_lossy(&bytes), directory_id))
}

impl CheckpointFile {
    pub(crate) fn open(disk: Arc<dyn Disk>, options: &MetadataLogOptions) -> Result<Self, QuorumError> {
        let content = read(&*disk, &options.metadata_dir, options.directory_id)?;
        let path = options.metadata_dir.join(FILE_NAME);
        Ok(Self { disk, path, directory_id: options.directory_id, content, file: None, sync_at: Duration::ZERO })
    }

    pub(crate) fn get(&self) -> Option<&Checkpoint> {
        self.content.as_ref()
    }

    /// Replaces the content atomically, and fsyncs it.
    pub(crate) fn store(&mut self, checkpoint: Checkpoint) -> Result<(), QuorumError> {
        let text = checkpoint.encode(self.directory_id);
        self.file = None;
        retry_out_of_files(|| replace_file(&*self.disk, &self.path, text.as_bytes()))?;
        self.content = Some(checkpoint);
        Ok(())
    }

    /// Writes a change, and fsyncs it at once unless the earlier content remains true.
    pub(crate) fn update(&mut self, next: Checkpoint, now: Duration) -> Result<(), QuorumError> {
        let Some(last) = &self.content else { return self.store(next) };
        if *last == next {
            return Ok(());
        }
        let advances = next.log.end.zip(last.log.end).is_some_and(|(next, last)| next.reaches(last));
        let is_log_kept = advances && next.log.voters == last.log.voters;
        if next.epoch != last.epoch {
            self.sync_at = now;
        }
        if !is_log_kept || next.committed < last.committed || self.overwrite(&next, now).is_err() {
            return self.store(next);
        }
        self.content = Some(next);
        Ok(())
    }

    /// Leaves the next advances of the offsets to the kernel's writeback. On a slow disk, their fsync would double the
    /// time for which an append keeps this replica silent.
    pub(crate) fn postpone_sync(&mut self, now: Duration) {
        self.sync_at = now + SYNC_INTERVAL;
    }

    fn overwrite(&mut self, next: &Checkpoint, now: Duration) -> io::Result<()> {
        let file = self.file.take().map_or_else(|| self.disk.open(&self.path, OpenMode::Write), Ok)?;
        file.write_at(next.encode(self.directory_id).as_bytes(), 0)?;
        if now >= self.sync_at {
            self.sync_at = now + SYNC_INTERVAL;
            file.sync_data()?;
        }
        self.file = Some(file);
        Ok(())
    }

    pub(crate) fn remove(&mut self) -> Result<(), QuorumError> {
        self.file = None;
        self.content.take().map_or(Ok(()), |_| remove_if_present(&*self.disk, &self.path))
    }

    pub(crate) fn close(self) -> Result<(), QuorumError> {
        self.file.map_or(Ok(()), |file| file.sync_data()).context("cannot fsync", &self.path)
    }
}

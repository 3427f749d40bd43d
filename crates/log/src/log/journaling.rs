//! A log's part in the [journal](crate::journal): its entries, and its tag. Only this file changes the tag.
//!
//! | state | entered by | new batches become durable |
//! |---|---|---|
//! | no tag | creation, [`Log::stop_journaling`], a run of Kafka | in place |
//! | new tag | [`Log::create_tag`], a start after a crash | in place, which also syncs the tag |
//! | durable tag | any sync of the directory, a clean start | by an entry, if the active segment has been synced once |
//!
//! For example, the offsets 100..110 are journaled, and the log is truncated to 105. A replay would then write the old
//! batches over the next ones. So the log first syncs its segment, which makes the entry needless, and removes its tag.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use milena_io::OpenMode;
use milena_types::Offset;

use super::Log;
use crate::error::{IoContext, Result};
use crate::journal::tag::Tag;
use crate::journal::{JournalEntry, JournalMark};
use crate::segment::remove_if_exists;

/// The tag of an open log.
#[derive(Debug)]
pub(super) struct Journaling {
    tag: Tag,
    /// The version of the directory's names that includes the tag.
    names_version: u64,
    /// The name of the log's directory, from the first entry on. Before that, the journal has nothing under this tag.
    name: Option<Arc<Path>>,
}

impl Journaling {
    pub(super) fn new(tag: Tag, names_version: u64) -> Box<Self> {
        Box::new(Self { tag, names_version, name: None })
    }
}

impl Log {
    /// Lets the log use the journal after its next sync, unless it has a tag. `id` returns a random number.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io), or the log is closed. It can still be synced in place.
    pub fn create_tag(&mut self, id: impl FnOnce() -> u64) -> Result<()> {
        self.check_open()?;

        // Recovery or a truncation may have ended the log before the first segment of a tag from an earlier run.
        let first_segment = self.active().base_offset;
        if self.journaling.as_ref().is_some_and(|it| it.tag.first_segment <= first_segment) {
            return Ok(());
        }
        self.stop_journaling()?;

        let tag = Tag { id: id(), first_segment };
        let path = self.files.dir.join(tag.name());
        self.files.disk.open(&path, OpenMode::Create).context("creating", &path)?;
        self.flushes.names_changed();
        self.journaling = Some(Journaling::new(tag, self.flushes.names_version()));
        Ok(())
    }

    /// Whether the tag and the active segment's file are durable. A replay needs them, and writes nothing but batches.
    pub fn can_journal(&self) -> bool {
        let segment = self.active().base_offset;
        let is_usable = |it: &Journaling| it.tag.first_segment <= segment && self.flushes.has_names(it.names_version);
        self.journaling.as_deref().is_some_and(is_usable) && self.flushes.durable_end().segment == segment
    }

    /// The entry for all batches that are not durable. `None` if they must be [synced in place](Self::begin_sync).
    pub fn begin_entry(&mut self) -> Option<JournalEntry> {
        if self.writable().is_err() || !self.can_journal() {
            return None;
        }

        let start = self.flushes.durable_end();
        let end = self.end_boundary();
        let file = Arc::clone(self.active().file(&self.files).ok()?);

        let journaling = self.journaling.as_mut()?;
        if journaling.name.is_none() {
            journaling.name = Some(Path::new(self.files.dir.file_name()?).into());
        }
        let name = journaling.name.clone()?;
        let generation = self.flushes.generation();
        Some(JournalEntry { tag: journaling.tag.id, generation, name, file, start: start.position, end })
    }

    /// Records that an entry is durable, unless the log was truncated, replaced or poisoned meanwhile.
    pub fn journaled(&mut self, entry: &JournalEntry) {
        let is_current = entry.generation == self.flushes.generation() && !self.is_poisoned();
        if is_current && self.has_tag(entry.tag) {
            self.flushes.complete_entry(entry.end, entry.batch_bytes() as u64);
        }
    }

    /// The size of the batches that only the journal has made durable, as far as no sync of the segment has begun.
    pub fn journaled_bytes(&self) -> u64 {
        self.flushes.journaled_bytes()
    }

    /// A call that starts to write those batches to their segment, so that the next sync has less to do at once.
    pub fn writeback(&self) -> Option<impl FnOnce() + use<>> {
        let file = Arc::clone(self.active().file(&self.files).ok()?);
        let end = self.active().size;
        let range = end.saturating_sub(self.journaled_bytes())..end;
        (!range.is_empty()).then_some(move || file.start_writeback(range))
    }

    /// Whether a power loss could still take batches that the entries up to `mark` have. It stays true for a log whose
    /// fsync has failed.
    pub fn needs_journal(&self, mark: JournalMark) -> bool {
        self.has_tag(mark.tag) && self.flushes.synced_to() < mark.end_offset
    }

    /// Creates the tag again if somebody has removed it for its suffix, as to free space. The log is unchanged, so
    /// its entries still hold.
    pub(super) fn restore_tag(&mut self) {
        let Some(tag) = self.journaling.as_ref().filter(|_| self.check_open().is_ok()).map(|it| it.tag) else { return };
        let path = self.files.dir.join(tag.name());
        if !matches!(self.files.disk.metadata(&path), Ok(None)) {
            return;
        }

        self.flushes.names_changed();
        let is_created = self.files.disk.open(&path, OpenMode::Create).is_ok();
        if let Some(journaling) = &mut self.journaling {
            // Without the file, the log is synced in place.
            journaling.names_version = if is_created { self.flushes.names_version() } else { u64::MAX };
        }
    }

    fn has_tag(&self, id: u64) -> bool {
        self.journaling.as_ref().is_some_and(|it| it.tag.id == id)
    }

    /// Call before bytes below the log end change. Syncs the segments, and then durably removes the tag.
    pub(super) fn stop_journaling(&mut self) -> Result<()> {
        let Some(journaling) = &self.journaling else { return Ok(()) };
        let path = self.files.dir.join(journaling.tag.name());
        let has_entries = journaling.name.is_some();

        if has_entries && self.flushes.synced_to() < self.log_end_offset {
            self.begin_sync()?.sync()?;
        }
        remove_if_exists(&self.files, &path)?;
        if has_entries {
            let dir = &self.files.dir;
            // The tag is gone, so a later entry would not be replayed, and it may come back, so an earlier one would.
            self.files.disk.sync_dir(dir).context("syncing", dir).inspect_err(|_| self.poison())?;
        }

        self.journaling = None;
        Ok(())
    }

    /// Call before the files of the segments below `end` are replaced. It needs no sync if they are flushed, because
    /// the changes of a directory survive in order.
    pub(super) fn stop_journaling_below(&mut self, end: Offset) -> Result<()> {
        if self.flushed_to() < end {
            return self.stop_journaling();
        }
        let Some(journaling) = self.journaling.as_mut().filter(|it| it.tag.first_segment < end) else { return Ok(()) };

        let tag = Tag { first_segment: end, ..journaling.tag };
        let to = self.files.dir.join(tag.name());
        match self.files.disk.rename(&self.files.dir.join(journaling.tag.name()), &to) {
            // Somebody has removed the tag for its suffix.
            Err(error) if error.kind() == ErrorKind::NotFound => return self.stop_journaling(),
            renamed => renamed.context("renaming to", &to)?,
        }
        journaling.tag = tag;
        Ok(())
    }
}

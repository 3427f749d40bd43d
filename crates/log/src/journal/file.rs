//! One file of the journal. It is filled with zeros before its first use, because the first write to a block that is
//! merely allocated costs a second flush of the device.

use std::ops::Range;
use std::path::{Path, PathBuf};

use milena_io::{BlockBuffer, Disk, DurableFile};

use super::Group;
use crate::error::{IoContext, Result};

const PREFIX: &str = ".milena-journal-";
/// The zeros of one write. A group may have to wait for one.
const ZEROING_BYTES: usize = 256 << 10;

/// A file that takes groups until it is full.
#[derive(Debug)]
pub struct JournalFile {
    path: PathBuf,
    file: Box<dyn DurableFile>,
    size: u64,
    salt: u64,
    /// Where the next group goes.
    position: u64,
    /// Only zeros follow this position. After a reuse it can be beyond `position`.
    written_to: u64,
}

impl JournalFile {
    /// Durably creates the file with this number in the log directory `root`. `size` is a multiple of 4 KiB, and `salt`
    /// is random.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io). The file is removed, if the disk allows it.
    pub fn create(disk: &dyn Disk, root: &Path, number: u64, size: u64, salt: u64) -> Result<Self> {
        let path = root.join(format!("{PREFIX}{number}"));
        let file = disk.create_durable(&path).context("creating", &path)?;
        let mut created = Self { path, file, size, salt, position: 0, written_to: size };

        let filled = created.recycle(salt).and_then(|()| disk.sync_dir(root).context("syncing", root));
        if let Err(error) = filled {
            _ = created.remove(disk);
            return Err(error);
        }
        Ok(created)
    }

    /// The length of the file, bytes.
    pub fn size(&self) -> u64 {
        self.size
    }

    /// The bytes that further groups can take.
    pub fn free_bytes(&self) -> u64 {
        self.size - self.position
    }

    /// Appends a group, which is durable afterwards.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io). The file must take no further group.
    ///
    /// # Panics
    /// If the group does not fit.
    pub fn write(&mut self, group: &mut Group) -> Result<()> {
        let blocks = group.seal(self.salt);
        let start = self.position;
        self.position += blocks.bytes().len() as u64;
        assert!(self.position <= self.size, "a group ends at byte {} of a file of {}", self.position, self.size);

        self.written_to = self.written_to.max(self.position);
        self.file.write_blocks(blocks, start).context("writing", &self.path)
    }

    /// Voids all entries, so that the file can be used again. Only the groups of its last use stay on the disk.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io). The file must be removed.
    pub fn recycle(&mut self, salt: u64) -> Result<()> {
        self.zero(self.position..self.written_to)?;

        self.salt = salt;
        self.written_to = self.position;
        self.position = 0;
        self.write(&mut Group::new(0))
    }

    fn zero(&self, range: Range<u64>) -> Result<()> {
        let zeros = BlockBuffer::zeroed(ZEROING_BYTES.min((range.end - range.start) as usize));
        for start in range.clone().step_by(ZEROING_BYTES) {
            let blocks = zeros.blocks(ZEROING_BYTES.min((range.end - start) as usize));
            self.file.write_blocks(blocks, start).context("writing", &self.path)?;
        }
        Ok(())
    }

    /// Removes the file. No log may need its entries.
    ///
    /// # Errors
    /// [`LogError::Io`](crate::LogError::Io).
    pub fn remove(self, disk: &dyn Disk) -> Result<()> {
        disk.remove_file(&self.path).context("removing", &self.path)
    }
}

/// The numbers and the paths of the journal's files in the log directory `root`. A clean shutdown leaves none.
///
/// # Errors
/// [`LogError::Io`](crate::LogError::Io).
pub fn journal_files(disk: &dyn Disk, root: &Path) -> Result<Vec<(u64, PathBuf)>> {
    let entries = disk.list(root).context("listing", root)?;
    let numbered = |name: &str| Some((name.strip_prefix(PREFIX)?.parse().ok()?, root.join(name)));
    Ok(entries.iter().filter_map(|entry| numbered(&entry.name)).collect())
}

/// Durably removes the journal's files whose numbers are below `end`.
///
/// # Errors
/// [`LogError::Io`](crate::LogError::Io).
pub fn remove_journal(disk: &dyn Disk, root: &Path, end: u64) -> Result<()> {
    let mut files = journal_files(disk, root)?;
    files.retain(|(number, _)| *number < end);
    for (_, path) in &files {
        disk.remove_file(path).context("removing", path)?;
    }

    // A file that came back would be replayed under tags that have lived on.
    if files.is_empty() { Ok(()) } else { disk.sync_dir(root).context("syncing", root) }
}

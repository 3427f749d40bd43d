//! Copies of a node's disks.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use milena_io::{Disk, FileExt, OpenMode, SimDisk};

#[derive(Clone)]
enum Entry {
    Dir,
    File { content: Vec<u8>, modified_ms: i64 },
}

/// A copy of all files of a node, with the data that was not fsynced.
#[derive(Clone)]
pub struct Backup {
    entries: BTreeMap<PathBuf, Entry>,
    /// The paths that were listed and are not copied yet.
    pending: Vec<PathBuf>,
}

impl Backup {
    /// An atomic snapshot.
    pub fn of(disk: &SimDisk) -> Self {
        let mut backup = Self::begin();
        while backup.copy_next(disk, |count| count - 1) {}
        backup
    }

    /// An empty copy, for [`Self::copy_next`].
    pub fn begin() -> Self {
        Self { entries: BTreeMap::new(), pending: vec![PathBuf::from("/")] }
    }

    /// Copies one file or lists one directory, as `cp -a` does, and skips a name that is gone since its listing. `choose`
    /// returns an index below the number of names that are left in the current directory. Returns whether any work is left.
    pub fn copy_next(&mut self, disk: &SimDisk, choose: impl FnOnce(usize) -> usize) -> bool {
        let Some(last) = self.pending.last() else { return false };
        let siblings = self.pending.iter().rev().take_while(|path| path.parent() == last.parent()).count();
        let path = self.pending.remove(self.pending.len() - siblings + choose(siblings));
        self.copy(disk, path).expect("the disk has no fault");
        !self.pending.is_empty()
    }

    fn copy(&mut self, disk: &SimDisk, path: PathBuf) -> io::Result<()> {
        let Some(found) = disk.metadata(&path)? else { return Ok(()) };
        let entry = if found.is_dir {
            self.pending.extend(disk.list(&path)?.iter().map(|entry| path.join(&entry.name)));
            Entry::Dir
        } else {
            let content = disk.open(&path, OpenMode::Read)?.read_all(u64::MAX)?;
            Entry::File { content, modified_ms: disk.modified_ms(&path)? }
        };
        self.entries.insert(path, entry);
        Ok(())
    }

    /// Writes the files to an empty disk, durably.
    pub(crate) fn unpack(&self, disk: &SimDisk) -> io::Result<()> {
        for (path, entry) in &self.entries {
            match entry {
                Entry::Dir => disk.create_dir_all(path)?,
                Entry::File { content, modified_ms } => {
                    let file = disk.open(path, OpenMode::CreateNew)?;
                    file.write_at(content, 0)?;
                    file.set_modified_ms(*modified_ms)?;
                }
            }
        }
        disk.sync_file_system(Path::new("/"))
    }
}

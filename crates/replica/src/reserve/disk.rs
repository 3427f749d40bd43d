//! The disk of the metadata log. A node of a cluster exits when a write to that log fails, so it can't wait for a
//! timer to release the reserve.

use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

use milena_io::{Disk, DiskLock, Entry, File, Metadata, OpenMode, Space};

use super::Reserve;

impl Reserve {
    /// A disk on which a call that finds no space releases some of the reserve, and is repeated. An fsync never is.
    pub fn into_disk(self) -> Arc<dyn Disk> {
        Arc::new(ReserveDisk(Arc::new(self)))
    }

    fn retry<T>(&self, call: impl Fn() -> io::Result<T>) -> io::Result<T> {
        let mut has_extra_attempt = true;
        loop {
            let result = call();
            let is_full = result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::StorageFull);
            if !is_full {
                return result;
            }
            if self.release_if_full() {
                continue;
            }

            // Nothing was released, but another thread or process may have freed space since the call.
            if !has_extra_attempt {
                return result;
            }
            has_extra_attempt = false;
        }
    }
}

#[derive(Debug)]
struct ReserveDisk(Arc<Reserve>);

impl Disk for ReserveDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let file = self.0.retry(|| self.0.disk.open(path, mode))?;
        Ok(Arc::new(ReserveFile { file, reserve: Arc::clone(&self.0) }))
    }

    fn read(&self, path: &Path, limit: u64) -> io::Result<Vec<u8>> {
        self.0.disk.read(path, limit)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.0.retry(|| self.0.disk.create_dir(path))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.retry(|| self.0.disk.create_dir_all(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.retry(|| self.0.disk.rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.0.disk.remove_file(path)
    }

    fn remove_file_in_background(&self, path: &Path) -> io::Result<()> {
        self.0.disk.remove_file_in_background(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.0.disk.remove_dir_all(path)
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        self.0.disk.list(dir)
    }

    fn metadata(&self, path: &Path) -> io::Result<Option<Metadata>> {
        self.0.disk.metadata(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.0.disk.space(path)
    }

    fn bytes_written(&self) -> u64 {
        self.0.disk.bytes_written()
    }

    fn modified_ms(&self, path: &Path) -> io::Result<i64> {
        self.0.disk.modified_ms(path)
    }

    fn set_read_only(&self, path: &Path) -> io::Result<()> {
        self.0.disk.set_read_only(path)
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        self.0.disk.sync_dir(dir)
    }

    fn sync_file_system(&self, path: &Path) -> io::Result<()> {
        self.0.disk.sync_file_system(path)
    }

    fn syncs_together(&self, root: &Path, paths: &[&Path]) -> bool {
        self.0.disk.syncs_together(root, paths)
    }

    fn cache_id(&self, dir: &Path) -> Option<String> {
        self.0.disk.cache_id(dir)
    }

    fn is_hung(&self, dir: &Path) -> bool {
        self.0.disk.is_hung(dir)
    }

    fn is_link(&self, path: &Path) -> bool {
        self.0.disk.is_link(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn DiskLock>>> {
        self.0.disk.lock(path)
    }
}

#[derive(Debug)]
struct ReserveFile {
    file: Arc<dyn File>,
    reserve: Arc<Reserve>,
}

impl File for ReserveFile {
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        self.file.read_at(buf, position)
    }

    fn write_vectored_at(&self, bufs: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        self.reserve.retry(|| self.file.write_vectored_at(bufs, position))
    }

    fn skip_hole(&self, position: u64) -> io::Result<Option<u64>> {
        self.file.skip_hole(position)
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.file.truncate(len)
    }

    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        self.file.allocate(position, len)
    }

    fn set_modified_ms(&self, ms: i64) -> io::Result<()> {
        self.file.set_modified_ms(ms)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn sync_data_in_background(&self) -> io::Result<()> {
        self.file.sync_data_in_background()
    }

    fn sync_all(&self) -> io::Result<()> {
        self.file.sync_all()
    }

    fn os_file(&self) -> io::Result<Arc<std::fs::File>> {
        self.file.os_file()
    }
}

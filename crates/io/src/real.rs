//! The operating system's disk. Interrupted and short calls are continued here, so that
//! callers see whole writes or an error.

mod cache;
mod writeback;

use std::collections::HashSet;
use std::fs::{self, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use rustix::fs::FlockOperation;
use rustix::io::Errno;

use crate::disk::{Blocks, DurableFile};
use crate::disk::{Disk, DiskLock, Entry, File, Metadata, OpenMode, Space};
use crate::{background, page_cache, platform};
use cache::{CachedFile, evicting};
pub use cache::{close_idle_file, open_files_limit};

/// Maximum number of buffers in one `pwritev`.
const IOV_MAX: usize = 1024;
/// The bytes that are dropped from the page cache in one step, which takes about 0.1 ms.
const EVICT_BYTES: u64 = 512 << 10;

static BYTES_WRITTEN: AtomicU64 = AtomicU64::new(0);

/// The operating system's file system.
#[derive(Debug, Default, Clone)]
pub struct RealDisk {
    /// Lock files held through this disk: POSIX record locks do not exclude their own process.
    held: Arc<Mutex<HashSet<PathBuf>>>,
}

impl RealDisk {
    /// The file system of this machine.
    pub fn new() -> Self {
        Self::default()
    }
}

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        Ok(CachedFile::open(path, mode)?)
    }

    /// A direct write of blocks that exist is one request to the device, and leaves the page cache to the logs.
    fn create_durable(&self, path: &Path) -> io::Result<Box<dyn DurableFile>> {
        let cached = self.open(path, OpenMode::CreateNew)?;
        Ok(match evicting(|| platform::open_direct(path)) {
            Ok(file) => Box::new(DirectFile(file)),
            Err(_) => Box::new(cached),
        })
    }

    /// The descriptor is closed at once, so it needs no place in the cache.
    fn read(&self, path: &Path, limit: u64) -> io::Result<Vec<u8>> {
        let file = evicting(|| platform::open_without_atime(OpenOptions::new().read(true), path))?;
        crate::FileExt::read_all(&file, limit)
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        fs::create_dir(path)
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        fs::create_dir_all(path)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        cache::rename(from, to)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        cache::forget(path);
        fs::remove_file(path)
    }

    fn remove_file_in_background(&self, path: &Path) -> io::Result<()> {
        // The removal would free all cached pages in one call.
        let len = fs::metadata(path).map_or(0, |found| found.len());
        if len > EVICT_BYTES
            && let Ok(file) = fs::File::open(path)
        {
            for start in (0..len).step_by(EVICT_BYTES as usize) {
                background::yield_if_due();
                platform::evict(&file, start, start + EVICT_BYTES);
            }
        }
        background::yield_if_due();
        self.remove_file(path)
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        cache::forget(path);
        // An empty directory can be removed without a descriptor, and it may be empty because none was available.
        fs::remove_dir(path).or_else(|_| evicting(|| fs::remove_dir_all(path)))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        let mut entries = evicting(|| fs::read_dir(dir))?
            .map(|entry| {
                let entry = entry?;
                let kind = entry.file_type()?;
                let is_dir = if kind.is_symlink() { entry.path().is_dir() } else { kind.is_dir() };
                Ok(Entry { name: entry.file_name().to_string_lossy().into_owned(), is_dir })
            })
            .collect::<io::Result<Vec<_>>>()?;
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    fn metadata(&self, path: &Path) -> io::Result<Option<Metadata>> {
        page_cache::check_may_block()?;
        match fs::metadata(path) {
            Ok(found) if found.is_dir() => Ok(Some(Metadata { is_dir: true, len: 0 })),
            Ok(found) => Ok(Some(Metadata { is_dir: false, len: found.len() })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        let stat = rustix::fs::statvfs(path)?;
        let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
        Ok(Space { total: bytes(stat.f_blocks), usable: bytes(stat.f_bavail), device: fs::metadata(path)?.dev() })
    }

    fn bytes_written(&self) -> u64 {
        BYTES_WRITTEN.load(Ordering::Relaxed)
    }

    fn modified_ms(&self, path: &Path) -> io::Result<i64> {
        let since = fs::metadata(path)?.modified()?.duration_since(std::time::UNIX_EPOCH);
        Ok(since.map_or(0, |since| i64::try_from(since.as_millis()).unwrap_or(i64::MAX)))
    }

    fn set_read_only(&self, path: &Path) -> io::Result<()> {
        fs::set_permissions(path, fs::Permissions::from_mode(0o400))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        platform::sync_all(&evicting(|| fs::File::open(dir))?)
    }

    fn sync_file_system(&self, path: &Path) -> io::Result<()> {
        platform::sync_file_system(&evicting(|| fs::File::open(path))?)
    }

    fn syncs_together(&self, root: &Path, paths: &[&Path]) -> bool {
        let device = |path: &Path| fs::metadata(path).ok().map(|found| found.dev());
        let root_device = device(root);
        platform::has_reliable_syncfs(root) && paths.iter().all(|path| device(path) == root_device)
    }

    fn cache_id(&self, dir: &Path) -> Option<String> {
        let found = fs::metadata(dir).ok()?;
        Some(format!("{}:{}:{}", platform::local_boot_id(dir)?, found.dev(), found.ino()))
    }

    fn is_link(&self, path: &Path) -> bool {
        path.is_symlink()
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn DiskLock>>> {
        // Check the table before opening: closing any descriptor of the file would drop the lock already held.
        let key = std::path::absolute(path)?;
        if !self.held.lock().insert(key.clone()) {
            return Ok(None);
        }
        match try_lock_file(path) {
            Ok(Some(file)) => Ok(Some(Box::new(RealLock { file, path: key, held: Arc::clone(&self.held) }))),
            other => {
                self.held.lock().remove(&key);
                other.map(|_| None)
            }
        }
    }
}

/// Locks a file, creating it if missing; `None` if another process holds the lock.
fn try_lock_file(path: &Path) -> io::Result<Option<fs::File>> {
    loop {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path)?;
        match rustix::fs::fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => {}
            Err(Errno::ACCESS | Errno::AGAIN) => return Ok(None),
            Err(errno) => return Err(errno.into()),
        }
        // The previous holder may have removed the file meanwhile, so the path may lead to a new one.
        if is_at(&file, path)? {
            return Ok(Some(file));
        }
    }
}

/// Whether an open file is the one at a path.
fn is_at(file: &fs::File, path: &Path) -> io::Result<bool> {
    let own = file.metadata()?;
    match fs::metadata(path) {
        Ok(current) => Ok((current.dev(), current.ino()) == (own.dev(), own.ino())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}

/// A held lock file.
#[derive(Debug)]
struct RealLock {
    file: fs::File,
    path: PathBuf,
    held: Arc<Mutex<HashSet<PathBuf>>>,
}

impl DiskLock for RealLock {
    fn sync_file_system(&self) -> io::Result<()> {
        platform::sync_file_system(&self.file)
    }

    fn release(self: Box<Self>) -> io::Result<()> {
        // Remove it while it is locked: after the unlock, another process may lock this same file.
        let removed = match fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        };
        rustix::fs::fcntl_lock(&self.file, FlockOperation::NonBlockingUnlock)?;
        removed
    }
}

impl Drop for RealLock {
    fn drop(&mut self) {
        self.held.lock().remove(&self.path);
    }
}

/// A file whose writes bypass the page cache, and return when the device has them for good.
#[derive(Debug)]
struct DirectFile(fs::File);

impl DurableFile for DirectFile {
    fn write_blocks(&self, blocks: Blocks<'_>, position: u64) -> io::Result<()> {
        BYTES_WRITTEN.fetch_add(blocks.bytes().len() as u64, Ordering::Relaxed);
        self.0.write_all_at(blocks.bytes(), position)
    }
}

/// Writes the remainder after a short or interrupted write of `done` bytes, one buffer at a time.
fn write_rest(file: &fs::File, bufs: &[IoSlice<'_>], mut done: usize, position: u64) -> io::Result<()> {
    let mut at = position;
    for buf in bufs {
        let skip = done.min(buf.len());
        file.write_all_at(&buf[skip..], at + skip as u64)?;
        done -= skip;
        at += buf.len() as u64;
    }
    Ok(())
}

impl File for fs::File {
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        let mut done = 0;
        while done < buf.len() {
            match rustix::io::pread(self, &mut buf[done..], position + done as u64) {
                Ok(0) => break,
                Ok(read) => done += read,
                Err(Errno::INTR) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(done)
    }

    fn write_vectored_at(&self, bufs: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        let mut at = position;
        for bufs in bufs.chunks(IOV_MAX) {
            let total: usize = bufs.iter().map(|buf| buf.len()).sum();
            BYTES_WRITTEN.fetch_add(total as u64, Ordering::Relaxed);
            let done = match rustix::io::pwritev(self, bufs, at) {
                Ok(done) => done,
                Err(Errno::INTR) => 0,
                Err(errno) => return Err(errno.into()),
            };
            if done < total {
                write_rest(self, bufs, done, at)?;
            }
            at += total as u64;
        }
        Ok(())
    }

    fn skip_hole(&self, position: u64) -> io::Result<Option<u64>> {
        platform::skip_hole(self, position)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.set_len(len)
    }

    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        BYTES_WRITTEN.fetch_add(len, Ordering::Relaxed);
        platform::allocate(self, position, len)
    }

    fn set_modified_ms(&self, ms: i64) -> io::Result<()> {
        self.set_modified(std::time::UNIX_EPOCH + std::time::Duration::from_millis(ms.max(0) as u64))
    }

    fn sync_data(&self) -> io::Result<()> {
        platform::sync_data(self)
    }

    fn sync_all(&self) -> io::Result<()> {
        platform::sync_all(self)
    }

    fn os_file(&self) -> io::Result<Arc<fs::File>> {
        self.try_clone().map(Arc::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_is_removed_in_the_background_stays_readable_through_its_handles() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("segment");
        let disk = RealDisk::new();
        let bytes = vec![7; 2 * EVICT_BYTES as usize + 1];
        fs::write(&path, &bytes).unwrap();
        let file = disk.open(&path, OpenMode::Write).unwrap();
        file.sync_data_in_background().unwrap();
        disk.remove_file_in_background(&path).unwrap();
        assert!(crate::FileExt::read_all(&*file, u64::MAX).unwrap() == bytes);
        assert_eq!(disk.remove_file_in_background(&path).unwrap_err().kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn a_removed_file_is_distinguished_from_a_new_one_at_its_path() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(".lock");
        let file = try_lock_file(&path).unwrap().unwrap();
        assert!(is_at(&file, &path).unwrap());
        fs::remove_file(&path).unwrap();
        assert!(!is_at(&file, &path).unwrap());
        fs::write(&path, []).unwrap();
        assert!(!is_at(&file, &path).unwrap());
        assert!(is_at(&try_lock_file(&path).unwrap().unwrap(), &path).unwrap());
    }
}

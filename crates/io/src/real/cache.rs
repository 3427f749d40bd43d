//! A bounded cache of file descriptors, shared by the whole process as the descriptor limit is.
//!
//! A [`CachedFile`] stays usable while its descriptor is closed: it knows its path, follows renames, and is reopened on demand.
//! Descriptors are evicted by the clock algorithm. Eviction does not fsync: Linux reports a failed writeback to the next fsync of the
//! file, whichever descriptor it uses, as long as the inode is in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::fs::{self, OpenOptions};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Condvar, Mutex};
use rustix::process::{Resource, getrlimit};

use super::writeback::write_back;
use crate::disk::{File, OpenMode, is_out_of_files};
use crate::page_cache::{Pages, check_may_block};
use crate::platform;

/// Maximum number of cached descriptors, however high the process limit is.
const MAX_OPEN_FILES: usize = 1 << 16;

/// Notified when a [`PathLock`] is released.
static UNLOCKED: Condvar = Condvar::new();
/// Never held during a system call, or while a [`CachedFile`] is dropped.
static REGISTRY: Mutex<Registry> = Mutex::new(Registry {
    paths: BTreeMap::new(),
    by_path: BTreeSet::new(),
    open: BTreeMap::new(),
    locked: Vec::new(),
    clock_hand: 0,
    next_id: 0,
});

/// All handles, by id.
#[cfg_attr(test, derive(Default))]
struct Registry {
    /// The current path of each handle whose file has not been removed.
    paths: BTreeMap<u64, Arc<OsStr>>,
    /// The inverse of `paths`. Both are [`normalized`], because bytes compare much faster than components.
    by_path: BTreeSet<(Arc<OsStr>, u64)>,
    /// The handles that hold a descriptor.
    open: BTreeMap<u64, Weak<CachedFile>>,
    /// The paths of all [`PathLock`]s.
    locked: Vec<Arc<Path>>,
    clock_hand: u64,
    next_id: u64,
}

impl Registry {
    fn set_path(&mut self, id: u64, path: Option<&Path>) {
        if let Some(old) = self.paths.remove(&id) {
            self.by_path.remove(&(old, id));
        }
        if let Some(path) = path {
            let path = normalized(path).into();
            self.by_path.insert((Arc::clone(&path), id));
            self.paths.insert(id, path);
        }
    }

    /// Moves the handles at or below `from` to `to`; `None` marks their files as removed.
    fn move_paths(&mut self, from: &Path, to: Option<&Path>) {
        let start = normalized(from);
        let mut end = start.clone();
        // The byte after the separator.
        end.push("0");
        let below = self.by_path.range((start.into(), 0)..(end.into(), 0)).filter_map(|(path, id)| {
            let rest = Path::new(path).strip_prefix(from).ok()?;
            Some((*id, to.map(|to| to.iter().chain(rest).collect::<PathBuf>())))
        });
        for (id, path) in below.collect::<Vec<_>>() {
            self.set_path(id, path.as_deref());
        }
    }

    fn advance_clock(&mut self) -> Option<Weak<CachedFile>> {
        let (id, file) = self.open.range(self.clock_hand..).next().or_else(|| self.open.first_key_value())?;
        self.clock_hand = id + 1;
        Some(file.clone())
    }
}

/// The same bytes for all paths that are equal.
fn normalized(path: &Path) -> OsString {
    let mut normalized = PathBuf::with_capacity(path.as_os_str().len());
    normalized.extend(path);
    normalized.into()
}

/// Keeps a file from being opened while it, or a directory above it, is renamed or removed. Unrelated paths do not wait for each
/// other, so a stalled disk does not block the others.
struct PathLock(Vec<Arc<Path>>);

impl PathLock {
    /// `paths` is called again after each wait.
    fn new(paths: impl Fn(&Registry) -> Vec<Arc<Path>>) -> Self {
        let mut registry = REGISTRY.lock();
        loop {
            let requested = paths(&registry);
            let overlaps =
                |held: &Arc<Path>| requested.iter().any(|path| path.starts_with(held) || held.starts_with(path));
            if !registry.locked.iter().any(overlaps) {
                registry.locked.extend(requested.iter().cloned());
                return Self(requested);
            }
            UNLOCKED.wait(&mut registry);
        }
    }
}

impl Drop for PathLock {
    fn drop(&mut self) {
        REGISTRY.lock().locked.retain(|held| !self.0.contains(held));
        UNLOCKED.notify_all();
    }
}

/// The process's soft limit of open files.
pub fn open_files_limit() -> usize {
    getrlimit(Resource::Nofile).current.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX)
}

/// Closes one cached descriptor that was not used recently. False when all are in use or there is none.
pub fn close_idle_file() -> bool {
    let open = REGISTRY.lock().open.len();
    (0..2 * open).any(|_| {
        let candidate = REGISTRY.lock().advance_clock();
        candidate.and_then(|file| file.upgrade()).is_some_and(|file| file.close_if_idle())
    })
}

/// Runs a call that needs a descriptor, and evicts cached ones while it fails for lack of one.
pub(super) fn evicting<T>(mut call: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match call() {
            Err(error) if is_out_of_files(&error) && close_idle_file() => {}
            result => return result,
        }
    }
}

/// Renames a file or directory; handles follow it.
pub(super) fn rename(from: &Path, to: &Path) -> io::Result<()> {
    let _lock = PathLock::new(|_| vec![from.into(), to.into()]);
    fs::rename(from, to)?;
    if from != to {
        let mut registry = REGISTRY.lock();
        registry.move_paths(to, None);
        registry.move_paths(from, Some(to));
    }
    Ok(())
}

/// Call before a file or directory is removed: its handles must not reopen a later file of the same name.
pub(super) fn forget(path: &Path) {
    let _lock = PathLock::new(|_| vec![path.into()]);
    REGISTRY.lock().move_paths(path, None);
}

/// A file whose descriptor may be closed between two calls.
#[derive(Debug)]
pub(super) struct CachedFile {
    /// Locked only to clone, open or close the descriptor, never during I/O.
    descriptor: Mutex<Option<Arc<fs::File>>>,
    /// Used since the clock hand last passed.
    used: AtomicBool,
    /// Where the next [`write_back`] starts. It does not affect durability.
    written_back: AtomicU64,
    pages: Pages,
    reopen_mode: OpenMode,
    id: u64,
    this: Weak<Self>,
}

impl CachedFile {
    pub(super) fn open(path: &Path, mode: OpenMode) -> io::Result<Arc<Self>> {
        check_may_block()?;
        let _lock = PathLock::new(|_| vec![path.into()]);
        let descriptor = Mutex::new(Some(open_descriptor(path, mode)?));
        let reopen_mode = if mode == OpenMode::Read { mode } else { OpenMode::Write };
        let mut registry = REGISTRY.lock();
        let id = registry.next_id;
        registry.next_id += 1;
        let used = AtomicBool::new(true);
        let written_back = AtomicU64::new(0);
        let pages = Pages::default();
        let file =
            Arc::new_cyclic(|this| Self { descriptor, used, written_back, pages, reopen_mode, id, this: this.clone() });
        registry.set_path(id, Some(path));
        registry.open.insert(id, file.this.clone());
        Ok(file)
    }

    /// The descriptor, which is not evicted while it is held; `None` when it was evicted and the file was removed.
    #[inline]
    fn descriptor(&self) -> io::Result<Option<Arc<fs::File>>> {
        self.used.store(true, Ordering::Relaxed);
        let mut descriptor = self.descriptor.lock();
        if descriptor.is_none() {
            *descriptor = self.reopen()?;
        }
        Ok(descriptor.clone())
    }

    #[cold]
    fn reopen(&self) -> io::Result<Option<Arc<fs::File>>> {
        check_may_block()?;
        let lock =
            PathLock::new(|registry| Vec::from_iter(registry.paths.get(&self.id).map(|it| Path::new(it).into())));
        let Some(path) = lock.0.first() else { return Ok(None) };
        let descriptor = open_descriptor(path, self.reopen_mode)?;
        REGISTRY.lock().open.insert(self.id, self.this.clone());
        Ok(Some(descriptor))
    }

    fn close_if_idle(&self) -> bool {
        if self.used.swap(false, Ordering::Relaxed) {
            return false;
        }
        let Some(mut descriptor) = self.descriptor.try_lock() else { return false };
        let idle = descriptor.take_if(|descriptor| Arc::strong_count(descriptor) == 1);
        idle.is_some() && REGISTRY.lock().open.remove(&self.id).is_some()
    }
}

/// How many descriptors files may hold: half of the limit, because the other half is for connections. The limit can change
/// while the process runs, so it is read again now and then.
fn capacity() -> usize {
    static CALLS: AtomicU64 = AtomicU64::new(0);
    static CAPACITY: AtomicUsize = AtomicUsize::new(MAX_OPEN_FILES);

    if CALLS.fetch_add(1, Ordering::Relaxed).is_multiple_of(16) {
        CAPACITY.store((open_files_limit() / 2).min(MAX_OPEN_FILES), Ordering::Relaxed);
    }
    CAPACITY.load(Ordering::Relaxed)
}

/// Opens a file, after evicting down to the [`capacity`].
fn open_descriptor(path: &Path, mode: OpenMode) -> io::Result<Arc<fs::File>> {
    let capacity = capacity();
    let is_full = || REGISTRY.lock().open.len() >= capacity;
    while is_full() && close_idle_file() {}
    let mut options = OpenOptions::new();
    options.read(true);
    match mode {
        OpenMode::Read => &mut options,
        OpenMode::Write => options.write(true),
        OpenMode::Create => options.write(true).create(true).truncate(false),
        OpenMode::CreateNew => options.write(true).create_new(true),
    };
    // With access times, each read after a write would change the inode.
    evicting(|| platform::open_without_atime(&options, path)).map(Arc::new)
}

impl Drop for CachedFile {
    fn drop(&mut self) {
        let mut registry = REGISTRY.lock();
        registry.set_path(self.id, None);
        registry.open.remove(&self.id);
    }
}

impl File for CachedFile {
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize> {
        self.pages.read_at(&*self.os_file()?, buf, position)
    }

    fn check_cached(&self, bytes: Range<u64>) -> io::Result<()> {
        self.pages.check(&*self.os_file()?, bytes)
    }

    fn write_vectored_at(&self, bufs: &[IoSlice<'_>], position: u64) -> io::Result<()> {
        self.os_file()?.write_vectored_at(bufs, position)?;
        self.pages.written(position..position + bufs.iter().map(|buf| buf.len() as u64).sum::<u64>());
        Ok(())
    }

    fn skip_hole(&self, position: u64) -> io::Result<Option<u64>> {
        self.os_file()?.skip_hole(position)
    }

    fn len(&self) -> io::Result<u64> {
        self.os_file()?.len()
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.descriptor()?.map_or(Ok(()), |file| file.truncate(len))
    }

    fn allocate(&self, position: u64, len: u64) -> io::Result<()> {
        self.os_file()?.allocate(position, len)
    }

    fn set_modified_ms(&self, ms: i64) -> io::Result<()> {
        self.os_file()?.set_modified_ms(ms)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.descriptor()?.map_or(Ok(()), |file| file.sync_data())
    }

    fn sync_data_in_background(&self) -> io::Result<()> {
        let Some(file) = self.descriptor()? else { return Ok(()) };
        write_back(&file, &self.written_back)?;
        file.sync_data()
    }

    /// Linux begins an eviction by starting the writeback of the dirty pages, which then stay in the cache.
    fn start_writeback(&self, range: Range<u64>) {
        if let Ok(file) = self.os_file() {
            platform::evict(&file, range.start, range.end);
        }
    }

    fn sync_all(&self) -> io::Result<()> {
        self.descriptor()?.map_or(Ok(()), |file| file.sync_all())
    }

    fn os_file(&self) -> io::Result<Arc<fs::File>> {
        // Not `NotFound`, which would count as a failure of the disk.
        self.descriptor()?.ok_or_else(|| io::Error::new(io::ErrorKind::UnexpectedEof, "the file was deleted"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rename_moves_every_spelling_of_its_path_and_no_similar_name() {
        let cases = [
            ("/d/t-1", "/e"),
            ("/d/t-1/0.log", "/e/0.log"),
            ("/d//./t-1/1.log", "/e/1.log"),
            ("/d/t-1-0/0.log", "/d/t-1-0/0.log"),
            ("/d/t-1.x-delete/0.log", "/d/t-1.x-delete/0.log"),
            ("/d/t-10/0.log", "/d/t-10/0.log"),
        ];
        let mut registry = Registry::default();
        (0..).zip(cases).for_each(|(id, (before, _))| registry.set_path(id, Some(Path::new(before))));
        registry.move_paths(Path::new("/d/./t-1/"), Some(Path::new("/e")));
        assert_eq!(Vec::from_iter(registry.paths.values().map(|it| &**it)), cases.map(|(_, after)| after));
    }
}

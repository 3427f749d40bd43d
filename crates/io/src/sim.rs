//! A deterministic disk in memory that loses power on demand. Every mutating call is a numbered step; a crash, an I/O error or a full
//! disk can be put at any of them. What survives a crash is decided by the seed, within the contract of [`Disk`].

mod crash;
mod file;
mod inode;
mod lock;
mod tree;
mod volume;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::disk::{Disk, DiskLock, Entry, File, Metadata, OpenMode, Space};
use crate::rng::{Rng, SimRng};
use file::SimFile;
use inode::InodeId;
use lock::SimLock;
use tree::{Inode, Tree};
use volume::Volumes;

/// What a step does; faults can be narrowed to one kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StepKind {
    /// A file or directory is created by `open` or `create_dir`.
    Create,
    /// [`Disk::rename`].
    Rename,
    /// [`Disk::remove_file`] or [`Disk::remove_dir_all`].
    Remove,
    /// [`File::write_vectored_at`].
    Write,
    /// [`File::truncate`].
    Truncate,
    /// [`File::allocate`].
    Allocate,
    /// [`File::sync_data`] or [`File::sync_all`].
    Sync,
    /// [`Disk::sync_dir`].
    SyncDir,
    /// [`Disk::sync_file_system`].
    SyncFileSystem,
    /// [`File::read_at`]; not a numbered step.
    Read,
}

/// The error that a fault produces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultKind {
    /// The device fails: EIO.
    Io,
    /// No space is left: ENOSPC. A write may have left a prefix behind.
    NoSpace,
    /// No descriptor is left: EMFILE.
    OutOfFiles,
}

impl FaultKind {
    fn error(self) -> io::Error {
        use rustix::io::Errno;
        let errno = match self {
            FaultKind::Io => Errno::IO,
            FaultKind::NoSpace => Errno::NOSPC,
            FaultKind::OutOfFiles => Errno::MFILE,
        };
        io::Error::from_raw_os_error(errno.raw_os_error())
    }
}

/// An injected error, active for `times` calls or until [`SimDisk::clear_faults`].
#[derive(Debug, Clone)]
pub struct Fault {
    /// The error to return.
    pub kind: FaultKind,
    /// The kind of call that fails.
    pub on: StepKind,
    /// Only paths that contain this; empty for all. A file counts under the name that it was opened by.
    pub path_contains: String,
    /// How many calls fail before the fault is removed.
    pub times: u64,
}

/// The disk. Clones share it, as processes share a machine's disk.
#[derive(Debug, Clone)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
    /// Notified when a hold is released.
    released: Arc<Condvar>,
}

#[derive(Debug)]
struct State {
    tree: Tree,
    volumes: Volumes,
    rng: SimRng,
    steps: u64,
    reads: u64,
    bytes_read: u64,
    crash_at: Option<u64>,
    fail_at: Option<(u64, FaultKind)>,
    crashed: bool,
    /// Counts restarts. Handles from before a restart are invalid.
    generation: u64,
    power_losses: u64,
    faults: Vec<Fault>,
    locks: Vec<std::path::PathBuf>,
    trace: Vec<String>,
    /// The call kinds that block until released, each with a path substring.
    holds: Vec<(StepKind, String)>,
    /// The calls currently blocked.
    held: Vec<StepKind>,
    /// A substring of the paths that are [hung](Disk::is_hung).
    hung: Option<String>,
    fsync_time: Duration,
    /// The result of the next [`Disk::take_fsync_time`].
    accrued_fsync_time: Duration,
    /// The machine's clock, ms since 1970.
    now_ms: i64,
    ignores_syncfs: bool,
    is_evicted: bool,
}

impl SimDisk {
    /// An empty disk. The same seed and the same calls give the same crashes.
    pub fn new(seed: u64) -> Self {
        let state = State {
            tree: Tree::new(),
            volumes: Volumes::default(),
            rng: SimRng::new(seed),
            steps: 0,
            reads: 0,
            bytes_read: 0,
            crash_at: None,
            fail_at: None,
            crashed: false,
            generation: 0,
            power_losses: 0,
            faults: Vec::new(),
            locks: Vec::new(),
            trace: Vec::new(),
            holds: Vec::new(),
            held: Vec::new(),
            hung: None,
            fsync_time: Duration::ZERO,
            accrued_fsync_time: Duration::ZERO,
            now_ms: 0,
            ignores_syncfs: false,
            is_evicted: false,
        };
        Self { state: Arc::new(Mutex::new(state)), released: Arc::default() }
    }

    /// From now on [`Disk::sync_file_system`] succeeds and makes nothing durable, as on FUSE.
    pub fn ignore_syncfs(&self) {
        self.state.lock().ignores_syncfs = true;
    }

    /// From now on nothing is in the page cache, so every read under [`CachedOnly`](crate::CachedOnly) misses.
    pub fn evict(&self) {
        self.state.lock().is_evicted = true;
    }

    /// Sets the clock used for modification times, ms since 1970. It does not advance by itself.
    pub fn set_now_ms(&self, now_ms: i64) {
        self.state.lock().now_ms = now_ms;
    }

    /// Mutating calls so far.
    pub fn steps(&self) -> u64 {
        self.state.lock().steps
    }

    /// Reads of files so far.
    pub fn reads(&self) -> u64 {
        self.state.lock().reads
    }

    /// Bytes that those reads have returned.
    pub fn bytes_read(&self) -> u64 {
        self.state.lock().bytes_read
    }

    /// Cuts the power during this step (the first step is 1). `None` cancels it.
    pub fn crash_at(&self, step: Option<u64>) {
        self.state.lock().crash_at = step;
    }

    /// Fails only this step (the first step is 1). `None` cancels it.
    pub fn fail_at(&self, step: Option<(u64, FaultKind)>) {
        self.state.lock().fail_at = step;
    }

    /// Whether power has failed. Every call then fails until [`restart`](Self::restart).
    pub fn has_crashed(&self) -> bool {
        self.state.lock().crashed
    }

    /// Cuts the power, if it is still on, and restores it. The seed decides whether unsynced changes are kept, lost,
    /// torn or reordered. Existing handles and locks become invalid.
    pub fn restart(&self) {
        let mut state = self.state.lock();
        let State { tree, rng, .. } = &mut *state;
        crash::lose_power(tree, rng);
        state.power_losses += 1;
        state.next_generation();
    }

    /// Simulates a process crash: all written data stays, and existing handles and locks become invalid.
    pub fn kill_process(&self) {
        let mut state = self.state.lock();
        state.next_generation();
    }

    /// Adds a fault.
    pub fn fail(&self, fault: Fault) {
        self.state.lock().faults.push(fault);
    }

    /// Blocks syncs or reads until they are [released](Self::release). A blocked sync covers only the writes made
    /// before it began.
    pub fn hold(&self, kind: StepKind) {
        self.hold_where(kind, "");
    }

    /// As [`hold`](Self::hold), but only for files whose path contains `path_contains`.
    pub fn hold_where(&self, kind: StepKind, path_contains: &str) {
        assert!(matches!(kind, StepKind::Sync | StepKind::SyncFileSystem | StepKind::Read), "{kind:?} can't be held");
        self.state.lock().holds.push((kind, path_contains.to_owned()));
    }

    /// Unblocks current and future calls of this kind.
    pub fn release(&self, kind: StepKind) {
        self.state.lock().holds.retain(|(held, _)| *held != kind);
        self.released.notify_all();
    }

    /// Makes the directories whose path contains this [hung](Disk::is_hung), until the process ends. `None` ends it.
    pub fn set_hung(&self, path_contains: Option<&str>) {
        self.state.lock().hung = path_contains.map(str::to_owned);
    }

    /// Sets the time that each fsync [takes](Disk::take_fsync_time). The metadata log and the journal wait for it.
    pub fn set_fsync_time(&self, time: Duration) {
        self.state.lock().fsync_time = time;
    }

    /// How many calls are held.
    pub fn held(&self, kind: StepKind) -> usize {
        self.state.lock().held.iter().filter(|held| **held == kind).count()
    }

    fn wait_while_held(&self, state: &mut MutexGuard<'_, State>, kind: StepKind, path: &str) {
        let is_held = |state: &State| state.holds.iter().any(|(held, part)| *held == kind && path.contains(part));
        state.held.push(kind);
        while is_held(state) {
            self.released.wait(state);
        }
        let at = state.held.iter().position(|held| *held == kind);
        state.held.swap_remove(at.expect("this call was added above"));
    }

    /// Removes all faults.
    pub fn clear_faults(&self) {
        self.state.lock().faults.clear();
    }

    /// Flips one bit of a file, durably. Panics if the file or the byte does not exist.
    pub fn flip_bit(&self, path: &Path, byte: u64, bit: u8) {
        let mut state = self.state.lock();
        let content = state.tree.file_mut(path).expect("the file must exist");
        content.flip_bit(byte as usize, bit);
    }

    /// The content of a file after a power loss that keeps nothing unsynced; `None` if the file would not exist.
    pub fn read_durable(&self, path: &Path) -> Option<Vec<u8>> {
        match self.state.lock().tree.resolve_durable(path)? {
            Inode::File(content) => Some(content.durable.clone()),
            Inode::Dir(_) => None,
        }
    }

    /// The sorted names in a directory after a power loss that keeps nothing unsynced.
    pub fn list_durable(&self, dir: &Path) -> Vec<String> {
        match self.state.lock().tree.resolve_durable(dir) {
            Some(Inode::Dir(dir)) => dir.durable.keys().cloned().collect(),
            _ => Vec::new(),
        }
    }

    /// All steps so far, one line each, for test failure messages.
    pub fn trace(&self) -> Vec<String> {
        self.state.lock().trace.clone()
    }

    fn handle(&self, state: &State, inode: InodeId, path: &Path, writable: bool) -> Arc<dyn File> {
        let path = path.to_string_lossy().into_owned();
        Arc::new(SimFile { disk: self.clone(), inode, path, writable, generation: state.generation })
    }
}

impl State {
    fn next_generation(&mut self) {
        self.crashed = false;
        self.crash_at = None;
        self.generation += 1;
        self.locks.clear();
        self.hung = None;
    }

    fn check_power(&self) -> io::Result<()> {
        if self.crashed { Err(power_is_off()) } else { Ok(()) }
    }

    fn fault(&mut self, kind: StepKind, path: &str) -> io::Result<()> {
        let hit = self.faults.iter_mut().find(|fault| fault.on == kind && path.contains(&fault.path_contains));
        let Some(fault) = hit else { return Ok(()) };
        let error = fault.kind.error();
        fault.times = fault.times.saturating_sub(1);
        self.faults.retain(|fault| fault.times > 0);
        Err(error)
    }

    /// Counts a step. Returns `Ok(true)` if power fails during it; the caller then applies part of the step or none.
    fn step(&mut self, kind: StepKind, path: &str) -> io::Result<bool> {
        self.check_power()?;
        self.steps += 1;
        if matches!(kind, StepKind::Sync | StepKind::SyncDir | StepKind::SyncFileSystem) {
            self.accrued_fsync_time += self.fsync_time;
        }
        self.trace.push(format!("{:5} {kind:?} {path}", self.steps));
        if self.crash_at == Some(self.steps) {
            self.crashed = true;
            return Ok(true);
        }
        if let Some((step, kind)) = self.fail_at
            && step == self.steps
        {
            return Err(kind.error());
        }
        self.fault(kind, path).map(|()| false)
    }

    /// A directory operation. It is atomic even if power fails during it.
    fn name_step(
        &mut self,
        kind: StepKind,
        path: &Path,
        apply: impl FnOnce(&mut Tree) -> io::Result<()>,
    ) -> io::Result<()> {
        let crashing = self.step(kind, &path.to_string_lossy())?;
        if crashing && self.rng.below(2) == 0 {
            return Err(power_is_off());
        }
        let applied = apply(&mut self.tree);
        if crashing { Err(power_is_off()) } else { applied }
    }
}

fn power_is_off() -> io::Error {
    io::Error::other("the simulated power is off")
}

impl Disk for SimDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let mut state = self.state.lock();
        state.check_power()?;
        let found = match state.tree.lookup_file(path) {
            Ok(_) if mode == OpenMode::CreateNew => return Err(io::ErrorKind::AlreadyExists.into()),
            Ok(inode) => inode,
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Err(error) if matches!(mode, OpenMode::Read | OpenMode::Write) => return Err(error),
            Err(_) => {
                state.name_step(StepKind::Create, path, |tree| tree.create_file(path))?;
                state.tree.lookup_file(path)?
            }
        };
        Ok(self.handle(&state, found, path, mode != OpenMode::Read))
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        self.state.lock().name_step(StepKind::Create, path, |tree| tree.create_dir(path))
    }

    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        let mut missing = Vec::new();
        for dir in path.ancestors().filter(|dir| !dir.as_os_str().is_empty()) {
            match self.metadata(dir)? {
                Some(found) if found.is_dir => break,
                Some(_) => return Err(io::ErrorKind::AlreadyExists.into()),
                None => missing.push(dir),
            }
        }
        missing.into_iter().rev().try_for_each(|dir| self.create_dir(dir))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.state.lock().name_step(StepKind::Rename, to, |tree| tree.rename(from, to))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.state.lock().name_step(StepKind::Remove, path, |tree| tree.remove_file(path))
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        // As on a real disk, entries are removed one by one, and a crash may fall between any two.
        for entry in self.list(path)? {
            let inside = path.join(&entry.name);
            if entry.is_dir { self.remove_dir_all(&inside)? } else { self.remove_file(&inside)? }
        }
        self.state.lock().name_step(StepKind::Remove, path, |tree| tree.remove_empty_dir(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>> {
        let state = self.state.lock();
        state.check_power()?;
        state.tree.list(dir)
    }

    fn metadata(&self, path: &Path) -> io::Result<Option<Metadata>> {
        let state = self.state.lock();
        state.check_power()?;
        state.tree.metadata(path)
    }

    fn space(&self, path: &Path) -> io::Result<Space> {
        self.metadata(path)?.ok_or(io::ErrorKind::NotFound)?;
        let state = self.state.lock();
        Ok(state.volumes.space(&state.tree, path))
    }

    fn bytes_written(&self) -> u64 {
        self.state.lock().volumes.bytes_written
    }

    fn modified_ms(&self, path: &Path) -> io::Result<i64> {
        let state = self.state.lock();
        state.check_power()?;
        state.tree.modified_ms(path)
    }

    /// Permissions are not simulated: a file that is made read-only stays writable.
    fn set_read_only(&self, path: &Path) -> io::Result<()> {
        if self.metadata(path)?.is_some() { Ok(()) } else { Err(io::ErrorKind::NotFound.into()) }
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.step(StepKind::SyncDir, &dir.to_string_lossy())? {
            return Err(power_is_off());
        }
        state.tree.sync_dir(dir)
    }

    fn sync_file_system(&self, path: &Path) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.step(StepKind::SyncFileSystem, &path.to_string_lossy())? {
            return Err(power_is_off());
        }
        if !state.ignores_syncfs {
            state.tree.sync_all();
        }
        self.wait_while_held(&mut state, StepKind::SyncFileSystem, &path.to_string_lossy());
        Ok(())
    }

    fn syncs_together(&self, _root: &Path, _paths: &[&Path]) -> bool {
        !self.state.lock().ignores_syncfs
    }

    fn cache_id(&self, _dir: &Path) -> Option<String> {
        Some(self.state.lock().power_losses.to_string())
    }

    fn is_hung(&self, dir: &Path) -> bool {
        self.state.lock().hung.as_ref().is_some_and(|part| dir.to_string_lossy().contains(part))
    }

    fn take_fsync_time(&self) -> Duration {
        std::mem::take(&mut self.state.lock().accrued_fsync_time)
    }

    fn is_link(&self, _path: &Path) -> bool {
        false
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn DiskLock>>> {
        self.open(path, OpenMode::Create)?;
        let mut state = self.state.lock();
        if state.locks.iter().any(|held| held == path) {
            return Ok(None);
        }
        state.locks.push(path.to_owned());
        let generation = state.generation;
        Ok(Some(Box::new(SimLock { disk: self.clone(), path: path.to_owned(), generation })))
    }
}

//! The hardware under a loop device: a FUSE file, which gets the device's reads, writes and flushes.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant, UNIX_EPOCH};

use anyhow::{Context, Result};
use fuser::{
    BackgroundSession, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, LockOwner, OpenFlags,
    ReplyAttr, ReplyData, ReplyEmpty, ReplyOpen, ReplyWrite, Request, WriteFlags,
};
use tempfile::NamedTempFile;

use super::Model;

pub(super) const BLOCK_BYTES: usize = 4096;

const CLOUD_FLUSH: Duration = Duration::from_millis(1);
const CLOUD_OPERATIONS_PER_S: f64 = 3_000.0;
const CLOUD_BYTES_PER_S: f64 = 125e6;
/// A cloud disk that was idle takes this much work at once.
const CLOUD_BURST: Duration = Duration::from_millis(1);

/// A served file. Dropping it unmounts the file.
pub(super) struct Device {
    state: Shared,
    _session: BackgroundSession,
    file: NamedTempFile,
}

#[derive(Clone)]
struct Shared(Arc<Mutex<State>>);

struct State {
    model: Model,
    image: File,
    bytes: u64,
    /// The blocks that a volatile disk has not flushed, by their positions.
    cache: BTreeMap<u64, Vec<u8>>,
    has_power: bool,
    /// When a cloud disk has paid for its earlier operations.
    busy_until: Instant,
}

impl Device {
    pub(super) fn serve(image: &Path, model: Model) -> Result<Self> {
        let file = NamedTempFile::new_in(image.parent().context("an image has a parent")?)?;
        let image = File::options().read(true).write(true).open(image)?;
        let bytes = image.metadata()?.len();
        let state = State { model, image, bytes, cache: BTreeMap::new(), has_power: true, busy_until: Instant::now() };
        let state = Shared(Arc::new(Mutex::new(state)));

        let session = fuser::spawn_mount(state.clone(), file.path(), &fuser::Config::default()).context("FUSE")?;
        Ok(Self { state, _session: session, file })
    }

    pub(super) fn path(&self) -> &Path {
        self.file.path()
    }

    pub(super) fn cut_power(&self, random: &mut fastrand::Rng) -> Result<()> {
        let mut state = self.state.lock();
        state.cache.retain(|_, _| random.bool());
        state.flush()?;
        state.has_power = false;
        Ok(())
    }
}

impl State {
    fn read(&mut self, position: u64, len: usize) -> io::Result<Vec<u8>> {
        self.begin(len)?;
        let mut bytes = vec![0; len];
        self.image.read_exact_at(&mut bytes, position)?;
        for (at, block) in self.cache.range(position..position + len as u64) {
            bytes[(at - position) as usize..][..BLOCK_BYTES].copy_from_slice(block);
        }
        Ok(bytes)
    }

    fn write(&mut self, position: u64, bytes: &[u8]) -> io::Result<()> {
        self.begin(bytes.len())?;
        if self.model != Model::Volatile {
            return self.image.write_all_at(bytes, position);
        }
        self.cache.extend((position..).step_by(BLOCK_BYTES).zip(bytes.chunks(BLOCK_BYTES).map(<[u8]>::to_vec)));
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.check_power()?;
        if self.model == Model::Cloud {
            std::thread::sleep(CLOUD_FLUSH);
        }
        std::mem::take(&mut self.cache)
            .iter()
            .try_for_each(|(position, block)| self.image.write_all_at(block, *position))
    }

    /// Waits for the turn of a read or a write.
    fn begin(&mut self, len: usize) -> io::Result<()> {
        if self.model == Model::Cloud {
            let cost = Duration::from_secs_f64((len as f64 / CLOUD_BYTES_PER_S).max(1.0 / CLOUD_OPERATIONS_PER_S));
            self.busy_until = self.busy_until.max(Instant::now() - CLOUD_BURST) + cost;
            std::thread::sleep(self.busy_until.saturating_duration_since(Instant::now()));
        }
        self.check_power()
    }

    fn check_power(&self) -> io::Result<()> {
        if self.has_power { Ok(()) } else { Err(io::Error::other("no power")) }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no request panics")
    }
}

impl Filesystem for Shared {
    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let attributes = FileAttr {
            ino,
            size: self.lock().bytes,
            blocks: 0,
            atime: UNIX_EPOCH,
            mtime: UNIX_EPOCH,
            ctime: UNIX_EPOCH,
            crtime: UNIX_EPOCH,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: BLOCK_BYTES as u32,
            flags: 0,
        };
        reply.attr(&Duration::from_hours(1), &attributes);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        // A second page cache would hide the writes.
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        position: u64,
        len: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.lock().read(position, len as usize) {
            Ok(bytes) => reply.data(&bytes),
            Err(_) => reply.error(Errno::EIO),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        position: u64,
        bytes: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.lock().write(position, bytes) {
            Ok(()) => reply.written(bytes.len() as u32),
            Err(_) => reply.error(Errno::EIO),
        }
    }

    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        match self.lock().flush() {
            Ok(()) => reply.ok(),
            Err(_) => reply.error(Errno::EIO),
        }
    }
}

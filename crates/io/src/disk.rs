//! The contract between the logs and a disk. Every implementation passes the one conformance suite in `tests/suite/conformance.rs`.
//! Sockets and the clock are elsewhere.

mod durable;

use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub use durable::{BLOCK_BYTES, BlockBuffer, Blocks, DurableFile};

/// How [`Disk::open`] opens a file. Nothing is ever truncated by opening.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    /// An existing file, for reading.
    Read,
    /// An existing file, for reading and writing.
    Write,
    /// For reading and writing; created empty if it does not exist.
    Create,
    /// For reading and writing; fails with `AlreadyExists` if it exists.
    CreateNew,
}

/// The type and size of a file or directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Metadata {
    /// A directory; everything else counts as a file.
    pub is_dir: bool,
    /// Length in bytes; 0 for directories.
    pub len: u64,
}

/// The size of a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Space {
    /// All bytes.
    pub total: u64,
    /// The free bytes that an unprivileged user can write.
    pub usable: u64,
    /// Paths with the same device share their space.
    pub device: u64,
}

/// A directory entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The name without its directory. Non-UTF-8 names are converted lossily and so cannot be opened.
    pub name: String,
    /// A directory; everything else counts as a file.
    pub is_dir: bool,
}

/// The file system operations that the logs need, with their durability guarantees.
///
/// File data is durable once [`File::sync_data`] or [`File::sync_all`] returns. A creation, removal or rename is
/// durable once [`Disk::sync_dir`] returns for its directory (both directories for a rename across them). Until then it
/// may or may not survive a crash, but changes within one directory survive in order. A rename replaces its target
/// atomically: after a crash the target has the old content or the new.
///
/// After a failed sync, earlier writes may be permanently lost. A successful retry proves nothing.
pub trait Disk: Send + Sync + std::fmt::Debug {
    /// Opens or creates a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn File>>;

    /// Creates a file whose writes are durable at once; `AlreadyExists` if the name is taken.
    fn create_durable(&self, path: &Path) -> io::Result<Box<dyn DurableFile>> {
        Ok(Box::new(self.open(path, OpenMode::CreateNew)?))
    }

    /// The content of a file. Fails as [`FileExt::read_all`] does.
    fn read(&self, path: &Path, limit: u64) -> io::Result<Vec<u8>> {
        self.open(path, OpenMode::Read)?.read_all(limit)
    }

    /// Creates one directory; `AlreadyExists` if the name is taken.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Creates a directory and any missing parents.
    fn create_dir_all(&self, path: &Path) -> io::Result<()>;

    /// Renames a file or directory, atomically replacing any file of that name.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Removes a file's name. Its handles work until the real disk evicts their descriptor; reads then fail with `UnexpectedEof`.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// As [`remove_file`](Disk::remove_file), as [background work](crate::background). It may write unsynced data first.
    fn remove_file_in_background(&self, path: &Path) -> io::Result<()> {
        self.remove_file(path)
    }

    /// Removes a directory recursively. For a symbolic link, removes only the link.
    fn remove_dir_all(&self, path: &Path) -> io::Result<()>;

    /// The names in a directory, sorted.
    fn list(&self, dir: &Path) -> io::Result<Vec<Entry>>;

    /// The metadata of a path; `None` if it does not exist.
    fn metadata(&self, path: &Path) -> io::Result<Option<Metadata>>;

    /// The space of the file system that holds `path`. It can block, as on a network file system.
    fn space(&self, path: &Path) -> io::Result<Space>;

    /// The bytes that this process has tried to write or reserve so far, on all file systems together.
    fn bytes_written(&self) -> u64;

    /// When a file's content was last changed, ms since 1970 by the machine's clock.
    fn modified_ms(&self, path: &Path) -> io::Result<i64>;

    /// Makes a file read-only for its owner (mode 0400). Handles already open for writing stay writable.
    fn set_read_only(&self, path: &Path) -> io::Result<()>;

    /// Fsyncs a directory.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// Makes all earlier data and directory changes durable on the file system that holds `path`. Cheaper than many
    /// fsyncs. `Unsupported` on systems without `syncfs`, so check [`syncs_together`](Self::syncs_together) first.
    fn sync_file_system(&self, path: &Path) -> io::Result<()>;

    /// Whether [`sync_file_system`](Self::sync_file_system) of `root` is known to make all of `paths` durable. It is not on FUSE and network
    /// file systems, where `syncfs` hides write errors, or where a link or a mount leads to another file system.
    fn syncs_together(&self, root: &Path, paths: &[&Path]) -> bool;

    /// A word that identifies a directory and the kernel that caches its writes. While it stays the same, writes survive the
    /// end of a process without an fsync. `None` if that is not known, as on a network file system.
    fn cache_id(&self, dir: &Path) -> Option<String>;

    /// Whether the simulator lets the fsyncs in a directory hang. It has one thread, so the caller must wait in their place.
    fn is_hung(&self, _dir: &Path) -> bool {
        false
    }

    /// The simulated time of the fsyncs since the last call. As with [`is_hung`](Self::is_hung), the caller must wait in
    /// their place.
    fn take_fsync_time(&self) -> Duration {
        Duration::ZERO
    }

    /// Whether the path is a symbolic link, dangling or not. All other calls follow links, except renames and removals.
    fn is_link(&self, path: &Path) -> bool;

    /// Takes an exclusive lock on a file, creating it if missing. Never blocks: returns `None` if the lock is already
    /// held.
    ///
    /// The real disk takes a POSIX record lock, the one that Java's `FileChannel` takes, so that Kafka and this process exclude each other.
    fn lock(&self, path: &Path) -> io::Result<Option<Box<dyn DiskLock>>>;
}

/// A lock of [`Disk::lock`]; dropping it releases it and leaves the file.
pub trait DiskLock: Send + Sync + std::fmt::Debug {
    /// As [`Disk::sync_file_system`] on the lock file. Also fails if any writeback on that file system has failed since
    /// the lock was taken. The operating system reports such an error once per open file.
    fn sync_file_system(&self) -> io::Result<()>;

    /// Releases the lock and removes its file, as Kafka does in a clean shutdown.
    fn release(self: Box<Self>) -> io::Result<()>;
}

/// Whether a call failed on the process's or the system's limit of open files.
pub fn is_out_of_files(error: &io::Error) -> bool {
    use rustix::io::Errno;
    Errno::from_io_error(error).is_some_and(|errno| errno == Errno::MFILE || errno == Errno::NFILE)
}

/// Whether an error means that the disk has failed and its contents can no longer be trusted.
///
/// Running out of space, descriptors or memory is not a disk failure. Neither is an unexpected end of file, which means
/// that the file was truncated.
pub fn is_disk_failure(error: &io::Error) -> bool {
    use io::ErrorKind::{FileTooLarge, OutOfMemory, QuotaExceeded, StorageFull, UnexpectedEof};
    let transient = [FileTooLarge, OutOfMemory, QuotaExceeded, StorageFull, UnexpectedEof].contains(&error.kind());
    !transient && !is_out_of_files(error)
}

/// An open file. All positions are bytes from its beginning; there is no cursor.
///
/// The real disk may close the descriptor between calls and reopen it, so every call can fail with [`is_out_of_files`], and has then changed nothing.
///
/// Several threads may use a handle at once. Writers must coordinate among themselves.
#[allow(clippy::len_without_is_empty, reason = "a file is not a collection, and reading its length can fail")]
pub trait File: Send + Sync + std::fmt::Debug {
    /// Reads into `buf` from `position`. A short read happens only at the end of the file.
    fn read_at(&self, buf: &mut [u8], position: u64) -> io::Result<usize>;

    /// Under [`CachedOnly`](crate::CachedOnly), misses unless a range seems to be cached, for `sendfile`, which always
    /// waits. Only some of the pages are probed.
    fn check_cached(&self, _bytes: Range<u64>) -> io::Result<()> {
        Ok(())
    }

    /// Writes all buffers one after another from `position` on; the file grows as needed.
    ///
    /// # Errors
    /// Any prefix may have been written, and the file may have grown.
    fn write_vectored_at(&self, bufs: &[IoSlice<'_>], position: u64) -> io::Result<()>;

    /// Skips a hole: every byte from `position` up to the result is zero. `None` if only zeros or nothing follow.
    /// Returns `position` if the file system cannot detect holes.
    fn skip_hole(&self, position: u64) -> io::Result<Option<u64>>;

    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Truncates or zero-extends the file. Also frees space that [`allocate`](File::allocate) reserved past the end.
    fn truncate(&self, len: u64) -> io::Result<()>;

    /// Reserves space for `position..position + len` without changing the length. `Unsupported` where the file system cannot,
    /// or might not give the unused part back.
    fn allocate(&self, position: u64, len: u64) -> io::Result<()>;

    /// Sets the modification time, ms since 1970.
    fn set_modified_ms(&self, ms: i64) -> io::Result<()>;

    /// Makes the bytes and the length durable.
    fn sync_data(&self) -> io::Result<()>;

    /// As [`sync_data`](File::sync_data), as [background work](crate::background). It may take longer.
    fn sync_data_in_background(&self) -> io::Result<()> {
        self.sync_data()
    }

    /// Starts to write a range of unsynced bytes to the disk, where that is possible. It guarantees nothing. Pages of
    /// the range that are on the disk already may leave the page cache.
    fn start_writeback(&self, _range: Range<u64>) {}

    /// Makes the bytes and all metadata durable.
    fn sync_all(&self) -> io::Result<()>;

    /// The operating system's file, for `sendfile`. Hold it briefly: it occupies a descriptor. `Unsupported` on a simulated disk.
    fn os_file(&self) -> io::Result<Arc<std::fs::File>>;

    /// Some of the bytes from `position` on, if the file is in this process's memory and can be sent without a copy.
    fn in_memory(&self, _position: u64) -> Option<&[u8]> {
        None
    }
}

/// Convenience methods built on [`File`].
pub trait FileExt: File {
    /// Writes one buffer; as [`File::write_vectored_at`].
    fn write_at(&self, buf: &[u8], position: u64) -> io::Result<()> {
        self.write_vectored_at(&[IoSlice::new(buf)], position)
    }

    /// Fills `buf` from `position` on.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file is too short.
    fn read_exact_at(&self, buf: &mut [u8], position: u64) -> io::Result<()> {
        if self.read_at(buf, position)? == buf.len() { Ok(()) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }

    /// The whole content, of at most `limit` bytes.
    ///
    /// # Errors
    /// `FileTooLarge` if the file is larger. Nothing is read then.
    fn read_all(&self, limit: u64) -> io::Result<Vec<u8>> {
        let len = self.len()?;
        if len > limit {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let mut bytes = vec![0; usize::try_from(len).map_err(|_| io::ErrorKind::FileTooLarge)?];
        let read = self.read_at(&mut bytes, 0)?;
        bytes.truncate(read);
        Ok(bytes)
    }
}

impl<F: File + ?Sized> FileExt for F {}

/// The owner of a file that another component reads from, such as the network layer.
pub trait FileOwner: Send + Sync + std::fmt::Debug {
    /// Reports that part of the file could not be read from disk.
    fn unreadable(&self, error: io::Error);
}

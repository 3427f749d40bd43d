//! The system calls that differ between operating systems.
//!
//! Linux has its own implementation. Every other system uses the portable one, which needs only POSIX. A debug build on
//! Linux uses the portable one too if `MILENA_PORTABLE_IO` is set, so that the tests can run on it.

#[cfg(target_os = "linux")]
mod linux;
mod portable;

use std::fs::{File, OpenOptions};
use std::io;
use std::net::TcpStream;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::LazyLock;

#[cfg(not(target_os = "linux"))]
use portable as linux;

/// Whether the portable implementation is in use. It is a constant in release builds.
#[inline]
pub fn is_portable() -> bool {
    static FORCED: LazyLock<bool> = LazyLock::new(|| std::env::var_os("MILENA_PORTABLE_IO").is_some());
    !cfg!(target_os = "linux") || (cfg!(debug_assertions) && *FORCED)
}

/// Whether this byte is in the page cache. False if the system cannot report that.
pub fn is_cached(file: &File, position: u64) -> bool {
    read_cached(file, &mut [0], position).is_ok()
}

/// Declares functions that call their namesake in the implementation in use.
macro_rules! dispatch {
    ($($(#[$doc:meta])* $vis:vis fn $name:ident($($arg:ident: $type:ty),*) $(-> $output:ty)?;)*) => {$(
        $(#[$doc])*
        #[inline]
        $vis fn $name($($arg: $type),*) $(-> $output)? {
            if is_portable() { portable::$name($($arg),*) } else { linux::$name($($arg),*) }
        }
    )*};
}

dispatch! {
    /// Sets the options that an accepted socket may not have inherited from its listener.
    pub fn init_accepted(socket: &TcpStream) -> io::Result<()>;

    /// Sends bytes without raising `SIGPIPE`. With `more`, the kernel may wait for further bytes to fill the packet.
    pub fn send(socket: BorrowedFd<'_>, bytes: &[u8], more: bool) -> io::Result<usize>;

    /// Sends up to `len` bytes of a file with `sendfile`. After `Unsupported` the caller must copy them.
    pub fn send_file(target: BorrowedFd<'_>, file: &File, position: u64, len: usize) -> io::Result<usize>;

    /// A monotonic time in ns, from the cheapest clock. It may advance in steps of up to 10 ms.
    pub fn coarse_nanos() -> u64;

    /// Reads as far as the bytes are in the page cache. Fails with `WouldBlock` if the first is not, and with
    /// `Unsupported` if the system or the file system cannot tell.
    pub(crate) fn read_cached(file: &File, buf: &mut [u8], position: u64) -> io::Result<usize>;

    /// Loads up to `len` bytes into the page cache. Returns their number, which is 0 at the end of the file.
    pub fn prefetch(file: &File, position: u64, len: usize) -> io::Result<usize>;

    /// Makes reads through this handle load only the requested pages, where that is possible.
    pub fn disable_readahead(file: &File);

    /// Removes the clean pages between two positions from the page cache, where that is possible.
    pub fn evict(file: &File, start: u64, end: u64);

    /// Opens a file so that reads do not update its access time, where that is possible.
    pub(crate) fn open_without_atime(options: &OpenOptions, path: &Path) -> io::Result<File>;

    /// Opens a file for direct, synchronous writes, or fails where the system or the file system has none.
    pub(crate) fn open_direct(path: &Path) -> io::Result<File>;

    /// See [`crate::File::allocate`].
    pub(crate) fn allocate(file: &File, position: u64, len: u64) -> io::Result<()>;

    /// See [`crate::File::skip_hole`].
    pub(crate) fn skip_hole(file: &File, position: u64) -> io::Result<Option<u64>>;

    /// Fsyncs a file's data and length, through the drive's cache.
    pub(crate) fn sync_data(file: &File) -> io::Result<()>;

    /// Fsyncs a range of a file's data, or fails with `Unsupported`.
    pub(crate) fn sync_range(file: &File, position: u64, len: usize) -> io::Result<()>;

    /// Fsyncs a file or directory with all of its metadata, through the drive's cache.
    pub(crate) fn sync_all(file: &File) -> io::Result<()>;

    /// Whether [`sync_file_system`] makes every file on the file system of `path` durable, or else reports an error.
    pub(crate) fn has_reliable_syncfs(path: &Path) -> bool;

    /// The id of the running kernel, if `path` is on a local file system.
    pub(crate) fn local_boot_id(path: &Path) -> Option<String>;

    /// Calls `syncfs`, or fails with `Unsupported`.
    pub(crate) fn sync_file_system(file: &File) -> io::Result<()>;
}

//! The POSIX implementation, with the two additions that macOS needs: `F_FULLFSYNC` and `SO_NOSIGPIPE`.

use std::fs::{File, OpenOptions};
use std::io;
use std::net::TcpStream;
use std::os::fd::BorrowedFd;
use std::path::Path;

use rustix::io::retry_on_intr;
use rustix::net::SendFlags;
use rustix::time::{ClockId, clock_gettime};

/// Bytes per read of [`prefetch`].
const PREFETCH_READ_BYTES: usize = 64 << 10;

/// POSIX does not specify which options an accepted socket inherits.
pub(super) fn init_accepted(socket: &TcpStream) -> io::Result<()> {
    #[cfg(target_vendor = "apple")]
    rustix::net::sockopt::set_socket_nosigpipe(socket, true)?;
    socket.set_nodelay(true)
}

pub(super) fn send(socket: BorrowedFd<'_>, bytes: &[u8], _more: bool) -> io::Result<usize> {
    #[cfg(target_vendor = "apple")]
    let flags = SendFlags::empty();
    #[cfg(not(target_vendor = "apple"))]
    let flags = SendFlags::NOSIGNAL;
    Ok(rustix::net::send(socket, bytes, flags)?)
}

pub(super) fn send_file(_target: BorrowedFd<'_>, _file: &File, _position: u64, _len: usize) -> io::Result<usize> {
    Err(io::ErrorKind::Unsupported.into())
}

#[inline]
pub(super) fn coarse_nanos() -> u64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

pub(super) fn read_cached(_file: &File, _buf: &mut [u8], _position: u64) -> io::Result<usize> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn prefetch(file: &File, position: u64, len: usize) -> io::Result<usize> {
    let mut discarded = [0; PREFETCH_READ_BYTES];
    Ok(retry_on_intr(|| rustix::io::pread(file, &mut discarded[..len.min(PREFETCH_READ_BYTES)], position))?)
}

pub(super) fn disable_readahead(_file: &File) {}

pub(super) fn evict(_file: &File, _start: u64, _end: u64) {}

pub(super) fn open_without_atime(options: &OpenOptions, path: &Path) -> io::Result<File> {
    options.open(path)
}

/// On macOS, `O_DSYNC` leaves the data in the drive's cache.
pub(super) fn open_direct(_path: &Path) -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

/// `posix_fallocate` would change the file's length.
pub(super) fn allocate(_file: &File, _position: u64, _len: u64) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn skip_hole(file: &File, position: u64) -> io::Result<Option<u64>> {
    Ok((position < file.metadata()?.len()).then_some(position))
}

pub(super) fn sync_data(file: &File) -> io::Result<()> {
    sync_all(file)
}

pub(super) fn sync_range(_file: &File, _position: u64, _len: usize) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn sync_all(file: &File) -> io::Result<()> {
    // On macOS `fsync` leaves the data in the drive's cache. Network file systems offer nothing stronger.
    #[cfg(target_vendor = "apple")]
    {
        use rustix::io::Errno;
        match retry_on_intr(|| rustix::fs::fcntl_fullfsync(file)) {
            Err(Errno::NOTSUP | Errno::OPNOTSUPP | Errno::NOTTY | Errno::INVAL) => {}
            result => return Ok(result?),
        }
    }
    Ok(retry_on_intr(|| rustix::fs::fsync(file))?)
}

pub(super) fn has_reliable_syncfs(_path: &Path) -> bool {
    false
}

/// `sync` may return before the data is written, and reports no errors.
pub(super) fn local_boot_id(_path: &Path) -> Option<String> {
    None
}

pub(super) fn sync_file_system(_file: &File) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

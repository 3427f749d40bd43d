//! The Linux implementation.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSliceMut};
use std::net::TcpStream;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::OnceLock;

use rustix::fs::{Advice, FallocateFlags, OFlags, SeekFrom};
use rustix::io::{Errno, ReadWriteFlags, preadv2, retry_on_intr};
use rustix::net::SendFlags;
use rustix::time::{ClockId, clock_gettime};

use super::portable;

/// The `statfs` magic numbers of file systems. ext2 and ext3 have that of ext4.
const EXT4: u32 = 0xef53;
const XFS: u32 = 0x5846_5342;
const BTRFS: u32 = 0x9123_683e;
const F2FS: u32 = 0xf2f5_2010;
const ZFS: u32 = 0x2fc1_2fc1;
const OVERLAYFS: u32 = 0x794c_7630;
const TMPFS: u32 = 0x0102_1994;

/// The file systems on which `syncfs` writes every file. On FUSE it never reaches the server.
const SYNCFS_FILE_SYSTEMS: [u32; 7] = [EXT4, XFS, BTRFS, F2FS, ZFS, OVERLAYFS, TMPFS];
/// Those on which it also reports failed writes. overlayfs does not pass on the writeback errors of its upper file system, and
/// many releases of ZFS report success for a suspended pool.
const ERROR_REPORTING_FILE_SYSTEMS: [u32; 5] = [EXT4, XFS, BTRFS, F2FS, TMPFS];
/// Those on which a truncation frees the unused part of a reservation. Btrfs frees an extent only as a whole, and any
/// other file system may copy on write or be stacked on one that does.
const RESERVING_FILE_SYSTEMS: [u32; 4] = [EXT4, XFS, F2FS, TMPFS];
/// The first version of Linux whose `syncfs` reports a failed writeback.
const ERROR_REPORTING_KERNEL: (u32, u32) = (5, 8);

/// An accepted socket inherits all options.
pub(super) fn init_accepted(_socket: &TcpStream) -> io::Result<()> {
    Ok(())
}

#[inline]
pub(super) fn send(socket: BorrowedFd<'_>, bytes: &[u8], more: bool) -> io::Result<usize> {
    let mut flags = SendFlags::NOSIGNAL;
    flags.set(SendFlags::MORE, more);
    Ok(rustix::net::send(socket, bytes, flags)?)
}

#[inline]
pub(super) fn send_file(target: BorrowedFd<'_>, file: &File, mut position: u64, len: usize) -> io::Result<usize> {
    match rustix::fs::sendfile(target, file, Some(&mut position), len) {
        // The file system, the kernel or a sandbox does not offer it.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP | Errno::PERM) => Err(io::ErrorKind::Unsupported.into()),
        sent => Ok(sent?),
    }
}

#[inline]
pub(super) fn coarse_nanos() -> u64 {
    let time = clock_gettime(ClockId::MonotonicCoarse);
    time.tv_sec as u64 * 1_000_000_000 + time.tv_nsec as u64
}

#[inline]
pub(super) fn read_cached(file: &File, buf: &mut [u8], position: u64) -> io::Result<usize> {
    match retry_on_intr(|| preadv2(file, &mut [IoSliceMut::new(buf)], position, ReadWriteFlags::NOWAIT)) {
        // The file system, the kernel or a sandbox does not offer it.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP | Errno::PERM) => Err(io::ErrorKind::Unsupported.into()),
        read => Ok(read?),
    }
}

/// Sends the range to `/dev/null`. That copies nothing, and Linux treats it as an ordinary read: it reads ahead into large pages,
/// which are cheaper to allocate and send than those of `POSIX_FADV_WILLNEED`.
pub(super) fn prefetch(file: &File, position: u64, len: usize) -> io::Result<usize> {
    let null = File::options().write(true).open("/dev/null")?;
    match send_file(null.as_fd(), file, position, len) {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => portable::prefetch(file, position, len),
        loaded => loaded,
    }
}

pub(super) fn disable_readahead(file: &File) {
    let _ = rustix::fs::fadvise(file, 0, None, Advice::Random);
}

pub(super) fn evict(file: &File, start: u64, end: u64) {
    let _ = rustix::fs::fadvise(file, start, std::num::NonZeroU64::new(end - start), Advice::DontNeed);
}

pub(super) fn open_without_atime(options: &OpenOptions, path: &Path) -> io::Result<File> {
    match options.clone().custom_flags(OFlags::NOATIME.bits().cast_signed()).open(path) {
        // Only the file's owner may set this flag.
        Err(error) if Errno::from_io_error(&error) == Some(Errno::PERM) => options.open(path),
        opened => opened,
    }
}

pub(super) fn open_direct(path: &Path) -> io::Result<File> {
    // rustix's `OFlags::DSYNC` has the value of `O_SYNC`, which would also wait for the modification time.
    OpenOptions::new().write(true).custom_flags(libc::O_DIRECT | libc::O_DSYNC).open(path)
}

pub(super) fn allocate(file: &File, position: u64, len: u64) -> io::Result<()> {
    if !RESERVING_FILE_SYSTEMS.contains(&(rustix::fs::fstatfs(file)?.f_type as u32)) {
        return Err(io::ErrorKind::Unsupported.into());
    }

    match retry_on_intr(|| rustix::fs::fallocate(file, FallocateFlags::KEEP_SIZE, position, len)) {
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Err(io::ErrorKind::Unsupported.into()),
        result => Ok(result?),
    }
}

pub(super) fn skip_hole(file: &File, position: u64) -> io::Result<Option<u64>> {
    // This moves the file cursor, which nothing else uses.
    match rustix::fs::seek(file, SeekFrom::Data(position)) {
        Ok(data) => Ok(Some(data)),
        Err(Errno::NXIO) => Ok(None),
        Err(Errno::INVAL | Errno::OPNOTSUPP) => portable::skip_hole(file, position),
        Err(errno) => Err(errno.into()),
    }
}

pub(super) fn sync_data(file: &File) -> io::Result<()> {
    file.sync_data()
}

/// On Linux, `msync` also covers the pages that were written without the mapping.
pub(super) fn sync_range(file: &File, position: u64, len: usize) -> io::Result<()> {
    let mapping = memmap2::MmapOptions::new().offset(position).len(len).map_raw_read_only(file);
    mapping.map_err(|_| io::ErrorKind::Unsupported)?.flush()
}

pub(super) fn sync_all(file: &File) -> io::Result<()> {
    file.sync_all()
}

fn file_system(path: &Path) -> Option<u32> {
    rustix::fs::statfs(path).ok().map(|stat| stat.f_type as u32)
}

fn has_syncfs(path: &Path) -> bool {
    file_system(path).is_some_and(|magic| SYNCFS_FILE_SYSTEMS.contains(&magic))
}

pub(super) fn has_reliable_syncfs(path: &Path) -> bool {
    // An error is not kept, because it may be a passing lack of file descriptors.
    static RELEASE: OnceLock<String> = OnceLock::new();
    let read = || std::fs::read_to_string("/proc/sys/kernel/osrelease").ok();
    let release = RELEASE.get().or_else(|| read().map(|text| RELEASE.get_or_init(|| text)));
    release.zip(file_system(path)).is_some_and(|(release, magic)| syncfs_reports_errors(release, magic))
}

/// `release` is a kernel's, such as `5.15.0-91-generic`.
fn syncfs_reports_errors(release: &str, magic: u32) -> bool {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map_while(|number| number.parse::<u32>().ok());
    let version = numbers.next().zip(numbers.next());
    version.is_some_and(|version| version >= ERROR_REPORTING_KERNEL) && ERROR_REPORTING_FILE_SYSTEMS.contains(&magic)
}

pub(super) fn local_boot_id(path: &Path) -> Option<String> {
    let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    id.split_whitespace().next().filter(|_| has_syncfs(path)).map(str::to_owned)
}

pub(super) fn sync_file_system(file: &File) -> io::Result<()> {
    Ok(rustix::fs::syncfs(file)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn syncfs_is_trusted_from_linux_5_8_on() {
        for release in ["5.8.0", "5.8-rc1", "5.10.0-28-amd64\n", "5.14.0-427.el9.x86_64", "6.1.0", "10.0"] {
            assert!(syncfs_reports_errors(release, EXT4), "{release}");
        }
        for release in ["5.7.19", "5.4.0-150-generic", "4.18.0-553.el8_10.x86_64", "3.10.0", "6", "", "unknown-6.1"] {
            assert!(!syncfs_reports_errors(release, EXT4), "{release}");
        }
    }

    #[test]
    fn nothing_is_reserved_on_a_file_system_that_is_not_known_to_free_it() {
        // Only root can mount Btrfs, so procfs stands in. A call of `fallocate` would fail with EBADF here.
        let file = File::open("/proc/self/stat").unwrap();
        assert_eq!(allocate(&file, 0, 1).unwrap_err().kind(), io::ErrorKind::Unsupported);
        assert!([BTRFS, ZFS, OVERLAYFS].iter().all(|magic| !RESERVING_FILE_SYSTEMS.contains(magic)));
    }

    #[test]
    fn syncfs_is_not_trusted_on_a_file_system_that_hides_errors() {
        const FUSE: u32 = 0x6573_5546;
        let is_trusted = |magic| syncfs_reports_errors("6.12.0", magic);
        assert_eq!([EXT4, XFS, BTRFS, F2FS, TMPFS].map(is_trusted), [true; 5]);
        assert_eq!([OVERLAYFS, ZFS, FUSE].map(is_trusted), [false; 3]);
    }
}

//! The contract of `Disk` and `File`, tested on both the real and the simulated disk.

use std::io::{ErrorKind, IoSlice};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use milena_io::{BLOCK_BYTES, BlockBuffer, Disk, FileExt, Metadata, OpenMode, RealDisk, SimDisk, platform};
use rustix::fs::{FlockOperation, fcntl_lock};
use rustix::io::Errno;

/// Runs a check on both disks, each with an empty directory.
fn on_both(check: impl Fn(&dyn Disk, &Path)) {
    let temp = tempfile::tempdir().unwrap();
    check(&RealDisk::new(), temp.path());
    let sim = SimDisk::new(1);
    sim.create_dir(Path::new("/base")).unwrap();
    check(&sim, Path::new("/base"));
}

fn kind<T>(result: std::io::Result<T>) -> Option<ErrorKind> {
    result.err().map(|error| error.kind())
}

#[test]
fn each_open_mode_opens_creates_or_fails() {
    on_both(|disk, base| {
        let path = base.join("f");
        for mode in [OpenMode::Read, OpenMode::Write] {
            assert_eq!(kind(disk.open(&path, mode)), Some(ErrorKind::NotFound));
        }
        disk.open(&path, OpenMode::Create).unwrap().write_at(b"abc", 0).unwrap();
        assert_eq!(kind(disk.open(&path, OpenMode::CreateNew)), Some(ErrorKind::AlreadyExists));
        for mode in [OpenMode::Read, OpenMode::Write, OpenMode::Create] {
            assert_eq!(disk.open(&path, mode).unwrap().read_all(3).unwrap(), b"abc", "{mode:?}");
        }
        assert!(disk.open(&path, OpenMode::Read).unwrap().write_at(b"x", 0).is_err());
        assert_eq!(kind(disk.open(&base.join("no/f"), OpenMode::Create)), Some(ErrorKind::NotFound));
        disk.open(&base.join("g"), OpenMode::CreateNew).unwrap();
    });
}

#[test]
fn a_durable_file_is_new_and_takes_whole_blocks_at_any_block() {
    on_both(|disk, base| {
        let path = base.join("f");
        let file = disk.create_durable(&path).unwrap();
        assert_eq!(kind(disk.create_durable(&path)), Some(ErrorKind::AlreadyExists));

        let mut buffer = BlockBuffer::zeroed(BLOCK_BYTES);
        buffer.bytes_mut()[..3].copy_from_slice(b"abc");
        file.write_blocks(buffer.blocks(3), BLOCK_BYTES as u64).unwrap();
        let expected = [&[0; BLOCK_BYTES][..], b"abc", &[0; BLOCK_BYTES - 3]].concat();
        assert_eq!(disk.read(&path, u64::MAX).unwrap(), expected);
    });
}

#[test]
fn writes_are_complete_and_reads_are_short_only_at_the_end() {
    on_both(|disk, base| {
        let file = disk.open(&base.join("f"), OpenMode::Create).unwrap();
        let parts: Vec<Vec<u8>> = (0..2500u32).map(|at| at.to_be_bytes().to_vec()).collect();
        let slices: Vec<IoSlice<'_>> = parts.iter().map(|part| IoSlice::new(part)).collect();
        file.write_vectored_at(&slices, 5).unwrap();
        let expected: Vec<u8> = [vec![0; 5], parts.concat()].concat();
        assert_eq!(file.len().unwrap(), expected.len() as u64);
        assert_eq!(file.read_all(1 << 20).unwrap(), expected);
        let mut buf = [0; 8];
        assert_eq!(file.read_at(&mut buf, expected.len() as u64 - 3).unwrap(), 3);
        assert_eq!(file.read_at(&mut buf, expected.len() as u64 + 3).unwrap(), 0);
        assert_eq!(kind(file.read_exact_at(&mut buf, 9999)), Some(ErrorKind::UnexpectedEof));
        assert_eq!(kind(file.read_all(10)), Some(ErrorKind::FileTooLarge));
    });
}

#[test]
fn truncate_shrinks_or_zero_extends_and_allocate_keeps_the_length() {
    on_both(|disk, base| {
        let file = disk.open(&base.join("f"), OpenMode::Create).unwrap();
        file.write_at(b"abcdef", 0).unwrap();
        file.truncate(2).unwrap();
        file.truncate(4).unwrap();
        match file.allocate(4, 1 << 20) {
            Ok(()) => {}
            Err(error) => assert_eq!(error.kind(), ErrorKind::Unsupported),
        }
        assert_eq!(file.read_all(100).unwrap(), b"ab\0\0");
        file.sync_data().unwrap();
        file.sync_all().unwrap();
    });
}

#[test]
fn skip_hole_never_skips_a_nonzero_byte() {
    on_both(|disk, base| {
        let file = disk.open(&base.join("f"), OpenMode::Create).unwrap();
        assert_eq!(file.skip_hole(0).unwrap(), None);
        file.truncate(1 << 20).unwrap();
        file.write_at(b"x", 700_000).unwrap();
        for position in [0, 5, 699_999, 700_000] {
            let next = file.skip_hole(position).unwrap().unwrap();
            assert!((position..=700_000).contains(&next), "{position}: {next}");
        }
        assert!(file.skip_hole(700_001).unwrap().is_none_or(|next| next > 700_000));
        assert_eq!(file.skip_hole(1 << 20).unwrap(), None);
    });
}

#[test]
fn files_are_created_listed_renamed_and_removed() {
    on_both(|disk, base| {
        disk.create_dir_all(&base.join("a/b")).unwrap();
        disk.create_dir_all(&base.join("a/b")).unwrap();
        assert_eq!(kind(disk.create_dir(&base.join("a"))), Some(ErrorKind::AlreadyExists));
        for name in ["z", "m"] {
            disk.open(&base.join("a").join(name), OpenMode::Create).unwrap().write_at(name.as_bytes(), 0).unwrap();
        }
        let list = |dir: PathBuf| -> Vec<(String, bool)> {
            disk.list(&dir).unwrap().into_iter().map(|entry| (entry.name, entry.is_dir)).collect()
        };
        assert_eq!(list(base.join("a")), [("b".into(), true), ("m".into(), false), ("z".into(), false)]);
        assert_eq!(disk.metadata(&base.join("a/m")).unwrap(), Some(Metadata { is_dir: false, len: 1 }));
        assert_eq!(disk.metadata(&base.join("a")).unwrap(), Some(Metadata { is_dir: true, len: 0 }));
        assert_eq!(disk.metadata(&base.join("x/y")).unwrap(), None);
        disk.rename(&base.join("a/z"), &base.join("a/m")).unwrap();
        assert_eq!(disk.open(&base.join("a/m"), OpenMode::Read).unwrap().read_all(9).unwrap(), b"z");
        disk.rename(&base.join("a"), &base.join("c")).unwrap();
        assert_eq!(list(base.join("c")), [("b".into(), true), ("m".into(), false)]);
        disk.sync_dir(&base.join("c")).unwrap();
        let has_syncfs = base.starts_with("/base") || !platform::is_portable();
        assert_eq!(kind(disk.sync_file_system(base)), (!has_syncfs).then_some(ErrorKind::Unsupported));
        assert_eq!(kind(disk.rename(&base.join("no"), &base.join("c/d"))), Some(ErrorKind::NotFound));
        disk.remove_file(&base.join("c/m")).unwrap();
        assert_eq!(kind(disk.remove_file(&base.join("c/m"))), Some(ErrorKind::NotFound));
        disk.open(&base.join("c/b/f"), OpenMode::Create).unwrap();
        disk.remove_dir_all(&base.join("c")).unwrap();
        assert_eq!(list(base.to_owned()), []);
        assert_eq!(kind(disk.list(&base.join("c"))), Some(ErrorKind::NotFound));
    });
}

#[test]
fn a_rename_keeps_the_modification_time() {
    on_both(|disk, base| {
        let file = disk.open(&base.join("f"), OpenMode::Create).unwrap();
        file.write_at(b"abc", 0).unwrap();
        let before = disk.modified_ms(&base.join("f")).unwrap();
        disk.rename(&base.join("f"), &base.join("g")).unwrap();
        assert_eq!(disk.modified_ms(&base.join("g")).unwrap(), before);
        assert_eq!(kind(disk.modified_ms(&base.join("f"))), Some(ErrorKind::NotFound));
    });
}

#[test]
fn a_handle_stays_usable_after_its_file_is_removed() {
    on_both(|disk, base| {
        let file = disk.open(&base.join("f"), OpenMode::Create).unwrap();
        file.write_at(b"abc", 0).unwrap();
        disk.remove_file(&base.join("f")).unwrap();
        disk.open(&base.join("f"), OpenMode::CreateNew).unwrap().write_at(b"new", 0).unwrap();
        assert_eq!(file.read_all(9).unwrap(), b"abc");
    });
}

#[test]
fn a_lock_excludes_a_second_one_until_it_is_dropped_or_released() {
    on_both(|disk, base| {
        let path = base.join(".lock");
        let lock = disk.lock(&path).unwrap().unwrap();
        assert!(disk.lock(&path).unwrap().is_none());
        drop(lock);
        let lock = disk.lock(&path).unwrap().unwrap();
        lock.release().unwrap();
        assert_eq!(disk.metadata(&path).unwrap(), None);
        assert!(disk.lock(&path).unwrap().is_some());
        assert_eq!(kind(disk.lock(&base.join("no/.lock"))), Some(ErrorKind::NotFound));
    });
}

/// The test runs itself as the other process.
#[test]
fn a_real_lock_excludes_another_process() {
    const LOCK_FILE: &str = "MILENA_TEST_LOCK_FILE";
    // Neither is an exit code of libtest, so a child that runs no test cannot pass.
    const ACQUIRED: i32 = 6;
    const EXCLUDED: i32 = 7;

    if let Some(path) = std::env::var_os(LOCK_FILE) {
        // Kafka calls Java's `FileChannel.tryLock`, which takes a POSIX record lock. `flock` would not conflict with it.
        let file = std::fs::File::options().write(true).open(path).unwrap();
        match fcntl_lock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => std::process::exit(ACQUIRED),
            Err(Errno::AGAIN | Errno::ACCESS) => std::process::exit(EXCLUDED),
            Err(error) => panic!("{error}"),
        }
    }

    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join(".lock");
    let mut other = Command::new(std::env::current_exe().unwrap());
    other.args(["--exact", "conformance::a_real_lock_excludes_another_process"]).env(LOCK_FILE, &path);

    let lock = RealDisk::new().lock(&path).unwrap().unwrap();
    let output = other.output().unwrap();
    assert_eq!(output.status.code(), Some(EXCLUDED), "{output:?}");

    drop(lock);
    let output = other.output().unwrap();
    assert_eq!(output.status.code(), Some(ACQUIRED), "{output:?}");
}

#[test]
fn only_the_real_disk_has_files_for_sendfile() {
    on_both(|disk, base| {
        let file = disk.open(&base.join("f"), OpenMode::Create).unwrap();
        assert_eq!(file.os_file().is_ok(), !base.starts_with("/base"));
        let shared: Arc<dyn milena_io::File> = file;
        assert_eq!(shared.len().unwrap(), 0);
    });
}

#[test]
#[cfg(target_os = "linux")]
fn a_read_does_not_update_the_access_time_on_linux() {
    let dir = tempfile::tempdir().unwrap();
    let file = RealDisk::new().open(&dir.path().join("f"), OpenMode::Create).unwrap();
    file.write_at(b"abc", 0).unwrap();
    let (os_file, long_ago) = (file.os_file().unwrap(), std::time::UNIX_EPOCH);
    os_file.set_times(std::fs::FileTimes::new().set_accessed(long_ago)).unwrap();
    assert_eq!(file.read_all(3).unwrap(), b"abc");

    // The portable implementation leaves the access time to the mount options.
    let flags = rustix::fs::fcntl_getfl(&*os_file).unwrap();
    assert_eq!(flags.contains(rustix::fs::OFlags::NOATIME), !platform::is_portable());
    if !platform::is_portable() {
        assert_eq!(os_file.metadata().unwrap().accessed().unwrap(), long_ago);
    }
}

#[test]
#[cfg(target_os = "linux")]
fn a_link_to_another_file_system_is_not_synced_with_its_directory() {
    let (disk, dir) = (RealDisk::new(), tempfile::tempdir_in("/dev/shm").unwrap());
    let (file, link) = (dir.path().join("file"), dir.path().join("link"));
    std::fs::write(&file, []).unwrap();
    std::os::unix::fs::symlink("/proc", &link).unwrap();
    assert!(disk.is_link(&link) && !disk.is_link(&file));
    assert_eq!(disk.syncs_together(dir.path(), &[&file]), !platform::is_portable());
    assert!(!disk.syncs_together(dir.path(), &[&file, &link]));
    assert!(!disk.syncs_together(&link, &[&link]), "only known file systems are trusted");
}

#[test]
fn an_existing_path_has_the_space_of_its_file_system() {
    on_both(|disk, base| {
        let inner = base.join("d");
        assert_eq!(kind(disk.space(&inner)), Some(ErrorKind::NotFound));
        disk.create_dir(&inner).unwrap();
        let space = disk.space(&inner).unwrap();
        assert!(0 < space.usable && space.usable <= space.total, "{space:?}");
        assert_eq!(space.device, disk.space(base).unwrap().device);
    });
}

#[test]
fn writes_and_reservations_are_counted() {
    on_both(|disk, base| {
        let file = disk.open(&base.join("f"), OpenMode::Create).unwrap();
        let before = disk.bytes_written();
        file.write_at(&[1; 100], 0).unwrap();
        _ = file.allocate(100, 50);
        // Other tests share the real disk's count.
        assert!(disk.bytes_written() >= before + 150);
    });
}

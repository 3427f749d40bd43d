//! Running out of file descriptors. Each test has its own process, whose limit it lowers. A lock would not be enough,
//! because the C library briefly opens files for other threads.

use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;

use milena_io::{Disk, File, FileExt, OpenMode, RealDisk, close_idle_file, is_disk_failure, is_out_of_files};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

fn set_limit(limit: u64) {
    setrlimit(Resource::Nofile, Rlimit { current: Some(limit), ..getrlimit(Resource::Nofile) }).unwrap();
}

/// Runs a test in an empty directory, under a limit of 64 open files.
fn alone(test: impl FnOnce(&RealDisk, &Path)) {
    milena_testkit::in_own_process(|| {
        set_limit(64);
        let dir = tempfile::tempdir().unwrap();
        test(&RealDisk::new(), dir.path());
        set_limit(64);
    });
}

fn create(disk: &RealDisk, path: &Path, content: &str) -> Arc<dyn File> {
    let file = disk.open(path, OpenMode::CreateNew).unwrap();
    file.write_at(content.as_bytes(), 0).unwrap();
    file
}

fn content(file: &Arc<dyn File>) -> String {
    String::from_utf8(file.read_all(100).unwrap()).unwrap()
}

#[test]
fn an_empty_directory_is_removed_without_a_descriptor() {
    alone(|disk, dir| {
        set_limit(0);
        disk.remove_dir_all(dir).unwrap();
        assert!(!dir.exists());
    });
}

#[test]
fn any_number_of_handles_takes_half_of_the_limit() {
    alone(|disk, dir| {
        let files: Vec<_> = (0..1000).map(|n| create(disk, &dir.join(n.to_string()), &n.to_string())).collect();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| files.iter().enumerate().for_each(|(n, file)| assert_eq!(content(file), n.to_string())));
            }
        });
        files[0].write_at(b"x", 1).unwrap();
        assert_eq!(content(&files[0]), "0x");
        assert_eq!(std::iter::repeat_with(close_idle_file).take_while(|closed| *closed).count(), 32);
    });
}

#[test]
fn a_closed_handle_follows_renames_of_its_file_and_directory() {
    alone(|disk, dir| {
        ["t-1", "t-10"].iter().for_each(|name| disk.create_dir(&dir.join(name)).unwrap());
        let moved = create(disk, &dir.join("t-1/a"), "moved");
        let neighbour = create(disk, &dir.join("t-10/a"), "neighbour");
        disk.rename(&dir.join("t-1/a"), &dir.join("t-1/b")).unwrap();
        let newer = create(disk, &dir.join("t-1/a"), "newer");
        disk.rename(&dir.join("t-1"), &dir.join("t-1.delete")).unwrap();
        while close_idle_file() {}
        assert_eq!([moved, neighbour, newer].each_ref().map(content), ["moved", "neighbour", "newer"]);
    });
}

#[test]
fn a_closed_handle_never_reads_a_later_file_of_the_same_name() {
    alone(|disk, dir| {
        let [removed, replaced, _] = ["a", "b", "c"].map(|name| create(disk, &dir.join(name), name));
        disk.remove_file(&dir.join("a")).unwrap();
        create(disk, &dir.join("a"), "later");
        disk.rename(&dir.join("c"), &dir.join("b")).unwrap();
        while close_idle_file() {}
        for file in [removed, replaced] {
            let error = file.read_all(100).unwrap_err();
            assert!(error.kind() == ErrorKind::UnexpectedEof && !is_disk_failure(&error));
            file.sync_data().unwrap();
        }
    });
}

#[test]
fn idle_descriptors_are_evicted_when_none_is_free() {
    alone(|disk, dir| {
        let first = create(disk, &dir.join("a"), "a");
        let _connections: Vec<_> = std::iter::from_fn(|| std::fs::File::open("/dev/null").ok()).collect();
        let second = create(disk, &dir.join("b"), "b");
        disk.sync_dir(dir).unwrap();
        assert_eq!((content(&first), disk.list(dir).unwrap().len()), ("a".to_owned(), 2));
        let in_use = first.os_file().unwrap();
        assert!(is_out_of_files(&second.len().unwrap_err()));
        drop(in_use);
        assert_eq!(content(&second), "b");
    });
}

#[test]
fn an_open_that_stalls_blocks_no_other_path() {
    alone(|disk, dir| {
        // Opening a FIFO for reading waits for a writer.
        let fifo = dir.join("fifo");
        assert!(std::process::Command::new("mkfifo").arg(&fifo).status().unwrap().success());
        std::thread::scope(|scope| {
            scope.spawn(|| disk.open(&fifo, OpenMode::Read).unwrap());
            for _ in 0..200 {
                let file = create(disk, &dir.join("a"), "a");
                disk.rename(&dir.join("a"), &dir.join("b")).unwrap();
                while close_idle_file() {}
                assert_eq!(content(&file), "a");
            }
            std::fs::File::options().write(true).open(&fifo).unwrap();
        });
    });
}

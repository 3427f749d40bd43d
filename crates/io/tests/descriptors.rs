//! Running out of file descriptors. Alone in its process, whose limit it lowers.

use milena_io::{Disk, RealDisk};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

#[test]
fn an_empty_directory_is_removed_without_a_descriptor() {
    let dir = tempfile::tempdir().unwrap();
    setrlimit(Resource::Nofile, Rlimit { current: Some(0), ..getrlimit(Resource::Nofile) }).unwrap();
    RealDisk::new().remove_dir_all(dir.path()).unwrap();
    assert!(!dir.path().exists());
}

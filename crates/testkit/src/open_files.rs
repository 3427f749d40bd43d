//! The limit on open files of a test process.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit on open files to the hard limit, as `milena start` does.
///
/// A shell's usual soft limit is 1,024, which concurrent tests share with their in-process brokers.
pub fn raise_open_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    // Most tests pass under the old limit, and the others fail with "Too many open files".
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

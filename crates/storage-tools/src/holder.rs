//! Finds the process that holds the `.lock` of a log directory. The query takes no lock, because a broker may be
//! starting.

use std::path::Path;

use rustix::process::{Flock, FlockType, fcntl_getlk};

/// The pid of the lock holder, or `None` if the directory is not locked. The pid is 0 if the process is not visible
/// from here.
pub fn holder(dir: &Path) -> Option<i32> {
    let lock = std::fs::File::open(dir.join(".lock")).ok()?;
    let held = fcntl_getlk(&lock, &Flock::from(FlockType::WriteLock)).ok()??;
    Some(held.pid.map_or(0, |pid| pid.as_raw_nonzero().get()))
}

/// A suggested fix for a locked log directory, without a final full stop.
pub fn advice(dir: &Path) -> String {
    match holder(dir) {
        Some(pid) if pid > 0 => format!("Process {pid}, probably a broker, holds the lock: stop that broker first"),
        _ => "A broker is probably running on it: stop that broker first".to_owned(),
    }
}

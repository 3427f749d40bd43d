//! A process for one test, as nextest gives to each.

use std::process::Command;
use std::{env, thread};

use crate::{system, wait};

const IS_CHILD: &str = "MILENA_TEST_HAS_OWN_PROCESS";

/// Runs the whole body of a test in a child process. This is for a test that changes its process, or whose code writes
/// past libtest's capture.
///
/// # Panics
/// With the child's output, if it fails.
pub fn in_own_process(body: impl FnOnce()) {
    if env::var_os(IS_CHILD).is_some() {
        return body();
    }
    wait::arm_watchdog();

    let name = thread::current().name().expect("libtest names a thread after its test").to_owned();
    let mut child = Command::new(env::current_exe().expect("the test binary has a path"));
    child.args(["--include-ignored", "--exact", &name]).env(IS_CHILD, "1");
    let output = system::output(&mut child).unwrap_or_else(|error| panic!("{error:#}"));
    assert!(output.contains(" 1 passed"), "{name} did not run: {output}");
}

//! Runs the system tests under `cargo test` and nextest.

use std::path::Path;
use std::process::{Command, ExitCode, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use anyhow::{Result, bail};
use libtest_mimic::{Arguments, Completion, Trial};
use milena_testkit::cache;
use milena_testkit::server::process::Process;
use milena_testkit::server::{Kind, Options};

use crate::{Part, Test};

/// Names a binary to test instead of the debug build.
pub const BINARY_VARIABLE: &str = "MILENA_TEST_BINARY";

/// The `main` of the test binary. It takes libtest's arguments.
pub fn main(debug_binary: &Path) -> ExitCode {
    let mut args = Arguments::from_args();
    let threads = env::var("RUST_TEST_THREADS").ok().and_then(|threads| threads.parse().ok());
    args.test_threads = args.test_threads.or(threads);

    let binary = env::var_os(BINARY_VARIABLE).map_or(debug_binary.to_owned(), |path| cache::repository().join(path));
    let milena = Options::new(Kind::Milena(binary));
    milena_testkit::raise_open_file_limit();

    let trials = crate::tests().into_iter().map(|test| trial(test, milena.clone(), &args));
    libtest_mimic::run(&args, trials.collect()).exit_code()
}

fn trial(test: Test, milena: Options, args: &Arguments) -> Trial {
    let reason = test.reason_to_ignore();
    let is_ignored = reason.is_some();
    // libtest-mimic prints a reason only for a trial that ignores itself as it runs.
    if is_ignored && !(args.list || args.ignored || args.include_ignored) {
        return Trial::ignorable_test(test.name, || Ok(Completion::Ignored { reason }));
    }

    let captures = !args.nocapture;
    let trial = Trial::test(test.name.clone(), move || {
        let result = if captures { run_in_child(&test) } else { test.run(&milena) };
        result.map_err(|error| format!("{error:#}").into())
    });
    trial.with_ignored_flag(is_ignored)
}

/// libtest-mimic neither captures output nor ends a test that hangs, so each test gets a process, as under nextest.
fn run_in_child(test: &Test) -> Result<()> {
    let minutes = if test.part == Part::Default { 10 } else { 60 };
    let mut command = Command::new(env::current_exe()?);
    command.args(["--include-ignored", "--nocapture", "--quiet", "--exact", &test.name]);
    run_within(&mut command, Duration::from_mins(minutes * milena_testkit::rounds())).map(drop)
}

/// Returns the output of a test binary, which an error has too. No process that it has started is left.
pub fn run_within(command: &mut Command, timeout: Duration) -> Result<String> {
    let output = tempfile::NamedTempFile::new()?;
    command.stdin(Stdio::null()).stdout(output.as_file().try_clone()?).stderr(output.as_file().try_clone()?);
    let mut child = Process::spawn_group(command)?;

    let started = Instant::now();
    let status = loop {
        match child.try_wait()? {
            None if started.elapsed() < timeout => thread::sleep(Duration::from_millis(50)),
            status => break status,
        }
    };

    // The child's own summary would count the test twice.
    let output = String::from_utf8_lossy(&fs::read(output.path())?).into_owned();
    let output = output.rsplit_once("\ntest result:").map_or(&*output, |(details, _)| details);
    match status {
        Some(status) if status.success() => Ok(output.to_owned()),
        Some(status) => bail!("{status}\n{output}"),
        None => bail!("timed out after {timeout:?}\n{output}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(script: &str, timeout: Duration) -> Result<String> {
        run_within(Command::new("sh").args(["-c", script]), timeout)
    }

    #[test]
    fn a_failure_has_the_output() {
        run("echo out", Duration::from_mins(2)).unwrap();
        let error = run("echo out; echo err >&2; exit 3", Duration::from_mins(2)).unwrap_err();
        assert_eq!(error.to_string(), "exit status: 3\nout\nerr\n");
    }

    #[test]
    fn a_hang_is_a_failure() {
        assert!(run("sleep 600", Duration::ZERO).unwrap_err().to_string().starts_with("timed out"));
    }
}

//! A child process of a test. The test can wait for its output, and kill or stop it.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use milena_testkit::wait::wait_for;
use rustix::process::{Pid, Signal, kill_process};

/// Timeout for a program's output or exit.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// A running program. It is killed when it is dropped.
pub(crate) struct Program {
    name: String,
    child: Child,
    lines: Receiver<String>,
    log: PathBuf,
}

impl Program {
    /// Starts the program. Its standard error goes to `<name>.log` in `dir`.
    pub(crate) fn start(name: &str, command: &mut Command, dir: &Path) -> Result<Self> {
        let log = dir.join(format!("{name}.log"));
        let errors = File::options().create(true).append(true).open(&log)?;
        command.current_dir(dir).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(errors);
        let mut child = command.spawn().with_context(|| format!("{command:?}"))?;
        let output = BufReader::new(child.stdout.take().context("its output is piped")?);
        let (send, lines) = channel();
        std::thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| send.send(line)));
        Ok(Self { name: name.to_owned(), child, lines, log })
    }

    /// Waits for a line for which `matcher` returns `Some`.
    pub(crate) fn wait_for<T>(&mut self, what: &str, mut matcher: impl FnMut(&str) -> Option<T>) -> Result<T> {
        let until = Instant::now() + WAIT_TIMEOUT;
        loop {
            match self.lines.recv_timeout(until.saturating_duration_since(Instant::now())) {
                Ok(line) => {
                    if let Some(found) = matcher(&line) {
                        return Ok(found);
                    }
                }
                Err(RecvTimeoutError::Timeout) => {
                    bail!("{} did not print this in time: {what}{}", self.name, self.errors())
                }
                Err(RecvTimeoutError::Disconnected) => {
                    bail!("{} exited before it printed this: {what}{}", self.name, self.errors())
                }
            }
        }
    }

    /// Waits for a successful exit and returns the unread output lines.
    pub(crate) fn finish(&mut self) -> Result<Vec<String>> {
        let until = Instant::now() + WAIT_TIMEOUT;
        let mut rest = Vec::new();
        while let Ok(line) = self.lines.recv_timeout(until.saturating_duration_since(Instant::now())) {
            rest.push(line);
        }
        let status = self.end()?;
        if status { Ok(rest) } else { bail!("{} failed: {}{}", self.name, rest.join("\n"), self.errors()) }
    }

    /// Sends SIGKILL and returns the unread output lines.
    pub(crate) fn kill(mut self) -> Result<Vec<String>> {
        if self.child.try_wait()?.is_some() {
            bail!("{} exited before the kill{}", self.name, self.errors());
        }
        self.child.kill()?;
        self.child.wait()?;
        Ok(self.lines.iter().collect())
    }

    /// Sends SIGTERM, waits for the exit and returns the unread output lines.
    pub(crate) fn stop(mut self) -> Result<Vec<String>> {
        kill_process(Pid::from_child(&self.child), Signal::TERM)?;
        self.end()?;
        Ok(self.lines.iter().collect())
    }

    /// Waits for the exit and returns whether it was successful.
    fn end(&mut self) -> Result<bool> {
        let status = wait_for("the exit", || self.child.try_wait()?.context("it is running"));
        Ok(status.with_context(|| format!("{}{}", self.name, self.errors()))?.success())
    }

    /// The last lines of its standard error.
    fn errors(&self) -> String {
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        lines[lines.len().saturating_sub(20)..].iter().map(|line| format!("\n  {line}")).collect()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

//! A child process that does not outlive the test.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, ExitStatus, Stdio};

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process, kill_process_group, waitid};

use crate::wait::wait_for;

/// A process that is killed when this value is dropped, or when the test's own process is killed.
#[derive(Debug)]
pub struct Process {
    child: Child,
    /// A shell that kills the child when its standard input ends, which also happens if no destructor runs.
    watchdog: Child,
    is_group: bool,
    is_paused: bool,
}

impl Process {
    /// Starts the command.
    ///
    /// # Errors
    /// When the program cannot be run.
    pub fn spawn(command: &mut Command) -> Result<Self> {
        Self::start(command, false)
    }

    /// Starts the command in a new process group, so that its children are killed with it.
    ///
    /// # Errors
    /// When the program cannot be run.
    pub fn spawn_group(command: &mut Command) -> Result<Self> {
        Self::start(command.process_group(0), true)
    }

    fn start(command: &mut Command, is_group: bool) -> Result<Self> {
        let child = command.spawn().with_context(|| format!("{command:?}"))?;
        let sign = if is_group { "-" } else { "" };
        let mut watchdog = Command::new("/bin/sh");
        watchdog.args(["-c", &format!("trap '' INT TERM HUP; read _; kill -9 {sign}{}", child.id())]);
        // It must outlive a SIGKILL to the test's whole group, which a timeout sends.
        watchdog.process_group(0);
        let watchdog = watchdog.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
        Ok(Self { child, watchdog, is_group, is_paused: false })
    }

    /// The child, for its pipes.
    pub fn child(&mut self) -> &mut Child {
        &mut self.child
    }

    /// The process id.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    pub(super) fn is_paused(&self) -> bool {
        self.is_paused
    }

    /// Sends a signal to the process, and not to its children.
    ///
    /// # Errors
    /// When the process is gone.
    pub fn signal(&mut self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.child), signal)?)
    }

    /// Returns once every thread of the process has stopped.
    pub(super) fn pause(&mut self) -> Result<()> {
        self.signal(Signal::STOP)?;
        let options = WaitIdOptions::STOPPED | WaitIdOptions::EXITED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(Pid::from_child(&self.child)), options)?;
        self.is_paused = true;
        Ok(())
    }

    pub(super) fn resume(&mut self) -> Result<()> {
        self.is_paused = false;
        self.signal(Signal::CONT)
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    /// When it still runs after two minutes.
    pub fn wait(&mut self) -> Result<ExitStatus> {
        wait_for("the process to exit", || self.try_wait()?.context("it still runs"))
    }

    /// The exit status, if the process has exited.
    ///
    /// # Errors
    /// As [`Child::try_wait`].
    pub fn try_wait(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.is_group {
            let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        }
        for process in [&mut self.watchdog, &mut self.child] {
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

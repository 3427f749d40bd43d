//! A process that runs for 50 ms in each 850 ms, like one on a machine that swaps. No timeout of Kafka notices that.

use std::marker::PhantomData;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};

use super::Server;

const RUNNING: Duration = Duration::from_millis(50);
const STOPPED: Duration = Duration::from_millis(800);

/// The server limps until this is dropped. It borrows the server, so that the process id stays valid.
#[derive(Debug)]
pub struct Limp<'a> {
    thread: Option<(Sender<()>, JoinHandle<()>)>,
    server: PhantomData<&'a Server>,
}

impl Server {
    /// Makes the server limp.
    ///
    /// # Errors
    /// When it is not running.
    pub fn limp(&self) -> Result<Limp<'_>> {
        let pid = self.pid().and_then(|pid| Pid::from_raw(pid.cast_signed())).context("the server is not running")?;
        let (running, ended) = channel();
        let thread = std::thread::spawn(move || {
            while ended.recv_timeout(RUNNING) == Err(RecvTimeoutError::Timeout) {
                let _ = kill_process(pid, Signal::STOP);
                let _ = ended.recv_timeout(STOPPED);
                let _ = kill_process(pid, Signal::CONT);
            }
        });
        Ok(Limp { thread: Some((running, thread)), server: PhantomData })
    }
}

impl Drop for Limp<'_> {
    fn drop(&mut self) {
        if let Some((running, thread)) = self.thread.take() {
            drop(running);
            let _ = thread.join();
        }
    }
}

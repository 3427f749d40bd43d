//! One node's machine: its disk, which outlives crashes, and the process that runs on it.

use std::cell::Cell;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use milena_config::{BrokerConfig, Settings};
use milena_io::{Disk, FileExt, OpenMode, SimClock, SimDisk};
use milena_node::Node;
use milena_runtime::Env;
use tokio::sync::Notify;

use crate::network::NodeNetwork;
use crate::trace::Trace;

/// The port of every node's client listener.
pub(crate) const PORT: u16 = 9092;

/// The state of a machine's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Process {
    /// The machine refuses connections.
    Down,
    /// The node is starting, with this seed for its `Env`.
    Starting(u64),
    Running,
    /// The node is shutting down cleanly.
    Stopping,
}

pub(crate) struct Machine {
    name: String,
    settings: Settings,
    clock: Arc<SimClock>,
    trace: Trace,
    pub(crate) disk: SimDisk,
    pub(crate) process: Cell<Process>,
    pub(crate) stop: Notify,
    /// The disk's counts of steps and reads when they were last traced.
    traced: Cell<(u64, u64)>,
}

impl Machine {
    pub(crate) fn new(
        name: &str,
        overrides: &[(&str, &str)],
        disk: SimDisk,
        clock: Arc<SimClock>,
        trace: Trace,
    ) -> Self {
        let mut settings = Settings::new();
        settings.data_dir_flag("/data");
        settings.listen_flag(&format!("{name}:{PORT}")).expect("invalid node name");
        for (key, value) in overrides {
            settings.override_flag(&format!("{key}={value}")).unwrap_or_else(|error| panic!("{key}={value}: {error}"));
        }
        let (process, stop, traced) = (Cell::new(Process::Down), Notify::new(), Cell::default());
        Self { name: name.to_owned(), settings, clock, trace, disk, process, stop, traced }
    }

    /// The host's main task. turmoil drops it with all other tasks of the host, and calls this again, on every start and crash.
    pub(crate) async fn boot(self: Rc<Self>) -> turmoil::Result {
        if let Process::Starting(seed) = self.process.get()
            && let Err(error) = self.run_node(seed).await
            && !self.disk.has_crashed()
        {
            return Err(format!("{} has failed: {error}", self.name).into());
        }
        std::future::pending().await
    }

    async fn run_node(&self, seed: u64) -> turmoil::Result {
        let config = BrokerConfig::load(&self.settings).map_err(|errors| format!("{errors:?}"))?;
        let network = NodeNetwork { disk: self.disk.clone(), trace: self.trace.clone() };
        let env = Env::simulated(self.clock.clone(), Arc::new(self.disk.clone()), seed).with_network(Arc::new(network));
        let node = Node::start(config, env, true).await?;
        self.process.set(Process::Running);
        tokio::select! {
            biased;
            error = node.failed() => return Err(error.into()),
            () = self.stop.notified() => self.process.set(Process::Stopping),
        }
        node.stop().await?;
        self.process.set(Process::Down);
        Ok(())
    }

    /// Makes every further disk operation fail, so that no destructor can write.
    pub(crate) fn halt_disk(&self) {
        self.disk.crash_at(Some(self.disk.steps() + 1));
        assert!(self.disk.sync_dir(Path::new("/")).is_err() && self.disk.has_crashed());
    }

    /// Traces the time of the disk operations since the last call. [`Self::trace_disk`] lists them by number.
    pub(crate) fn trace_disk_activity(&self) {
        let (steps, reads) = (self.disk.steps(), self.disk.reads());
        if self.traced.replace((steps, reads)) != (steps, reads) {
            self.trace.record(format_args!("{} disk at step {steps}, read {reads}", self.name));
        }
    }

    /// Traces all steps of the disk, and the content of every file.
    pub(crate) fn trace_disk(&self) {
        self.disk.trace().iter().for_each(|step| self.trace.record(format_args!("{} disk {step}", self.name)));
        self.trace_files(Path::new("/")).expect("the simulated disk is unreadable");
    }

    fn trace_files(&self, dir: &Path) -> std::io::Result<()> {
        for entry in self.disk.list(dir)? {
            let path = dir.join(&entry.name);
            if entry.is_dir {
                self.trace_files(&path)?;
            } else {
                let content = self.disk.open(&path, OpenMode::Read)?.read_all(u64::MAX)?;
                self.trace.record_bytes(format_args!("{} file {}", self.name, path.display()), &content);
            }
        }
        Ok(())
    }
}

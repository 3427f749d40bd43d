//! One node's machine: its disk, which outlives crashes, and the process that runs on it.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use milena_config::{BrokerConfig, Settings};
use milena_format::{FormatOptions, QuorumMode, format};
use milena_io::{Clock, Disk, FileExt, OpenMode, SimClock, SimDisk, SimRng};
use milena_metadata::{Endpoint, MetadataVersion};
use milena_node::{Node, controller_listener};
use milena_raft::VoterEndpoint;
use milena_runtime::Env;
use tokio::sync::Notify;

use crate::network::{NodeNetwork, SimConnector};
use crate::trace::Trace;

/// The port of every broker's client listener.
pub const PORT: u16 = 9092;
const CLUSTER_ID: &str = "SimulatedClusterId000A";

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
    pub(crate) config: BrokerConfig,
    clock: Arc<SimClock>,
    trace: Trace,
    pub(crate) disk: SimDisk,
    pub(crate) process: Cell<Process>,
    pub(crate) stop: Notify,
    /// The disk's counts of steps and reads when they were last traced.
    traced: Cell<(u64, u64)>,
}

impl Machine {
    pub(crate) fn new(name: &str, settings: &Settings, disk: SimDisk, clock: Arc<SimClock>, trace: Trace) -> Self {
        let config = BrokerConfig::load(settings).unwrap_or_else(|errors| panic!("{name}: {errors:?}"));
        let (process, stop, traced) = (Cell::new(Process::Down), Notify::new(), Cell::default());
        Self { name: name.to_owned(), config, clock, trace, disk, process, stop, traced }
    }

    /// Formats the disk for the simulation's one cluster. Without static voters, a controller is the only voter.
    pub(crate) fn format(&self, release: MetadataVersion, rng: &mut SimRng) {
        let Endpoint { name, host, port, .. } = controller_listener(&self.config);
        let mode = match self.config.quorum_voters() {
            [] if self.config.is_controller() => {
                QuorumMode::Standalone { endpoint: VoterEndpoint { name, host, port } }
            }
            [] => QuorumMode::NoInitialControllers,
            _ => QuorumMode::StaticVoters,
        };
        let options = FormatOptions {
            cluster_id: CLUSTER_ID.to_owned(),
            node_id: self.config.node_id(),
            dirs: self.config.all_dirs(),
            metadata_dir: self.config.metadata_log_dir().into(),
            is_controller: self.config.is_controller(),
            mode,
            release: Some(release),
            features: BTreeMap::new(),
            ignore_formatted: false,
            scram: Vec::new(),
        };
        let disk: Arc<dyn Disk> = Arc::new(self.disk.clone());
        format(&disk, &options, rng, self.clock.now_ms()).expect("an empty disk can be formatted");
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
        let network = NodeNetwork { disk: self.disk.clone(), trace: self.trace.clone() };
        let env = Env::simulated(self.clock.clone(), Arc::new(self.disk.clone()), seed).with_network(Arc::new(network));
        let env = env.with_connector(Arc::new(SimConnector { disk: Some(self.disk.clone()) }));
        let node = Node::start(self.config.clone(), env, true).await?;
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

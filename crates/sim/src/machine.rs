//! One node's machine: its disk, which outlives crashes, and the process that runs on it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use milena_config::{BrokerConfig, Settings};
use milena_format::{FormatOptions, QuorumMode, format};
use milena_io::{Clock, Disk, FileExt, OpenMode, SimDisk, SimRng};
use milena_metadata::MetadataVersion;
use milena_node::{Monitor, Node, NodeError};
use milena_objects::MemoryStore;
use milena_runtime::{Env, SimulatedPools};
use tokio::sync::Notify;

use crate::clock::HostClock;
use crate::domain::cluster_id;
use crate::network::Interface;
use crate::process::Process;
use crate::registry::Registry;
use crate::trace::Trace;

/// From the error of a node that meets damage while it truncates its metadata log.
const RESTART_ADVICE: &str = "a restart fetches it again";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeState {
    Down,
    Starting,
    Running,
    /// The node is shutting down cleanly.
    Stopping,
}

pub(crate) struct Machine {
    pub(crate) name: String,
    pub(crate) config: BrokerConfig,
    pub(crate) clock: Arc<HostClock>,
    pub(crate) disk: SimDisk,
    interface: Arc<Interface>,
    pub(crate) store: MemoryStore,
    pub(crate) registry: Registry,
    /// The current process's.
    pub(crate) monitor: RefCell<Option<Monitor>>,
    /// The current process's.
    pub(crate) pools: RefCell<SimulatedPools>,
    pub(crate) state: Cell<NodeState>,
    /// The current process's SIGTERM.
    pub(crate) stop: RefCell<Rc<Notify>>,
    /// Whether the current process has been given a reason to exit with an error.
    pub(crate) may_fail: Cell<bool>,
    /// Whether every process may, because the test reads its error.
    pub(crate) is_attended: Cell<bool>,
    /// The error with which the last process has exited.
    pub(crate) exit_error: RefCell<Option<String>>,
    /// The process has exited so that its service manager restarts it.
    pub(crate) needs_restart: Cell<bool>,
    /// The disk's count of steps when it was last traced.
    traced_steps: Cell<u64>,
}

impl Machine {
    pub(crate) fn new(
        name: &str,
        settings: &Settings,
        disk: SimDisk,
        clock: HostClock,
        interface: Interface,
        store: MemoryStore,
    ) -> Self {
        Self {
            name: name.to_owned(),
            config: BrokerConfig::load(settings).unwrap_or_else(|errors| panic!("{name}: {errors:?}")),
            clock: Arc::new(clock),
            disk,
            interface: Arc::new(interface),
            store,
            registry: Registry::default(),
            monitor: RefCell::default(),
            pools: RefCell::default(),
            state: Cell::new(NodeState::Down),
            stop: RefCell::default(),
            may_fail: Cell::new(false),
            is_attended: Cell::new(false),
            exit_error: RefCell::default(),
            needs_restart: Cell::new(false),
            traced_steps: Cell::new(0),
        }
    }

    pub(crate) fn erase(&self) {
        self.exit_error.take();
        let root = Path::new("/");
        for entry in self.disk.list(root).expect("the disk has no fault") {
            self.disk.remove_dir_all(&root.join(entry.name)).expect("the disk has no fault");
        }
    }

    /// Erases the disk, and formats it for the cluster of its domain.
    pub(crate) fn format(&self, release: MetadataVersion, mode: QuorumMode, rng: &mut SimRng) {
        self.erase();
        let options = FormatOptions {
            cluster_id: cluster_id(&self.name),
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

    /// The main task of a new process, with this seed for its `Env`.
    pub(crate) fn boot(self: Rc<Self>, seed: u64) -> impl Future<Output = ()> {
        self.state.set(NodeState::Starting);
        self.exit_error.take();
        async move {
            let result = self.run_node(seed).await;
            // The simulation ends a process that has crashed.
            if self.disk.has_crashed() {
                return;
            }
            if let Err(error) = result {
                self.needs_restart.set(error.to_string().contains(RESTART_ADVICE));
                let is_expected = self.may_fail.get() || self.is_attended.get() || self.needs_restart.get();
                assert!(is_expected, "{} has failed: {error}", self.name);
                tracing::info!("{} exits: {error}", self.name);
                self.exit_error.replace((!self.may_fail.get()).then(|| error.to_string()));
            }
            self.state.set(NodeState::Down);
        }
    }

    async fn run_node(&self, seed: u64) -> Result<(), NodeError> {
        let env = Env::simulated(self.clock.clone(), Arc::new(self.disk.clone()), seed);
        self.pools.replace(env.simulated_pools().expect("the environment is simulated").clone());
        let env = env.with_network(self.interface.clone()).with_connector(self.interface.clone());
        let env = env.with_object_store(Arc::new(self.store.clone()));
        let monitor = self.monitor.borrow_mut().insert(Monitor::new(&self.config)).clone();
        let node =
            Node::start_unless(self.config.clone(), env, &monitor, true, Box::pin(std::future::pending())).await?;
        self.state.set(NodeState::Running);
        let stop = Rc::clone(&self.stop.borrow());
        tokio::select! {
            biased;
            error = node.failed() => return Err(error.into()),
            () = stop.notified() => self.state.set(NodeState::Stopping),
            never = self.registry.serve(node.registry()) => match never {},
        }
        node.stop().await
    }

    /// Drops the tasks while every disk operation fails, so that no destructor can write.
    pub(crate) fn end_process(&self, process: Option<Process>) {
        self.disk.crash_at(Some(self.disk.steps() + 1));
        assert!(self.disk.sync_dir(Path::new("/")).is_err() && self.disk.has_crashed());
        drop(process);
        self.monitor.take();
        self.disk.kill_process();
        self.disk.clear_faults();
        self.state.set(NodeState::Down);
        self.may_fail.set(false);
        self.stop.take();
    }

    /// Traces the time of the disk operations since the last call. [`Self::trace_disk`] lists them by number.
    pub(crate) fn trace_disk_activity(&self, trace: &Trace) {
        let steps = self.disk.steps();
        if self.traced_steps.replace(steps) != steps {
            trace.record(format_args!("{} disk at step {steps}, read {}", self.name, self.disk.reads()));
        }
    }

    /// Traces all steps of the disk, and the content of every file.
    pub(crate) fn trace_disk(&self, trace: &Trace) {
        self.disk.trace().iter().for_each(|step| trace.record(format_args!("{} disk {step}", self.name)));
        self.trace_files(Path::new("/"), trace).expect("the simulated disk is unreadable");
    }

    fn trace_files(&self, dir: &Path, trace: &Trace) -> std::io::Result<()> {
        for entry in self.disk.list(dir)? {
            let path = dir.join(&entry.name);
            if entry.is_dir {
                self.trace_files(&path, trace)?;
            } else {
                let content = self.disk.open(&path, OpenMode::Read)?.read_all(u64::MAX)?;
                trace.record_bytes(format_args!("{} file {}", self.name, path.display()), &content);
            }
        }
        Ok(())
    }
}

//! A test's handle on the simulated world: it adds hosts, injects faults and advances time.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use milena_config::Settings;
use milena_format::QuorumMode;
use milena_io::{Clock, Fault, Rng, SimDisk, SimRng};
use milena_metadata::MetadataVersion;
use milena_objects::{Faults, MemoryStore};
use parking_lot::Mutex;
use tokio::runtime::Runtime;
use tokio::time::{Instant, sleep};

use crate::backup::Backup;
use crate::capture::CapturedConnection;
use crate::clients::ClientFactory;
use crate::clock::HostClock;
use crate::domain::domain;
use crate::machine::{Machine, NodeState};
use crate::network::{DnsFault, Interface, LinkFault, Network, PORT, SharedNetwork};
use crate::process::{Limp, Process};
use crate::quorum::QuorumStatus;
use crate::registry::Registry;
use crate::trace::Trace;

/// A crash happens in one of this many next disk steps, or after this time if the disk is idle.
const MAX_STEPS_BEFORE_CRASH: u64 = 20;
const MAX_TIME_BEFORE_CRASH: Duration = Duration::from_millis(200);
/// Simulated time after which a wait fails the test.
const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// Time passes only when all tasks wait, so a busy loop fails the test after this many rounds.
const MAX_ROUNDS_PER_INSTANT: u32 = 10_000;

thread_local! {
    /// The message of the first panic in this thread's simulation.
    pub(crate) static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// How a node crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crash {
    /// As `kill -9`: written data stays, the connections are closed, and new ones are refused.
    Kill,
    /// Data that was not fsynced may be lost, torn or reordered, and the host is silent until the next start.
    PowerLoss,
}

/// A host that runs client code. Pass it to [`Simulation::join`] for the output.
pub struct ClientHost<T> {
    name: String,
    output: Rc<RefCell<Option<T>>>,
}

impl<T> ClientHost<T> {
    /// Whether the output is ready.
    pub fn has_finished(&self) -> bool {
        self.output.borrow().is_some()
    }
}

/// An open connection.
#[derive(Debug, Clone, Copy)]
pub struct Connection(usize);

/// Nodes and client hosts, addressed by name. Time passes only inside its methods, which panic if a task panics, a node
/// fails, or a message of the quorum breaks a rule of Raft.
pub struct Simulation {
    /// Each process with its machine, unless it runs clients.
    processes: Vec<(Process, Option<Rc<Machine>>)>,
    machines: BTreeMap<String, Rc<Machine>>,
    network: SharedNetwork,
    runtime: Rc<Runtime>,
    scheduler: Arc<Mutex<Waker>>,
    start: Instant,
    store: MemoryStore,
    rng: SimRng,
    trace: Trace,
}

impl Simulation {
    pub(crate) fn new(seed: u64, runtime: Rc<Runtime>, trace: Trace) -> Self {
        let mut rng = SimRng::new(seed);
        let start = Instant::now();
        let network = Network::start(rng.next_u64(), trace.clone());
        let scheduler = Arc::new(Mutex::new(Waker::noop().clone()));
        let store = MemoryStore::new(seed, Arc::new(HostClock::new(start)));
        Self { processes: Vec::new(), machines: BTreeMap::new(), network, runtime, scheduler, start, store, rng, trace }
    }

    /// A seeded random number in `0..bound`.
    pub fn random_below(&mut self, bound: u64) -> u64 {
        self.rng.below(bound)
    }

    /// A seeded choice.
    pub fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.rng.below(choices.len() as u64) as usize]
    }

    /// Adds a single node with an empty disk and these configuration overrides. It is down until [`Self::start_node`].
    pub fn add_node(&mut self, name: &str, overrides: &[(&str, &str)]) {
        let mut settings = Settings::new();
        settings.data_dir_flag("/data");
        settings.listen_flag(&format!("{name}:{PORT}")).expect("invalid node name");
        for (key, value) in overrides {
            settings.override_flag(&format!("{key}={value}")).unwrap_or_else(|error| panic!("{key}={value}: {error}"));
        }
        self.add_machine(name, &settings);
    }

    /// Adds a node with this properties file. [`Self::format_node`] and [`Self::start_node`] must follow.
    pub fn add_cluster_node(&mut self, name: &str, properties: &str) {
        let mut settings = Settings::new();
        settings.file(Path::new("server.properties"), properties).expect("invalid properties");
        self.add_machine(name, &settings);
    }

    fn add_machine(&mut self, name: &str, settings: &Settings) {
        let disk = SimDisk::new(self.rng.next_u64());
        let interface = Interface::new(&self.network, name, Some(disk.clone()));
        let machine = Machine::new(name, settings, disk, HostClock::new(self.start), interface, self.store.client());
        self.machines.insert(name.to_owned(), Rc::new(machine));
    }

    /// Erases the disk of a node that is down, and formats it for a cluster of a Kafka release such as `4.4`.
    pub fn format_node(&mut self, name: &str, release: &str, mode: QuorumMode) {
        self.record(format_args!("format {name}"));
        let machine = &self.machines[name];
        machine.format(MetadataVersion::from_name(release).expect("unknown release"), mode, &mut self.rng);
        if machine.config.is_controller() {
            self.network.lock().quorums.of(name).add_controller(name, &machine.config, machine.disk.clone());
        }
    }

    /// Cuts a node's power, and replaces all its files. It is down until [`Self::start_node`]. Raft assumes that no voter
    /// goes back, so restoring a controller ends the checks of the quorum.
    pub fn restore_node(&mut self, name: &str, backup: &Backup) {
        self.crash_node_now(name, Crash::PowerLoss);
        self.record(format_args!("restore {name}"));
        let machine = &self.machines[name];
        machine.erase();
        backup.unpack(&machine.disk).expect("the backup fits the disk");
        self.network.lock().quorums.of(name).on_rollback(name);
    }

    /// From now on, the run goes on if this node exits with an [error](Self::exit_error).
    pub fn allow_exits(&mut self, name: &str) {
        self.machines[name].is_attended.set(true);
    }

    /// The error with which a node has exited, until its next start. `None` if an injected disk error explains the exit.
    pub fn exit_error(&self, name: &str) -> Option<String> {
        self.machines[name].exit_error.borrow().clone()
    }

    /// A node's disk.
    pub fn disk(&self, name: &str) -> &SimDisk {
        &self.machines[name].disk
    }

    /// The thread pools of a node's current process.
    pub fn pools(&self, name: &str) -> milena_runtime::SimulatedPools {
        self.machines[name].pools.borrow().clone()
    }

    /// A broker's schema registry. Each process starts it at the first request.
    pub fn registry(&self, name: &str) -> Registry {
        self.machines[name].registry.clone()
    }

    /// The object store that all nodes share.
    pub fn store(&self) -> &MemoryStore {
        &self.store
    }

    /// Sets the faults of one node's requests to the object store. They outlast its process.
    pub fn set_store_faults(&mut self, name: &str, faults: Faults) {
        self.record(format_args!("the store of {name}: {faults:?}"));
        self.machines[name].store.set_faults(faults);
    }

    /// Whether a node has no process.
    pub fn is_down(&self, name: &str) -> bool {
        self.machines[name].state.get() == NodeState::Down
    }

    /// Whether a node has started, and is not stopping.
    pub fn is_running(&self, name: &str) -> bool {
        self.machines[name].state.get() == NodeState::Running
    }

    /// Whether `/readyz?replicas=in-sync` of a node would succeed.
    pub fn is_in_sync(&self, name: &str) -> bool {
        self.machines[name].monitor.borrow().as_ref().is_some_and(|monitor| monitor.unready_reason(true).is_none())
    }

    /// The simulated time since the start of the run.
    pub fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// The wall clock of a host without skew, in ms since 1970.
    pub fn now_ms(&self) -> i64 {
        HostClock::new(self.start).now_ms()
    }

    /// The state of the metadata quorum of the nodes without a domain.
    pub fn quorum(&self) -> QuorumStatus {
        self.quorum_of("")
    }

    /// The state of the metadata quorum of a host's cluster.
    pub fn quorum_of(&self, host: &str) -> QuorumStatus {
        self.network.lock().quorums.of(host).status
    }

    /// Takes the ShareFetch and ShareAcknowledge requests so far.
    pub fn take_share_traffic(&mut self) -> Vec<CapturedConnection> {
        let all = std::mem::take(&mut self.network.lock().capture.connections);
        all.into_values().filter(|connection| !connection.requests.is_empty()).collect()
    }

    /// From now on, committing metadata that fewer controllers without a domain have fsynced fails the run.
    pub fn require_majority(&mut self, controllers: usize) {
        self.network.lock().quorums.of("").majority = controllers;
    }

    /// Starts a node that is down, without waiting for it. The first start of a single node formats its disk.
    pub fn start_node(&mut self, name: &str) {
        self.record(format_args!("start {name}"));
        assert!(self.is_down(name), "{name} is not down");
        self.network.lock().power_on(name);
        let machine = Rc::clone(&self.machines[name]);
        let main = Rc::clone(&machine).boot(self.rng.next_u64());
        self.processes.push((Process::new(name, &self.scheduler, main), Some(machine)));
    }

    /// Waits until a node has started.
    pub fn await_running(&mut self, name: &str) {
        self.run_until(&format!("{name} is running"), |sim| sim.is_running(name));
    }

    /// Begins a clean shutdown, as SIGTERM does, once the node has started.
    pub fn request_stop(&mut self, name: &str) {
        self.await_running(name);
        self.record(format_args!("stop {name}"));
        self.machines[name].stop.borrow().notify_one();
    }

    /// Shuts a node down cleanly, and waits until it is down.
    pub fn stop_node(&mut self, name: &str) {
        self.request_stop(name);
        self.run_until(&format!("{name} has stopped"), |sim| sim.is_down(name));
    }

    /// Crashes a node in the middle of one of its next disk operations.
    pub fn crash_node(&mut self, name: &str, crash: Crash) {
        let disk = self.disk(name).clone();
        disk.crash_at(Some(disk.steps() + 1 + self.rng.below(MAX_STEPS_BEFORE_CRASH)));
        self.run_at_most(MAX_TIME_BEFORE_CRASH, |_| disk.has_crashed());
        self.crash_node_now(name, crash);
    }

    /// Crashes a node without letting time pass.
    pub fn crash_node_now(&mut self, name: &str, crash: Crash) {
        self.record(format_args!("{crash:?} of {name}"));
        let process = self.process_index(name).map(|index| self.processes.remove(index).0);
        self.machines[name].end_process(process);
        if crash == Crash::PowerLoss {
            self.network.lock().power_off(name);
            self.disk(name).restart();
        }
    }

    /// Suspends or resumes a node, as SIGSTOP and SIGCONT do. Does nothing if it is down.
    pub fn set_suspended(&mut self, name: &str, is_suspended: bool) {
        if let Some(index) = self.process_index(name)
            && std::mem::replace(&mut self.processes[index].0.is_suspended, is_suspended) != is_suspended
        {
            self.record(format_args!("{} {name}", if is_suspended { "suspend" } else { "resume" }));
        }
    }

    /// Makes a node limp until a call with `None`, or until its process ends. Does nothing if it is down.
    pub fn set_limp(&mut self, name: &str, limp: Option<Limp>) {
        if let Some(index) = self.process_index(name)
            && (limp.is_some() || self.processes[index].0.limps())
        {
            self.record(format_args!("the limp of {name}: {limp:?}"));
            self.processes[index].0.set_limp(limp);
        }
    }

    fn process_index(&self, node: &str) -> Option<usize> {
        self.processes.iter().position(|(_, machine)| machine.as_ref().is_some_and(|machine| machine.name == node))
    }

    /// Keeps the fsyncs of a node's partitions from returning, if their path contains this. It lasts until a call with
    /// `None`, or until the process ends. With `flush.messages=1` every write waits for such an fsync.
    pub fn hang_fsyncs(&mut self, name: &str, path_contains: Option<&str>) {
        self.record(format_args!("hung fsyncs on {name}: {path_contains:?}"));
        self.disk(name).set_hung(path_contains);
    }

    /// Makes a node's wall clock jump, so that it is ahead of the true time by `skew_ms`.
    pub fn set_clock_skew(&mut self, name: &str, skew_ms: i64) {
        self.record(format_args!("the clock of {name} is off by {skew_ms} ms"));
        self.machines[name].clock.set_skew_ms(skew_ms);
    }

    /// Injects a disk error that lasts at most until the node's process ends. That process may exit with an error.
    pub fn fail_disk(&mut self, name: &str, fault: Fault) {
        self.record(format_args!("{fault:?} on {name}"));
        self.machines[name].may_fail.set(true);
        self.disk(name).fail(fault);
    }

    /// Flips one bit of a file, durably.
    pub fn flip_bit(&mut self, name: &str, path: &Path, byte: u64, bit: u8) {
        self.record(format_args!("flip bit {bit} of byte {byte} in {} on {name}", path.display()));
        self.disk(name).flip_bit(path, byte, bit);
        self.network.lock().quorums.of(name).on_damage(name, path);
    }

    /// Disturbs the packets in one direction until [`Self::repair_links`].
    pub fn disturb_link(&mut self, from: &str, to: &str, fault: LinkFault) {
        self.record(format_args!("{fault:?} from {from} to {to}"));
        self.network.lock().disturb(from, to, None, fault);
    }

    /// As [`Self::disturb_link`], for the packets to one port.
    pub fn disturb_port(&mut self, from: &str, to: &str, port: u16, fault: LinkFault) {
        self.record(format_args!("{fault:?} from {from} to {to}:{port}"));
        self.network.lock().disturb(from, to, Some(port), fault);
    }

    /// Makes the nodes resolve `name` to another host until [`Self::repair_links`]. Open connections stay.
    pub fn set_stale_name(&mut self, name: &str, host: &str) {
        self.record(format_args!("the name {name} resolves to {host}"));
        self.network.lock().set_stale_name(name, host);
    }

    /// Disturbs the name lookups of all nodes until [`Self::repair_links`].
    pub fn disturb_dns(&mut self, fault: DnsFault) {
        self.record(format_args!("DNS: {fault:?}"));
        self.network.lock().disturb_dns(fault);
    }

    /// Gives a host a new address, and its former one to `heir`. Open connections stay.
    pub fn move_host(&mut self, name: &str, heir: Option<&str>) {
        self.record(format_args!("{name} moves, and leaves its address to {heir:?}"));
        self.network.lock().move_host(name, heir);
    }

    /// Ends the faults of all links and names.
    pub fn repair_links(&mut self) {
        self.record(format_args!("repair the links"));
        self.network.lock().repair();
    }

    /// The brokers and times at which [`LinkFault::Reject`] has refused a connection from another node.
    pub fn refusals(&self) -> Vec<(String, Instant)> {
        self.network.lock().refusals.clone()
    }

    /// The open connections that a node has accepted.
    pub fn connections(&self, name: &str) -> Vec<Connection> {
        self.network.lock().connections(name).into_iter().map(Connection).collect()
    }

    /// The open connections that the host `to` has accepted from the host `from`.
    pub fn connections_between(&self, from: &str, to: &str) -> Vec<Connection> {
        self.network.lock().connections_between(from, to).into_iter().map(Connection).collect()
    }

    /// Resets both ends of a connection. Data in flight is lost.
    pub fn reset_connection(&mut self, connection: Connection) {
        self.record(format_args!("reset {connection:?}"));
        self.network.lock().reset(connection.0);
    }

    /// Adds a host that runs client code.
    pub fn spawn<T: 'static>(
        &mut self,
        name: &str,
        run: impl AsyncFnOnce(ClientFactory) -> T + 'static,
    ) -> ClientHost<T> {
        let brokers = self.machines.iter().filter(|(_, machine)| machine.config.is_broker());
        let clients = ClientFactory {
            domain: domain(name).to_owned(),
            brokers: brokers.map(|(node, _)| node.clone()).collect(),
            clock: Arc::new(HostClock::new(self.start)),
            interface: Interface::new(&self.network, name, None),
            rng: RefCell::new(SimRng::new(self.rng.next_u64())),
        };
        let host = ClientHost { name: name.to_owned(), output: Rc::default() };
        let output = Rc::clone(&host.output);
        let main = async move { drop(output.replace(Some(run(clients).await))) };
        self.processes.push((Process::new(name, &self.scheduler, main), None));
        host
    }

    /// No packet reaches a client host any more, so its clients open no connection and get no response.
    pub fn disconnect_client(&mut self, name: &str) {
        self.record(format_args!("disconnect {name}"));
        self.network.lock().power_off(name);
    }

    /// Waits for the output of a client host.
    pub fn join<T>(&mut self, host: ClientHost<T>) -> T {
        self.run_until(&format!("{} has finished", host.name), |_| host.has_finished());
        host.output.take().expect("checked above")
    }

    /// Runs client code on a new host, and waits for its output.
    pub fn block_on<T: 'static>(&mut self, run: impl AsyncFnOnce(ClientFactory) -> T + 'static) -> T {
        let host = self.spawn(std::any::type_name_of_val(&run), run);
        self.join(host)
    }

    /// Advances simulated time.
    pub fn run_for(&mut self, duration: Duration) {
        self.run_at_most(duration, |_| false);
    }

    /// Advances simulated time until `condition` holds. `description` states the condition, for the panic after a timeout.
    pub fn run_until(&mut self, description: &str, condition: impl FnMut(&Self) -> bool) {
        assert!(self.run_at_most(WAIT_TIMEOUT, condition), "not true after {WAIT_TIMEOUT:?}: {description}");
    }

    /// Advances simulated time until `condition` holds, or by `limit`. Returns whether it holds.
    pub fn run_at_most(&mut self, limit: Duration, mut condition: impl FnMut(&Self) -> bool) -> bool {
        self.advance(limit, &mut condition)
    }

    /// It is not generic, so that the runtime's loop is compiled once.
    fn advance(&mut self, limit: Duration, condition: &mut dyn FnMut(&Self) -> bool) -> bool {
        let mut timeout = pin!(sleep(limit));
        let mut instant = Instant::now();
        let mut rounds = 0;
        if condition(self) {
            return true;
        }
        let runtime = Rc::clone(&self.runtime);
        let run = poll_fn(|cx| {
            self.scheduler.lock().clone_from(cx.waker());
            let before = std::mem::replace(&mut instant, Instant::now());
            rounds = if before == instant { rounds + 1 } else { 0 };
            assert!(rounds < MAX_ROUNDS_PER_INSTANT, "at {:?}: a task is in a busy loop", self.start.elapsed());
            self.run_round();
            if condition(self) { Poll::Ready(true) } else { timeout.as_mut().poll(cx).map(|()| false) }
        });
        runtime.block_on(async {
            let is_met = run.await;
            // The runtime forgets the tasks that have yielded when `block_on` returns. This makes it wake them first.
            tokio::task::yield_now().await;
            is_met
        })
    }

    /// Runs each process that is ready. Their order is immaterial, because a packet takes time.
    fn run_round(&mut self) {
        let mut index = 0;
        while let Some((process, machine)) = self.processes.get_mut(index) {
            let is_alive = match machine {
                _ if !process.is_ready() => true,
                Some(machine) => {
                    machine.disk.set_now_ms(machine.clock.now_ms());
                    process.run();
                    if self.trace.has_io {
                        machine.trace_disk_activity(&self.trace);
                    }
                    machine.state.get() != NodeState::Down
                }
                None => process.run(),
            };
            if is_alive {
                index += 1;
            } else if let (process, Some(machine)) = self.processes.remove(index) {
                machine.end_process(Some(process));
                if let Some(error) = &*machine.exit_error.borrow() {
                    self.trace.record(format_args!("{} exits: {error}", machine.name));
                }
                if machine.needs_restart.take() {
                    self.start_node(&machine.name);
                }
            }
        }
        if let Some(message) = PANIC.take() {
            panic!("at {:?}: a task has panicked: {message}", self.start.elapsed());
        }
    }

    /// Adds a line to the trace and the log.
    pub fn record(&self, event: fmt::Arguments<'_>) {
        tracing::info!("{event}");
        self.trace.record(event);
    }

    pub(crate) fn finish(self) -> Trace {
        self.record(format_args!("end, {:?}", self.quorum()));
        if self.trace.has_io {
            self.machines.values().for_each(|machine| machine.trace_disk(&self.trace));
        }
        self.trace
    }
}

//! A test's handle on the simulated world: it adds hosts, injects faults and advances time.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use milena_config::Settings;
use milena_io::{Clock, Rng, SimClock, SimDisk, SimRng};
use milena_metadata::MetadataVersion;

use crate::clients::ClientFactory;
use crate::machine::{Machine, PORT, Process};
use crate::trace::Trace;

/// The simulated time of one step, which is the resolution of tokio's timers.
const TICK: Duration = Duration::from_millis(1);
/// Longest one-way delay of a healthy link.
const MAX_LATENCY: Duration = Duration::from_millis(20);
/// Segments in a socket's buffer, and connections in a listener's backlog.
const SOCKET_CAPACITY: usize = 1024;
/// A crash happens in one of this many next disk steps, or after this time if the disk is idle.
const MAX_STEPS_BEFORE_CRASH: u64 = 20;
const MAX_TIME_BEFORE_CRASH: Duration = Duration::from_millis(200);
/// Simulated time after which a wait fails the test.
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);

thread_local! {
    /// Whether any task of this thread's simulation has panicked.
    pub(crate) static PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// How a node crashes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Crash {
    /// As `kill -9`: written data stays, and the connections are closed.
    Kill,
    /// Data that was not fsynced may be lost, torn or reordered, and the peers are not notified.
    PowerLoss,
}

/// A host that runs client code. Pass it to [`Simulation::join`] for the output.
pub struct ClientHost<T> {
    name: String,
    output: Rc<RefCell<Option<T>>>,
}

/// Nodes and client hosts, addressed by name. Time passes only inside its methods, which panic if a task panics or a node fails.
pub struct Simulation {
    world: turmoil::Sim<'static>,
    clock: Arc<SimClock>,
    rng: SimRng,
    trace: Trace,
    machines: BTreeMap<String, Rc<Machine>>,
    hosts: Vec<String>,
}

impl Simulation {
    pub(crate) fn new(seed: u64, clock: Arc<SimClock>) -> Self {
        let mut rng = SimRng::new(seed);
        let world = turmoil::Builder::new()
            .rng_seed(rng.next_u64())
            .simulation_duration(Duration::MAX)
            .tick_duration(TICK)
            .max_message_latency(MAX_LATENCY)
            .tcp_capacity(SOCKET_CAPACITY)
            .enable_random_order()
            .build();
        let trace = Trace::new(Arc::clone(&clock));
        Self { world, clock, rng, trace, machines: BTreeMap::new(), hosts: Vec::new() }
    }

    /// A seeded random number in `0..bound`.
    pub fn random_below(&mut self, bound: u64) -> u64 {
        self.rng.below(bound)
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

    /// Adds a node with this properties file, and formats its disk for a cluster of a Kafka release such as `4.4`. It is
    /// down until [`Self::start_node`].
    pub fn add_cluster_node(&mut self, name: &str, properties: &str, release: &str) {
        let mut settings = Settings::new();
        settings.file(Path::new("server.properties"), properties).expect("invalid properties");
        self.add_machine(name, &settings);
        self.machines[name].format(MetadataVersion::from_name(release).expect("unknown release"), &mut self.rng);
    }

    fn add_machine(&mut self, name: &str, settings: &Settings) {
        let disk = SimDisk::new(self.rng.next_u64());
        let machine = Rc::new(Machine::new(name, settings, disk, Arc::clone(&self.clock), self.trace.clone()));
        self.machines.insert(name.to_owned(), Rc::clone(&machine));
        self.hosts.push(name.to_owned());
        self.world.host(name, move || Rc::clone(&machine).boot());
    }

    /// A node's disk.
    pub fn disk(&self, name: &str) -> &SimDisk {
        &self.machines[name].disk
    }

    /// Starts a node that is down, without waiting for it. The first start of a single node formats its disk.
    pub fn start_node(&mut self, name: &str) {
        self.record(format_args!("start {name}"));
        let before = self.machines[name].process.replace(Process::Starting(self.rng.next_u64()));
        assert_eq!(before, Process::Down, "{name} is not down");
        self.world.bounce(name);
    }

    /// Waits until a node has started.
    pub fn await_running(&mut self, name: &str) {
        let machine = Rc::clone(&self.machines[name]);
        self.run_until(&format!("{name} is running"), || machine.process.get() == Process::Running);
    }

    /// Begins a clean shutdown, as SIGTERM does, once the node has started.
    pub fn request_stop(&mut self, name: &str) {
        self.await_running(name);
        self.record(format_args!("stop {name}"));
        self.machines[name].stop.notify_one();
        self.step();
    }

    /// Shuts a node down cleanly, and waits until it is down.
    pub fn stop_node(&mut self, name: &str) {
        self.request_stop(name);
        let machine = Rc::clone(&self.machines[name]);
        self.run_until(&format!("{name} has stopped"), || machine.process.get() == Process::Down);
    }

    /// Crashes a node in the middle of one of its next disk operations. A power loss also repairs the node's links.
    pub fn crash_node(&mut self, name: &str, crash: Crash) {
        let machine = Rc::clone(&self.machines[name]);
        machine.disk.crash_at(Some(machine.disk.steps() + 1 + self.rng.below(MAX_STEPS_BEFORE_CRASH)));
        let deadline = self.clock.monotonic() + MAX_TIME_BEFORE_CRASH;
        while !machine.disk.has_crashed() && self.clock.monotonic() < deadline {
            self.step();
        }
        self.record(format_args!("{crash:?} of {name}"));
        machine.halt_disk();
        machine.process.set(Process::Down);
        match crash {
            Crash::Kill => {
                self.world.bounce(name);
                machine.disk.kill_process();
            }
            Crash::PowerLoss => {
                // Dropped sockets send a FIN, which must not arrive.
                let peers = || self.hosts.iter().map(String::as_str).filter(|peer| *peer != name);
                peers().for_each(|peer| self.world.partition(name, peer));
                self.world.bounce(name);
                peers().for_each(|peer| self.world.release(name, peer));
                machine.disk.restart();
            }
        }
    }

    /// Delays all messages between two hosts until [`Self::repair_link`].
    pub fn hold_link(&mut self, a: &str, b: &str) {
        self.record(format_args!("hold the link between {a} and {b}"));
        self.world.hold(a, b);
    }

    /// Drops all messages between two hosts until [`Self::repair_link`]. Nothing is retransmitted, so a connection that loses a
    /// segment hangs until it times out.
    pub fn cut_link(&mut self, a: &str, b: &str) {
        self.record(format_args!("cut the link between {a} and {b}"));
        self.world.partition(a, b);
    }

    /// As [`Self::cut_link`], for the messages in one direction.
    pub fn cut_link_one_way(&mut self, from: &str, to: &str) {
        self.record(format_args!("cut the link from {from} to {to}"));
        self.world.partition_oneway(from, to);
    }

    /// Ends a hold or a cut.
    pub fn repair_link(&mut self, a: &str, b: &str) {
        self.record(format_args!("repair the link between {a} and {b}"));
        self.world.release(a, b);
    }

    /// Adds a host that runs client code.
    pub fn spawn<T: 'static>(
        &mut self,
        name: &str,
        run: impl AsyncFnOnce(ClientFactory) -> T + 'static,
    ) -> ClientHost<T> {
        let brokers = self.machines.iter().filter(|(_, machine)| machine.config.is_broker());
        let servers: Vec<String> = brokers.map(|(node, _)| format!("{node}:{PORT}")).collect();
        let clients = ClientFactory {
            bootstrap_servers: servers.join(","),
            clock: Arc::clone(&self.clock),
            rng: RefCell::new(SimRng::new(self.rng.next_u64())),
        };
        let host = ClientHost { name: name.to_owned(), output: Rc::default() };
        let output = Rc::clone(&host.output);
        self.hosts.push(name.to_owned());
        self.world.client(name, async move {
            output.replace(Some(run(clients).await));
            Ok(())
        });
        host
    }

    /// Waits for the output of a client host.
    pub fn join<T>(&mut self, host: ClientHost<T>) -> T {
        self.run_until(&format!("{} has finished", host.name), || host.output.borrow().is_some());
        host.output.take().expect("checked above")
    }

    /// Runs client code on a new host, and waits for its output.
    pub fn block_on<T: 'static>(&mut self, run: impl AsyncFnOnce(ClientFactory) -> T + 'static) -> T {
        let host = self.spawn(&format!("host-{}", self.hosts.len()), run);
        self.join(host)
    }

    /// Advances simulated time.
    pub fn run_for(&mut self, duration: Duration) {
        let deadline = self.clock.monotonic() + duration;
        while self.clock.monotonic() < deadline {
            self.step();
        }
    }

    /// Advances simulated time until `condition` holds. `description` states the condition, for the panic after a timeout.
    pub fn run_until(&mut self, description: &str, mut condition: impl FnMut() -> bool) {
        let deadline = self.clock.monotonic() + WAIT_TIMEOUT;
        while !condition() {
            assert!(self.clock.monotonic() < deadline, "not true after {WAIT_TIMEOUT:?}: {description}");
            self.step();
        }
    }

    fn step(&mut self) {
        self.machines.values().for_each(|machine| machine.disk.set_now_ms(self.clock.now_ms()));
        if let Err(error) = self.world.step() {
            panic!("at {:?}: {error}", self.clock.monotonic());
        }
        assert!(!PANICKED.get(), "at {:?}: a task has panicked", self.clock.monotonic());
        self.machines.values().for_each(|machine| machine.trace_disk_activity());
        self.clock.advance(TICK);
    }

    /// Adds a line to the trace and the log.
    pub fn record(&self, event: fmt::Arguments<'_>) {
        tracing::info!("{event}");
        self.trace.record(event);
    }

    pub(crate) fn finish(self) -> Trace {
        self.machines.values().for_each(|machine| machine.trace_disk());
        self.trace
    }
}

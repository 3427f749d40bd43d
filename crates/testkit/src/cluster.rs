//! A cluster on loopback: one controller, and brokers that are each Apache Kafka or Milena. Every node is a [`Server`],
//! so it can be stopped, killed, paused, or restarted as the other implementation on the same directory.

mod admin;

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use crate::ports;
use crate::server::{Options, Server};
pub use admin::{PartitionState, Resource};

/// The node id of the controller. Brokers are numbered from 1.
pub const CONTROLLER_ID: i32 = 100;
/// The deadline of [`wait_for`].
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// The settings of nodes that do not run as in production: short timeouts, and small internal topics.
const QUICK: [(&str, &str); 9] = [
    ("broker.session.timeout.ms", "6000"),
    ("broker.heartbeat.interval.ms", "1000"),
    ("initial.broker.registration.timeout.ms", "120000"),
    ("replica.lag.time.max.ms", "2000"),
    ("replica.fetch.backoff.ms", "100"),
    ("auto.leader.rebalance.enable", "false"),
    ("offsets.topic.num.partitions", "3"),
    ("transaction.state.log.num.partitions", "3"),
    ("log.cleaner.dedupe.buffer.size", "4194304"),
];

/// A controller and its brokers. Dropping it kills them and removes their temporary directories.
#[derive(Debug)]
pub struct Cluster {
    brokers: Vec<Server>,
    controller: Server,
    /// The replication factor of the internal topics.
    replication_factor: usize,
}

impl Cluster {
    /// Starts all nodes at once, and waits until each broker knows all brokers. The brokers get the ids 1, 2 and so on.
    /// Settings in the options take precedence over the cluster's.
    ///
    /// # Errors
    /// When a node does not start. The error includes the tail of its log.
    pub fn start(controller: Options, brokers: Vec<Options>) -> Result<Self> {
        let (port, replication_factor) = (ports::free(), brokers.len().min(3));
        let listener = format!("CONTROLLER://127.0.0.1:{port}");
        let controller = node_options(controller, CONTROLLER_ID, port, replication_factor)
            .or_set("process.roles", "controller")
            .or_set("listeners", &listener)
            .or_set("advertised.listeners", &listener)
            .create(port)?;
        let mut cluster = Self { brokers: Vec::new(), controller, replication_factor };
        for (id, options) in (1..).zip(brokers) {
            cluster.brokers.push(cluster.create_broker(id, options)?);
        }
        let started = std::thread::scope(|scope| {
            let starts: Vec<_> = cluster.nodes_mut().map(|node| scope.spawn(|| node.start())).collect();
            starts.into_iter().try_for_each(|start| start.join().expect("starting a server does not panic"))
        });
        started.and_then(|()| cluster.wait_for_brokers()).with_context(|| cluster.keep())?;
        Ok(cluster)
    }

    /// Configures a further broker for this cluster's controller. The caller starts and owns it.
    ///
    /// # Errors
    /// When its directory cannot be written.
    pub fn create_broker(&self, id: i32, options: Options) -> Result<Server> {
        let port = ports::free();
        node_options(options, id, self.controller.addr().port(), self.replication_factor)
            .or_set("process.roles", "broker")
            .or_set("listeners", &format!("PLAINTEXT://127.0.0.1:{port}"))
            .create(port)
    }

    /// The ids of the brokers, whether they run or not.
    #[must_use]
    pub fn broker_ids(&self) -> Vec<i32> {
        (1..).take(self.brokers.len()).collect()
    }

    /// The broker with this id, or the controller for [`CONTROLLER_ID`].
    #[must_use]
    pub fn node(&self, id: i32) -> &Server {
        if id == CONTROLLER_ID { &self.controller } else { &self.brokers[id as usize - 1] }
    }

    /// As [`Self::node`], to stop, kill, pause or start it.
    pub fn node_mut(&mut self, id: i32) -> &mut Server {
        if id == CONTROLLER_ID { &mut self.controller } else { &mut self.brokers[id as usize - 1] }
    }

    /// The controller, then the brokers.
    pub fn nodes_mut(&mut self) -> impl Iterator<Item = &mut Server> {
        std::iter::once(&mut self.controller).chain(&mut self.brokers)
    }

    /// The value of `bootstrap.servers` for clients.
    #[must_use]
    pub fn bootstrap(&self) -> String {
        self.brokers.iter().map(|broker| broker.addr().to_string()).collect::<Vec<_>>().join(",")
    }

    /// Keeps the nodes' directories for inspection, and returns a message that names them.
    pub fn keep(&mut self) -> String {
        self.nodes_mut().for_each(Server::keep);
        let dirs: Vec<_> = self.brokers.iter().map(|broker| broker.dir().display().to_string()).collect();
        format!(
            "the controller's directory is {}, the brokers' are {}",
            self.controller.dir().display(),
            dirs.join(" ")
        )
    }
}

/// Adds the settings that the controller and the brokers share.
fn node_options(mut options: Options, id: i32, controller_port: u16, replication_factor: usize) -> Options {
    if options.is_quick() {
        options = QUICK.into_iter().fold(options, |options, (key, value)| options.or_set(key, value));
    }
    options
        .or_set("node.id", &id.to_string())
        .or_set("controller.quorum.voters", &format!("{CONTROLLER_ID}@127.0.0.1:{controller_port}"))
        .or_set("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT")
        .or_set("offsets.topic.replication.factor", &replication_factor.to_string())
        .or_set("transaction.state.log.replication.factor", &replication_factor.to_string())
        .or_set("transaction.state.log.min.isr", &replication_factor.min(2).to_string())
}

/// Repeats `attempt` until it succeeds.
///
/// # Errors
/// When it still fails after two minutes. The error includes the last failure.
pub fn wait_for<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let until = Instant::now() + WAIT_TIMEOUT;
    loop {
        match attempt() {
            Ok(value) => return Ok(value),
            Err(error) if Instant::now() > until => bail!("timed out waiting for {what}: {error:#}"),
            Err(_) => std::thread::sleep(Duration::from_millis(100)),
        }
    }
}

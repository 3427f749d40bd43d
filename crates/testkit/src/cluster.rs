//! A cluster whose controllers and brokers are each Apache Kafka or Milena. Every node is a [`Server`], so it can be
//! stopped, killed, paused, or restarted as the other implementation on the same directory.

mod admin;
mod crashes;
mod early;
mod quorum;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};

use crate::server::{Options, Server};
pub use admin::{PartitionState, Resource};
pub use early::EarlyStep;
pub use quorum::{METADATA_TOPIC, QuorumReplica, QuorumState};

/// The node id of the first controller-only node. Brokers are numbered from 1.
pub const CONTROLLER_ID: i32 = 100;

/// Timeouts that are short but leave a node on a busy machine at least three seconds. The session exceeds Kafka's
/// default, so no broker is fenced early.
const TIMEOUTS: [(&str, &str); 7] = [
    ("broker.session.timeout.ms", "12000"),
    ("broker.heartbeat.interval.ms", "1000"),
    ("replica.lag.time.max.ms", "4000"),
    ("controller.quorum.fetch.timeout.ms", "5000"),
    ("controller.quorum.election.timeout.ms", "2000"),
    ("replica.fetch.backoff.ms", "100"),
    ("auto.leader.rebalance.enable", "false"),
];

/// The settings of all nodes that do not run as in production: time to start on a busy machine, and small internal topics.
const QUICK: [(&str, &str); 5] = [
    ("initial.broker.registration.timeout.ms", "120000"),
    ("offsets.topic.num.partitions", "3"),
    ("transaction.state.log.num.partitions", "3"),
    ("share.coordinator.state.topic.num.partitions", "3"),
    ("log.cleaner.dedupe.buffer.size", "4194304"),
];

/// How the voters of the metadata quorum are defined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quorum {
    /// By `controller.quorum.voters`, at `kraft.version` 0.
    Static,
    /// By the metadata log, at `kraft.version` 1 (KIP-853).
    Dynamic,
}

/// Controllers and brokers. Dropping it kills them and removes their temporary directories.
#[derive(Debug)]
pub struct Cluster {
    nodes: BTreeMap<i32, Server>,
    /// The controller listener of each node with the controller role.
    controllers: BTreeMap<i32, SocketAddr>,
    quorum: Quorum,
    /// The replication factor of the internal topics.
    replication_factor: usize,
}

impl Cluster {
    /// Starts brokers under one controller-only node.
    ///
    /// # Errors
    /// As [`Self::with_quorum`].
    pub fn start(controller: Options, brokers: Vec<Options>) -> Result<Self> {
        Self::with_quorum(Quorum::Static, vec![controller], brokers)
    }

    /// Starts all nodes at once, and waits until each broker knows all brokers. Without `controllers`, the brokers are
    /// combined nodes. Settings in the options take precedence over the cluster's.
    ///
    /// # Errors
    /// When a node does not start. The error includes the tail of its log.
    pub fn with_quorum(quorum: Quorum, controllers: Vec<Options>, brokers: Vec<Options>) -> Result<Self> {
        let voters = if controllers.is_empty() { (1..).zip(&brokers) } else { (CONTROLLER_ID..).zip(&controllers) };
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            controllers: voters.map(|(id, options)| (id, options.free_addr())).collect(),
            quorum,
            replication_factor: brokers.len().clamp(1, 3),
        };
        ensure!(!cluster.controllers.is_empty(), "a cluster needs a node");
        for (id, options) in (1..).zip(brokers).chain((CONTROLLER_ID..).zip(controllers)) {
            let create = if cluster.controllers.contains_key(&id) { Self::create_voter } else { Self::create_broker };
            cluster.nodes.insert(id, create(&cluster, id, options)?);
        }
        let started = std::thread::scope(|scope| {
            let starts: Vec<_> = cluster.nodes_mut().map(|node| scope.spawn(|| node.start())).collect();
            starts.into_iter().try_for_each(|start| start.join().expect("starting a server does not panic"))
        });
        started.and_then(|()| cluster.wait_for_brokers()).with_context(|| cluster.keep())?;
        Ok(cluster)
    }

    /// Configures a further broker-only node for this cluster. The caller starts and owns it.
    ///
    /// # Errors
    /// When its directory cannot be written.
    pub fn create_broker(&self, id: i32, options: Options) -> Result<Server> {
        let addr = options.free_addr();
        self.node_options(options, id, "broker", &format!("PLAINTEXT://{addr}")).create(addr)
    }

    fn create_voter(&self, id: i32, mut options: Options) -> Result<Server> {
        if self.quorum == Quorum::Dynamic {
            let voters = self.list_controllers(|id, addr| format!("{id}@{addr}:directory{id:012}A"));
            options = options.format_option("--initial-controllers", &voters);
        }
        let controller = self.controller_addr(id);
        if id >= CONTROLLER_ID {
            return self
                .node_options(options, id, "controller", &format!("CONTROLLER://{controller}"))
                .create(controller);
        }
        let addr = options.free_addr();
        let listeners = format!("PLAINTEXT://{addr},CONTROLLER://{controller}");
        self.node_options(options, id, "broker,controller", &listeners).create(addr)
    }

    fn node_options(&self, mut options: Options, id: i32, roles: &str, listeners: &str) -> Options {
        if options.is_quick() && !options.has_default_timeouts {
            if self.controllers.len() > 1 {
                // Pausing a combined node until another voter leads must not exceed the lag limit.
                options = options.or_set("replica.lag.time.max.ms", "12000");
            }
            options = TIMEOUTS.into_iter().fold(options, |options, (key, value)| options.or_set(key, value));
        }
        if options.is_quick() {
            options = QUICK.into_iter().fold(options, |options, (key, value)| options.or_set(key, value));
        }
        let voters = match self.quorum {
            Quorum::Static => self.list_controllers(|id, addr| format!("{id}@{addr}")),
            Quorum::Dynamic => {
                options = options.or_set("controller.quorum.bootstrap.servers", &self.bootstrap_controllers());
                String::new()
            }
        };
        options
            .or_set("node.id", &id.to_string())
            .or_set("process.roles", roles)
            .or_set("listeners", listeners)
            .or_set("advertised.listeners", listeners)
            .or_set("controller.quorum.voters", &voters)
            .or_set("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT")
            .or_set("offsets.topic.replication.factor", &self.replication_factor.to_string())
            .or_set("share.coordinator.state.topic.replication.factor", &self.replication_factor.to_string())
            .or_set("share.coordinator.state.topic.min.isr", &self.replication_factor.min(2).to_string())
            .or_set("transaction.state.log.replication.factor", &self.replication_factor.to_string())
            .or_set("transaction.state.log.min.isr", &self.replication_factor.min(2).to_string())
    }

    fn list_controllers(&self, entry: fn(i32, SocketAddr) -> String) -> String {
        self.controllers.iter().map(|(id, addr)| entry(*id, *addr)).collect::<Vec<_>>().join(",")
    }

    /// The ids of all nodes in ascending order, whether they run or not.
    #[must_use]
    pub fn node_ids(&self) -> Vec<i32> {
        self.nodes.keys().copied().collect()
    }

    /// The ids of the nodes with the controller role.
    #[must_use]
    pub fn controller_ids(&self) -> Vec<i32> {
        self.controllers.keys().copied().collect()
    }

    /// The controller listener of one of [`Self::controller_ids`].
    #[must_use]
    pub fn controller_addr(&self, id: i32) -> SocketAddr {
        self.controllers[&id]
    }

    /// The node with this id.
    #[must_use]
    pub fn node(&self, id: i32) -> &Server {
        &self.nodes[&id]
    }

    /// As [`Self::node`], to stop, kill, pause or start it.
    pub fn node_mut(&mut self, id: i32) -> &mut Server {
        self.nodes.get_mut(&id).expect("the caller names a node of the cluster")
    }

    /// The brokers, then the controller-only nodes.
    pub fn nodes_mut(&mut self) -> impl Iterator<Item = &mut Server> {
        self.nodes.values_mut()
    }

    fn brokers(&self) -> impl Iterator<Item = &Server> {
        self.nodes.range(..CONTROLLER_ID).map(|(_, broker)| broker)
    }

    /// The value of `bootstrap.servers` for clients.
    #[must_use]
    pub fn bootstrap(&self) -> String {
        self.brokers().map(|broker| broker.addr().to_string()).collect::<Vec<_>>().join(",")
    }

    /// The value of `bootstrap.controllers` for clients.
    #[must_use]
    pub fn bootstrap_controllers(&self) -> String {
        self.list_controllers(|_, addr| addr.to_string())
    }

    /// Keeps the nodes' directories for inspection, and returns a message that names them.
    pub fn keep(&mut self) -> String {
        self.nodes_mut().for_each(Server::keep);
        let dirs: Vec<_> = self.nodes.iter().map(|(id, node)| format!("{id}: {}", node.dir().display())).collect();
        format!("the nodes' directories are {}", dirs.join(", "))
    }
}

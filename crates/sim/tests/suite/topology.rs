//! The roles of a cluster's nodes, and the way its quorum is formed.

use milena_format::{InitialController, QuorumMode};
use milena_protocol::Uuid;
use milena_raft::VoterEndpoint;
use milena_sim::{CONTROLLER_PORT, PORT, Simulation};
use milena_types::BrokerId;

/// A node's host name.
pub(crate) type Node = &'static str;

pub(crate) const NODES: &[Node] = &["node-1", "node-2", "node-3", "node-4", "node-5", "node-6"];
pub(crate) const CONTROLLER_LISTENER: &str = "CONTROLLER";

pub(crate) fn id(node: &str) -> i32 {
    node.strip_prefix("node-").unwrap().split('.').next().unwrap().parse().unwrap()
}

/// Properties name it as `$ZONE`.
pub(crate) fn zone(node: &str) -> String {
    format!("zone-{}", id(node) % 3)
}

pub(crate) fn node(id: i32) -> Node {
    NODES[id as usize - 1]
}

/// The node that was last elected by the quorum.
pub(crate) fn active_controller(sim: &Simulation) -> Node {
    node(sim.quorum().leader.expect("the quorum has never had a leader").1.0)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Quorum {
    /// `controller.quorum.voters`.
    Static,
    /// `--initial-controllers`.
    Dynamic,
    /// The first controller is formatted with `--standalone`, and the others join by themselves.
    AutoJoin,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Topology {
    pub(crate) nodes: &'static [Node],
    pub(crate) brokers: &'static [Node],
    pub(crate) controllers: &'static [Node],
    pub(crate) quorum: Quorum,
    /// The Kafka release whose features the cluster has.
    pub(crate) release: &'static str,
    /// The settings that give each topic its replicas and their minimum.
    pub(crate) copies: &'static str,
}

impl Topology {
    /// The first nodes are the brokers, and the last ones the controllers. The two may overlap.
    pub(crate) fn new(nodes: usize, brokers: usize, controllers: usize, quorum: Quorum) -> Self {
        Self::of(&NODES[..nodes], brokers, controllers, quorum)
    }

    pub(crate) fn of(nodes: &'static [Node], brokers: usize, controllers: usize, quorum: Quorum) -> Self {
        let controllers = &nodes[nodes.len() - controllers..];
        let copies = "default.replication.factor=3\nmin.insync.replicas=2";
        Self { nodes, brokers: &nodes[..brokers], controllers, quorum, release: "4.4", copies }
    }

    /// Leaves the replicas and their minimum to the cluster.
    pub(crate) fn with_shipped_copies(self) -> Self {
        Self { copies: "", ..self }
    }

    pub(crate) fn can_change_voters(&self) -> bool {
        self.quorum != Quorum::Static && self.controllers.len() > 1
    }

    /// Formats and starts all nodes with these properties, and waits until they run.
    pub(crate) fn start(&self, sim: &mut Simulation, properties: &str) {
        self.start_each(sim, |_| properties.to_owned());
    }

    pub(crate) fn start_each(&self, sim: &mut Simulation, properties: impl Fn(Node) -> String) {
        sim.record(format_args!("{self:?}"));
        for node in self.nodes {
            sim.add_cluster_node(node, &(self.properties(node) + &properties(node).replace("$ZONE", &zone(node))));
            sim.format_node(node, self.release, self.mode(node));
            sim.start_node(node);
        }
        self.nodes.iter().for_each(|node| sim.await_running(node));
    }

    fn properties(&self, node: Node) -> String {
        let clients = format!("PLAINTEXT://{node}:{PORT}");
        let controller = format!("{CONTROLLER_LISTENER}://{node}:{CONTROLLER_PORT}");
        let (roles, listeners) = match (self.brokers.contains(&node), self.controllers.contains(&node)) {
            (true, true) => ("broker,controller", format!("{clients},{controller}")),
            (true, false) => ("broker", clients),
            (false, _) => ("controller", controller),
        };
        let (key, address): (_, fn(&Node) -> String) = match self.quorum {
            Quorum::Static => ("voters", |node| format!("{}@{node}:{CONTROLLER_PORT}", id(node))),
            _ => ("bootstrap.servers", |node| format!("{node}:{CONTROLLER_PORT}")),
        };
        let addresses = Vec::from_iter(self.controllers.iter().map(address)).join(",");
        let id = id(node);
        let copies = self.copies;
        let auto_join = self.quorum == Quorum::AutoJoin && self.controllers.contains(&node);
        format!(
            "node.id={id}
            process.roles={roles}
            listeners={listeners}
            controller.listener.names={CONTROLLER_LISTENER}
            controller.quorum.{key}={addresses}
            controller.quorum.auto.join.enable={auto_join}
            {copies}
            "
        )
    }

    fn mode(&self, node: Node) -> QuorumMode {
        let endpoint =
            |node: &str| VoterEndpoint { name: CONTROLLER_LISTENER.into(), host: node.into(), port: CONTROLLER_PORT };
        let initial = |node: &Node| InitialController {
            id: BrokerId(id(node)),
            directory_id: Uuid::random(|bytes| bytes.fill(id(node) as u8)),
            endpoint: endpoint(node),
        };
        match self.quorum {
            Quorum::Dynamic if self.controllers.contains(&node) => {
                QuorumMode::InitialControllers(self.controllers.iter().map(initial).collect())
            }
            Quorum::AutoJoin if node == self.controllers[0] => QuorumMode::Standalone { endpoint: endpoint(node) },
            _ => self.joining_mode(),
        }
    }

    /// How a node is formatted to join the running cluster.
    pub(crate) fn joining_mode(&self) -> QuorumMode {
        if self.quorum == Quorum::Static { QuorumMode::StaticVoters } else { QuorumMode::NoInitialControllers }
    }
}

//! An in-process cluster for tests.

use std::future::pending;
use std::path::PathBuf;

use milena_node::Node;
use milena_runtime::block_on;
use tempfile::TempDir;

use super::registry::{NOT_ENABLED, Registry};
use super::{Options, settings};
use crate::local_cluster::{Layout, LocalCluster};

/// A running cluster whose nodes are both brokers and controllers, with ids from 1. Dropping it ends the nodes and
/// removes their directories.
///
/// With three nodes or more, topics have three replicas and `min.insync.replicas` is 2. A method that takes an id panics
/// if the cluster has no such node.
///
/// ```
/// let mut cluster = milena::testing::Cluster::start(3);
/// let servers = cluster.bootstrap_servers();
/// cluster.kill(1);
/// // Clients of `servers` continue on nodes 2 and 3.
/// cluster.restart(1);
/// ```
pub struct Cluster {
    nodes: LocalCluster,
    /// One for each node, or none.
    registries: Vec<Registry>,
    _dir: TempDir,
}

impl Options {
    /// Starts a cluster whose nodes all have these options. Its quorum is static, so `kraft.version` is 0.
    ///
    /// # Panics
    /// A node fails to start. The message includes the reason.
    #[must_use]
    pub fn start_cluster(self, nodes: u16) -> Cluster {
        self.print_warnings();
        let dir = self.create_dir();
        let layout = Layout { nodes, dir: dir.path(), host: "127.0.0.1", port: 0, is_secure: false };
        let nodes = LocalCluster::prepare(&layout, &settings(&self.overrides), &self.features);
        let mut nodes = nodes.unwrap_or_else(|error| panic!("the cluster does not start: {error:#}"));
        let registries = Vec::from_iter(nodes.members.iter().filter_map(|member| Registry::reserve(&member.config)));
        for (member, registry) in nodes.members.iter_mut().zip(&registries) {
            member.set_registry(&registry.url).expect("only the port has changed");
        }
        let mut cluster = Cluster { nodes, registries, _dir: dir };
        cluster.restart_stopped();
        cluster
    }
}

impl Cluster {
    /// Starts a cluster with the default options.
    ///
    /// # Panics
    /// As [`Options::start_cluster`].
    #[must_use]
    pub fn start(nodes: u16) -> Self {
        Options::default().start_cluster(nodes)
    }

    /// Returns a builder, which [`Options::start_cluster`] completes.
    #[must_use]
    pub fn options() -> Options {
        Options::default()
    }

    /// The value for a client's `bootstrap.servers`: the addresses of all nodes.
    #[must_use]
    pub fn bootstrap_servers(&self) -> String {
        self.nodes.addresses().join(",")
    }

    /// The address of one node. A restart keeps it.
    #[must_use]
    pub fn address(&self, id: i32) -> String {
        self.nodes.addresses()[self.index(id)].clone()
    }

    /// The URL of one node's schema registry. A restart keeps it.
    ///
    /// # Panics
    /// The cluster was started without [`Options::schema_registry`].
    #[must_use]
    pub fn schema_registry_url(&self, id: i32) -> String {
        self.registries.get(self.index(id)).expect(NOT_ENABLED).url.clone()
    }

    /// The log directory of a node.
    #[must_use]
    pub fn data_dir(&self, id: i32) -> PathBuf {
        self.nodes.members[self.index(id)].config.metadata_log_dir().into()
    }

    /// Ends a node as `kill -9` does: its connections close, and its next start runs recovery.
    pub fn kill(&mut self, id: i32) {
        if let Some(node) = self.node(id).take() {
            self.update_registries();
            block_on(|| node.kill());
        }
    }

    /// Shuts a node down cleanly, as on SIGTERM. A controlled shutdown needs the quorum, so the node is killed if no
    /// majority is running.
    ///
    /// # Panics
    /// The clean shutdown fails.
    pub fn stop(&mut self, id: i32) {
        if !self.has_majority_with(0) {
            self.kill(id);
        } else if let Some(node) = self.node(id).take() {
            self.update_registries();
            node.stop_blocking().unwrap_or_else(|error| panic!("node {id} does not shut down cleanly: {error}"));
        }
    }

    /// Starts a node on its data and waits until it serves clients. A running node is stopped first.
    ///
    /// # Panics
    /// The node fails to start, or is not enough for a majority; see [`restart_stopped`](Self::restart_stopped).
    pub fn restart(&mut self, id: i32) {
        self.stop(id);
        assert!(self.has_majority_with(1), "node {id} would have no quorum; use restart_stopped");
        let node = Node::start_blocking(self.nodes.members[self.index(id)].config.clone(), false);
        *self.node(id) = Some(node.unwrap_or_else(|error| panic!("node {id} does not start: {error}")));
        self.update_registries();
    }

    /// Starts all stopped and killed nodes together, and waits until they serve clients.
    ///
    /// # Panics
    /// A node fails to start.
    pub fn restart_stopped(&mut self) {
        let nodes = &mut self.nodes;
        block_on(|| nodes.start(pending())).unwrap_or_else(|error| panic!("the cluster does not start: {error:#}"));
        self.update_registries();
    }

    /// Opens the listeners of the running nodes, and closes the others.
    fn update_registries(&mut self) {
        for (member, registry) in self.nodes.members.iter().zip(&mut self.registries) {
            match &member.node {
                Some(node) => registry.open(&member.config, node),
                None => registry.close(),
            }
        }
    }

    fn has_majority_with(&self, starting: usize) -> bool {
        let members = &self.nodes.members;
        members.iter().filter(|member| member.node.is_some()).count() + starting > members.len() / 2
    }

    fn index(&self, id: i32) -> usize {
        let found = self.nodes.members.iter().position(|member| member.config.node_id().0 == id);
        found.unwrap_or_else(|| panic!("no node {id}: the ids are 1 to {}", self.nodes.members.len()))
    }

    fn node(&mut self, id: i32) -> &mut Option<Node> {
        let index = self.index(id);
        &mut self.nodes.members[index].node
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.registries.clear();
        block_on(|| self.nodes.kill());
    }
}

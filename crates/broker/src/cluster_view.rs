//! The cluster as seen through one listener: the brokers a client can reach, and the resulting state of a partition's
//! leader and replicas.

use milena_metadata::{Broker, Cluster, Endpoint, Partition};
use milena_protocol::{ErrorCode, Uuid};
use milena_types::BrokerId;

/// The brokers of one image, with their addresses at one listener.
pub(crate) struct ClusterView<'i> {
    /// Ascending by id.
    nodes: Vec<Node<'i>>,
}

/// A registered broker.
#[derive(Clone, Copy)]
pub(crate) struct Node<'i> {
    /// The broker's registration.
    pub broker: &'i Broker,
    /// The broker's endpoint for the listener; `None` when it has no such listener.
    pub endpoint: Option<&'i Endpoint>,
}

impl<'i> ClusterView<'i> {
    /// The cluster seen from the listener of that name.
    pub(crate) fn new(cluster: &'i Cluster, listener: &str) -> Self {
        let node = |broker: &'i std::sync::Arc<Broker>| Node { broker, endpoint: broker.listener(listener) };
        Self { nodes: cluster.brokers().map(node).collect() }
    }

    /// Brokers that have the listener, fenced ones included, ascending by id.
    pub(crate) fn reachable(&self) -> impl Iterator<Item = (&'i Broker, &'i Endpoint)> {
        self.nodes.iter().filter_map(|node| Some((node.broker, node.endpoint?)))
    }

    /// Brokers that have the listener and are not fenced, ascending by id.
    pub(crate) fn alive(&self) -> impl Iterator<Item = (&'i Broker, &'i Endpoint)> {
        self.reachable().filter(|(broker, _)| !broker.fenced)
    }

    /// The broker to report as the controller: `preferred` if it is alive, else the first live broker.
    pub(crate) fn controller_id(&self, preferred: BrokerId) -> Option<BrokerId> {
        match self.node(preferred) {
            Some(node) if !node.broker.fenced => Some(preferred),
            _ => self.alive().next().map(|(broker, _)| broker.id),
        }
    }

    /// The leader of a partition.
    ///
    /// # Errors
    /// LEADER_NOT_AVAILABLE without one, LISTENER_NOT_FOUND when the client can't reach it by its listener.
    pub(crate) fn leader(&self, partition: &Partition) -> Result<BrokerId, ErrorCode> {
        match partition.leader.and_then(|leader| self.node(leader)) {
            None => Err(ErrorCode::LEADER_NOT_AVAILABLE),
            Some(node) if node.endpoint.is_none() => Err(ErrorCode::LISTENER_NOT_FOUND),
            Some(node) => Ok(node.broker.id),
        }
    }

    /// The replicas of a partition that are not available, for a response.
    pub(crate) fn offline_replicas(&self, partition: &Partition) -> Vec<i32> {
        let replicas = partition.replicas.iter().zip(&partition.directories);
        replicas.filter(|&(&id, &directory)| !self.holds(id, directory)).map(|(id, _)| id.0).collect()
    }

    /// Whether a broker has the listener and is not fenced.
    pub(crate) fn is_alive(&self, id: BrokerId) -> bool {
        self.node(id).is_some_and(|node| node.endpoint.is_some() && !node.broker.fenced)
    }

    fn holds(&self, id: BrokerId, directory: Uuid) -> bool {
        self.node(id)
            .is_some_and(|node| !node.broker.fenced && node.endpoint.is_some() && node.broker.has_online(directory))
    }

    fn node(&self, id: BrokerId) -> Option<&Node<'i>> {
        let at = self.nodes.binary_search_by_key(&id, |node| node.broker.id).ok()?;
        self.nodes.get(at)
    }
}

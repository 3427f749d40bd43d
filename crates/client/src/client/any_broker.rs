//! Requests that any broker can handle: broker selection, failover, and rebootstrap (KIP-899, KIP-1102).

use std::future::ready;
use std::time::Duration;

use milena_protocol::Request;
use milena_rpc::{CONNECT_DELAY, first_success};
use tokio::time::timeout;

use super::Client;
use crate::connection::{Connection, Reply};
use crate::connections::Node;
use crate::error::Error;

/// How long a read-only request waits for one broker before it is sent to the next one too.
const QUERY_DELAY: Duration = Duration::from_secs(1);

/// A node with its host and port.
type Candidate = (Node, String, u16);

impl Client {
    /// A connection to any broker, preferably one that is open.
    pub(crate) async fn any(&self) -> Result<Connection, Error> {
        self.on_any(CONNECT_DELAY, |connection| ready(Ok(connection))).await
    }

    /// Sends a read-only request in version `oldest` or later, and returns the first response. An unresponsive broker
    /// delays it by [`QUERY_DELAY`], not by a request timeout.
    pub(crate) async fn query_any<R: Request>(
        &self,
        oldest: i16,
        request: impl Fn(i16) -> R,
    ) -> Result<Reply<R>, Error> {
        self.on_any(QUERY_DELAY, |connection| self.query(connection, oldest, &request)).await
    }

    /// As [`query_any`](Self::query_any), but never asks `node`.
    pub(super) async fn query_others<R: Request>(
        &self,
        node: Node,
        oldest: i16,
        request: impl Fn(i16) -> R,
    ) -> Result<Reply<R>, Error> {
        let mut others = self.broker_candidates();
        if others.is_empty() {
            others = self.bootstrap_candidates();
        }
        others.retain(|(other, ..)| *other != node);
        self.on_first(others, QUERY_DELAY, |connection| self.query(connection, oldest, &request)).await
    }

    async fn query<R: Request>(
        &self,
        connection: Connection,
        oldest: i16,
        request: impl Fn(i16) -> R,
    ) -> Result<Reply<R>, Error> {
        let version = connection.versions().highest(R::KEY, &(oldest..=i16::MAX))?;
        connection.send(&request(version), version, self.0.config.request_timeout).await?.await
    }

    /// Runs `work` on the known brokers until it succeeds on one. If none can be reached, it runs on the bootstrap addresses.
    async fn on_any<T, F>(&self, delay: Duration, work: impl Fn(Connection) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let config = &self.0.config;
        let connections = &self.0.connections;
        let mut brokers = self.broker_candidates();
        if !brokers.is_empty() {
            if !config.rebootstrap {
                return self.on_first(brokers, delay, &work).await;
            }
            let mut bootstrap = self.bootstrap_candidates();
            bootstrap.retain(|(node, host, port)| connections.opened(*node, host, *port).is_some());
            brokers.append(&mut bootstrap);
            match timeout(config.rebootstrap_trigger, self.on_first(brokers, delay, &work)).await {
                Ok(Err(error)) if error.is_connection_error() => {}
                Ok(result) => return result,
                Err(_) => connections.release(|_| true),
            }
            // The brokers stay known, because they may come back before the bootstrap addresses do.
            tracing::debug!("no known broker responds; trying the bootstrap addresses");
            self.expire_cluster();
        }
        self.on_first(self.bootstrap_candidates(), delay, &work).await
    }

    /// Runs `work` on one candidate after the other, those with an open connection first and those that have just failed last.
    async fn on_first<T, F>(
        &self,
        mut candidates: Vec<Candidate>,
        delay: Duration,
        work: impl Fn(Connection) -> F,
    ) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let connections = &self.0.connections;
        let work = &work;
        candidates.sort_by_cached_key(|(node, host, port)| {
            let is_skipped = matches!(node, Node::Broker(id) if self.skips(*id));
            (is_skipped, connections.opened(*node, host, *port).is_none(), connections.is_backing_off(*node))
        });
        let nodes: Vec<Node> = candidates.iter().map(|(node, ..)| *node).collect();
        let attempt =
            |(node, host, port): Candidate| async move { work(connections.get(node, &host, port).await?).await };
        let attempts = candidates.into_iter().map(attempt).collect();
        let (winner, value) = first_success(attempts, delay).await?;
        // The next request must not wait for the same slow nodes.
        connections.release(|node| nodes[..winner].contains(&node));
        Ok(value)
    }

    /// The known brokers in random order.
    fn broker_candidates(&self) -> Vec<Candidate> {
        let known = self.known();
        let mut brokers: Vec<_> = known.brokers().map(|b| (Node::Broker(b.id), b.host.clone(), b.port)).collect();
        self.environment().fork_rng().shuffle(&mut brokers);
        brokers
    }

    fn bootstrap_candidates(&self) -> Vec<Candidate> {
        let addresses = self.0.config.bootstrap.iter().enumerate();
        addresses.map(|(index, (host, port))| (Node::Bootstrap(index), host.clone(), *port)).collect()
    }

    /// Handles `REBOOTSTRAP_REQUIRED`: forgets all brokers and closes all connections.
    pub(super) fn rebootstrap(&self) {
        if self.0.config.rebootstrap {
            tracing::info!("the cluster requires a rebootstrap");
            self.0.metadata.rcu(|known| known.without_brokers());
            self.0.coordinators.clear();
            self.0.connections.disconnect(|_| true);
        }
    }
}

//! Overdue requests. A machine that loses its power or its network closes no connection, and the cluster replaces it long
//! before a request times out. So the client asks the other brokers whether the request is still worth waiting for.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::questions::{LONG_INTERVAL, Question, SHORT_INTERVAL};
use super::{Client, DESCRIBE_CONTROLLERS_FROM, METADATA_FROM, TopicSelection, is_fresh, metadata_request};
use crate::abort_on_drop::AbortOnDrop;
use crate::connection::Connection;
use crate::connections::Node;
use crate::coordinators::{self, CoordinatorKind};
use crate::error::Error;
use crate::metadata::Metadata;
use crate::topic_partition::TopicPartition;

/// How late a response or a connection is at the first check.
pub(super) const OVERDUE: Duration = Duration::from_secs(1);

/// A broker with an unknown id counts as gone if it does not accept a new connection in this time.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// The time between two checks. It grows, because some requests wait for minutes, such as JoinGroup.
pub(super) fn check_interval(waited: Duration) -> Duration {
    (waited / 16).clamp(SHORT_INTERVAL, Duration::from_secs(2))
}

/// Why a request went to its node.
#[derive(Debug)]
pub(crate) enum Role {
    /// It is a member of the cluster.
    Member,
    /// It is the active controller. Without `bootstrap.controllers` any member will do, because brokers forward.
    Controller,
    /// It leads all of these partitions.
    LeaderOfAll(Vec<TopicPartition>),
    /// It leads at least one of these partitions. For requests whose retry would duplicate the records of that one.
    LeaderOfAny(Vec<TopicPartition>),
    /// It coordinates this key.
    Coordinator(CoordinatorKind, String),
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Wait,
    /// Another node has the role.
    Replaced,
    /// The node has left the cluster.
    Gone,
}

impl Role {
    fn partitions(&self) -> &[TopicPartition] {
        match self {
            Self::LeaderOfAll(partitions) | Self::LeaderOfAny(partitions) => partitions,
            Self::Member | Self::Controller | Self::Coordinator(..) => &[],
        }
    }

    fn topics(&self) -> Vec<Arc<str>> {
        let mut names: Vec<_> = self.partitions().iter().map(|partition| Arc::clone(&partition.topic)).collect();
        names.sort();
        names.dedup();
        names
    }

    fn verdict(&self, broker: i32, metadata: &Metadata) -> Verdict {
        let leaders = || self.partitions().iter().filter_map(|it| metadata.topic(&it.topic)?.leader(it.partition));
        // The cache keeps the newest leader epochs, so a response from a lagging broker does not depose a leader.
        let leads = leaders().any(|leader| leader == broker);
        let has_successor = leaders().any(|leader| leader != broker);
        if !leads && metadata.broker(broker).is_none() {
            Verdict::Gone
        } else if has_successor && (!leads || matches!(self, Self::LeaderOfAll(_))) {
            Verdict::Replaced
        } else {
            Verdict::Wait
        }
    }
}

impl Client {
    /// Waits for a request that `node` may hold for `max_wait`. Fails it with a retriable error if it is overdue and the
    /// node has lost its role.
    pub(crate) async fn unless_replaced<T>(
        &self,
        node: Node,
        role: impl Fn() -> Role,
        max_wait: Duration,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let replaced = async {
            sleep(max_wait + OVERDUE).await;
            let since = Instant::now();
            loop {
                self.check_role(node, role()).await?;
                sleep(check_interval(since.elapsed())).await;
            }
        };
        tokio::select! {
            biased;
            result = request => result,
            failed = replaced => failed,
        }
    }

    /// The node at the other end of a connection to any broker.
    pub(crate) fn node_of(&self, connection: &Connection) -> Option<Node> {
        let known = self.known();
        let broker = known.brokers().find(|broker| connection.is_to(&broker.host, broker.port));
        let bootstrap = || self.0.config.bootstrap.iter().position(|(host, port)| connection.is_to(host, *port));
        broker.map(|broker| Node::Broker(broker.id)).or_else(|| bootstrap().map(Node::Bootstrap))
    }

    /// Asks the other nodes once. Fails with the error for the overdue request if `node` has lost its role.
    pub(super) fn check_role(&self, node: Node, role: Role) -> AbortOnDrop<()> {
        let client = self.clone();
        AbortOnDrop::spawn(async move {
            let address = client.address_of(node);
            let reason = match client.ask_others(node, &role).await {
                Ok(Verdict::Wait) | Err(_) => return Ok(()),
                Ok(Verdict::Replaced) => "another node has taken over",
                Ok(Verdict::Gone) => {
                    client.0.connections.disconnect(|other| other == node);
                    "the broker has left the cluster"
                }
            };
            tracing::debug!(address, reason, "abandoning an overdue request");
            if let Node::Broker(id) = node {
                client.0.coordinators.forget_broker(id);
            }
            // The node may have a second connection, under a bootstrap address.
            client.0.connections.release(|other| other == node || matches!(other, Node::Bootstrap(_)));
            Err(Error::disconnected(&address.into(), io::Error::other(reason)))
        })
    }

    async fn ask_others(&self, node: Node, role: &Role) -> Result<Verdict, Error> {
        if !self.environment().checks_overdue {
            return Ok(Verdict::Wait);
        }
        if self.0.config.controllers {
            return self.ask_other_controllers(node, role).await;
        }
        // An older list may lack a broker that joined before the request was sent.
        let oldest = Instant::now().checked_sub(OVERDUE);
        let questions = &self.0.questions;
        if questions.claim(Question::Brokers, SHORT_INTERVAL) {
            self.refresh_without(node, TopicSelection::None).await?;
        }
        let brokers = self.known();
        let id = match node {
            _ if !is_fresh(&brokers, oldest) => return Ok(Verdict::Wait),
            Node::Broker(id) => id,
            Node::Bootstrap(index) => return Ok(self.check_bootstrap(index, &brokers).await),
        };
        let interval = if brokers.broker(id).is_some() { LONG_INTERVAL } else { SHORT_INTERVAL };
        let mut names = role.topics();
        names.retain(|name| questions.claim(Question::Topic(Arc::clone(name)), interval));
        if !names.is_empty() {
            self.refresh_without(node, TopicSelection::Named { names, create: false }).await?;
        }
        match (role.verdict(id, &self.known()), role) {
            (Verdict::Wait, Role::Coordinator(kind, key)) => self.check_coordinator(id, *kind, key).await,
            (verdict, _) => Ok(verdict),
        }
    }

    async fn refresh_without(&self, node: Node, topics: TopicSelection) -> Result<(), Error> {
        let reply = self.query_others(node, METADATA_FROM, |_| metadata_request(&topics)).await?;
        let response = reply.decode()?;
        if response.error_code == 0 && !response.brokers.is_empty() {
            self.merge(&response, reply.version(), false);
        }
        Ok(())
    }

    async fn check_coordinator(&self, id: i32, kind: CoordinatorKind, key: &str) -> Result<Verdict, Error> {
        if self.0.questions.claim(Question::Coordinator(kind, key.to_owned()), LONG_INTERVAL) {
            let reply =
                self.query_others(Node::Broker(id), 0, |version| coordinators::request(kind, key, version)).await?;
            self.0.coordinators.put(kind, key, Arc::new(coordinators::found(&reply.decode()?, reply.version())?));
        }
        let has_moved = self.0.coordinators.get(kind, key).is_some_and(|coordinator| coordinator.id != id);
        Ok(if has_moved { Verdict::Replaced } else { Verdict::Wait })
    }

    /// Controllers stay registered while they are down, so only an election shows that one is.
    async fn ask_other_controllers(&self, node: Node, role: &Role) -> Result<Verdict, Error> {
        if !matches!(role, Role::Controller) {
            return Ok(Verdict::Wait);
        }
        let reply = self.query_others(node, DESCRIBE_CONTROLLERS_FROM, |_| self.describe_endpoints()).await?;
        let active = reply.decode()?.controller_id;
        Ok(if active < 0 || node == Node::Broker(active) { Verdict::Wait } else { Verdict::Replaced })
    }

    /// A bootstrap address may be an alias of any broker, so the departure of one says nothing about it.
    async fn check_bootstrap(&self, index: usize, metadata: &Metadata) -> Verdict {
        let (host, port) = &self.0.config.bootstrap[index];
        if metadata.brokers().any(|broker| broker.host == *host && broker.port == *port) {
            return Verdict::Wait;
        }
        let pool = self.dedicated_connections();
        let handshake = timeout(HANDSHAKE_TIMEOUT, pool.get(Node::Bootstrap(index), host, *port)).await;
        if handshake.is_ok() { Verdict::Wait } else { Verdict::Gone }
    }

    fn address_of(&self, node: Node) -> String {
        match node {
            Node::Bootstrap(index) => {
                let (host, port) = &self.0.config.bootstrap[index];
                format!("{host}:{port}")
            }
            Node::Broker(id) => match self.known().broker(id) {
                Some(broker) => format!("{}:{}", broker.host, broker.port),
                None => format!("broker {id}"),
            },
        }
    }
}

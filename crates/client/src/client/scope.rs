//! Handles for a report that must end in time, whichever brokers are down.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::Client;
use crate::admin::Admin;
use crate::call::Target;
use crate::config::ClientConfig;
use crate::connections::Node;
use crate::metadata::Broker;

/// The limits of one handle and its clones.
#[derive(Debug, Clone, Default)]
pub(super) struct Scope {
    deadline: Option<Instant>,
    skipped: Vec<i32>,
}

impl Client {
    fn deadline(&self) -> Option<Instant> {
        self.1.as_ref()?.deadline
    }

    /// The timeout of a call that starts now.
    pub(crate) fn api_timeout(&self) -> Duration {
        let left = self.deadline().map_or(Duration::MAX, |deadline| deadline - Instant::now());
        self.config().api_timeout.min(left)
    }

    /// Responses come in order, so the calls of other handles must not queue behind one that a deadline has cut short.
    pub(crate) fn on_abandoned_request(&self, broker: i32) {
        if self.deadline().is_some() {
            self.0.connections.release(|node| node == Node::Broker(broker));
        }
    }

    /// The cached address for a single attempt under a deadline. A metadata refresh may wait for other brokers, and that
    /// time must not count against this one.
    pub(crate) fn cached_route(&self, target: Target<'_>) -> Option<Arc<Broker>> {
        let Target::Broker(id) = target else { return None };
        self.deadline().and_then(|_| self.known().broker(id).cloned())
    }

    pub(super) fn skips(&self, broker: i32) -> bool {
        self.1.as_ref().is_some_and(|scope| scope.skipped.contains(&broker))
    }

    fn narrowed(&self, narrow: impl FnOnce(&mut Scope)) -> Self {
        let mut scope = self.1.as_deref().cloned().unwrap_or_default();
        narrow(&mut scope);
        Self(Arc::clone(&self.0), Some(Arc::new(scope)))
    }
}

/// For Milena's own crates.
#[doc(hidden)]
impl Admin {
    /// A handle whose calls time out after `time` from now, at the latest.
    #[must_use]
    pub fn within(&self, time: Duration) -> Self {
        let deadline = Instant::now().checked_add(time).into_iter().chain(self.client().deadline()).min();
        self.client().narrowed(|scope| scope.deadline = deadline).admin()
    }

    /// A handle that lists groups and transactions without these brokers, and avoids them where any broker will do.
    #[must_use]
    pub fn skipping(&self, brokers: &[i32]) -> Self {
        self.client().narrowed(|scope| scope.skipped.extend(brokers)).admin()
    }

    /// Whether a broker was passed to [`skipping`](Self::skipping).
    pub fn skips(&self, broker: i32) -> bool {
        self.client().skips(broker)
    }

    /// A client with connections of its own. A request that waits for the controller blocks its connection.
    #[must_use]
    pub fn detached(&self) -> Self {
        self.detached_with(Arc::clone(&self.client().0.config))
    }

    /// This handle if it has the [`handshake_id`](crate::ClientBuilder::handshake_id), or else a detached one that has it.
    #[must_use]
    pub fn with_handshake_id(self, handshake_id: Option<String>) -> Self {
        let config = &self.client().0.config;
        if config.handshake_id == handshake_id {
            return self;
        }
        self.detached_with(Arc::new(ClientConfig { handshake_id, ..ClientConfig::clone(config) }))
    }

    fn detached_with(&self, config: Arc<ClientConfig>) -> Self {
        let Client(inner, scope) = self.client();
        let Client(detached, _) = Client::from_shared(config, Arc::clone(&inner.environment));
        detached.metadata.store(inner.metadata.load_full());
        Client(detached, scope.clone()).admin()
    }
}

//! Tracks the connection on which each broker's last registration or heartbeat was accepted, for fast failover.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_api::Call;
use milena_metadata::{Broker, Image};
use milena_protocol::ApiKey;
use milena_protocol::messages::BrokerRegistrationRequest;
use milena_types::BrokerId;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Clones share the state.
#[derive(Clone, Default)]
pub(crate) struct HeartbeatConnections(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// Whether this controller is active, with fast failover.
    is_active: bool,
    open: BTreeMap<BrokerId, u64>,
}

impl HeartbeatConnections {
    /// The broker and the connection of a registration or heartbeat. Both requests begin with the broker id.
    pub(crate) fn identify(call: &Call<'_>) -> Option<(BrokerId, u64)> {
        let is_lifecycle = matches!(call.header.key, ApiKey::BROKER_REGISTRATION | ApiKey::BROKER_HEARTBEAT);
        let id = call.body.first_chunk().filter(|_| is_lifecycle)?;
        Some((BrokerId(i32::from_be_bytes(*id)), call.session.peer.id))
    }

    pub(crate) fn on_accepted(&self, (broker, connection): (BrokerId, u64)) {
        self.0.state.lock().open.insert(broker, connection);
    }

    pub(crate) fn on_closed(&self, connection: u64) {
        if self.0.state.lock().open.extract_if(.., |_, open| *open == connection).count() > 0 {
            self.0.changed.notify_waiters();
        }
    }

    pub(crate) fn set_active(&self, is_active: bool) {
        let mut state = self.0.state.lock();
        if state.is_active != is_active {
            *state = State { is_active, open: BTreeMap::new() };
            self.0.changed.notify_waiters();
        }
    }

    /// Whether a running broker would soon have a connection to this controller, and this one has none.
    pub(crate) fn is_missing(&self, broker: BrokerId) -> bool {
        let state = self.0.state.lock();
        state.is_active && !state.open.contains_key(&broker)
    }

    pub(crate) async fn until_missing(&self, broker: BrokerId) {
        loop {
            let changed = self.0.changed.notified();
            if self.is_missing(broker) {
                return;
            }
            changed.await;
        }
    }

    /// The registered broker that `request` shows to have ended: it has no connection, and a new process holds its
    /// addresses and the locks of its directories.
    pub(super) fn predecessor<'i>(
        &self,
        request: &BrokerRegistrationRequest<'_>,
        image: &'i Image,
    ) -> Option<&'i Broker> {
        let broker = image.cluster().broker(BrokerId(request.broker_id))?;
        let addresses = request.listeners.iter().map(|listener| (&*listener.host, listener.port));
        let is_replaced = broker.incarnation_id != request.incarnation_id
            && broker.directories.iter().any(|directory| request.log_dirs.contains(directory))
            && broker.listeners.iter().map(|listener| (&*listener.host, listener.port)).eq(addresses);
        (is_replaced && self.is_missing(broker.id)).then_some(broker)
    }
}

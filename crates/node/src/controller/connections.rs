//! Tracks the connection on which each broker's last registration or heartbeat was accepted, for fast failover.

use std::collections::{BTreeMap, BTreeSet};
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
    /// The brokers that have refused a connection since their last accepted request.
    refusing: BTreeSet<BrokerId>,
}

impl State {
    fn is_missing(&self, broker: BrokerId) -> bool {
        self.is_active && !self.open.contains_key(&broker)
    }
}

impl HeartbeatConnections {
    /// The broker and the connection of a registration or heartbeat. Both requests begin with the broker id.
    pub(crate) fn identify(call: &Call<'_>) -> Option<(BrokerId, u64)> {
        let is_lifecycle = matches!(call.header.key, ApiKey::BROKER_REGISTRATION | ApiKey::BROKER_HEARTBEAT);
        let id = call.body.first_chunk().filter(|_| is_lifecycle)?;
        Some((BrokerId(i32::from_be_bytes(*id)), call.session.peer.id))
    }

    pub(crate) fn on_accepted(&self, (broker, connection): (BrokerId, u64)) {
        let mut state = self.0.state.lock();
        state.open.insert(broker, connection);
        state.refusing.remove(&broker);
    }

    /// Records a broker's refusal of a connection. Returns whether it counts, because the broker is still missing.
    pub(crate) fn on_refused(&self, broker: BrokerId) -> bool {
        let mut state = self.0.state.lock();
        state.is_missing(broker) && state.refusing.insert(broker)
    }

    /// Whether a broker has not been heard since it has refused a connection.
    pub(crate) fn is_refusing(&self, broker: BrokerId) -> bool {
        self.0.state.lock().refusing.contains(&broker)
    }

    pub(crate) fn on_closed(&self, connection: u64) {
        if self.0.state.lock().open.extract_if(.., |_, open| *open == connection).count() > 0 {
            self.0.changed.notify_waiters();
        }
    }

    pub(crate) fn set_active(&self, is_active: bool) {
        let mut state = self.0.state.lock();
        if state.is_active != is_active {
            *state = State { is_active, ..State::default() };
            self.0.changed.notify_waiters();
        }
    }

    /// Whether a running broker would soon have a connection to this controller, and this one has none.
    pub(crate) fn is_missing(&self, broker: BrokerId) -> bool {
        self.0.state.lock().is_missing(broker)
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

    /// The registered broker that `request` shows to have ended: it has no connection, and a new process has its id.
    /// That process holds its addresses and the locks of its directories, or else the broker refuses connections.
    pub(super) fn predecessor<'i>(
        &self,
        request: &BrokerRegistrationRequest<'_>,
        image: &'i Image,
    ) -> Option<&'i Broker> {
        let broker = image.cluster().broker(BrokerId(request.broker_id))?;
        let addresses = request.listeners.iter().map(|listener| (&*listener.host, listener.port));
        let is_in_its_place = broker.directories.iter().any(|directory| request.log_dirs.contains(directory))
            && broker.listeners.iter().map(|listener| (&*listener.host, listener.port)).eq(addresses);
        let has_ended = self.is_missing(broker.id) && (is_in_its_place || self.is_refusing(broker.id));
        (has_ended && broker.incarnation_id != request.incarnation_id).then_some(broker)
    }
}

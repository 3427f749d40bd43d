//! Server startup and shutdown.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use milena_runtime::Env;
use milena_security::NodeSecurity;
use tokio::sync::mpsc;

use crate::limits::Connections;
use crate::listener_set::ListenerSet;
use crate::reactor::{ReactorHandle, ReactorSetup};
use crate::state::ServerState;
use crate::{ListenerConfig, NetConfig, NetError, Service};

/// Maximum number of accepted connections queued for a reactor. Accepting pauses while the queue is full.
const MAX_QUEUED_CONNECTIONS: usize = 256;

/// Bound listening sockets. Connections wait in the backlog, or are refused, until [`BoundServer::start`].
pub struct BoundServer {
    env: Env,
    listeners: Arc<ListenerSet>,
    shared: Arc<ServerState>,
}

/// A running server. Dropping it stops it without waiting for requests in flight.
pub struct Server {
    addresses: Vec<(Arc<str>, SocketAddr)>,
    connections: Arc<Connections>,
    reactors: Vec<ReactorHandle>,
}

impl BoundServer {
    /// Opens the listening sockets, all or none.
    ///
    /// # Errors
    /// [`NetError`] for the first listener that fails.
    pub fn bind(config: NetConfig, env: &Env) -> Result<Self, NetError> {
        for ListenerConfig { name, .. } in &config.listeners {
            env.security().listener(name).map_err(|error| NetError::Security { listener: Arc::clone(name), error })?;
        }
        let listeners = Arc::new(ListenerSet::bind(&config, env)?);
        Ok(Self { env: env.clone(), listeners, shared: Arc::new(ServerState::new(config, env)) })
    }

    /// Names and addresses of the listeners, with the bound ports.
    pub fn local_addrs(&self) -> Vec<(Arc<str>, SocketAddr)> {
        self.listeners.addresses()
    }

    /// The listeners, which can be changed while the server runs.
    pub fn listeners(&self) -> Arc<ListenerSet> {
        Arc::clone(&self.listeners)
    }

    /// The connection limits, which can be changed while the server runs.
    pub fn limits(&self) -> Arc<Connections> {
        Arc::clone(&self.shared.connections)
    }

    /// The security of the listeners. This crate does their TLS, and the service must do their SASL.
    pub fn security(&self) -> &Arc<NodeSecurity> {
        &self.shared.security
    }

    /// Reports the memory and the reactors in the node's metrics. Only one server of a node can do so.
    pub fn report_load(&self) {
        self.env.metrics().register(Arc::clone(&self.shared));
    }

    /// Number of reactors to start.
    pub fn reactors(&self) -> usize {
        self.shared.placement.reactors()
    }

    /// Starts the reactors, which accept and serve connections until [`Server::shutdown`]. Each is a thread, or a local task in the
    /// simulator.
    ///
    /// # Errors
    /// [`NetError::Reactor`], or with [`NetConfig::refuse_until_started`] those of [`bind`](Self::bind). No reactor is
    /// left running.
    pub fn start<S: Service>(self, service: Arc<S>) -> Result<Server, NetError> {
        if self.shared.config.refuse_until_started {
            self.listeners.listen()?;
        }
        let listeners = self.listeners.take_new();
        let count = self.reactors();
        let mut server = Server { addresses: self.local_addrs(), connections: self.limits(), reactors: Vec::new() };
        let (queues, receivers): (Vec<_>, Vec<_>) = (0..count).map(|_| mpsc::channel(MAX_QUEUED_CONNECTIONS)).unzip();
        let queues: Arc<[_]> = queues.into();
        let (move_queues, moved): (Vec<_>, Vec<_>) = (0..count).map(|_| mpsc::unbounded_channel()).unzip();
        let move_queues: Arc<[_]> = move_queues.into();
        let mut assigned: Vec<Vec<_>> = (0..count).map(|_| Vec::new()).collect();
        for (index, listener) in listeners.into_iter().enumerate() {
            assigned[index % count].push(listener);
        }
        for (index, ((accepted, moved), listeners)) in receivers.into_iter().zip(moved).zip(assigned).enumerate() {
            let setup = ReactorSetup {
                index,
                shared: Arc::clone(&self.shared),
                service: Arc::clone(&service),
                listeners,
                all_listeners: Arc::clone(&self.listeners),
                accepted,
                queues: Arc::clone(&queues),
                moved,
                move_queues: Arc::clone(&move_queues),
            };
            let reactor = if self.env.is_simulated() { Ok(setup.spawn_local()) } else { setup.spawn_thread() };
            server.reactors.push(reactor.map_err(NetError::Reactor)?);
        }
        Ok(server)
    }
}

impl Server {
    /// Names and addresses of the listeners that the server started with.
    pub fn local_addrs(&self) -> &[(Arc<str>, SocketAddr)] {
        &self.addresses
    }

    /// Stops accepting and reading, and waits up to `timeout` for in-flight requests to finish and their responses to be sent.
    /// Returns when all sockets are closed and all reactors have exited.
    pub async fn shutdown(mut self, timeout: Duration) {
        self.reactors.iter_mut().for_each(|reactor| reactor.request_stop(timeout));
        for reactor in &mut self.reactors {
            reactor.exited().await;
        }
    }

    /// Number of open connections.
    pub fn connections(&self) -> usize {
        self.connections.total()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.reactors.iter_mut().for_each(|reactor| reactor.request_stop(Duration::ZERO));
        self.reactors.drain(..).for_each(ReactorHandle::join);
    }
}

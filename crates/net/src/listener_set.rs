//! The listeners of a server, which can be added and removed while it runs.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use milena_runtime::Env;
use tokio::sync::{Notify, watch};

use crate::limits::lock;
use crate::listener::Listener;
use crate::{ListenerConfig, NetConfig, NetError};

/// Limit on the wait for a reactor to close a removed listener's socket.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

/// The open listeners of a server.
pub struct ListenerSet {
    config: NetConfig,
    env: Env,
    open: Mutex<Vec<Entry>>,
    added: Notify,
}

struct Entry {
    name: Arc<str>,
    address: SocketAddr,
    /// Until a reactor takes it.
    listener: Option<Listener>,
    /// Dropping it signals the [`Removal`].
    open: watch::Sender<()>,
    /// Disconnects when the reactor that took the socket has closed it.
    closed: Option<mpsc::Receiver<()>>,
}

/// A listener for a reactor to accept from.
pub(crate) struct NewListener {
    pub(crate) listener: Listener,
    pub(crate) removal: Removal,
    /// To be dropped after the socket.
    pub(crate) port_guard: mpsc::Sender<()>,
}

/// Signals to an accept loop and its connections that their listener was removed.
#[derive(Clone)]
pub(crate) struct Removal(watch::Receiver<()>);

impl Removal {
    pub(crate) fn has_happened(&self) -> bool {
        self.0.has_changed().is_err()
    }

    pub(crate) async fn wait(mut self) {
        _ = self.0.changed().await;
    }
}

impl ListenerSet {
    /// Binds the listeners of `config`, all or none.
    pub(crate) fn bind(config: &NetConfig, env: &Env) -> Result<Self, NetError> {
        let set = Self { config: config.clone(), env: env.clone(), open: Mutex::default(), added: Notify::new() };
        for listener in &config.listeners {
            set.insert(Listener::bind(listener, config, env.network())?);
        }
        Ok(set)
    }

    /// Opens a listener, whose security must be loaded already. Returns the bound address.
    ///
    /// # Errors
    /// When the address cannot be bound.
    pub fn add(&self, listener: &ListenerConfig) -> Result<SocketAddr, NetError> {
        let listener = Listener::bind(listener, &self.config, self.env.network())?;
        let address = listener.address;
        listener.listen(&self.config)?;
        self.insert(listener);
        self.added.notify_one();
        Ok(address)
    }

    /// Lets connections wait in the backlog until the server starts, despite [`NetConfig::refuse_until_started`].
    ///
    /// # Errors
    /// When another process has taken a port since it was bound.
    pub fn listen(&self) -> Result<(), NetError> {
        lock(&self.open).iter().filter_map(|entry| entry.listener.as_ref()).try_for_each(|it| it.listen(&self.config))
    }

    /// Closes a listener, and its connections with the next sweep. Its security may be unloaded only afterwards.
    /// Blocks until the port can be bound again, so a reactor must not call it.
    pub fn remove(&self, name: &str) {
        let removed = lock(&self.open).extract_if(.., |entry| *entry.name == *name).next();
        let closed = removed.and_then(|entry| entry.closed);
        // A simulated reactor runs on this thread.
        if let Some(closed) = closed.filter(|_| !self.env.is_simulated()) {
            _ = closed.recv_timeout(CLOSE_TIMEOUT);
        }
    }

    fn insert(&self, listener: Listener) {
        let (name, address) = (Arc::clone(&listener.name), listener.address);
        lock(&self.open).push(Entry {
            name,
            address,
            listener: Some(listener),
            open: watch::Sender::new(()),
            closed: None,
        });
    }

    pub(crate) fn addresses(&self) -> Vec<(Arc<str>, SocketAddr)> {
        lock(&self.open).iter().map(|entry| (Arc::clone(&entry.name), entry.address)).collect()
    }

    /// Takes the listeners that have no accept loop.
    pub(crate) fn take_new(&self) -> Vec<NewListener> {
        let take = |entry: &mut Entry| {
            let listener = entry.listener.take()?;
            let (port_guard, closed) = mpsc::channel();
            entry.closed = Some(closed);
            Some(NewListener { listener, removal: Removal(entry.open.subscribe()), port_guard })
        };
        lock(&self.open).iter_mut().filter_map(take).collect()
    }

    /// Waits until a listener is added. Only one waiter wakes up.
    pub(crate) async fn added(&self) {
        self.added.notified().await;
    }
}

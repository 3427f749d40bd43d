//! A connection pool: at most one connection per broker, opened on demand, with backoff after a failure.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rustc_hash::FxHashMap;
use tokio::sync::SetOnce;
use tokio::task::{AbortHandle, JoinHandle};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::abort_on_drop::AbortOnDrop;
use crate::config::ClientConfig;
use crate::connection::Connection;
use crate::environment::Environment;
use crate::error::Error;

/// The remote end of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Node {
    /// The address at this index in `bootstrap.servers`.
    Bootstrap(usize),
    /// The broker with this id.
    Broker(i32),
}

/// Cheap to clone; clones share the pool.
#[derive(Debug, Clone)]
pub(crate) struct Connections(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    config: Arc<ClientConfig>,
    environment: Arc<Environment>,
    slots: Mutex<FxHashMap<Node, Arc<Slot>>>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
    /// The connection tasks of this pool and of all pools that [`Connections::new_pool`] made from it.
    all_tasks: Arc<Mutex<Vec<(Node, AbortHandle)>>>,
    /// Not a `watch` channel, which wakes its waiters in random order.
    closed: SetOnce<()>,
}

/// A node's connection. The task that connects holds `attempts`, so that other callers wait instead of opening more
/// connections.
#[derive(Debug, Default)]
struct Slot {
    open: Mutex<Option<Connection>>,
    /// The total number of failed attempts.
    failed: AtomicU64,
    attempts: tokio::sync::Mutex<Attempts>,
}

#[derive(Debug, Default)]
struct Attempts {
    failures: u32,
    not_before: Option<Instant>,
    /// The error of the last attempt.
    last: Option<Error>,
}

impl Connections {
    pub(crate) fn new(config: Arc<ClientConfig>, environment: Arc<Environment>) -> Self {
        Self::with_task_registry(config, environment, Arc::default())
    }

    fn with_task_registry(
        config: Arc<ClientConfig>,
        environment: Arc<Environment>,
        all_tasks: Arc<Mutex<Vec<(Node, AbortHandle)>>>,
    ) -> Self {
        let (slots, tasks, closed) = (Mutex::default(), Mutex::default(), SetOnce::new());
        Self(Arc::new(Shared { config, environment, slots, tasks, all_tasks, closed }))
    }

    /// Creates an empty pool with the same settings.
    pub(crate) fn new_pool(&self) -> Self {
        Self::with_task_registry(
            Arc::clone(&self.0.config),
            Arc::clone(&self.0.environment),
            Arc::clone(&self.0.all_tasks),
        )
    }

    /// Stops handing out the connections to the selected nodes. Requests that already use them continue.
    pub(crate) fn release(&self, selected: impl Fn(Node) -> bool) {
        for (_, slot) in self.0.slots.lock().iter().filter(|(node, _)| selected(**node)) {
            *slot.open.lock() = None;
        }
    }

    /// Closes the connections to some nodes in every pool of the client. Their requests fail with a retriable error.
    pub(crate) fn disconnect(&self, selected: impl Fn(Node) -> bool) {
        self.release(&selected);
        for (_, task) in self.0.all_tasks.lock().iter().filter(|(node, _)| selected(*node)) {
            task.abort();
        }
    }

    /// The node's connection if it is open, and is to this address.
    pub(crate) fn opened(&self, node: Node, host: &str, port: u16) -> Option<Connection> {
        let slot = Arc::clone(self.0.slots.lock().get(&node)?);
        slot.get(host, port)
    }

    /// Returns the node's connection, and opens one if needed. Connects in a task, because other callers wait for the
    /// attempt and must not depend on this future being polled. Dropping this future aborts the task.
    pub(crate) async fn get(&self, node: Node, host: &str, port: u16) -> Result<Connection, Error> {
        let slot = Arc::clone(self.0.slots.lock().entry(node).or_default());
        if let Some(connection) = slot.get(host, port) {
            return Ok(connection);
        }
        let (shared, host) = (Arc::clone(&self.0), host.to_owned());
        AbortOnDrop::spawn(async move { shared.connect_unless_closed(node, &slot, &host, port).await }).await
    }

    /// Whether the node is in reconnect backoff after a recent failure.
    pub(crate) fn is_backing_off(&self, node: Node) -> bool {
        let Some(slot) = self.0.slots.lock().get(&node).cloned() else { return false };
        let attempts = slot.attempts.try_lock();
        attempts.is_ok_and(|attempts| attempts.not_before.is_some_and(|not_before| not_before > Instant::now()))
    }

    pub(crate) fn check_open(&self) -> Result<(), Error> {
        self.0.check_open()
    }

    /// Releases all connections and waits for their tasks. Aborts tasks that still run after `grace_period`.
    pub(crate) async fn close(&self, grace_period: Duration) {
        // Closing twice is allowed.
        let _ = self.0.closed.set(());
        let deadline = Instant::now() + grace_period;
        self.0.slots.lock().clear();
        let tasks = std::mem::take(&mut *self.0.tasks.lock());
        for mut task in tasks {
            if timeout_at(deadline, &mut task).await.is_err() {
                task.abort();
                // The task has finished or was aborted, so the result does not matter.
                let _ = task.await;
            }
        }
    }
}

impl Shared {
    async fn connect_unless_closed(&self, node: Node, slot: &Slot, host: &str, port: u16) -> Result<Connection, Error> {
        tokio::select! {
            biased;
            _ = self.closed.wait() => Err(Error::Closed),
            connected = self.connect(node, slot, host, port) => connected,
        }
    }

    async fn connect(&self, node: Node, slot: &Slot, host: &str, port: u16) -> Result<Connection, Error> {
        let failed = slot.failed.load(Ordering::Acquire);
        let mut attempts = slot.attempts.lock().await;
        if let Some(connection) = slot.get(host, port) {
            return Ok(connection);
        }
        // If an attempt failed while this caller waited for the lock, return its error.
        if let Some(error) = attempts.last.clone().filter(|_| slot.failed.load(Ordering::Acquire) != failed) {
            return Err(error);
        }
        if let Some(not_before) = attempts.not_before {
            sleep_until(not_before).await;
        }
        self.check_open()?;
        let mut rng = self.environment.fork_rng();
        let setup_timeout = self.config.connect_timeout.after(attempts.failures + 1, &mut rng);
        match Connection::open(&self.environment, host, port, &self.config, setup_timeout).await {
            Ok((connection, task)) => {
                *attempts = Attempts::default();
                self.register_task(node, task)?;
                *slot.open.lock() = Some(connection.clone());
                Ok(connection)
            }
            Err(error) => {
                attempts.failures += 1;
                let wait = self.config.reconnect_backoff.after(attempts.failures, &mut rng);
                (attempts.not_before, attempts.last) = (Some(Instant::now() + wait), Some(error.clone()));
                slot.failed.fetch_add(1, Ordering::Release);
                Err(error)
            }
        }
    }

    fn register_task(&self, node: Node, task: JoinHandle<()>) -> Result<(), Error> {
        let mut all_tasks = self.all_tasks.lock();
        all_tasks.retain(|(_, task)| !task.is_finished());
        all_tasks.push((node, task.abort_handle()));
        let mut tasks = self.tasks.lock();
        tasks.retain(|task| !task.is_finished());
        tasks.push(task);
        self.check_open()
    }

    fn check_open(&self) -> Result<(), Error> {
        if self.closed.initialized() { Err(Error::Closed) } else { Ok(()) }
    }
}

impl Slot {
    fn get(&self, host: &str, port: u16) -> Option<Connection> {
        let mut open = self.open.lock();
        let is_usable = |connection: &&mut Connection| !connection.is_closed() && connection.is_to(host, port);
        if let Some(connection) = open.as_mut().filter(is_usable) {
            return Some(connection.clone());
        }
        *open = None;
        None
    }
}

//! The environment that a node is started with.

mod resolver;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use milena_io::objects::ObjectStore;
use milena_io::{Clock, Disk, RealClock, RealDisk, RealRng, Rng, SimRng};
use milena_memory::{Budget, Share, Use};
use milena_metrics::Registry;
use milena_rpc::{Connector, SecuredConnector, TcpConnector};
use milena_security::{NodeSecurity, Properties, Target};
use parking_lot::Mutex;

use self::resolver::ClusterConnector;
pub use self::resolver::Resolver;
use crate::fatal::FatalErrors;
use crate::network::Network;
use crate::simulated_pools::{Scheduler, SimulatedPools};
use crate::task::{Shutdown, Start, Task};
use crate::task_pool::TaskPool;
use crate::thread_pool::ThreadPool;

/// One node's clock, disk, network, random numbers and executors. Clones share them.
#[derive(Clone)]
pub struct Env {
    clock: Arc<dyn Clock>,
    /// `None` for TCP.
    connector: Option<Arc<dyn Connector>>,
    disk: Arc<dyn Disk>,
    fatal: FatalErrors,
    memory: Budget,
    metrics: Registry,
    network: Option<Arc<dyn Network>>,
    object_store: Option<Arc<dyn ObjectStore>>,
    /// `None` until the node knows its cluster.
    resolver: Option<Arc<Resolver>>,
    rng: EnvRng,
    security: Arc<NodeSecurity>,
    /// `Some` if tasks and jobs run on the caller's thread.
    simulated: Option<SimulatedPools>,
}

impl Env {
    /// The machine's clock, disk and random numbers, with real threads.
    pub fn real() -> Self {
        Self::threaded(Arc::new(RealClock::new()), Arc::new(RealDisk::new()))
    }

    /// Real threads and random numbers, with the given clock and disk.
    pub fn threaded(clock: Arc<dyn Clock>, disk: Arc<dyn Disk>) -> Self {
        let (fatal, memory, metrics, security) = Default::default();
        Self {
            clock,
            connector: None,
            disk,
            fatal,
            memory,
            metrics,
            network: None,
            object_store: None,
            resolver: None,
            rng: EnvRng(None),
            security,
            simulated: None,
        }
    }

    /// Runs every task and job as a local task of the calling thread's tokio runtime, with seeded random numbers.
    pub fn simulated(clock: Arc<dyn Clock>, disk: Arc<dyn Disk>, seed: u64) -> Self {
        let rng = EnvRng(Some(Arc::new(Mutex::new(SimRng::new(seed)))));
        Self { rng, simulated: Some(SimulatedPools::default()), ..Self::threaded(clock, disk) }
    }

    /// Replaces the operating system's sockets with a simulated network.
    #[must_use]
    pub fn with_network(self, network: Arc<dyn Network>) -> Self {
        Self { network: Some(network), ..self }
    }

    /// The simulated network, or `None` for the operating system's sockets.
    pub fn network(&self) -> Option<&dyn Network> {
        self.network.as_deref()
    }

    /// Replaces the object store that the configuration names.
    #[must_use]
    pub fn with_object_store(self, store: Arc<dyn ObjectStore>) -> Self {
        Self { object_store: Some(store), ..self }
    }

    /// The simulated object store, or `None` for the configured one.
    pub fn object_store(&self) -> Option<&Arc<dyn ObjectStore>> {
        self.object_store.as_ref()
    }

    /// Replaces TCP for connections to other nodes.
    #[must_use]
    pub fn with_connector(self, connector: Arc<dyn Connector>) -> Self {
        Self { connector: Some(connector), ..self }
    }

    /// Makes connections within the cluster use a [`Resolver`], and check that they reach a node of this cluster.
    #[must_use]
    pub fn with_cluster_id(self, cluster_id: &str) -> Self {
        Self { resolver: Some(Arc::new(Resolver::new(self.clone(), cluster_id.to_owned()))), ..self }
    }

    /// The addresses of the cluster's other nodes; `None` without a [cluster id](Self::with_cluster_id).
    pub fn resolver(&self) -> Option<&Resolver> {
        self.resolver.as_deref()
    }

    /// Opens plain streams to any host. Use it on a reactor, or in a task of
    /// [`spawn_networked`](Self::spawn_networked).
    pub fn connector(&self) -> Arc<dyn Connector> {
        self.connector_with(TcpConnector::default())
    }

    /// Opens plain streams to the cluster's other nodes.
    pub fn cluster_connector(&self) -> Arc<dyn Connector> {
        self.with_resolver(self.connector())
    }

    /// Opens connections with the security of the inter-broker listener, and these socket options if the network is real.
    pub fn broker_connector(&self, tcp: TcpConnector) -> Arc<dyn Connector> {
        self.secured(self.with_resolver(self.connector_with(tcp)), Target::Broker)
    }

    /// Opens connections with the security of the first controller listener.
    pub fn controller_connector(&self) -> Arc<dyn Connector> {
        self.secured(self.cluster_connector(), Target::Controller)
    }

    fn secured(&self, inner: Arc<dyn Connector>, target: Target) -> Arc<dyn Connector> {
        let security = Arc::clone(&self.security);
        Arc::new(SecuredConnector { inner, security: move || security.client(target) })
    }

    fn with_resolver(&self, inner: Arc<dyn Connector>) -> Arc<dyn Connector> {
        match &self.resolver {
            Some(resolver) => Arc::new(ClusterConnector { inner, resolver: Arc::clone(resolver) }),
            None => inner,
        }
    }

    fn connector_with(&self, tcp: TcpConnector) -> Arc<dyn Connector> {
        self.connector.clone().unwrap_or_else(|| Arc::new(tcp))
    }

    /// Sets the TLS and SASL of the node's listeners. Without it, all are PLAINTEXT.
    #[must_use]
    pub fn with_security(self, security: NodeSecurity) -> Self {
        Self { security: Arc::new(security), ..self }
    }

    /// The TLS and SASL of the node's listeners.
    pub fn security(&self) -> &Arc<NodeSecurity> {
        &self.security
    }

    /// Calls [`NodeSecurity::reload`], which reads files, and logs the outcome.
    pub fn reload_stores(&self, properties: Option<&Properties>) {
        for (listener, outcome) in self.security.reload(properties) {
            match outcome {
                Ok(()) => tracing::info!(%listener, "reloaded the TLS stores"),
                Err(error) => tracing::warn!(%listener, "keeping the previous TLS stores: {error}"),
            }
        }
    }

    /// Has the node's components register with `metrics`.
    #[must_use]
    pub fn with_metrics(self, metrics: Registry) -> Self {
        Self { metrics, ..self }
    }

    /// The components that have metrics.
    pub fn metrics(&self) -> &Registry {
        &self.metrics
    }

    /// Has the node's components take their memory from `memory`.
    #[must_use]
    pub fn with_memory(self, memory: Budget) -> Self {
        Self { memory, ..self }
    }

    /// The node's memory for one use.
    pub fn memory(&self, purpose: Use) -> &Share {
        self.memory.share(purpose)
    }

    /// The clock.
    pub fn clock(&self) -> &Arc<dyn Clock> {
        &self.clock
    }

    /// The wall clock, in ms since 1970.
    #[inline]
    pub fn now_ms(&self) -> i64 {
        self.clock.now_ms()
    }

    /// The monotonic clock.
    #[inline]
    pub fn monotonic(&self) -> Duration {
        self.clock.monotonic()
    }

    /// The disk.
    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    /// A source of random numbers. Each draw is a system call in production, so seed a [`SimRng`] from it on hot paths.
    pub fn rng(&self) -> EnvRng {
        self.rng.clone()
    }

    /// The node's fatal error.
    pub fn fatal(&self) -> &FatalErrors {
        &self.fatal
    }

    /// Whether everything runs on one thread, so that a task must not block for time to pass or start threads.
    pub fn is_simulated(&self) -> bool {
        self.simulated.is_some()
    }

    /// The pools of a simulated node.
    pub fn simulated_pools(&self) -> Option<&SimulatedPools> {
        self.simulated.as_ref()
    }

    /// How many threads can run at once.
    pub fn cores(&self) -> usize {
        if self.is_simulated() { 1 } else { std::thread::available_parallelism().map_or(1, usize::from) }
    }

    /// Starts a background loop on a thread of its own, where it may block on the disk. A panic in it is fatal to the
    /// node.
    ///
    /// # Errors
    /// When no thread can be started.
    pub fn spawn<F>(&self, name: &str, run: impl FnOnce(Shutdown) -> F + Send + 'static) -> io::Result<Task<F::Output>>
    where
        F: Future<Output: Send> + 'static,
    {
        self.spawn_with(name, false, run)
    }

    /// Like [`spawn`](Self::spawn), for a loop that uses sockets. Its runtime takes a few file descriptors.
    ///
    /// # Errors
    /// When no thread can be started, or no file descriptor is left.
    pub fn spawn_networked<F>(
        &self,
        name: &str,
        run: impl FnOnce(Shutdown) -> F + Send + 'static,
    ) -> io::Result<Task<F::Output>>
    where
        F: Future<Output: Send> + 'static,
    {
        self.spawn_with(name, true, run)
    }

    fn spawn_with<F>(
        &self,
        name: &str,
        networked: bool,
        run: impl FnOnce(Shutdown) -> F + Send + 'static,
    ) -> io::Result<Task<F::Output>>
    where
        F: Future<Output: Send> + 'static,
    {
        let guard = self.fatal.guard(name.to_owned());
        let run: Start<F::Output> = Box::new(|shutdown| Box::pin(run(shutdown)));
        if self.is_simulated() { Ok(Task::local(guard, run)) } else { Task::thread(name, networked, guard, run) }
    }

    /// A pool of up to `max_threads` threads with this name, for jobs that block.
    pub fn pool(&self, name: &'static str, max_threads: usize) -> ThreadPool {
        ThreadPool::new(name, max_threads, self.scheduler(name))
    }

    /// A pool of up to `max_threads` threads with this name, for async tasks that compute.
    pub fn task_pool(&self, name: &'static str, max_threads: usize) -> TaskPool {
        TaskPool::new(name, max_threads, self.fatal.clone(), self.scheduler(name))
    }

    fn scheduler(&self, pool: &'static str) -> Option<Scheduler> {
        self.simulated.as_ref().map(|pools| pools.scheduler(pool, self.rng().next_u64()))
    }
}

/// The kernel's random numbers, or the seeded ones of a simulated node.
#[derive(Clone)]
pub struct EnvRng(Option<Arc<Mutex<SimRng>>>);

impl Rng for EnvRng {
    fn next_u64(&mut self) -> u64 {
        self.0.as_ref().map_or_else(|| RealRng.next_u64(), |seeded| seeded.lock().next_u64())
    }

    fn fill(&mut self, buf: &mut [u8]) {
        match &self.0 {
            Some(seeded) => seeded.lock().fill(buf),
            None => RealRng.fill(buf),
        }
    }
}

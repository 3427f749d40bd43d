//! The client's sources of nondeterminism: the network, the wall clock and random numbers.

use std::sync::Arc;
use std::{fmt, io};

use fastrand::Rng;
use milena_rpc::{Connecting, Connector};
use milena_security::ClientSecurity;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};

/// Replaces a client's network, wall clock or random seed; see [`ClientBuilder::build_with`](crate::ClientBuilder::build_with).
/// The defaults are TCP, the system clock and a random seed.
///
/// With all three replaced, a client is deterministic on a current-thread tokio runtime with paused time: the same
/// calls and responses give the same requests at the same times.
///
/// ```
/// use milena_client::{Client, Environment};
///
/// # fn example() -> Result<(), milena_client::Error> {
/// let start = tokio::time::Instant::now();
/// let environment = Environment::default()
///     // Any `AsyncRead + AsyncWrite` stream will do, such as a simulated one.
///     .connector(|host, port| tokio::net::TcpStream::connect((host, port)))
///     .wall_clock(move || 1_700_000_000_000 + start.elapsed().as_millis() as i64)
///     .seed(7);
/// let client = Client::builder().bootstrap_servers("broker-1:9092").build_with(environment)?;
/// # Ok(())
/// # }
/// ```
pub struct Environment {
    /// `None` for TCP with the client's socket settings.
    pub(crate) connector: Option<Arc<dyn Connector>>,
    /// The stores and credentials, which are read when the client is built.
    pub(crate) security: ClientSecurity,
    /// Whether the client asks other brokers about an overdue request.
    pub(crate) checks_overdue: bool,
    wall_clock: Box<dyn Fn() -> i64 + Send + Sync>,
    rng: Mutex<Rng>,
}

impl Default for Environment {
    #[expect(clippy::disallowed_methods, reason = "the default seed")]
    fn default() -> Self {
        Self {
            connector: None,
            security: ClientSecurity::default(),
            checks_overdue: true,
            wall_clock: Box::new(system_time_ms),
            rng: Mutex::new(Rng::new()),
        }
    }
}

impl fmt::Debug for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Environment").field("connector", &self.connector).finish_non_exhaustive()
    }
}

impl Environment {
    /// Opens streams with `connect`, which gets the host and port of a bootstrap or advertised address. The client then
    /// does no DNS lookup, and ignores `send.buffer.bytes` and `receive.buffer.bytes`.
    #[must_use]
    pub fn connector<F, S>(mut self, connect: impl Fn(String, u16) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = io::Result<S>> + Send + 'static,
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        self.connector = Some(Arc::new(FnConnector(connect)));
        self
    }

    /// For Milena's mirrors: opens streams as the node does.
    #[doc(hidden)]
    #[must_use]
    pub fn node_connector(mut self, connector: Arc<dyn Connector>) -> Self {
        self.connector = Some(connector);
        self
    }

    /// For Milena's simulator: waits for a silent broker until the request times out, as Java and librdkafka do.
    #[doc(hidden)]
    #[must_use]
    pub fn without_overdue_checks(mut self) -> Self {
        self.checks_overdue = false;
        self
    }

    /// Reads the time from `now_ms`, in milliseconds since the Unix epoch. It is used for record timestamps and for
    /// `auto.offset.reset=by_duration`. Timeouts and backoffs use tokio's clock.
    #[must_use]
    pub fn wall_clock(mut self, now_ms: impl Fn() -> i64 + Send + Sync + 'static) -> Self {
        self.wall_clock = Box::new(now_ms);
        self
    }

    /// Seeds backoff jitter, the choice of brokers and partitions, and group member ids. Clients of one cluster need
    /// different seeds, or their member ids can collide.
    #[must_use]
    pub fn seed(mut self, seed: u64) -> Self {
        self.rng = Mutex::new(Rng::with_seed(seed));
        self
    }

    pub(crate) fn now_ms(&self) -> i64 {
        (self.wall_clock)()
    }

    /// A new generator derived from the seed. Code on the hot path keeps one, to avoid this lock.
    pub(crate) fn fork_rng(&self) -> Rng {
        self.rng.lock().fork()
    }
}

#[expect(clippy::disallowed_methods, reason = "the default wall clock")]
fn system_time_ms() -> i64 {
    let since_epoch = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    i64::try_from(since_epoch.as_millis()).unwrap_or(i64::MAX)
}

struct FnConnector<C>(C);

impl<C> fmt::Debug for FnConnector<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FnConnector")
    }
}

impl<C, F, S> Connector for FnConnector<C>
where
    C: Fn(String, u16) -> F + Send + Sync,
    F: Future<Output = io::Result<S>> + Send + 'static,
    S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
{
    fn connect<'a>(&'a self, host: &'a str, port: u16) -> Connecting<'a> {
        let connecting = (self.0)(host.to_owned(), port);
        Box::pin(async move { Ok(milena_rpc::plain_transport(connecting.await?)) })
    }
}

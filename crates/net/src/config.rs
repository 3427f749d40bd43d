//! A server's listeners and all limits of this crate, with their Kafka config names. Configs are parsed and validated
//! elsewhere.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// One entry of `listeners`.
#[derive(Debug, Clone)]
pub struct ListenerConfig {
    /// The listener's name, such as `PLAINTEXT` or `CONTROLLER`.
    pub name: Arc<str>,
    /// Host name or address; empty binds every interface.
    pub host: String,
    /// Port; 0 lets the system choose, see [`BoundServer::local_addrs`](crate::BoundServer::local_addrs).
    pub port: u16,
}

/// Limits on the number and rate of connections.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// Maximum open connections. Further ones wait to be accepted (`max.connections`).
    pub max: usize,
    /// Maximum open connections from one address. Further ones are closed (`max.connections.per.ip`).
    pub max_per_ip: usize,
    /// Exceptions to `max_per_ip` (`max.connections.per.ip.overrides`).
    pub per_ip_overrides: HashMap<IpAddr, usize>,
    /// New connections per second; further ones are delayed (`max.connection.creation.rate`).
    pub max_rate: u32,
    /// A rate allows a burst of this time's worth of connections (`quota.window.num` less one, of `quota.window.size.seconds`).
    pub rate_window: Duration,
    /// The longest delay of one connection for a rate (`quota.window.size.seconds`).
    pub max_rate_delay: Duration,
    /// Additional per-listener limits, by listener name.
    pub listeners: HashMap<Arc<str>, ListenerLimits>,
}

/// The connection limits of one listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListenerLimits {
    /// Maximum open connections. Further ones wait (`listener.name.{name}.max.connections`).
    pub max: usize,
    /// New connections per second (`listener.name.{name}.max.connection.creation.rate`).
    pub max_rate: u32,
}

impl Default for ConnectionLimits {
    fn default() -> Self {
        Self {
            max: i32::MAX as usize,
            max_per_ip: i32::MAX as usize,
            per_ip_overrides: HashMap::new(),
            max_rate: u32::MAX,
            rate_window: Duration::from_secs(10),
            max_rate_delay: Duration::from_secs(1),
            listeners: HashMap::new(),
        }
    }
}

/// A server's configuration.
#[derive(Debug, Clone)]
pub struct NetConfig {
    /// The listeners; one socket each.
    pub listeners: Vec<ListenerConfig>,
    /// The listener that other brokers connect to (`inter.broker.listener.name`). Unless it is the only one, it is
    /// exempt from [`ConnectionLimits::max`] and [`ConnectionLimits::max_rate`], as in Kafka.
    pub inter_broker_listener: Option<Arc<str>>,
    /// Whether connections are refused until [`BoundServer::start`](crate::BoundServer::start). Otherwise they wait in
    /// the backlog.
    pub refuse_until_started: bool,
    /// Reactor threads (`num.network.threads`); `None` is one per available core.
    pub reactors: Option<usize>,
    /// All connections share the first reactor until it is busy for this share of its time. With `None`, and in the
    /// simulator, they are always spread over all reactors.
    pub spread_load: Option<f64>,
    /// Maximum frame size in bytes, excluding the length prefix (`socket.request.max.bytes`).
    pub max_frame_bytes: usize,
    /// Shared memory limit for partial frames, pending requests, and the unsent replies of connections above
    /// `max_unsent_bytes`. At the limit, connections that need more memory are not read (`queued.max.request.bytes`).
    /// An eighth more is [reserved](crate::Service::may_use_reserve) for replication, and another for clients.
    pub max_receive_memory_bytes: u64,
    /// Whether one partly read frame at a time is read to its end at that limit. A small limit needs this, because
    /// partly read frames alone can reach it.
    pub may_overdraw: bool,
    /// Bounds the default of [`Self::reactors`], because each reactor keeps free buffers.
    pub max_default_reactors: usize,
    /// At the memory limit, connections that hold memory and have made no progress for this long are closed.
    /// Connections whose frame or reply started this long ago are closed one at a time. The clients' reserve opens
    /// after a twentieth of it.
    pub stalled_frame_timeout: Duration,
    /// Maximum outstanding replies per connection before its next frames wait.
    pub max_in_flight: usize,
    /// Maximum unsent reply bytes per connection before its next frames wait.
    pub max_unsent_bytes: usize,
    /// Idle timeout, which applies even while a reply is outstanding (`connections.max.idle.ms`). `None` disables it.
    pub max_idle: Option<Duration>,
    /// The time that a peer has for each of its flights in the TLS handshake, and then again to authenticate. Waiting
    /// for the server's threads does not count.
    pub authentication_timeout: Duration,
    /// Maximum TLS handshakes in progress on one listener. At the limit, new connections wait in the backlog, unless
    /// most handshakes wait for their peer. Then one of those is closed.
    pub max_handshakes: usize,
    /// Initial connection limits. Change them through [`BoundServer::limits`](crate::BoundServer::limits).
    pub connections: ConnectionLimits,
    /// Kernel send buffer in bytes (`socket.send.buffer.bytes`); `None` lets the kernel adapt it.
    pub send_buffer_bytes: Option<usize>,
    /// Kernel receive buffer in bytes (`socket.receive.buffer.bytes`); `None` lets the kernel adapt it.
    pub receive_buffer_bytes: Option<usize>,
    /// Length of the kernel's accept queue (`socket.listen.backlog.size`).
    pub backlog: u32,
}

impl Default for NetConfig {
    fn default() -> Self {
        Self {
            listeners: Vec::new(),
            inter_broker_listener: None,
            refuse_until_started: false,
            reactors: None,
            spread_load: None,
            max_frame_bytes: 100 << 20,
            max_receive_memory_bytes: 512 << 20,
            may_overdraw: false,
            max_default_reactors: usize::MAX,
            stalled_frame_timeout: Duration::from_secs(10),
            max_in_flight: 1000,
            max_unsent_bytes: 1 << 20,
            max_idle: Some(Duration::from_secs(600)),
            authentication_timeout: Duration::from_secs(30),
            max_handshakes: 8192,
            connections: ConnectionLimits::default(),
            send_buffer_bytes: None,
            receive_buffer_bytes: None,
            backlog: 50,
        }
    }
}

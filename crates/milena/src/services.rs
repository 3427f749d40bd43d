//! The listeners of a node's HTTP services. Each has its own thread and connection limit, so that the clients of one cannot
//! starve another.

mod audit;
mod registry;

use std::net::{SocketAddr, TcpListener, ToSocketAddrs};
use std::{fmt, io};

use anyhow::{Context, Result, ensure};
use milena_config::{BrokerConfig, Settings};
use milena_http::{Handler, Options, Server};
use milena_metrics::{Exposition, Labels};
use milena_node::Monitor;

pub use self::audit::TlsAudit;
pub use self::registry::RegistryService;

/// The setting with the address of the metrics and the probes.
pub const METRICS: &str = "milena.metrics.listener";
/// The setting with the address of the console.
pub const CONSOLE: &str = "milena.console.listener";
/// The setting with the address of the schema registry.
pub const REGISTRY: &str = "milena.registry.listener";
/// The setting with the address of the REST proxy, which is off unless it is set.
pub const REST: &str = "milena.rest.listener";
/// The value of [`METRICS`] with which a configuration file turns the default listener on.
pub const DEFAULT: &str = "default";
const DEFAULT_ADDRESS: &str = "127.0.0.1:9080";
/// The setting of each other service, and its value on a node without a configuration file.
pub const SERVICES: [(&str, &str); 3] =
    [(CONSOLE, DEFAULT_ADDRESS), (METRICS, DEFAULT_ADDRESS), (REGISTRY, "127.0.0.1:8081")];

/// The address of the metrics. With [`DEFAULT`], they share the console's, if the node has one.
pub fn metrics_address(config: &BrokerConfig) -> Option<&str> {
    match config.milena_metrics_listener() {
        Some(DEFAULT) => config.milena_console_listener().filter(|it| !it.is_empty()).or(Some(DEFAULT_ADDRESS)),
        address => address,
    }
}

/// Adds the metrics of a process's nodes to `out`. It blocks.
///
/// # Errors
/// No runtime can be started.
pub fn collect_metrics(monitors: &[Monitor], out: &mut Exposition) -> io::Result<()> {
    // The server's runtime may shut down during a scrape.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    for monitor in monitors {
        if monitors.len() > 1 {
            out.common = Labels::new("node", monitor.node_id());
        }
        runtime.block_on(monitor.collect(out));
    }
    runtime.shutdown_background();
    Ok(())
}

/// The value of a listener's setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Address<'a> {
    /// Whether the scheme is `https`.
    pub is_tls: bool,
    /// Empty for all interfaces.
    pub host: &'a str,
    /// 0 for any free port.
    pub port: u16,
}

impl<'a> Address<'a> {
    /// `None` if the listener is off.
    ///
    /// # Errors
    /// The value is malformed.
    pub fn of(key: &str, value: Option<&'a str>) -> Result<Option<Self>> {
        let parse =
            |text| Self::parse(text).with_context(|| format!("{key}={text}: expected HOST:PORT or https://HOST:PORT"));
        value.filter(|text| !text.is_empty()).map(parse).transpose()
    }

    fn parse(text: &'a str) -> Option<Self> {
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let (host, port) = rest.trim_end_matches('/').rsplit_once(':')?;
        let is_valid = ["http", "https"].contains(&scheme) && !host.contains([',', '/']);
        is_valid.then_some(Self { is_tls: scheme == "https", host, port: port.parse().ok()? })
    }

    /// The URL for a client on this machine.
    pub fn url(self, bound: SocketAddr) -> String {
        let host = if bound.ip().is_unspecified() { "localhost" } else { self.host };
        Address { host, port: bound.port(), ..self }.to_string()
    }

    /// Opens the listener of the first of a process's `nodes`. On loopback, `routes` gets the names that the `Host` header may
    /// have, because any web page could reach it by DNS rebinding.
    ///
    /// # Errors
    /// The port is taken, or one of the nodes will need it.
    pub fn serve(
        self,
        nodes: &[&BrokerConfig],
        options: Options,
        routes: &dyn Fn(Option<Vec<String>>) -> Handler,
    ) -> Result<Server> {
        let Self { host, port, .. } = self;
        let mut own = nodes.iter().flat_map(|config| config.listeners());
        ensure!(port == 0 || own.all(|listener| listener.port != port), "a Kafka listener has the port {port}");
        let hosts = [nodes[0].milena_console_allowed_hosts(), &["localhost".into(), host.into()]].concat();
        let server = bind(host, port).and_then(|listener| {
            // All clients may connect at once, and the standard library's backlog is 128.
            rustix::net::listen(&listener, options.max_connections.try_into().unwrap_or(i32::MAX))?;
            let hosts = listener.local_addr()?.ip().is_loopback().then_some(hosts);
            Server::start(listener, options, routes(hosts))
        });
        server.with_context(|| format!("cannot listen on {host}:{port}"))
    }
}

impl fmt::Display for Address<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}:{}", if self.is_tls { "https" } else { "http" }, self.host, self.port)
    }
}

/// Makes a node's setting name the registry's `listener` as it is bound, because commands find it there. It is empty if the
/// listener has not opened.
///
/// # Errors
/// The settings are invalid.
pub fn set_registry(settings: &mut Settings, config: &mut BrokerConfig, listener: &str) -> Result<()> {
    if Address::of(REGISTRY, config.milena_registry_listener())? != Address::parse(listener) {
        settings.override_flag(&format!("{REGISTRY}={listener}"))?;
        *config = BrokerConfig::load(settings).map_err(|mut errors| errors.swap_remove(0).error)?;
    }
    Ok(())
}

/// Opens a socket. An empty host means all interfaces.
///
/// # Errors
/// The host is not one of this machine, or the port is taken.
pub fn bind(host: &str, port: u16) -> io::Result<TcpListener> {
    if host.is_empty() {
        return TcpListener::bind(("::", port)).or_else(|_| TcpListener::bind(("0.0.0.0", port)));
    }
    let found = (host.trim_matches(['[', ']']), port).to_socket_addrs()?.min_by_key(SocketAddr::is_ipv6);
    TcpListener::bind(found.ok_or(io::ErrorKind::AddrNotAvailable)?)
}

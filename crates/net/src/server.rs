//! Server startup and shutdown: the listening sockets, the reactor threads, and their shutdown order.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use socket2::{Domain, Protocol, Socket, Type};
use tokio::sync::{mpsc, watch};

use crate::limits::{Connections, ReceiveMemory};
use crate::reactor::{self, Seed, Shared};
use crate::{ListenerConfig, NetConfig, NetError, Service, address};

/// Maximum number of accepted connections queued for a reactor. Accepting pauses while the queue is full.
const INBOX_CONNECTIONS: usize = 256;

/// A listening socket.
pub(crate) struct Listener {
    pub(crate) name: Arc<str>,
    pub(crate) socket: TcpListener,
    pub(crate) address: SocketAddr,
}

/// Bound listening sockets. Connections wait in the backlog until [`BoundServer::start`].
pub struct BoundServer {
    config: NetConfig,
    listeners: Vec<Listener>,
    connections: Arc<Connections>,
}

/// A running server; dropping it stops it without waiting for requests in flight.
pub struct Server {
    addresses: Vec<(Arc<str>, SocketAddr)>,
    shared: Arc<Shared>,
    stop: watch::Sender<Option<Instant>>,
    threads: Vec<JoinHandle<()>>,
}

impl BoundServer {
    /// Names and addresses of the listeners, with the bound ports.
    pub fn local_addrs(&self) -> Vec<(Arc<str>, SocketAddr)> {
        self.listeners.iter().map(|listener| (Arc::clone(&listener.name), listener.address)).collect()
    }

    /// The connection limits, which can be changed while the server runs.
    pub fn limits(&self) -> Arc<Connections> {
        Arc::clone(&self.connections)
    }

    /// Number of reactor threads to start.
    pub fn reactors(&self) -> usize {
        self.config.reactors.unwrap_or_else(|| thread::available_parallelism().map_or(1, usize::from)).max(1)
    }

    /// Starts the reactor threads, which accept and serve connections until [`Server::stop`].
    ///
    /// # Errors
    /// [`NetError::Reactor`]. No reactor is left running.
    pub fn start<S: Service>(self, service: Arc<S>) -> Result<Server, NetError> {
        let addresses = self.local_addrs();
        let reactors = self.reactors();
        let Self { config, listeners, connections } = self;
        let memory = Arc::new(ReceiveMemory::new(config.max_receive_memory_bytes));
        let shared = Arc::new(Shared { config, connections, memory });
        let (stop, stopped) = watch::channel(None);
        let (outboxes, inboxes): (Vec<_>, Vec<_>) = (0..reactors).map(|_| mpsc::channel(INBOX_CONNECTIONS)).unzip();
        let outboxes: Arc<[_]> = outboxes.into();
        let mut server = Server { addresses, shared, stop, threads: Vec::with_capacity(reactors) };
        let mut shares: Vec<Vec<Listener>> = (0..reactors).map(|_| Vec::new()).collect();
        for (index, listener) in listeners.into_iter().enumerate() {
            shares[index % reactors].push(listener);
        }
        for (index, (inbox, listeners)) in inboxes.into_iter().zip(shares).enumerate() {
            let seed = Seed {
                shared: Arc::clone(&server.shared),
                service: Arc::clone(&service),
                listeners,
                inbox,
                outboxes: Arc::clone(&outboxes),
                stop: stopped.clone(),
            };
            server.threads.push(spawn(index, seed).map_err(NetError::Reactor)?);
        }
        Ok(server)
    }
}

/// Spawns a reactor thread and waits until its runtime is built.
fn spawn<S: Service>(index: usize, seed: Seed<S>) -> io::Result<JoinHandle<()>> {
    let (built, result) = std::sync::mpsc::sync_channel(1);
    let thread = thread::Builder::new().name(format!("reactor-{index}")).spawn(move || match reactor::runtime() {
        Ok(runtime) => {
            let _ = built.send(Ok(()));
            runtime.block_on(reactor::run(seed));
        }
        Err(e) => {
            let _ = built.send(Err(e));
        }
    })?;
    result.recv().unwrap_or_else(|_| Err(io::Error::other("the thread died")))?;
    Ok(thread)
}

impl Server {
    /// Opens the listening sockets, all or none.
    ///
    /// # Errors
    /// [`NetError::Resolve`], [`NetError::AddressInUse`] or [`NetError::Bind`], for the first listener that fails.
    pub fn bind(config: NetConfig) -> Result<BoundServer, NetError> {
        let listeners = config.listeners.iter().map(|listener| listen(listener, &config)).collect::<Result<_, _>>()?;
        let connections = Arc::new(Connections::new(config.connections.clone()));
        Ok(BoundServer { config, listeners, connections })
    }

    /// Calls [`Self::bind`], then [`BoundServer::start`].
    ///
    /// # Errors
    /// Any error of either call.
    pub fn start<S: Service>(config: NetConfig, service: Arc<S>) -> Result<Self, NetError> {
        Self::bind(config)?.start(service)
    }

    /// Names and addresses of the listeners, with the bound ports.
    pub fn local_addrs(&self) -> &[(Arc<str>, SocketAddr)] {
        &self.addresses
    }

    /// Stops accepting and reading, waits up to `deadline` for in-flight requests to finish and their responses to be
    /// sent, closes all sockets and joins all threads. It blocks, so do not call it on a reactor thread.
    pub fn stop(mut self, deadline: Duration) {
        self.shut(deadline);
    }

    /// Number of open connections.
    pub fn connections(&self) -> usize {
        self.shared.connections.total()
    }

    fn shut(&mut self, deadline: Duration) {
        self.stop.send_replace(Some(Instant::now() + deadline));
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a network thread has panicked");
            }
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.shut(Duration::ZERO);
    }
}

/// Opens a listener. As in Java, a wildcard of either family accepts both, unless the system has no IPv6 or another listener has
/// the same port.
fn listen(listener: &ListenerConfig, config: &NetConfig) -> Result<Listener, NetError> {
    let address = resolve(listener)?;
    let port = address.port();
    let shares_port = port != 0 && config.listeners.iter().filter(|other| other.port == port).count() > 1;
    let bound = if address.ip().is_unspecified() && !shares_port {
        open((Ipv6Addr::UNSPECIFIED, port).into(), true, config).or_else(|error| match error.kind() {
            io::ErrorKind::AddrInUse if address.is_ipv6() => Err(error),
            _ => open((Ipv4Addr::UNSPECIFIED, port).into(), false, config),
        })
    } else {
        open(address, false, config)
    };
    let name = Arc::clone(&listener.name);
    match bound.and_then(|socket| Ok((socket.local_addr()?, socket))) {
        // `0.0.0.0` is reported as it was configured.
        Ok((local, socket)) if address.is_ipv4() => {
            Ok(Listener { name, socket, address: SocketAddr::new(address.ip(), local.port()) })
        }
        Ok((address, socket)) => Ok(Listener { name, socket, address }),
        Err(e) if e.kind() == io::ErrorKind::AddrInUse => Err(NetError::AddressInUse { listener: name, address }),
        Err(source) => Err(NetError::Bind { listener: name, address, source }),
    }
}

fn resolve(listener: &ListenerConfig) -> Result<SocketAddr, NetError> {
    if listener.host.is_empty() {
        return Ok((Ipv6Addr::UNSPECIFIED, listener.port).into());
    }
    let failed =
        |source| NetError::Resolve { listener: Arc::clone(&listener.name), host: listener.host.clone(), source };
    address::resolve(&listener.host, listener.port).map_err(failed)
}

/// Opens a socket whose options its connections inherit.
fn open(address: SocketAddr, dual_stack: bool, config: &NetConfig) -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        socket.set_only_v6(!dual_stack)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_tcp_nodelay(true)?;
    socket.set_keepalive(true)?;
    if let Some(bytes) = config.send_buffer_bytes {
        socket.set_send_buffer_size(bytes)?;
    }
    if let Some(bytes) = config.receive_buffer_bytes {
        socket.set_recv_buffer_size(bytes)?;
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(i32::try_from(config.backlog).unwrap_or(i32::MAX))?;
    Ok(socket.into())
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream;

    use socket2::SockRef;

    use super::*;

    #[test]
    fn accepted_connections_inherit_the_options_of_their_listener() {
        let buffers =
            NetConfig { send_buffer_bytes: Some(100_000), receive_buffer_bytes: Some(50_000), ..NetConfig::default() };
        let listener = open(SocketAddr::from(([127, 0, 0, 1], 0)), false, &buffers).unwrap();
        listener.set_nonblocking(false).unwrap();
        let _client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (accepted, _) = listener.accept().unwrap();
        let options = SockRef::from(&accepted);
        assert!(options.tcp_nodelay().unwrap() && options.keepalive().unwrap());
        // The kernel doubles the requested size.
        assert_eq!(options.send_buffer_size().unwrap(), 200_000);
        assert_eq!(options.recv_buffer_size().unwrap(), 100_000);
    }

    /// Whether the first of these listeners on one port accepts IPv4 and IPv6, and the address that it reports.
    fn families(hosts: &[&str], port: u16) -> Result<(bool, bool, SocketAddr), NetError> {
        let listener = |host: &&str| ListenerConfig { name: (*host).into(), host: (*host).to_owned(), port };
        let config = NetConfig { listeners: hosts.iter().map(listener).collect(), ..NetConfig::default() };
        let bound = Server::bind(config)?;
        let Listener { socket, address, .. } = &bound.listeners[0];
        let local = socket.local_addr().unwrap();
        Ok((local.is_ipv4() || !SockRef::from(socket).only_v6().unwrap(), local.is_ipv6(), *address))
    }

    #[test]
    fn every_wildcard_accepts_both_address_families() {
        let has_ipv6 = TcpListener::bind("[::]:0").is_ok();
        for host in ["", "0.0.0.0", "::", "0:0:0:0:0:0:0:0"] {
            let (ipv4, ipv6, address) = families(&[host], 0).unwrap();
            assert_eq!((ipv4, ipv6), (true, has_ipv6), "{host}");
            assert_eq!(address.is_ipv6(), has_ipv6 && host != "0.0.0.0", "{host}");
        }
        assert!(matches!(families(&["::ffff:127.0.0.1"], 0), Ok((true, false, _))));
    }

    #[test]
    fn an_ipv4_and_an_ipv6_wildcard_share_a_port() {
        let attempt = |_| {
            let (_, has_ipv6, free) = families(&[""], 0).unwrap();
            families(&["0.0.0.0", "::"][..=usize::from(has_ipv6)], free.port())
        };
        // Another process may take the port while it is free.
        let outcome = (0..20).map(attempt).find(|outcome| !matches!(outcome, Err(NetError::AddressInUse { .. })));
        assert!(matches!(outcome, Some(Ok((true, false, _)))), "{outcome:?}");
    }
}

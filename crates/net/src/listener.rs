//! Listening sockets: TCP, or those of a simulated network.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::sync::Arc;

use milena_io::platform;
use milena_runtime::{Network, SimListener};
use socket2::{Domain, Protocol, SockRef, Socket, Type};

use crate::stream::AcceptedSocket;
use crate::{ListenerConfig, NetConfig, NetError, address};

/// A bound listener.
pub(crate) struct Listener {
    pub(crate) name: Arc<str>,
    pub(crate) socket: ListeningSocket,
    pub(crate) address: SocketAddr,
}

/// A listening socket. `T` is tokio's listener once the socket is registered with a reactor.
pub(crate) enum ListeningSocket<T = TcpListener> {
    Tcp(T),
    Simulated(Box<dyn SimListener>),
}

impl Listener {
    /// Opens the listener's socket, on the simulated network if there is one.
    pub(crate) fn bind(
        listener: &ListenerConfig,
        config: &NetConfig,
        network: Option<&dyn Network>,
    ) -> Result<Self, NetError> {
        let (address, bound) = match network {
            Some(network) => {
                let bound = network.listen(listener.port);
                let bound = bound.and_then(|socket| Ok((socket.local_addr()?, ListeningSocket::Simulated(socket))));
                ((Ipv4Addr::UNSPECIFIED, listener.port).into(), bound)
            }
            None => {
                let address = resolve(listener)?;
                (
                    address,
                    bind_tcp(address, config)
                        .and_then(|socket| Ok((socket.local_addr()?, ListeningSocket::Tcp(socket)))),
                )
            }
        };
        let name = Arc::clone(&listener.name);
        match bound {
            // `0.0.0.0` is reported as it was configured.
            Ok((local, socket)) if address.is_ipv4() => {
                Ok(Self { name, socket, address: SocketAddr::new(address.ip(), local.port()) })
            }
            Ok((address, socket)) => Ok(Self { name, socket, address }),
            Err(error) => Err(bind_error(name, address, error)),
        }
    }

    /// Ends [`NetConfig::refuse_until_started`]. Another process may have taken the port in the meantime.
    pub(crate) fn listen(&self, config: &NetConfig) -> Result<(), NetError> {
        let ListeningSocket::Tcp(socket) = &self.socket else { return Ok(()) };
        let listening = SockRef::from(socket).listen(backlog(config));
        listening.map_err(|error| bind_error(Arc::clone(&self.name), self.address, error))
    }
}

impl ListeningSocket {
    /// Registers the socket with the calling thread's runtime.
    pub(crate) fn register(self) -> io::Result<ListeningSocket<tokio::net::TcpListener>> {
        match self {
            Self::Tcp(socket) => tokio::net::TcpListener::from_std(socket).map(ListeningSocket::Tcp),
            Self::Simulated(socket) => Ok(ListeningSocket::Simulated(socket)),
        }
    }
}

impl ListeningSocket<tokio::net::TcpListener> {
    /// Waits for the next connection, and returns it with its remote address.
    pub(crate) async fn accept(&self) -> io::Result<(AcceptedSocket, SocketAddr)> {
        match self {
            Self::Tcp(listener) => {
                let (socket, remote) = listener.accept().await?;
                let socket = socket.into_std()?;
                platform::init_accepted(&socket)?;
                Ok((AcceptedSocket::Tcp(socket), remote))
            }
            Self::Simulated(listener) => {
                listener.accept().await.map(|(stream, remote)| (AcceptedSocket::Simulated(stream), remote))
            }
        }
    }
}

/// As in Java, a wildcard of either family accepts both, unless the system has no IPv6 or another listener has the same port.
fn bind_tcp(address: SocketAddr, config: &NetConfig) -> io::Result<TcpListener> {
    let port = address.port();
    let shares_port = port != 0 && config.listeners.iter().filter(|other| other.port == port).count() > 1;
    if !address.ip().is_unspecified() || shares_port {
        return open(address, false, config);
    }
    open((Ipv6Addr::UNSPECIFIED, port).into(), true, config).or_else(|error| match error.kind() {
        io::ErrorKind::AddrInUse if address.is_ipv6() => Err(error),
        _ => open((Ipv4Addr::UNSPECIFIED, port).into(), false, config),
    })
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
    if !config.refuse_until_started {
        socket.listen(backlog(config))?;
    }
    Ok(socket.into())
}

fn backlog(config: &NetConfig) -> i32 {
    i32::try_from(config.backlog).unwrap_or(i32::MAX)
}

fn bind_error(listener: Arc<str>, address: SocketAddr, source: io::Error) -> NetError {
    match source.kind() {
        io::ErrorKind::AddrInUse => NetError::AddressInUse { listener, address },
        _ => NetError::Bind { listener, address, source },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn accepted_connections_inherit_the_options_of_their_listener() {
        let buffers =
            NetConfig { send_buffer_bytes: Some(100_000), receive_buffer_bytes: Some(50_000), ..NetConfig::default() };
        let listener = open(SocketAddr::from(([127, 0, 0, 1], 0)), false, &buffers).unwrap();
        listener.set_nonblocking(false).unwrap();
        let _client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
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
        let bound = config.listeners.iter().map(|listener| Listener::bind(listener, &config, None));
        let bound = bound.collect::<Result<Vec<_>, _>>()?;
        let Listener { socket: ListeningSocket::Tcp(socket), address, .. } = &bound[0] else { panic!("not TCP") };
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
        let has_ipv6 = TcpListener::bind("[::]:0").is_ok();
        let outcome = families(&["0.0.0.0", "::"][..=usize::from(has_ipv6)], milena_testkit::ports::free());
        assert!(matches!(outcome, Ok((true, false, _))), "{outcome:?}");
    }
}

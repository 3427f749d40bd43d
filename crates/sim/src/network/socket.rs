//! Simulated sockets behind the traits that nodes and clients use. Every write is traced here.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Buf;
use milena_io::SimDisk;
use milena_rpc::{Connecting, Connector, Resolving, plain_transport};
use milena_runtime::{Accepting, SimListener, SimStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{Backlog, Host, HostId, Network, Packet, SharedNetwork, Socket, SocketId, SocketState, names, wake};
use crate::quorum::CONTROLLER_PORT;

/// Maximum bytes per write, so that large messages take several.
const MAX_SEGMENT_BYTES: usize = 16 << 10;
/// A socket is not writable while its peer has this many bytes left to read.
const WINDOW_BYTES: usize = 128 << 10;
const FIRST_EPHEMERAL_PORT: u16 = 1 << 15;

/// One host's access to the network.
#[derive(Clone)]
pub(crate) struct Interface {
    network: SharedNetwork,
    host: HostId,
}

struct Listener {
    interface: Interface,
    port: u16,
}

pub(crate) struct Stream {
    network: SharedNetwork,
    id: SocketId,
}

fn address(host: HostId, port: u16) -> SocketAddr {
    (Ipv4Addr::from_bits(Ipv4Addr::new(10, 0, 0, 1).to_bits() + host as u32), port).into()
}

impl Interface {
    /// Adds a host to the network.
    pub(crate) fn new(network: &SharedNetwork, name: &str, disk: Option<SimDisk>) -> Self {
        let hosts = &mut network.lock().hosts;
        hosts.push(Host {
            name: name.to_owned(),
            disk,
            has_power: true,
            address: name.to_owned(),
            listeners: BTreeMap::new(),
            faults: BTreeMap::new(),
        });
        Self { network: Arc::clone(network), host: hosts.len() - 1 }
    }

    pub(crate) async fn open(self, host: String, port: u16) -> io::Result<Stream> {
        let address = names::look_up(&self.network, self.host, &host).await?;
        self.open_address(&address, port).await
    }

    async fn open_address(&self, address: &str, port: u16) -> io::Result<Stream> {
        let host = self.network.lock().host_at(address);
        // Nothing responds at an address that its host has left.
        let Some(host) = host else { return std::future::pending().await };
        let stream = self.send_syn(host, port);
        let established = poll_fn(|cx| {
            let socket = &mut self.network.lock().sockets[stream.id];
            socket.reader = Some(cx.waker().clone());
            match socket.state {
                SocketState::Connecting => Poll::Pending,
                SocketState::Refused => Poll::Ready(Err(ErrorKind::ConnectionRefused)),
                _ => Poll::Ready(Ok(())),
            }
        });
        established.await?;
        Ok(stream)
    }

    fn send_syn(&self, host: HostId, port: u16) -> Stream {
        let mut network = self.network.lock();
        let id = network.sockets.len();
        let state = SocketState::Connecting;
        let local_port = FIRST_EPHEMERAL_PORT | (id / 2) as u16;
        network.sockets.push(Socket { host: self.host, port: local_port, state, ..Socket::default() });
        network.sockets.push(Socket { host, port, ..Socket::default() });
        network.send(id, Packet::Syn);
        Stream { network: Arc::clone(&self.network), id }
    }
}

impl std::fmt::Debug for Interface {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Interface").field(&self.host).finish()
    }
}

impl Connector for Interface {
    fn resolve<'a>(&'a self, host: &'a str) -> Resolving<'a> {
        Box::pin(async move { Ok(vec![names::look_up(&self.network, self.host, host).await?]) })
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> Connecting<'a> {
        Box::pin(async move { self.open_address(host, port).await.map(plain_transport) })
    }
}

impl milena_runtime::Network for Interface {
    fn listen(&self, port: u16) -> io::Result<Box<dyn SimListener>> {
        let listeners = &mut self.network.lock().hosts[self.host].listeners;
        let mut candidates = if port == 0 { 1..=u16::MAX } else { port..=port };
        let port = candidates.find(|port| !listeners.contains_key(port)).ok_or(ErrorKind::AddrInUse)?;
        listeners.insert(port, Backlog::default());
        Ok(Box::new(Listener { interface: self.clone(), port }))
    }
}

impl SimListener for Listener {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(address(self.interface.host, self.port))
    }

    fn accept(&self) -> Accepting<'_> {
        Box::pin(poll_fn(|cx| {
            let mut network = self.interface.network.lock();
            let backlog = network.hosts[self.interface.host].listeners.get_mut(&self.port).expect("the port is bound");
            let Some(id) = backlog.sockets.pop_front() else {
                backlog.acceptors.push(cx.waker().clone());
                return Poll::Pending;
            };
            let stream: Box<dyn SimStream> = Box::new(Stream { network: Arc::clone(&self.interface.network), id });
            let peer = &network.sockets[id ^ 1];
            Poll::Ready(Ok((stream, address(peer.host, peer.port))))
        }))
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        let mut network = self.interface.network.lock();
        let backlog = network.hosts[self.interface.host].listeners.remove(&self.port).unwrap_or_default();
        backlog.sockets.into_iter().for_each(|id| network.close(id));
    }
}

impl SimStream for Stream {
    fn local_addr(&self) -> io::Result<SocketAddr> {
        let socket = &self.network.lock().sockets[self.id];
        Ok(address(socket.host, socket.port))
    }

    fn poll_readable(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let socket = &mut self.network.lock().sockets[self.id];
        if socket.received.is_empty() && socket.state == SocketState::Open {
            socket.reader = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }

    fn try_read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.read(&mut ReadBuf::new(buffer))
    }

    fn poll_writable(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let socket = &mut self.network.lock().sockets[self.id];
        if socket.unread >= WINDOW_BYTES && socket.state != SocketState::Reset {
            socket.writer = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }

    fn try_write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut network = self.network.lock();
        let Network { hosts, sockets, trace, quorums, capture, .. } = &mut *network;
        let (socket, peer) = (&sockets[self.id], &sockets[self.id ^ 1]);
        let (from, to) = (&hosts[socket.host], &hosts[peer.host]);
        // A node crashes in the middle of a disk operation, and runs on until it yields.
        if socket.state == SocketState::Reset || from.disk.as_ref().is_some_and(SimDisk::has_crashed) {
            return Err(ErrorKind::BrokenPipe.into());
        }
        if socket.unread >= WINDOW_BYTES {
            return Err(ErrorKind::WouldBlock.into());
        }
        let bytes = &bytes[..bytes.len().min(MAX_SEGMENT_BYTES)];
        trace.record_bytes(format_args!("{}:{} to {}:{}", from.name, socket.port, to.name, peer.port), bytes);
        if socket.port == CONTROLLER_PORT || peer.port == CONTROLLER_PORT {
            quorums.of(&from.name).on_write(self.id, &from.name, bytes);
        } else if from.disk.is_none() || to.disk.is_none() {
            capture.on_write(self.id, &to.name, bytes);
        }
        sockets[self.id].unread += bytes.len();
        network.send(self.id, Packet::Data(bytes.to_vec()));
        Ok(bytes.len())
    }
}

impl Stream {
    fn read(&self, buffer: &mut ReadBuf<'_>) -> io::Result<usize> {
        let sockets = &mut self.network.lock().sockets;
        let Socket { received, state, .. } = &mut sockets[self.id];
        match state {
            SocketState::Open if received.is_empty() => return Err(ErrorKind::WouldBlock.into()),
            SocketState::Reset if received.is_empty() => return Err(ErrorKind::ConnectionReset.into()),
            _ => {}
        }
        let len = received.len().min(buffer.remaining());
        buffer.put_slice(&received[..len]);
        received.advance(len);
        let peer = &mut sockets[self.id ^ 1];
        peer.unread -= len;
        wake(&mut peer.writer);
        Ok(len)
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.network.lock().close(self.id);
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_readable(cx))?;
        Poll::Ready(self.read(buffer).map(drop))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll_writable(cx))?;
        Poll::Ready(self.try_write(bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.network.lock().send(self.id, Packet::Fin);
        Poll::Ready(Ok(()))
    }
}

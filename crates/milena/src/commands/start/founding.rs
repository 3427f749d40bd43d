//! Decides whether the nodes of a `--join` list are all new. A node that is down may have data, so each must confirm it.
//!
//! While it waits, an unformatted controller responds to [`REQUEST`] on its port with [`MAGIC`], its node id and a random
//! token, and closes all other connections.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::Scope;
use std::time::Duration;

use anyhow::{Result, bail};
use milena_config::BrokerConfig;
use milena_io::{RealRng, Rng};

/// ApiVersions v0 from the client `milena-join`, so that a running controller logs no error.
const REQUEST: &[u8] = b"\0\0\0\x15\0\x12\0\0\0\0\0\0\0\x0bmilena-join";
/// As a size prefix it is negative, so no Kafka response begins with it.
const MAGIC: [u8; 4] = *b"\xffnew";
const TIMEOUT: Duration = Duration::from_secs(1);
const ACCEPT_INTERVAL: Duration = Duration::from_millis(10);

/// A process that waits with empty directories.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NewNode {
    id: i32,
    /// By this a node finds itself in the list, under whatever name.
    token: u64,
}

impl NewNode {
    pub(super) fn new(config: &BrokerConfig) -> Self {
        Self { id: config.node_id().0, token: RealRng.next_u64() }
    }

    /// Responds on the controller listener, if there is one, until the result is dropped.
    pub(super) fn announce<'s>(self, config: &BrokerConfig, scope: &'s Scope<'s, '_>) -> io::Result<mpsc::Sender<()>> {
        let (guard, stop) = mpsc::channel();
        let Some(own) = config.controller_listeners().next() else { return Ok(guard) };
        let listener = super::bind(&own.host, own.port)?;
        listener.set_nonblocking(true)?;
        scope.spawn(move || {
            while stop.recv_timeout(ACCEPT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // The other side retries.
                _ = self.respond(&listener);
            }
        });
        Ok(guard)
    }

    fn respond(self, listener: &TcpListener) -> io::Result<()> {
        let (mut stream, _) = listener.accept()?;
        stream.set_nonblocking(false)?;
        if read::<{ REQUEST.len() }>(&mut stream)? == REQUEST {
            stream.write_all(&[&MAGIC[..], &self.id.to_be_bytes(), &self.token.to_be_bytes()].concat())?;
        }
        Ok(())
    }

    /// The new node at this address, if there is one.
    pub(super) fn at(address: &str) -> Option<Self> {
        address.to_socket_addrs().ok()?.find_map(|address| Self::request(address).ok())
    }

    fn request(address: SocketAddr) -> io::Result<Self> {
        let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
        stream.write_all(REQUEST)?;
        if read(&mut stream)? != MAGIC {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(Self { id: i32::from_be_bytes(read(&mut stream)?), token: u64::from_be_bytes(read(&mut stream)?) })
    }

    /// Whether this node creates the cluster of `all` listed nodes. The lowest id does, so the order of a list is free.
    pub(super) fn is_founder(self, all: &[Self]) -> Result<bool> {
        if all.iter().any(|other| other.id == self.id && *other != self) {
            bail!("another new node has the id {}: choose another --node-id", self.id);
        }
        Ok(all.iter().min() == Some(&self))
    }
}

fn read<const N: usize>(stream: &mut TcpStream) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.read_exact(&mut bytes)?;
    Ok(bytes)
}

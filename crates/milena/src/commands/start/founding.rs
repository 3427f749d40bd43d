//! Decides whether the nodes of a `--join` list are all new. A node that is down may have data, so each must confirm it.
//!
//! While it waits, an unformatted controller responds to [`REQUEST`] on its port with [`MAGIC`], its node id and a random
//! token, and closes all other connections. With `--secure`, this happens inside mutual TLS.

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread::Scope;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use milena_config::BrokerConfig;
use milena_config::broker::Listener;
use milena_io::{RealRng, Rng};
use rustls::{ClientConnection, ServerConnection, StreamOwned};

use super::peer_tls::PeerTls;

/// ApiVersions v0 from the client `milena-join`, so that a running controller logs no error.
const REQUEST: &[u8] = b"\0\0\0\x15\0\x12\0\0\0\0\0\0\0\x0bmilena-join";
/// As a size prefix it is negative, so no Kafka response begins with it.
const MAGIC: [u8; 4] = *b"\xffnew";
/// The record type and major version with which a TLS listener rejects plaintext.
const TLS_ALERT: [u8; 2] = [21, 3];
const TIMEOUT: Duration = Duration::from_secs(1);
const ACCEPT_INTERVAL: Duration = Duration::from_millis(10);

/// A process that waits with empty directories.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NewNode {
    id: i32,
    /// By this a node finds itself in the list, under whatever name.
    token: u64,
}

/// The response to [`REQUEST`].
#[derive(PartialEq, Eq)]
enum Response {
    New(NewNode),
    TlsAlert,
    Other,
}

impl NewNode {
    pub(super) fn new(config: &BrokerConfig) -> Self {
        Self { id: config.node_id().0, token: RealRng.next_u64() }
    }

    /// Responds on the listener, if there is one, until the result is dropped.
    pub(super) fn announce<'s>(
        self,
        listener: Option<&Listener>,
        tls: Option<&'s PeerTls>,
        scope: &'s Scope<'s, '_>,
    ) -> io::Result<mpsc::Sender<()>> {
        let (guard, stop) = mpsc::channel();
        let Some(own) = listener else { return Ok(guard) };
        let listener = super::bind(&own.host, own.port)?;
        listener.set_nonblocking(true)?;
        scope.spawn(move || {
            while stop.recv_timeout(ACCEPT_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                // The other side retries.
                _ = self.accept(&listener, tls);
            }
        });
        Ok(guard)
    }

    fn accept(self, listener: &TcpListener, tls: Option<&PeerTls>) -> Result<()> {
        let (stream, _) = listener.accept()?;
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        match tls {
            Some(tls) => self.respond(StreamOwned::new(ServerConnection::new(Arc::clone(&tls.server))?, stream)),
            None => self.respond(stream),
        }
    }

    fn respond(self, mut stream: impl Read + Write) -> Result<()> {
        if read::<{ REQUEST.len() }>(&mut stream)? == REQUEST {
            stream.write_all(&[&MAGIC[..], &self.id.to_be_bytes(), &self.token.to_be_bytes()].concat())?;
        }
        Ok(stream.flush()?)
    }

    /// The new node at this address, if there is one. Fails for any node that is not secured as this one is.
    pub(super) fn at(address: &str, tls: Option<&PeerTls>) -> Result<Option<Self>> {
        for socket in address.to_socket_addrs().into_iter().flatten() {
            let Ok(stream) = connect(socket) else { continue };
            let response = match tls {
                Some(tls) => {
                    let connection = ClientConnection::new(Arc::clone(&tls.client), socket.ip().into())?;
                    request(StreamOwned::new(connection, stream))
                }
                None => request(stream),
            };
            match response {
                Ok(Response::New(node)) => return Ok(Some(node)),
                Ok(Response::TlsAlert) => bail!("{address} uses TLS: add --secure, and the cluster's join secret"),
                Err(error) if tls.is_some() => check_tls_failure(address, socket, &error)?,
                Ok(Response::Other) | Err(_) => {}
            }
        }
        Ok(None)
    }

    /// Whether this node creates the cluster of `all` listed nodes. The lowest id does, so the order of a list is free.
    pub(super) fn is_founder(self, all: &[Self]) -> Result<bool> {
        if all.iter().any(|other| other.id == self.id && *other != self) {
            bail!("another new node has the id {}: choose another --node-id", self.id);
        }
        Ok(all.iter().min() == Some(&self))
    }
}

/// Fails if a retry would not help.
fn check_tls_failure(address: &str, socket: SocketAddr, error: &io::Error) -> Result<()> {
    if let Some(rustls::Error::InvalidCertificate(cause)) = error.get_ref().and_then(|it| it.downcast_ref()) {
        bail!(
            "the join secret does not verify the certificate of {address} ({cause}): \
             give --join-secret-file a copy of that cluster's current ca.key"
        );
    }
    let is_plaintext = connect(socket).and_then(request).is_ok_and(|response| response != Response::TlsAlert);
    ensure!(!is_plaintext, "{address} has no TLS: start all nodes with --secure, or none");
    Ok(())
}

fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

fn request(mut stream: impl Read + Write) -> io::Result<Response> {
    stream.write_all(REQUEST)?;
    Ok(match read(&mut stream)? {
        MAGIC => {
            let id = i32::from_be_bytes(read(&mut stream)?);
            Response::New(NewNode { id, token: u64::from_be_bytes(read(&mut stream)?) })
        }
        start if start.starts_with(&TLS_ALERT) => Response::TlsAlert,
        _ => Response::Other,
    })
}

fn read<const N: usize>(stream: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes)?;
    Ok(bytes)
}

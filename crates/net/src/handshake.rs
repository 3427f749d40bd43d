//! The TLS handshakes of one reactor. Their public-key operations take up to milliseconds, so they run on `handshake`
//! threads and do not delay established connections.
//!
//! A handshake is closed only while it waits for its peer. Closing one that waits for a thread would only
//! bring its client back, with the same work to do again.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use milena_security::ServerTls;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::accept::Accepted;
use crate::admission::Admission;
use crate::metrics::ConnectionEvent;
use crate::service::Service;
use crate::stream::{Stream, TlsStream};

/// A connection that is ready for requests, with the user of its certificate.
pub(crate) type Established = (Accepted<Stream>, Option<String>);

/// Dropping it closes the connections.
pub(crate) struct Handshakes {
    tasks: JoinSet<Option<Established>>,
    timeout: Duration,
}

impl Handshakes {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { tasks: JoinSet::new(), timeout }
    }

    pub(crate) fn begin(&mut self, accepted: Accepted<Stream>, tls: Arc<ServerTls>, service: Arc<impl Service>) {
        let peer = accepted.peer.clone();
        let connections = accepted.permit.connections();
        let timeout = self.timeout;
        self.tasks.spawn_local(async move {
            let log = |error: &io::Error| match error.kind() {
                io::ErrorKind::InvalidData | io::ErrorKind::TimedOut => {
                    connections.count(&peer.listener, ConnectionEvent::AuthenticationFailed);
                    service.handshake_failed(&peer, error);
                    tracing::info!(peer = %peer.remote, listener = %peer.listener, "TLS handshake failed: {error}");
                }
                // Health checks connect and leave.
                _ => tracing::debug!(peer = %peer.remote, listener = %peer.listener, "TLS handshake ended: {error}"),
            };
            run(accepted, tls, timeout).await.inspect_err(log).ok()
        });
    }

    /// Waits for a handshake to succeed. Returns `None` when none is running.
    pub(crate) async fn next(&mut self) -> Option<Established> {
        loop {
            if let Ok(Some(established)) = self.tasks.join_next().await? {
                return Some(established);
            }
        }
    }
}

async fn run(accepted: Accepted<Stream>, tls: Arc<ServerTls>, timeout: Duration) -> io::Result<Established> {
    let Accepted { socket, peer, mut permit, removal, admission } = accepted;
    let address = peer.remote.ip();
    let in_progress = admission.handshakes.acquire().await;
    let mut peer_time = PeerTime { used: Duration::ZERO, limit: timeout, admission: &admission, address };
    let mut stream = Box::new(TlsStream::new(socket, Arc::clone(&tls.config))?);
    let mut has_responded = false;

    while stream.is_handshaking() {
        peer_time.wait(stream.receive_handshake()).await?;

        // A handshake that has begun goes before those that have not.
        let mut ticket = None;
        if !has_responded {
            tokio::select! {
                biased;
                granted = admission.tls.ticket(address) => ticket = Some(granted),
                error = stream.peer_has_left() => return Err(error),
            }
        }

        // The permit stays with the socket, so the connection limits also bound the pool's queue.
        let advance = move || {
            let result = stream.advance_handshake();
            drop(ticket);
            (result, stream, permit)
        };
        let result;
        (result, stream, permit) = admission.tls.pool.call(advance).await.ok_or(io::ErrorKind::ConnectionAborted)?;
        result.inspect_err(|_| stream.close())?;

        // Each of the peer's flights has the whole time, since a client in a storm may be as busy as the server. A
        // handshake has at most three.
        if stream.has_unsent() {
            has_responded = true;
            peer_time.used = Duration::ZERO;
        }
        peer_time.wait(stream.send_handshake()).await?;
    }
    drop(in_progress);

    let user = tls.user(stream.peer_certificates()).inspect_err(|_| stream.close());
    let user = user.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok((Accepted { socket: Stream::Tls(stream), peer, permit, removal, admission }, user))
}

/// The time that one handshake has waited for its peer since the server's last flight.
struct PeerTime<'a> {
    used: Duration,
    limit: Duration,
    admission: &'a Admission,
    address: IpAddr,
}

impl PeerTime<'_> {
    /// Waits for `transfer`, unless the time runs out, or the handshake must make way.
    async fn wait(&mut self, transfer: impl Future<Output = io::Result<()>>) -> io::Result<()> {
        let started = Instant::now();
        let tolerated = async {
            tokio::select! {
                biased;
                result = transfer => result,
                () = self.admission.until_evicted(self.address) => Err(io::Error::other("too many peers are silent")),
            }
        };
        let result = timeout(self.limit.saturating_sub(self.used), tolerated).await;
        self.used += started.elapsed();
        result.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
    }
}

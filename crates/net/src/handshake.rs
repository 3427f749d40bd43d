//! The TLS handshakes of one reactor. Their public-key operations take up to milliseconds, so they run on `handshake`
//! threads and do not delay established connections.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use milena_runtime::ThreadPool;
use milena_security::ServerTls;
use tokio::task::{AbortHandle, JoinSet};

use crate::accept::Accepted;
use crate::metrics::ConnectionEvent;
use crate::service::Service;
use crate::stream::{Stream, TlsStream};

/// Limit on a reactor's handshakes. The oldest makes way, so that silent peers cannot keep others out.
const MAX_HANDSHAKES: usize = 2048;

/// A connection that is ready for requests, with the user of its certificate.
pub(crate) type Established = (Accepted<Stream>, Option<String>);

/// Dropping it closes the connections.
pub(crate) struct Handshakes {
    tasks: JoinSet<(u64, Option<Established>)>,
    /// By connection id, which grows with time.
    running: BTreeMap<u64, AbortHandle>,
    timeout: Duration,
}

impl Handshakes {
    pub(crate) fn new(timeout: Duration) -> Self {
        Self { tasks: JoinSet::new(), running: BTreeMap::new(), timeout }
    }

    pub(crate) fn begin(
        &mut self,
        accepted: Accepted<Stream>,
        tls: Arc<ServerTls>,
        threads: ThreadPool,
        service: Arc<impl Service>,
    ) {
        if self.running.len() >= MAX_HANDSHAKES
            && let Some((_, oldest)) = self.running.pop_first()
        {
            oldest.abort();
        }
        let (peer, id) = (accepted.peer.clone(), accepted.peer.id);
        let connections = accepted.permit.connections();
        let handshake = tokio::time::timeout(self.timeout, run(accepted, tls, threads));
        let task = self.tasks.spawn_local(async move {
            let result = handshake.await.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            let log = |error: &io::Error| match error.kind() {
                io::ErrorKind::InvalidData | io::ErrorKind::TimedOut => {
                    connections.count(&peer.listener, ConnectionEvent::AuthenticationFailed);
                    service.handshake_failed(&peer, error);
                    tracing::info!(peer = %peer.remote, listener = %peer.listener, "TLS handshake failed: {error}");
                }
                // Health checks connect and leave.
                _ => tracing::debug!(peer = %peer.remote, listener = %peer.listener, "TLS handshake ended: {error}"),
            };
            (id, result.inspect_err(log).ok())
        });
        self.running.insert(id, task);
    }

    /// Waits for a handshake to succeed. Returns `None` when none is running.
    pub(crate) async fn next(&mut self) -> Option<Established> {
        loop {
            let Ok((id, established)) = self.tasks.join_next().await? else { continue };
            self.running.remove(&id);
            if established.is_some() {
                return established;
            }
        }
    }
}

async fn run(accepted: Accepted<Stream>, tls: Arc<ServerTls>, threads: ThreadPool) -> io::Result<Established> {
    let Accepted { socket, peer, mut permit, removal } = accepted;
    let mut stream = Box::new(TlsStream::new(socket, Arc::clone(&tls.config))?);
    while stream.is_handshaking() {
        stream.receive_handshake().await?;
        // The permit stays with the socket, so the connection limits also bound the pool's queue.
        let advanced = threads.call(move || (stream.advance_handshake(), stream, permit)).await;
        let result;
        (result, stream, permit) = advanced.ok_or(io::ErrorKind::ConnectionAborted)?;
        result.inspect_err(|_| stream.close())?;
        stream.send_handshake().await?;
    }
    let user = tls.user(stream.peer_certificates()).inspect_err(|_| stream.close());
    let user = user.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
    Ok((Accepted { socket: Stream::Tls(stream), peer, permit, removal }, user))
}

//! The accept loop of one listener. It assigns connections to the reactors.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use milena_io::{close_idle_file, is_out_of_files, open_files_limit};
use tokio::sync::mpsc;

use crate::Peer;
use crate::admission::Admission;
use crate::limits::Permit;
use crate::listener::Listener;
use crate::listener_set::Removal;
use crate::state::ServerState;
use crate::stream::AcceptedSocket;

/// Backoff after `accept` fails because the process or system is out of descriptors or memory.
const EXHAUSTED_BACKOFF: Duration = Duration::from_millis(100);

/// Descriptors reserved for each reactor's runtime, and for the process's locks, listeners and standard streams.
const DESCRIPTORS_PER_REACTOR: usize = 4;
const OTHER_DESCRIPTORS: usize = 32;

/// An accepted connection on its way to its reactor.
pub(crate) struct Accepted<S = AcceptedSocket> {
    pub(crate) socket: S,
    pub(crate) peer: Peer,
    pub(crate) permit: Permit,
    pub(crate) removal: Removal,
    pub(crate) admission: Arc<Admission>,
}

/// Accepts until dropped. Each attempt takes from tokio's budget of 128 operations for a turn, so a storm of connections
/// does not hold the reactor.
pub(crate) async fn run(
    listener: Listener,
    removal: Removal,
    shared: Arc<ServerState>,
    queues: Arc<[mpsc::Sender<Accepted>]>,
) {
    let Listener { name, socket, address } = listener;
    let socket = match socket.register() {
        Ok(socket) => socket,
        Err(e) => return tracing::error!("listener {name} at {address} cannot be polled: {e}"),
    };
    let protected = shared.connections.is_protected(&name);
    let pools = if protected { &shared.inter_broker_pools } else { &shared.admission_pools };
    let admission = Arc::new(Admission::new(&shared.config, pools));
    let mut exhausted = false;
    loop {
        // At the limit of handshakes, new connections wait in the backlog. Silent peers make way.
        drop(admission.handshakes.acquire().await);
        match socket.accept().await {
            Ok((AcceptedSocket::Tcp(_), _))
                if shared.connections.total() >= max_connections(open_files_limit(), queues.len(), protected) =>
            {
                if !std::mem::replace(&mut exhausted, true) {
                    let (limit, connections) = (open_files_limit(), shared.connections.total());
                    tracing::warn!(
                        "listener {name} at {address} closes new connections: {connections} are open, and the limit of open files is {limit}; \
                         raise it (ulimit -Hn, LimitNOFILE=)"
                    );
                }
            }
            Ok((socket, remote)) => {
                exhausted = false;
                assign(socket, remote, &name, removal.clone(), Arc::clone(&admission), &shared, &queues).await;
            }
            Err(e) if is_out_of_files(&e) && close_idle_file() => {}
            Err(e) if is_exhausted(&e) => {
                if !std::mem::replace(&mut exhausted, true) {
                    tracing::warn!("listener {name} at {address} cannot accept: {e}; retrying");
                }
                tokio::time::sleep(EXHAUSTED_BACKOFF).await;
            }
            // The incoming connection has already closed.
            Err(e) => tracing::debug!("listener {name} at {address}: {e}"),
        }
    }
}

async fn assign(
    socket: AcceptedSocket,
    remote: SocketAddr,
    name: &Arc<str>,
    removal: Removal,
    admission: Arc<Admission>,
    shared: &ServerState,
    queues: &[mpsc::Sender<Accepted>],
) {
    // An IPv4 peer of an IPv6 socket.
    let remote = SocketAddr::new(remote.ip().to_canonical(), remote.port());
    let permit = match shared.connections.acquire(name, remote.ip()).await {
        Ok(permit) => permit,
        Err(max) => {
            return tracing::info!(
                "rejected a connection from {remote}: that address has reached its limit of {max} connections"
            );
        }
    };
    let Ok(local) = socket.local_addr() else { return };
    let id = shared.next_connection_id.fetch_add(1, Ordering::Relaxed);
    let reactor = shared.placement.reactor(shared.placement.home(id));
    let peer = Peer {
        id,
        listener: Arc::clone(name),
        local: SocketAddr::new(local.ip().to_canonical(), local.port()),
        remote,
        reactor,
    };
    // Fails only when the server stops.
    let _ = queues[reactor].send(Accepted { socket, peer, permit, removal, admission }).await;
}

/// Maximum connections under an open-files limit. An eighth is reserved for the logs, so that connections cannot block
/// writes. The `protected` inter-broker listener may use a quarter of that.
fn max_connections(limit: usize, reactors: usize, protected: bool) -> usize {
    let reserved = limit / 8 + OTHER_DESCRIPTORS + reactors * DESCRIPTORS_PER_REACTOR;
    limit.saturating_sub(reserved).max(limit / 4) + if protected { limit / 32 } else { 0 }
}

fn is_exhausted(e: &io::Error) -> bool {
    use rustix::io::Errno;
    matches!(Errno::from_io_error(e), Some(Errno::MFILE | Errno::NFILE | Errno::NOBUFS | Errno::NOMEM))
}

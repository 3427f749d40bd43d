//! The order in which the new connections of one listener get threads for TLS and SASL.
//!
//! Only a few first steps are in a pool at a time. So the pool's queue stays short for the later steps of those
//! connections, and for the other listeners. The remaining connections wait here, and can leave at no cost.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::{Arc, Mutex};

use milena_io::open_files_limit;
use milena_runtime::{Env, ThreadPool};
use tokio::sync::{Semaphore, oneshot};

use crate::NetConfig;
use crate::limits::lock;
use crate::silent::SilentPeers;

/// A listener's first steps in a pool, for each thread. They keep the thread busy while a reactor brings the next.
const TICKETS_PER_THREAD: usize = 16;
/// A low limit of connections does not lower that of the handshakes below this.
const MIN_HANDSHAKES: usize = 256;

/// The threads that the listeners of clients share, or those of a listener that is only for brokers.
pub(crate) struct AdmissionPools {
    handshake: ThreadPool,
    login: ThreadPool,
    threads: usize,
}

impl AdmissionPools {
    pub(crate) fn new(env: &Env, [handshake, login]: [&'static str; 2]) -> Self {
        let threads = (env.cores() / 2).max(1);
        Self { handshake: env.pool(handshake, threads), login: env.pool(login, threads), threads }
    }
}

/// The limits and queues of one listener.
pub(crate) struct Admission {
    /// A permit for each TLS handshake in progress. The listener accepts only while one is free.
    pub(crate) handshakes: Semaphore,
    max_handshakes: usize,
    silent: SilentPeers,
    pub(crate) tls: Arc<AdmissionQueue>,
    pub(crate) sasl: Arc<AdmissionQueue>,
}

impl Admission {
    pub(crate) fn new(config: &NetConfig, pools: &AdmissionPools) -> Self {
        // Half of the connections are left for the established ones and for the other listeners.
        let connections = open_files_limit().min(config.connections.max);
        let handshakes = config.max_handshakes.min((connections / 2).max(MIN_HANDSHAKES));
        let tickets = pools.threads * TICKETS_PER_THREAD;
        Self {
            handshakes: Semaphore::new(handshakes),
            max_handshakes: handshakes,
            silent: SilentPeers::default(),
            tls: AdmissionQueue::new(pools.handshake.clone(), tickets),
            sasl: AdmissionQueue::new(pools.login.clone(), tickets),
        }
    }

    /// Counts a handshake as waiting for its peer, and completes if it must make way.
    ///
    /// One makes way whenever no permit is free and most wait for their peer. So the listener pauses only for the
    /// server's own work, and never for silence.
    pub(crate) async fn until_evicted(&self, address: IpAddr) {
        let are_too_many = |silent| self.handshakes.available_permits() == 0 && silent > self.max_handshakes / 2;
        self.silent.until_evicted(address, are_too_many).await;
    }
}

/// The connections that wait for their first step in a pool.
///
/// The remote addresses take turns, so a broker does not wait behind the clients of its listener. An address gives its
/// turns to its oldest and its newest connection alternately. In the order of arrival, a long queue would admit only
/// clients that are about to time out.
pub(crate) struct AdmissionQueue {
    pub(crate) pool: ThreadPool,
    state: Mutex<QueueState>,
}

/// A remote address, and a number that grows with time.
type Place = (IpAddr, u64);

#[derive(Default)]
struct QueueState {
    free_tickets: usize,
    /// The connection limits bound it.
    waiting: BTreeMap<Place, oneshot::Sender<Ticket>>,
    arrivals: u64,
    last_address: Option<IpAddr>,
    /// It changes after all addresses have had a turn.
    is_oldest_next: bool,
}

/// The right to queue a first step in the pool. Dropping it admits the next connection.
pub(crate) struct Ticket(Arc<AdmissionQueue>);

/// Leaves the queue when dropped.
struct Waiting<'a> {
    queue: &'a AdmissionQueue,
    place: Place,
}

impl AdmissionQueue {
    fn new(pool: ThreadPool, free_tickets: usize) -> Arc<Self> {
        Arc::new(Self { pool, state: Mutex::new(QueueState { free_tickets, ..QueueState::default() }) })
    }

    /// Waits for the turn of a connection from `address`.
    pub(crate) async fn ticket(self: &Arc<Self>, address: IpAddr) -> Ticket {
        let (place, admitted) = {
            let mut state = lock(&self.state);
            if state.free_tickets > 0 {
                state.free_tickets -= 1;
                return Ticket(Arc::clone(self));
            }

            state.arrivals += 1;
            let place = (address, state.arrivals);
            let (admit, admitted) = oneshot::channel();
            state.waiting.insert(place, admit);
            (place, admitted)
        };

        let _waiting = Waiting { queue: self, place };
        admitted.await.expect("a waiting connection is removed only to get a ticket")
    }
}

impl QueueState {
    /// Removes the connection whose turn it is.
    fn pop(&mut self) -> Option<oneshot::Sender<Ticket>> {
        let after = |address| self.waiting.range((Bound::Excluded((address, u64::MAX)), Bound::Unbounded)).next();
        let address = match self.last_address.and_then(after) {
            Some((&(address, _), _)) => address,
            None => {
                let (&(address, _), _) = self.waiting.first_key_value()?;
                self.is_oldest_next = !self.is_oldest_next;
                address
            }
        };
        self.last_address = Some(address);

        let mut own = self.waiting.range((address, 0)..=(address, u64::MAX));
        let (&place, _) = if self.is_oldest_next { own.next() } else { own.next_back() }?;
        self.waiting.remove(&place)
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let mut state = lock(&self.0.state);
        let Some(next) = state.pop() else {
            state.free_tickets += 1;
            return;
        };

        // If that connection has just left, its ticket is dropped here and takes the lock again.
        drop(state);
        drop(next.send(Self(Arc::clone(&self.0))));
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        lock(&self.queue.state).waiting.remove(&self.place);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    type Entering<'a> = Pin<Box<dyn Future<Output = Ticket> + 'a>>;

    fn poll(entering: &mut Entering<'_>) -> Option<Ticket> {
        match entering.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(ticket) => Some(ticket),
            Poll::Pending => None,
        }
    }

    fn enter(queue: &Arc<AdmissionQueue>, host: u8) -> Entering<'_> {
        Box::pin(queue.ticket([10, 0, 0, host].into()))
    }

    #[test]
    fn addresses_take_turns_and_alternate_between_their_oldest_and_newest_connection() {
        let queue = AdmissionQueue::new(Env::real().pool("test", 1), 1);
        let mut ticket = poll(&mut enter(&queue, 1)).unwrap();
        let mut waiting =
            BTreeMap::from_iter([1, 1, 1, 1, 3, 3, 3, 2].map(|host| enter(&queue, host)).into_iter().enumerate());
        assert!(waiting.values_mut().all(|entering| poll(entering).is_none()));

        let mut order = Vec::new();
        while !waiting.is_empty() {
            drop(ticket);
            let admitted;
            (admitted, ticket) = waiting.iter_mut().find_map(|(index, it)| Some((*index, poll(it)?))).unwrap();
            waiting.remove(&admitted);
            order.push(admitted);
        }
        assert_eq!(order, [0, 7, 4, 3, 6, 1, 5, 2]);
    }

    #[test]
    fn a_connection_that_leaves_keeps_neither_its_place_nor_its_ticket() {
        let queue = AdmissionQueue::new(Env::real().pool("test", 1), 1);
        let ticket = poll(&mut enter(&queue, 1)).unwrap();
        let [mut early, mut late] = [enter(&queue, 1), enter(&queue, 1)];
        assert!(poll(&mut early).is_none() && poll(&mut late).is_none());

        drop(early);
        assert_eq!(lock(&queue.state).waiting.len(), 1);
        drop(ticket);
        drop(late);
        assert_eq!(lock(&queue.state).free_tickets, 1);
    }
}

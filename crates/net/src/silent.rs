//! The TLS handshakes of one listener that wait for their peer, and which of them makes way for a new one.
//!
//! A slow client cannot be told from one that will never send. So the address that has most loses the one that has
//! waited longest.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Mutex;

use tokio::sync::oneshot;

use crate::limits::lock;

#[derive(Default)]
pub(crate) struct SilentPeers(Mutex<State>);

/// The handshakes of one address, by arrival. Dropping a sender evicts its handshake.
type Peers = BTreeMap<u64, oneshot::Sender<()>>;

/// The number of an address's handshakes, and the arrival of its oldest.
type Rank = (usize, Reverse<u64>, IpAddr);

#[derive(Default)]
struct State {
    /// The limit of handshakes bounds it.
    by_address: BTreeMap<IpAddr, Peers>,
    ranks: BTreeSet<Rank>,
    len: usize,
    arrivals: u64,
}

/// Leaves the set when dropped.
struct Member<'a> {
    set: &'a SilentPeers,
    address: IpAddr,
    arrival: u64,
}

impl SilentPeers {
    /// Adds a handshake until the future is dropped, and evicts one if `are_too_many` holds for their number. Completes
    /// when this one is evicted.
    pub(crate) async fn until_evicted(&self, address: IpAddr, are_too_many: impl FnOnce(usize) -> bool) {
        let (sender, evicted) = oneshot::channel();
        let _member = {
            let mut state = lock(&self.0);
            state.arrivals += 1;
            let arrival = state.arrivals;
            state.change(address, |peers| drop(peers.insert(arrival, sender)));

            if are_too_many(state.len)
                && let Some(&(_, _, largest)) = state.ranks.last()
            {
                state.change(largest, |peers| drop(peers.pop_first()));
            }
            Member { set: self, address, arrival }
        };
        _ = evicted.await;
    }
}

impl State {
    fn change(&mut self, address: IpAddr, change: impl FnOnce(&mut Peers)) {
        let rank_of = |peers: &Peers| Some((peers.len(), Reverse(*peers.first_key_value()?.0), address));
        let mut peers = self.by_address.remove(&address).unwrap_or_default();
        if let Some(rank) = rank_of(&peers) {
            self.len -= peers.len();
            self.ranks.remove(&rank);
        }

        change(&mut peers);
        if let Some(rank) = rank_of(&peers) {
            self.len += peers.len();
            self.ranks.insert(rank);
            self.by_address.insert(address, peers);
        }
    }
}

impl Drop for Member<'_> {
    fn drop(&mut self) {
        lock(&self.set.0).change(self.address, |peers| drop(peers.remove(&self.arrival)));
    }
}

#[cfg(test)]
mod tests {
    use std::task::{Context, Waker};

    use super::*;

    #[test]
    fn the_address_that_has_most_loses_its_oldest_and_age_decides_between_equals() {
        let set = SilentPeers::default();
        let mut cx = Context::from_waker(Waker::noop());
        let (mut waiting, mut evicted) = (BTreeMap::new(), Vec::new());
        for (index, host) in [5, 2, 2, 9, 1, 7].into_iter().enumerate() {
            let mut peer = Box::pin(set.until_evicted([10, 0, 0, host].into(), |count| count > 3));
            assert!(peer.as_mut().poll(&mut cx).is_pending());
            waiting.insert(index, peer);
            evicted.extend(waiting.extract_if(.., |_, peer| peer.as_mut().poll(&mut cx).is_ready()).map(|it| it.0));
        }
        assert_eq!(evicted, [1, 0, 2]);

        drop(waiting);
        let state = lock(&set.0);
        assert_eq!((state.len, state.by_address.len(), state.ranks.len()), (0, 0, 0));
    }
}

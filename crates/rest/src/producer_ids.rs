//! The producer ids of logins that have ended. Every replica remembers an id for a day, so a login that returns takes its
//! own again.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_client::{ProducerBuilder, ProducerIdAndEpoch};
use milena_memory::{Lease, Share};
use parking_lot::Mutex;

/// In a tree whose nodes are half full.
const ENTRY_BYTES: usize = 56;
/// The ids take at most one such part of the share.
const SHARE_DIVISOR: usize = 64;

/// Clones share their ids.
#[derive(Clone)]
pub(crate) struct ProducerIds<Id = ProducerIdAndEpoch>(Arc<Mutex<State<Id>>>);

struct State<Id> {
    /// By the hash of the login's credentials.
    ids: BTreeMap<u64, Id>,
    max_ids: usize,
    lease: Lease,
}

impl<Id> ProducerIds<Id> {
    pub(crate) fn new(memory: &Share) -> Self {
        let max_ids = memory.limit() / SHARE_DIVISOR / ENTRY_BYTES;
        Self(Arc::new(State { ids: BTreeMap::new(), max_ids, lease: memory.empty() }.into()))
    }

    /// At the limit, a new login takes the id of another. An id gives no rights.
    fn take(&self, login: u64) -> Option<Id> {
        let State { ids, max_ids, lease } = &mut *self.0.lock();
        let id = ids.remove(&login).or_else(|| if ids.len() < *max_ids { None } else { Some(ids.pop_first()?.1) });
        lease.resize(ids.len() * ENTRY_BYTES);
        id
    }

    /// It passes the limit by at most the number of open logins, because a further one takes an id out.
    fn put(&self, login: u64, id: Id) {
        let State { ids, lease, .. } = &mut *self.0.lock();
        ids.insert(login, id);
        lease.resize(ids.len() * ENTRY_BYTES);
    }
}

impl ProducerIds {
    /// Has a login's producer go on with the id of its last one, and leave it here when it ends.
    pub(crate) fn lend(&self, login: u64, producer: ProducerBuilder) -> ProducerBuilder {
        let ids = self.clone();
        producer.succeed(self.take(login), move |id| ids.put(login, id))
    }
}

#[cfg(test)]
mod tests {
    use milena_memory::{Budget, Use};

    use super::*;

    #[test]
    fn any_number_of_logins_has_a_bounded_number_of_ids() {
        let memory = Budget::new(Some(128 << 20)).share(Use::HttpWrites).clone();
        let ids = ProducerIds::new(&memory);
        ids.put(7, 7);
        assert_eq!([ids.take(8), ids.take(7), ids.take(7)], [None, Some(7), None]);

        (0..10_000).for_each(|login| ids.put(login, ids.take(login).unwrap_or(login)));
        assert!(ids.take(9999).unwrap() < 3000 && memory.used() <= memory.limit() / SHARE_DIVISOR);
    }
}

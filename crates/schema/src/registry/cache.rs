//! The schemas that clients have loaded, and their recent failures.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use milena_memory::Lease;
use parking_lot::Mutex;

use crate::{Codec, Memory, Result, SchemaError, SchemaId};

const MAX_CACHED: usize = 1000;
/// How long a failure is remembered, so that a topic full of bad records does not cause a request for each.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The schemas of any number of clients, within one limit. Each client sees only its own, because their rights differ.
#[derive(Clone)]
pub struct SchemaCache {
    pub(super) memory: Memory,
    state: Arc<Mutex<State>>,
}

struct State {
    entries: BTreeMap<Key, Entry>,
    lease: Lease,
    clients: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClientId(u64);

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) client: ClientId,
    pub(super) id: SchemaId,
    /// Selects the context of the id.
    pub(super) subject: String,
}

pub(super) struct Entry {
    pub(super) codec: Result<Codec>,
    pub(super) bytes: usize,
    pub(super) loaded: Instant,
}

impl SchemaCache {
    /// An empty cache.
    pub fn new(memory: Memory) -> Self {
        let state = State { entries: BTreeMap::new(), lease: memory.share().empty(), clients: 0 };
        Self { memory, state: Arc::new(state.into()) }
    }

    pub(super) fn add_client(&self) -> ClientId {
        let mut state = self.state.lock();
        state.clients += 1;
        ClientId(state.clients)
    }

    pub(super) fn get(&self, key: &Key, now: Instant, max_age: Duration) -> Option<Result<Codec>> {
        let state = self.state.lock();
        let is_current =
            |entry: &&Entry| now - entry.loaded < if entry.codec.is_ok() { max_age } else { max_age.min(RETRY_DELAY) };
        // An outage would make every other id wait for its own timeout.
        let own = state.entries.iter().filter(|(other, _)| other.client == key.client).map(|(_, entry)| entry);
        let outage = || own.filter(is_current).find(|it| matches!(it.codec, Err(SchemaError::Unavailable(_))));
        state.entries.get(key).filter(is_current).or_else(outage).map(|entry| entry.codec.clone())
    }

    /// Evicts failures first, and then the oldest schemas.
    pub(super) fn insert(&self, key: Key, entry: Entry) {
        let State { entries, lease, .. } = &mut *self.state.lock();
        let mut bytes = lease.bytes() + entry.bytes - entries.remove(&key).map_or(0, |old| old.bytes);
        while (entries.len() >= MAX_CACHED || bytes > self.memory.max_schema_bytes())
            && let Some(evicted) =
                entries.iter().min_by_key(|(_, it)| (it.codec.is_ok(), it.loaded)).map(|(key, _)| key.clone())
        {
            bytes -= entries.remove(&evicted).map_or(0, |old| old.bytes);
        }

        entries.insert(key, entry);
        lease.resize(bytes);
    }
}

#[cfg(test)]
mod tests {
    use milena_memory::{Budget, Use};

    use super::*;

    #[test]
    fn the_cache_is_bounded_over_all_clients_and_failures_expire() {
        let share = Budget::new(Some(128 << 20)).share(Use::Schemas).clone();
        let cache = SchemaCache::new(Memory::new(&share));
        let [first, second] = [(); 2].map(|()| cache.add_client());
        let loaded = Instant::now();
        let key = |client, id| Key { client, id: SchemaId::Id(id), subject: String::new() };
        let failure = |error, bytes| Entry { codec: Err(error), bytes, loaded };
        let has = |client, id, age| cache.get(&key(client, id), loaded + age, Duration::MAX).is_some();

        (0..1100).for_each(|id| cache.insert(key(first, id), failure(SchemaError::schema(""), 1)));
        assert_eq!(cache.state.lock().entries.len(), MAX_CACHED);
        assert!(has(first, 1099, Duration::ZERO) && !has(first, 1099, RETRY_DELAY));
        assert!(!has(first, 7, Duration::ZERO) && !has(second, 1099, Duration::ZERO));

        cache.insert(key(second, 0), failure(SchemaError::Unavailable(String::new()), share.limit() / 4 - 990));
        assert_eq!((cache.state.lock().entries.len(), share.used()), (991, share.limit() / 4));
        assert!(has(second, 7, Duration::ZERO) && !has(second, 7, RETRY_DELAY) && !has(first, 7, Duration::ZERO));
    }
}

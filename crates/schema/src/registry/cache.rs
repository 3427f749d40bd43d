//! The schemas that a client has loaded, and its recent failures.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::MAX_SOURCE_BYTES;
use crate::{Codec, Result, SchemaError, SchemaId};

const MAX_CACHED: usize = 1000;
/// How long a failure is remembered, so that a topic full of bad records does not cause a request for each.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// An id with the subject that selects its context.
pub(super) type Key = (SchemaId, String);

#[derive(Default)]
pub(super) struct Cache(BTreeMap<Key, Entry>);

pub(super) struct Entry {
    pub(super) codec: Result<Codec>,
    pub(super) bytes: usize,
    pub(super) loaded: Instant,
}

impl Cache {
    pub(super) fn get(&self, key: &Key, now: Instant) -> Option<Result<Codec>> {
        let is_current = |entry: &&Entry| entry.codec.is_ok() || now < entry.loaded + RETRY_DELAY;
        // An outage would make every other id wait for its own timeout.
        let outage =
            || self.0.values().filter(is_current).find(|it| matches!(it.codec, Err(SchemaError::Unavailable(_))));
        self.0.get(key).filter(is_current).or_else(outage).map(|entry| entry.codec.clone())
    }

    /// Evicts failures first, and then the oldest schemas.
    pub(super) fn insert(&mut self, key: Key, entry: Entry) {
        while (self.0.len() >= MAX_CACHED
            || self.0.values().fold(entry.bytes, |sum, it| sum + it.bytes) > MAX_SOURCE_BYTES)
            && let Some(evicted) =
                self.0.iter().min_by_key(|(_, it)| (it.codec.is_ok(), it.loaded)).map(|(key, _)| key.clone())
        {
            self.0.remove(&evicted);
        }
        self.0.insert(key, entry);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_is_bounded_and_failures_expire() {
        let mut cache = Cache::default();
        let loaded = Instant::now();
        let key = |id| (SchemaId::Id(id), String::new());
        let failure = |error, bytes| Entry { codec: Err(error), bytes, loaded };
        (0..1100).for_each(|id| cache.insert(key(id), failure(SchemaError::schema(""), 1)));
        assert_eq!(cache.0.len(), MAX_CACHED);
        assert!(cache.get(&key(1099), loaded).is_some() && cache.get(&key(1099), loaded + RETRY_DELAY).is_none());
        assert!(cache.get(&key(7), loaded).is_none());
        cache.insert(key(0), failure(SchemaError::Unavailable(String::new()), MAX_SOURCE_BYTES - 990));
        assert_eq!(cache.0.len(), 991);
        assert!(cache.get(&key(7), loaded).is_some() && cache.get(&key(7), loaded + RETRY_DELAY).is_none());
    }
}

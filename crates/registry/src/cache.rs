//! A cache of parsed schemas.

use std::collections::BTreeMap;

use milena_io::{Rng, SimRng};

/// Evicts single entries at random. Producers use their schemas in turn, so the least recently used is often the next.
pub struct Cache<K, V> {
    entries: BTreeMap<K, V>,
    sizes: Vec<(K, usize)>,
    bytes: usize,
    max_bytes: usize,
    rng: SimRng,
}

impl<K: Ord + Copy, V> Cache<K, V> {
    /// Only a single entry can exceed `max_bytes`.
    pub fn new(max_bytes: usize) -> Self {
        Self { entries: BTreeMap::new(), sizes: Vec::new(), bytes: 0, max_bytes, rng: SimRng::new(1) }
    }

    /// The size of all values.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The cached value.
    pub fn get(&self, key: K) -> Option<&V> {
        self.entries.get(&key)
    }

    /// Returns the values that it does not keep, so that the caller can free them outside its lock.
    pub fn insert(&mut self, key: K, value: V, bytes: usize) -> Vec<V> {
        if self.entries.contains_key(&key) {
            return vec![value];
        }
        let mut evicted = Vec::new();
        self.bytes += bytes;
        while self.bytes > self.max_bytes && !self.sizes.is_empty() {
            let (key, bytes) = self.sizes.swap_remove(self.rng.below(self.sizes.len() as u64) as usize);
            self.bytes -= bytes;
            evicted.extend(self.entries.remove(&key));
        }
        self.sizes.push((key, bytes));
        self.entries.insert(key, value);
        evicted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cycle_just_over_the_limit_mostly_hits() {
        let mut cache = Cache::new(1000);
        let mut evictions = 0;
        for key in (0..105).cycle().take(2100) {
            if cache.get(key).is_none() {
                evictions += cache.insert(key, key, 10).len();
            }
        }
        assert!((100..300).contains(&evictions), "{evictions}");
        assert_eq!(cache.insert(104, 7, 10), [7]);
        assert_eq!(cache.insert(200, 0, 25).len(), 3);
        assert_eq!(cache.insert(201, 0, 2000).len(), 98);
    }
}

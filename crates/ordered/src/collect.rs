//! Builds a B-tree by insertion, which most trees are compiled with anyway.

use std::collections::{BTreeMap, BTreeSet};

/// Like [`Iterator::collect`], without a sort.
pub trait CollectOrdered: Iterator + Sized {
    /// Collects the items into a set. Of equal items it keeps the first, where `collect` keeps the last.
    fn collect_set(self) -> BTreeSet<Self::Item>
    where
        Self::Item: Ord,
    {
        let mut set = BTreeSet::new();
        for item in self {
            set.insert(item);
        }
        set
    }

    /// Collects the pairs into a map. Of equal keys it keeps the first, with the last value.
    fn collect_map<K: Ord, V>(self) -> BTreeMap<K, V>
    where
        Self: Iterator<Item = (K, V)>,
    {
        let mut map = BTreeMap::new();
        for (key, value) in self {
            map.insert(key, value);
        }
        map
    }
}

impl<I: Iterator> CollectOrdered for I {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_keys_are_collected_as_by_the_standard_library() {
        let mut rng = fastrand::Rng::with_seed(1);
        for len in 0..100 {
            let pairs = Vec::from_iter((0..len).map(|position| (rng.u8(..20), position)));
            let keys = || pairs.iter().map(|(key, _)| *key);

            assert_eq!(pairs.iter().copied().collect_map(), BTreeMap::from_iter(pairs.clone()));
            assert_eq!(keys().collect_set(), BTreeSet::from_iter(keys()));
        }
    }
}

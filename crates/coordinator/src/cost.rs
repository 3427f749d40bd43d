//! The limits on the work of one event.

use std::collections::BTreeMap;
use std::collections::btree_map::Range;
use std::ops::Bound;
use std::sync::Arc;

/// The items that a listing or a scan takes in one event. The partition's other requests wait for that long.
pub(crate) const PAGE_ITEMS: usize = 1_000;
/// Limit on the items (partitions, members, tasks) of a cheap event, which may run on a network thread.
pub(crate) const MAX_CHEAP_ITEMS: usize = 256;

/// Whether the sizes of some lists add up to at most [`MAX_CHEAP_ITEMS`]. An empty list counts as one item, so that
/// the check itself is bounded.
pub(crate) fn are_few(sizes: impl IntoIterator<Item = usize>) -> bool {
    sizes.into_iter().try_fold(MAX_CHEAP_ITEMS, |left, size| left.checked_sub(size.max(1))).is_some()
}

/// One event's part of a scan. A scan that continues at `next` visits each entry that exists throughout exactly once.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Page<T, K = Arc<str>> {
    /// The entries, in the order of their keys.
    pub entries: Vec<T>,
    /// The key at which the next page starts, or `None` after the last page.
    pub next: Option<K>,
}

impl<T, K> Page<T, K> {
    /// The only page of a scan.
    pub fn whole(entries: impl IntoIterator<Item = T>) -> Self {
        Self { entries: entries.into_iter().collect(), next: None }
    }

    /// Takes entries until their sizes reach [`PAGE_ITEMS`]. An entry counts as at least one item.
    pub(crate) fn take(mut all: impl Iterator<Item = T>, size: impl Fn(&T) -> usize, key: impl FnOnce(T) -> K) -> Self {
        let mut entries = Vec::new();
        let mut items = 0;
        while items < PAGE_ITEMS {
            let Some(entry) = all.next() else { return Self { entries, next: None } };
            items += size(&entry).max(1);
            entries.push(entry);
        }
        Self { entries, next: all.next().map(key) }
    }

    /// Converts the entries, and drops those for which `convert` returns `None`.
    pub(crate) fn filter_map<U>(self, convert: impl FnMut(T) -> Option<U>) -> Page<U, K> {
        Page { entries: self.entries.into_iter().filter_map(convert).collect(), next: self.next }
    }
}

/// The entries of a map, starting at the key `first`.
pub(crate) fn starting_at<'m, V>(map: &'m BTreeMap<Arc<str>, V>, first: &str) -> Range<'m, Arc<str>, V> {
    map.range::<str, _>((Bound::Included(first), Bound::Unbounded))
}

//! Duplicate detection for request entries.

use std::collections::HashSet;
use std::hash::Hash;

/// The items that occur more than once in a sequence.
pub(crate) struct Duplicates<T> {
    /// Each duplicate once, in the order of its second occurrence.
    pub(crate) in_order: Vec<T>,
    all: HashSet<T>,
}

impl<T: Copy + Eq + Hash> Duplicates<T> {
    /// Finds the duplicates in `all`.
    pub(crate) fn of(all: impl Iterator<Item = T>) -> Self {
        let mut seen = HashSet::new();
        let mut duplicates = Self { in_order: Vec::new(), all: HashSet::new() };
        for one in all {
            if !seen.insert(one) && duplicates.all.insert(one) {
                duplicates.in_order.push(one);
            }
        }
        duplicates
    }

    /// Whether `one` is a duplicate.
    pub(crate) fn contains(&self, one: T) -> bool {
        self.all.contains(&one)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_duplicate_is_reported_once_in_the_order_of_its_second_occurrence() {
        let duplicates = Duplicates::of("abcbbaa".chars());
        assert_eq!(duplicates.in_order, ['b', 'a']);
        assert!(duplicates.contains('a') && !duplicates.contains('c'));
    }
}

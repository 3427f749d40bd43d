//! One compiled sort for all types: it orders the positions of the elements, which are then swapped into place.

use std::cmp::Ordering;

/// Stable sorts, like [`slice::sort`] and its variants. They allocate a word for each element.
pub trait SortIndirect<T> {
    /// Sorts by a comparison of two elements.
    fn sort_indirect_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    /// Sorts by a key, which is computed for each comparison.
    fn sort_indirect_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.sort_indirect_by(|a, b| key(a).cmp(&key(b)));
    }

    /// Sorts in ascending order.
    fn sort_indirect(&mut self)
    where
        T: Ord,
    {
        self.sort_indirect_by(T::cmp);
    }
}

impl<T> SortIndirect<T> for [T] {
    fn sort_indirect_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        if self.len() > 1 {
            let sources = sorted_positions(self.len(), &mut |a, b| compare(&self[a], &self[b]));
            permute(sources, &mut |a, b| self.swap(a, b));
        }
    }
}

fn sorted_positions(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut positions = Vec::from_iter(0..len);
    positions.sort_by(|a, b| compare(*a, *b));
    positions
}

/// Moves the element at `sources[i]` to `i`, with fewer swaps than there are elements.
fn permute(mut sources: Vec<usize>, swap: &mut dyn FnMut(usize, usize)) {
    for start in 0..sources.len() {
        // Each swap settles one position of a cycle, and carries the element from `start` on to the next.
        let mut position = start;
        while sources[position] != start {
            let source = std::mem::replace(&mut sources[position], position);
            swap(position, source);
            position = source;
        }
        sources[position] = position;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_keys_keep_their_order_as_in_the_standard_library() {
        let mut rng = fastrand::Rng::with_seed(1);
        for len in 0..200 {
            let mut actual = Vec::from_iter((0..len).map(|position| (rng.u8(..20), position)));
            let mut expected = actual.clone();

            actual.sort_indirect_by_key(|(key, _)| std::cmp::Reverse(*key));
            expected.sort_by_key(|(key, _)| std::cmp::Reverse(*key));
            assert_eq!(actual, expected);

            actual.sort_indirect();
            expected.sort();
            assert_eq!(actual, expected);
        }
    }

    #[test]
    fn a_long_cycle_takes_one_swap_less_than_its_length() {
        let mut swaps = 0;
        permute((1..1000).chain([0]).collect(), &mut |_, _| swaps += 1);
        assert_eq!(swaps, 999);
    }
}

//! Pairs the branches of two schemas one to one, by augmenting paths. Each edge costs a comparison, so the likely
//! partners are tried first.

use std::collections::{BTreeSet, HashMap, VecDeque};

/// A branch on the left that can get a partner only if another loses its own.
pub(super) struct Unmatched {
    pub(super) left: usize,
    /// The branches on the right that have no partner.
    pub(super) free: BTreeSet<usize>,
}

/// Finds a partner on the right for every branch on the left. The slices hold the branches' fingerprints.
pub(super) fn match_all(
    left: &[u64],
    right: &[u64],
    fits: &mut dyn FnMut(usize, usize) -> bool,
) -> Result<(), Unmatched> {
    let mut matching = Matching { partners: Vec::new(), free: (0..right.len()).collect(), fits };
    let mut alike: HashMap<u64, Vec<usize>> = HashMap::new();
    for (index, fingerprint) in right.iter().enumerate().rev() {
        alike.entry(*fingerprint).or_default().push(index);
    }
    let mut changed = Vec::new();
    for (index, fingerprint) in left.iter().enumerate() {
        match alike.get_mut(fingerprint).and_then(Vec::pop) {
            Some(partner) if (matching.fits)(index, partner) => {
                matching.free.remove(&partner);
                matching.partners.push((index, partner));
            }
            _ => changed.push(index),
        }
    }
    match changed.into_iter().find(|index| !matching.augment(*index)) {
        Some(left) => Err(Unmatched { left, free: matching.free }),
        None => Ok(()),
    }
}

struct Matching<'f> {
    /// Left and right.
    partners: Vec<(usize, usize)>,
    free: BTreeSet<usize>,
    fits: &'f mut dyn FnMut(usize, usize) -> bool,
}

impl Matching<'_> {
    /// Finds a partner for `start`, for which others may have to change theirs.
    fn augment(&mut self, start: usize) -> bool {
        // For a displaced branch: its index in `partners`, and the branch that takes its partner.
        let mut displaced: HashMap<usize, (usize, usize)> = HashMap::new();
        let mut undisplaced: Option<Vec<usize>> = None;
        let mut queue = VecDeque::from([start]);
        while let Some(mut left) = queue.pop_front() {
            if let Some(right) = self.free.iter().copied().find(|right| (self.fits)(left, *right)) {
                self.free.remove(&right);
                self.partners.push((left, right));
                while let Some(&(at, taker)) = displaced.get(&left) {
                    self.partners[at].0 = taker;
                    left = taker;
                }
                return true;
            }
            undisplaced.get_or_insert_with(|| (0..self.partners.len()).collect()).retain(|&at| {
                let (owner, right) = self.partners[at];
                let fits = (self.fits)(left, right);
                if fits {
                    displaced.insert(owner, (at, left));
                    queue.push_back(owner);
                }
                !fits
            });
        }
        false
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_small_graph_is_matched_if_halls_condition_holds() {
        for edges in 0..1u32 << 12 {
            let neighbours = |left: usize| (edges >> (4 * left)) & 15;
            let has_enough = |subset: u32| {
                let members = (0..3).filter(|left| subset & (1 << left) != 0);
                members.fold(0, |all, left| all | neighbours(left)).count_ones() >= subset.count_ones()
            };
            let outcome =
                super::match_all(&[1, 2, 3], &[0, 2, 1, 1], &mut |left, right| neighbours(left) & (1 << right) != 0);
            assert_eq!(outcome.is_ok(), (0..8).all(has_enough), "{edges:012b}");
        }
    }
}

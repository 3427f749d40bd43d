//! Finds the policies of a topic without trying each of up to 20,000 patterns.

use std::iter::successors;

use crate::name_filter::{NameFilter, matches};

/// One bit for the position of each policy.
type PolicySet = u128;

/// A pattern of one policy.
#[derive(Debug)]
struct Pattern {
    text: String,
    /// The policy, in one of the two sets.
    included: PolicySet,
    excluded: PolicySet,
    /// Whether every name with the pattern's anchor matches, as for `orders.*`.
    is_anchor_enough: bool,
}

/// The text that some patterns spell out at one end of a name. A suffix is reversed.
#[derive(Debug)]
struct Anchor {
    /// Decides most comparisons of a search without a look at `bytes`.
    head: u64,
    bytes: Vec<u8>,
    patterns: Vec<Pattern>,
    /// The position of the longest other anchor with which this one begins.
    parent: Option<usize>,
}

/// The anchors of one end, ascending.
#[derive(Debug, Default)]
struct Anchors(Vec<Anchor>);

impl Anchors {
    fn new(mut patterns: Vec<(Vec<u8>, Pattern)>) -> Self {
        patterns.sort_by(|one, other| one.0.cmp(&other.0));

        let mut anchors = Self::default();
        for (bytes, pattern) in patterns {
            match anchors.0.last_mut() {
                Some(last) if last.bytes == bytes => last.patterns.push(pattern),
                _ => {
                    let parent = anchors.longest_in(&bytes, anchors.0.len());
                    anchors.0.push(Anchor { head: head(&bytes), bytes, patterns: vec![pattern], parent });
                }
            }
        }
        anchors
    }

    /// The position of the longest anchor with which `name` begins. `end` anchors sort at or before the name. The last
    /// of them begins with every anchor that the name begins with, so its ancestors are the only other candidates.
    fn longest_in(&self, name: &[u8], end: usize) -> Option<usize> {
        successors(end.checked_sub(1), |at| self.0[*at].parent).find(|at| name.starts_with(&self.0[*at].bytes))
    }

    /// The patterns of all anchors with which `name` begins.
    fn patterns_in(&self, name: &[u8]) -> impl Iterator<Item = &Pattern> {
        let key = (head(name), name);
        let end = self.0.partition_point(|anchor| (anchor.head, &anchor.bytes[..]) <= key);
        successors(self.longest_in(name, end), |at| self.0[*at].parent).flat_map(|at| &self.0[at].patterns)
    }
}

#[derive(Debug, Default)]
pub(super) struct Selection {
    /// The policies without `topics`.
    universal: PolicySet,
    prefixes: Anchors,
    suffixes: Anchors,
}

impl Selection {
    pub(super) fn new<'a>(filters: impl Iterator<Item = &'a NameFilter>) -> Self {
        let mut universal = 0;
        let mut prefixes = Vec::new();
        let mut suffixes = Vec::new();
        for (position, filter) in filters.enumerate() {
            let policy: PolicySet = 1 << position;
            if filter.included.is_empty() {
                universal |= policy;
            }

            let included = filter.included.iter().map(|text| (text, policy, 0));
            for (text, included, excluded) in included.chain(filter.excluded.iter().map(|text| (text, 0, policy))) {
                // The anchor is the longer end, which fewer patterns share.
                let prefix = text.split('*').next().unwrap_or_default();
                let suffix = text.rsplit('*').next().unwrap_or_default();
                let is_anchor_enough = prefix.len().max(suffix.len()) + 1 == text.len();
                let pattern = Pattern { text: text.clone(), included, excluded, is_anchor_enough };
                if suffix.len() > prefix.len() {
                    suffixes.push((reversed(suffix), pattern));
                } else {
                    prefixes.push((prefix.as_bytes().to_vec(), pattern));
                }
            }
        }
        Self { universal, prefixes: Anchors::new(prefixes), suffixes: Anchors::new(suffixes) }
    }

    /// The positions of the filters that match, ascending.
    pub(super) fn positions(&self, topic: &str) -> impl Iterator<Item = usize> + use<> {
        let mut included = self.universal;
        let mut excluded: PolicySet = 0;
        let backwards = if self.suffixes.0.is_empty() { Vec::new() } else { reversed(topic) };
        for (anchors, name) in [(&self.prefixes, topic.as_bytes()), (&self.suffixes, &backwards)] {
            for pattern in anchors.patterns_in(name) {
                if pattern.is_anchor_enough || matches(&pattern.text, topic) {
                    included |= pattern.included;
                    excluded |= pattern.excluded;
                }
            }
        }

        let mut left = included & !excluded;
        std::iter::from_fn(move || {
            let lowest = left.trailing_zeros() as usize;
            left &= left.checked_sub(1)?;
            Some(lowest)
        })
    }
}

/// The first eight bytes, as a number that sorts as they do.
fn head(bytes: &[u8]) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|at| bytes.get(at).copied().unwrap_or(0)))
}

fn reversed(text: &str) -> Vec<u8> {
    let mut bytes = text.as_bytes().to_vec();
    bytes.reverse();
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All texts of up to `length` characters of the alphabet.
    fn texts(alphabet: &str, length: usize) -> Vec<String> {
        let longer = |texts: &Vec<String>| {
            Some(texts.iter().flat_map(|text| alphabet.chars().map(move |last| format!("{text}{last}"))).collect())
        };
        successors(Some(vec![String::new()]), longer).take(length + 1).flatten().collect()
    }

    #[test]
    fn the_selection_agrees_with_trying_each_filter() {
        let patterns = texts("ab*", 4);
        for step in 1..8 {
            let filter = |at: usize| NameFilter {
                included: patterns.iter().skip(at * step).take(at % 3).cloned().collect(),
                excluded: patterns.iter().rev().skip(at * step).take(at % 2).cloned().collect(),
            };
            let filters = Vec::from_iter((0..100).map(filter));
            let selection = Selection::new(filters.iter());
            for name in texts("ab", 5) {
                let expected = Vec::from_iter((0..100).filter(|at| filters[*at].matches(&name)));
                assert_eq!(Vec::from_iter(selection.positions(&name)), expected, "{name}");
            }
        }
    }
}

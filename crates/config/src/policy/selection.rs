//! Finds the policies of a topic without trying each of up to 20,000 patterns.

use std::collections::{BTreeMap, HashMap};

use crate::name_filter::{NameFilter, matches};

/// One bit for the position of each policy.
type PolicySet = u128;

/// The policies that list a pattern.
#[derive(Debug, Default)]
struct Listing {
    included: PolicySet,
    excluded: PolicySet,
}

/// The part of a name that a pattern spells out, with its length.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Anchor {
    Prefix(usize),
    Suffix(usize),
}

impl Anchor {
    /// The longer end, which fewer patterns share.
    fn of(pattern: &str) -> Self {
        let prefix = pattern.find('*').unwrap_or(pattern.len());
        let suffix = pattern.rfind('*').map_or(0, |star| pattern.len() - star - 1);
        if suffix > prefix { Self::Suffix(suffix) } else { Self::Prefix(prefix) }
    }

    fn part(self, name: &str) -> Option<&str> {
        match self {
            Self::Prefix(length) => name.get(..length),
            Self::Suffix(length) => name.get(name.len().checked_sub(length)?..),
        }
    }
}

type Patterns = BTreeMap<String, Listing>;

#[derive(Debug, Default)]
pub(super) struct Selection {
    /// The policies without `topics`.
    universal: PolicySet,
    /// By anchor, and by the text that the patterns have there.
    patterns: BTreeMap<Anchor, HashMap<String, Patterns>>,
}

impl Selection {
    pub(super) fn new<'a>(filters: impl Iterator<Item = &'a NameFilter>) -> Self {
        let mut selection = Self::default();
        for (position, filter) in filters.enumerate() {
            let policy: PolicySet = 1 << position;
            if filter.included.is_empty() {
                selection.universal |= policy;
            }
            for pattern in &filter.included {
                selection.listing(pattern).included |= policy;
            }
            for pattern in &filter.excluded {
                selection.listing(pattern).excluded |= policy;
            }
        }
        selection
    }

    fn listing(&mut self, pattern: &str) -> &mut Listing {
        let anchor = Anchor::of(pattern);
        let part = anchor.part(pattern).expect("the anchor is a part of the pattern");
        let patterns = self.patterns.entry(anchor).or_default().entry(part.to_owned()).or_default();
        patterns.entry(pattern.to_owned()).or_default()
    }

    /// The positions of the filters that match, ascending.
    pub(super) fn positions(&self, topic: &str) -> impl Iterator<Item = usize> + use<> {
        let mut included = self.universal;
        let mut excluded: PolicySet = 0;
        for (anchor, by_part) in &self.patterns {
            let Some(patterns) = anchor.part(topic).and_then(|part| by_part.get(part)) else { continue };
            for (pattern, listing) in patterns {
                if matches(pattern, topic) {
                    included |= listing.included;
                    excluded |= listing.excluded;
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

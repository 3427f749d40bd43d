//! The tag: an empty file in a partition's directory, which says that the journal's entries belong to its segments.
//!
//! Kafka and earlier releases know no journal. They remove the tag for its suffix when they open the log, before they
//! change it, so that no later replay writes over their records.

use milena_io::Entry;
use milena_types::Offset;

use crate::names::DELETED;

const PREFIX: &str = "journal-";

/// The name of a tag, `journal-<id>-<first segment>.deleted`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tag {
    /// A random number, which each entry repeats.
    pub(crate) id: u64,
    /// The entries of earlier segments do not count, because compaction has replaced those.
    pub(crate) first_segment: Offset,
}

impl Tag {
    pub(crate) fn parse(name: &str) -> Option<Self> {
        let (id, first_segment) = name.strip_prefix(PREFIX)?.strip_suffix(DELETED)?.split_once('-')?;
        let tag = Self { id: u64::from_str_radix(id, 16).ok()?, first_segment: first_segment.parse().ok()? };
        (tag.name() == name).then_some(tag)
    }

    /// The tags among the files of a directory. A log has at most one.
    pub(crate) fn all_in(entries: &[Entry]) -> impl Iterator<Item = Self> {
        entries.iter().filter_map(|entry| Self::parse(&entry.name))
    }

    pub(crate) fn name(self) -> String {
        format!("{PREFIX}{:016x}-{}{DELETED}", self.id, self.first_segment)
    }
}

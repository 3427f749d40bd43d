//! A scan of all groups and their committed offsets, one page at a time.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Groups;
use super::map::Group;
use super::offsets::CommittedOffset;
use crate::cost::{Page, starting_at};

/// A position in a scan. The default is the start.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cursor {
    group: Arc<str>,
    /// The next topic, or `None` if only the group itself is left.
    topic: Option<Arc<str>>,
}

impl Default for Cursor {
    fn default() -> Self {
        Self { group: Arc::default(), topic: Some(Arc::default()) }
    }
}

/// One step of a scan. The offsets of a group come before the group.
pub(super) enum Entry<'g> {
    /// A group's offsets of one topic.
    Offsets {
        id: &'g Arc<str>,
        topic: &'g Arc<str>,
        partitions: &'g BTreeMap<i32, CommittedOffset>,
    },
    Group {
        id: &'g Arc<str>,
        group: &'g Group,
    },
}

impl Entry<'_> {
    fn size(&self) -> usize {
        match self {
            Self::Offsets { partitions, .. } => partitions.len(),
            Self::Group { group: Group::Share(group), .. } => group.state_len(),
            Self::Group { .. } => 1,
        }
    }

    fn cursor(self) -> Cursor {
        match self {
            Self::Offsets { id, topic, .. } => Cursor { group: Arc::clone(id), topic: Some(Arc::clone(topic)) },
            Self::Group { id, .. } => Cursor { group: Arc::clone(id), topic: None },
        }
    }
}

impl Groups {
    pub(super) fn scan(&self, from: &Cursor) -> Page<Entry<'_>, Cursor> {
        let offsets = self.offsets.starting_at(&from.group).flat_map(|(id, topics)| {
            let first = if *id == from.group { from.topic.as_deref() } else { Some("") };
            let topics = first.into_iter().flat_map(|first| starting_at(topics, first));
            topics.map(move |(topic, partitions)| (id, Entry::Offsets { id, topic, partitions }))
        });

        // The two maps are merged, because a group's tombstone can leave offsets behind.
        let mut offsets = offsets.peekable();
        let mut groups = self.groups.starting_at(&from.group).peekable();
        let entries = std::iter::from_fn(|| {
            match offsets.next_if(|(owner, _)| groups.peek().is_none_or(|(id, _)| owner <= id)) {
                Some((_, entry)) => Some(entry),
                None => groups.next().map(|(id, group)| Entry::Group { id, group }),
            }
        });
        Page::take(entries, Entry::size, Entry::cursor)
    }
}

//! The groups of a partition by id. An id belongs to one type at a time: Kafka cannot load a log that breaks this rule.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_protocol::{DecodeError, ErrorCode, Uuid};

use super::GroupError;
use super::classic::ClassicGroup;
use super::consumer::ConsumerGroup;
use super::membership::Protocol;
use super::share::ShareGroup;
use super::streams::StreamsGroup;
use crate::cost::{Page, starting_at};
use crate::engine::Replayed;

/// A group of any type.
#[derive(Debug)]
pub(super) enum Group {
    /// Includes simple groups, which only store offsets.
    Classic(Box<ClassicGroup>),
    Consumer(Box<ConsumerGroup>),
    Share(Box<ShareGroup>),
    Streams(Box<StreamsGroup>),
}

/// A variant of [`Group`].
pub(super) trait GroupType: Sized {
    /// The type's name in ListGroups.
    const NAME: &'static str;

    fn of(group: &Group) -> Option<&Self>;
    fn of_mut(group: &mut Group) -> Option<&mut Self>;
    fn into_group(self) -> Group;
}

macro_rules! group_types {
    ($($variant:ident($type:ty) = $name:literal,)*) => {
        $(impl GroupType for $type {
            const NAME: &'static str = $name;

            fn of(group: &Group) -> Option<&Self> {
                if let Group::$variant(group) = group { Some(group) } else { None }
            }

            fn of_mut(group: &mut Group) -> Option<&mut Self> {
                if let Group::$variant(group) = group { Some(group) } else { None }
            }

            fn into_group(self) -> Group {
                Group::$variant(Box::new(self))
            }
        })*

        impl Group {
            pub(super) fn type_name(&self) -> &'static str {
                match self { $(Self::$variant(_) => $name,)* }
            }

            /// The number of members.
            pub(super) fn len(&self) -> usize {
                match self { $(Self::$variant(group) => group.len(),)* }
            }

            /// Whether the group has no members.
            pub(super) fn is_empty(&self) -> bool {
                match self { $(Self::$variant(group) => group.is_empty(),)* }
            }
        }
    };
}

group_types! {
    Classic(ClassicGroup) = "classic",
    Consumer(ConsumerGroup) = "consumer",
    Share(ShareGroup) = "share",
    Streams(StreamsGroup) = "streams",
}

impl Group {
    /// Kafka's name for the group's state.
    pub(super) fn state(&self) -> &'static str {
        match self {
            Self::Classic(group) => group.state().name(),
            Self::Consumer(group) => group.state(),
            Self::Share(group) => group.state(),
            Self::Streams(group) => group.state(),
        }
    }

    /// Whether members use the group's committed offsets of a topic.
    pub(super) fn is_subscribed_to(&self, topic: &str) -> bool {
        match self {
            Self::Classic(group) => group.is_subscribed_to(topic),
            Self::Consumer(group) => group.is_subscribed_to(topic),
            Self::Share(_) => false,
            Self::Streams(group) => group.is_subscribed_to(topic),
        }
    }
}

/// The groups by id. A lookup with a type parameter finds only groups of that type.
#[derive(Debug, Default)]
pub(super) struct GroupMap {
    by_id: BTreeMap<Arc<str>, Group>,
    /// The share groups by the topics of their state.
    by_topic: BTreeSet<(Uuid, Arc<str>)>,
}

impl GroupMap {
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (&Arc<str>, &Group)> {
        self.by_id.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&Arc<str>, &mut Group)> {
        self.by_id.iter_mut()
    }

    pub(super) fn starting_at(&self, id: &str) -> impl Iterator<Item = (&Arc<str>, &Group)> + use<'_> {
        starting_at(&self.by_id, id)
    }

    /// The page that starts at `from`. Members count, because the state of a group can depend on each of them.
    pub(super) fn page(&self, from: &str) -> Page<(&Arc<str>, &Group)> {
        Page::take(self.starting_at(from), |(_, group)| group.len(), |(id, _)| Arc::clone(id))
    }

    /// Looks up a group of any type.
    pub(super) fn any(&self, id: &str) -> Option<&Group> {
        self.by_id.get(id)
    }

    pub(super) fn get<G: GroupType>(&self, id: &str) -> Option<&G> {
        G::of(self.by_id.get(id)?)
    }

    pub(super) fn get_mut<G: GroupType>(&mut self, id: &str) -> Option<&mut G> {
        G::of_mut(self.by_id.get_mut(id)?)
    }

    pub(super) fn get_key_value<G: GroupType>(&self, id: &str) -> Option<(&Arc<str>, &G)> {
        self.by_id.get_key_value(id).and_then(|(id, group)| Some((id, G::of(group)?)))
    }

    /// Looks up a group. Fails with GROUP_ID_NOT_FOUND, also if another type holds the id.
    pub(super) fn require<G: GroupType>(&self, id: &str) -> Result<&G, GroupError> {
        let message = match self.by_id.get(id).map(G::of) {
            Some(Some(group)) => return Ok(group),
            Some(None) => format!("Group {id} is not a {} group.", G::NAME),
            None => format!("Group {id} not found."),
        };
        Err(GroupError::new(ErrorCode::GROUP_ID_NOT_FOUND, message))
    }

    /// Returns the group, after creating it in place of any group of another type.
    pub(super) fn get_or_replace<G: GroupType + Default>(&mut self, id: &str) -> &mut G {
        if self.get::<G>(id).is_none() {
            self.insert(id.into(), G::default().into_group());
        }
        self.get_mut(id).expect("it was just inserted")
    }

    /// Adds a group, and returns the one that had the id before.
    pub(super) fn insert(&mut self, id: Arc<str>, group: Group) -> Option<Group> {
        self.remove_from_index(&id);
        self.by_topic.extend(index_entries((&id, &group)));
        self.by_id.insert(id, group)
    }

    pub(super) fn remove<G: GroupType>(&mut self, id: &str) -> Option<Group> {
        self.get::<G>(id)?;
        self.remove_from_index(id);
        self.by_id.remove(id)
    }

    /// Applies a record to a group, if that exists.
    pub(super) fn replay<G: Protocol>(
        &mut self,
        id: &str,
        member: &str,
        record: &Replayed<'_>,
    ) -> Result<(), DecodeError> {
        // The record of a share group's state partitions replaces its topics, so the group is indexed again.
        let changes_topics = record.kind == ShareGroup::RECORDS.own;
        if changes_topics {
            self.remove_from_index(id);
        }

        let result = match self.get_mut::<G>(id) {
            Some(group) => group.replay(member, record),
            None => Ok(()),
        };

        if changes_topics {
            self.by_topic.extend(self.by_id.get_key_value(id).into_iter().flat_map(index_entries));
        }
        result
    }

    /// The share groups that may have state of a topic.
    pub(super) fn share_groups_of(&self, topic: Uuid) -> impl Iterator<Item = &Arc<str>> {
        let entries = self.by_topic.range((topic, Arc::default())..).take_while(move |(found, _)| *found == topic);
        entries.map(|(_, id)| id)
    }

    fn remove_from_index(&mut self, id: &str) {
        for entry in self.by_id.get_key_value(id).into_iter().flat_map(index_entries) {
            self.by_topic.remove(&entry);
        }
    }

    pub(super) fn assert_invariants(&self) {
        assert_eq!(
            self.by_topic,
            self.iter().flat_map(index_entries).collect::<BTreeSet<_>>(),
            "the index of share groups"
        );
    }
}

/// A group's entries in [`GroupMap::by_topic`].
fn index_entries((id, group): (&Arc<str>, &Group)) -> impl Iterator<Item = (Uuid, Arc<str>)> {
    ShareGroup::of(group).into_iter().flat_map(ShareGroup::state_topics).map(|topic| (topic, Arc::clone(id)))
}

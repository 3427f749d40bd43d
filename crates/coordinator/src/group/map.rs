//! The groups of a partition by id. An id belongs to one type at a time: Kafka cannot load a log that breaks this rule.

use std::collections::BTreeMap;
use std::sync::Arc;

use milena_protocol::ErrorCode;

use super::GroupError;
use super::classic::ClassicGroup;
use super::consumer::ConsumerGroup;
use super::share::ShareGroup;
use super::streams::StreamsGroup;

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
pub(super) struct GroupMap(BTreeMap<Arc<str>, Group>);

impl GroupMap {
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = (&Arc<str>, &Group)> {
        self.0.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (&Arc<str>, &mut Group)> {
        self.0.iter_mut()
    }

    pub(super) fn any(&self, id: &str) -> Option<&Group> {
        self.0.get(id)
    }

    pub(super) fn get<G: GroupType>(&self, id: &str) -> Option<&G> {
        G::of(self.0.get(id)?)
    }

    pub(super) fn get_mut<G: GroupType>(&mut self, id: &str) -> Option<&mut G> {
        G::of_mut(self.0.get_mut(id)?)
    }

    pub(super) fn get_key_value<G: GroupType>(&self, id: &str) -> Option<(&Arc<str>, &G)> {
        self.0.get_key_value(id).and_then(|(id, group)| Some((id, G::of(group)?)))
    }

    /// Fails with GROUP_ID_NOT_FOUND, also if another type holds the id.
    pub(super) fn require<G: GroupType>(&self, id: &str) -> Result<&G, GroupError> {
        let message = match self.0.get(id).map(G::of) {
            Some(Some(group)) => return Ok(group),
            Some(None) => format!("Group {id} is not a {} group.", G::NAME),
            None => format!("Group {id} not found."),
        };
        Err(GroupError::new(ErrorCode::GROUP_ID_NOT_FOUND, message))
    }

    /// Returns the group, after creating it in place of any group of another type.
    pub(super) fn get_or_replace<G: GroupType + Default>(&mut self, id: &str) -> &mut G {
        if self.get::<G>(id).is_none() {
            self.0.insert(id.into(), G::default().into_group());
        }
        self.get_mut(id).expect("it was just inserted")
    }

    /// Returns the group that had the id before.
    pub(super) fn insert(&mut self, id: Arc<str>, group: Group) -> Option<Group> {
        self.0.insert(id, group)
    }

    pub(super) fn remove<G: GroupType>(&mut self, id: &str) -> Option<Group> {
        self.get::<G>(id)?;
        self.0.remove(id)
    }
}

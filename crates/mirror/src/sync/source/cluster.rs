//! The source's brokers and topics. No single broker is believed: one that is cut off from its cluster keeps serving its
//! old metadata, end offsets and group offsets, which look like those of a quiet source.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::{join_all, try_join_all};
use milena_client::{Error, Target, check};
use milena_protocol::messages::MetadataRequest;
use milena_protocol::messages::metadata_response::MetadataResponseTopic;
use milena_protocol::{ErrorCode, Uuid};

use super::Source;
use crate::context::SourceError;
use crate::sync::view::{ByTopic, LocalTopic};

/// The first version of Metadata that can forbid the creation of topics.
const FIRST_METADATA_VERSION: i16 = 4;
/// Older versions of Metadata have stale leader epochs during a reassignment.
const FIRST_RELIABLE_EPOCH_VERSION: i16 = 9;

/// It silently omits the topics that the login may not describe.
#[derive(Default)]
pub(in crate::sync) struct Cluster {
    pub(super) brokers: BTreeSet<i32>,
    pub(super) has_reliable_epochs: bool,
    pub topics: ByTopic<SourceTopic>,
}

pub(in crate::sync) struct SourceTopic {
    /// Zero if the source has no topic ids.
    pub id: Uuid,
    pub is_internal: bool,
    /// The leader and its epoch by partition, or -1. It is empty if the topic has an error.
    pub leaders: Vec<(i32, i32)>,
}

impl SourceTopic {
    fn new(topic: &MetadataResponseTopic<'_>) -> Self {
        let mut leaders = vec![(-1, -1); if topic.error_code == 0 { topic.partitions.len() } else { 0 }];
        for partition in topic.partitions.iter() {
            if let Some(leader) = leaders.get_mut(partition.partition_index as usize) {
                *leader = (partition.leader_id, partition.leader_epoch);
            }
        }
        Self { id: topic.topic_id, is_internal: topic.is_internal, leaders }
    }

    fn merge(&mut self, other: &Self) {
        if self.id != other.id {
            return self.leaders.clear();
        }
        for (own, other) in self.leaders.iter_mut().zip(&other.leaders) {
            if other.1 > own.1 {
                *own = *other;
            } else if other.1 == own.1 && other.0 != own.0 {
                own.0 = -1;
            }
        }
        self.leaders.extend(other.leaders.iter().skip(self.leaders.len()));
    }
}

impl Cluster {
    fn merge(mut self, other: Self) -> Self {
        self.has_reliable_epochs &= other.has_reliable_epochs;
        for (name, topic) in other.topics {
            match self.topics.entry(name) {
                Entry::Vacant(entry) => _ = entry.insert(topic),
                Entry::Occupied(mut entry) => entry.get_mut().merge(&topic),
            }
        }
        self
    }

    /// The topic that `local` is a copy of, and not a later one of that name.
    pub(in crate::sync) fn original(&self, local: &LocalTopic) -> Option<&SourceTopic> {
        let topic = self.topics.get(&local.name)?;
        let is_same = |id: &String| topic.id.is_zero() || id.parse().is_ok_and(|id: Uuid| id == topic.id);
        local.origin.topic_id.as_ref().is_none_or(is_same).then_some(topic)
    }

    /// A topic costs about as much as two partitions.
    pub(in crate::sync) fn items(&self) -> usize {
        self.topics.values().map(|topic| 2 + topic.leaders.len()).sum()
    }
}

impl Source<'_> {
    /// The topics as two members know them, since the metadata of either may lag.
    pub(in crate::sync) async fn cluster(&self) -> Result<Cluster, SourceError> {
        let brokers = self.members().await?.responding;
        let views = try_join_all(brokers.iter().take(2).map(|id| self.metadata(Target::Broker(*id), true))).await?;
        let cluster = views.into_iter().reduce(Cluster::merge).ok_or(Error::from(ErrorCode::BROKER_NOT_AVAILABLE))?;
        Ok(Cluster { brokers, ..cluster })
    }

    /// Asks each broker for the others.
    pub(super) async fn members(&self) -> Result<Members, SourceError> {
        let mut listed = self.metadata(self.any(), false).await?.brokers;
        let mut asked = BTreeSet::new();
        let mut listings = BTreeMap::new();
        let mut failure = None;
        // The second pass is for the brokers that the first response lacks.
        for _ in 0..2 {
            let new = &listed - &asked;
            for (id, view) in
                new.iter().zip(join_all(new.iter().map(|id| self.metadata(Target::Broker(*id), false))).await)
            {
                match view {
                    Ok(view) => {
                        listed.extend(&view.brokers);
                        listings.insert(*id, view.brokers);
                    }
                    Err(error @ SourceError::OtherCluster { .. }) => return Err(error),
                    Err(error) => failure = Some(error),
                }
            }
            asked.extend(new);
        }
        let members = Members::of(&listings);
        self.member.set(members.responding.first().copied());
        failure.filter(|_| listings.is_empty()).map_or(Ok(members), Err)
    }

    async fn metadata(&self, target: Target<'_>, has_topics: bool) -> Result<Cluster, SourceError> {
        let topics = (!has_topics).then(Vec::new);
        let request = MetadataRequest { topics, allow_auto_topic_creation: false, ..Default::default() };
        let reply = self.call(target, &request).versions(FIRST_METADATA_VERSION..).reply().await?;
        let response = reply.decode()?;
        check(response.error_code, None)?;
        self.context.check_cluster(response.cluster_id.as_deref())?;
        // A broker with ZooKeeper serves clients before it has any metadata.
        if response.brokers.is_empty() {
            return Err(Error::from(ErrorCode::BROKER_NOT_AVAILABLE).into());
        }
        let topics = response.topics.iter().filter_map(|it| Some((it.name.as_deref()?.into(), SourceTopic::new(it))));
        Ok(Cluster {
            brokers: response.brokers.iter().map(|broker| broker.node_id).collect(),
            has_reliable_epochs: reply.version() >= FIRST_RELIABLE_EPOCH_VERSION,
            topics: topics.collect(),
        })
    }
}

/// The brokers that belong to the cluster now.
pub(super) struct Members {
    pub responding: BTreeSet<i32>,
    pub silent: BTreeSet<i32>,
}

impl Members {
    /// Takes the brokers that each broker lists. One omission excludes a broker, unless it comes from one that fewer list:
    /// a broker that is cut off does not know those that have joined since.
    fn of(listings: &BTreeMap<i32, BTreeSet<i32>>) -> Self {
        let mut votes = BTreeMap::<i32, usize>::new();
        listings.values().flatten().for_each(|id| *votes.entry(*id).or_default() += 1);
        let is_member =
            |id: &i32| listings.iter().all(|(by, listed)| listed.contains(id) || votes.get(by) < votes.get(id));
        let (responding, silent) = votes.keys().copied().filter(is_member).partition(|id| listings.contains_key(id));
        Self { responding, silent }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_that_the_others_omit_is_no_member() {
        let ids = |text: &str| text.bytes().map(|digit| i32::from(digit - b'0')).collect::<BTreeSet<_>>();
        // What the brokers from 1 on list; the responding members and the silent ones.
        let cases = [
            ("123 123 123", "123", ""),
            ("123 23 23", "23", ""),
            ("12 2", "2", ""),
            ("12 23 23", "23", ""),
            ("123 123 3", "3", ""),
            ("123", "1", "23"),
            ("1 2", "", ""),
        ];
        for (listings, responding, silent) in cases {
            let members = Members::of(&(1..).zip(listings.split(' ').map(ids)).collect());
            assert_eq!([members.responding, members.silent], [responding, silent].map(ids), "{listings}");
        }
    }

    #[test]
    fn the_later_leader_wins_and_a_tie_has_none() {
        let view = |leaders| {
            let topic = SourceTopic { id: Uuid::ONE, is_internal: false, leaders };
            Cluster { topics: [("t".into(), topic)].into(), ..Default::default() }
        };
        let one = Cluster::default().merge(view(vec![(1, 5), (1, 5), (1, 5), (1, -1)]));
        let merged = one.merge(view(vec![(1, 5), (2, 6), (2, 4), (2, -1), (2, 0)]));
        assert_eq!(merged.topics["t"].leaders, [(1, 5), (2, 6), (1, 5), (-1, -1), (2, 0)]);
    }
}

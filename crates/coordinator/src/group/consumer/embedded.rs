//! The consumer protocol embedded in classic JoinGroup and SyncGroup messages: a version, followed by a subscription or
//! an assignment.

use std::collections::{BTreeMap, BTreeSet};

use milena_protocol::messages::consumer_group_heartbeat_request::TopicPartitions as OwnedPartitions;
use milena_protocol::messages::consumer_protocol_assignment::{ConsumerProtocolAssignment, TopicPartition};
use milena_protocol::messages::{ConsumerProtocolSubscription, consumer_protocol_subscription};
use milena_protocol::{Message, Reader, Uuid, Writer};

use super::metadata::Metadata;
use crate::group::Partitions;

/// Highest known version of both messages. A newer version is parsed as this one, and gets a response in this one.
const HIGHEST_VERSION: i16 = 3;

/// A consumer's subscription.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(in crate::group) struct Subscription {
    pub(super) topics: BTreeSet<String>,
    pub(super) rack: Option<String>,
    /// The partitions that the consumer reports as owned.
    owned: Vec<(String, Vec<i32>)>,
}

impl Subscription {
    /// Parses a subscription. Returns `None` if it is malformed.
    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        let read: ConsumerProtocolSubscription<'_> = read(bytes)?;
        let owned = |topic: &consumer_protocol_subscription::TopicPartition<'_>| {
            (topic.topic.to_string(), topic.partitions.iter().copied().collect())
        };
        Some(Self {
            topics: read.topics.iter().map(ToString::to_string).collect(),
            rack: read.rack_id.map(Into::into),
            owned: read.owned_partitions.iter().map(owned).collect(),
        })
    }

    /// The partitions that the consumer reports as owned, limited to existing topics.
    pub(super) fn owned(&self, metadata: &dyn Metadata) -> Vec<OwnedPartitions<'static>> {
        let owned = |(name, partitions): &(String, Vec<i32>)| {
            let topic_id = metadata.id(name)?;
            Some(OwnedPartitions { topic_id, partitions: partitions.clone().into() })
        };
        self.owned.iter().filter_map(owned).collect()
    }
}

/// A consumer's parsed assignment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Assigned {
    /// The assigned partitions, limited to existing topics.
    Partitions(Partitions),
    /// The assignment carries assignor user data, which an upgrade would lose.
    WithUserData,
}

/// Parses an assignment. Returns `None` if it is malformed. Empty bytes mean that the member has no assignment yet.
pub(super) fn read_assignment(bytes: &[u8], metadata: &dyn Metadata) -> Option<Assigned> {
    if bytes.is_empty() {
        return Some(Assigned::Partitions(Partitions::new()));
    }

    let read: ConsumerProtocolAssignment<'_> = read(bytes)?;
    if read.user_data.is_some_and(|data| !data.is_empty()) {
        return Some(Assigned::WithUserData);
    }

    let mut partitions = Partitions::new();
    for topic in &read.assigned_partitions {
        if let Some(info) = metadata.topic(&topic.topic) {
            partitions.entry(info.id).or_default().extend(topic.partitions.iter().copied());
        }
    }
    Some(Assigned::Partitions(partitions))
}

/// Encodes an assignment in the version of the member's subscription.
pub(in crate::group) fn assignment<'p>(
    subscription: &[u8],
    partitions: impl Iterator<Item = (Uuid, Vec<i32>)> + 'p,
    metadata: &dyn Metadata,
) -> Vec<u8> {
    let version = version_of(subscription).unwrap_or(0);
    let named =
        partitions.filter_map(|(id, partitions)| Some((metadata.name(id)?, partitions))).collect::<BTreeMap<_, _>>();
    let topics = named.into_iter().map(|(topic, all)| TopicPartition { topic: topic.into(), partitions: all.into() });
    let value = ConsumerProtocolAssignment { assigned_partitions: topics.collect(), user_data: None };

    let mut writer = Writer::new();
    writer.i16(version);
    value.encode(&mut writer, version).expect("names of topics are short");
    writer.into_bytes()
}

/// The leading version, capped at the highest known one.
fn version_of(bytes: &[u8]) -> Option<i16> {
    let version = Reader::new(bytes).i16().ok().filter(|version| *version >= 0)?;
    Some(version.min(HIGHEST_VERSION))
}

fn read<'b, M: Message<'b>>(bytes: &'b [u8]) -> Option<M> {
    let version = version_of(bytes)?;
    let mut reader = Reader::new(bytes);
    reader.i16().ok()?;
    M::decode(&mut reader, version).ok()
}

//! Compares two images, for when the records between them are not available or were not applied one by one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::delta::{Delta, TopicsDelta};
use crate::image::Image;
use crate::security::Revoked;
use crate::topics::Topics;

impl Delta {
    /// The changes that lead from `old` to `new`. It visits everything but the partitions of the topics that they share.
    pub fn between(old: &Image, new: &Image) -> Self {
        let images = [old, new];
        Self {
            features: changed(images.map(|image| image.features.iter().collect::<BTreeMap<_, _>>().into_iter()))
                .map(str::to_owned)
                .collect(),
            brokers: changed(images.map(|image| image.cluster.brokers.iter())).copied().collect(),
            controllers: changed(images.map(|image| image.cluster.controllers.iter())).copied().collect(),
            topics: topics(&old.topics, &new.topics),
            configs: changed(images.map(|image| image.configs.iter())).cloned().collect(),
            client_quotas: changed(images.map(|image| image.client_quotas.iter())).cloned().collect(),
            acls: changed(images.map(|image| image.acls.iter())).collect(),
            scram: changed(images.map(|image| image.scram.entries.iter())).cloned().collect(),
            delegation_tokens: changed(images.map(|image| image.delegation_tokens.entries.iter())).cloned().collect(),
            revoked: Revoked::between(old, new),
            producer_ids: old.next_producer_id != new.next_producer_id,
        }
    }
}

impl Revoked {
    /// The revocations that lead from `old` to `new`. A user that was deleted and created again has only a new password here.
    pub fn between(old: &Image, new: &Image) -> Self {
        let credentials = old.scram.iter().filter(|(mechanism, user, _)| new.scram.get(*mechanism, user).is_none());
        let tokens = old.delegation_tokens.iter().filter(|(id, before)| {
            new.delegation_tokens.get(id).is_none_or(|token| token.expires_at() < before.expires_at())
        });
        Self {
            credentials: credentials.map(|(mechanism, user, _)| (mechanism, user.to_owned())).collect(),
            tokens: tokens.map(|(id, _)| id.to_owned()).collect(),
        }
    }
}

/// The keys that are in only one of two maps, or that have different values. Both must be sorted by key.
fn changed<K: Ord, V: PartialEq>([old, new]: [impl Iterator<Item = (K, V)>; 2]) -> impl Iterator<Item = K> {
    let mut old = old.peekable();
    let mut keys = Vec::new();
    for (key, value) in new {
        while let Some((removed, _)) = old.next_if(|(old_key, _)| *old_key < key) {
            keys.push(removed);
        }
        if old.next_if(|(old_key, _)| *old_key == key).is_none_or(|(_, old_value)| old_value != value) {
            keys.push(key);
        }
    }
    keys.extend(old.map(|(removed, _)| removed));
    keys.into_iter()
}

fn topics(old: &Topics, new: &Topics) -> TopicsDelta {
    let deleted = old.iter().filter(|topic| new.get_by_id(topic.id).is_none());
    let mut delta =
        TopicsDelta { deleted: deleted.map(|topic| (topic.id, topic.clone())).collect(), ..Default::default() };
    for topic in new.iter() {
        let before = old.get_by_id(topic.id);
        if before.is_some_and(|before| Arc::ptr_eq(before, topic)) {
            continue;
        }
        if before.is_none() {
            delta.created.insert(topic.id);
        }
        let differs = |index: &i32| before.and_then(|before| before.partition(*index)) != topic.partition(*index);
        let partitions = (0..).take(topic.partitions.len()).filter(differs).collect::<BTreeSet<_>>();
        if !partitions.is_empty() {
            delta.changed.insert(topic.id, partitions);
        }
    }
    delta
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::{
        FenceBrokerRecord, PartitionChangeRecord, PartitionRecord, RegisterBrokerRecord, RemoveTopicRecord, TopicRecord,
    };
    use milena_protocol::{MetadataRecord, Uuid};

    use super::*;

    fn topic(name: &'static str, id: u8) -> Vec<MetadataRecord<'static>> {
        let topic_id = Uuid::from_bytes([id; 16]);
        let partition =
            |partition_id| PartitionRecord { topic_id, partition_id, leader: 1, ..Default::default() }.into();
        vec![TopicRecord { name: name.into(), topic_id }.into(), partition(0), partition(1)]
    }

    #[test]
    fn the_difference_of_two_images_is_the_delta_of_the_records_between_them() {
        let broker = |broker_id| RegisterBrokerRecord { broker_id, fenced: false, ..Default::default() }.into();
        let (old, _) =
            Image::default().apply(&[vec![broker(1), broker(2)], topic("a", 1), topic("b", 2)].concat()).unwrap();
        let topic_id = Uuid::from_bytes([2; 16]);
        let changes = vec![
            FenceBrokerRecord { id: 2, epoch: 0 }.into(),
            PartitionChangeRecord { topic_id, partition_id: 1, leader: 2, ..Default::default() }.into(),
            RemoveTopicRecord { topic_id: Uuid::from_bytes([1; 16]) }.into(),
        ];
        let (new, delta) = old.apply(&[changes, topic("a", 3)].concat()).unwrap();
        assert_eq!(Delta::between(&old, &new), delta);
        assert!(Delta::between(&new, &new).is_empty());
    }
}

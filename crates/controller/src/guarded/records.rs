//! The records of authorized changes. Each record takes its resource from the proof.

use std::ops::Deref;

use milena_config::alter::Change;
use milena_config::mirror::TOPIC_KEY;
use milena_io::Rng;
use milena_metadata::{ConfigResourceType, DelegationToken, Features, Image};
use milena_protocol::messages::{
    ConfigRecord, PartitionRecord, ProducerIdsRecord, RemoveDelegationTokenRecord, RemoveTopicRecord, TopicRecord,
};
use milena_protocol::{MetadataRecord, Uuid};
use milena_types::min_isr;

use super::{AlterableConfigs, AlterableTopic, CreatableName, CreatableToken, DeletableTopic, RenewableToken};
use crate::config_records::clear_elr_records;
use crate::mirrors::transition::first_epoch;
use crate::view::Records;

/// The only records that a handler with a [`GuardedView`](super::GuardedView) can return.
#[derive(Debug, Default)]
pub(crate) struct GuardedRecords {
    records: Records,
    /// The next producer id, if one of the records raises it.
    next_producer_id: Option<i64>,
}

impl GuardedRecords {
    /// Adds the records of a topic, its configs and its partitions, and returns its id.
    pub(crate) fn create_topic(
        &mut self,
        &CreatableName { image, name, restored, ref mirror }: &CreatableName<'_>,
        configs: impl IntoIterator<Item = Change>,
        partitions: impl IntoIterator<Item = PartitionRecord<'static>>,
        rng: &mut dyn Rng,
    ) -> Uuid {
        // A seeded generator repeats its ids after a restart, and a record with a used id replaces that topic.
        let mut ids = std::iter::repeat_with(|| Uuid::random(|bytes| rng.fill(bytes)));
        let topic_id = match restored {
            Some(restored) => {
                self.skip_producer_ids(image, restored.next_producer_id);
                restored.topic_id
            }
            None => ids.find(|id| image.topics().get_by_id(*id).is_none()).expect("the ids never end"),
        };
        self.records.push(TopicRecord { name: name.to_owned().into(), topic_id }.into());

        let first_config = self.records.len();
        let state =
            mirror.as_ref().map(|mirror| Change { name: TOPIC_KEY.to_owned(), value: Some(mirror.to_string()) });
        self.push_configs(ConfigResourceType::TOPIC, name, configs.into_iter().chain(state));
        self.records.extend(clear_elr_records(image.features(), &self.records[first_config..]));

        let leader_epoch = restored.map_or(first_epoch(mirror.as_ref()).0, |restored| restored.leader_epoch);
        self.push_partitions(topic_id, partitions.into_iter().map(|record| PartitionRecord { leader_epoch, ..record }));
        topic_id
    }

    pub(crate) fn add_partitions(
        &mut self,
        alterable: AlterableTopic<'_>,
        is_restore: bool,
        partitions: impl IntoIterator<Item = PartitionRecord<'static>>,
    ) {
        let topic = alterable.topic();
        let restored = topic.partition(0).filter(|_| is_restore).map(|first| first.leader_epoch);
        let leader_epoch = restored.unwrap_or_else(|| first_epoch(alterable.mirror().as_ref())).0;
        self.push_partitions(topic.id, partitions.into_iter().map(|record| PartitionRecord { leader_epoch, ..record }));
    }

    pub(crate) fn delete_topic(&mut self, DeletableTopic(topic): DeletableTopic<'_>) {
        self.records.push(RemoveTopicRecord { topic_id: topic.id }.into());
    }

    /// Call [`clear_elr`](Self::clear_elr) after the last resource.
    pub(crate) fn alter_configs(&mut self, configs: &AlterableConfigs<'_>, changes: Vec<Change>) {
        self.push_configs(configs.resource.kind, &configs.resource.name, changes);
    }

    /// Records that a user has set the brokers' `min.insync.replicas` to 1, so that it is not raised.
    pub(crate) fn keep_min_isr_of_1(&mut self) {
        let origin = Change { name: min_isr::ORIGIN_KEY.to_owned(), value: Some(min_isr::CHOSEN.to_owned()) };
        self.push_configs(ConfigResourceType::BROKER, "", [origin]);
    }

    /// Clears the eligible leader replicas that the config changes so far invalidate.
    pub(crate) fn clear_elr(&mut self, features: &Features) {
        self.records.extend(clear_elr_records(features, &self.records));
    }

    /// Returns the new token's id.
    pub(crate) fn create_token(&mut self, CreatableToken(token): CreatableToken, rng: &mut dyn Rng) -> String {
        let id = Uuid::random(|bytes| rng.fill(bytes)).to_string();
        self.records.push(token.into_record(&id));
        id
    }

    /// Returns the new expiry, which is `at_ms` or the end of the token's lifetime.
    pub(crate) fn set_token_expiry(&mut self, RenewableToken(known): RenewableToken<'_>, at_ms: i64) -> i64 {
        let expiration_timestamp = at_ms.min(known.token.max_timestamp);
        self.records.push(DelegationToken { expiration_timestamp, ..known.token.clone() }.into_record(known.id));
        expiration_timestamp
    }

    pub(crate) fn remove_token(&mut self, RenewableToken(known): RenewableToken<'_>) {
        self.records.push(RemoveDelegationTokenRecord { token_id: known.id.to_owned().into() }.into());
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    /// Raises the next producer id, unless it is that high already. Kafka's controller cannot replay a record
    /// that does not raise it.
    fn skip_producer_ids(&mut self, image: &Image, next_producer_id: i64) {
        if next_producer_id > self.next_producer_id.unwrap_or(image.next_producer_id()) {
            self.next_producer_id = Some(next_producer_id);
            self.records.push(ProducerIdsRecord { broker_id: -1, broker_epoch: -1, next_producer_id }.into());
        }
    }

    fn push_partitions(&mut self, topic_id: Uuid, partitions: impl IntoIterator<Item = PartitionRecord<'static>>) {
        self.records.extend(partitions.into_iter().map(|partition| PartitionRecord { topic_id, ..partition }.into()));
    }

    fn push_configs(&mut self, kind: ConfigResourceType, resource: &str, changes: impl IntoIterator<Item = Change>) {
        self.records.extend(changes.into_iter().map(|Change { name, value }| {
            let resource_name = resource.to_owned().into();
            let value = value.map(Into::into);
            ConfigRecord { resource_type: kind.0, resource_name, name: name.into(), value }.into()
        }));
    }
}

impl Deref for GuardedRecords {
    type Target = [MetadataRecord<'static>];

    fn deref(&self) -> &Self::Target {
        &self.records
    }
}

impl From<GuardedRecords> for Records {
    fn from(records: GuardedRecords) -> Self {
        records.records
    }
}

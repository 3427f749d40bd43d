//! Applies metadata changes to the hosted partitions. Only the controller thread calls it, so the set of partitions has
//! a single writer.

mod changes;

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_config::broker::DynamicConfig;
use milena_config::{BrokerConfig, Overrides};
use milena_log::LogError;
use milena_metadata::{ConfigResource, ConfigResourceType, Delta, Image, Loaded, Topic};
use milena_net::Connections;
use milena_protocol::{ErrorCode, Uuid};

use crate::coordinators::Coordinators;
use crate::partition::{Partition, TopicIdentity};
use crate::replicas::Replicas;
use crate::services::MetadataCache;
use crate::settings::{PartitionSettings, changes_connection_limits, connection_limits};
use crate::storage::{New, Storage};
use crate::thread_pool::ThreadPool;

/// Applies metadata changes to the broker.
pub struct Publisher {
    /// `node.id`.
    pub node_id: i32,
    /// The metadata and settings that requests see.
    pub live: Arc<MetadataCache>,
    /// The hosted partitions.
    pub replicas: Arc<Replicas>,
    /// The log directories.
    pub storage: Arc<Storage>,
    /// The group and transaction coordinators.
    pub coordinators: Arc<Coordinators>,
    /// The threads that read from disk for requests.
    pub readers: ThreadPool,
    /// The connection limits.
    pub connections: Arc<Connections>,
}

impl Publisher {
    /// Applies images in order. Settings and partitions are updated before requests see each image.
    pub fn follow(&self, loaded: Vec<Loaded>) {
        for Loaded { image, delta } in loaded {
            changes::log(&self.live.image.load(), &image, &delta);
            self.publish(&image, &delta);
            self.live.image.store(Arc::new(image.into()));
            // The new image is visible, so no more offsets are committed for these topics.
            let deleted: Vec<_> = delta.topics.deleted.values().map(|topic| topic.name.to_string()).collect();
            if !deleted.is_empty() {
                self.coordinators.topics_deleted(&deleted);
            }
        }
    }

    /// Updates settings and partitions to match `image`. `delta` holds the changes since the previous image.
    fn publish(&self, image: &Image, delta: &Delta) {
        self.publish_broker_config(image, &delta.configs);
        self.delete(delta);
        self.create_and_lead(image, delta);
        self.publish_topic_configs(image, &delta.configs);
        if !delta.topics.changed.is_empty() || !delta.topics.deleted.is_empty() {
            self.coordinators.follow(&self.replicas.topics(), image);
        }
    }

    fn publish_broker_config(&self, image: &Image, changed: &BTreeSet<ConfigResource>) {
        if !changed.iter().any(|resource| resource.kind == ConfigResourceType::BROKER) {
            return;
        }
        let before = self.live.config.load();
        let config = with_dynamic(&before, image, self.node_id);
        self.set_io_threads(&config);
        // Only on a change, because host names may need DNS lookups.
        if changes_connection_limits(&before, &config) {
            self.connections.limit(connection_limits(&config));
        }
        self.storage.cordon(config.list("cordoned.log.dirs"));
        self.live.config.store(Arc::new(config));
        for topic in self.replicas.topics().iter() {
            self.configure(image, &topic.identity.name);
        }
    }

    /// Sizes the flusher and reader pools to `num.io.threads` each. The log movers have their own settings.
    pub fn set_io_threads(&self, config: &BrokerConfig) {
        let most = usize::try_from(config.num_io_threads()).unwrap_or(1);
        self.storage.flusher().set_threads(most);
        self.readers.set_most(most);
        let movers = config.value("num.replica.alter.log.dirs.threads").text().and_then(|text| text.parse().ok());
        let movers = movers.unwrap_or(self.storage.directories().len());
        self.storage.mover().configure(movers, config.replica_alter_log_dirs_io_max_bytes_per_second());
    }

    fn publish_topic_configs(&self, image: &Image, changed: &BTreeSet<ConfigResource>) {
        for resource in changed.iter().filter(|resource| resource.kind == ConfigResourceType::TOPIC) {
            self.configure(image, &resource.name);
        }
    }

    /// Gives the partitions of a topic their settings.
    fn configure(&self, image: &Image, topic: &str) {
        let topics = self.replicas.topics();
        let Some(hosted) = topics.by_name(topic) else { return };
        let settings = PartitionSettings::of_topic(&self.live.config.load(), image, topic);
        for partition in hosted.partitions() {
            partition.set_settings(Arc::clone(&settings));
        }
    }

    fn delete(&self, delta: &Delta) {
        if delta.topics.deleted.is_empty() {
            return;
        }
        for partition in self.replicas.remove(delta.topics.deleted.keys().copied()) {
            self.storage.delete_later(&partition);
        }
    }

    fn create_and_lead(&self, image: &Image, delta: &Delta) {
        let mut added = Vec::new();
        for (id, changed) in &delta.topics.changed {
            let Some(topic) = image.topics().get_by_id(*id) else { continue };
            added.extend(self.follow_topic(image, topic, changed));
        }
        if !added.is_empty() {
            self.replicas.add(added);
        }
    }

    fn create(&self, new: &New<'_>) -> Result<Partition, LogError> {
        self.storage.forget_earlier(&self.replicas, new.topic)?;
        self.storage.create(new)
    }

    /// Retries creating the missing partitions, stopping at the first failure.
    pub fn make_missing(&self) {
        if !self.storage.has_missing() {
            return;
        }
        let image = self.live.image.load_full();
        let mut missing = self.storage.take_missing().into_iter();
        for (id, index) in missing.by_ref() {
            let Some(topic) = image.topics().get_by_id(id) else { continue };
            let made = self.follow_topic(&image, topic, &BTreeSet::from([index]));
            if made.is_empty() {
                break;
            }
            self.replicas.add(made);
        }
        missing.for_each(|(id, index)| self.storage.note_missing(id, index));
        self.coordinators.follow(&self.replicas.topics(), &image);
    }

    /// Applies the changes to a topic's partitions and returns the newly created ones.
    fn follow_topic(&self, image: &Image, topic: &Topic, changed: &BTreeSet<i32>) -> Vec<Arc<Partition>> {
        let hosted = self.replicas.topics().by_id(topic.id).cloned();
        let identity = match &hosted {
            Some(hosted) => Arc::clone(&hosted.identity),
            None => Arc::new(TopicIdentity { name: topic.name.to_string(), id: topic.id }),
        };
        let settings = PartitionSettings::of_topic(&self.live.config.load(), image, &topic.name);
        let mut new = Vec::new();
        for &index in changed {
            let Some(registration) = topic.partition(index).filter(|it| it.replicas.contains(&self.node_id)) else {
                continue;
            };
            let epoch = registration.leader_epoch;
            match hosted.as_ref().map(|hosted| hosted.served(index)) {
                Some(Ok(partition)) => partition.lead_with_epoch(epoch).unwrap_or_else(|error| {
                    tracing::error!(%partition, %error, "a new leader epoch can't be recorded");
                }),
                Some(Err(ErrorCode::KAFKA_STORAGE_ERROR)) => {}
                _ => match self.create(&New {
                    topic: &identity,
                    index,
                    leader_epoch: epoch,
                    settings: &settings,
                    directory: registration.directory_of(self.node_id).unwrap_or(Uuid::ZERO),
                }) {
                    Ok(partition) => new.push(Arc::new(partition)),
                    Err(error) => {
                        tracing::error!(topic = %topic.name, index, %error, "a partition can't be made; it is tried again");
                        self.storage.note_missing(topic.id, index);
                    }
                },
            }
        }
        new
    }
}

/// The configuration with the dynamic settings of `image` applied. Invalid dynamic values are ignored.
pub fn with_dynamic(config: &BrokerConfig, image: &Image, node_id: i32) -> BrokerConfig {
    let overrides = |resource: ConfigResource| -> Overrides {
        image.configs().get(&resource).map_or_else(Overrides::new, |map| Overrides::clone(map))
    };
    let dynamic = DynamicConfig {
        broker: overrides(ConfigResource::broker(node_id)),
        default: overrides(ConfigResource::default_broker()),
    };
    let (config, errors) = config.with_dynamic(dynamic);
    for error in errors {
        tracing::warn!(%error, "a dynamic setting has no effect");
    }
    let idle = milena_config::effect::dynamic_without_effect(&config);
    if !idle.is_empty() {
        tracing::warn!(?idle, "dynamic settings without effect");
    }
    config
}

#[cfg(test)]
mod tests;

//! Applies committed metadata to the broker: its settings, partitions and coordinators. Only the `metadata` thread runs
//! it, so the set of partitions has a single writer.

mod changes;
mod task;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use milena_config::broker::DynamicConfig;
use milena_config::{BrokerConfig, Overrides, hidden, mirror};
use milena_coordinator::DeletedTopic;
use milena_metadata::{ConfigResource, ConfigResourceType, Delta, Image, Loaded, PartitionId, Topic, Update};
use milena_mirror::Mirrors;
use milena_net::Connections;
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::ErrorCode;
use milena_replica::fetcher::Fetchers;
use milena_replica::partition::{Partition, TopicIdentity, leadership};
use milena_replica::replicas::Replicas;
use milena_replica::settings::TopicSettings;
use milena_replica::storage::{AssignedReplica, Storage};
use milena_runtime::ThreadPool;
use milena_types::{BrokerId, Condition};

use crate::coordinators::{Coordinators, TRANSACTIONS_TOPIC};
use crate::failover::Failover;
use crate::listeners::Listeners;
use crate::settings::{changes_connection_limits, connection_limits};
pub(crate) use task::{PublisherHandle, PublisherQueue, RecoveredLeaders};

/// How long a new role waits for a log's lock, at first and in each retry. A write that hangs under the lock must not
/// keep the other partitions' metadata from being applied.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_LOCK_TIMEOUT: Duration = Duration::from_millis(10);

/// Applies metadata changes to the broker.
pub(crate) struct Publisher {
    /// The metadata and settings that requests see.
    pub metadata: Arc<MetadataCache>,
    /// The hosted partitions.
    pub replicas: Arc<Replicas>,
    /// The log directories.
    pub storage: Arc<Storage>,
    /// The replica fetchers.
    pub fetchers: Arc<Fetchers>,
    /// The mirrors of other clusters.
    pub mirrors: Arc<Mirrors>,
    /// The group and transaction coordinators.
    pub coordinators: Arc<Coordinators>,
    /// Fast failover.
    pub failover: Arc<Failover>,
    /// The threads that read from disk for requests.
    pub readers: ThreadPool,
    /// The connection limits.
    pub connections: Arc<Connections>,
    /// The open listeners.
    pub listeners: Listeners,
    /// Where uncleanly elected leaders are queued for the controller.
    pub recovered: RecoveredLeaders,
}

impl Publisher {
    /// Applies an image. Settings and partitions are updated before requests see it.
    fn apply(&self, Update { loaded: Loaded { image, delta }, kraft_version }: Update) {
        changes::log(&self.metadata.image(), &image, &delta);
        self.failover.record_predecessors(&self.metadata.image(), &image, &delta, self.storage.env().monotonic());
        self.publish(&image, &delta);
        self.coordinators.record_changes(&image, &delta);
        self.failover.record_absences(&self.metadata, &self.replicas, &image, &delta, self.storage.env().monotonic());
        self.storage.request_review_of(&image, &delta);
        let applied = image.provenance().end_offset() - 1;
        self.metadata.publish(image, kraft_version);
        self.failover.on_applied(applied);
        // The new image is visible, so no more offsets are committed for these topics.
        let deleted = delta.topics.deleted.values();
        let deleted: Vec<_> =
            deleted.map(|topic| DeletedTopic { name: topic.name.to_string(), id: topic.id }).collect();
        self.coordinators.published(&deleted);
        self.mirrors.follow(&delta);
    }

    /// Applies the settings that other components keep a copy of.
    pub(crate) fn configure_broker(&self, config: &BrokerConfig) {
        self.configure_io(config);
        self.connections.limit(connection_limits(config));
        self.listeners.follow(config, config, &self.metadata.image());
    }

    /// Updates settings and partitions to match `image`. `delta` holds the changes since the previous image.
    fn publish(&self, image: &Image, delta: &Delta) {
        let configures_broker = self.configures_broker(image, delta);
        if configures_broker {
            self.publish_broker_config(image);
        } else if self.changes_raised_min_isr(image, delta) {
            self.configure_all(image);
        }
        self.delete(delta);
        self.storage.remove_unassigned(image);
        self.update_partitions(image, delta);
        self.publish_topic_configs(image, &delta.configs);
        self.update_fetchers(image, delta, configures_broker);
        if !delta.topics.changed.is_empty() || !delta.topics.deleted.is_empty() {
            self.coordinators.follow(&self.replicas.topics(), image);
        }
    }

    /// Whether a broker's settings have changed. The cluster-wide keys of mirrors are none.
    fn configures_broker(&self, image: &Image, delta: &Delta) -> bool {
        let before = self.metadata.image();
        delta.configs.iter().filter(|resource| resource.kind == ConfigResourceType::BROKER).any(|resource| {
            let old = before.configs().get(resource).map(|overrides| &**overrides);
            !mirror::is_only_change(old, image.configs().get(resource).map(|overrides| &**overrides))
        })
    }

    /// Whether a broker has begun or ceased to apply the raised minimum of in-sync replicas.
    fn changes_raised_min_isr(&self, image: &Image, delta: &Delta) -> bool {
        let before = self.metadata.image();
        delta.brokers.iter().any(|id| before.cluster().raises_min_isr(*id) != image.cluster().raises_min_isr(*id))
    }

    fn update_fetchers(&self, image: &Image, delta: &Delta, configures_broker: bool) {
        let before = self.metadata.image();
        let has_moved = |id: &BrokerId| {
            let [old, new] =
                [before.cluster(), image.cluster()].map(|it| it.broker(*id).map(|it| (&it.listeners, &it.rack)));
            old != new
        };
        if configures_broker || delta.brokers.iter().any(has_moved) || !delta.features.is_empty() {
            return self.fetchers.update_all(image);
        }
        // A topic's settings choose its fetcher.
        let configured = delta.configs.iter().filter(|resource| resource.kind == ConfigResourceType::TOPIC);
        let topics = delta.topics.deleted.values().chain(configured.filter_map(|it| image.topics().get(&it.name)));
        let whole = topics.flat_map(|topic| (0..).zip(&topic.partitions).map(|(index, _)| (topic.id, index)));
        self.fetchers.update(image, whole.chain(changed_partitions(delta)));
    }

    fn publish_broker_config(&self, image: &Image) {
        let before = self.metadata.config();
        let config = with_dynamic(&before, image, self.metadata.node.id);
        self.configure_io(&config);
        // Only on a change, because host names may need DNS lookups.
        if changes_connection_limits(&before, &config) {
            self.connections.limit(connection_limits(&config));
        }
        if before.dynamic().broker != config.dynamic().broker || before.listeners() != config.listeners() {
            self.listeners.follow(&before, &config, image);
        }
        self.storage.cordon(config.cordoned_log_dirs());
        self.metadata.live_config().store(Arc::new(config));
        self.configure_all(image);
    }

    /// Sizes the flusher and reader pools to `num.io.threads` each. The log movers have their own settings, and all
    /// background work has a floor of free space.
    fn configure_io(&self, config: &BrokerConfig) {
        let threads = usize::try_from(config.num_io_threads()).unwrap_or(1);
        self.storage.flusher().set_threads(threads);
        self.readers.set_max_threads(threads);
        let movers = config.explicit_num_replica_alter_log_dirs_threads().and_then(|count| count.try_into().ok());
        let movers = movers.unwrap_or(self.storage.directories().len());
        self.storage.mover().configure(movers, config.replica_alter_log_dirs_io_max_bytes_per_second());
        self.storage.set_min_free_bytes(config.milena_log_min_free_bytes());
    }

    fn publish_topic_configs(&self, image: &Image, changed: &BTreeSet<ConfigResource>) {
        for resource in changed.iter().filter(|resource| resource.kind == ConfigResourceType::TOPIC) {
            self.configure(image, &resource.name);
        }

        // The durability of the transactions decides on that of their markers.
        if changed.contains(&ConfigResource::topic(TRANSACTIONS_TOPIC)) {
            self.configure_all(image);
        }

        // A mirror's settings decide on the retention of its copies.
        if changed.contains(&ConfigResource::default_broker()) {
            for topic in self.replicas.topics().iter() {
                if topic.partitions().any(|partition| partition.settings().mirror.is_some()) {
                    self.configure(image, &topic.identity.name);
                }
            }
        }
    }

    /// Gives the partitions of a topic their settings.
    fn configure(&self, image: &Image, topic: &str) {
        let topics = self.replicas.topics();
        let Some((hosted, topic)) = topics.by_name(topic).zip(image.topics().get(topic)) else { return };
        let config = self.metadata.config();
        let settings = TopicSettings::new(&config, image, &topic.name);
        for partition in hosted.partitions() {
            if let Some(registration) = topic.partition(partition.index) {
                partition.set_settings(settings.of(registration));
            }
        }
    }

    fn configure_all(&self, image: &Image) {
        for topic in self.replicas.topics().iter() {
            self.configure(image, &topic.identity.name);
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

    fn update_partitions(&self, image: &Image, delta: &Delta) {
        let mut added = Vec::new();
        for (id, changed) in &delta.topics.changed {
            let Some(topic) = image.topics().get_by_id(*id) else { continue };
            added.extend(self.update_topic(image, topic, changed, false));
        }
        self.storage.flusher().tag_in_background(&added);
        self.replicas.add(added);
        self.storage.checkpoint_cuts(&self.replicas, changed_partitions(delta));
    }

    /// Retries the partitions that could not be created or take their role.
    fn retry_missing(&self) {
        let image = Arc::clone(&self.metadata.image());
        for (id, index) in self.storage.take_missing() {
            let Some(topic) = image.topics().get_by_id(id) else { continue };
            self.replicas.add(self.update_topic(&image, topic, &BTreeSet::from([index]), true));
            self.storage.checkpoint_cuts(&self.replicas, [(id, index)]);
            self.fetchers.update(&image, [(id, index)]);
        }
        self.coordinators.follow(&self.replicas.topics(), &image);
        self.mirrors.rescan();
    }

    /// Gives a topic's changed partitions their roles, deletes the removed replicas, and returns the newly created ones.
    /// The failures of a retry are not logged again.
    fn update_topic(
        &self,
        image: &Image,
        topic: &Topic,
        changed: &BTreeSet<i32>,
        is_retry: bool,
    ) -> Vec<Arc<Partition>> {
        let hosted = self.replicas.topics().by_id(topic.id).cloned();
        let identity = match &hosted {
            Some(hosted) => Arc::clone(&hosted.identity),
            None => Arc::new(TopicIdentity { name: topic.name.to_string(), id: topic.id }),
        };
        let node_id = self.metadata.node.id;
        let config = self.metadata.config();
        let settings = TopicSettings::new(&config, image, &topic.name);
        let is_mirror = image.configs().topic(&topic.name).is_some_and(|it| it.contains_key(mirror::TOPIC_KEY));
        let lock_timeout = if is_retry { RETRY_LOCK_TIMEOUT } else { LOCK_TIMEOUT };
        let (mut created, mut remote, mut removed) = (Vec::new(), Vec::new(), Vec::new());
        for (index, registration) in changed.iter().filter_map(|&index| Some((index, topic.partition(index)?))) {
            let leadership = leadership(registration);
            let is_recovering_here = leadership.is_recovering && leadership.leader == Some(node_id);
            match (hosted.as_ref().map(|hosted| hosted.replica(index)), registration.directory_of(node_id)) {
                (Some(Ok(partition)), None) => removed.push(Arc::clone(partition)),
                (Some(Ok(partition)), Some(_)) if partition.try_log_for(lock_timeout).is_none() => {
                    self.storage.add_missing(topic.id, index);
                    continue;
                }
                (Some(Ok(partition)), Some(_)) => {
                    // The same change may have allowed the unclean election, cut or promoted a mirror, or added a third replica.
                    let changes_min_isr =
                        partition.settings().is_min_isr_raised != settings.raises_min_isr(registration);
                    if is_recovering_here || is_mirror || changes_min_isr {
                        partition.set_settings(settings.of(registration));
                    }
                    if let Err(error) = partition.apply_leadership(&leadership) {
                        if !is_retry {
                            tracing::error!(%partition, %error, "a new leader epoch can't be recorded; it will be retried");
                        }
                        partition.note_error(&error);
                        if registration.replicas.len() > 1 {
                            partition.fail_if_poisoned(&partition.log());
                        }
                        self.storage.add_missing(topic.id, index);
                        continue;
                    }
                }
                (Some(Err(ErrorCode::KAFKA_STORAGE_ERROR)), _) => {}
                // It is known to be remote. Adding it again would copy the states of all of the topic's partitions.
                (Some(Err(ErrorCode::NOT_LEADER_OR_FOLLOWER)), None) => {}
                (_, None) => remote.push((Arc::clone(&identity), index)),
                (_, Some(directory)) => {
                    let topic = Arc::clone(&identity);
                    let settings = settings.of(registration);
                    match self.storage.create_or_open(
                        &self.replicas,
                        &AssignedReplica { topic, index, leadership, settings, directory },
                    ) {
                        Ok(partition) => created.push(partition),
                        Err(error) => {
                            if !is_retry {
                                tracing::error!(topic = %identity.name, index, %error, "a partition can't be created; it will be retried");
                            }
                            self.storage.add_missing(identity.id, index);
                            continue;
                        }
                    }
                }
            }
            // Not before the role is applied, because a retry must still see that the leader is recovering.
            if is_recovering_here {
                self.recovered.lock().insert((topic.id, index), Arc::clone(registration));
                // The only replica recovers after any crash, and no other can have had more records.
                if registration.replicas.len() > 1 {
                    let detail = format!("elected in leader epoch {}", registration.leader_epoch);
                    self.storage.conditions().set(&identity, index, Condition::UncleanElection, detail);
                }
            }
        }
        self.replicas.add_remote(remote);
        self.storage.remove_replicas(&self.replicas, &removed);
        created
    }
}

fn changed_partitions(delta: &Delta) -> impl Iterator<Item = PartitionId> {
    delta.topics.changed.iter().flat_map(|(id, indexes)| indexes.iter().map(|index| (*id, *index)))
}

/// The configuration with the dynamic settings of `image` applied. Invalid dynamic values are ignored.
pub(crate) fn with_dynamic(config: &BrokerConfig, image: &Image, node_id: BrokerId) -> BrokerConfig {
    let reported = hidden::find(config.statics(), config.dynamic());
    let memory_warning = |config: &BrokerConfig| config.memory_budget()?.warning();
    let reported_memory = memory_warning(config);
    let (config, errors) = config.with_dynamic(dynamic_config(image, node_id));
    for error in errors.iter().chain(config.policies().errors()) {
        tracing::warn!(%error, "a dynamic setting has no effect");
    }
    for setting in hidden::find(config.statics(), config.dynamic()).iter().filter(|it| !reported.contains(it)) {
        tracing::warn!("{setting}. {}", setting.remedy(node_id.0));
    }
    if let Some(warning) = memory_warning(&config).filter(|it| Some(it) != reported_memory.as_ref()) {
        tracing::warn!("{warning}. {}", milena_config::broker::MemoryBudget::ADVICE);
    }
    let keys = milena_config::effect::dynamic_without_effect(&config);
    if !keys.is_empty() {
        tracing::warn!(?keys, "dynamic settings without effect");
    }
    config
}

/// The dynamic settings that the metadata has for a broker.
pub(crate) fn dynamic_config(image: &Image, node_id: BrokerId) -> DynamicConfig {
    let overrides = |resource: ConfigResource| -> Overrides {
        image.configs().get(&resource).map_or_else(Overrides::new, |map| Overrides::clone(map))
    };
    DynamicConfig {
        broker: overrides(ConfigResource::broker(node_id)),
        default: overrides(ConfigResource::default_broker()),
    }
}

#[cfg(test)]
mod tests;

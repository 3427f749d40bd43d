//! Connects the group coordinator to the broker.

use std::fmt;
use std::sync::Arc;

use milena_config::BrokerConfig;
use milena_config::effect::IN_MEMORY_DESCRIPTIONS;
use milena_config::group_key::GroupKey;
use milena_coordinator::DeletedTopic;
use milena_coordinator::group::{GroupSettings, Groups, Metadata, Migration, Request, TopicInfo, TopicOffsets};
use milena_coordinator::share::ShareKey;
use milena_metadata::{ConfigResource, Image, Partition, Topic};
use milena_peers::metadata_cache::Published;
use milena_protocol::{ErrorCode, Uuid};
use milena_records::Compression;
use milena_remote::backup::GroupKind;
use milena_remote::backup::shutdown::{Commit, Commits};
use milena_types::BrokerId;

use super::coordinator::{CommitTimeout, CoordinatorEngine, Perform};
use super::{Coordinators, Persister, Shared, TopicChanges};

impl CoordinatorEngine for Groups {
    const TOPIC: &'static str = milena_metadata::OFFSETS_TOPIC;

    fn empty() -> Self {
        Self::new()
    }

    fn settings(shared: &Shared) -> GroupSettings {
        let (config, image) = (Arc::clone(&shared.metadata.config()), Arc::clone(&shared.metadata.image()));
        let changes = Arc::clone(&shared.topic_changes);
        let version = changes.version(&image);
        let limit = |limit: i32| usize::try_from(limit).unwrap_or(0);
        GroupSettings {
            min_session_timeout_ms: config.group_min_session_timeout_ms(),
            max_session_timeout_ms: config.group_max_session_timeout_ms(),
            max_size: limit(config.group_max_size()),
            initial_rebalance_delay_ms: config.group_initial_rebalance_delay_ms(),
            offset_metadata_max_bytes: limit(config.offset_metadata_max_bytes()),
            offsets_retention_ms: i64::from(config.offsets_retention_minutes()) * 60_000,
            spare_offsets_retention_ms: config.spare_offsets_retention_ms(),
            offsets_retention_check_interval_ms: config.offsets_retention_check_interval_ms(),
            consumer_max_size: limit(config.group_consumer_max_size()),
            share_max_size: limit(config.group_share_max_size()),
            streams_max_size: limit(config.group_streams_max_size()),
            share_retry_interval_ms: config.group_share_initialize_retry_interval_ms().into(),
            migration: migration(&config),
            metadata: Arc::new(Cluster { image, config, changes, version }),
        }
    }

    fn compression(config: &BrokerConfig) -> Compression {
        let id = i16::try_from(config.offsets_topic_compression_codec()).ok();
        id.and_then(Compression::from_id).unwrap_or(Compression::None)
    }

    fn load_buffer_bytes(config: &BrokerConfig) -> i32 {
        config.offsets_load_buffer_size()
    }

    fn commit_timeout(&self, request: &Request<'_>, config: &BrokerConfig) -> CommitTimeout {
        let error = match request {
            // As in Kafka: consumers before 3.9 do not retry an OffsetFetch after COORDINATOR_NOT_AVAILABLE.
            Request::Fetch { .. } => ErrorCode::NOT_COORDINATOR,
            _ => ErrorCode::COORDINATOR_NOT_AVAILABLE,
        };
        CommitTimeout { ms: config.offsets_commit_timeout_ms(), error }
    }

    fn commits(&self, shared: &Shared) -> Commits {
        let image = shared.metadata.image();
        let metadata = Self::settings(shared).metadata;
        let offsets = self.all_offsets(&*metadata).filter_map(|TopicOffsets { group, topic, producer_id, offsets }| {
            let topic_id = image.topics().get(topic)?.id;
            Some(Commit { kind: GroupKind::Consumer, group: group.to_owned(), topic_id, producer_id, offsets })
        });
        Commits { offsets: offsets.collect(), ..Commits::default() }
    }

    fn summary(&self) -> String {
        let (commits, keys, groups) = (self.replayed_commits(), self.committed_keys(), self.len());
        format!("{commits} commits for {keys} keys of {groups} groups")
    }

    fn topics_deleted(topics: &[DeletedTopic]) -> Option<Request<'_>> {
        Some(Request::TopicsDeleted(topics))
    }
}

/// A group protocol that can be disabled.
#[derive(Clone, Copy)]
pub(crate) enum GroupProtocol {
    Consumer,
    Share,
    Streams,
}

impl Coordinators {
    /// Whether a protocol is enabled by its feature level, and by `group.coordinator.rebalance.protocols` if that applies.
    pub(crate) fn is_enabled(&self, protocol: GroupProtocol) -> bool {
        let (feature, name) = match protocol {
            GroupProtocol::Consumer => ("group.version", "consumer"),
            GroupProtocol::Share => return self.share_version() >= 1,
            GroupProtocol::Streams => ("streams.version", "streams"),
        };
        let metadata = &self.shared.metadata;
        metadata.image().features().level(feature) >= 1
            && metadata.config().group_coordinator_rebalance_protocols().iter().any(|it| it.eq_ignore_ascii_case(name))
    }
}

/// Performs the changes of share state, and returns their results to the engine that asked for them.
pub(super) fn perform(persister: Arc<Persister>) -> Perform<Groups> {
    Arc::new(move |shard, mut change| {
        let calls = change.partitions.iter().map(|it| {
            let key = ShareKey { group: Arc::clone(&change.group), topic: it.topic, partition: it.partition };
            match change.state_epoch {
                Some(epoch) => persister.initialize(key, epoch, it.start_offset),
                None => persister.delete(key),
            }
        });
        let (responses, shard): (Vec<_>, _) = (calls.collect(), shard.weak());
        persister.spawn(async move {
            for (partition, response) in change.partitions.iter_mut().zip(responses) {
                partition.error = response.get().await.map_or_else(|error| error.code, |_| ErrorCode::NONE);
            }
            if let Some(shard) = shard.upgrade() {
                shard.request(Request::ShareStateChanged(change));
            }
        });
    })
}

/// The directions in which non-empty groups may migrate between protocols.
fn migration(config: &BrokerConfig) -> Migration {
    let policy = config.group_consumer_migration_policy().unwrap_or_default();
    let is = |name: &str| policy.eq_ignore_ascii_case(name);
    Migration { upgrades: is("upgrade") || is("bidirectional"), downgrades: is("downgrade") || is("bidirectional") }
}

/// A snapshot of the cluster metadata for the group coordinator.
struct Cluster {
    image: Arc<Published>,
    config: Arc<BrokerConfig>,
    changes: Arc<TopicChanges>,
    version: i64,
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cluster({})", self.version())
    }
}

impl Metadata for Cluster {
    fn version(&self) -> i64 {
        self.version
    }

    fn changed_since(&self, version: i64) -> Option<Vec<Arc<str>>> {
        self.changes.since(version)
    }

    fn id(&self, name: &str) -> Option<Uuid> {
        self.image.topics().get(name).map(|topic| topic.id)
    }

    fn topic(&self, name: &str) -> Option<TopicInfo> {
        let topic = self.image.topics().get(name)?;
        let racks = topic.partitions.iter().map(|partition| racks(&self.image, partition)).collect();
        Some(TopicInfo { id: topic.id, racks })
    }

    fn partitions(&self, name: &str) -> Option<(Uuid, i32)> {
        let topic = self.image.topics().get(name)?;
        Some((topic.id, i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX)))
    }

    fn name(&self, id: Uuid) -> Option<String> {
        self.image.topics().get_by_id(id).map(|topic| topic.name.to_string())
    }

    fn has(&self, id: Uuid) -> bool {
        self.image.topics().get_by_id(id).is_some()
    }

    fn names(&self) -> Vec<String> {
        self.image.topics().iter().map(|topic: &Arc<Topic>| topic.name.to_string()).collect()
    }

    fn names_after<'n>(&'n self, name: &'n str) -> Box<dyn Iterator<Item = Arc<str>> + 'n> {
        let names = self.image.topics().iter_from(name).map(|topic| Arc::clone(&topic.name));
        Box::new(names.skip_while(move |first| **first == *name))
    }

    fn regex_refresh_interval_ms(&self) -> Option<i64> {
        self.config.has_authorizer().then(|| self.config.group_consumer_regex_refresh_interval_ms().into())
    }

    fn assignors(&self) -> Vec<String> {
        self.config.consumer_assignors()
    }

    fn group_config(&self, id: &str, key: GroupKey<i64>) -> i64 {
        self.group_value(id, key)
    }

    fn group_config_text(&self, id: &str, key: GroupKey<String>) -> String {
        self.group_value(id, key)
    }

    fn stores_topology_descriptions(&self) -> bool {
        self.config.group_streams_topology_description_plugin_class() == Some(IN_MEMORY_DESCRIPTIONS)
    }
}

impl Cluster {
    fn group_value<T>(&self, id: &str, key: GroupKey<T>) -> T {
        let overrides = self.image.configs().get(&ConfigResource::group(id));
        key.get(&self.config, overrides.map(|overrides| &**overrides))
    }
}

/// The racks of a partition's replicas.
fn racks(image: &Image, partition: &Partition) -> Vec<String> {
    let broker = |id: &BrokerId| image.cluster().broker(*id);
    partition.replicas.iter().filter_map(broker).filter_map(|broker| broker.rack.clone()).collect()
}

#[cfg(test)]
mod tests {
    use milena_replica::testing::image::topic;

    use crate::coordinators::testing::TestCluster;

    #[test]
    fn groups_see_topics_without_a_local_replica_and_a_new_version_only_when_topics_change() {
        TestCluster::run(async |cluster| {
            let seen = || {
                let metadata = cluster.coordinators.groups().settings().metadata;
                (metadata.version(), metadata.topic("u").map(|topic| topic.partitions()))
            };
            cluster.apply(&[]);
            assert_eq!(seen(), (0, None));
            let image = cluster.apply_unpublished(&topic("u", 9, &[&[2], &[3]]));
            assert_eq!(seen(), (1, None));
            cluster.publish(image);
            cluster.apply(&[]);
            assert_eq!(seen(), (2, Some(2)));
        });
    }
}

//! The fenced part of a broker's startup: catching up with the metadata, and then opening the logs that it names.

use std::collections::BTreeSet;
use std::sync::Arc;

use milena_config::BrokerConfig;
use milena_log::LogError;
use milena_metadata::{Image, Topic, Update};
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::ErrorCode;
use milena_replica::partition::{TopicIdentity, leadership};
use milena_replica::replicas::Replicas;
use milena_replica::settings::{PartitionSettings, TopicSettings};
use milena_replica::storage::{AssignedReplica, OpenReport, Storage};
use tokio::sync::mpsc;

use super::BrokerError;
use crate::lifecycle::{BrokerState, LifecycleHandle};
use crate::publisher::{dynamic_config, with_dynamic};

const LOGS_PER_THREAD: usize = 1000;
const MAX_THREADS_PER_DIRECTORY: usize = 8;

/// Finds the replicas that have lost records, before the broker registers.
pub(super) fn find_incomplete(config: &BrokerConfig, image: &Image, storage: &Storage) -> Result<(), LogError> {
    if image.topics().iter().flat_map(|topic| &topic.partitions).all(|partition| partition.replicas.len() == 1) {
        return Ok(());
    }
    // Opening the logs reports the invalid settings.
    let (config, _) = config.with_dynamic(dynamic_config(image, config.node_id()));
    let (assigned, _) = partitions(&config, image);
    let threads = recovery_threads(&config, storage, assigned.len());
    storage.find_incomplete(assigned, threads)
}

/// Follows the metadata until the controller confirms that it is current. Logs opened any earlier would be judged by a
/// stale image, and live replicas would be set aside as strays.
pub(super) async fn catch_up(
    lifecycle: &LifecycleHandle,
    metadata: &MetadataCache,
    storage: &Storage,
    updates: &mut mpsc::Receiver<Update>,
) -> Result<(), ErrorCode> {
    loop {
        tokio::select! {
            biased;
            Some(update) = updates.recv() => {
                storage.note_deleted_topics(update.loaded.delta.topics.deleted.into_keys());
                metadata.publish(update.loaded.image, update.kraft_version);
            }
            reached = lifecycle.reached(BrokerState::Recovery) => return reached,
        }
    }
}

/// Refuses to start with a tiered replica and no store. Its consumers would skip the remote records, and commit past them.
pub(super) fn check_store(metadata: &MetadataCache) -> Result<(), BrokerError> {
    let image = metadata.image();
    let config = metadata.config();
    if config.remote_log_storage_system_enable() || config.is_set("remote.log.storage.system.enable") {
        return Ok(());
    }

    let is_hosted = |topic: &Topic| topic.partitions.iter().any(|it| it.replicas.contains(&config.node_id()));
    let is_tiered = |topic: &Topic| PartitionSettings::of_topic(&config, &image, &topic.name).log.tiered;
    let may_be_tiered =
        |topic: &Topic| image.configs().topic(&topic.name).is_some_and(|it| it.contains_key("remote.storage.enable"));
    match image.topics().iter().find(|topic| may_be_tiered(topic) && is_hosted(topic) && is_tiered(topic)) {
        Some(topic) => Err(BrokerError::NoStore { topic: topic.name.to_string() }),
        None => Ok(()),
    }
}

/// Applies the dynamic settings, and opens the partitions that the metadata assigns to this broker.
pub(super) fn open_logs(
    metadata: &MetadataCache,
    storage: &Storage,
    replicas: &Replicas,
) -> Result<OpenReport, LogError> {
    let (image, node_id) = (Arc::clone(&metadata.image()), metadata.node.id);
    let config = Arc::new(with_dynamic(&metadata.config(), &image, node_id));
    metadata.live_config().store(Arc::clone(&config));
    storage.cordon(config.cordoned_log_dirs());
    let (assigned, remote) = partitions(&config, &image);
    let tiered =
        assigned.iter().filter(|replica| replica.settings.log.tiered && replica.settings.log.tiering.is_none());
    for topic in tiered.map(|replica| &replica.topic.name).collect::<BTreeSet<_>>() {
        tracing::warn!(
            topic,
            "remote.storage.enable is set: only the local records are served, and retention deletes none of them, \
             until the node is started with --remote-storage URL or its other store settings"
        );
    }
    let threads = recovery_threads(&config, storage, assigned.len());
    let found = storage.open_and_mark(replicas, &image, || {
        let opened = storage.open_all(assigned, threads)?;
        replicas.add(opened.partitions);
        replicas.add_offline(opened.offline);
        Ok(opened.found)
    })?;
    replicas.add_remote(remote);
    storage.forget_deleted(replicas);
    Ok(found)
}

/// This broker's replicas, and the partitions that it does not host.
fn partitions(config: &BrokerConfig, image: &Image) -> (Vec<AssignedReplica>, Vec<(Arc<TopicIdentity>, i32)>) {
    let (mut assigned, mut remote) = (Vec::new(), Vec::new());
    for topic in image.topics().iter() {
        let identity = Arc::new(TopicIdentity { name: topic.name.to_string(), id: topic.id });
        let settings = TopicSettings::new(config, image, &topic.name);
        for (index, partition) in (0..).zip(&topic.partitions) {
            let topic = Arc::clone(&identity);
            match partition.directory_of(config.node_id()) {
                Some(directory) => {
                    assigned.push(AssignedReplica {
                        topic,
                        index,
                        leadership: leadership(partition),
                        settings: settings.of(partition),
                        directory,
                    });
                }
                None => remote.push((topic, index)),
            }
        }
    }
    (assigned, remote)
}

/// Opening many logs mostly waits for small reads, so they get more threads unless the operator has set a number.
fn recovery_threads(config: &BrokerConfig, storage: &Storage, logs: usize) -> usize {
    let directories = storage.directories().len();
    let mut threads = usize::try_from(config.num_recovery_threads_per_data_dir()).unwrap_or(1);
    if config.explicit_num_recovery_threads_per_data_dir().is_none() {
        threads = threads.max((logs / (directories * LOGS_PER_THREAD)).min(MAX_THREADS_PER_DIRECTORY));
    }
    threads * directories
}

//! Connects the share coordinator to the broker.

use milena_config::BrokerConfig;
use milena_coordinator::DeletedTopic;
use milena_coordinator::share::{ShareStates, StateRequest, StateSettings};
use milena_protocol::ErrorCode;
use milena_records::Compression;
use milena_remote::backup::GroupKind;
use milena_remote::backup::shutdown::{Commit, Commits};
use milena_replica::partition::Deletion;
use milena_types::Offset;

use super::Shared;
use super::coordinator::{CommitTimeout, CoordinatorEngine};
use super::shard::Shard;

impl CoordinatorEngine for ShareStates {
    const TOPIC: &'static str = "__share_group_state";

    fn empty() -> Self {
        Self::default()
    }

    fn settings(Shared { metadata, .. }: &Shared) -> StateSettings {
        let (config, image) = (metadata.config(), metadata.image());
        StateSettings {
            updates_per_snapshot: config.share_coordinator_snapshot_update_records_per_snapshot().into(),
            cold_snapshot_interval_ms: config.share_coordinator_cold_partition_snapshot_interval_ms().into(),
            prune_interval_ms: config.share_coordinator_state_topic_prune_interval_ms().into(),
            exists: Box::new(move |id, index| {
                image.topics().get_by_id(id).is_some_and(|it| it.partition(index).is_some())
            }),
        }
    }

    fn compression(config: &BrokerConfig) -> Compression {
        let id = i16::try_from(config.share_coordinator_state_topic_compression_codec()).ok();
        id.and_then(Compression::from_id).unwrap_or(Compression::None)
    }

    fn load_buffer_bytes(config: &BrokerConfig) -> i32 {
        config.share_coordinator_load_buffer_size()
    }

    fn commit_timeout(&self, _: &StateRequest<'_>, config: &BrokerConfig) -> CommitTimeout {
        CommitTimeout { ms: config.share_coordinator_write_timeout_ms(), error: ErrorCode::COORDINATOR_NOT_AVAILABLE }
    }

    fn commits(&self, _: &Shared) -> Commits {
        let offsets = self.start_offsets().map(|(key, offset)| Commit {
            kind: GroupKind::Share,
            group: key.group.to_string(),
            topic_id: key.topic,
            producer_id: None,
            offsets: [(key.partition, (offset, String::new()))].into(),
        });
        Commits { offsets: offsets.collect(), ..Commits::default() }
    }

    fn job_bytes(&self) -> usize {
        self.batch_bytes()
    }

    fn summary(&self) -> String {
        format!("{} share partitions", self.count())
    }

    fn topics_deleted(topics: &[DeletedTopic]) -> Option<StateRequest<'_>> {
        Some(StateRequest::TopicsDeleted(topics))
    }
}

/// Advances the log start offset. Retention deletes the segments below it.
pub(super) fn prune(shard: &Shard<ShareStates>, offset: Offset) {
    let partition = &shard.partition;
    if shard.is_current()
        && let Err(error) = partition.advance_start(offset, Deletion::Redundant)
    {
        tracing::warn!(%partition, %error, "redundant share state can't be deleted");
    }
}

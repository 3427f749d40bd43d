//! The settings of the metadata log.

use std::path::PathBuf;

use milena_protocol::Uuid;
use milena_raft::{RaftConfig, ReplicaKey, VoterSet};
use milena_types::BrokerId;

use crate::batches::static_voter;

/// Options for opening the metadata log. The field comments name Kafka's configs.
#[derive(Clone, Debug)]
pub struct MetadataLogOptions {
    /// The log directory that holds the metadata log (`metadata.log.dir`).
    pub metadata_dir: PathBuf,
    /// `node.id`.
    pub node_id: BrokerId,
    /// The metadata directory's id.
    pub directory_id: Uuid,
    /// `controller.quorum.voters`, for a quorum whose voters are not in the log.
    pub static_voters: VoterSet,
    /// This replica's role, addresses and timeouts.
    pub raft: RaftConfig,
    /// Seeds the election timeouts.
    pub seed: u64,
    /// `min.insync.replicas`, recorded when a cluster with eligible leader replicas starts for the first time.
    pub min_insync_replicas: i32,
    /// `metadata.log.max.record.bytes.between.snapshots`.
    pub snapshot_max_bytes: u64,
    /// `metadata.log.max.snapshot.interval.ms`; 0 for never.
    pub snapshot_max_interval_ms: i64,
    /// `metadata.max.retention.bytes`; negative for no limit.
    pub retention_bytes: i64,
    /// `metadata.max.retention.ms`; negative for no limit.
    pub retention_ms: i64,
    /// `metadata.log.segment.bytes`.
    pub segment_bytes: u64,
    /// `metadata.log.segment.ms`.
    pub segment_ms: i64,
}

impl MetadataLogOptions {
    /// A controller's options, with Kafka's defaults.
    pub fn new(metadata_dir: PathBuf, node_id: BrokerId, directory_id: Uuid, static_voters: VoterSet) -> Self {
        Self {
            metadata_dir,
            node_id,
            directory_id,
            static_voters,
            raft: RaftConfig::default(),
            seed: 0,
            min_insync_replicas: 1,
            snapshot_max_bytes: 20 << 20,
            snapshot_max_interval_ms: 3_600_000,
            retention_bytes: 100 << 20,
            retention_ms: 7 * 24 * 3_600_000,
            segment_bytes: 1 << 30,
            segment_ms: 7 * 24 * 3_600_000,
        }
    }

    pub(crate) fn local(&self) -> ReplicaKey {
        ReplicaKey { id: self.node_id, directory_id: self.directory_id }
    }

    pub(crate) fn is_only_voter(&self, voters: &VoterSet) -> bool {
        self.raft.is_controller && voters.is_only_voter(self.local())
    }

    /// The voter set of `controller.quorum.voters` that names node ids only.
    pub fn static_voter_ids(ids: impl IntoIterator<Item = BrokerId>) -> VoterSet {
        VoterSet::new(ids.into_iter().map(|id| static_voter(id, Vec::new())))
    }
}

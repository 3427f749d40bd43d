//! The leader lacks metadata that this replica knows to be committed, as after a restore of the other voters.

use std::path::Path;

use milena_io::Disk;
use milena_log::{read_file, replace_file};
use milena_metadata::{ConfigResourceType, Delta, Image, VersionedRecord};
use milena_protocol::MetadataRecord;
use milena_protocol::messages::ProducerIdsRecord;
use milena_raft::RaftError;
use milena_types::Offset;

use super::MetadataLog;
use crate::batches::{BatchRecords, ControlRecord, decode};
use crate::error::QuorumError;
use crate::files::remove_if_present;
use crate::raft_log::{Now, Rollback};
use crate::snapshot::SnapshotId;
use crate::{integrity, recovery};

/// An empty file. It lies beside the log's directory, so that it stays when an operator moves that away.
const MARK: &str = "metadata-rollback-pending";
/// A cold start skips an epoch for each second that it may have lost. No cluster allocates this many ids in one.
const PRODUCER_IDS_PER_EPOCH: i64 = 1_000_000;

/// Durably notes that the quorum's metadata may be older than this node's partitions.
///
/// # Errors
/// [`QuorumError::Log`].
pub fn set_rollback_mark(disk: &dyn Disk, metadata_dir: &Path) -> Result<(), QuorumError> {
    Ok(replace_file(disk, &metadata_dir.join(MARK), &[])?)
}

/// Whether the node's broker has yet to report a rollback.
///
/// # Errors
/// [`QuorumError::Log`].
pub fn has_rollback_mark(disk: &dyn Disk, metadata_dir: &Path) -> Result<bool, QuorumError> {
    Ok(read_file(disk, &metadata_dir.join(MARK))?.is_some())
}

/// Call when the broker has reported the rollback.
///
/// # Errors
/// [`QuorumError::Io`].
pub fn clear_rollback_mark(disk: &dyn Disk, metadata_dir: &Path) -> Result<(), QuorumError> {
    remove_if_present(disk, &metadata_dir.join(MARK))
}

impl MetadataLog {
    /// A leader that has skipped epochs may have been restored, and would issue producer ids again until a broker with
    /// newer files registers. That broker would then acknowledge new batches as duplicates, without writing them.
    pub(super) fn skip_producer_ids(&self) -> Option<VersionedRecord<'static>> {
        let image = self.image();
        let epochs = i64::from(self.epoch().0) - i64::from(image.provenance().last_contained_epoch.0);
        // A single broker reports a rollback before it needs an id. A new cluster begins at 0, as in Kafka.
        if epochs <= 1 || image.cluster().brokers().count() <= 1 || image.next_producer_id() <= 0 {
            return None;
        }
        let next_producer_id = image.next_producer_id().checked_add(epochs * PRODUCER_IDS_PER_EPOCH)?;
        Some(VersionedRecord::new(ProducerIdsRecord { broker_id: -1, broker_epoch: -1, next_producer_id }.into(), 0))
    }

    /// Keeps the records that the leader may lack in `*.cut` files and follows the leader, or fails with the log unchanged.
    pub(super) fn roll_back(&mut self, rollback: Rollback, now: Now) -> Result<(), QuorumError> {
        let (Rollback::To(offset) | Rollback::Snapshot(SnapshotId { end_offset: offset, .. })) = rollback;
        set_rollback_mark(&*self.disk, &self.options.metadata_dir)?;
        let high_watermark = self.engine().committed();
        let stop = |remedy| Err(RaftError::DivergesBelowHighWatermark { offset, high_watermark, remedy }.into());
        if self.caught_up {
            // A published image cannot be taken back.
            return stop("start this node again");
        }
        if !self.may_roll_back(rollback)? {
            return stop("move its __cluster_metadata-0 and metadata-log-checkpoint away");
        }
        tracing::error!("the quorum's leader lacks the committed metadata from offset {offset} on");
        match rollback {
            Rollback::To(offset) => self.raft.roll_back(offset, now)?,
            Rollback::Snapshot(id) => {
                self.raft.roll_back(Offset::ZERO, now)?;
                self.raft.log_mut().install_snapshot(id)?;
            }
        }
        let range = integrity::check(&*self.disk, &self.dir)?;
        let recovered = recovery::load(&*self.disk, &self.options, &self.dir, &range)?;
        self.loader = recovered.loader;
        self.raft.log_mut().voters = recovered.voters;
        self.deletions = Default::default();
        self.raft.resume(now)
    }

    /// A broker gives up any records that it has not loaded. Otherwise no change that a user has made may be among them.
    fn may_roll_back(&self, rollback: Rollback) -> Result<bool, QuorumError> {
        let (Rollback::To(offset) | Rollback::Snapshot(SnapshotId { end_offset: offset, .. })) = rollback;
        if !self.options.raft.is_controller && offset >= self.loaded_offset() {
            return Ok(true);
        }
        let committed = self.engine().committed();
        if let Rollback::Snapshot(id) = rollback {
            let (leaders, own) = (self.raft.log().read_download(id)?.image, self.load_unconfirmed());
            return Ok(own.position.end_offset >= committed && covers(&leaders, own.images.image()));
        }
        let range = integrity::check(&*self.disk, &self.dir)?;
        let has_snapshot = self.raft.log().snapshots().any(|id| (range.start..=offset).contains(&id.end_offset));
        if self.raft.log().intact_end(range.end)? < committed || !(has_snapshot || range.start == Offset::ZERO) {
            return Ok(false);
        }
        let mut is_all_routine = true;
        integrity::replay(&*self.disk, &self.dir, &range, offset, |batch| {
            is_all_routine &= Offset(batch.base_offset()) >= committed || decode(batch).is_ok_and(|it| is_routine(&it));
            Ok(())
        })?;
        Ok(is_all_routine)
    }
}

/// Whether the leader's image has all partitions of this replica's, and the same settings, rights and users.
fn covers(leaders: &Image, own: &Image) -> bool {
    let has_partitions = own.topics().iter().all(|topic| {
        let found = |index| Some(&leaders.topics().get_by_id(topic.id)?.partition(index)?.replicas);
        (0..).zip(&topic.partitions).all(|(index, partition)| found(index) == Some(&partition.replicas))
    });
    let Delta { features, mut configs, client_quotas, acls, scram, delegation_tokens, .. } =
        Delta::between(own, leaders);
    configs.retain(|it| it.kind != ConfigResourceType::TOPIC || own.topics().get(&it.name).is_some());
    has_partitions
        && Delta { features, configs, client_quotas, acls, scram, delegation_tokens, ..Delta::default() }.is_empty()
}

/// Whether a cluster writes such records by itself.
fn is_routine(batch: &BatchRecords<'_>) -> bool {
    match batch {
        BatchRecords::Control(records) => records.iter().all(|it| matches!(it, ControlRecord::LeaderChange { .. })),
        BatchRecords::Data(records) => records.iter().all(|record| match record {
            MetadataRecord::PartitionChange(change) => change.replicas.is_none(),
            // It skips leader epochs, and creates no partition.
            MetadataRecord::Partition(state) => state.partition_epoch > 0,
            MetadataRecord::NoOp(_)
            | MetadataRecord::ProducerIds(_)
            | MetadataRecord::RegisterBroker(_)
            | MetadataRecord::BrokerRegistrationChange(_)
            | MetadataRecord::FenceBroker(_)
            | MetadataRecord::UnfenceBroker(_)
            | MetadataRecord::RegisterController(_) => true,
            _ => false,
        }),
    }
}

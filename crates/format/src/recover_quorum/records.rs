//! The metadata of a rebuilt quorum. The lost voters may have gone on after the surviving copy ended, so no number that
//! they can have issued is used again, and no leader or ISR is believed.

use milena_metadata::{Image, LeaderRecoveryState, NO_LEADER, VersionedRecord};
use milena_protocol::MetadataRecord;
use milena_protocol::messages::{PartitionRecord, ProducerIdsRecord};

/// Broker epochs are offsets of the metadata log.
pub(super) const SKIPPED_OFFSETS: i64 = 10_000_000_000;
/// A block of 1,000 for each skipped offset.
const SKIPPED_PRODUCER_IDS: i64 = 1000 * SKIPPED_OFFSETS;
/// For leader epochs and partition epochs.
const SKIPPED_EPOCHS: i32 = 10_000_000;

/// The records of `image`, with each counter advanced `skips` times.
pub(super) fn rebuilt(image: &Image, skips: i32) -> impl Iterator<Item = VersionedRecord<'_>> {
    let has_elr = image.features().elr_enabled();
    let kept = image.records().filter_map(move |mut versioned| {
        match &mut versioned.record {
            // The controllers that are left register again.
            MetadataRecord::RegisterController(_) | MetadataRecord::ProducerIds(_) => return None,
            // In a snapshot it only restores an ELR.
            MetadataRecord::PartitionChange(_) => return None,
            MetadataRecord::RegisterBroker(broker) => {
                broker.fenced = true;
                broker.in_controlled_shutdown = false;
            }
            MetadataRecord::Partition(partition) => {
                partition.leader_epoch = partition.leader_epoch.saturating_add(skips * SKIPPED_EPOCHS);
                partition.partition_epoch = partition.partition_epoch.saturating_add(skips * SKIPPED_EPOCHS);
                forget_leadership(partition, has_elr);
            }
            _ => {}
        }
        Some(versioned)
    });
    let next_producer_id = image.next_producer_id().saturating_add(i64::from(skips) * SKIPPED_PRODUCER_IDS);
    let producer_ids = ProducerIdsRecord { broker_id: -1, broker_epoch: -1, next_producer_id };
    kept.chain([VersionedRecord::new(producer_ids.into(), 0)])
}

/// With no replica known to have been in sync, the controller waits for all of them and elects the furthest log. Even a
/// last known leader would be trusted, so only a sole replica is named.
fn forget_leadership(partition: &mut PartitionRecord<'_>, has_elr: bool) {
    let sole = (partition.replicas.len() == 1).then(|| partition.replicas.clone());
    partition.leader = NO_LEADER;
    partition.leader_recovery_state = LeaderRecoveryState::Recovered.value();
    partition.eligible_leader_replicas = None;
    partition.last_known_elr = sole.clone().filter(|_| has_elr);
    partition.isr = sole.filter(|_| !has_elr).unwrap_or_default();
}

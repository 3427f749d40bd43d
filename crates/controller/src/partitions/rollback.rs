//! A registration shows that the metadata may have gone back, as after a restore of the controllers. The lost metadata has
//! issued leader epochs and producer ids. Leaders and ISRs stay, because they may be newer than the rollback.

use std::collections::BTreeMap;

use milena_metadata::{Partition, PartitionId, PartitionSet, may_span_step, stepped_epoch};
use milena_protocol::messages::{BrokerRegistrationRequest, PartitionChangeRecord, ProducerIdsRecord};
use milena_types::{BrokerId, LeaderEpoch};

use super::change::{id_list, replacement};
use crate::view::{Records, View};

/// Limit on the producer ids that are skipped, so that a faulty request cannot exhaust them.
const MAX_NEXT_PRODUCER_ID: i64 = 1 << 62;

/// Moves the broker's partitions past the epochs that may be in use. `is_first`: the broker's process is not registered
/// yet. A repeated request changes nothing.
pub(crate) fn skip_epochs(view: View<'_>, request: &BrokerRegistrationRequest<'_>, is_first: bool) -> Records {
    let affects_all = request.is_rolled_back && is_first;
    let logs = request.logs_ahead.iter().map(|log| ((log.topic_id, log.partition), LeaderEpoch(log.leader_epoch)));
    let logs = logs.collect::<BTreeMap<_, _>>();
    if !affects_all && logs.is_empty() {
        return Records::new();
    }

    let mut records = Records::new();
    let hosted = view.partitions_in(PartitionSet::OnBroker(BrokerId(request.broker_id)));
    for (topic, index, partition) in hosted {
        // The lost metadata may have had steps too, so one step does not always leave its epochs behind.
        let is_near = |epoch| request.is_rolled_back && !is_first && !may_span_step(epoch, partition.leader_epoch);
        let ahead = logs.get(&(topic.id, index)).copied().filter(|epoch| partition.predates(*epoch) || is_near(*epoch));
        let in_use = match ahead {
            Some(epoch) => epoch,
            None if affects_all => partition.leader_epoch,
            None => continue,
        };

        if let Some(leader_epoch) = stepped_epoch(in_use) {
            records.extend(with_epoch(view, (topic.id, index), partition, leader_epoch));
        }
    }

    if !records.is_empty() {
        tracing::warn!(
            broker = request.broker_id,
            "the metadata may be older than a broker's files, so leader epochs are skipped"
        );
    }
    records
}

/// The records that set a partition's leader epoch, and change nothing else but its partition epoch. No record
/// has a field for the former ELR, so its members enter the ELR and leave it again, as in a snapshot.
pub(crate) fn with_epoch(view: View<'_>, id: PartitionId, partition: &Partition, leader_epoch: LeaderEpoch) -> Records {
    let mut next = Partition { leader_epoch, partition_epoch: partition.partition_epoch.next(), ..partition.clone() };
    next.eligible_leader_replicas.extend(&partition.former_elr);
    let mut records = vec![replacement(view, id, &next)];

    if !partition.former_elr.is_empty() {
        let (topic_id, partition_id) = id;
        let eligible_leader_replicas = Some(id_list(&partition.eligible_leader_replicas));
        records.push(
            PartitionChangeRecord { topic_id, partition_id, eligible_leader_replicas, ..Default::default() }.into(),
        );
    }
    records
}

/// The record that raises the next producer id, unless that is as high already, or would pass the limit.
pub(crate) fn skip_producer_ids(view: View<'_>, next_producer_id: i64) -> Option<ProducerIdsRecord> {
    let skips = next_producer_id > view.image.next_producer_id() && next_producer_id <= MAX_NEXT_PRODUCER_ID;
    skips.then_some(ProducerIdsRecord { broker_id: -1, broker_epoch: -1, next_producer_id })
}

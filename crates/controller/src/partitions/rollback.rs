//! A registration shows that the metadata has gone back, as after a restore of the controllers. The lost metadata has
//! issued leader epochs and producer ids, and has changed the ISRs.

use std::collections::BTreeMap;

use milena_metadata::{LeaderRecoveryState, Partition, PartitionSet, stepped_epoch};
use milena_protocol::extended::BrokerRegistrationRequest;
use milena_protocol::messages::ProducerIdsRecord;
use milena_types::{BrokerId, LeaderEpoch};

use super::change::replacement;
use crate::view::{Records, View};

/// Limit on the producer ids that are skipped, so that a faulty request cannot exhaust them.
const MAX_NEXT_PRODUCER_ID: i64 = 1 << 62;

/// Moves the broker's partitions past the epochs that may be in use. `is_first`: the broker's process is not registered
/// yet. A repeated request changes nothing.
pub(crate) fn skip_epochs(view: View<'_>, request: &BrokerRegistrationRequest<'_>, is_first: bool) -> Records {
    let affects_all = request.is_rolled_back && is_first;
    let logs = request.logs_ahead.iter().map(|log| ((log.topic_id, log.partition), LeaderEpoch(log.leader_epoch)));
    let logs = BTreeMap::from_iter(logs);
    if !affects_all && logs.is_empty() {
        return Records::new();
    }
    let hosted = view.image.topics().partitions_in(PartitionSet::OnBroker(BrokerId(request.broker_id)));
    let records = Records::from_iter(hosted.filter_map(|(topic, index, partition)| {
        let ahead = logs.get(&(topic.id, index)).copied().filter(|epoch| partition.predates(*epoch));
        let leader_epoch = stepped_epoch(ahead.or(affects_all.then_some(partition.leader_epoch))?)?;
        let partition_epoch = partition.partition_epoch.next();
        let mut next = Partition { leader_epoch, partition_epoch, ..Partition::clone(partition) };
        // A running leader stays, because it has acknowledged records since.
        let leader = partition.leader.and_then(|id| view.image.cluster().broker(id));
        if partition.replicas.len() > 1 && leader.is_none_or(|leader| view.reports.is_silent(leader)) {
            forget_leadership(&mut next);
        }
        Some(replacement(view, (topic.id, index), &next))
    }));
    if !records.is_empty() {
        tracing::warn!(
            broker = request.broker_id,
            partitions = records.len(),
            "the metadata is older than a broker's files; partitions without a leader wait for all their replicas"
        );
    }
    records
}

/// With no replica known to have been in sync, the furthest of all logs is elected.
fn forget_leadership(partition: &mut Partition) {
    partition.leader = None;
    partition.leader_recovery_state = LeaderRecoveryState::Recovered;
    partition.isr.clear();
    partition.eligible_leader_replicas.clear();
    partition.last_known_elr.clear();
}

pub(crate) fn skip_producer_ids(view: View<'_>, next_producer_id: i64) -> Option<ProducerIdsRecord> {
    let skips = next_producer_id > view.image.next_producer_id() && next_producer_id <= MAX_NEXT_PRODUCER_ID;
    skips.then_some(ProducerIdsRecord { broker_id: -1, broker_epoch: -1, next_producer_id })
}

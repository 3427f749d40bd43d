//! AlterPartition: a leader changes its ISR, or reports that it has recovered from an unclean election. v3: the broker
//! epochs of the ISR members (KIP-903).

use std::cmp::Ordering;
use std::collections::BTreeSet;

use milena_metadata::{LeaderRecoveryState, NO_LEADER_CHANGE, Partition, Topic, directory_lost};
use milena_protocol::ErrorCode;
use milena_protocol::messages::alter_partition_request::PartitionData as RequestedChange;
use milena_protocol::messages::alter_partition_response::{PartitionData, TopicData};
use milena_protocol::messages::{AlterPartitionRequest, AlterPartitionResponse};
use milena_types::{BrokerEpoch, BrokerId, LeaderEpoch, PartitionEpoch};

use super::change::{PartitionChangeBuilder, id_list};
use crate::view::{Records, View};

const FIRST_VERSION_WITH_BROKER_EPOCHS: i16 = 3;

/// An ISR member, with its broker epoch if the leader knows it.
type Member = (BrokerId, Option<BrokerEpoch>);

/// Handles an AlterPartition request of `version`. Each partition succeeds or fails independently.
pub(crate) fn alter_partition(
    view: View<'_>,
    request: &AlterPartitionRequest<'_>,
    version: i16,
) -> Result<(Records, AlterPartitionResponse<'static>), ErrorCode> {
    let leader = BrokerId(request.broker_id);
    view.broker(leader, BrokerEpoch(request.broker_epoch))?;

    let mut records = Records::new();
    let mut topics = Vec::new();
    let mut altered = BTreeSet::new();
    for requested in &request.topics {
        let topic = view.image.topics().get_by_id(requested.topic_id);
        let mut partitions = Vec::with_capacity(requested.partitions.len());
        for change in &requested.partitions {
            let index = change.partition_index;
            let Some(topic) = topic else {
                partitions.push(rejected(index, ErrorCode::UNKNOWN_TOPIC_ID));
                continue;
            };

            // A second change would be checked against a partition epoch that the first one has ended.
            if altered.contains(&(&*topic.name, index)) {
                partitions.push(rejected(index, ErrorCode::INVALID_REQUEST));
                continue;
            }

            match alter(view, leader, topic, change, version, &mut records) {
                Ok(state) => {
                    altered.insert((&*topic.name, index));
                    partitions.push(state);
                }
                Err(code) => partitions.push(rejected(index, code)),
            }
        }
        topics.push(TopicData { topic_id: requested.topic_id, partitions });
    }

    Ok((records, AlterPartitionResponse { topics, ..Default::default() }))
}

fn rejected(partition_index: i32, code: ErrorCode) -> PartitionData<'static> {
    PartitionData { partition_index, error_code: code.0, ..Default::default() }
}

/// Validates one change, adds its record, and returns the partition's new state.
fn alter(
    view: View<'_>,
    leader: BrokerId,
    topic: &Topic,
    change: &RequestedChange<'_>,
    version: i16,
    records: &mut Records,
) -> Result<PartitionData<'static>, ErrorCode> {
    let partition = topic.partition(change.partition_index).ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
    check_epochs(leader, partition, change)?;

    let members: Vec<Member> = if version < FIRST_VERSION_WITH_BROKER_EPOCHS {
        change.new_isr.iter().map(|id| (BrokerId(*id), None)).collect()
    } else {
        let members = change.new_isr_with_epochs.iter();
        members.map(|member| (BrokerId(member.broker_id), BrokerEpoch::from_wire(member.broker_epoch))).collect()
    };
    let isr: Vec<BrokerId> = members.iter().map(|(id, _)| *id).collect();
    let recovery_state = check_isr(partition, &isr, change.leader_recovery_state)?;

    // A replica whose directory is lost cannot join the ISR.
    let is_lost = |id: &BrokerId| !partition.isr.contains(id) && partition.directory_of(*id) == Some(directory_lost());
    if isr.iter().any(is_lost) || !members.iter().all(|member| is_eligible(view, *member)) {
        return Err(ErrorCode::INELIGIBLE_REPLICA);
    }

    let builder = PartitionChangeBuilder::new(view, topic, change.partition_index, partition);
    let built = builder.isr(isr, recovery_state).build();

    // The image does not have the record yet, so the new state is derived from it.
    let record = built.as_ref().map(|built| &built.record);
    let bumps_leader_epoch = record.is_some_and(|record| record.leader != NO_LEADER_CHANGE);
    let keeps_leader = record.is_none_or(|record| [NO_LEADER_CHANGE, leader.0].contains(&record.leader));
    // The change may complete a reassignment, which takes the removed replicas out of the ISR.
    let new_isr = record.and_then(|record| record.isr.clone()).unwrap_or_else(|| id_list(&partition.isr));
    let response = PartitionData {
        partition_index: change.partition_index,
        error_code: ErrorCode::NONE.0,
        leader_id: leader.0,
        leader_epoch: partition.leader_epoch.0.wrapping_add(i32::from(bumps_leader_epoch)),
        isr: new_isr,
        leader_recovery_state: recovery_state.value(),
        partition_epoch: partition.partition_epoch.0.wrapping_add(i32::from(record.is_some())),
    };

    if let Some(built) = built {
        records.push(built.into());
    }

    // A completed reassignment may have removed the leader's own replica. The change is still made.
    Ok(if keeps_leader { response } else { rejected(change.partition_index, ErrorCode::NEW_LEADER_ELECTED) })
}

/// The sender must be the leader and know the current epochs. A sender that knows newer ones has heard from a newer
/// controller.
fn check_epochs(sender: BrokerId, partition: &Partition, change: &RequestedChange<'_>) -> Result<(), ErrorCode> {
    let leader_epoch = LeaderEpoch(change.leader_epoch);
    let partition_epoch = PartitionEpoch(change.partition_epoch);
    match (leader_epoch.cmp(&partition.leader_epoch), partition_epoch.cmp(&partition.partition_epoch)) {
        (Ordering::Greater, _) | (_, Ordering::Greater) => Err(ErrorCode::NOT_CONTROLLER),
        (Ordering::Less, _) => Err(ErrorCode::FENCED_LEADER_EPOCH),
        _ if Some(sender) != partition.leader => Err(ErrorCode::INVALID_REQUEST),
        (_, Ordering::Less) => Err(ErrorCode::INVALID_UPDATE_VERSION),
        _ => Ok(()),
    }
}

/// The ISR must consist of distinct replicas and contain the leader. A recovering leader is its only member, and a
/// recovered one never becomes recovering. Returns the parsed recovery state.
fn check_isr(partition: &Partition, isr: &[BrokerId], recovery_state: i8) -> Result<LeaderRecoveryState, ErrorCode> {
    let distinct_replicas = partition.replicas.iter().filter(|id| isr.contains(id)).count();
    if distinct_replicas != isr.len() || !partition.leader.is_some_and(|leader| isr.contains(&leader)) {
        return Err(ErrorCode::INVALID_REQUEST);
    }

    if recovery_state == LeaderRecoveryState::Recovered.value() {
        return Ok(LeaderRecoveryState::Recovered);
    }
    let still_recovering = recovery_state == partition.leader_recovery_state.value() && isr.len() == 1;
    if still_recovering { Ok(LeaderRecoveryState::Recovering) } else { Err(ErrorCode::INVALID_REQUEST) }
}

/// Only an active broker may be in the ISR, and only the incarnation whose fetches the leader has seen.
fn is_eligible(view: View<'_>, (id, epoch): Member) -> bool {
    let broker = view.image.cluster().broker(id);
    broker.is_some_and(|broker| broker.is_active() && epoch.is_none_or(|epoch| epoch == broker.epoch))
}

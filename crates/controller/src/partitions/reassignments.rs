//! AlterPartitionReassignments and ListPartitionReassignments (KIP-455). AlterPartitionReassignments v1: a guard against
//! changing the replication factor.

use std::borrow::Cow;
use std::collections::BTreeMap;

use milena_metadata::{Image, Partition, PartitionSet, Topic};
use milena_protocol::ErrorCode;
use milena_protocol::messages::alter_partition_reassignments_request::ReassignablePartition;
use milena_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use milena_protocol::messages::list_partition_reassignments_request::ListPartitionReassignmentsTopics;
use milena_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use milena_protocol::messages::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse, ListPartitionReassignmentsRequest,
    ListPartitionReassignmentsResponse,
};
use milena_types::BrokerId;

use super::assignment::{Assignment, without};
use super::change::{Election, PartitionChange, PartitionChangeBuilder, allows_unclean_election};
use crate::error::{ApiError, MessageBudget, truncated};
use crate::limits::{MAX_RECORDS, check_records};
use crate::policies::{ConfigChecks, violated};
use crate::topics::assignment::check_manual;
use crate::view::{Records, View};

/// Handles an AlterPartitionReassignments request. Each partition succeeds or fails independently.
pub(crate) fn alter_partition_reassignments<'a>(
    view: View<'_>,
    request: &AlterPartitionReassignmentsRequest<'a>,
) -> (Records, AlterPartitionReassignmentsResponse<'a>) {
    if request.topics.is_empty() {
        return (Vec::new(), AlterPartitionReassignmentsResponse::default());
    }
    if request.timeout_ms <= 0 {
        return (Vec::new(), reject(request, &ApiError::code(ErrorCode::REQUEST_TIMED_OUT)));
    }

    let same_factor = !request.allow_replication_factor_change;
    let checks = ConfigChecks::new(view.image, view.config, view.reports, view.work);
    // Every change is built from the same image, so only a partition's last one counts.
    let mut changes = BTreeMap::new();
    let responses = respond(request, |topic, partition| {
        // Past the limit the whole request fails, so the other partitions need no check.
        if changes.len() <= MAX_RECORDS
            && let Some(change) = alter(view, &checks, topic, partition, same_factor)?
        {
            changes.insert((change.record.topic_id.kafka_order(), change.record.partition_id), change);
        }
        Ok(())
    });

    let records: Records = changes.into_values().map(Into::into).collect();
    if let Err(error) = check_records(&records) {
        return (Vec::new(), reject(request, &error));
    }

    let allow_replication_factor_change = request.allow_replication_factor_change;
    let response = AlterPartitionReassignmentsResponse {
        allow_replication_factor_change,
        error_message: None,
        responses,
        ..Default::default()
    };
    (records, response)
}

/// Builds a response with this error at the top level and for every requested partition.
fn reject<'a>(
    request: &AlterPartitionReassignmentsRequest<'a>,
    error: &ApiError,
) -> AlterPartitionReassignmentsResponse<'a> {
    AlterPartitionReassignmentsResponse {
        error_code: error.code.0,
        error_message: error.message.clone(),
        responses: respond(request, |_, _| Err(error.clone())),
        ..Default::default()
    }
}

/// Calls `outcome` for each requested partition, and returns the results.
fn respond<'a>(
    request: &AlterPartitionReassignmentsRequest<'a>,
    mut outcome: impl FnMut(&str, &ReassignablePartition<'a>) -> Result<(), ApiError>,
) -> Vec<ReassignableTopicResponse<'a>> {
    let mut messages = MessageBudget::new();
    let mut topics = Vec::with_capacity(request.topics.len());
    for topic in &request.topics {
        let mut partitions = Vec::with_capacity(topic.partitions.len());
        for partition in &topic.partitions {
            let (code, error_message) = match outcome(&topic.name, partition) {
                Ok(()) => (ErrorCode::NONE, None),
                Err(error) => (error.code, messages.take(&error)),
            };

            let partition_index = partition.partition_index;
            partitions.push(ReassignablePartitionResponse { partition_index, error_code: code.0, error_message });
        }
        topics.push(ReassignableTopicResponse { name: topic.name.clone(), partitions });
    }
    topics
}

/// Returns the record for the requested change, or `None` if nothing would change.
fn alter(
    view: View<'_>,
    checks: &ConfigChecks<'_>,
    name: &str,
    requested: &ReassignablePartition<'_>,
    same_factor: bool,
) -> Result<Option<PartitionChange>, ApiError> {
    let image = view.image;
    let unknown = |what: String| ApiError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, what);
    let topic = image
        .topics()
        .get(name)
        .ok_or_else(|| unknown(format!("Unable to find a topic named {}.", truncated(name))))?;
    let index = requested.partition_index;
    let partition = topic.partition(index);
    let partition = partition.ok_or_else(|| unknown(format!("Unable to find partition {name}:{index}.")))?;

    // A null list of replicas cancels the reassignment.
    let Some(target) = requested.replicas.as_deref().map(BrokerId::list_from_wire) else {
        return cancel(view, topic, index, partition);
    };
    check_manual(image.cluster(), target, None)?;

    // During a reassignment, the replication factor is that from before it.
    let current = Assignment::of(partition);
    let factor = current.reverted().replicas.len();
    if same_factor && factor != target.len() {
        let message = format!("The replication factor is changed from {factor} to {}", target.len());
        return Err(ApiError::new(ErrorCode::INVALID_REPLICATION_FACTOR, message));
    }
    view.config.policies().check_reassignment(name, factor, target.len()).map_err(violated)?;
    checks.check_move(name, &partition.replicas, target)?;

    Ok(PartitionChangeBuilder::new(view, topic, index, partition).assignment(current.moving_to(target)).build())
}

/// Drops the added replicas. If they are all of the ISR, the first original replica takes their place, which is an
/// unclean election.
fn cancel(
    view: View<'_>,
    topic: &Topic,
    index: i32,
    partition: &Partition,
) -> Result<Option<PartitionChange>, ApiError> {
    let current = Assignment::of(partition);
    if !current.is_reassigning() {
        return Err(ApiError::code(ErrorCode::NO_REASSIGNMENT_IN_PROGRESS));
    }

    let reverted = current.reverted();
    let mut isr = without(&partition.isr, &current.adding);
    if isr.is_empty() {
        let Some(first) = reverted.replicas.first().filter(|_| allows_unclean_election(view, topic)) else {
            let message = format!(
                "Unable to revert partition assignment for {}:{index} because it would require an unclean leader election.",
                topic.name
            );
            return Err(ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message));
        };
        isr.push(*first);
    }

    let builder = PartitionChangeBuilder::new(view, topic, index, partition).election(Election::Online);
    Ok(builder.isr(isr, partition.leader_recovery_state).assignment(reverted).build())
}

/// Handles a ListPartitionReassignments request. A null list means all topics.
pub(crate) fn list_partition_reassignments<'a>(
    view: View<'a>,
    request: &ListPartitionReassignmentsRequest<'a>,
) -> ListPartitionReassignmentsResponse<'a> {
    let topics = match &request.topics {
        None => all_ongoing(view),
        Some(requested) => requested.iter().filter_map(|topic| requested_ongoing(view.image, topic)).collect(),
    };
    ListPartitionReassignmentsResponse { error_message: None, topics, ..Default::default() }
}

/// All ongoing reassignments, in the order of their topics' names.
fn all_ongoing(view: View<'_>) -> Vec<OngoingTopicReassignment<'_>> {
    let mut all: Vec<_> = view.partitions_in(PartitionSet::Reassigning).collect();
    all.sort_by_key(|(topic, ..)| &topic.name);

    let by_topic = all.chunk_by(|(a, ..), (b, ..)| a.id == b.id);
    by_topic.filter_map(|of_topic| ongoing(of_topic[0].0, of_topic.iter().map(|(_, index, _)| *index))).collect()
}

fn requested_ongoing<'a>(
    image: &'a Image,
    requested: &ListPartitionReassignmentsTopics<'_>,
) -> Option<OngoingTopicReassignment<'a>> {
    ongoing(image.topics().get(&requested.name)?, requested.partition_indexes.iter().copied())
}

/// The ongoing reassignments among these partitions of a topic, or `None` if there are none.
fn ongoing(topic: &Topic, indexes: impl Iterator<Item = i32>) -> Option<OngoingTopicReassignment<'_>> {
    let one = |partition_index| {
        let partition =
            topic.partition(partition_index).filter(|partition| Assignment::of(partition).is_reassigning())?;
        Some(OngoingPartitionReassignment {
            partition_index,
            replicas: Cow::Borrowed(BrokerId::list_to_wire(&partition.replicas)),
            adding_replicas: Cow::Borrowed(BrokerId::list_to_wire(&partition.adding_replicas)),
            removing_replicas: Cow::Borrowed(BrokerId::list_to_wire(&partition.removing_replicas)),
        })
    };

    let partitions: Vec<_> = indexes.filter_map(one).collect();
    (!partitions.is_empty()).then(|| OngoingTopicReassignment { name: (&*topic.name).into(), partitions })
}

#[cfg(test)]
mod tests {
    use milena_protocol::messages::alter_partition_reassignments_request::ReassignableTopic;
    use milena_protocol::messages::{PartitionRecord, TopicRecord};
    use milena_protocol::{MetadataRecord, Uuid};
    use milena_types::LeaderEpoch;

    use super::*;
    use crate::testing::{TestNode, broker, image};

    const INVALID: i16 = ErrorCode::INVALID_REPLICA_ASSIGNMENT.0;

    /// Brokers 1, 2 and 3, with broker 1 leading all partitions of `t`. Each partition is `(replicas, n)`, where a
    /// reassignment is adding the first `n` replicas.
    fn node(partitions: &[(&[i32], usize)]) -> TestNode {
        let mut node = TestNode { image: image([broker(1), broker(2), broker(3)]), ..TestNode::new() };
        let topic_id = Uuid::from_bytes([7; 16]);
        let mut records: Records = vec![TopicRecord { name: "t".into(), topic_id }.into()];
        for (partition_id, (replicas, adding)) in (0..).zip(partitions) {
            let directories: Vec<Uuid> = replicas.iter().map(|&id| broker(id).directories[0]).collect();
            let record = PartitionRecord {
                partition_id,
                topic_id,
                replicas: replicas.to_vec().into(),
                isr: replicas.to_vec().into(),
                adding_replicas: replicas[..*adding].to_vec().into(),
                leader: 1,
                leader_epoch: 0,
                directories: directories.into(),
                ..PartitionRecord::default()
            };
            records.push(record.into());
        }
        node.commit(&records);
        node
    }

    fn alter(
        node: &TestNode,
        name: &'static str,
        partition_index: i32,
        target: Option<&[i32]>,
        factor_may_change: bool,
    ) -> (Records, i16, String) {
        let replicas = target.map(|target| target.to_vec().into());
        let partitions = vec![ReassignablePartition { partition_index, replicas }];
        let topics = vec![ReassignableTopic { name: name.into(), partitions }];
        let allow_replication_factor_change = factor_may_change;
        let request = AlterPartitionReassignmentsRequest { topics, allow_replication_factor_change, timeout_ms: 1 };
        let (records, response) = alter_partition_reassignments(node.view(), &request);
        let response = response.responses.into_iter().next().unwrap().partitions.into_iter().next().unwrap();
        (records, response.error_code, response.error_message.map(Cow::into_owned).unwrap_or_default())
    }

    fn listed(
        node: &TestNode,
        topics: Option<Vec<ListPartitionReassignmentsTopics<'static>>>,
    ) -> Vec<(String, Vec<i32>)> {
        let request = ListPartitionReassignmentsRequest { topics, timeout_ms: 1 };
        let response = list_partition_reassignments(node.view(), &request);
        let indexes =
            |topic: &OngoingTopicReassignment<'_>| topic.partitions.iter().map(|p| p.partition_index).collect();
        response.topics.iter().map(|topic| (topic.name.to_string(), indexes(topic))).collect()
    }

    #[test]
    fn an_unchanged_assignment_writes_no_record() {
        assert_eq!(alter(&node(&[(&[1], 0)]), "t", 0, Some(&[1]), true), (vec![], 0, String::new()));
    }

    #[test]
    fn replicas_can_be_removed_and_reordered() {
        let mut node = node(&[(&[2, 1, 3], 0)]);
        let (records, code, message) = alter(&node, "t", 0, Some(&[1, 2]), true);
        assert_eq!((records.len(), code, message), (1, 0, String::new()));
        node.commit(&records);
        let partition = node.image.topics().get("t").unwrap().partition(0).unwrap();
        assert_eq!(
            (&partition.replicas[..], &partition.isr[..], partition.leader),
            (BrokerId::list_from_wire(&[1, 2][..]), BrokerId::list_from_wire(&[2, 1][..]), Some(BrokerId(1)))
        );
        assert_eq!(partition.directories, [broker(1).directories[0], broker(2).directories[0]]);
        assert_eq!(partition.leader_epoch, LeaderEpoch(1));
        assert_eq!(alter(&node, "t", 0, Some(&[1]), false).1, ErrorCode::INVALID_REPLICATION_FACTOR.0);
        let (records, ..) = alter(&node, "t", 0, Some(&[2, 1]), false);
        let MetadataRecord::PartitionChange(change) = &records[0] else { panic!("{records:?}") };
        assert_eq!((change.replicas.as_deref(), change.leader, &change.isr), (Some(&[2, 1][..]), -2, &None));
    }

    #[test]
    fn an_impossible_reassignment_is_rejected() {
        let node = node(&[(&[1, 2], 0)]);
        for (name, index, target, code, message) in [
            ("no", 0, Some(&[1][..]), 3, "Unable to find a topic named no."),
            ("t", 9, Some(&[1]), 3, "Unable to find partition t:9."),
            ("t", 0, None, 85, ""),
            ("t", 0, Some(&[]), INVALID, "The manual partition assignment includes an empty replica list."),
            (
                "t",
                0,
                Some(&[1, 4]),
                INVALID,
                "The manual partition assignment includes broker 4, but no such broker is registered.",
            ),
        ] {
            assert_eq!(alter(&node, name, index, target, true), (vec![], code, message.to_owned()));
        }
    }

    #[test]
    fn an_ongoing_reassignment_is_listed_until_it_is_cancelled() {
        let mut node = node(&[(&[1], 0), (&[2, 1], 1), (&[3, 1], 1)]);
        assert_eq!(listed(&node, None), [("t".to_owned(), vec![1, 2])]);
        let requested = |name: &'static str, partitions: &[i32]| {
            let partition_indexes = partitions.to_vec().into();
            ListPartitionReassignmentsTopics { name: name.into(), partition_indexes }
        };
        let some = vec![requested("t", &[0, 2, 9]), requested("no", &[1])];
        assert_eq!(listed(&node, Some(some)), [("t".to_owned(), vec![2])]);
        let (records, code, _) = alter(&node, "t", 1, None, true);
        assert_eq!((records.len(), code), (1, 0));
        node.commit(&records);
        let partition = node.image.topics().get("t").unwrap().partition(1).unwrap();
        assert_eq!(
            (&partition.replicas[..], &partition.isr[..]),
            (BrokerId::list_from_wire(&[1][..]), BrokerId::list_from_wire(&[1][..]))
        );
        assert_eq!(listed(&node, None), [("t".to_owned(), vec![2])]);
    }
}

//! ElectLeaders: preferred leader election, and unclean election for leaderless partitions.

use milena_metadata::{Partition, Topic};
use milena_protocol::ErrorCode;
use milena_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use milena_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse};

use super::change::{Election, PartitionChange, PartitionChangeBuilder};
use crate::error::{ApiError, MessageBudget, truncated};
use crate::limits::check_records;
use crate::view::{Records, View};

/// Handles an ElectLeaders request of `version`. A null list means all partitions, and the response then omits those
/// that need no election.
pub(crate) fn elect_leaders<'a>(
    view: View<'a>,
    request: &ElectLeadersRequest<'a>,
    version: i16,
) -> (Records, ElectLeadersResponse<'a>) {
    decide(view, request).unwrap_or_else(|error| (Vec::new(), reject(request, &error, version)))
}

/// Builds a response with this error for every requested partition. Version 0 has no top-level error code.
fn reject<'a>(request: &ElectLeadersRequest<'a>, error: &ApiError, version: i16) -> ElectLeadersResponse<'a> {
    let mut messages = MessageBudget::new();
    let topics = request.topic_partitions.iter().flatten();
    let rejected = topics.map(|topic| ReplicaElectionResult {
        topic: topic.topic.clone(),
        partition_result: topic.partitions.iter().map(|&index| result(index, Err(error), &mut messages)).collect(),
    });
    let replica_election_results = rejected.collect();
    let error_code = if version == 0 { ErrorCode::NONE } else { error.code }.0;
    ElectLeadersResponse { error_code, replica_election_results, ..Default::default() }
}

fn decide<'a>(
    view: View<'a>,
    request: &ElectLeadersRequest<'a>,
) -> Result<(Records, ElectLeadersResponse<'a>), ApiError> {
    if request.topic_partitions.as_ref().is_some_and(Vec::is_empty) {
        return Ok(Default::default());
    }
    if request.timeout_ms <= 0 {
        return Err(ApiError::code(ErrorCode::REQUEST_TIMED_OUT));
    }
    let kind = match request.election_type {
        0 => Election::Preferred,
        1 => Election::Unclean,
        other => return Err(ApiError::new(ErrorCode::INVALID_REQUEST, format!("Unknown election type {other}"))),
    };

    let mut elections = Elections { records: Records::new(), messages: MessageBudget::new() };
    let mut results = Vec::new();
    if let Some(topics) = &request.topic_partitions {
        for requested in topics {
            let mut partition_result = Vec::with_capacity(requested.partitions.len());
            for &index in requested.partitions.iter() {
                let change = change_in(view, &requested.topic, index, kind);
                partition_result.push(elections.add(index, change)?);
            }
            results.push(ReplicaElectionResult { topic: requested.topic.clone(), partition_result });
        }
    } else {
        for topic in view.image.topics().iter() {
            let mut partition_result = Vec::new();
            for (index, partition) in view.work.scan((0..).zip(&topic.partitions)) {
                let change = change(view, topic, index, partition, kind);
                if !is_not_needed(&change) {
                    partition_result.push(elections.add(index, change)?);
                }
            }
            results.push(ReplicaElectionResult { topic: (&*topic.name).into(), partition_result });
        }
    }

    Ok((elections.records, ElectLeadersResponse { replica_election_results: results, ..Default::default() }))
}

/// The elections of one request.
struct Elections {
    records: Records,
    messages: MessageBudget,
}

impl Elections {
    /// Adds a partition's record, if it has one, and returns its result. Too many records fail the whole request.
    fn add(
        &mut self,
        index: i32,
        change: Result<PartitionChange, ApiError>,
    ) -> Result<PartitionResult<'static>, ApiError> {
        let response = result(index, change.as_ref().map(|_| ()), &mut self.messages);
        self.records.extend(change.ok().map(Into::into));
        check_records(&self.records)?;
        Ok(response)
    }
}

fn result(partition_id: i32, outcome: Result<(), &ApiError>, messages: &mut MessageBudget) -> PartitionResult<'static> {
    PartitionResult {
        partition_id,
        error_code: outcome.err().map_or(ErrorCode::NONE, |error| error.code).0,
        error_message: outcome.err().and_then(|error| messages.take(error)),
    }
}

fn is_not_needed(change: &Result<PartitionChange, ApiError>) -> bool {
    matches!(change, Err(error) if error.code == ErrorCode::ELECTION_NOT_NEEDED)
}

fn change_in(view: View<'_>, name: &str, index: i32, kind: Election) -> Result<PartitionChange, ApiError> {
    let unknown = |what: String| ApiError::new(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, what);
    let topic =
        view.image.topics().get(name).ok_or_else(|| unknown(format!("No such topic as {}", truncated(name))))?;
    let partition = topic.partition(index).ok_or_else(|| unknown(format!("No such partition as {name}-{index}")))?;
    change(view, topic, index, partition, kind)
}

/// Builds the change record that elects a new leader.
fn change(
    view: View<'_>,
    topic: &Topic,
    partition_id: i32,
    partition: &Partition,
    kind: Election,
) -> Result<PartitionChange, ApiError> {
    let preferred = partition.replicas.first().copied();
    let is_done = match kind {
        Election::Preferred => partition.leader.is_some() && partition.leader == preferred,
        _ => partition.leader.is_some(),
    };
    if is_done {
        let message = "Leader election not needed for topic partition.";
        return Err(ApiError::new(ErrorCode::ELECTION_NOT_NEEDED, message));
    }

    let record = PartitionChangeBuilder::new(view, topic, partition_id, partition).election(kind).build();
    record.filter(PartitionChange::sets_leader).ok_or_else(|| match kind {
        Election::Preferred => {
            ApiError::new(ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE, "The preferred leader was not available.")
        }
        _ => {
            let message = "Eligible topic partition leaders are not available.";
            ApiError::new(ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE, message)
        }
    })
}

#[cfg(test)]
mod tests {
    use crate::limits::MAX_RECORDS;
    use milena_protocol::MetadataRecord;
    use milena_protocol::Uuid;
    use milena_protocol::messages::elect_leaders_request::TopicPartitions;
    use milena_protocol::messages::{PartitionRecord, TopicRecord};

    use super::*;
    use crate::testing::{TestNode, broker, image};

    const NONE: i16 = 0;
    const NOT_NEEDED: i16 = ErrorCode::ELECTION_NOT_NEEDED.0;

    /// Broker 1 is active and broker 2 is fenced. Each partition is `(replicas, ISR, leader)`.
    fn node(partitions: &[(&[i32], &[i32], i32)]) -> TestNode {
        let fenced = milena_metadata::Broker { fenced: true, ..broker(2) };
        let mut node = TestNode { image: image([broker(1), fenced]), ..TestNode::new() };
        let topic_id = Uuid::from_bytes([7; 16]);
        let mut records: Records = vec![TopicRecord { name: "t".into(), topic_id }.into()];
        for (partition_id, (replicas, isr, leader)) in (0..).zip(partitions) {
            let directories: Vec<Uuid> = replicas.iter().map(|&id| broker(id).directories[0]).collect();
            let record = PartitionRecord {
                partition_id,
                topic_id,
                replicas: replicas.to_vec().into(),
                isr: isr.to_vec().into(),
                leader: *leader,
                directories: directories.into(),
                ..PartitionRecord::default()
            };
            records.push(record.into());
        }
        node.commit(&records);
        node
    }

    fn elect(node: &TestNode, kind: i8, partitions: Option<&[i32]>) -> (Records, Vec<(i32, i16)>) {
        let topic = |partitions: &[i32]| TopicPartitions { topic: "t".into(), partitions: partitions.to_vec().into() };
        let topic_partitions = partitions.map(|partitions| vec![topic(partitions)]);
        let request = ElectLeadersRequest { election_type: kind, topic_partitions, timeout_ms: 1 };
        let (records, response) = elect_leaders(node.view(), &request, 1);
        let results = response.replica_election_results.iter().flat_map(|topic| &topic.partition_result);
        (records, results.map(|result| (result.partition_id, result.error_code)).collect())
    }

    #[test]
    fn the_preferred_leader_is_elected_if_it_is_active_and_in_the_isr() {
        let node = node(&[(&[1, 2], &[1], 1), (&[1, 2], &[1, 2], 2), (&[2, 1], &[1, 2], 1), (&[1, 2], &[2], 2)]);
        let unavailable = ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE.0;
        let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0;
        let (changes, results) = elect(&node, 0, Some(&[0, 1, 2, 3, 4]));
        assert_eq!(results, [(0, NOT_NEEDED), (1, NONE), (2, unavailable), (3, unavailable), (4, unknown)]);
        let [MetadataRecord::PartitionChange(change)] = &changes[..] else { panic!("{changes:?}") };
        assert_eq!((change.partition_id, change.leader, change.isr.is_none()), (1, 1, true));
        assert_eq!(elect(&node, 0, None).1, [(1, NONE), (2, unavailable), (3, unavailable)]);
    }

    #[test]
    fn an_unclean_leader_is_active_and_becomes_the_only_isr_member() {
        let node = node(&[(&[2, 1], &[2], 2), (&[2, 1], &[2], -1), (&[2], &[2], -1), (&[2, 1], &[1, 2], -1)]);
        let (changes, results) = elect(&node, 1, Some(&[0, 1, 2, 3]));
        assert_eq!(results, [(0, NOT_NEEDED), (1, NONE), (2, ErrorCode::ELIGIBLE_LEADERS_NOT_AVAILABLE.0), (3, NONE)]);
        let [MetadataRecord::Partition(unclean), MetadataRecord::PartitionChange(clean)] = &changes[..] else {
            panic!("{changes:?}")
        };
        assert_eq!((unclean.leader, &*unclean.isr, unclean.leader_recovery_state), (1, &[1][..], 1));
        assert_eq!((clean.leader, &clean.isr, clean.leader_recovery_state), (1, &None, -1));
    }

    #[test]
    fn a_request_with_too_many_elections_is_rejected() {
        let node = node(&[(&[1, 2], &[1, 2], 2)]);
        let (changes, results) = elect(&node, 0, Some(&[0; 2 * MAX_RECORDS]));
        assert_eq!((changes.len(), results[0]), (0, (0, ErrorCode::POLICY_VIOLATION.0)));
    }

    #[test]
    fn the_response_for_very_many_partitions_stays_small() {
        let partitions = vec![0; 50_000];
        let topics = vec![TopicPartitions { topic: "x".repeat(30_000).into(), partitions: partitions.into() }];
        let request = ElectLeadersRequest { topic_partitions: Some(topics), election_type: 0, timeout_ms: 1 };
        let node = node(&[]);
        let (_, response) = elect_leaders(node.view(), &request, 1);
        let results = &response.replica_election_results[0].partition_result;
        assert!(results.iter().all(|result| result.error_code == ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0));
        let reported = results.iter().filter_map(|result| result.error_message.as_deref().map(str::len)).sum::<usize>();
        assert!(reported < 300_000, "{reported} bytes");
    }

    #[test]
    fn an_empty_list_or_unknown_election_type_changes_nothing() {
        let node = node(&[(&[1, 2], &[1, 2], 2)]);
        assert_eq!(elect(&node, 7, Some(&[0])), (vec![], vec![(0, ErrorCode::INVALID_REQUEST.0)]));
        let request = ElectLeadersRequest { topic_partitions: Some(vec![]), election_type: 7, timeout_ms: 1 };
        assert_eq!(elect_leaders(node.view(), &request, 1), (vec![], ElectLeadersResponse::default()));
    }
}

//! CreatePartitions: adds partitions to existing topics.

use milena_acl::Operation;
use milena_config::mirror::State;
use milena_io::Rng;
use milena_metadata::{Topic, is_internal};
use milena_protocol::messages::create_partitions_request::{CreatePartitionsAssignment, CreatePartitionsTopic};
use milena_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use milena_protocol::messages::{CreatePartitionsRequest, CreatePartitionsResponse};
use milena_protocol::{ErrorCode, Str};
use milena_types::BrokerId;

use crate::duplicates::Duplicates;
use crate::error::ApiError;
use crate::guarded::{AlterableTopic, GuardedRecords, GuardedView};
use crate::limits::{check_partitions, check_records};
use crate::policies::{PartitionBudget, violated};
use crate::topics::assignment::{Replicas, check_manual, no_active_broker, partition_record};
use crate::topics::placement::place;

/// Why partitions are added.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    Plain,
    /// The partitions continue those of a backup.
    Restore,
    /// The source of a mirror has them.
    Mirror,
}

impl Purpose {
    pub(crate) fn of(request: &CreatePartitionsRequest<'_>) -> Self {
        match (request.is_mirrored, request.is_restore) {
            (true, _) => Self::Mirror,
            (false, true) => Self::Restore,
            (false, false) => Self::Plain,
        }
    }
}

/// Handles a CreatePartitions request. Each topic succeeds or fails independently. A request that is too large or has
/// timed out is rejected as a whole.
///
/// A duplicate name gets one result, before the other results.
pub(crate) fn create_partitions<'a>(
    view: GuardedView<'_>,
    request: &CreatePartitionsRequest<'a>,
    purpose: Purpose,
    rng: &mut dyn Rng,
) -> (GuardedRecords, CreatePartitionsResponse<'a>) {
    let (records, results) = decide(view, request, purpose, rng).unwrap_or_else(|error| {
        (GuardedRecords::default(), request.topics.iter().map(|topic| result(&topic.name, Err(&error))).collect())
    });
    (records, CreatePartitionsResponse { results, throttle_time_ms: view.throttle_ms() })
}

fn decide<'a>(
    view: GuardedView<'_>,
    request: &CreatePartitionsRequest<'a>,
    purpose: Purpose,
    rng: &mut dyn Rng,
) -> Result<(GuardedRecords, Vec<CreatePartitionsTopicResult<'a>>), ApiError> {
    let duplicates = Duplicates::of(request.topics.iter().map(|topic| &topic.name));
    let twice = ApiError::new(ErrorCode::INVALID_REQUEST, "Duplicate topic name.");
    let mut results: Vec<_> = duplicates.in_order.iter().map(|name| result(name, Err(&twice))).collect();

    let mut requested = Vec::new();
    for topic in request.topics.iter().filter(|topic| !duplicates.contains(&topic.name)) {
        let name = &topic.name;
        let alterable = if purpose == Purpose::Mirror { view.alterable_by_mirror(name) } else { view.alterable(name) };
        match alterable {
            Ok(found) => requested.push((found, topic)),
            Err(code) => results.push(result(&topic.name, Err(&ApiError::code(code)))),
        }
    }

    if requested.is_empty() {
        return Ok((GuardedRecords::default(), results));
    }
    if request.timeout_ms <= 0 {
        return Err(ApiError::code(ErrorCode::REQUEST_TIMED_OUT));
    }
    check_partition_count(&requested)?;

    let mut records = GuardedRecords::default();
    let mut budget = view.partition_budget();
    for (found, topic) in requested {
        let created = grow(view, found, topic, purpose, &mut budget, &mut records, rng);
        results.push(result(&topic.name, created.as_ref().copied()));
        check_records(&records)?;
    }

    if request.validate_only {
        records.clear();
    }
    Ok((records, results))
}

fn result<'a>(name: &Str<'a>, outcome: Result<(), &ApiError>) -> CreatePartitionsTopicResult<'a> {
    CreatePartitionsTopicResult {
        name: name.clone(),
        error_code: outcome.err().map_or(ErrorCode::NONE, |error| error.code).0,
        error_message: outcome.err().and_then(|error| error.message.clone()),
    }
}

fn check_partition_count(topics: &[(Option<AlterableTopic<'_>>, &CreatePartitionsTopic<'_>)]) -> Result<(), ApiError> {
    let additional = |&(found, topic): &(Option<AlterableTopic<'_>>, &CreatePartitionsTopic<'_>)| {
        let present = found?.topic().partitions.len();
        u64::try_from(topic.count).ok()?.checked_sub(present as u64)
    };
    check_partitions(topics.iter().filter_map(additional).sum(), "additional partitions")
}

/// Adds the records of a topic's new partitions.
fn grow(
    view: GuardedView<'_>,
    found: Option<AlterableTopic<'_>>,
    request: &CreatePartitionsTopic<'_>,
    purpose: Purpose,
    budget: &mut PartitionBudget<'_>,
    records: &mut GuardedRecords,
    rng: &mut dyn Rng,
) -> Result<(), ApiError> {
    let alterable = found.ok_or(ApiError::code(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION))?;
    check_state(alterable, purpose)?;

    let topic = alterable.topic();
    let present = topic.partitions.len();
    let count = usize::try_from(request.count).unwrap_or(0);
    if count <= present {
        let message = if count == present {
            format!("Topic already has {present} partition(s).")
        } else {
            let (name, count) = (&topic.name, request.count);
            format!("The topic {name} currently has {present} partition(s); {count} would not be an increase.")
        };
        return Err(ApiError::new(ErrorCode::INVALID_PARTITIONS, message));
    }

    if is_internal(&topic.name) {
        let message = format!(
            "Topic {} cannot get more partitions: their number decides where a coordinator finds its stored state.",
            topic.name
        );
        return Err(ApiError::new(ErrorCode::POLICY_VIOLATION, message));
    }

    let additional = match &request.assignments {
        Some(assignments) => manually_assigned(view, topic, assignments, count - present)?,
        None => assigned(view, topic, count - present, rng)?,
    };

    let is_bounded = match purpose {
        Purpose::Plain => true,
        // Any client can set the flag, so it counts only with the permission that a restore needs.
        Purpose::Restore => !view.caller().may_on_cluster(Operation::Alter),
        Purpose::Mirror => false,
    };
    if is_bounded {
        view.config.policies().check_protected_growth(&topic.name).map_err(violated)?;
        budget.check(&topic.name, present, additional.len()).map_err(violated)?;
    }
    view.charge(additional.len())?;
    budget.accept(&topic.name, additional.len());

    let first = partition_index(topic);
    let record = |(index, replicas)| partition_record(view.cluster(), view.features(), index, replicas);
    records.add_partitions(alterable, purpose == Purpose::Restore, (first..).zip(additional).map(record));
    Ok(())
}

/// A copied topic has the partitions of its source, and a frozen one may be a source whose copy is being promoted.
fn check_state(topic: AlterableTopic<'_>, purpose: Purpose) -> Result<(), ApiError> {
    let problem = match (topic.mirror().map(|mirror| mirror.state), purpose == Purpose::Mirror) {
        (Some(State::Copying | State::Following), true) | (None | Some(State::Promoted), false) => return Ok(()),
        (_, true) => "is not being copied",
        (Some(State::Frozen), false) => "is frozen. Run `milena mirror freeze --undo` first",
        (Some(_), false) => "belongs to a mirror. Add the partitions at the source, or promote the topic",
    };
    Err(ApiError::new(ErrorCode::POLICY_VIOLATION, format!("Topic {} {problem}.", topic.topic().name)))
}

/// Index of the first new partition.
fn partition_index(topic: &Topic) -> i32 {
    i32::try_from(topic.partitions.len()).expect("partitions have indexes that are int32")
}

/// The topic's replication factor, taken from its first partition.
fn replication_factor(topic: &Topic) -> usize {
    topic.partitions.first().map_or(0, |partition| partition.replicas.len())
}

fn manually_assigned(
    view: GuardedView<'_>,
    topic: &Topic,
    assignments: &[CreatePartitionsAssignment<'_>],
    additional: usize,
) -> Result<Vec<Replicas>, ApiError> {
    if assignments.len() != additional {
        let message = format!(
            "Attempted to add {additional} additional partition(s), but only {} assignment(s) were specified.",
            assignments.len()
        );
        return Err(ApiError::new(ErrorCode::INVALID_REPLICA_ASSIGNMENT, message));
    }

    let mut partitions = Vec::new();
    for (index, assignment) in (partition_index(topic)..).zip(assignments) {
        let brokers = BrokerId::list_from_wire(&assignment.broker_ids);
        check_manual(view.cluster(), brokers, Some(replication_factor(topic)))?;
        let replicas = Replicas::new(view, brokers.to_vec());
        if !replicas.has_leader() {
            return Err(no_active_broker(index));
        }
        partitions.push(replicas);
    }
    Ok(partitions)
}

fn assigned(
    view: GuardedView<'_>,
    topic: &Topic,
    additional: usize,
    rng: &mut dyn Rng,
) -> Result<Vec<Replicas>, ApiError> {
    let factor = i16::try_from(replication_factor(topic)).unwrap_or(i16::MAX);
    view.work.add(additional);
    let placed = place(view, additional, factor, rng)
        .map_err(|error| ApiError::new(ErrorCode::INVALID_REPLICATION_FACTOR, error.to_string()))?;
    Ok(placed.into_iter().map(|replicas| Replicas::new(view, replicas)).collect())
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;

    use milena_io::SimRng;
    use milena_protocol::MetadataRecord;

    use super::*;
    use crate::testing::{TestNode, config, create_request};
    use crate::topics::create::create_topics;

    /// A node that has the topics `t` with 2 partitions and `u` with 2.
    fn node() -> TestNode {
        let mut node = TestNode { config: config("num.partitions=2"), ..TestNode::new() };
        for (seed, name) in [(1, "t"), (2, "u")] {
            let records = create_topics(node.guarded(), &create_request(name, -1), &[], &[], &mut SimRng::new(seed)).0;
            node.commit(&records);
        }
        node
    }

    fn to(name: &'static str, count: i32) -> CreatePartitionsTopic<'static> {
        CreatePartitionsTopic { name: name.into(), count, assignments: None }
    }

    fn assigned_to(count: i32, assignments: &[&[i32]]) -> CreatePartitionsTopic<'static> {
        let assignment = |ids: &&[i32]| CreatePartitionsAssignment { broker_ids: Cow::Owned(ids.to_vec()) };
        CreatePartitionsTopic { assignments: Some(assignments.iter().map(assignment).collect()), ..to("t", count) }
    }

    fn decide_on(
        node: &TestNode,
        topics: Vec<CreatePartitionsTopic<'static>>,
        timeout_ms: i32,
    ) -> (GuardedRecords, Vec<(String, i16, String)>) {
        let request = CreatePartitionsRequest { topics, timeout_ms, validate_only: false, ..Default::default() };
        let (records, response) = create_partitions(node.guarded(), &request, Purpose::Plain, &mut SimRng::new(1));
        let summary = |r: CreatePartitionsTopicResult<'_>| {
            (r.name.into_owned(), r.error_code, r.error_message.map(Cow::into_owned).unwrap_or_default())
        };
        (records, response.results.into_iter().map(summary).collect())
    }

    #[test]
    fn only_restored_partitions_start_in_the_epoch_of_the_first() {
        let mut node = node();
        let topic_id = node.image.topics().get("t").unwrap().id;
        let election = milena_protocol::messages::PartitionChangeRecord {
            topic_id,
            partition_id: 0,
            leader: 1,
            ..Default::default()
        };
        node.commit(&[election.into()]);
        let request = CreatePartitionsRequest {
            topics: vec![to("t", 3)],
            timeout_ms: 1,
            validate_only: false,
            ..Default::default()
        };
        for (purpose, epoch) in [(Purpose::Plain, 0), (Purpose::Restore, 1)] {
            let (records, _) = create_partitions(node.guarded(), &request, purpose, &mut SimRng::new(1));
            assert!(matches!(&records[0], MetadataRecord::Partition(it) if it.leader_epoch == epoch));
        }
    }

    #[test]
    fn new_partitions_follow_the_last_one() {
        let mut node = node();
        let (records, responses) = decide_on(&node, vec![to("t", 4), assigned_to(3, &[&[1]])], 1);
        assert_eq!((records.len(), responses[0].1), (0, 42));
        let (records, responses) = decide_on(&node, vec![to("t", 4)], 1);
        assert_eq!(responses, [("t".to_owned(), 0, String::new())]);
        let index = |r: &MetadataRecord<'_>| if let MetadataRecord::Partition(p) = r { p.partition_id } else { -1 };
        assert_eq!(records.iter().map(index).collect::<Vec<_>>(), [2, 3]);
        node.commit(&records);
        assert_eq!(node.image.topics().get("t").unwrap().partitions.len(), 4);
    }

    #[test]
    fn the_topic_of_a_coordinator_does_not_grow() {
        for name in ["__consumer_offsets", "__transaction_state", "__share_group_state"] {
            let mut node = node();
            node.commit(&create_topics(node.guarded(), &create_request(name, -1), &[], &[], &mut SimRng::new(3)).0);
            let (records, responses) = decide_on(&node, vec![to(name, 4)], 1);
            assert_eq!((records.len(), responses[0].1), (0, ErrorCode::POLICY_VIOLATION.0), "{name}");
        }
    }

    #[test]
    fn counts_and_assignments_are_checked_with_kafkas_messages() {
        let start = "The manual partition assignment includes";
        let few = |n| format!("Attempted to add 2 additional partition(s), but only {n} assignment(s) were specified.");
        let uneven = "a partition with 2 replica(s), but this is not consistent with previous partitions";
        for (topic, code, message) in [
            (to("t", 2), 37, "Topic already has 2 partition(s).".to_owned()),
            (to("t", 1), 37, "The topic t currently has 2 partition(s); 1 would not be an increase.".to_owned()),
            (to("t", -1), 37, "The topic t currently has 2 partition(s); -1 would not be an increase.".to_owned()),
            (to("no", 3), 3, String::new()),
            (to("t", 10_001), 0, String::new()),
            (assigned_to(4, &[&[1]]), 39, few(1)),
            (assigned_to(4, &[]), 39, few(0)),
            (assigned_to(4, &[&[1], &[1], &[1]]), 39, few(3)),
            (assigned_to(3, &[&[]]), 39, format!("{start} an empty replica list.")),
            (assigned_to(3, &[&[9]]), 39, format!("{start} broker 9, but no such broker is registered.")),
            (assigned_to(3, &[&[1]]), 0, String::new()),
        ] {
            let (records, responses) = decide_on(&node(), vec![topic.clone()], 1);
            assert_eq!((responses[0].1, &responses[0].2), (code, &message), "{topic:?}");
            assert_eq!(records.is_empty(), code != 0, "{topic:?}");
        }
        let image = crate::testing::image([crate::testing::broker(1), crate::testing::broker(2)]);
        let mut two = TestNode { image, config: config("num.partitions=2\ndefault.replication.factor=1"), ..node() };
        let records = create_topics(two.guarded(), &create_request("t", -1), &[], &[], &mut SimRng::new(1)).0;
        two.commit(&records);
        let (_, responses) = decide_on(&two, vec![assigned_to(3, &[&[1, 2]])], 1);
        assert!(responses[0].1 == 39 && responses[0].2.starts_with(&format!("{start} {uneven}")), "{responses:?}");
    }

    #[test]
    fn a_repeated_name_is_rejected_once_and_the_others_grow() {
        let (records, responses) = decide_on(&node(), vec![to("t", 3), to("u", 3), to("t", 4), to("t", 5)], 1);
        let rejected = ("t".to_owned(), 42, "Duplicate topic name.".to_owned());
        assert_eq!((records.len(), responses), (1, vec![rejected, ("u".to_owned(), 0, String::new())]));
    }

    #[test]
    fn a_request_that_is_timed_out_or_too_large_is_rejected_as_a_whole() {
        let (records, responses) = decide_on(&node(), vec![to("t", 3), to("no", 3)], 0);
        assert!(records.is_empty() && responses.iter().all(|a| a.1 == 7 && a.2.is_empty()), "{responses:?}");
        let (records, responses) = decide_on(&node(), vec![to("t", 5003), to("u", 5002)], 1);
        let message = "Excessively large number of additional partitions per request.";
        assert!(records.is_empty() && responses.iter().all(|a| a.1 == 44 && a.2 == message), "{responses:?}");
    }

    #[test]
    fn validate_only_writes_no_records() {
        let topics = vec![to("t", 3)];
        let request = CreatePartitionsRequest { topics, timeout_ms: 1, validate_only: true, ..Default::default() };
        let (records, response) = create_partitions(node().guarded(), &request, Purpose::Plain, &mut SimRng::new(1));
        assert_eq!((records.len(), response.results[0].error_code), (0, 0));
    }
}

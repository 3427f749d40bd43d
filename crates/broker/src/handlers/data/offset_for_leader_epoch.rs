//! OffsetForLeaderEpoch. v3: replica id. v4: flexible.

use std::borrow::Cow;

use milena_acl::Operation;
use milena_net::Outgoing;
use milena_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderEpochRequest, OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use milena_protocol::messages::offset_for_leader_epoch_response::{
    EpochEndOffset, OffsetForLeaderEpochResponse, OffsetForLeaderTopicResult,
};
use milena_protocol::{ApiKey, ErrorCode};
use milena_replica::partition::Partition;
use milena_types::LeaderEpoch;

use crate::guarded::{GuardedReplicas, GuardedTopics};
use milena_api::ListenerKind;
use milena_api::{Api, Cost, Handler};
use milena_api::{Call, RequestError};
use milena_replica::replicas::HostedTopic;

/// Returns the end offset of a leader epoch.
pub(in crate::handlers) const API: Api<GuardedReplicas> =
    Api::per_resource(ApiKey::OFFSET_FOR_LEADER_EPOCH, 2..=4, ListenerKind::Broker, Cost::Size, Handler::Now(handle));

/// The client does not know the current leader epoch.
const NO_EPOCH: i32 = -1;

fn handle(call: &Call<'_>, replicas: &GuardedReplicas, out: &mut Outgoing) -> Result<(), RequestError> {
    let request: OffsetForLeaderEpochRequest<'_> = call.request()?;
    let caller = &call.session.caller;
    let topics = if caller.may_on_cluster(Operation::ClusterAction) {
        replicas.for_follower(caller.cluster(Operation::ClusterAction).ok().as_ref())
    } else {
        replicas.topics(caller, Operation::Describe)
    };

    let is_follower = request.replica_id >= 0;
    let results = request.topics.iter().map(|requested| topic(requested, is_follower, &topics)).collect();
    call.respond(out, &OffsetForLeaderEpochResponse { topics: results, ..Default::default() })
}

fn topic<'r>(
    requested: &'r OffsetForLeaderTopic<'r>,
    is_follower: bool,
    topics: &GuardedTopics<'_>,
) -> OffsetForLeaderTopicResult<'r> {
    let hosted = topics.by_name(&requested.topic).map(|topic| &**topic);
    OffsetForLeaderTopicResult {
        topic: Cow::Borrowed(&requested.topic),
        partitions: requested.partitions.iter().map(|requested| partition(requested, is_follower, hosted)).collect(),
    }
}

fn partition(
    requested: &OffsetForLeaderPartition,
    is_follower: bool,
    topic: Result<&HostedTopic, ErrorCode>,
) -> EpochEndOffset {
    let mut response = EpochEndOffset { partition: requested.partition, ..Default::default() };
    match end_of_epoch(requested, is_follower, topic) {
        Ok((epoch, end)) => (response.leader_epoch, response.end_offset) = (epoch, end),
        Err(error) => response.error_code = error.0,
    }
    response
}

fn end_of_epoch(
    requested: &OffsetForLeaderPartition,
    is_follower: bool,
    topic: Result<&HostedTopic, ErrorCode>,
) -> Result<(i32, i64), ErrorCode> {
    let partition = topic?.replica(requested.partition)?;
    let current_epoch = requested.current_leader_epoch;
    partition.check_leader((current_epoch != NO_EPOCH).then_some(LeaderEpoch(current_epoch)))?;

    let epoch = LeaderEpoch(requested.leader_epoch);
    Partition::check_epoch_known(&partition.log(), epoch)?;

    // A follower that starts from the remote tier asks for the epoch before a record's, which may be a foreign one. It
    // needs this log's history, whereas a consumer has brought its epoch from a mirror's source.
    let foreign_end = if is_follower { None } else { partition.mirror().foreign_epoch_end(epoch) };
    let end = foreign_end.or_else(|| partition.end_offset_for_epoch(epoch));
    Ok(end.map_or((NO_EPOCH, -1), |end| (end.epoch.0, end.end_offset.0)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use milena_replica::testing::partitions::{self, EPOCH};

    /// Error, epoch and end offset of one lookup in a partition with three records.
    fn send(partition: i32, leader_epoch: i32, current_leader_epoch: i32) -> (i16, i32, i64) {
        let replicas = partitions::topic(&[&[&[1, 2, 3]]]);
        let topics = replicas.topics();
        let requested = OffsetForLeaderPartition { partition, current_leader_epoch, leader_epoch };
        let requested = OffsetForLeaderTopic { topic: "t".into(), partitions: vec![requested] };
        let response = topic(&requested, false, &GuardedTopics::all(&topics));
        let end = &response.partitions[0];
        (end.error_code, end.leader_epoch, end.end_offset)
    }

    #[test]
    fn the_current_epoch_ends_at_the_log_end_older_ones_at_its_start_and_newer_ones_are_unknown() {
        assert_eq!(send(0, EPOCH, NO_EPOCH), (0, EPOCH, 3));
        assert_eq!(send(0, EPOCH - 1, NO_EPOCH), (0, EPOCH - 1, 0));
        assert_eq!(send(0, -2, NO_EPOCH), (0, -2, 0));
        assert_eq!(send(0, EPOCH + 1, NO_EPOCH), (0, -1, -1));
        assert_eq!(send(0, -1, NO_EPOCH), (0, -1, -1));
    }

    #[test]
    fn the_leader_epoch_of_the_client_must_be_the_current_one() {
        assert_eq!(send(0, EPOCH, EPOCH), (0, EPOCH, 3));
        assert_eq!(send(0, EPOCH, EPOCH + 1), (ErrorCode::UNKNOWN_LEADER_EPOCH.0, -1, -1));
        assert_eq!(send(0, EPOCH, -2), (ErrorCode::FENCED_LEADER_EPOCH.0, -1, -1));
        assert_eq!(send(9, EPOCH, NO_EPOCH), (ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0, -1, -1));
    }

    #[test]
    fn the_epoch_of_a_mirrors_source_has_no_end_before_the_promotion() {
        let topics = partitions::topic(&[&[&[1, 2, 3]]]).topics();
        let hosted = topics.by_name("t").unwrap();
        let settings = partitions::settings(&[("milena.mirror", "copying mirror=m foreign=0..3 cluster=c")]);
        hosted.partition(0).unwrap().set_settings(settings);
        let requested = OffsetForLeaderPartition { partition: 0, current_leader_epoch: EPOCH, leader_epoch: 1 };
        assert_eq!(end_of_epoch(&requested, false, Ok(hosted)), Ok((1, i64::MAX)));
        assert_eq!(end_of_epoch(&requested, true, Ok(hosted)), Ok((1, 0)));
    }
}

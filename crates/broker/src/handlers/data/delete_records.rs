//! DeleteRecords. v2: flexible. Success is reported only after the new log start offsets are on disk, and every
//! follower that is alive has taken them over.

use std::borrow::Cow;
use std::sync::Arc;

use indexmap::IndexMap;
use milena_acl::Operation;
use milena_metadata::is_internal;
use milena_protocol::messages::delete_records_request::DeleteRecordsRequest;
use milena_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsResponse, DeleteRecordsTopicResult,
};
use milena_protocol::{ApiKey, ErrorCode};

use milena_api::ListenerKind;
use milena_api::OwnedRequest;
use milena_api::frame;
use milena_api::{Api, Cost, Handler, HandlerFuture};
use milena_replica::millis::millis;
use milena_replica::partition::{DelayedOperation, Deletion, DeletionError, Partition};
use milena_types::{BrokerId, Offset};
use tokio::time::Instant;

use crate::guarded::{GuardedMetadata, GuardedReplicas, GuardedTopics};
use crate::handlers::services::{Backups, Checkpoints};
use crate::purgatory::Waiting;

type State = (GuardedReplicas, Checkpoints, GuardedMetadata, Backups);

/// Advances the log start offset of partitions.
pub(in crate::handlers) const API: Api<State> =
    Api::per_resource(ApiKey::DELETE_RECORDS, 0..=2, ListenerKind::Broker, Cost::Admin, Handler::Later(handle));

/// Stands for the high watermark.
const HIGH_WATERMARK: i64 = -1;

fn handle(request: OwnedRequest, (replicas, Checkpoints(maintenance), metadata, backups): State) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let requested: DeleteRecordsRequest<'_> = call.request()?;
        let deadline = Instant::now() + millis(requested.timeout_ms);
        let topics = replicas.topics(&call.session.caller, Operation::Delete);
        let mut response = delete(&requested, &topics);

        // Without the checkpoint, a restart could bring the deleted records back.
        let has_success = responses(&mut response).any(|result| succeeded(result));
        if has_success && !maintenance.checkpoint_log_start_offsets(purged(&response, &topics)).await {
            for result in responses(&mut response).filter(|result| succeeded(result)) {
                *result = failed(result.partition_index, ErrorCode::KAFKA_STORAGE_ERROR);
            }
        }

        if response.topics.iter().any(|topic| has_tiered_success(topic, &topics)) {
            backups.on_records_deleted();
        }

        let is_alive =
            |id| metadata.image(&call.session.caller).cluster().broker(id).is_some_and(|broker| !broker.fenced);
        await_followers(&mut response, &topics, is_alive, deadline).await;
        frame(|out| call.respond(out, &response))
    })
}

/// The partitions whose results are successes.
fn purged(response: &DeleteRecordsResponse<'_>, topics: &GuardedTopics<'_>) -> Vec<Arc<Partition>> {
    let mut purged = Vec::new();
    for topic in response.topics.iter().filter(|topic| topic.partitions.iter().any(succeeded)) {
        let Ok(hosted) = topics.by_name(&topic.name) else { continue };
        let results = topic.partitions.iter().filter(|result| succeeded(result));
        purged.extend(results.filter_map(|result| hosted.partition(result.partition_index)).cloned());
    }
    purged
}

/// A deletion that the followers have not all taken over yet.
struct PendingDeletion<'r> {
    partition: &'r Arc<Partition>,
    /// The leader's new log start offset.
    required: Offset,
    result: &'r mut DeleteRecordsPartitionResult,
}

/// Waits until the followers' log start offsets have reached the leader's, which the successful results hold.
async fn await_followers(
    response: &mut DeleteRecordsResponse<'_>,
    topics: &GuardedTopics<'_>,
    is_alive: impl Fn(BrokerId) -> bool + Copy,
    deadline: Instant,
) {
    let mut pending = Vec::new();
    for topic in response.topics.iter_mut().filter(|topic| topic.partitions.iter().any(succeeded)) {
        let hosted = topics.by_name(&topic.name).ok();
        for result in topic.partitions.iter_mut().filter(|result| succeeded(result)) {
            if let Some(partition) = hosted.and_then(|hosted| hosted.partition(result.partition_index)) {
                pending.push(PendingDeletion { partition, required: Offset(result.low_watermark), result });
            }
        }
    }

    let partitions = pending.iter().map(|deletion| Arc::clone(deletion.partition));
    let mut waiting = Waiting::join(DelayedOperation::DeleteRecords, partitions);
    loop {
        // A result that still waits is set to REQUEST_TIMED_OUT, so the response is complete whenever the wait ends.
        pending.retain_mut(|PendingDeletion { partition, required, result }| {
            let (low_watermark, error) = match partition.low_watermark(is_alive) {
                _ if partition.is_retired() => (-1, partition.retired_error()),
                None => (-1, ErrorCode::NOT_LEADER_OR_FOLLOWER),
                Some(reached) if reached >= *required => (reached.0, ErrorCode::NONE),
                Some(reached) => (reached.0, ErrorCode::REQUEST_TIMED_OUT),
            };
            result.low_watermark = low_watermark;
            result.error_code = error.0;
            error == ErrorCode::REQUEST_TIMED_OUT
        });
        if pending.is_empty() || !waiting.changed_before(deadline).await {
            return;
        }
    }
}

fn responses<'r>(
    response: &'r mut DeleteRecordsResponse<'_>,
) -> impl Iterator<Item = &'r mut DeleteRecordsPartitionResult> {
    response.topics.iter_mut().flat_map(|topic| &mut topic.partitions)
}

fn succeeded(result: &DeleteRecordsPartitionResult) -> bool {
    result.error_code == ErrorCode::NONE.0
}

/// A backup has the log starts of tiered partitions only.
fn has_tiered_success(topic: &DeleteRecordsTopicResult<'_>, topics: &GuardedTopics<'_>) -> bool {
    let deleted = topic.partitions.iter().find(|result| succeeded(result));
    let partition = deleted.and_then(|result| topics.by_name(&topic.name).ok()?.partition(result.partition_index));
    partition.is_some_and(|partition| partition.settings().log.tiering.is_some())
}

fn failed(partition_index: i32, error: ErrorCode) -> DeleteRecordsPartitionResult {
    DeleteRecordsPartitionResult { partition_index, low_watermark: -1, error_code: error.0 }
}

/// One result per partition, grouped by topic. If a partition is named several times, the last offset wins.
fn delete<'r>(request: &'r DeleteRecordsRequest<'r>, topics: &GuardedTopics<'_>) -> DeleteRecordsResponse<'r> {
    let mut requested: IndexMap<&str, IndexMap<i32, i64>> = IndexMap::new();
    for topic in request.topics.iter().filter(|topic| !topic.partitions.is_empty()) {
        let offsets = topic.partitions.iter().map(|requested| (requested.partition_index, requested.offset));
        requested.entry(&*topic.name).or_default().extend(offsets);
    }

    let mut results = Vec::with_capacity(requested.len());
    for (name, offsets) in requested {
        let hosted = topics.by_name(name);
        let mut partitions = Vec::with_capacity(offsets.len());
        for (partition_index, offset) in offsets {
            let partition = hosted.and_then(|hosted| hosted.leader(partition_index));
            partitions.push(match delete_from(name, partition, offset) {
                Ok(start) => DeleteRecordsPartitionResult { partition_index, low_watermark: start.0, error_code: 0 },
                Err(error) => failed(partition_index, error),
            });
        }
        results.push(DeleteRecordsTopicResult { name: Cow::Borrowed(name), partitions });
    }
    DeleteRecordsResponse { topics: results, ..Default::default() }
}

/// Validates in Kafka's order, then advances the log start offset. Returns the new one.
fn delete_from(topic: &str, partition: Result<&Arc<Partition>, ErrorCode>, offset: i64) -> Result<Offset, ErrorCode> {
    let partition = partition?;
    if is_internal(topic) {
        return Err(ErrorCode::INVALID_TOPIC_EXCEPTION);
    }
    if partition.is_retired() || partition.directory().is_offline() {
        return Err(partition.retired_error());
    }
    let settings = partition.settings();
    if (settings.log.compact && !settings.log.delete) || settings.is_protected || partition.mirror().is_read_only() {
        return Err(ErrorCode::POLICY_VIOLATION);
    }

    let offset = if offset == HIGH_WATERMARK { partition.high_watermark() } else { Offset(offset) };
    partition.advance_start(offset, Deletion::Requested).map_err(|error| match error {
        DeletionError::NotLeader => ErrorCode::NOT_LEADER_OR_FOLLOWER,
        DeletionError::OutOfRange => ErrorCode::OFFSET_OUT_OF_RANGE,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use milena_protocol::messages::delete_records_request::{DeleteRecordsPartition, DeleteRecordsTopic};

    use super::*;
    use milena_replica::replicas::Replicas;
    use milena_replica::settings::PartitionSettings;
    use milena_replica::testing::partitions as test_partitions;

    fn partition(partition_index: i32, offset: i64) -> DeleteRecordsPartition {
        DeleteRecordsPartition { partition_index, offset }
    }

    /// A topic name, with the index, low watermark and error of each partition.
    type TopicResult = (String, Vec<(i32, i64, i16)>);

    fn send(replicas: &Replicas, topics: Vec<(&'static str, Vec<(i32, i64)>)>) -> Vec<TopicResult> {
        let requested = topics.into_iter().map(|(name, partitions)| DeleteRecordsTopic {
            name: name.into(),
            partitions: partitions.into_iter().map(|(index, offset)| partition(index, offset)).collect(),
        });
        let request = DeleteRecordsRequest { topics: requested.collect(), timeout_ms: 0 };
        let response = delete(&request, &GuardedTopics::all(&replicas.topics()));
        let responses = response.topics.iter().map(|topic| {
            let partitions = topic.partitions.iter().map(|it| (it.partition_index, it.low_watermark, it.error_code));
            (topic.name.to_string(), partitions.collect())
        });
        responses.collect()
    }

    fn one(replicas: &Replicas, offset: i64) -> (i64, i16) {
        let (_, low_watermark, error) = send(replicas, vec![("t", vec![(0, offset)])])[0].1[0];
        (low_watermark, error)
    }

    #[test]
    fn the_log_start_offset_is_raised_up_to_the_high_watermark_and_never_lowered() {
        let replicas = test_partitions::topic(&[&[&[1, 2, 3], &[4, 5, 6]]]);
        assert_eq!(one(&replicas, 0), (0, 0));
        assert_eq!(one(&replicas, 4), (4, 0));
        assert_eq!(one(&replicas, 2), (4, 0));
        let out_of_range = (-1, ErrorCode::OFFSET_OUT_OF_RANGE.0);
        assert_eq!((one(&replicas, 7), one(&replicas, -2)), (out_of_range, out_of_range));
        let topics = replicas.topics();
        let partition = topics.by_name("t").unwrap().partition(0).unwrap();
        assert_eq!(
            (partition.log_start_offset(), partition.log().leader_epochs()[0].start_offset),
            (Offset(4), Offset(4))
        );
        assert_eq!(one(&replicas, -1), (6, 0));
        assert_eq!(partition.log_start_offset(), Offset(6));
    }

    #[test]
    fn each_partition_has_one_result_and_its_last_offset_counts() {
        let replicas = test_partitions::topic(&[&[&[1, 2, 3]], &[&[1]]]);
        let unknown = ErrorCode::UNKNOWN_TOPIC_OR_PARTITION.0;
        let responses = send(
            &replicas,
            vec![("t", vec![(0, 3), (5, 0), (0, 1)]), ("u", vec![(0, 0)]), ("t", vec![(1, 1)]), ("v", vec![])],
        );
        let expected = [("t", vec![(0, 1, 0), (5, -1, unknown), (1, 1, 0)]), ("u", vec![(0, -1, unknown)])];
        assert_eq!(responses, expected.map(|(name, partitions)| (name.to_owned(), partitions)));
    }

    #[test]
    fn a_partition_that_is_only_compacted_keeps_its_records() {
        let replicas = test_partitions::topic(&[&[&[1, 2, 3]]]);
        let topics = replicas.topics();
        let partition = topics.by_name("t").unwrap().partition(0).unwrap();
        let with = |compact, delete| {
            let log = milena_log::LogConfig { compact, delete, ..milena_log::LogConfig::default() };
            let settings = PartitionSettings { log: log.into(), ..PartitionSettings::clone(&partition.settings()) };
            partition.set_settings(Arc::new(settings));
            one(&replicas, 1)
        };
        assert_eq!(with(true, false), (-1, ErrorCode::POLICY_VIOLATION.0));
        assert_eq!([with(true, true), with(false, false)], [(1, 0), (1, 0)]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_response_waits_for_the_log_start_of_the_followers_that_are_alive() {
        let replicas = test_partitions::topic(&[&[&[1, 2, 3]]]);
        let topics = Arc::clone(&replicas.topics());
        let partition = topics.by_name("t").unwrap().partition(0).unwrap();
        partition.apply_leadership(&test_partitions::led_by(1, test_partitions::EPOCH, &[1, 2, 3])).unwrap();
        test_partitions::follower_fetch(partition, 2, 3, 0);
        let partitions = vec![self::partition(0, 2)];
        let request =
            DeleteRecordsRequest { topics: vec![DeleteRecordsTopic { name: "t".into(), partitions }], timeout_ms: 0 };
        let run = async || {
            let topics = GuardedTopics::all(&topics);
            let mut response = delete(&request, &topics);
            await_followers(&mut response, &topics, |id| id.0 == 2, Instant::now() + Duration::from_secs(5)).await;
            (response.topics[0].partitions[0].low_watermark, ErrorCode(response.topics[0].partitions[0].error_code))
        };
        assert_eq!(run().await, (0, ErrorCode::REQUEST_TIMED_OUT));
        let follow = async { test_partitions::follower_fetch(partition, 2, 3, 2) };
        assert_eq!(tokio::join!(biased; run(), follow).0, (2, ErrorCode::NONE));
    }

    #[test]
    fn internal_topics_keep_their_records() {
        let replicas = test_partitions::topic(&[&[&[1]]]);
        let topics = replicas.topics();
        let partition = topics.by_name("t").unwrap().partition(0);
        let of = |name| delete_from(name, Ok(partition.unwrap()), 1);
        assert_eq!(of("__consumer_offsets"), Err(ErrorCode::INVALID_TOPIC_EXCEPTION));
        assert_eq!(of("t"), Ok(Offset(1)));
    }

    #[test]
    fn a_mirror_keeps_its_records_until_it_is_promoted() {
        let replicas = test_partitions::topic(&[&[&[1]]]);
        let with = |state| {
            let settings = test_partitions::settings(&[("milena.mirror", state)]);
            replicas.topics().partitions().for_each(|partition| partition.set_settings(Arc::clone(&settings)));
            one(&replicas, 1)
        };
        assert_eq!([with("following"), with("promoted")], [(-1, ErrorCode::POLICY_VIOLATION.0), (1, 0)]);
    }
}

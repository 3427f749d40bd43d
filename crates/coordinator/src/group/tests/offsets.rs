use milena_protocol::messages::offset_delete_request::{OffsetDeleteRequestPartition, OffsetDeleteRequestTopic};
use milena_protocol::messages::{OffsetCommitKey, OffsetCommitValue, OffsetDeleteRequest};
use milena_protocol::{Message, Reader};
use milena_records::{Batch, BatchBuilder, ControlType, end_transaction_marker};
use milena_types::Offset;

use super::*;
use crate::records::Records;
use crate::transaction::Producer;

fn simple(offset: i64) -> OffsetCommitRequest<'static> {
    commit_request("", -1, "t", &[(0, offset, "md")])
}

#[test]
fn a_commit_is_one_batch_with_a_record_for_each_partition() {
    let mut harness = harness();
    let request = commit_request("", -1, "t", &[(0, 5, "md"), (2, 6, "too long for it"), (3, 7, "")]);
    let errors = commit(&mut harness, request, 8);
    assert_eq!(errors, [ErrorCode::NONE, ErrorCode::OFFSET_METADATA_TOO_LARGE, ErrorCode::NONE]);
    let batch = Batch::parse(&harness.log.batches[0]).unwrap();
    assert_eq!((harness.log.batches.len(), batch.count()), (1, 2));
    let record = batch.plain_records().unwrap().next().unwrap().unwrap();
    let key = OffsetCommitKey { group: "g".into(), topic: "t".into(), partition: 0 };
    assert_eq!(OffsetCommitKey::decode(&mut Reader::new(&record.key.unwrap()[2..]), 0), Ok(key));
    let value = OffsetCommitValue {
        offset: 5,
        leader_epoch: -1,
        metadata: "md".into(),
        commit_timestamp: 1_000_000,
        expire_timestamp: -1,
        topic_id: Uuid::ONE,
        ..Default::default()
    };
    assert_eq!(record.value.unwrap()[..2], [0, 4]);
    assert_eq!(OffsetCommitValue::decode(&mut Reader::new(&record.value.unwrap()[2..]), 4), Ok(value));
    assert_eq!([0, 2, 3].map(|partition| fetch(&mut harness, partition)), [5, -1, 7]);
}

/// The expiry timestamp recorded for a commit with this retention time.
fn expire_timestamp(retention_time_ms: i64) -> i64 {
    let mut harness = harness();
    let request = OffsetCommitRequest { retention_time_ms, ..simple(5) };
    assert_eq!(commit(&mut harness, request, 2), [ErrorCode::NONE]);
    let batch = Batch::parse(&harness.log.batches[0]).unwrap();
    let record = batch.plain_records().unwrap().next().unwrap().unwrap();
    OffsetCommitValue::decode(&mut Reader::new(&record.value.unwrap()[2..]), 1).unwrap().expire_timestamp
}

#[test]
fn an_overflowing_retention_time_ends_in_the_past_as_in_kafka() {
    assert_eq!(expire_timestamp(5000), 1_005_000);
    assert_eq!(expire_timestamp(i64::MAX), i64::MIN + 999_999);
    assert_eq!(expire_timestamp(i64::MIN), i64::MIN + 1_000_000);
}

#[test]
fn offset_fetch_respects_the_response_size_limit() {
    let mut harness = harness();
    assert_eq!(commit(&mut harness, commit_request("", -1, "t", &[(0, 5, "metadata")]), 8), [ErrorCode::NONE]);
    let mut call = |times: usize, max_bytes: usize| {
        let topic = OffsetFetchRequestTopics {
            name: "t".into(),
            partition_indexes: vec![0; times].into(),
            ..Default::default()
        };
        let group = OffsetFetchRequestGroup { group_id: "g".into(), topics: Some(vec![topic]), ..Default::default() };
        match harness.call(Request::Fetch { group, require_stable: false, max_bytes }) {
            Reply::Fetch(fetched) => (fetched.error, fetched.bytes()),
            other => panic!("{other:?}"),
        }
    };
    let (_, each) = call(1, usize::MAX);
    assert!(each > 8);
    assert_eq!(call(1000, 1000 * each), (ErrorCode::NONE, 1000 * each));
    assert_eq!(call(1000, 1000 * each - 1), (ErrorCode::INVALID_REQUEST, 0));
}

#[test]
fn offsets_survive_a_restart_and_the_last_commit_wins() {
    let mut harness = harness();
    for offset in [5, 9, 7] {
        assert_eq!(commit(&mut harness, simple(offset), 2), [ErrorCode::NONE]);
    }
    let mut harness = harness.restart();
    assert_eq!((fetch(&mut harness, 0), fetch_all(&mut harness, true)[0].1[0].metadata.as_str()), (7, "md"));
    let groups = harness.runtime.engine();
    assert_eq!((groups.replayed_commits(), groups.committed_keys(), groups.len()), (3, 1, 1));
}

#[test]
fn an_unknown_group_accepts_commits_only_from_non_members() {
    let mut harness = harness();
    let request = || commit_request("m", 1, "t", &[(0, 5, "")]);
    assert_eq!(commit(&mut harness, request(), 8), [ErrorCode::ILLEGAL_GENERATION]);
    assert_eq!(commit(&mut harness, request(), 9), [ErrorCode::GROUP_ID_NOT_FOUND]);
    assert_eq!(commit(&mut harness, simple(5), 9), [ErrorCode::NONE]);
    assert_eq!(state(&mut harness), "Empty");
    assert_eq!(commit(&mut harness, request(), 9), [ErrorCode::UNKNOWN_MEMBER_ID]);
}

#[test]
fn members_commit_in_their_generation_and_others_do_not() {
    let mut harness = harness();
    let member = stable(&mut harness);
    let mut by =
        |member: &str, generation| commit(&mut harness, commit_request(member, generation, "t", &[(0, 1, "")]), 8);
    assert_eq!(by(&member, 1), [ErrorCode::NONE]);
    assert_eq!(by(&member, 2), [ErrorCode::ILLEGAL_GENERATION]);
    assert_eq!(by("other", 1), [ErrorCode::UNKNOWN_MEMBER_ID]);
    assert_eq!(by("", -1), [ErrorCode::UNKNOWN_MEMBER_ID]);
}

#[test]
fn a_commit_whose_write_fails_is_rejected_and_not_stored() {
    let mut harness = harness();
    harness.log.failure = Some(ErrorCode::KAFKA_STORAGE_ERROR);
    assert_eq!(commit(&mut harness, simple(5), 8), [ErrorCode::NOT_COORDINATOR]);
    harness.log.failure = None;
    assert_eq!((fetch(&mut harness, 0), state(&mut harness).as_str()), (-1, "Dead"));
}

#[test]
fn offsets_of_a_simple_group_expire_after_their_commit() {
    let mut harness = harness();
    commit(&mut harness, simple(5), 8);
    harness.advance(600_000);
    assert_eq!(fetch(&mut harness, 0), 5);
    harness.advance(600_000);
    assert_eq!((fetch(&mut harness, 0), state(&mut harness).as_str()), (-1, "Dead"));
    let mut harness = harness.restart();
    assert_eq!((fetch(&mut harness, 0), harness.runtime.engine().len()), (-1, 0));
}

#[test]
fn a_commits_own_retention_time_is_stored_and_applied() {
    let mut harness = harness();
    let request = OffsetCommitRequest { retention_time_ms: 10, ..simple(5) };
    commit(&mut harness, request, 4);
    let batch = Batch::parse(&harness.log.batches[0]).unwrap();
    assert_eq!(batch.plain_records().unwrap().next().unwrap().unwrap().value.unwrap()[..2], [0, 1]);
    let mut harness = harness.restart();
    assert_eq!(fetch(&mut harness, 0), 5);
    harness.advance(600_000);
    assert_eq!(fetch(&mut harness, 0), -1);
}

#[test]
fn offsets_of_a_group_with_members_stay_until_it_was_empty_for_long_enough() {
    let mut harness = harness();
    let member = stable(&mut harness);
    commit(&mut harness, commit_request(&member, 1, "t", &[(0, 5, "")]), 8);
    for _ in 0..400 {
        harness.advance(5_000);
        assert_eq!(heartbeat(&mut harness, &member, 1), ErrorCode::NONE);
    }
    assert_eq!(fetch(&mut harness, 0), 5);
    harness.advance(1_000_000);
    assert_eq!((fetch(&mut harness, 0), state(&mut harness).as_str()), (5, "Empty"));
    harness.advance(1_000_000);
    assert_eq!((fetch(&mut harness, 0), state(&mut harness).as_str()), (-1, "Dead"));
}

#[test]
fn the_offsets_of_a_deleted_topic_are_removed() {
    let mut harness = harness();
    commit(&mut harness, simple(5), 8);
    commit(&mut harness, commit_request("", -1, "u", &[(0, 6, "")]), 8);
    assert_eq!(harness.call(Request::TopicsDeleted(&[deleted("t", 1), deleted("v", 2)])), Reply::Done);
    let left = |harness: &mut Group| fetch_all(harness, false).into_iter().map(|(topic, _)| topic).collect::<Vec<_>>();
    assert_eq!(left(&mut harness), ["u"]);
    assert_eq!(left(&mut harness.restart()), ["u"]);
}

/// A commit for the topic `t`, with a topic id filled with the byte `id`.
fn of_topic(id: u8, partition: i32, offset: i64) -> OffsetCommitRequest<'static> {
    let mut request = commit_request("", -1, "t", &[(partition, offset, "")]);
    request.topics[0].topic_id = Uuid::from_bytes([id; 16]);
    request
}

/// `t` was recreated with id 2, and the old topic's offset for partition 0 has no tombstone.
fn recreated() -> Group {
    let mut harness = harness();
    harness.settings.metadata = Cluster::of(1, &[("t", 1, 3)]);
    commit(&mut harness, of_topic(1, 0, 5), 8);
    assert_eq!(fetch(&mut harness, 0), 5);
    harness.settings.metadata = Cluster::of(2, &[("t", 2, 3)]);
    harness
}

#[test]
fn a_recreated_topic_does_not_get_the_offsets_of_the_deleted_one() {
    let mut harness = recreated();
    assert_eq!((fetch(&mut harness, 0), fetch_all(&mut harness, false)), (-1, vec![]));
    commit(&mut harness, of_topic(2, 1, 6), 8);
    assert_eq!(fetch_all(&mut harness, false)[0].1.iter().map(|one| one.offset).collect::<Vec<_>>(), [6]);
}

#[test]
fn missing_tombstones_come_with_a_load_or_the_expiry_and_spare_new_offsets_and_those_without_a_topic_id() {
    for restarts in [true, false] {
        let mut harness = recreated();
        commit(&mut harness, of_topic(2, 1, 6), 8);
        commit(&mut harness, of_topic(0, 2, 7), 8);
        if restarts {
            harness = harness.restart();
        } else {
            harness.advance(600_000);
        }
        assert_eq!((harness.log.end_offset(), harness.runtime.engine().committed_keys()), (Offset(4), 2));
        assert_eq!([0, 1, 2].map(|partition| fetch(&mut harness, partition)), [-1, 6, 7]);
    }
}

#[test]
fn a_late_tombstone_does_not_delete_a_transactional_commit_for_the_new_topic() {
    let mut harness = recreated();
    commit_in_transaction(&mut harness, of_topic(2, 0, 8));
    let mut harness = harness.restart();
    let batch = marker(&harness.log, ControlType::Commit);
    harness.log.batches.push(batch);
    assert_eq!(fetch(&mut harness.restart(), 0), 8);
}

/// A transactional batch with one offset commit.
fn pending(log: &TestLog, offset: i64) -> Vec<u8> {
    let mut records = Records::new(0, 1000).transactional(9, 0);
    let key = OffsetCommitKey { group: "g".into(), topic: "t".into(), partition: 0 };
    records.put(&key, &OffsetCommitValue { offset, ..Default::default() }, 4);
    let mut batch = records.finish().unwrap().remove(0);
    milena_records::BatchMut::parse(&mut batch).unwrap().set_base_offset(log.end_offset().0);
    batch
}

fn marker(log: &TestLog, kind: ControlType) -> Vec<u8> {
    let mut marker = BatchBuilder::new().producer(9, 0, -1).transactional(true).control(true);
    marker.push_control(0, kind, &end_transaction_marker(0));
    marker.base_offset(log.end_offset().0).build().unwrap()
}

#[test]
fn offsets_of_a_transaction_count_from_its_commit_on() {
    for (kind, after) in [(ControlType::Commit, 8), (ControlType::Abort, 5)] {
        let mut harness = harness();
        commit(&mut harness, simple(5), 8);
        let batch = pending(&harness.log, 8);
        harness.log.batches.push(batch);
        let mut harness = harness.restart();
        assert_eq!(fetch(&mut harness, 0), 5);
        assert_eq!(fetch_all(&mut harness, true)[0].1[0].error, ErrorCode::UNSTABLE_OFFSET_COMMIT);
        let batch = marker(&harness.log, kind);
        harness.log.batches.push(batch);
        let mut harness = harness.restart();
        assert_eq!((fetch(&mut harness, 0), fetch_all(&mut harness, true)[0].1[0].error), (after, ErrorCode::NONE));
    }
}

fn commit_in_transaction(harness: &mut Group, request: OffsetCommitRequest<'_>) -> Vec<ErrorCode> {
    let producer = Producer { id: 9, epoch: 0 };
    match harness.call(Request::CommitInTransaction { request, version: 5, producer }) {
        Reply::Commit(topics) => {
            topics.iter().flat_map(|topic| &topic.partitions).map(|partition| ErrorCode(partition.error_code)).collect()
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_commit_in_a_transaction_is_the_producers_batch_and_waits_for_its_marker() {
    for (committed, after) in [(true, 8), (false, 5)] {
        let mut harness = harness();
        commit(&mut harness, simple(5), 8);
        assert_eq!(commit_in_transaction(&mut harness, simple(8)), [ErrorCode::NONE]);
        let batch = Batch::parse(harness.log.batches.last().unwrap()).unwrap();
        let header = (batch.is_transactional(), batch.producer_id(), batch.producer_epoch(), batch.base_sequence());
        assert_eq!(header, (true, 9, 0, 0));
        assert_eq!(fetch(&mut harness, 0), 5);
        assert_eq!(fetch_all(&mut harness, true)[0].1[0].error, ErrorCode::UNSTABLE_OFFSET_COMMIT);
        let end = harness.log.end_offset() + 1;
        harness.runtime.transaction_ended(9, committed, end);
        let batch = marker(&harness.log, if committed { ControlType::Commit } else { ControlType::Abort });
        harness.log.batches.push(batch);
        harness.drive();
        assert_eq!((fetch(&mut harness, 0), fetch_all(&mut harness, true)[0].1[0].error), (after, ErrorCode::NONE));
    }
}

#[test]
fn a_transactional_commit_needs_a_valid_member_id_or_none() {
    let mut harness = harness();
    let member = stable(&mut harness);
    let mut call = |member: &str, generation| {
        commit_in_transaction(&mut harness, commit_request(member, generation, "t", &[(0, 1, "")]))[0]
    };
    assert_eq!(call("", -1), ErrorCode::NONE);
    assert_eq!(call(&member, 1), ErrorCode::NONE);
    assert_eq!(call(&member, 2), ErrorCode::ILLEGAL_GENERATION);
    assert_eq!(call("stranger", 1), ErrorCode::UNKNOWN_MEMBER_ID);
    let mut other = super::harness();
    assert_eq!(
        commit_in_transaction(&mut other, commit_request("m", 3, "t", &[(0, 1, "")])),
        [ErrorCode::ILLEGAL_GENERATION]
    );
}

#[test]
fn an_older_offset_of_a_transaction_does_not_replace_a_newer_commit() {
    let mut harness = harness();
    let batch = pending(&harness.log, 8);
    harness.log.batches.push(batch);
    let mut harness = harness.restart();
    commit(&mut harness, simple(20), 8);
    let batch = marker(&harness.log, ControlType::Commit);
    harness.log.batches.push(batch);
    assert_eq!(fetch(&mut harness.restart(), 0), 20);
}

fn delete_offsets(harness: &mut Group, topic: &str) -> (ErrorCode, Vec<i16>) {
    let request = OffsetDeleteRequest {
        group_id: "g".into(),
        topics: vec![OffsetDeleteRequestTopic {
            name: topic.into(),
            partitions: vec![OffsetDeleteRequestPartition { partition_index: 0 }],
        }],
    };
    match harness.call(Request::DeleteOffsets(request)) {
        Reply::DeleteOffsets(response) => {
            let partitions = response.topics.iter().flat_map(|topic| &topic.partitions);
            (ErrorCode(response.error_code), partitions.map(|partition| partition.error_code).collect())
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn only_offsets_of_unsubscribed_topics_can_be_deleted() {
    let mut harness = harness();
    assert_eq!(delete_offsets(&mut harness, "t"), (ErrorCode::GROUP_ID_NOT_FOUND, vec![]));
    commit(&mut harness, simple(5), 8);
    assert_eq!(delete_offsets(&mut harness, "t"), (ErrorCode::NONE, vec![0]));
    assert_eq!(fetch(&mut harness, 0), -1);
    // This member's metadata is not a valid subscription, so it counts as subscribed to all topics.
    stable(&mut harness);
    assert_eq!(delete_offsets(&mut harness, "t"), (ErrorCode::NONE, vec![ErrorCode::GROUP_SUBSCRIBED_TO_TOPIC.0]));
}

#[test]
fn a_group_is_deleted_with_its_offsets_unless_it_has_members() {
    let mut harness = harness();
    let delete = |harness: &mut Group, id| match harness.call(Request::Delete(id)) {
        Reply::Delete(deleted) => ErrorCode(deleted.error_code),
        other => panic!("{other:?}"),
    };
    let member = stable(&mut harness);
    commit(&mut harness, commit_request(&member, 1, "t", &[(0, 5, "")]), 8);
    assert_eq!(delete(&mut harness, "g"), ErrorCode::NON_EMPTY_GROUP);
    assert_eq!(delete(&mut harness, "h"), ErrorCode::GROUP_ID_NOT_FOUND);
    harness.advance(10_000);
    assert_eq!(delete(&mut harness, "g"), ErrorCode::NONE);
    assert_eq!(delete(&mut harness, "g"), ErrorCode::GROUP_ID_NOT_FOUND);
    let mut harness = harness.restart();
    assert_eq!((fetch(&mut harness, 0), state(&mut harness).as_str()), (-1, "Dead"));
}

#[test]
fn only_a_mirror_learns_which_offsets_are_copies() {
    use crate::group::MIRROR_EPOCH;
    let mut harness = harness();
    commit(&mut harness, commit_request("", MIRROR_EPOCH, "t", &[(0, 5, ""), (1, 5, "")]), 9);
    commit(&mut harness, commit_request("", -1, "t", &[(1, 6, "")]), 9);

    for (member_epoch, expected) in [(MIRROR_EPOCH, [MIRROR_EPOCH, -1]), (-1, [-1, -1])] {
        let group = OffsetFetchRequestGroup { group_id: "g".into(), topics: None, member_epoch, ..Default::default() };
        let reply = harness.call(Request::Fetch { group, require_stable: false, max_bytes: usize::MAX });
        let Reply::Fetch(fetched) = reply else { panic!("{reply:?}") };
        assert_eq!(Vec::from_iter(fetched.topics[0].1.iter().map(|it| it.leader_epoch)), expected);
    }

    // A reader with Kafka's schema skips the mark.
    let batch = Batch::parse(&harness.log.batches[0]).unwrap();
    let record = batch.plain_records().unwrap().next().unwrap().unwrap();
    let value = OffsetCommitValue::decode(&mut Reader::new(&record.value.unwrap()[2..]), 4).unwrap();
    assert_eq!([value.offset, value.leader_epoch.into()], [5, -1]);
}

use milena_io::{SimDisk, StepKind};
use milena_protocol::messages::list_offsets_request::ListOffsetsTopic;
use std::sync::Arc;

use super::*;
use milena_replica::testing::partitions::{EPOCH, append, follower_fetch, led_by, topic, topic_on};
use milena_types::{LeaderEpoch, Offset};

fn requested(partition_index: i32, timestamp: i64) -> ListOffsetsPartition {
    ListOffsetsPartition { partition_index, timestamp, ..Default::default() }
}

fn request(partitions: Vec<ListOffsetsPartition>) -> ListOffsetsRequest<'static> {
    ListOffsetsRequest {
        replica_id: CONSUMER,
        topics: vec![ListOffsetsTopic { name: "t".into(), partitions }],
        ..Default::default()
    }
}

/// For each partition of the response: index, error, timestamp, offset, leader epoch.
fn send(request: &ListOffsetsRequest<'_>, version: i16, partitions: &[&[&[i64]]]) -> Vec<(i32, i16, i64, i64, i32)> {
    let replicas = topic(partitions);
    let topics = replicas.topics();
    let response = response(request, version, &GuardedTopics::all(&topics), &RemoteReader(None)).0;
    let listed =
        |p: &ListOffsetsPartitionResponse| (p.partition_index, p.error_code, p.timestamp, p.offset, p.leader_epoch);
    response.topics.iter().flat_map(|topic| &topic.partitions).map(listed).collect()
}

/// The result of one v11 lookup in one partition.
fn one(timestamp: i64, batches: &[&[i64]]) -> (i16, i64, i64, i32) {
    let (_, error, timestamp, offset, epoch) = send(&request(vec![requested(0, timestamp)]), 11, &[batches])[0];
    (error, timestamp, offset, epoch)
}

const NOTHING: (i16, i64, i64, i32) = (0, -1, -1, -1);

#[test]
fn each_negative_timestamp_has_its_first_version() {
    let first = |timestamp| (1..=11).find(|&version| is_served(timestamp, version));
    let firsts: Vec<_> = [0, -1, -2, -3, -4, -5, -6, -7, -100].into_iter().map(first).collect();
    assert_eq!(firsts, [Some(1), Some(1), Some(1), Some(7), Some(8), Some(9), Some(11), None, None]);
}

#[test]
fn the_ends_of_a_partition_have_no_timestamp() {
    let batches: &[&[i64]] = &[&[2, 4], &[6, 8]];
    assert_eq!(one(LATEST, batches), (0, -1, 4, EPOCH));
    assert_eq!(one(EARLIEST, batches), (0, -1, 0, EPOCH));
    assert_eq!(one(EARLIEST_LOCAL, batches), (0, -1, 0, EPOCH));
    assert_eq!(one(LATEST_TIERED, batches), NOTHING);
    assert_eq!(one(EARLIEST_PENDING_UPLOAD, batches), NOTHING);
}

#[test]
fn an_empty_partition_has_ends_and_no_records() {
    assert_eq!(one(LATEST, &[]), (0, -1, 0, EPOCH));
    assert_eq!(one(EARLIEST, &[]), (0, -1, 0, EPOCH));
    assert_eq!(one(MAX_TIMESTAMP, &[]), NOTHING);
    assert_eq!(one(0, &[]), NOTHING);
}

#[test]
fn a_timestamp_leads_to_the_first_record_at_or_after_it() {
    for batches in [&[&[2, 4, 6, 8][..]][..], &[&[2][..], &[4], &[6], &[8]]] {
        let found: Vec<_> = (1..=9).map(|timestamp| one(timestamp, batches)).collect();
        let record = |offset: i64| (0, 2 + 2 * offset, offset, EPOCH);
        let expected = [0, 0, 1, 1, 2, 2, 3, 3].map(record).into_iter().chain([NOTHING]);
        assert_eq!(found, expected.collect::<Vec<_>>());
    }
    assert_eq!(one(4, &[&[9, 7, 5, 3]]), (0, 9, 0, EPOCH));
    assert_eq!(one(MAX_TIMESTAMP, &[&[2, 9], &[5]]), (0, 9, 1, EPOCH));
}

#[test]
fn leader_epochs_are_returned_from_version_4_on() {
    assert_eq!(send(&request(vec![requested(0, LATEST)]), 3, &[&[&[1]]]), [(0, 0, -1, 1, -1)]);
    assert_eq!(send(&request(vec![requested(0, LATEST)]), 4, &[&[&[1]]]), [(0, 0, -1, 1, EPOCH)]);
}

#[test]
fn a_duplicate_partition_is_rejected_and_the_others_succeed() {
    let mut request = request(vec![requested(0, LATEST), requested(1, LATEST), requested(0, EARLIEST)]);
    request.topics.push(ListOffsetsTopic { name: "t".into(), partitions: vec![requested(2, LATEST)] });
    let result = send(&request, 7, &[&[], &[], &[]]);
    assert_eq!(result, [(0, 42, -1, -1, -1), (1, 0, -1, 0, EPOCH), (2, 0, -1, 0, EPOCH)]);
}

#[test]
fn the_leader_epoch_of_the_client_must_be_the_current_one() {
    let error = |current_leader_epoch| {
        let requested = ListOffsetsPartition { current_leader_epoch, ..requested(0, LATEST) };
        send(&request(vec![requested]), 5, &[&[]])[0].1
    };
    assert_eq!(error(NO_EPOCH), 0);
    assert_eq!(error(EPOCH), 0);
    assert_eq!(error(EPOCH + 1), ErrorCode::UNKNOWN_LEADER_EPOCH.0);
    assert_eq!(error(-3), ErrorCode::FENCED_LEADER_EPOCH.0);
}

#[test]
fn an_unknown_partition_fails_alone_and_an_unknown_isolation_level_fails_all() {
    assert_eq!(send(&request(vec![requested(7, LATEST)]), 5, &[&[]]), [(7, 3, -1, -1, -1)]);
    let rejected =
        ListOffsetsRequest { isolation_level: 9, ..request(vec![requested(0, LATEST), requested(0, LATEST)]) };
    assert_eq!(send(&rejected, 5, &[&[]]), [(0, -1, -1, -1, -1); 2]);
}

#[test]
fn only_timestamp_lookups_run_on_a_reader_thread() {
    let timestamps =
        [0, 1, LATEST, EARLIEST, MAX_TIMESTAMP, EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING_UPLOAD, -7];
    assert_eq!(timestamps.map(is_in_records), [true, true, false, false, true, false, false, false, false]);
}

#[test]
fn a_search_that_waits_for_the_disk_holds_no_append_up() {
    milena_testkit::wait::arm_watchdog();

    let disk = Arc::new(SimDisk::new(0));
    let replicas = topic_on(&disk, &[&[&[2, 4]]]);
    let topics = replicas.topics();
    let partition = topics.by_name("t").unwrap().partition(0).unwrap();
    disk.hold(StepKind::Read);
    let mut lookup = Lookup::new(&request(Vec::new()), 11, Bound::HighWatermark, &RemoteReader(None));
    let found = std::thread::scope(|scope| {
        let search = scope.spawn(|| lookup.find_record(4, partition, Ok(())));
        milena_testkit::wait::wait_until("the read", || disk.held(StepKind::Read) > 0);
        append(partition, &[6]);
        disk.release(StepKind::Read);
        search.join().unwrap()
    });
    assert_eq!(
        found,
        Ok(Some(TimestampOffset { timestamp: 4, offset: Offset(1), leader_epoch: Some(LeaderEpoch(EPOCH)) }))
    );
    assert_eq!(partition.high_watermark(), Offset(3));
}

#[test]
fn a_new_leader_reports_no_end_offset_until_its_high_watermark_reaches_its_epoch() {
    let replicas = topic(&[&[&[2]]]);
    let topics = replicas.topics();
    let partition = topics.by_name("t").unwrap().partition(0).unwrap();
    partition.apply_leadership(&led_by(1, EPOCH, &[1, 2])).unwrap();
    append(partition, &[4]);
    partition.apply_leadership(&led_by(1, EPOCH + 1, &[1, 2])).unwrap();
    let lookup = |replica_id, timestamp, version| {
        let request = ListOffsetsRequest { replica_id, ..request(vec![requested(0, timestamp)]) };
        let result =
            &response(&request, version, &GuardedTopics::all(&topics), &RemoteReader(None)).0.topics[0].partitions[0];
        if result.error_code == 0 { Ok(result.offset) } else { Err(ErrorCode(result.error_code)) }
    };
    let unavailable = Err(ErrorCode::OFFSET_NOT_AVAILABLE);
    assert_eq!([LATEST, EARLIEST, 2, 4].map(|at| lookup(CONSUMER, at, 5)), [unavailable, Ok(0), Ok(0), unavailable]);
    assert_eq!((lookup(CONSUMER, LATEST, 4), lookup(2, LATEST, 5)), (Err(ErrorCode::LEADER_NOT_AVAILABLE), Ok(2)));
    follower_fetch(partition, 2, 2, 0);
    assert_eq!(lookup(CONSUMER, LATEST, 5), Ok(2));
    partition.apply_leadership(&led_by(2, EPOCH + 2, &[1, 2])).unwrap();
    assert_eq!([CONSUMER, DEBUGGING].map(|id| lookup(id, LATEST, 5)), [Err(ErrorCode::NOT_LEADER_OR_FOLLOWER), Ok(2)]);
}

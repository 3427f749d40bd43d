//! Group ids held by share groups and Streams groups. Record sequences and error codes were observed on Apache Kafka
//! 4.4.0.

use std::collections::BTreeSet;

use milena_protocol::messages::{ConsumerGroupHeartbeatRequest, OffsetDeleteRequest};
use milena_records::{Batch, BatchBuilder, BatchMut};

use super::*;
use crate::group::{ConsumerHeartbeat, ListFilter};
use crate::transaction::Producer;

/// Record types of the group `g` with the member `m`; a negative one is a tombstone.
const SHARE: &[i16] = &[10, 11, 13, 12, 14, 15];
const EMPTY_SHARE: &[i16] = &[10, 11, 13, 12, 14, 15, -14, -13, -10, 11, 12];
const STREAMS: &[i16] = &[19, 23, 17, 22];
const EMPTY_STREAMS: &[i16] = &[19, 23, 17, 22, -22, -21, -19, 17, 20];

/// Appends records as Kafka would have, and loads the log.
fn load(mut log: TestLog, record_types: &[i16]) -> Group {
    let mut builder = BatchBuilder::new();
    for record_type in record_types {
        let member: &[u8] = if [10, 13, 14, 19, 21, 22].contains(&record_type.abs()) { b"\0\x01m" } else { b"" };
        let key = [&record_type.abs().to_be_bytes()[..], b"\0\x01g", member].concat();
        builder.push(0, Some(&key), (*record_type > 0).then_some(&[0, 0][..]), &[]);
    }
    let mut batch = builder.build().unwrap();
    BatchMut::parse(&mut batch).unwrap().set_base_offset(log.end_offset().0);
    log.batches.push(batch);
    Harness::load(log, settings())
}

fn stored(record_types: &[i16]) -> Group {
    load(TestLog::new(), record_types)
}

/// The record types that were written after the first batch.
fn written(harness: &Group) -> Vec<i16> {
    let batches = harness.log.batches[1..].iter().map(|batch| Batch::parse(batch).unwrap());
    let records = batches.flat_map(|batch| batch.plain_records().unwrap().map(Result::unwrap).collect::<Vec<_>>());
    records.map(|record| i16::from(record.key.unwrap()[1]) * if record.value.is_some() { 1 } else { -1 }).collect()
}

fn types(harness: &mut Group) -> Vec<String> {
    let all = BTreeSet::new();
    let Reply::List(groups) = harness.call(Request::List(ListFilter { states: &all, types: &all })) else { panic!() };
    groups.iter().map(|group| format!("{} {}", group.group_type, group.group_state)).collect()
}

fn request(harness: &mut Group, api: &str) -> i16 {
    let offsets = |member, epoch| commit_request(member, epoch, "t", &[(0, 5, "")]);
    let request = match api {
        "JoinGroup" => {
            let ticket = join(harness, "");
            harness.advance(3_000);
            return joined(harness, ticket).unwrap().error_code;
        }
        "SyncGroup" => Request::Sync(SyncGroupRequest { group_id: "g".into(), ..Default::default() }),
        "ConsumerGroupHeartbeat" => {
            let request = ConsumerGroupHeartbeatRequest {
                group_id: "g".into(),
                member_id: "x".into(),
                rebalance_timeout_ms: 1000,
                subscribed_topic_names: Some(vec!["t".into()]),
                topic_partitions: Some(Vec::new()),
                ..Default::default()
            };
            let heartbeat = ConsumerHeartbeat {
                request,
                client_id: "c",
                client_host: "/h",
                requires_member_id: true,
                caller: &milena_acl::Caller::UNRESTRICTED,
            };
            Request::ConsumerHeartbeat(heartbeat)
        }
        "OffsetCommit" => Request::Commit { request: offsets("", -1), version: 8 },
        "OffsetCommit of a member" => Request::Commit { request: offsets("x", 1), version: 9 },
        "TxnOffsetCommit" => Request::CommitInTransaction {
            request: offsets("", -1),
            version: 3,
            producer: Producer { id: 1, epoch: 0 },
        },
        "OffsetDelete" => Request::DeleteOffsets(OffsetDeleteRequest { group_id: "g".into(), ..Default::default() }),
        "DeleteGroups" => Request::Delete("g"),
        other => panic!("{other}"),
    };
    match harness.call(request) {
        Reply::Sync(response) => response.error_code,
        Reply::ConsumerHeartbeat(response) => response.error_code,
        Reply::Commit(topics) => topics[0].partitions[0].error_code,
        Reply::DeleteOffsets(response) => response.error_code,
        Reply::Delete(response) => response.error_code,
        other => panic!("{other:?}"),
    }
}

#[test]
fn requests_for_a_held_name_get_kafkas_errors_and_write_nothing() {
    for (api, errors) in [
        ("JoinGroup", [23, 23, 23, 0]),
        ("SyncGroup", [23; 4]),
        ("ConsumerGroupHeartbeat", [69; 4]),
        ("OffsetCommit", [69, 69, 25, 0]),
        ("OffsetCommit of a member", [69, 69, 25, 25]),
        ("TxnOffsetCommit", [69, 69, 0, 0]),
        ("OffsetDelete", [69, 69, 0, 0]),
        // Kafka deletes an empty share group, together with its state in `__share_group_state`.
        ("DeleteGroups", [68, 69, 68, 0]),
    ] {
        for (group, error) in [SHARE, EMPTY_SHARE, STREAMS, EMPTY_STREAMS].into_iter().zip(errors) {
            let mut harness = stored(group);
            assert_eq!(request(&mut harness, api), error, "{api} {group:?}");
            assert!(error == 0 || written(&harness).is_empty(), "{api} {group:?}");
        }
    }
}

#[test]
fn tombstones_free_the_name() {
    for deleted in [[EMPTY_SHARE, &[15, 15, -12, -15, -11]].concat(), [EMPTY_STREAMS, &[-20, -17, -23]].concat()] {
        assert_eq!(request(&mut stored(&deleted), "ConsumerGroupHeartbeat"), 0);
    }
}

#[test]
fn an_empty_streams_group_becomes_a_classic_group_with_its_offsets() {
    let mut harness = stored(EMPTY_STREAMS);
    assert_eq!(request(&mut harness, "OffsetCommit"), 0);
    harness.log.failure = Some(ErrorCode::KAFKA_STORAGE_ERROR);
    assert_ne!(request(&mut harness, "JoinGroup"), 0);
    assert_eq!(types(&mut harness), ["streams Empty"]);
    harness.log.failure = None;
    assert_eq!(request(&mut harness, "JoinGroup"), 0);
    assert_eq!(written(&harness), [1, -20, -17, -23, 2]);
    let mut harness = harness.restart();
    assert_eq!((types(&mut harness), fetch(&mut harness, 0)), (vec!["classic Empty".to_owned()], 5));
}

#[test]
fn members_expire_and_their_records_are_deleted_with_the_group() {
    let mut harness = stored(STREAMS);
    harness.advance(44_999);
    assert_eq!(types(&mut harness), ["streams Stable"]);
    harness.advance(1);
    assert_eq!(request(&mut harness, "DeleteGroups"), 0);
    assert_eq!(written(&harness), [-22, -21, -19, -20, -17, -23]);
    assert!(types(&mut harness).is_empty());
}

#[test]
fn the_offsets_of_a_streams_group_do_not_expire() {
    // After compaction the offsets can precede all records of their group.
    let mut harness = harness();
    assert_eq!(request(&mut harness, "OffsetCommit"), 0);
    let mut harness = load(harness.log, EMPTY_STREAMS);
    harness.advance(3 * settings().offsets_retention_ms);
    assert_eq!((types(&mut harness), fetch(&mut harness, 0)), (vec!["streams Empty".to_owned()], 5));
    assert_eq!(harness.log.batches.len(), 2);
}

//! Group ids held by share groups and Streams groups. Record sequences and error codes were observed on Apache Kafka
//! 4.4.0.

use milena_protocol::messages::{ConsumerGroupHeartbeatRequest, OffsetDeleteRequest};

use super::*;
use crate::group::ConsumerHeartbeat;
use crate::transaction::Producer;

type Setup = fn(&mut Group);

const SHARE: Setup = |harness| drop(share::heartbeat(harness, "m", 0).unwrap());
const EMPTY_SHARE: Setup = |harness| drop([0, -1].map(|epoch| share::heartbeat(harness, "m", epoch).unwrap()));
const STREAMS: Setup = |harness| drop(streams::heartbeat(harness, "m", 0).unwrap());
const EMPTY_STREAMS: Setup = |harness| drop([0, -1].map(|epoch| streams::heartbeat(harness, "m", epoch).unwrap()));

/// A coordinator that has loaded the group, and the number of its batches.
fn stored(setup: Setup) -> (Group, usize) {
    let mut harness = harness();
    setup(&mut harness);
    let batches = harness.log.batches.len();
    (harness.restart(), batches)
}

/// The record types from a batch on; a negative one is a tombstone.
fn written(harness: &Group, from: usize) -> Vec<i16> {
    consumers::kinds(harness)[from..].concat()
}

fn types(harness: &mut Group) -> Vec<String> {
    let Reply::List(groups) = harness.call(Request::List { filter: Arc::default(), from: "".into() }) else { panic!() };
    groups.entries.iter().map(|group| format!("{} {}", group.group_type, group.group_state)).collect()
}

fn request(harness: &mut Group, api: &str) -> i16 {
    let offsets = |member, epoch| commit_request(member, epoch, "t", &[(0, 5, "")]);
    let request = match api {
        "JoinGroup" => {
            let ticket = join(harness, "");
            harness.advance(3_000);
            return joined(harness, ticket).unwrap().error_code;
        }
        "ShareGroupHeartbeat" => return share::heartbeat(harness, "x", 0).map_or_else(|error| error.0, |_| 0),
        "StreamsGroupHeartbeat" => return streams::heartbeat(harness, "x", 0).map_or_else(|error| error.0, |_| 0),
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
    let ticket = harness.send(request);
    share::perform(harness, ErrorCode::NONE);
    match harness.reply(ticket).unwrap() {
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
        ("DeleteGroups", [68, 0, 68, 0]),
        ("ShareGroupHeartbeat", [0, 0, 69, 69]),
        ("StreamsGroupHeartbeat", [69, 69, 0, 0]),
    ] {
        for (at, setup) in [SHARE, EMPTY_SHARE, STREAMS, EMPTY_STREAMS].into_iter().enumerate() {
            let (mut harness, batches) = stored(setup);
            assert_eq!(request(&mut harness, api), errors[at], "{api} {at}");
            assert!(errors[at] == 0 || written(&harness, batches).is_empty(), "{api} {at}");
        }
    }
}

#[test]
fn an_empty_streams_group_becomes_a_classic_group_with_its_offsets() {
    let (mut harness, batches) = stored(EMPTY_STREAMS);
    assert_eq!(request(&mut harness, "OffsetCommit"), 0);
    harness.log.failure = Some(ErrorCode::KAFKA_STORAGE_ERROR);
    assert_ne!(request(&mut harness, "JoinGroup"), 0);
    assert_eq!(types(&mut harness), ["streams Empty"]);
    harness.log.failure = None;
    assert_eq!(request(&mut harness, "JoinGroup"), 0);
    assert_eq!(written(&harness, batches), [1, -20, -17, -23, 2]);
    let mut harness = harness.restart();
    assert_eq!((types(&mut harness), fetch(&mut harness, 0)), (vec!["classic Empty".to_owned()], 5));
}

#[test]
fn members_expire_after_a_load_and_tombstones_free_the_name() {
    for (setup, records) in [
        (SHARE, vec![10, 11, 13, 12, 14, -14, -13, -10, 11, 12, -12, -15, -11]),
        (STREAMS, vec![19, 23, 17, 22, -22, -21, -19, 17, 20, -20, -17, -23]),
    ] {
        let (mut harness, _) = stored(setup);
        harness.advance(44_999);
        assert_eq!(request(&mut harness, "DeleteGroups"), 68);
        harness.advance(1);
        assert_eq!(request(&mut harness, "DeleteGroups"), 0);
        assert_eq!(written(&harness, 0), records);
        assert_eq!(request(&mut harness.restart(), "ConsumerGroupHeartbeat"), 0);
    }
}

#[test]
fn a_streams_group_expires_with_its_offsets_and_a_share_group_never() {
    let (mut harness, _) = stored(|harness| assert_eq!(request(harness, "OffsetCommit"), 0));
    for _ in 0..100 {
        STREAMS(&mut harness);
        harness.advance(40_000);
    }
    assert_eq!((types(&mut harness), fetch(&mut harness, 0)), (vec!["streams NotReady".to_owned()], 5));
    harness.advance(settings().offsets_retention_ms);
    assert_eq!((types(&mut harness).len(), fetch(&mut harness, 0)), (0, -1));
    SHARE(&mut harness);
    harness.advance(3 * settings().offsets_retention_ms);
    assert_eq!(types(&mut harness), ["share Empty"]);
}

#[test]
fn a_full_group_admits_only_its_members() {
    let joins: [fn(&mut Group, &str) -> Option<ErrorCode>; 2] =
        [|harness, id| share::heartbeat(harness, id, 0).err(), |harness, id| streams::heartbeat(harness, id, 0).err()];
    for join in joins {
        let mut harness = harness();
        assert_eq!(["a", "b", "c", "d", "e", "f", "a"].map(|id| join(&mut harness, id)), [None; 7]);
        assert_eq!(join(&mut harness, "g"), Some(ErrorCode::GROUP_MAX_SIZE_REACHED));
    }
}

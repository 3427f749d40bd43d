use std::collections::BTreeMap;
use std::pin::pin;
use std::slice::from_ref;

use futures_util::FutureExt;
use milena_io::{Rng, SimRng};
use milena_log::EpochEntry;
use milena_protocol::Uuid;
use milena_records::BatchBuilder;
use milena_types::{BrokerId, LeaderEpoch, Offset};

use super::*;
use crate::segment::SegmentState::{CopyFinished, CopyStarted, DeleteFinished, DeleteStarted};

const STATES: [SegmentState; 4] = [CopyStarted, CopyFinished, DeleteStarted, DeleteFinished];
const EPOCH: LeaderEpoch = LeaderEpoch(3);
const END: EndOffset = EndOffset { topic_id: Uuid::from_bytes([9; 16]), leader_epoch: EPOCH, offset: Offset(2) };

fn partition() -> TopicIdPartition {
    TopicIdPartition { topic_id: "knSxLX_JQNOCNhGZNRTUmA".parse().unwrap(), partition: 0, topic: "t".into() }
}

fn segment(id: u128, start: i64, last: i64) -> RemoteSegment {
    RemoteSegment {
        partition: partition(),
        id: Uuid::from_bytes(id.to_be_bytes()),
        start_offset: Offset(start),
        last_offset: Offset(last),
        max_timestamp_ms: 0x1a2_bc6a_442d,
        size: 1_013_339,
        epochs: vec![EpochEntry { epoch: LeaderEpoch(0), start_offset: Offset(start) }],
        txn_index_empty: true,
        custom_metadata: None,
        state: CopyStarted,
        broker: BrokerId(1),
        event_timestamp_ms: 0x1a2_be59_35c5,
    }
}

fn values(segment: &RemoteSegment, states: &[SegmentState]) -> Vec<Vec<u8>> {
    states.iter().map(|&state| encode(&RemoteSegment { state, ..segment.clone() })).collect()
}

fn batch(base: Offset, values: &[Vec<u8>]) -> Vec<u8> {
    let mut builder = BatchBuilder::new().base_offset(base.0).leader_epoch(EPOCH.0);
    values.iter().for_each(|value| _ = builder.push(0, None, Some(value), &[]));
    builder.build().unwrap()
}

fn feed(catalog: &Catalog, values: &[Vec<u8>]) {
    catalog.replay(0, EPOCH, &batch(catalog.position(0).offset, values), Some(END)).unwrap();
}

fn states(catalog: &Catalog) -> Vec<SegmentState> {
    catalog.segments(&partition()).unwrap().iter().map(|it| it.state).collect()
}

fn with_one_segment() -> Catalog {
    let catalog = Catalog::in_memory();
    feed(&catalog, &values(&segment(1, 0, 9), &STATES[..2]));
    catalog
}

#[test]
fn records_have_the_bytes_that_kafka_writes() {
    const ID: &str = "0274 9274b12d7fc940d3823611993514d498 00000000 00 919e936df9984a188062eb67be01aa62 00";
    let check = |segment: &RemoteSegment, expected: &str| {
        let hex: String = encode(segment).iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, expected.replace("ID", ID).replace(' ', ""));
    };
    let started = segment(0x919e936df9984a188062eb67be01aa62, 0, 100);
    check(
        &started,
        "010000 ID 0000000000000000 0000000000000064 00000001 000001a2bc6a442d 000001a2be5935c5 \
         02 00000000 0000000000000000 00 000f765b 00 00 01000101",
    );
    let update = |state, event_timestamp_ms| RemoteSegment { state, event_timestamp_ms, ..started.clone() };
    check(&update(CopyFinished, 0x1a2be5937e8), "010100 ID 00000001 000001a2be5937e8 00 01 00");
    check(&update(DeleteStarted, 0x1a2be594388), "010100 ID 00000001 000001a2be594388 00 02 00");
    check(&update(DeleteFinished, 0x1a2be594404), "010100 ID 00000001 000001a2be594404 00 03 00");
    assert_eq!(record::decode(&encode(&started)).unwrap(), record::Event::Segment(started));
}

#[test]
fn records_go_to_the_partitions_that_kafka_chooses() {
    let of = |index| metadata_partition(&TopicIdPartition { partition: index, ..partition() }, 50);
    assert_eq!([0, 1, 2, 3].map(of), [48, 19, 32, 31]);
    assert_eq!(metadata_partition(&partition(), 5), 3);
}

#[test]
fn only_kafkas_transitions_change_a_state() {
    // A row has the results of writing each state after 0, 1, 2 or 3 steps of a segment's life.
    let table = [
        [Some(CopyStarted), None, None, None],
        [Some(CopyStarted), Some(CopyFinished), Some(DeleteStarted), Some(CopyStarted)],
        [Some(CopyFinished), Some(CopyFinished), Some(DeleteStarted), Some(CopyFinished)],
        [Some(DeleteStarted), Some(DeleteStarted), Some(DeleteStarted), None],
    ];
    for (steps, row) in table.into_iter().enumerate() {
        for (state, expected) in STATES.into_iter().zip(row) {
            let catalog = Catalog::in_memory();
            feed(&catalog, &values(&segment(1, 0, 9), &[&STATES[..steps], &[state]].concat()));
            assert_eq!(states(&catalog), expected.as_slice(), "{state:?} after {steps} steps");
            let found = catalog.segments(&partition()).unwrap().find(LeaderEpoch(0), Offset(9)).is_some();
            assert_eq!(found, expected == Some(CopyFinished));
        }
    }
}

#[test]
fn an_offset_is_found_only_in_its_epoch() {
    let mut both = RemoteSegment { state: CopyFinished, ..segment(1, 10, 19) };
    both.epochs.push(EpochEntry { epoch: LeaderEpoch(2), start_offset: Offset(15) });
    let segments = Segments::from_iter([both]);
    let found =
        |epoch| (0..30).filter(|&at| segments.find(LeaderEpoch(epoch), Offset(at)).is_some()).collect::<Vec<_>>();
    assert_eq!([0, 1, 2].map(found), [Vec::from_iter(10..15), Vec::new(), Vec::from_iter(15..20)]);
    assert_eq!(
        [0, 1, 2].map(|it| segments.highest_offset(LeaderEpoch(it))),
        [Some(Offset(14)), None, Some(Offset(19))]
    );
}

#[test]
fn lookups_among_overlapping_segments_agree_with_a_scan() {
    let mut rng = SimRng::new(1);
    let mut below = |limit: u64| (rng.next_u64() % limit) as i64;
    let catalog = Catalog::in_memory();
    let mut model = BTreeMap::new();
    for id in 0..3_000 {
        let before = catalog.segments(&partition()).unwrap();
        let count = model.len();
        let start = below(20_000);
        if id < 1_500 || id % 10 == 0 {
            let added = segment(id, start, start + below(if id % 100 == 0 { 5_000 } else { 30 }));
            feed(&catalog, &values(&added, &STATES[..2]));
            model.insert((start, id), added);
        } else if let Some((&key, _)) = model.range((start / 2, 0)..).next() {
            feed(&catalog, &values(&model.remove(&key).unwrap(), &STATES[2..]));
        }
        assert_eq!(before.iter().count(), count);
        let offset = Offset(below(20_000));
        let expected = model.values().filter(|it| it.last_offset >= offset).map(|it| it.id);
        assert!(catalog.segments(&partition()).unwrap().iter_from(offset).map(|it| it.id).eq(expected), "step {id}");
    }
}

#[test]
fn invalid_records_are_skipped_and_counted() {
    let valid = segment(1, 0, 9);
    let invalid = [
        b"hello".to_vec(),
        Vec::new(),
        encode(&segment(2, 9, 0)),
        encode(&segment(2, 0, i64::MAX)),
        encode(&RemoteSegment { epochs: Vec::new(), ..valid.clone() }),
        encode(&RemoteSegment { partition: TopicIdPartition { topic: "a/b".into(), ..partition() }, ..valid.clone() }),
        record::encode_full(&RemoteSegment { state: DeleteStarted, ..valid.clone() }),
    ];
    let catalog = Catalog::in_memory();
    feed(&catalog, &[&invalid[..], &values(&valid, &STATES[..2])].concat());
    assert_eq!(states(&catalog), [CopyFinished]);
    assert_eq!(catalog.health().skipped_records, invalid.len() as u64);
    assert!(catalog.losses(&partition()) > 0);
}

#[test]
fn keys_and_tombstones_are_no_errors() {
    let mut builder = BatchBuilder::new();
    for value in [Some(&*encode(&segment(1, 0, 9))), None] {
        builder.push_named(0, Some(b"key"), value, &[("header", None)]);
    }
    let catalog = Catalog::in_memory();
    catalog.replay(0, EPOCH, &builder.build().unwrap(), None).unwrap();
    assert_eq!(states(&catalog), [CopyStarted]);
    assert_eq!(catalog.health(), Health { is_ready: true, ..Health::default() });
}

#[test]
fn a_partial_or_corrupt_batch_is_fetched_again() {
    let records = values(&segment(1, 0, 9), &STATES[..2]);
    let mut second = batch(Offset(1), &records[1..]);
    let catalog = Catalog::in_memory();
    catalog.replay(0, EPOCH, &[&batch(Offset(0), &records[..1]), &second[..70]].concat(), None).unwrap();
    second[80] ^= 1;
    assert!(catalog.replay(0, EPOCH, &second, None).is_err());
    assert_eq!(catalog.position(0).offset, Offset(1));
    assert_eq!(states(&catalog), [CopyStarted]);
}

#[test]
fn a_truncation_discards_the_segments_and_a_deleted_start_does_not() {
    for (log_start, left) in [(0, 0), (5, 1)] {
        let catalog = with_one_segment();
        catalog.restart_at(0, Offset(log_start));
        assert_eq!(catalog.position(0), Position { offset: Offset(log_start), last_epoch: None, is_ready: false });
        assert_eq!(catalog.segment_count(), left);
        assert_eq!(catalog.losses(&partition()), 1);
    }
}

#[test]
fn another_topic_id_or_partition_count_is_a_loss() {
    for (id, count, losses) in [(END.topic_id, 1, 0), (END.topic_id, 2, 1), (partition().topic_id, 1, 1)] {
        let catalog = with_one_segment();
        catalog.set_topic(id, count);
        assert_eq!(catalog.losses(&partition()), losses);
        assert_eq!(catalog.segment_count() == 0, losses > 0);
    }
}

#[test]
fn a_deleted_topic_is_forgotten_after_its_last_segment() {
    let catalog = with_one_segment();
    let highest = || catalog.segments(&partition()).unwrap().highest_offset(LeaderEpoch(0));
    catalog.forget_deleted(|_| false);
    assert_eq!(catalog.partitions(), [partition()]);
    feed(&catalog, &values(&segment(1, 0, 9), &STATES[2..]));
    catalog.forget_deleted(|_| true);
    assert_eq!(highest(), Some(Offset(9)));
    catalog.forget_deleted(|_| {
        assert!(!catalog.0.state.is_locked(), "fetches wait for the scan");
        false
    });
    assert_eq!(highest(), None);
}

#[test]
fn a_snapshot_restores_everything_but_readiness_and_detects_any_damage() {
    let catalog = with_one_segment();
    feed(&catalog, &values(&RemoteSegment { custom_metadata: Some([1].into()), ..segment(2, 10, 19) }, &STATES[..3]));
    feed(&catalog, &values(&segment(3, 20, 29), &STATES));
    feed(&catalog, &[b"hello".to_vec()]);
    let bytes = snapshot::encode(&catalog.0.state.read()).unwrap();
    let restarted = Catalog::in_memory();
    restarted.change(|state| *state = snapshot::decode(&bytes).unwrap());
    assert_eq!(restarted.position(0), Position { offset: Offset(10), last_epoch: Some(EPOCH), is_ready: false });
    restarted.replay(0, EPOCH, &[], Some(END)).unwrap();
    let segments = restarted.segments(&partition()).unwrap();
    assert!(segments.iter().eq(catalog.segments(&partition()).unwrap().iter()));
    assert_eq!(segments.highest_offset(LeaderEpoch(0)), Some(Offset(29)));
    assert_eq!(restarted.health(), catalog.health());
    for position in 0..bytes.len() {
        let mut flipped = bytes.clone();
        flipped[position] ^= 4;
        assert!(snapshot::decode(&flipped).is_err() && snapshot::decode(&bytes[..position]).is_err(), "{position}");
    }
}

/// Acknowledges every write, and ends at [`END`].
struct AcknowledgingLog;

impl MetadataLog for AcknowledgingLog {
    fn append<'a>(&'a self, _: i32, _: &'a [Vec<u8>]) -> BoxFuture<'a, Result<(), ErrorCode>> {
        Box::pin(async { Ok(()) })
    }

    fn end_offset(&self, _: i32) -> BoxFuture<'_, Result<EndOffset, ErrorCode>> {
        Box::pin(async { Ok(END) })
    }

    fn error(&self) -> Option<String> {
        None
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_visible_and_no_write_returns_before_the_replay() {
    let catalog = Catalog::new(Arc::new(AcknowledgingLog), MAX_TIMEOUT);
    catalog.set_topic(END.topic_id, 1);
    let finished = RemoteSegment { state: CopyFinished, ..segment(1, 0, 9) };
    let mut write = catalog.write(from_ref(&finished)).boxed();
    feed(&catalog, &values(&finished, &[CopyStarted]));
    assert_eq!(catalog.segments(&partition()).err(), Some(CatalogError::NotReady));
    assert_eq!(catalog.partitions(), []);
    assert_eq!((&mut write).now_or_never(), None);
    feed(&catalog, &values(&finished, &[CopyFinished]));
    assert_eq!(write.await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_position_from_an_earlier_leader_is_not_caught_up() {
    let catalog = Catalog::new(Arc::new(AcknowledgingLog), MAX_TIMEOUT);
    catalog.set_topic(END.topic_id, 1);
    let earlier = EndOffset { leader_epoch: LeaderEpoch(2), ..END };
    catalog
        .replay(0, earlier.leader_epoch, &batch(Offset(0), &values(&segment(1, 0, 9), &STATES)), Some(earlier))
        .unwrap();
    let partition = partition();
    let mut caught_up = pin!(catalog.catch_up(&partition));
    assert_eq!((&mut caught_up).now_or_never(), None);
    catalog.replay(0, EPOCH, &[], None).unwrap();
    assert_eq!(caught_up.await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn a_write_without_effect_is_an_error() {
    let catalog = Catalog::in_memory();
    catalog.insert(RemoteSegment { state: DeleteStarted, ..segment(1, 0, 9) });
    let late = RemoteSegment { state: CopyFinished, ..segment(1, 0, 9) };
    assert_eq!(catalog.write(&[late]).await, Err(CatalogError::Rejected));
    assert_eq!(catalog.write(&[segment(2, 9, 0)]).await, Err(CatalogError::Rejected));
    catalog.set_available(false);
    assert_eq!(
        catalog.write(&[segment(2, 0, 9)]).await,
        Err(CatalogError::Unavailable(ErrorCode::LEADER_NOT_AVAILABLE))
    );
}

#[tokio::test(start_paused = true)]
async fn registering_restores_lost_segments_but_not_those_in_deletion() {
    let catalog = with_one_segment();
    catalog.lose_records();
    catalog.insert(RemoteSegment { state: DeleteStarted, ..segment(0, 0, 0) });
    let found: Vec<_> = (0..=250).map(|id| segment(id as u128, id, id)).collect();
    catalog.register(&found).boxed().await.unwrap();
    assert_eq!(states(&catalog), [&[DeleteStarted][..], &[CopyFinished; 250]].concat());
}

use std::io::ErrorKind;
use std::path::Path;

use bytes::Bytes;
use milena_io::{Disk, FileExt, OpenMode, SimDisk};
use milena_log::EpochEntry;
use milena_objects::MemoryStore;
use milena_records::{BatchBuilder, EndTransaction, crc32c};
use milena_types::{BrokerId, LeaderEpoch, Offset};

use super::chunks::{Chunks, encode_sizes};
use super::*;
use crate::segment::{RemoteSegment, SegmentState, TopicIdPartition};

const STEM: &str = "plain-oChXdsTWTSuN550JjHL2jQ/0/00000000000000000000-MXt4neD3T_SpipX9BaA8_w";

/// A store with one segment.
pub(crate) struct Stored {
    pub(crate) objects: MemoryStore,
    pub(crate) store: SegmentStore,
    pub(crate) segment: RemoteSegment,
}

impl Stored {
    pub(crate) async fn new(layout: Layout, data: SegmentData) -> Self {
        let objects = MemoryStore::default();
        let store = SegmentStore::new(&Env::real(), Arc::new(objects.clone()), layout);
        let topic_id = "oChXdsTWTSuN550JjHL2jQ".parse().unwrap();
        let mut segment = RemoteSegment {
            partition: TopicIdPartition { topic_id, partition: 0, topic: "plain".into() },
            id: "MXt4neD3T_SpipX9BaA8_w".parse().unwrap(),
            start_offset: Offset(0),
            last_offset: Offset(97),
            max_timestamp_ms: 1_798_454_200_161,
            size: data.log.len().unwrap() as u32,
            epochs: vec![EpochEntry { epoch: LeaderEpoch(0), start_offset: Offset(0) }],
            txn_index_empty: data.txn_index.is_none(),
            custom_metadata: None,
            state: SegmentState::CopyFinished,
            broker: BrokerId(1),
            event_timestamp_ms: 1_798_490_209_361,
        };
        segment.custom_metadata = store.upload(&segment, data).await.unwrap();
        Self { objects, store, segment }
    }

    pub(crate) fn key(&self, suffix: &str) -> String {
        self.objects.keys().into_iter().find(|key| key.ends_with(suffix)).unwrap()
    }

    async fn manifest(&self) -> Manifest {
        self.store.manifest(&self.segment).await.unwrap()
    }

    fn manifest_text(&self) -> String {
        String::from_utf8(self.objects.object(&self.key("manifest")).unwrap().into()).unwrap()
    }
}

fn aiven(compression: Compression, chunk_size: u32) -> Layout {
    Layout::Aiven(AivenLayout { compression, chunk_size, ..Default::default() })
}

pub(crate) fn layouts() -> [Layout; 3] {
    [Layout::LocalTieredStorage, Layout::default(), aiven(Compression::Always, 1000)]
}

fn batch(mut builder: BatchBuilder, value_bytes: usize) -> Vec<u8> {
    builder.push(1000, None, Some(&vec![7; value_bytes]), &[]);
    builder.build().unwrap()
}

fn with_log(bytes: &[u8]) -> SegmentData {
    let log = SimDisk::new(0).open(Path::new("/log"), OpenMode::Create).unwrap();
    log.write_at(bytes, 0).unwrap();
    SegmentData {
        check: None,
        log,
        offset_index: Bytes::new(),
        time_index: Bytes::new(),
        producer_snapshot: [&[0, 1][..], &crc32c(&[0; 4]).to_be_bytes(), &[0; 4]].concat().into(),
        leader_epochs: "0\n1\n0 0\n".into(),
        txn_index: None,
    }
}

/// Three batches of producer 5, and its abort marker.
pub(crate) fn aborted(value_bytes: usize) -> SegmentData {
    let builder = |offset| BatchBuilder::new().base_offset(offset).producer(5, 0, 0).transactional(true);
    let batches = [0, 1, 2].map(|offset| batch(builder(offset), value_bytes));
    let marker = EndTransaction { committed: false, coordinator_epoch: 0 }.marker(5, 0, 1000).base_offset(3);
    let size = batches[0].len() as u32;
    SegmentData {
        offset_index: [1, size, 2, 2 * size].map(u32::to_be_bytes).concat().into(),
        time_index: [0, 1000, 0].map(u32::to_be_bytes).concat().into(),
        txn_index: Some([vec![0, 0], [5, 0, 3, 4].map(i64::to_be_bytes).concat()].concat().into()),
        ..with_log(&[batches.concat(), marker.build().unwrap()].concat())
    }
}

#[tokio::test]
async fn any_range_and_every_index_is_read_back_in_each_layout() {
    let data = aborted(900);
    let log = data.log.read_all(u64::MAX).unwrap();
    let exact_chunk = aiven(Compression::Always, log.len() as u32);
    for layout in layouts().into_iter().chain([exact_chunk, aiven(Compression::Always, u32::MAX)]) {
        let it = Stored::new(layout, aborted(900)).await;
        let manifest = it.manifest().await;
        for range in [0..usize::MAX, 0..1, 999..1001, 1000..2000, 2900..9000, 9000..9001] {
            let read = it.store.read_log(&manifest, range.start as u64..range.end as u64).await.unwrap();
            assert_eq!(read, log[range.start.min(log.len())..range.end.min(log.len())]);
        }
        for kind in IndexKind::ALL {
            assert_eq!(Some(&it.store.read_index(&manifest, kind).await.unwrap()), data.index(kind));
        }
        it.store.delete(&it.segment).await.unwrap();
        assert!(it.objects.keys().is_empty());
    }
}

#[tokio::test]
async fn a_manifest_equals_the_one_that_aivens_plugin_wrote() {
    let [offset_index, time_index, producer_snapshot] = [104, 156, 56].map(|size| vec![0; size].into());
    let data = SegmentData { offset_index, time_index, producer_snapshot, ..with_log(&vec![0; 983_206]) };
    let it = Stored::new(aiven(Compression::Off, 262_144), data).await;
    let observed = r#"{"version":"1","chunkIndex":{"type":"fixed","originalChunkSize":262144,"originalFileSize":983206,
        "transformedChunkSize":262144,"finalTransformedChunkSize":196774},"segmentIndexes":{
        "offset":{"position":0,"size":104},"timestamp":{"position":104,"size":156},
        "producerSnapshot":{"position":260,"size":56},"leaderEpoch":{"position":316,"size":8},"transaction":null},
        "compression":false,"remoteLogSegmentMetadata":{"remoteLogSegmentId":{"topicIdPartition":{
        "topicId":"oChXdsTWTSuN550JjHL2jQ","topicPartition":{"topic":"plain","partition":0}},
        "id":"MXt4neD3T_SpipX9BaA8_w"},"startOffset":0,"endOffset":97,"maxTimestampMs":1798454200161,"brokerId":1,
        "eventTimestampMs":1798490209361,"segmentLeaderEpochs":{"0":0},"txnIdxEmpty":true}}"#;
    assert_eq!(it.manifest_text(), String::from_iter(observed.split_whitespace()));
    assert_eq!(it.objects.keys(), ["indexes", "log", "rsm-manifest"].map(|suffix| format!("{STEM}.{suffix}")));
    assert_eq!(it.store.describe(&it.store.parse_key(&it.key("log")).unwrap()).await.unwrap(), it.segment);
}

#[test]
fn chunk_sizes_have_aivens_encoding() {
    let observed = "KLUv/SAQgQAAAAAABAAEACsBAAAAAAMA0Q==";
    assert_eq!(encode_sizes(&[262_187, 262_187, 262_187, 196_817]).unwrap(), observed);
    assert_eq!(Chunks::decode(observed, 262_144, 983_206).unwrap().positions, [0, 262_187, 524_374, 786_561, 983_378]);
    for spread in [255, 256, 1 << 16, 1 << 24] {
        let chunks = Chunks::decode(&encode_sizes(&[9 + spread, 9, 1]).unwrap(), 1 << 25, 3 << 25).unwrap();
        assert_eq!(chunks.positions, [0, 9 + spread, 18 + spread, 19 + spread]);
    }
    for (size, log_size) in [(262_144, 1), (262_144, u32::MAX), (1, u32::MAX), (1, 4)] {
        assert_eq!(Chunks::decode(observed, size, log_size), None);
    }
}

#[tokio::test]
async fn the_heuristic_skips_a_segment_that_starts_compressed() {
    for (codec, expected) in [(milena_records::Compression::None, Some(10)), (milena_records::Compression::Zstd, None)]
    {
        let log = batch(BatchBuilder::new().compression(codec, 3), 100);
        let it = Stored::new(aiven(Compression::Heuristic, 10), with_log(&log)).await;
        assert_eq!(it.manifest().await.compressed_chunk_size(), expected);
    }
}

#[tokio::test]
async fn the_manifest_and_the_custom_metadata_outlast_the_settings() {
    let custom_fields = vec![CustomField::ObjectKey, CustomField::RemoteSize, CustomField::ObjectPrefix];
    let old = AivenLayout { prefix: "a/b".into(), chunk_size: 2, compression: Compression::Always, custom_fields };
    let mut it = Stored::new(Layout::Aiven(old), with_log(b"bytes")).await;
    assert_eq!(it.store.directory(), "a/");
    let mut expected = vec![3, 0, 2];
    let total = it.objects.keys().iter().map(|key| it.objects.object(key).unwrap().len() as i64).sum();
    milena_records::varint::write_varlong(&mut expected, total);
    expected.extend([&b"\x01\x04\x04a/b\x02\x4b\x4b"[..], STEM.as_bytes()].concat());
    assert_eq!(it.segment.custom_metadata.as_deref(), Some(&*expected));

    it.store = SegmentStore::new(&Env::real(), Arc::new(it.objects.clone()), Layout::default());
    assert_eq!(it.store.read_log(&it.manifest().await, 1..4).await.unwrap(), "yte");
    for invalid in [&b"\x01\x01\x04\x04../"[..], b"\x01\x02\x02\x02x", b"\x7f"] {
        it.segment.custom_metadata = Some(invalid.into());
        assert_eq!(it.store.delete(&it.segment).await.unwrap_err().kind(), ErrorKind::InvalidData);
    }
}

#[tokio::test]
async fn only_the_layouts_own_keys_are_parsed() {
    for layout in layouts() {
        let mut it = Stored::new(layout, with_log(b"")).await;
        it.segment.partition.topic = "a.b-1-".into();
        it.segment.partition.topic_id = "-1-XdsTWTSuN550JjHL-2Q".parse().unwrap();
        for key in it.store.keys(&it.segment).unwrap() {
            let parsed = it.store.parse_key(&key).unwrap();
            assert_eq!((&parsed.partition, parsed.id), (&it.segment.partition, it.segment.id));
            for foreign in [format!("x/{key}"), format!("{key}#1"), key.replace("/00", "/0"), key.replace('-', "é")] {
                assert_eq!(it.store.parse_key(&foreign), None, "{foreign}");
            }
        }
    }
}

#[tokio::test]
async fn a_short_log_is_an_error_also_where_its_bytes_remain() {
    for layout in layouts() {
        let it = Stored::new(layout, aborted(900)).await;
        it.objects.truncate(&it.key(".log"), 150);
        let error = it.store.read_log(&it.manifest().await, 0..10).await.unwrap_err();
        assert!(error.to_string().contains(".log: has 150 bytes instead of"), "{error}");
    }
}

#[tokio::test]
async fn a_missing_transaction_index_is_an_error_only_if_the_log_has_an_abort() {
    let it = Stored::new(Layout::LocalTieredStorage, aborted(1)).await;
    it.objects.remove(&it.key(".txnindex"));
    let error = it.store.read_index(&it.manifest().await, IndexKind::Transaction).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::NotFound);

    let mut it = Stored::new(Layout::LocalTieredStorage, with_log(&batch(BatchBuilder::new(), 1))).await;
    it.segment.txn_index_empty = false;
    assert!(it.store.read_index(&it.manifest().await, IndexKind::Transaction).await.unwrap().is_empty());
}

#[tokio::test]
async fn an_encrypted_or_invalid_manifest_names_its_fault() {
    let it = Stored::new(aiven(Compression::Always, 1000), aborted(900)).await;
    let text = it.manifest_text();
    for (old, new, message) in [
        ("{", r#"{"encryption":{"dataKey":"k:AA==","aad":"AA=="},"#, "Aiven's plugin has encrypted it"),
        ("\"1\"", "\"2\"", "a version other than 1"),
        ("FileSize\":", "FileSize\":1", "but the segment has"),
        ("ChunkSize\":1000", "ChunkSize\":0", "transformedChunks is missing or invalid"),
        ("\"size\":", "\"size\":-", "offset/size is missing or invalid"),
        ("\"size\":", "\"size\":9999999", "the offset index has more than"),
        ("transaction", "x", "transaction/position is missing"),
        ("{", "", "invalid JSON"),
        ("{", &"[".repeat(200_000), "more than 100000 values"),
        ("{", &" ".repeat(9 << 20), "the limit is"),
    ] {
        it.objects.insert(&it.key("manifest"), text.replacen(old, new, 1));
        let read = async { it.store.read_index(&it.store.manifest(&it.segment).await?, IndexKind::Offset).await };
        let error = read.await.unwrap_err().to_string();
        assert!(error.starts_with(STEM) && error.contains(message), "{error}");
    }
}

use milena_records::{BatchBuilder, BatchMut, ControlType};

use super::*;
use crate::topic_partition::TopicPartition;

/// A batch with records at these offsets.
fn batch(builder: BatchBuilder, base: i64, count: i64) -> Vec<u8> {
    let mut builder = builder;
    for number in 0..count {
        builder.push(number, None, Some(&[b'x'; 1000]), &[]);
    }
    at_offset(builder.build().unwrap(), base)
}

fn at_offset(mut bytes: Vec<u8>, base: i64) -> Vec<u8> {
    BatchMut::parse(&mut bytes).unwrap().set_base_offset(base);
    bytes
}

fn transactional(producer: i64) -> BatchBuilder {
    BatchBuilder::new().producer(producer, 0, 0).transactional(true)
}

fn marker(producer: i64, committed: bool, base: i64) -> Vec<u8> {
    let end = EndTransaction { committed, coordinator_epoch: 0 };
    at_offset(end.marker(producer, 0, 0).build().unwrap(), base)
}

fn range(pieces: &[Vec<u8>], aborted: Option<&[AbortedTransaction]>) -> (Range, End) {
    Range::new(pieces.concat().into(), aborted).unwrap().unwrap()
}

/// First offset and number of records of each portion.
fn chunks(range: &mut Range, from: i64, max_records: usize) -> Vec<(i64, usize)> {
    let mut decoder = Decoder::new(true, max_records, 1 << 20);
    let mut chunks = Vec::new();
    while let Some(chunk) = range.next(from, &mut decoder).unwrap() {
        let first = chunk.index.first().map_or(-1, |entry| entry.offset);
        chunks.push((first, chunk.index.len()));
        drop(decoder.finish(chunk, TopicPartition::new("t", 0)));
    }
    chunks
}

#[test]
fn messages_of_formats_0_and_1_are_read_as_kafka_reads_them_from_any_offset() {
    let log = include_bytes!("../../../records/tests/data/legacy.log");
    let expected = include_str!("../../../records/tests/data/legacy.tsv");
    let offset_of = |line: &str| line.split('\t').next().unwrap().parse::<i64>().unwrap();
    for (from, max_records) in (0..64).zip([1, 3, 500].into_iter().cycle()) {
        let (mut range, end) = range(&[log.to_vec(), log[..20].to_vec()], Some(&[]));
        assert_eq!(end, End { offset: 64, leader_epoch: -1 });
        let (mut decoder, mut lines) = (Decoder::new(true, max_records, 1 << 20), Vec::new());
        while let Some(chunk) = range.next(from, &mut decoder).unwrap() {
            assert!(chunk.index.len() <= max_records);
            for record in &decoder.finish(chunk, TopicPartition::new("t", 0)) {
                let [key, value] = [record.key, record.value].map(|it| String::from_utf8_lossy(it.unwrap_or(b"null")));
                lines.push(format!("{}\t{}\t{key}\t{value}", record.offset, record.timestamp));
                let has_append_time = record.timestamp_type == milena_records::TimestampType::LogAppendTime;
                assert_eq!((record.has_timestamp_type, has_append_time), (record.offset >= 19, record.offset >= 48));
                assert_eq!((record.leader_epoch, record.headers.iter().count()), (None, 0));
            }
        }
        assert_eq!(lines, expected.lines().filter(|line| offset_of(line) >= from).collect::<Vec<_>>());
    }
    let mut damaged = log.to_vec();
    damaged[22] ^= 1;
    assert!(range(&[damaged], None).0.next(0, &mut Decoder::new(true, 500, 1 << 20)).is_err());
}

#[test]
fn a_truncated_batch_and_records_before_the_position_are_skipped() {
    let (first, second) = (batch(BatchBuilder::new(), 0, 10), batch(BatchBuilder::new(), 10, 10));
    let (mut range, end) = range(&[first.clone(), second[..500].to_vec()], None);
    assert_eq!(end.offset, 10);
    assert_eq!(chunks(&mut range, 4, usize::MAX), [(4, 6)]);
    assert_eq!(range.len(), 0);
    assert!(Range::new(Bytes::new(), None).unwrap().is_none());
    assert!(Range::new(Bytes::from(first[..70].to_vec()), None).is_err());
}

#[test]
fn chunks_have_whole_batches_of_one_kind_and_a_bounded_size() {
    let plain = |base| batch(BatchBuilder::new(), base, 100);
    let packed = |base| batch(BatchBuilder::new().compression(Compression::Lz4, 1), base, 100);
    let (mut all, _) =
        range(&[plain(0), plain(100), plain(200), plain(300), packed(400), packed(500), plain(600)], None);
    assert_eq!(chunks(&mut all, 0, usize::MAX), [(0, 300), (300, 100), (400, 200), (600, 100)]);
    let (mut few, _) = range(&[plain(0), plain(100), plain(200)], None);
    assert_eq!(chunks(&mut few, 0, 150), [(0, 100), (100, 100), (200, 100)]);
}

#[test]
fn a_batch_above_max_poll_records_is_returned_in_pieces() {
    let compressed = BatchBuilder::new().compression(Compression::Lz4, 1);
    let mut emptied = BatchBuilder::new();
    emptied.push(0, None, None, &[]);
    emptied.set_last_offset_delta(9);
    let pieces = [batch(BatchBuilder::new(), 0, 7), batch(compressed, 7, 5), at_offset(emptied.build().unwrap(), 12)];
    let (mut range, _) = range(&pieces, None);
    let mut decoder = Decoder::new(true, 3, 1 << 20);
    let (mut given, mut from) = (Vec::new(), 2);
    while let Some(chunk) = range.next(from, &mut decoder).unwrap() {
        let records = decoder.finish(chunk, TopicPartition::new("t", 0));
        assert!(records.iter().all(|record| record.value.is_none_or(|value| value == [b'x'; 1000])));
        from = records.next_offset();
        given.push((records.iter().map(|record| record.offset).collect::<Vec<_>>(), from));
    }
    let expected = [(vec![2, 3, 4], 5), (vec![5, 6], 7), (vec![7, 8, 9], 10), (vec![10, 11], 12), (vec![12], 22)];
    assert_eq!(given, expected);
}

#[test]
fn aborted_records_are_skipped_and_the_position_moves_past_them() {
    let mut emptied = BatchBuilder::new();
    emptied.set_last_offset_delta(9);
    let pieces = [
        batch(transactional(1), 0, 2),
        batch(transactional(2), 2, 2),
        marker(1, false, 4),
        batch(transactional(1), 5, 2),
        marker(1, true, 7),
        marker(2, true, 8),
        at_offset(emptied.build().unwrap(), 9),
    ];
    let aborted = [AbortedTransaction { producer_id: 1, first_offset: 0 }];
    let mut decoder = Decoder::new(true, usize::MAX, 1 << 20);
    let (mut committed, end) = range(&pieces, Some(&aborted));
    assert_eq!(end.offset, 19);
    let chunk = committed.next(0, &mut decoder).unwrap().unwrap();
    assert_eq!(chunk.index.iter().map(|entry| entry.offset).collect::<Vec<_>>(), [2, 3, 5, 6]);
    assert_eq!(chunk.end.offset, 19);
    let (mut all, _) = range(&pieces, None);
    assert_eq!(chunks(&mut all, 0, usize::MAX), [(0, 6)]);
}

#[test]
fn control_batches_yield_no_records() {
    let mut leader_change = BatchBuilder::new().control(true);
    leader_change.push_control(0, ControlType::LeaderChange, &[0; 6]);
    let (mut range, _) = range(&[at_offset(leader_change.build().unwrap(), 0)], None);
    assert_eq!(chunks(&mut range, 0, usize::MAX), [(-1, 0)]);
}

#[test]
fn an_error_follows_the_valid_records_and_repeats() {
    let mut bad = batch(BatchBuilder::new(), 10, 10);
    bad[200] ^= 1;
    let (mut range, _) = range(&[batch(BatchBuilder::new(), 0, 10), bad], None);
    let mut decoder = Decoder::new(true, usize::MAX, 1 << 20);
    assert_eq!(range.next(0, &mut decoder).unwrap().unwrap().index.len(), 10);
    for _ in 0..2 {
        assert!(matches!(range.next(10, &mut decoder), Err(Corruption::Batch(_))));
    }
}

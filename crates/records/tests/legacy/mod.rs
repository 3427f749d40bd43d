//! Message formats 0 and 1. tests/java/LegacySegment.java generated `legacy.log`, and `legacy.tsv` lists the records
//! that Kafka reads from it.

use milena_records::legacy::LegacyMessage;
use milena_records::{
    AnyBatch, Batch, BatchError, Compression, Compressor, Decompressor, RecordError, RecordFault, any_batches, batches,
};

const LOG: &[u8] = include_bytes!("../data/legacy.log");

fn line(offset: i64, timestamp: i64, key: Option<&[u8]>, value: Option<&[u8]>) -> String {
    let [key, value] = [key, value].map(|bytes| String::from_utf8_lossy(bytes.unwrap_or(b"null")));
    format!("{offset}\t{timestamp}\t{key}\t{value}\n")
}

fn lines_of_batch(batch: &Batch<'_>) -> String {
    let records = batch.plain_records().unwrap().map(Result::unwrap);
    records.map(|record| line(record.offset(batch), record.timestamp(batch), record.key, record.value)).collect()
}

fn lines_of(message: &LegacyMessage<'_>) -> Result<String, RecordError> {
    let mut decompressor = Decompressor::new(1 << 20);
    let records = message.records(&mut decompressor)?;
    records.map(|record| record.map(|record| line(record.offset, record.timestamp, record.key, record.value))).collect()
}

/// A message with a null key and no valid checksum; its timestamp is 100 more than its offset.
fn message(magic: u8, attributes: u8, offset: i64, value: Option<&[u8]>) -> Vec<u8> {
    let mut body = vec![0, 0, 0, 0, magic, attributes];
    if magic == 1 {
        body.extend((100 + offset).to_be_bytes());
    }
    body.extend([0xff; 4]);
    body.extend(value.map_or(-1, |value| value.len() as i32).to_be_bytes());
    body.extend(value.unwrap_or_default());
    [&offset.to_be_bytes()[..], &(body.len() as i32).to_be_bytes(), &body].concat()
}

fn inner(magic: u8, offsets: &[i64]) -> Vec<u8> {
    offsets.iter().flat_map(|offset| message(magic, 0, *offset, None)).collect()
}

fn wrapper(magic: u8, codec: Compression, offset: i64, inner: &[u8]) -> Vec<u8> {
    let mut value = Vec::new();
    Compressor::new().compress(codec, codec.default_level(), inner, &mut value).unwrap();
    message(magic, codec.id() as u8, offset, Some(&value))
}

fn offsets(bytes: &[u8]) -> Result<Vec<i64>, RecordError> {
    let lines = lines_of(&LegacyMessage::first(bytes).unwrap())?;
    Ok(lines.lines().map(|line| line.split('\t').next().unwrap().parse().unwrap()).collect())
}

#[test]
fn every_format_and_codec_is_read_and_converted_as_kafka_reads_it() {
    let mut all = String::new();
    for entry in any_batches(LOG).map(Result::unwrap) {
        entry.verify_crc().unwrap();
        let lines = match entry {
            AnyBatch::Batch(batch) => lines_of_batch(&batch),
            AnyBatch::Legacy(message) => {
                let converted = message.to_batch(&mut Decompressor::new(1 << 20)).unwrap();
                let batch = Batch::parse(&converted).unwrap();
                let summary = (batch.base_offset(), batch.last_offset(), batch.max_timestamp());
                assert_eq!(summary, (entry.base_offset(), entry.last_offset(), entry.max_timestamp()));
                assert_eq!(lines_of(&message), Ok(lines_of_batch(&batch)));
                lines_of_batch(&batch)
            }
        };
        all += &lines;
    }
    assert_eq!(all, include_str!("../data/legacy.tsv"));
    assert_eq!(batches(LOG).next(), Some(Err(BatchError::LegacyMagic(0))));
}

#[test]
fn inner_offsets_are_absolute_in_format_0_and_count_back_from_the_wrapper_in_format_1() {
    let gzip = |magic, offset, inner: &[u8]| offsets(&wrapper(magic, Compression::Gzip, offset, inner));
    assert_eq!(gzip(0, 12, &inner(0, &[7, 9])), Ok(vec![7, 9]));
    assert_eq!(gzip(1, 12, &inner(1, &[1, 4])), Ok(vec![9, 12]));
    assert_eq!(gzip(1, 12, &inner(1, &[9, 12])), Ok(vec![9, 12]));
    assert_eq!(gzip(1, 0, &inner(1, &[0, 1])), Ok(vec![0, 1]));
    assert_eq!(gzip(1, 12, &inner(0, &[0, 1])), Ok(vec![11, 12]), "another magic inside");
    assert_eq!(gzip(1, 12, &inner(1, &[0, 1, 2])[..90]), Ok(vec![11, 12]), "an incomplete last message");
    assert!(gzip(1, 3, &inner(1, &[3, 4])).is_err());
}

#[test]
fn the_lz4_header_checksum_is_ignored_in_format_0_only() {
    for (magic, checksum_at) in [(0, 32), (1, 40)] {
        let mut bytes = wrapper(magic, Compression::Lz4, 5, &inner(magic, &[5]));
        assert_eq!(std::mem::replace(&mut bytes[checksum_at], 0x1a), 0x82);
        assert_eq!(offsets(&bytes).is_ok(), magic == 0);
    }
}

#[test]
fn malformed_wrappers_are_errors() {
    let nested = wrapper(1, Compression::Gzip, 0, &inner(1, &[0]));
    for bytes in [
        wrapper(1, Compression::Zstd, 0, &inner(1, &[0])),
        wrapper(1, Compression::Gzip, 0, &[]),
        wrapper(1, Compression::Gzip, 0, &nested),
        wrapper(1, Compression::Gzip, 0, &[0; 40]),
        message(1, 1, 0, None),
        message(1, 7, 0, Some(b"x")),
    ] {
        assert!(offsets(&bytes).is_err(), "{bytes:?}");
    }
    let mut decompressor = Decompressor::new(1 << 20);
    for invalid in [[5, 5], [5, 4], [0, 1 << 31]] {
        let bytes = wrapper(0, Compression::Snappy, invalid[1], &inner(0, &invalid));
        assert!(LegacyMessage::first(&bytes).unwrap().to_batch(&mut decompressor).is_err(), "{invalid:?}");
    }
    decompressor.set_max_record_size(21);
    let error = LegacyMessage::first(&nested).unwrap().records(&mut decompressor).unwrap_err();
    assert_eq!(error, RecordError::Malformed { index: 0, fault: RecordFault::TooLarge { length: 22, limit: 21 } });
}

#[test]
fn no_changed_bit_causes_a_panic_and_the_checksum_covers_everything_from_the_magic_on() {
    let mut decompressor = Decompressor::new(1 << 20);
    for entry in any_batches(LOG).map(Result::unwrap).filter(|entry| entry.as_batch().is_none()) {
        for (at, bit) in (0..entry.size()).flat_map(|at| [(at, 0x01), (at, 0x80)]) {
            let mut bytes = entry.bytes().to_vec();
            bytes[at] ^= bit;
            let Ok(message) = LegacyMessage::first(&bytes) else { continue };
            let _ = message.to_batch(&mut decompressor);
            assert_eq!(message.verify_crc().is_ok(), at < 8, "byte {at}");
        }
    }
}

//! Tests each rule for requests and batch headers with a request that breaks it.

use std::borrow::Cow;

use milena_protocol::messages::RequestHeader;
use milena_protocol::messages::produce_request::PartitionProduceData;
use milena_protocol::{ApiKey, Writer, request_header_version};
use milena_records::{BatchBuilder, BatchMut};

use super::*;
use milena_replica::testing::partitions::{settings, topic};

/// The log start offset reported for a request that reached the log.
const AT_LOG: i64 = 0;
const BEFORE_LOG: i64 = -1;
/// Stands for null records.
const NULL: &[u8] = b"null";

/// A request for partitions 0, 1, … of the topic `t`.
struct Requested<'a> {
    version: i16,
    acks: i16,
    transactional_id: Option<&'a str>,
    records: &'a [&'a [u8]],
}

impl Default for Requested<'_> {
    fn default() -> Self {
        Self { version: 9, acks: -1, transactional_id: None, records: &[] }
    }
}

impl Requested<'_> {
    fn frame(&self) -> Vec<u8> {
        let partition_data = (0..).zip(self.records).map(|(index, records)| PartitionProduceData {
            index,
            records: (*records != NULL).then_some(Records::Bytes(records)),
        });
        let data =
            TopicProduceData { name: "t".into(), partition_data: partition_data.collect(), ..Default::default() };
        let request = ProduceRequest {
            transactional_id: self.transactional_id.map(Cow::Borrowed),
            acks: self.acks,
            timeout_ms: 1000,
            topic_data: vec![data],
        };
        let header = RequestHeader {
            request_api_key: ApiKey::PRODUCE.0,
            request_api_version: self.version,
            correlation_id: 1,
            ..Default::default()
        };
        let mut writer = Writer::new();
        let header_version = request_header_version(ApiKey::PRODUCE, self.version).unwrap();
        header.encode(&mut writer, header_version).unwrap();
        request.encode(&mut writer, self.version).unwrap();
        writer.buf
    }

    /// Error and log start offset of each partition; there are two.
    fn outcome(&self) -> Vec<(ErrorCode, i64)> {
        let replicas = topic(&[&[], &[]]);
        let mut plan = Plan::default();
        request(&self.frame(), &Caller::UNRESTRICTED, &GuardedTopics::all(&replicas.topics()), &mut plan).unwrap();
        plan.parts.iter().map(|part| (part.error, part.log_start_offset)).collect()
    }
}

/// The outcome of one batch with acks=all.
fn outcome(records: &[u8]) -> (ErrorCode, i64) {
    Requested { records: &[records], ..Default::default() }.outcome()[0]
}

fn built(builder: BatchBuilder) -> Vec<u8> {
    let mut builder = builder;
    builder.push(5, Some(b"k"), Some(b"v"), &[]).push(6, None, Some(b"v"), &[]);
    builder.build().unwrap()
}

fn good() -> Vec<u8> {
    built(BatchBuilder::new())
}

/// The valid batch with some bytes replaced and the checksum updated.
fn with(at: usize, bytes: &[u8]) -> Vec<u8> {
    let mut batch = good();
    batch[at..at + bytes.len()].copy_from_slice(bytes);
    if at > 20 {
        BatchMut::parse(&mut batch).unwrap().update_crc();
    }
    batch
}

#[test]
fn a_good_batch_passes_with_every_acks_and_with_a_torn_rest() {
    for acks in [-1, 0, 1] {
        let requested =
            Requested { acks, records: &[&good(), &[&good()[..], &good()[..40]].concat()], ..Default::default() };
        assert_eq!(requested.outcome(), [(ErrorCode::NONE, BEFORE_LOG); 2]);
    }
}

#[test]
fn anything_but_one_whole_batch_is_rejected() {
    let corrupt = (ErrorCode::CORRUPT_MESSAGE, BEFORE_LOG);
    let invalid = (ErrorCode::INVALID_RECORD, BEFORE_LOG);
    assert_eq!(outcome(&[]), invalid);
    assert_eq!(outcome(&good()[..good().len() - 1]), invalid);
    assert_eq!(outcome(&[good(), good()].concat()), invalid);
    assert_eq!(outcome(&with(16, &[1])), invalid);
    assert_eq!(outcome(&[good(), vec![0; 16]].concat()), corrupt);
    assert_eq!(outcome(&with(8, &48_i32.to_be_bytes())), corrupt);
    assert_eq!(outcome(&[shortened(&good(), 26), vec![0; 16]].concat()), corrupt);
}

#[test]
fn an_unreadable_first_header_fails_the_whole_request() {
    for bad in [with(16, &[3]), with(8, &13_i32.to_be_bytes())] {
        let requested = Requested { records: &[&good(), &bad], ..Default::default() };
        assert_eq!(requested.outcome(), [(ErrorCode::CORRUPT_MESSAGE, BEFORE_LOG); 2]);
    }
}

#[test]
fn a_transactional_batch_needs_a_transactional_id() {
    let batch = built(BatchBuilder::new().transactional(true).producer(1, 0, 0));
    assert_eq!(outcome(&batch), (ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED, BEFORE_LOG));
}

#[test]
fn unknown_partitions_are_rejected_beside_good_ones() {
    let requested = Requested { records: &[&good(), &good(), &good()], ..Default::default() };
    let codes: Vec<_> = requested.outcome().iter().map(|(code, _)| *code).collect();
    assert_eq!(codes, [ErrorCode::NONE, ErrorCode::NONE, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]);
}

#[test]
fn invalid_acks_take_precedence_over_header_errors() {
    let requested = Requested { acks: 2, records: &[&with(0, &[1])], ..Default::default() };
    assert_eq!(requested.outcome(), [(ErrorCode::INVALID_REQUIRED_ACKS, BEFORE_LOG)]);
}

#[test]
fn the_base_offset_wins_over_the_size_and_the_size_over_the_checksum() {
    let mut large = BatchBuilder::new();
    large.push(5, None, Some(&[0; 1_048_588]), &[]);
    let mut large = large.build().unwrap();
    large[17] ^= 1;
    assert_eq!(outcome(&large), (ErrorCode::MESSAGE_TOO_LARGE, BEFORE_LOG));
    large[7] = 5;
    assert_eq!(outcome(&large), (ErrorCode::INVALID_RECORD, AT_LOG));
}

#[test]
fn a_wrong_checksum_is_rejected() {
    assert_eq!(outcome(&with(17, &[1, 2, 3, 4])), (ErrorCode::CORRUPT_MESSAGE, BEFORE_LOG));
}

#[test]
fn the_count_must_be_that_of_the_offsets() {
    for (at, number) in [(23, 0_i32), (23, 2), (23, -1), (57, 1), (57, 3), (57, -1), (57, i32::MAX)] {
        assert_eq!(outcome(&with(at, &number.to_be_bytes())), (ErrorCode::INVALID_RECORD, AT_LOG), "{at} {number}");
    }
    let none = [with(23, &(-1_i32).to_be_bytes())[..57].to_vec(), vec![0; 4]].concat();
    assert_eq!(outcome(&none).0, ErrorCode::INVALID_RECORD);
}

#[test]
fn clients_write_no_control_batches() {
    assert_eq!(outcome(&built(BatchBuilder::new().control(true))), (ErrorCode::INVALID_RECORD, AT_LOG));
}

#[test]
fn a_producer_id_needs_a_sequence_and_a_sequence_no_producer_id() {
    for (producer, taken) in
        [((7, 0, -1), false), ((7, -1, -1), false), ((7, 0, -5), false), ((7, -1, 0), true), ((-1, -1, 3), true)]
    {
        let (id, epoch, sequence) = producer;
        let batch = built(BatchBuilder::new().producer(id, epoch, sequence));
        let expected = if taken { (ErrorCode::NONE, BEFORE_LOG) } else { (ErrorCode::INVALID_RECORD, AT_LOG) };
        assert_eq!(outcome(&batch), expected, "{producer:?}");
    }
}

#[test]
fn zstd_needs_version_7_and_spares_the_other_partition() {
    let zstd = built(BatchBuilder::new().compression(Compression::Zstd, 3));
    for (version, code) in [(6, ErrorCode::UNSUPPORTED_COMPRESSION_TYPE), (7, ErrorCode::NONE)] {
        let requested = Requested { version, records: &[&zstd, &good()], ..Default::default() };
        assert_eq!(requested.outcome(), [(code, BEFORE_LOG), (ErrorCode::NONE, BEFORE_LOG)]);
    }
}

fn transactional(id: i64, epoch: i16) -> Vec<u8> {
    built(BatchBuilder::new().transactional(true).producer(id, epoch, 0))
}

/// The first `size` bytes of a batch, with a matching length field.
fn shortened(batch: &[u8], size: u8) -> Vec<u8> {
    let mut batch = batch[..size.into()].to_vec();
    batch[8..12].copy_from_slice(&(i32::from(size) - 12).to_be_bytes());
    batch
}

#[test]
fn two_transactional_producers_fail_the_whole_request() {
    let codes = |second: &[u8], acks| {
        let records = &[&transactional(1, 0)[..], second, &good()];
        let outcome = Requested { acks, transactional_id: Some("x"), records, ..Default::default() }.outcome();
        outcome.iter().map(|(code, _)| code.0).collect::<Vec<_>>()
    };
    assert_eq!(codes(&transactional(2, 0), -1), [49; 3]);
    assert_eq!(codes(&transactional(1, 1), -1), [49; 3]);
    assert_eq!(codes(&transactional(2, 0), 2), [49; 3]);
    // The third partition does not exist.
    assert_eq!(codes(&transactional(1, 0), -1), [0, 0, 3]);
    assert_eq!(codes(&transactional(-1, -1), -1), [0, 0, 3]);
    assert_eq!(codes(&built(BatchBuilder::new().producer(2, 0, 0)), -1), [0, 0, 3]);
    assert_eq!(codes(&[transactional(2, 0), good()].concat(), -1), [0, 87, 3]);
}

#[test]
fn a_header_that_ends_before_the_producer_fails_the_whole_request() {
    for (short, transactional_id, error) in [
        (shortened(&good(), 26), None, ErrorCode::UNKNOWN_SERVER_ERROR),
        (shortened(&transactional(1, 0), 32), Some("x"), ErrorCode::UNKNOWN_SERVER_ERROR),
        (shortened(&transactional(1, 0), 32), None, ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED),
    ] {
        let requested = Requested { transactional_id, records: &[&good(), &short], ..Default::default() };
        assert_eq!(requested.outcome(), [(error, BEFORE_LOG); 2]);
    }
}

#[test]
fn an_unknown_codec_fails_the_whole_request_before_version_7() {
    let requested =
        |version| Requested { version, records: &[&good(), &with(22, &[5])], ..Default::default() }.outcome();
    assert_eq!(requested(6), [(ErrorCode::UNSUPPORTED_COMPRESSION_TYPE, BEFORE_LOG); 2]);
    assert_eq!(requested(7)[0], (ErrorCode::NONE, BEFORE_LOG));
}

#[test]
fn null_records_for_a_known_partition_fail_the_whole_request() {
    let first = |records: &[&[u8]]| Requested { records, ..Default::default() }.outcome()[0].0;
    assert_eq!(first(&[&good(), NULL]), ErrorCode::INVALID_RECORD);
    assert_eq!(first(&[&good(), &[]]), ErrorCode::NONE);
    assert_eq!(first(&[&good(), &good(), NULL]), ErrorCode::NONE);
}

#[test]
fn a_read_only_topic_makes_every_producer_wait_before_its_batch_is_verified() {
    let transactional = built(BatchBuilder::new().producer(1, 0, 0).transactional(true));
    for (state, remedy) in [("frozen", "--undo"), ("following mirror=m foreign=0..3 cluster=c", "promote")] {
        let replicas = topic(&[&[], &[]]);
        replicas.topics().partitions().for_each(|it| it.set_settings(settings(&[("milena.mirror", state)])));
        let records: &[&[u8]] = &[&good(), &transactional];
        let frame = Requested { acks: 1, transactional_id: Some("id"), records, ..Default::default() }.frame();
        let mut plan = Plan::default();
        request(&frame, &Caller::UNRESTRICTED, &GuardedTopics::all(&replicas.topics()), &mut plan).unwrap();
        assert_eq!(Vec::from_iter(plan.parts.iter().map(|part| part.error)), [ErrorCode::NOT_ENOUGH_REPLICAS; 2]);
        assert!(plan.parts[0].message.unwrap().contains(remedy));
    }
}

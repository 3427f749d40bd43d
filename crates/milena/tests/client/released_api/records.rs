//! The released API of `milena-records`.

use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::iter::FusedIterator;
use std::ops::RangeInclusive;
use std::panic::RefUnwindSafe;

use milena_records::layout::{
    ATTRIBUTES_AT, BASE_SEQUENCE_AT, BASE_TIMESTAMP_AT, CODEC_MASK, CONTROL_BIT, COUNT_AT, CRC_AT, DELETE_HORIZON_BIT,
    KNOWN_BITS, LAST_OFFSET_DELTA_AT, LEADER_EPOCH_AT, LENGTH_AT, LOG_APPEND_TIME_BIT, MAGIC_AT, MAX_TIMESTAMP_AT,
    PRODUCER_EPOCH_AT, PRODUCER_ID_AT, TRANSACTIONAL_BIT,
};
use milena_records::validate::{RecordShape, WalkSummary};
use milena_records::varint::{MAX_VARINT, MAX_VARLONG, VarintError};
use milena_records::{
    BATCH_OVERHEAD, Batch, BatchBuilder, BatchError, BatchMut, Batches, BuildError, Compression, CompressionError,
    Compressor, ControlType, Decompressor, EndTransaction, Header, HeaderIter, HeaderSource, Headers, LOG_OVERHEAD,
    MAGIC, MIN_LENGTH_FIELD, NO_PRODUCER_EPOCH, NO_PRODUCER_ID, Output, RebuildError, RebuildTarget, Record,
    RecordError, RecordFault, Records, TimestampType, add_sequence, batch_size, batches, coordinator_epoch, crc32c,
    end_transaction_marker, layout, rebuild, validate, varint,
};

use super::pin::*;

constants! {
    usize: BATCH_OVERHEAD, LOG_OVERHEAD, ATTRIBUTES_AT, BASE_SEQUENCE_AT, BASE_TIMESTAMP_AT, COUNT_AT, CRC_AT,
        LAST_OFFSET_DELTA_AT, LEADER_EPOCH_AT, LENGTH_AT, MAGIC_AT, MAX_TIMESTAMP_AT, PRODUCER_EPOCH_AT, PRODUCER_ID_AT,
        MAX_VARINT, MAX_VARLONG;
    [Compression; 5]: Compression::ALL;
    i8: MAGIC;
    i32: MIN_LENGTH_FIELD;
    i16: NO_PRODUCER_EPOCH, CODEC_MASK, CONTROL_BIT, DELETE_HORIZON_BIT, KNOWN_BITS, LOG_APPEND_TIME_BIT,
        TRANSACTIONAL_BIT;
    i64: NO_PRODUCER_ID;
}

same_types! {
    HeaderSource<'static> = (&'static [u8], Option<&'static [u8]>);
}

struct_literals! {
    EndTransaction { committed: bool, coordinator_epoch: i32 }
    Header<'static> { key: &'static [u8], value: Option<&'static [u8]> }
    RebuildTarget { compression: Compression, level: i32, append_time: Option<i64> }
    Record<'static> { offset_delta: i32, timestamp_delta: i64, attributes: i8, key: Option<&'static [u8]>,
        value: Option<&'static [u8]>, headers: Headers<'static> }
    RecordShape { index: i32, attributes: i8, timestamp_delta: i64, offset_delta: i32, key_length: Option<usize>,
        value_length: Option<usize>, header_count: i32, length_fits: bool }
    WalkSummary { offsets_sequential: bool, min_timestamp: i64, max_timestamp: i64, keyed: bool, lengths_fit: bool,
        records_size: u64 }
}

exhaustive_enums! {
    BatchError { Truncated { needed: usize, available: usize }, LengthTooSmall { length: i32 },
        TrailingBytes { expected: usize, available: usize }, UnknownMagic(i8), LegacyMagic(i8),
        BelowOverhead { size: usize }, Crc { stored: u32, computed: u32 } }
    BuildError { Compression(CompressionError), TooLong }
    Compression { None, Gzip, Snappy, Lz4, Zstd }
    CompressionError { LimitExceeded { limit: usize }, Malformed { codec: Compression, what: &'static str },
        Failed { codec: Compression } }
    ControlType { Abort, Commit, LeaderChange, SnapshotHeader, SnapshotFooter, KRaftVersion, KRaftVoters }
    RebuildError { Records(RecordError), Build(BuildError) }
    RecordError { Compression(CompressionError), UnknownCodec(i16), NegativeCount(i32), Missing { index: i32,
        count: i32 }, LeftOver { count: i32 }, Malformed { index: i32, fault: RecordFault } }
    RecordFault { NegativeLength(i32), LengthBeyondBytes { length: i32, available: usize }, TooLarge { length: i32,
        limit: i32 }, Truncated, VarintTooLong, NegativeHeaderCount(i32), NullHeaderKey,
        LengthMismatch { length: i32 } }
    TimestampType { CreateTime, LogAppendTime }
    VarintError { Truncated, TooLong }
}

implements! {
    Batch<'static>, Header<'static>, RebuildTarget, Record<'static>, RecordShape, WalkSummary: [AutoTraits + Debug +
        Clone + Copy + PartialEq + Eq];
    BatchBuilder: [AutoTraits + Debug + Clone + Default];
    BatchError, CompressionError, VarintError: [AutoTraits + Debug + Clone + Copy + PartialEq + Eq + Display +
        std::error::Error];
    BatchMut<'static>, Decompressor: [Send + Sync + Unpin + RefUnwindSafe + Debug];
    Batches<'static>: [AutoTraits + Debug + Clone + FusedIterator +
        Iterator<Item = Result<Batch<'static>, BatchError>>];
    BuildError, RecordError: [AutoTraits + Debug + Clone + Copy + PartialEq + Eq + Display + From<CompressionError> +
        std::error::Error];
    Compression: [AutoTraits + Debug + Clone + Copy + PartialEq + Eq + PartialOrd + Ord + Hash + Default];
    Compressor: [Send + Sync + Unpin + RefUnwindSafe + Debug + Default];
    ControlType, EndTransaction: [AutoTraits + Debug + Clone + Copy + PartialEq + Eq + Hash];
    HeaderIter<'static>: [AutoTraits + Debug + Clone + Iterator<Item = Header<'static>>];
    Headers<'static>: [AutoTraits + Debug + Clone + Copy + PartialEq + Eq + Default +
        IntoIterator<Item = Header<'static>, IntoIter = HeaderIter<'static>>];
    Output: [AutoTraits + Debug + Default];
    RebuildError: [AutoTraits + Debug + Clone + Copy + PartialEq + Eq + Display + From<BuildError> + From<RecordError> +
        std::error::Error];
    RecordFault: [AutoTraits + Debug + Clone + Copy + PartialEq + Eq + Display + From<VarintError> + std::error::Error];
    Records<'static>: [AutoTraits + Debug + Clone + FusedIterator +
        Iterator<Item = Result<Record<'static>, RecordError>>];
    TimestampType: [AutoTraits + Debug + Clone + Copy + PartialEq + Eq + Hash + Default];
}

fns! {
    Batch::parse['a](a: &'a [u8]) -> Result<Batch<'a>, BatchError>;
    Batch::bytes['a](a: &Batch<'a>) -> &'a [u8];
    Batch::size['a](a: &Batch<'a>) -> usize;
    Batch::base_offset['a](a: &Batch<'a>) -> i64;
    Batch::last_offset['a](a: &Batch<'a>) -> i64;
    Batch::next_offset['a](a: &Batch<'a>) -> i64;
    Batch::partition_leader_epoch['a](a: &Batch<'a>) -> i32;
    Batch::magic['a](a: &Batch<'a>) -> i8;
    Batch::crc['a](a: &Batch<'a>) -> u32;
    Batch::attributes['a](a: &Batch<'a>) -> i16;
    Batch::compression['a](a: &Batch<'a>) -> Option<Compression>;
    Batch::timestamp_type['a](a: &Batch<'a>) -> TimestampType;
    Batch::is_transactional['a](a: &Batch<'a>) -> bool;
    Batch::is_control['a](a: &Batch<'a>) -> bool;
    Batch::delete_horizon['a](a: &Batch<'a>) -> Option<i64>;
    Batch::last_offset_delta['a](a: &Batch<'a>) -> i32;
    Batch::base_timestamp['a](a: &Batch<'a>) -> i64;
    Batch::max_timestamp['a](a: &Batch<'a>) -> i64;
    Batch::producer_id['a](a: &Batch<'a>) -> i64;
    Batch::producer_epoch['a](a: &Batch<'a>) -> i16;
    Batch::base_sequence['a](a: &Batch<'a>) -> i32;
    Batch::last_sequence['a](a: &Batch<'a>) -> i32;
    Batch::has_producer_id['a](a: &Batch<'a>) -> bool;
    Batch::count['a](a: &Batch<'a>) -> i32;
    Batch::body['a](a: &Batch<'a>) -> &'a [u8];
    Batch::computed_crc['a](a: &Batch<'a>) -> u32;
    Batch::verify_crc['a](a: &Batch<'a>) -> Result<(), BatchError>;
    Batch::records['a: 'r, 'r](a: &Batch<'a>, b: &'r mut Decompressor) -> Result<Records<'r>, RecordError>;
    Batch::records_of['a, 'r](a: &Batch<'a>, b: &'r [u8]) -> Result<Records<'r>, RecordError>;
    Batch::plain_records['a](a: &Batch<'a>) -> Result<Records<'a>, RecordError>;
    BatchBuilder::new() -> BatchBuilder;
    BatchBuilder::compression(a: BatchBuilder, b: Compression, c: i32) -> BatchBuilder;
    BatchBuilder::base_offset(a: BatchBuilder, b: i64) -> BatchBuilder;
    BatchBuilder::leader_epoch(a: BatchBuilder, b: i32) -> BatchBuilder;
    BatchBuilder::producer(a: BatchBuilder, b: i64, c: i16, d: i32) -> BatchBuilder;
    BatchBuilder::transactional(a: BatchBuilder, b: bool) -> BatchBuilder;
    BatchBuilder::control(a: BatchBuilder, b: bool) -> BatchBuilder;
    BatchBuilder::log_append_time(a: BatchBuilder, b: i64) -> BatchBuilder;
    BatchBuilder::delete_horizon(a: BatchBuilder, b: i64) -> BatchBuilder;
    BatchBuilder::like(a: BatchBuilder, b: &Batch<'_>) -> BatchBuilder;
    BatchBuilder::set_base_offset(a: &mut BatchBuilder, b: i64);
    BatchBuilder::set_base_sequence(a: &mut BatchBuilder, b: i32);
    BatchBuilder::set_producer(a: &mut BatchBuilder, b: i64, c: i16, d: i32);
    BatchBuilder::reserve(a: &mut BatchBuilder, b: usize);
    BatchBuilder::set_last_offset_delta(a: &mut BatchBuilder, b: i32);
    BatchBuilder::count(a: &BatchBuilder) -> i32;
    BatchBuilder::is_empty(a: &BatchBuilder) -> bool;
    BatchBuilder::uncompressed_size(a: &BatchBuilder) -> usize;
    BatchBuilder::push['s](a: &'s mut BatchBuilder, b: i64, c: Option<&[u8]>, d: Option<&[u8]>, e: &[HeaderSource<'_>])
        -> &'s mut BatchBuilder;
    BatchBuilder::push_control['s](a: &'s mut BatchBuilder, b: i64, c: ControlType, d: &[u8]) -> &'s mut BatchBuilder;
    BatchBuilder::push_at['s](a: &'s mut BatchBuilder, b: i32, c: i64, d: Option<&[u8]>, e: Option<&[u8]>,
        f: &[HeaderSource<'_>]) -> &'s mut BatchBuilder;
    BatchBuilder::push_named['s](a: &'s mut BatchBuilder, b: i64, c: Option<&[u8]>, d: Option<&[u8]>,
        e: &[(&str, Option<&[u8]>)]) -> &'s mut BatchBuilder;
    BatchBuilder::push_record['s](a: &'s mut BatchBuilder, b: i32, c: i64, d: &Record<'_>) -> &'s mut BatchBuilder;
    BatchBuilder::finish(a: &mut BatchBuilder, b: &mut Compressor, c: &mut Vec<u8>) -> Result<usize, BuildError>;
    BatchBuilder::take(a: &mut BatchBuilder, b: &mut Compressor) -> Result<Vec<u8>, BuildError>;
    BatchBuilder::build(a: BatchBuilder) -> Result<Vec<u8>, BuildError>;
    BatchMut::parse['a](a: &'a mut [u8]) -> Result<BatchMut<'a>, BatchError>;
    BatchMut::split_first['a](a: &'a mut [u8]) -> Result<(BatchMut<'a>, &'a mut [u8]), BatchError>;
    BatchMut::as_batch['s, 'a](a: &'s BatchMut<'a>) -> Batch<'s>;
    BatchMut::set_base_offset['a](a: &mut BatchMut<'a>, b: i64);
    BatchMut::set_partition_leader_epoch['a](a: &mut BatchMut<'a>, b: i32);
    BatchMut::set_max_timestamp['a](a: &mut BatchMut<'a>, b: TimestampType, c: i64) -> bool;
    BatchMut::set_producer['a](a: &mut BatchMut<'a>, b: i64, c: i16, d: i32);
    BatchMut::update_crc['a](a: &mut BatchMut<'a>);
    Batches::position(a: &Batches<'_>) -> usize;
    Compression::from_id(a: i16) -> Option<Compression>;
    Compression::id(a: Compression) -> i16;
    Compression::name(a: Compression) -> &'static str;
    Compression::from_name(a: &str) -> Option<Compression>;
    Compression::default_level(a: Compression) -> i32;
    Compression::levels(a: Compression) -> RangeInclusive<i32>;
    Compressor::new() -> Compressor;
    Compressor::compress(a: &mut Compressor, b: Compression, c: i32, d: &[u8], e: &mut Vec<u8>)
        -> Result<(), CompressionError>;
    ControlType::id(a: ControlType) -> i16;
    ControlType::key(a: ControlType) -> [u8; 4];
    ControlType::from_key(a: &[u8]) -> Option<ControlType>;
    Decompressor::new(a: usize) -> Decompressor;
    Decompressor::limit(a: &Decompressor) -> usize;
    Decompressor::set_limit(a: &mut Decompressor, b: usize);
    Decompressor::produced(a: &Decompressor) -> u64;
    Decompressor::max_record_size(a: &Decompressor) -> i32;
    Decompressor::set_max_record_size(a: &mut Decompressor, b: i32);
    Decompressor::decompress['r](a: &'r mut Decompressor, b: Compression, c: &'r [u8])
        -> Result<&'r [u8], CompressionError>;
    Decompressor::append(a: &mut Decompressor, b: Compression, c: &[u8], d: &mut Output)
        -> Result<(), CompressionError>;
    EndTransaction::of(a: &Batch<'_>) -> Option<EndTransaction>;
    EndTransaction::kind(a: EndTransaction) -> ControlType;
    EndTransaction::marker(a: EndTransaction, b: i64, c: i16, d: i64) -> BatchBuilder;
    Headers::new['a](a: usize, b: &'a [u8]) -> Headers<'a>;
    Headers::len['a](a: &Headers<'a>) -> usize;
    Headers::is_empty['a](a: &Headers<'a>) -> bool;
    Headers::encoded['a](a: &Headers<'a>) -> &'a [u8];
    Headers::iter['a](a: &Headers<'a>) -> HeaderIter<'a>;
    Output::filled(a: &Output) -> &[u8];
    Output::truncate(a: &mut Output, b: usize);
    Output::capacity(a: &Output) -> usize;
    Output::clear(a: &mut Output);
    Record::offset(a: &Record<'_>, b: &Batch<'_>) -> i64;
    Record::timestamp(a: &Record<'_>, b: &Batch<'_>) -> i64;
    Records::pass_over['a](a: &mut Records<'a>);
    add_sequence(a: i32, b: i32) -> i32;
    batch_size(a: &[u8]) -> Result<usize, BatchError>;
    batches(a: &[u8]) -> Batches<'_>;
    coordinator_epoch(a: &[u8]) -> Option<i32>;
    crc32c(a: &[u8]) -> u32;
    end_transaction_marker(a: i32) -> [u8; 6];
    rebuild(a: &Batch<'_>, b: RebuildTarget, c: &mut Decompressor, d: &mut Compressor, e: &mut Vec<u8>)
        -> Result<usize, RebuildError>;
    validate::walk(a: &Batch<'_>, b: &mut Decompressor) -> Result<WalkSummary, RecordError>;
    validate::walk_each(a: &Batch<'_>, b: &mut Decompressor, c: impl FnMut(&RecordShape)) -> Result<u64, RecordError>;
    varint::size_of_varlong(a: i64) -> usize;
    varint::take_varint(a: &mut &[u8]) -> Result<i32, VarintError>;
    varint::take_varlong(a: &mut &[u8]) -> Result<i64, VarintError>;
    varint::write_varint(a: &mut Vec<u8>, b: i32);
    varint::write_varlong(a: &mut Vec<u8>, b: i64);
}

// Also exported at the crate root.
constants! {
    usize: layout::BATCH_OVERHEAD, layout::LOG_OVERHEAD;
    i8: layout::MAGIC;
    i16: layout::NO_PRODUCER_EPOCH;
    i64: layout::NO_PRODUCER_ID;
}

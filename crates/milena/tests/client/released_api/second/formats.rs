//! The additions to `milena-records` and `milena-protocol`.

use std::fmt::Debug;
use std::iter::FusedIterator;

use milena_protocol::Message;
use milena_records::legacy::{self, LegacyHeader, LegacyMessage, LegacyRecord, LegacyRecords};
use milena_records::{
    AnyBatch, AnyBatches, Batch, BatchError, Compression, Decompressor, Output, RebuildError, RecordError,
    TimestampType, any_batches,
};

use crate::released_api::pin::*;

constants! {
    usize: legacy::HEADER_SIZE, legacy::CRC_FROM;
}

public_fields! {
    LegacyHeader { offset: i64, crc: u32, magic: i8, attributes: i16, timestamp: i64 }
    LegacyRecord<'static> { offset: i64, timestamp: i64, key: Option<&'static [u8]>, value: Option<&'static [u8]>,
        message: LegacyMessage<'static> }
}

exhaustive_enums! {
    AnyBatch<'static> { Batch(Batch<'static>), Legacy(LegacyMessage<'static>) }
}

implements! {
    AnyBatch<'static>, LegacyHeader, LegacyMessage<'static>, LegacyRecord<'static>: [AutoTraits + Debug + Copy + Eq];
    AnyBatches<'static>, LegacyRecords<'static>: [AutoTraits + Debug + Clone + FusedIterator];
    AnyBatches<'static>: [Iterator<Item = Result<AnyBatch<'static>, BatchError>>];
    LegacyRecords<'static>: [Iterator<Item = Result<LegacyRecord<'static>, RecordError>>];
}

fns! {
    Message::for_each_error_code['a, M: Message<'a>](a: &M, b: &mut dyn FnMut(i16));
    any_batches(a: &[u8]) -> AnyBatches<'_>;
    AnyBatches::position(a: &AnyBatches<'_>) -> usize;
    AnyBatch::first(a: &[u8]) -> Result<AnyBatch<'_>, BatchError>;
    AnyBatch::as_batch['a, 'b](a: &'b AnyBatch<'a>) -> Option<&'b Batch<'a>>;
    AnyBatch::bytes['a](a: &AnyBatch<'a>) -> &'a [u8];
    AnyBatch::size(a: &AnyBatch<'_>) -> usize;
    AnyBatch::base_offset(a: &AnyBatch<'_>) -> i64;
    AnyBatch::last_offset(a: &AnyBatch<'_>) -> i64;
    AnyBatch::next_offset(a: &AnyBatch<'_>) -> i64;
    AnyBatch::max_timestamp(a: &AnyBatch<'_>) -> i64;
    AnyBatch::partition_leader_epoch(a: &AnyBatch<'_>) -> i32;
    AnyBatch::verify_crc(a: &AnyBatch<'_>) -> Result<(), BatchError>;
    LegacyHeader::read(a: &[u8; 26]) -> LegacyHeader;
    LegacyHeader::compression(a: &LegacyHeader) -> Option<Compression>;
    LegacyHeader::is_wrapper(a: &LegacyHeader) -> bool;
    LegacyHeader::timestamp_type(a: &LegacyHeader) -> Option<TimestampType>;
    LegacyMessage::first(a: &[u8]) -> Result<LegacyMessage<'_>, BatchError>;
    LegacyMessage::unchecked(a: &[u8]) -> Option<LegacyMessage<'_>>;
    LegacyMessage::bytes['a](a: &LegacyMessage<'a>) -> &'a [u8];
    LegacyMessage::header(a: &LegacyMessage<'_>) -> LegacyHeader;
    LegacyMessage::verify_crc(a: &LegacyMessage<'_>) -> Result<(), BatchError>;
    LegacyMessage::records['r, 'a: 'r](a: &LegacyMessage<'a>, b: &'r mut Decompressor)
        -> Result<LegacyRecords<'r>, RecordError>;
    LegacyMessage::decompress(a: &LegacyMessage<'_>, b: &mut Decompressor, c: &mut Output) -> Result<(), RecordError>;
    LegacyMessage::records_of['r](a: &LegacyMessage<'_>, b: &'r [u8]) -> Result<LegacyRecords<'r>, RecordError>;
    LegacyMessage::to_batch(a: &LegacyMessage<'_>, b: &mut Decompressor) -> Result<Vec<u8>, RebuildError>;
}

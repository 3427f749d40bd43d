//! The records of a message of format 0 or 1: the message itself, or those inside of a wrapper.

use super::{LegacyHeader, LegacyMessage};
use crate::compression::Mode;
use crate::layout::{CODEC_MASK, LOG_OVERHEAD};
use crate::{
    BatchBuilder, BatchError, Compression, CompressionError, Decompressor, Output, RebuildError, RecordError,
    RecordFault, TimestampType,
};

/// One record, as a consumer sees it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct LegacyRecord<'a> {
    /// The record's offset in the log.
    pub offset: i64,
    /// Ms since 1970: the wrapper's append time, or else its own timestamp; -1 in format 0.
    pub timestamp: i64,
    /// The record's key.
    pub key: Option<&'a [u8]>,
    /// The record's value; `None` in a tombstone.
    pub value: Option<&'a [u8]>,
    /// The message that holds the record, with its own checksum.
    pub message: LegacyMessage<'a>,
}

impl<'a> LegacyMessage<'a> {
    /// The message's records, decompressed into `decompressor` where needed. Checksums are not verified.
    ///
    /// # Errors
    /// As [`decompress`](Self::decompress) and [`records_of`](Self::records_of).
    pub fn records<'r>(&self, decompressor: &'r mut Decompressor) -> Result<LegacyRecords<'r>, RecordError>
    where
        'a: 'r,
    {
        let (codec, mode, payload) = self.payload()?;
        let max_size = if codec == Compression::None { i32::MAX } else { decompressor.max_record_size() };
        LegacyRecords::new(self.header(), decompressor.decompress_as(mode, codec, payload)?, max_size)
    }

    /// Appends the messages inside of a wrapper to `output`, or the message itself if it is not compressed.
    ///
    /// # Errors
    /// A codec that these formats do not support (including zstd), a wrapper with a null value, or an error of
    /// [`Decompressor::append`].
    pub fn decompress(&self, decompressor: &mut Decompressor, output: &mut Output) -> Result<(), RecordError> {
        let (codec, mode, payload) = self.payload()?;
        Ok(decompressor.append_as(mode, codec, payload, output)?)
    }

    /// Reads the message's records from `body`, which is the output of [`decompress`](Self::decompress) or an
    /// uncompressed message.
    ///
    /// # Errors
    /// A wrapper without messages, or with offsets that contradict its own.
    pub fn records_of<'r>(&self, body: &'r [u8]) -> Result<LegacyRecords<'r>, RecordError> {
        LegacyRecords::new(self.header(), body, i32::MAX)
    }

    /// The same records as an uncompressed record batch without producer and leader epoch. Records of format 0 get the timestamp -1.
    ///
    /// # Errors
    /// The errors of [`records`](Self::records), and offsets that do not increase or do not fit into one batch.
    pub fn to_batch(&self, decompressor: &mut Decompressor) -> Result<Vec<u8>, RebuildError> {
        let header = self.header();
        let mut builder = BatchBuilder::new();
        if header.timestamp_type() == Some(TimestampType::LogAppendTime) {
            builder = builder.log_append_time(header.timestamp);
        }

        // A wrapper's header has only its last offset, so the first record supplies the base offset.
        let mut first = None;
        let mut last_delta = -1;
        for record in self.records(decompressor)? {
            let record = record?;
            let base_offset = *first.get_or_insert(record.offset);
            let delta = record.offset.checked_sub(base_offset).and_then(|delta| i32::try_from(delta).ok());
            last_delta = delta
                .filter(|delta| *delta > last_delta)
                .ok_or(malformed(&header, "inner offsets do not increase, or are too far apart"))?;
            builder.set_base_offset(base_offset);
            builder.push_at(last_delta, record.timestamp, record.key, record.value, &[]);
        }
        Ok(builder.build()?)
    }

    /// The bytes that hold the records, and how they are decompressed.
    fn payload(&self) -> Result<(Compression, Mode, &'a [u8]), RecordError> {
        let header = self.header();
        let mode = if header.magic == 0 { Mode::Format0 } else { Mode::Stored };
        match header.compression() {
            Some(Compression::None) => Ok((Compression::None, mode, self.bytes())),
            Some(Compression::Zstd) | None => Err(RecordError::UnknownCodec(header.attributes & CODEC_MASK)),
            Some(codec) => {
                let (_, value) = self.key_value().map_err(|fault| fault.at(0))?;
                Ok((codec, mode, value.ok_or(malformed(&header, "the wrapper's value is null"))?))
            }
        }
    }
}

fn malformed(outer: &LegacyHeader, what: &'static str) -> RecordError {
    CompressionError::Malformed { codec: outer.compression().unwrap_or_default(), what }.into()
}

/// Iterator of [`LegacyMessage::records`]. It has at least one item; an error is the last one.
#[derive(Debug, Clone)]
pub struct LegacyRecords<'a> {
    outer: LegacyHeader,
    /// Added to the offsets of the inner messages.
    base_offset: i64,
    index: i32,
    /// Whole messages that have not been returned yet.
    rest: &'a [u8],
}

impl<'a> LegacyRecords<'a> {
    /// Scans `body` for its last message. In format 1 the inner offsets are relative, and only that one is tied to the wrapper's
    /// offset (KIP-31). As in Kafka, an incomplete message at the end is ignored.
    fn new(outer: LegacyHeader, body: &'a [u8], max_size: i32) -> Result<LegacyRecords<'a>, RecordError> {
        if !outer.is_wrapper() {
            return Ok(LegacyRecords { outer, base_offset: 0, index: 0, rest: body });
        }

        let mut end = 0;
        let mut index = 0;
        let mut last = None;
        loop {
            let message = match LegacyMessage::first(&body[end..]) {
                Ok(message) => message,
                Err(BatchError::Truncated { .. }) => break,
                Err(_) => return Err(malformed(&outer, "an inner message has an invalid length or magic")),
            };
            let length = (message.bytes().len() - LOG_OVERHEAD) as i32;
            if length > max_size {
                return Err(RecordFault::TooLarge { length, limit: max_size }.at(index));
            }

            end += message.bytes().len();
            index += 1;
            last = Some(message.header().offset);
        }
        let last = last.ok_or(malformed(&outer, "the wrapper holds no message"))?;

        // Format 0 has absolute inner offsets. Some versions of librdkafka left the wrapper's offset at 0.
        let base_offset = if outer.magic == 0 || outer.offset == 0 {
            0
        } else if outer.offset < last {
            return Err(malformed(&outer, "an inner offset is above the wrapper's"));
        } else {
            outer.offset.wrapping_sub(last)
        };
        Ok(LegacyRecords { outer, base_offset, index: 0, rest: &body[..end] })
    }

    fn record(&mut self) -> Result<LegacyRecord<'a>, RecordError> {
        let message = if self.outer.is_wrapper() {
            LegacyMessage::first(self.rest).ok()
        } else {
            LegacyMessage::unchecked(self.rest)
        };
        let message = message.ok_or(RecordFault::Truncated.at(self.index))?;
        let inner = message.header();
        if inner.is_wrapper() {
            return Err(malformed(&self.outer, "an inner message is compressed"));
        }
        let (key, value) = message.key_value().map_err(|fault| fault.at(self.index))?;

        // The inner magic can differ from the wrapper's: the cleaner of Kafka 0.10.0 wrote such wrappers (KAFKA-4298).
        let has_append_time = inner.magic != 0 && self.outer.timestamp_type() == Some(TimestampType::LogAppendTime);
        let timestamp = if has_append_time { self.outer.timestamp } else { inner.timestamp };

        self.rest = &self.rest[message.bytes().len()..];
        self.index += 1;
        Ok(LegacyRecord { offset: self.base_offset.wrapping_add(inner.offset), timestamp, key, value, message })
    }
}

impl<'a> Iterator for LegacyRecords<'a> {
    type Item = Result<LegacyRecord<'a>, RecordError>;

    fn next(&mut self) -> Option<Self::Item> {
        (!self.rest.is_empty()).then(|| self.record().inspect_err(|_| self.rest = &[]))
    }
}

impl std::iter::FusedIterator for LegacyRecords<'_> {}

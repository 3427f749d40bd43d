//! Message formats 0 and 1, which Kafka wrote before 0.11 and still reads from its logs (KIP-724).
//!
//! A message is `offset (8), length (4), CRC-32 (4), magic (1), attributes (1), timestamp (8, format 1 only), key, value`. A compressed
//! message is a wrapper: its value holds further messages, and its offset is that of the last one.

mod records;

pub use records::{LegacyRecord, LegacyRecords};

use crate::layout::{CODEC_MASK, LOG_APPEND_TIME_BIT, LOG_OVERHEAD, MAGIC, MAGIC_AT};
use crate::{BatchError, Compression, RecordFault, TimestampType, batch_size};

/// Size of the smallest message, bytes. It covers every field of a [`LegacyHeader`].
pub const HEADER_SIZE: usize = 26;
/// Start of the checksummed range, which extends to the end of the message.
pub const CRC_FROM: usize = MAGIC_AT;

const ATTRIBUTES_AT: usize = 17;
const TIMESTAMP_AT: usize = 18;
const NO_TIMESTAMP: i64 = -1;

/// The fields before a message's key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct LegacyHeader {
    /// The message's offset; for a wrapper, the offset of its last record.
    pub offset: i64,
    /// The stored CRC-32.
    pub crc: u32,
    /// 0 or 1, unless it is damaged.
    pub magic: i8,
    /// Codec and timestamp type, at the same bits as in a record batch.
    pub attributes: i16,
    /// Ms since 1970; -1 in format 0.
    pub timestamp: i64,
}

impl LegacyHeader {
    /// Reads the first bytes of a message. Nothing is checked.
    pub fn read(bytes: &[u8; HEADER_SIZE]) -> LegacyHeader {
        let magic = bytes[MAGIC_AT].cast_signed();
        LegacyHeader {
            offset: i64::from_be_bytes(field(bytes, 0)),
            crc: u32::from_be_bytes(field(bytes, LOG_OVERHEAD)),
            magic,
            attributes: i16::from(bytes[ATTRIBUTES_AT]),
            timestamp: if magic == 0 { NO_TIMESTAMP } else { i64::from_be_bytes(field(bytes, TIMESTAMP_AT)) },
        }
    }

    /// Codec of the value; `None` for the unused ids 5 to 7.
    pub fn compression(&self) -> Option<Compression> {
        Compression::from_id(self.attributes & CODEC_MASK)
    }

    /// Whether the value holds further messages.
    pub fn is_wrapper(&self) -> bool {
        self.attributes & CODEC_MASK != 0
    }

    /// `None` in format 0, which has no timestamps.
    pub fn timestamp_type(&self) -> Option<TimestampType> {
        match (self.magic, self.attributes & LOG_APPEND_TIME_BIT) {
            (0, _) => None,
            (_, 0) => Some(TimestampType::CreateTime),
            _ => Some(TimestampType::LogAppendTime),
        }
    }
}

fn field<const N: usize>(bytes: &[u8; HEADER_SIZE], at: usize) -> [u8; N] {
    std::array::from_fn(|index| bytes[at + index])
}

/// One whole message of format 0 or 1. Only its length has been checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LegacyMessage<'a>(&'a [u8]);

/// Key and value; `None` is null.
type KeyValue<'a> = (Option<&'a [u8]>, Option<&'a [u8]>);

impl<'a> LegacyMessage<'a> {
    /// Parses the message at the start of `bytes`.
    ///
    /// # Errors
    /// The errors of [`batch_size`], [`BatchError::Truncated`], and [`BatchError::UnknownMagic`] for a record batch.
    pub fn first(bytes: &'a [u8]) -> Result<LegacyMessage<'a>, BatchError> {
        let size = batch_size(bytes)?;
        let whole = bytes.get(..size).ok_or(BatchError::Truncated { needed: size, available: bytes.len() })?;
        match whole[MAGIC_AT].cast_signed() {
            MAGIC => Err(BatchError::UnknownMagic(MAGIC)),
            _ => Ok(LegacyMessage(whole)),
        }
    }

    /// Treats `bytes` as one message regardless of its length field and magic, for tools that dump corrupt files.
    /// Returns `None` if `bytes` is shorter than [`HEADER_SIZE`].
    pub fn unchecked(bytes: &'a [u8]) -> Option<LegacyMessage<'a>> {
        (bytes.len() >= HEADER_SIZE).then_some(LegacyMessage(bytes))
    }

    /// The whole message, offset and length included.
    pub fn bytes(&self) -> &'a [u8] {
        self.0
    }

    /// The fields before the key.
    pub fn header(&self) -> LegacyHeader {
        LegacyHeader::read(self.0.first_chunk().expect("the constructors check the minimum size"))
    }

    /// Compares the stored checksum with the bytes. Messages inside of a wrapper have checksums of their own.
    ///
    /// # Errors
    /// [`BatchError::Crc`] with both values.
    pub fn verify_crc(&self) -> Result<(), BatchError> {
        let stored = self.header().crc;
        let computed = crc_fast::crc32_iso_hdlc(&self.0[CRC_FROM..]);
        if stored == computed { Ok(()) } else { Err(BatchError::Crc { stored, computed }) }
    }

    /// As in Kafka, bytes after the value are ignored.
    fn key_value(&self) -> Result<KeyValue<'a>, RecordFault> {
        let mut rest = &self.0[if self.header().magic == 0 { TIMESTAMP_AT } else { HEADER_SIZE }..];
        Ok((take_nullable(&mut rest)?, take_nullable(&mut rest)?))
    }
}

fn take_nullable<'a>(bytes: &mut &'a [u8]) -> Result<Option<&'a [u8]>, RecordFault> {
    let (length, rest) = bytes.split_first_chunk().ok_or(RecordFault::Truncated)?;
    *bytes = rest;
    let Ok(length) = usize::try_from(i32::from_be_bytes(*length)) else { return Ok(None) };
    bytes.split_off(..length).map(Some).ok_or(RecordFault::Truncated)
}

//! Reads the records of one batch, borrowing from the batch or the decompressor's buffer. There is no per-record
//! allocation, and headers are decoded on demand. `validate` checks a batch without returning its records.

use crate::batch::TimestampType;
use crate::record_error::{RecordError, RecordFault};
use crate::{Batch, Compression, Decompressor, varint};

/// One record, borrowed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Record<'a> {
    /// Offset minus the batch's base offset.
    pub offset_delta: i32,
    /// Timestamp minus the batch's base timestamp, in ms.
    pub timestamp_delta: i64,
    /// The attributes byte as received. Unused by Kafka.
    pub attributes: i8,
    /// Key; any negative length reads as null.
    pub key: Option<&'a [u8]>,
    /// Value; any negative length reads as null.
    pub value: Option<&'a [u8]>,
    /// Headers, already checked.
    pub headers: Headers<'a>,
}

impl<'a> Record<'a> {
    /// Reads the `length` bytes that follow a record's length field.
    #[inline(always)]
    pub(crate) fn parse(bytes: &'a [u8], length: i32) -> Result<Self, RecordFault> {
        let mut fields = Fields::new(bytes);
        let attributes = fields.byte()?.cast_signed();
        let timestamp_delta = fields.varlong()?;
        let offset_delta = fields.varint()?;
        let key = fields.nullable()?;
        let value = fields.nullable()?;

        // The headers are checked here, so that iterating over them later needs no error path.
        let count = fields.varint()?;
        let count = usize::try_from(count).map_err(|_| RecordFault::NegativeHeaderCount(count))?;
        let headers = Headers { count, bytes: fields.rest };
        for _ in 0..count {
            fields.header()?;
        }

        if !fields.rest.is_empty() {
            return Err(RecordFault::LengthMismatch { length });
        }
        Ok(Record { offset_delta, timestamp_delta, attributes, key, value, headers })
    }

    /// The record's offset in its log. Wraps on overflow, which a malformed delta can cause.
    pub fn offset(&self, batch: &Batch<'_>) -> i64 {
        batch.base_offset().wrapping_add(i64::from(self.offset_delta))
    }

    /// The timestamp that a consumer sees, in ms since 1970: the batch's append time, or base timestamp plus delta
    /// (wrapping).
    pub fn timestamp(&self, batch: &Batch<'_>) -> i64 {
        match batch.timestamp_type() {
            TimestampType::LogAppendTime => batch.max_timestamp(),
            TimestampType::CreateTime => batch.base_timestamp().wrapping_add(self.timestamp_delta),
        }
    }
}

/// The headers of one record, decoded lazily by an iterator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Headers<'a> {
    count: usize,
    bytes: &'a [u8],
}

/// One header. Keys are mostly UTF-8, but need not be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Header<'a> {
    /// Key, never null.
    pub key: &'a [u8],
    /// Value; any negative length reads as null.
    pub value: Option<&'a [u8]>,
}

impl<'a> Headers<'a> {
    /// Creates headers from a count and encoded bytes, such as those of a [`Record`] read earlier. Malformed bytes
    /// yield fewer headers.
    pub fn new(count: usize, bytes: &'a [u8]) -> Self {
        Self { count, bytes }
    }

    /// Number of headers.
    pub fn len(&self) -> usize {
        self.count
    }

    /// No headers.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The headers as they are encoded, without their count.
    pub fn encoded(&self) -> &'a [u8] {
        self.bytes
    }

    /// The headers in their order.
    pub fn iter(&self) -> HeaderIter<'a> {
        HeaderIter { left: self.count, fields: Fields::new(self.bytes) }
    }
}

impl<'a> IntoIterator for Headers<'a> {
    type Item = Header<'a>;
    type IntoIter = HeaderIter<'a>;

    fn into_iter(self) -> HeaderIter<'a> {
        self.iter()
    }
}

/// Iterator over a record's headers.
#[derive(Debug, Clone)]
pub struct HeaderIter<'a> {
    left: usize,
    fields: Fields<'a>,
}

impl<'a> Iterator for HeaderIter<'a> {
    type Item = Header<'a>;

    fn next(&mut self) -> Option<Header<'a>> {
        self.left = self.left.checked_sub(1)?;
        // The headers of a parsed record are valid. Malformed bytes from `Headers::new` end the iteration.
        self.fields.header().ok()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl<'a> Batch<'a> {
    /// The batch's records, decompressed into `decompressor` where needed.
    ///
    /// The iterator yields the number of records that the header declares, or stops at the first error. Bytes after the
    /// last record are an error too. Offset deltas, timestamps and the checksum are not checked.
    ///
    /// # Errors
    /// An unknown codec, a negative count, or an error of [`Decompressor::decompress`].
    pub fn records<'r>(&self, decompressor: &'r mut Decompressor) -> Result<Records<'r>, RecordError>
    where
        'a: 'r,
    {
        let codec = self.codec()?;
        let max_size = if codec == Compression::None { i32::MAX } else { decompressor.max_record_size() };
        Ok(Records::new(self.checked_count()?, max_size, decompressor.decompress(codec, self.body())?))
    }

    /// Reads the batch's records from a body that the caller has decompressed.
    ///
    /// # Errors
    /// Negative count.
    pub fn records_of<'r>(&self, body: &'r [u8]) -> Result<Records<'r>, RecordError> {
        Ok(Records::new(self.checked_count()?, i32::MAX, body))
    }

    /// The records of an uncompressed batch, without a decompressor.
    ///
    /// # Errors
    /// [`RecordError::UnknownCodec`] for any compressed batch, or a negative count.
    pub fn plain_records(&self) -> Result<Records<'a>, RecordError> {
        match self.codec()? {
            Compression::None => Ok(Records::new(self.checked_count()?, i32::MAX, self.body())),
            codec => Err(RecordError::UnknownCodec(codec.id())),
        }
    }

    pub(crate) fn codec(&self) -> Result<Compression, RecordError> {
        self.compression().ok_or(RecordError::UnknownCodec(self.attributes() & crate::layout::CODEC_MASK))
    }

    pub(crate) fn checked_count(&self) -> Result<i32, RecordError> {
        let count = self.count();
        if count < 0 { Err(RecordError::NegativeCount(count)) } else { Ok(count) }
    }
}

/// Iterator over a batch's records; see [`Batch::records`].
#[derive(Debug, Clone)]
pub struct Records<'a> {
    count: i32,
    index: i32,
    max_size: i32,
    fields: Fields<'a>,
    ended: bool,
}

impl<'a> Records<'a> {
    fn new(count: i32, max_size: i32, body: &'a [u8]) -> Records<'a> {
        Records { count, index: 0, max_size, fields: Fields::new(body), ended: false }
    }

    /// Skips the next record without decoding it, for example one that was read before. Has no effect after the
    /// iteration ends.
    pub fn pass_over(&mut self) {
        if self.ended || self.index == self.count {
            return;
        }

        let size = self.fields.varint().ok().and_then(|length| usize::try_from(length).ok());
        self.ended = size.is_none_or(|size| self.fields.take(size).is_err());
        self.index += 1;
    }

    #[inline]
    fn record(&mut self) -> Result<Record<'a>, RecordFault> {
        let length = self.fields.varint()?;
        let size = usize::try_from(length).map_err(|_| RecordFault::NegativeLength(length))?;
        if length > self.max_size {
            return Err(RecordFault::TooLarge { length, limit: self.max_size });
        }

        let available = self.fields.rest.len();
        let bytes = self.fields.take(size).map_err(|_| RecordFault::LengthBeyondBytes { length, available })?;
        Record::parse(bytes, length)
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, RecordError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.ended {
            return None;
        }

        // The header's count and the bytes must run out together.
        let (index, count) = (self.index, self.count);
        let item = if index == count {
            self.ended = true;
            if self.fields.rest.is_empty() {
                return None;
            }
            Err(RecordError::LeftOver { count })
        } else if self.fields.rest.is_empty() {
            Err(RecordError::Missing { index, count })
        } else {
            self.record().map_err(|fault| fault.at(index))
        };

        // The position of the next record is not reliable after an error.
        self.ended |= item.is_err();
        self.index += 1;
        Some(item)
    }
}

impl std::iter::FusedIterator for Records<'_> {}

/// A bounds-checked reader of record fields.
#[derive(Debug, Clone)]
struct Fields<'a> {
    rest: &'a [u8],
}

impl<'a> Fields<'a> {
    fn new(rest: &'a [u8]) -> Fields<'a> {
        Fields { rest }
    }

    #[inline]
    fn byte(&mut self) -> Result<u8, RecordFault> {
        let (first, rest) = self.rest.split_first().ok_or(RecordFault::Truncated)?;
        self.rest = rest;
        Ok(*first)
    }

    #[inline]
    fn varint(&mut self) -> Result<i32, RecordFault> {
        Ok(varint::take_varint(&mut self.rest)?)
    }

    #[inline]
    fn varlong(&mut self) -> Result<i64, RecordFault> {
        Ok(varint::take_varlong(&mut self.rest)?)
    }

    #[inline]
    fn take(&mut self, size: usize) -> Result<&'a [u8], RecordFault> {
        let (bytes, rest) = self.rest.split_at_checked(size).ok_or(RecordFault::Truncated)?;
        self.rest = rest;
        Ok(bytes)
    }

    #[inline]
    fn nullable(&mut self) -> Result<Option<&'a [u8]>, RecordFault> {
        match usize::try_from(self.varint()?) {
            Ok(size) => self.take(size).map(Some),
            Err(_) => Ok(None),
        }
    }

    fn header(&mut self) -> Result<Header<'a>, RecordFault> {
        let key = self.nullable()?.ok_or(RecordFault::NullHeaderKey)?;
        Ok(Header { key, value: self.nullable()? })
    }
}

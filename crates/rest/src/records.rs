//! The records of one request. Their bytes share one buffer, so that a record needs no allocation of its own.

use std::ops::Range;

use milena_client::{Header, Record};

use crate::error::Result;

pub(crate) const MAX_RECORDS: usize = 50_000;
/// What a record takes besides its bytes: here, in its batch, as a delivery and in the response.
const RECORD_OVERHEAD_BYTES: usize = 200;
const HEADER_OVERHEAD_BYTES: usize = 128;

/// Ensures so many bytes of memory for the request in all.
pub(crate) type Reserve<'a> = &'a mut dyn FnMut(usize) -> Result<()>;

/// A part of [`Records::bytes`], or null.
pub(crate) type Field = Option<Range<usize>>;

#[derive(Debug, Default)]
pub(crate) struct Entry {
    pub(crate) key: Field,
    pub(crate) value: Field,
    pub(crate) partition: Option<i32>,
    pub(crate) timestamp: Option<i64>,
    pub(crate) headers: Vec<(String, Field)>,
}

impl Entry {
    /// The memory that its record takes besides [`Records::bytes`].
    pub(crate) fn size(&self) -> usize {
        let headers = self.headers.iter().map(|(name, _)| 2 * name.len() + HEADER_OVERHEAD_BYTES);
        RECORD_OVERHEAD_BYTES + headers.sum::<usize>()
    }
}

#[derive(Debug, Default)]
pub(crate) struct Records {
    pub(crate) bytes: Vec<u8>,
    pub(crate) entries: Vec<Entry>,
}

impl Records {
    pub(crate) fn add(&mut self, bytes: &[u8]) -> Range<usize> {
        self.add_with(|out| out.extend_from_slice(bytes))
    }

    pub(crate) fn add_with(&mut self, append: impl FnOnce(&mut Vec<u8>)) -> Range<usize> {
        let start = self.bytes.len();
        append(&mut self.bytes);
        start..self.bytes.len()
    }

    pub(crate) fn get(&self, field: &Field) -> Option<&[u8]> {
        field.clone().map(|range| &self.bytes[range])
    }

    /// The memory that they take until they are delivered, with their copy in the producer.
    pub(crate) fn size(&self) -> usize {
        self.bytes.capacity() + self.bytes.len() + self.entries.iter().map(Entry::size).sum::<usize>()
    }

    pub(crate) fn headers<'a>(&'a self, entry: &'a Entry) -> Vec<Header<'a>> {
        entry.headers.iter().map(|(name, value)| (name.as_str(), self.get(value))).collect()
    }

    pub(crate) fn record<'a>(&'a self, topic: &'a str, entry: &Entry, headers: &'a [Header<'a>]) -> Record<'a> {
        let mut record = Record::to(topic).headers(headers);
        record = self.get(&entry.key).map_or(record, |key| record.key(key));
        record = self.get(&entry.value).map_or(record, |value| record.value(value));
        record = entry.partition.map_or(record, |partition| record.partition(partition));
        entry.timestamp.map_or(record, |timestamp| record.timestamp(timestamp))
    }
}

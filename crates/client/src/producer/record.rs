//! A record to produce, and the metadata returned for it.

use std::sync::Arc;

/// A header of a record: its key and its value.
pub type Header<'a> = (&'a str, Option<&'a [u8]>);

/// A record to send. Everything is borrowed: its bytes are copied once, into the batch.
///
/// ```
/// use milena_client::Record;
///
/// let record = Record::to("orders").key(b"42").value(b"three apples").headers(&[("trace", Some(b"abc"))]);
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[must_use = "a record is sent by a producer"]
pub struct Record<'a> {
    pub(crate) topic: &'a str,
    pub(crate) partition: Option<i32>,
    pub(crate) timestamp: Option<i64>,
    pub(crate) key: Option<&'a [u8]>,
    pub(crate) value: Option<&'a [u8]>,
    pub(crate) headers: &'a [Header<'a>],
}

impl<'a> Record<'a> {
    /// Creates a record for a topic, without a key or value.
    pub fn to(topic: &'a str) -> Self {
        Self { topic, ..Self::default() }
    }

    /// Sets the partition. By default the key determines it, or the producer chooses one if there is no key.
    pub fn partition(mut self, partition: i32) -> Self {
        self.partition = Some(partition);
        self
    }

    /// Sets the timestamp, in milliseconds since the Unix epoch. The default is the time at which the record is passed
    /// to the producer.
    pub fn timestamp(mut self, timestamp: i64) -> Self {
        self.timestamp = Some(timestamp);
        self
    }

    /// Sets the key.
    pub fn key<B: AsRef<[u8]> + ?Sized>(mut self, key: &'a B) -> Self {
        self.key = Some(key.as_ref());
        self
    }

    /// Sets the value.
    pub fn value<B: AsRef<[u8]> + ?Sized>(mut self, value: &'a B) -> Self {
        self.value = Some(value.as_ref());
        self
    }

    /// Sets the headers, which keep their order.
    pub fn headers(mut self, headers: &'a [Header<'a>]) -> Self {
        self.headers = headers;
        self
    }

    /// An upper bound on the record's encoded size, excluding the batch header.
    pub(crate) fn size_bound(&self) -> usize {
        let field = |bytes: Option<&[u8]>| MAX_VARINT + bytes.map_or(0, <[u8]>::len);
        let headers = self.headers.iter().map(|(key, value)| field(Some(key.as_bytes())) + field(*value));
        MAX_OVERHEAD + field(self.key) + field(self.value) + headers.sum::<usize>()
    }
}

const MAX_VARINT: usize = 5;
/// The maximum encoded size of the length, attributes, timestamp delta, offset delta and header count.
const MAX_OVERHEAD: usize = 5 + 1 + 10 + 5 + 5;

/// Where a record was written.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RecordMetadata {
    /// Its topic.
    pub topic: Arc<str>,
    /// Its partition.
    pub partition: i32,
    /// Its offset, or `None` if the broker reports none: with `acks=0`, or for a duplicate.
    pub offset: Option<i64>,
    /// Its timestamp in milliseconds since the Unix epoch: the record's own, or the broker's if the topic uses
    /// `LogAppendTime`.
    pub timestamp: i64,
}

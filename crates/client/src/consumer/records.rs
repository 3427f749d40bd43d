//! [`ConsumerRecords`] and the borrowed view of a single record.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use milena_records::{Headers, Output, TimestampType};
use parking_lot::Mutex;

use crate::topic_partition::TopicPartition;

/// A record, borrowed from the fetched bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct ConsumerRecord<'a> {
    /// Its offset in the partition.
    pub offset: i64,
    /// Its timestamp, in Unix ms.
    pub timestamp: i64,
    /// Whether the producer or the broker set the timestamp.
    pub timestamp_type: TimestampType,
    /// False for message format 0 (Kafka before 0.10), which has no timestamps: `timestamp` is then -1, and `timestamp_type` is
    /// `CreateTime` in place of Java's `NO_TIMESTAMP_TYPE`.
    pub has_timestamp_type: bool,
    /// Epoch of the leader that wrote it, or `None` if the broker does not provide it.
    pub leader_epoch: Option<i32>,
    /// Its key.
    pub key: Option<&'a [u8]>,
    /// Its value; `None` in a tombstone.
    pub value: Option<&'a [u8]>,
    /// Its headers, which are decoded lazily.
    pub headers: Headers<'a>,
}

/// A record's location in the buffer, and metadata from its batch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Entry {
    pub(super) offset: i64,
    pub(super) timestamp: i64,
    pub(super) key: Field,
    pub(super) value: Field,
    pub(super) headers_at: u32,
    pub(super) headers: u32,
    pub(super) leader_epoch: i32,
    pub(super) timestamp_type: Option<TimestampType>,
}

/// A range of the buffer. A negative length means null.
#[derive(Debug, Clone, Copy)]
pub(super) struct Field {
    at: u32,
    len: i32,
}

impl Field {
    /// Locates `part`, a subslice of `data`. `data` is always smaller than 4 GiB.
    pub(super) fn of(part: Option<&[u8]>, data: &[u8]) -> Self {
        part.map_or(Self { at: 0, len: -1 }, |part| Self { at: offset_in(part, data), len: part.len() as i32 })
    }

    fn get(self, data: &[u8]) -> Option<&[u8]> {
        let (at, len) = (self.at as usize, usize::try_from(self.len).ok()?);
        Some(&data[at..at + len])
    }
}

/// The byte offset of `part`, a subslice of `data`.
pub(super) fn offset_in(part: &[u8], data: &[u8]) -> u32 {
    (part.as_ptr().addr() - data.as_ptr().addr()) as u32
}

/// The bytes of records.
#[derive(Debug)]
pub(super) enum Data {
    /// Borrowed from the fetch response.
    Fetched(Bytes),
    /// Decompressed bytes, which several portions may share.
    Decompressed(Arc<Output>),
}

impl Data {
    /// Returns another handle to the same bytes.
    pub(super) fn share(&self) -> Self {
        match self {
            Self::Fetched(bytes) => Self::Fetched(bytes.clone()),
            Self::Decompressed(output) => Self::Decompressed(Arc::clone(output)),
        }
    }

    fn bytes(&self) -> &[u8] {
        match self {
            Self::Fetched(bytes) => bytes,
            Self::Decompressed(output) => output.filled(),
        }
    }
}

/// One or more records of one partition, in offset order.
///
/// The records are borrowed views, with no per-record copy or allocation. Holding this value keeps the fetch response
/// in memory.
///
/// ```no_run
/// # async fn example(mut consumer: milena_client::Consumer) -> Result<(), milena_client::Error> {
/// let records = consumer.recv().await?;
/// println!("{} of {}", records.len(), records.topic_partition());
/// for record in &records {
///     println!("{}: {:?}", record.offset, record.value);
/// }
/// # Ok(())
/// # }
/// ```
pub struct ConsumerRecords {
    pub(super) partition: TopicPartition,
    pub(super) data: Data,
    pub(super) index: Vec<Entry>,
    pub(super) next_offset: i64,
    pub(super) pool: Arc<Pool>,
}

impl ConsumerRecords {
    /// The topic and partition of the records.
    pub fn topic_partition(&self) -> &TopicPartition {
        &self.partition
    }

    /// The topic name.
    pub fn topic(&self) -> &str {
        &self.partition.topic
    }

    /// The partition number.
    pub fn partition(&self) -> i32 {
        self.partition.partition
    }

    /// The offset to resume from after these records. It can exceed the last offset plus one if records were compacted
    /// or belong to an aborted transaction.
    pub fn next_offset(&self) -> i64 {
        self.next_offset
    }

    /// The number of records.
    #[expect(clippy::len_without_is_empty, reason = "there is at least one")]
    pub fn len(&self) -> usize {
        self.index.len()
    }

    /// The record at a zero-based index.
    pub fn get(&self, index: usize) -> Option<ConsumerRecord<'_>> {
        Some(view(self.index.get(index)?, self.data.bytes()))
    }

    /// Iterates over the records.
    pub fn iter(&self) -> ConsumerRecordIter<'_> {
        ConsumerRecordIter { entries: self.index.iter(), data: self.data.bytes() }
    }
}

impl fmt::Debug for ConsumerRecords {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let first = self.index.first().map(|entry| entry.offset);
        f.debug_struct("ConsumerRecords")
            .field("partition", &format_args!("{}", self.partition))
            .field("first_offset", &first)
            .field("len", &self.index.len())
            .field("next_offset", &self.next_offset)
            .finish_non_exhaustive()
    }
}

impl Drop for ConsumerRecords {
    fn drop(&mut self) {
        self.pool.put_index(std::mem::take(&mut self.index));
        self.pool.put_data(std::mem::replace(&mut self.data, Data::Fetched(Bytes::new())));
    }
}

impl<'a> IntoIterator for &'a ConsumerRecords {
    type Item = ConsumerRecord<'a>;
    type IntoIter = ConsumerRecordIter<'a>;

    fn into_iter(self) -> ConsumerRecordIter<'a> {
        self.iter()
    }
}

/// Iterator of [`ConsumerRecords`].
#[derive(Debug, Clone)]
pub struct ConsumerRecordIter<'a> {
    entries: std::slice::Iter<'a, Entry>,
    data: &'a [u8],
}

impl<'a> Iterator for ConsumerRecordIter<'a> {
    type Item = ConsumerRecord<'a>;

    #[inline]
    fn next(&mut self) -> Option<ConsumerRecord<'a>> {
        Some(view(self.entries.next()?, self.data))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.entries.size_hint()
    }
}

impl DoubleEndedIterator for ConsumerRecordIter<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        Some(view(self.entries.next_back()?, self.data))
    }
}

impl ExactSizeIterator for ConsumerRecordIter<'_> {}
impl std::iter::FusedIterator for ConsumerRecordIter<'_> {}

#[inline]
fn view<'a>(entry: &Entry, data: &'a [u8]) -> ConsumerRecord<'a> {
    ConsumerRecord {
        offset: entry.offset,
        timestamp: entry.timestamp,
        timestamp_type: entry.timestamp_type.unwrap_or_default(),
        has_timestamp_type: entry.timestamp_type.is_some(),
        leader_epoch: (entry.leader_epoch >= 0).then_some(entry.leader_epoch),
        key: entry.key.get(data),
        value: entry.value.get(data),
        headers: Headers::new(entry.headers as usize, &data[entry.headers_at as usize..]),
    }
}

/// Buffers from dropped records, kept for reuse.
#[derive(Debug, Default)]
pub(super) struct Pool {
    indexes: Mutex<Vec<Vec<Entry>>>,
    outputs: Mutex<Vec<Arc<Output>>>,
}

/// Maximum pooled buffers of each kind.
const MAX_POOLED_BUFFERS: usize = 4;
/// Buffers larger than this many bytes are freed instead of pooled.
const MAX_POOLED_BYTES: usize = 4 << 20;

impl Pool {
    /// An empty index.
    pub(super) fn index(&self) -> Vec<Entry> {
        self.indexes.lock().pop().unwrap_or_default()
    }

    /// An empty decompression buffer.
    pub(super) fn output(&self) -> Arc<Output> {
        self.outputs.lock().pop().unwrap_or_default()
    }

    pub(super) fn put_index(&self, mut index: Vec<Entry>) {
        index.clear();
        let size = index.capacity() * size_of::<Entry>();
        put(&self.indexes, index, size);
    }

    /// Returns a decompression buffer to the pool, unless it is still shared.
    pub(super) fn put_data(&self, data: Data) {
        let Data::Decompressed(mut output) = data else { return };
        if let Some(unshared) = Arc::get_mut(&mut output) {
            unshared.clear();
            let size = output.capacity();
            put(&self.outputs, output, size);
        }
    }
}

fn put<T>(pieces: &Mutex<Vec<T>>, piece: T, size: usize) {
    let mut pieces = pieces.lock();
    if size > 0 && size <= MAX_POOLED_BYTES && pieces.len() < MAX_POOLED_BUFFERS {
        pieces.push(piece);
    }
}

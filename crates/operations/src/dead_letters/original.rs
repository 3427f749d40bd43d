//! Reads the record that is to be copied or returned.

use std::ops::ControlFlow;

use milena_client::{Compression, Header, Record, Topic, TopicPartition};
use milena_memory::{Lease, Share};

use super::{Access, DeadLetter, Error};
use crate::batches::{COPIES, StoredRecord, Visibility, copy_bytes};

/// Bounds the memory of a copy, since an empty header is stored in two bytes.
const MAX_HEADERS: usize = 10_000;

/// A partition and an offset.
pub type Place = (i32, i64);
/// A header's name and value.
pub type OwnedHeader = (String, Option<Vec<u8>>);

/// The contents of a record to produce.
#[derive(Default)]
pub struct Outgoing {
    /// `None` is null.
    pub key: Option<Vec<u8>>,
    /// `None` is null.
    pub value: Option<Vec<u8>>,
    /// In their order.
    pub headers: Vec<OwnedHeader>,
    /// That of the original, which may not fit its topic uncompressed.
    pub compression: Compression,
}

impl Outgoing {
    fn copy_of(stored: &StoredRecord<'_>) -> Result<Self, Error> {
        let record = &stored.record;
        if stored.visibility == Visibility::Control {
            return Err(Error::Uncopyable("it is a transaction marker"));
        }
        if record.headers.len() > MAX_HEADERS {
            return Err(Error::Uncopyable("it has more than 10000 headers"));
        }

        let headers = record.headers.iter().map(|header| {
            let name =
                str::from_utf8(header.key).map_err(|_| Error::Uncopyable("the name of a header is not UTF-8"))?;
            Ok((name.to_owned(), header.value.map(<[u8]>::to_vec)))
        });
        Ok(Self {
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
            headers: headers.collect::<Result<_, Error>>()?,
            compression: stored.batch.and_then(|batch| batch.compression()).unwrap_or_default(),
        })
    }

    /// The headers, as [`to`](Self::to) takes them.
    pub fn header_slices(&self) -> Vec<Header<'_>> {
        self.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref())).collect()
    }

    /// The record for a producer.
    pub fn to<'a>(&'a self, topic: &'a str, partition: Option<i32>, headers: &'a [Header<'a>]) -> Record<'a> {
        let mut record = Record::to(topic).headers(headers);
        if let Some(key) = &self.key {
            record = record.key(key);
        }
        if let Some(value) = &self.value {
            record = record.value(value);
        }
        if let Some(partition) = partition {
            record = record.partition(partition);
        }
        record
    }
}

/// A stored record, with the place where a copy belongs.
pub struct Original {
    /// Its contents.
    pub record: Outgoing,
    /// Its own topic, or for a restored dead letter that of its source.
    pub topic: String,
    /// The partition in that topic.
    pub partition: Option<i32>,
    /// Where it was read.
    pub(super) place: Place,
    pub(super) letter: Option<DeadLetter>,
    is_restored: bool,
    timestamp: i64,
    /// For the record, and its copies on the way to a broker.
    memory: Lease,
}

impl Original {
    /// Reads exactly this offset.
    pub async fn read(access: &Access, topic: &str, (partition, offset): Place) -> Result<Self, Error> {
        let at = TopicPartition::new(topic, partition);
        if access.topic(topic).await?.partition(partition).is_none() {
            return Err(Error::NoRecord(at, offset));
        }

        let mut fetched = access.fetch_one(&at, offset).await?;
        let memory = access.memory.clone();
        let read = move || {
            let mut found = None;
            fetched.visit::<Error>(offset..offset.saturating_add(1), &mut |stored| {
                found = Some(Self::of(&at, stored, &memory)?);
                Ok(ControlFlow::Break(()))
            })?;
            found.ok_or(Error::NoRecord(at, offset))
        };
        access.decode(read).await
    }

    /// The visit of `stored` has leased the memory for the copies, and ends right after this takes it over.
    pub(super) fn of(at: &TopicPartition, stored: &StoredRecord<'_>, share: &Share) -> Result<Self, Error> {
        let mut memory = share.empty();
        memory.resize(COPIES * copy_bytes(&stored.record));
        Ok(Self {
            record: Outgoing::copy_of(stored)?,
            topic: at.topic.to_string(),
            partition: Some(at.partition),
            place: (at.partition, stored.offset),
            letter: DeadLetter::of(stored.record.headers),
            is_restored: false,
            timestamp: stored.timestamp,
            memory,
        })
    }

    /// The record as it was before it became a dead letter.
    pub async fn restore(mut self, access: &Access) -> Result<Self, Error> {
        if self.is_restored {
            return Ok(self);
        }
        let letter = self.letter.take().ok_or(Error::NoTopic)?;

        let source = if letter.is_partial() { self.source(access, &letter).await } else { Ok(None) };
        match source {
            Ok(Some(source)) => {
                self.record = source.record;
                self.memory = source.memory;
            }
            Err(error) if error.is_outage() => return Err(error),
            failed if letter.is_partial() && !self.has_contents() => {
                return Err(Error::NoSource(failed.err().map(Box::new)));
            }
            _ => self.record.headers.retain(|(name, _)| !letter.has_added(name)),
        }
        Ok(Self {
            topic: letter.topic.clone(),
            partition: letter.partition,
            letter: Some(letter),
            is_restored: true,
            ..self
        })
    }

    /// `None` if the letter names no offset, or another record is there, as in a topic that was created again.
    async fn source(&self, access: &Access, letter: &DeadLetter) -> Result<Option<Self>, Error> {
        let Some(place) = letter.partition.zip(letter.offset) else { return Ok(None) };
        let source = Self::read(access, &letter.topic, place).await?;
        let is_same = if self.has_contents() {
            source.record.key == self.record.key && source.record.value == self.record.value
        } else {
            source.timestamp <= self.timestamp
        };
        Ok(is_same.then_some(source))
    }

    fn has_contents(&self) -> bool {
        self.record.key.is_some() || self.record.value.is_some()
    }

    /// The original's partition, if `topic` is its topic and has it. Clients differ in how they map keys to partitions.
    pub fn partition_in(&self, topic: &Topic) -> Option<i32> {
        self.partition.filter(|index| *topic.name == *self.topic && topic.partition(*index).is_some())
    }

    /// The topic to which it returns, if it is a dead letter.
    pub(super) fn destination(&self) -> Option<&str> {
        if self.is_restored { Some(&self.topic) } else { self.letter.as_ref().map(|letter| letter.topic.as_str()) }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.memory.bytes()
    }
}

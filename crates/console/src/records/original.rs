//! Reads the record that is to be copied or returned.

use std::ops::ControlFlow;
use std::sync::Arc;

use milena_client::{Topic, TopicPartition};
use milena_memory::Lease;

use super::dead_letter::DeadLetter;
use super::fetch::{COPIES, blocking, copy_bytes, reader};
use super::outgoing::Outgoing;
use crate::context::Context;
use crate::error::{PageError, Result};
use crate::internal_topics;

pub(crate) struct Original {
    pub(crate) record: Outgoing,
    /// Where it belongs: for a returned dead letter, its source.
    pub(crate) topic: String,
    pub(crate) partition: Option<i32>,
    timestamp: i64,
    letter: Option<DeadLetter>,
    /// For the record, and its copies on the way to a broker.
    memory: Lease,
}

/// Parses `PARTITION:OFFSET`.
pub(crate) fn parse_place(text: &str) -> Result<(i32, i64)> {
    let place = text.split_once(':').and_then(|(partition, offset)| partition.parse().ok().zip(offset.parse().ok()));
    place.ok_or_else(|| PageError::invalid(format!("`{text}` is not a partition and an offset, such as 0:42.")))
}

/// The topic for a copy. Any producer can name one in a dead letter's headers, so it must not hold the cluster's state.
pub(crate) async fn destination(cx: &Context, name: &str) -> Result<Arc<Topic>> {
    internal_topics::reject(name)?;
    let topic = cx.client().topic(name, false).await.map_err(PageError::from);
    topic.map_err(|error| PageError::new(error.status, format!("Topic {name}: {error}")))
}

impl Original {
    /// Reads exactly this offset.
    pub(crate) async fn read(cx: &Context, topic: &str, (partition, offset): (i32, i64)) -> Result<Self> {
        let at = TopicPartition::new(topic, partition);
        let missing = PageError::not_found(format!("{at} has no record at offset {offset}."));
        if cx.client().topic(topic, false).await?.partition(partition).is_none() {
            return Err(missing);
        }
        let memory = cx.options.read_memory().clone();
        let mut fetched = reader(cx.client(), &memory).fetch(&at, offset, 1).await?;
        let read = move || {
            let mut found = None;
            let mut bytes = 0;
            fetched.visit::<PageError>(offset..offset.saturating_add(1), &mut |stored| {
                bytes = COPIES * copy_bytes(&stored.record);
                found = Some(Self {
                    record: Outgoing::copy_of(stored)?,
                    topic: at.topic.to_string(),
                    partition: Some(partition),
                    timestamp: stored.timestamp,
                    letter: DeadLetter::of(stored.record.headers),
                    memory: memory.empty(),
                });
                Ok(ControlFlow::Break(()))
            })?;
            let mut original = found.ok_or(missing)?;
            original.memory = fetched.into_lease(bytes);
            Ok(original)
        };
        blocking(read).await
    }

    pub(crate) fn is_dead_letter(&self) -> bool {
        self.letter.is_some()
    }

    /// The record as it was before it became a dead letter.
    pub(crate) async fn restore(mut self, cx: &Context) -> Result<Self> {
        let letter = self.letter.take().ok_or_else(|| PageError::invalid("No header names the record's topic."))?;
        if letter.is_partial() {
            let has_contents = self.record.key.is_some() || self.record.value.is_some();
            match self.source(cx, &letter, has_contents).await {
                Ok(source) => return Ok(source),
                Err(error) if error.is_outage() => return Err(error),
                Err(_) if has_contents => {}
                Err(error) => {
                    let message =
                        format!("The dead letter has no key or value, and its source cannot be read: {error}");
                    return Err(PageError::new(error.status, message));
                }
            }
        }
        self.record.headers.retain(|(name, _)| !letter.has_added(name));
        Ok(Self { topic: letter.topic, partition: letter.partition, ..self })
    }

    async fn source(&self, cx: &Context, letter: &DeadLetter, has_contents: bool) -> Result<Self> {
        let place = letter.partition.zip(letter.offset).ok_or_else(|| PageError::invalid("It names no offset."))?;
        let source = Self::read(cx, &letter.topic, place).await?;
        // A topic that was created again has another record at this offset.
        let is_same = if has_contents {
            source.record.key == self.record.key && source.record.value == self.record.value
        } else {
            source.timestamp <= self.timestamp
        };
        is_same.then_some(source).ok_or_else(|| PageError::not_found("The record at its offset is newer than it."))
    }

    /// The original's partition, if `topic` is its topic and has it. Clients differ in how they map keys to partitions.
    pub(crate) fn partition_in(&self, topic: &Topic) -> Option<i32> {
        self.partition.filter(|index| *topic.name == *self.topic && topic.partition(*index).is_some())
    }
}

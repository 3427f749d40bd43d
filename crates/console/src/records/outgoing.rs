//! Produces the records that a visitor has entered or copied.

use std::time::Duration;

use milena_client::{Compression, Producer, Record, RecordMetadata};
use milena_operations::batches::{StoredRecord, Visibility};
use milena_schema::Part;

use crate::context::Context;
use crate::error::{PageError, Result};

/// Bounds the memory of a copy, since an empty header is stored in two bytes.
const MAX_HEADERS: usize = 10_000;

pub(crate) type Header = (String, Option<Vec<u8>>);

/// The contents of a record to produce.
#[derive(Default)]
pub(crate) struct Outgoing {
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) value: Option<Vec<u8>>,
    pub(crate) headers: Vec<Header>,
    /// That of the original, which may not fit its topic uncompressed.
    pub(crate) compression: Compression,
}

impl Outgoing {
    pub(crate) fn copy_of(stored: &StoredRecord<'_>) -> Result<Self> {
        let impossible = |reason: &str| PageError::invalid(format!("The record cannot be copied: {reason}."));
        let record = &stored.record;
        if stored.visibility == Visibility::Control {
            return Err(impossible("it is a transaction marker"));
        }
        if record.headers.len() > MAX_HEADERS {
            return Err(impossible(&format!("it has more than {MAX_HEADERS} headers")));
        }
        let headers = record.headers.iter().map(|header| {
            let name = str::from_utf8(header.key).map_err(|_| impossible("the name of a header is not UTF-8"))?;
            Ok((name.to_owned(), header.value.map(<[u8]>::to_vec)))
        });
        Ok(Self {
            key: record.key.map(<[u8]>::to_vec),
            value: record.value.map(<[u8]>::to_vec),
            headers: headers.collect::<Result<_>>()?,
            compression: stored.batch.and_then(|batch| batch.compression()).unwrap_or_default(),
        })
    }

    pub(crate) fn bytes(&self, part: Part) -> Option<&[u8]> {
        if part == Part::Key { self.key.as_deref() } else { self.value.as_deref() }
    }
}

/// Sends one record at a time, within the time of a page. It must be closed.
#[derive(Default)]
pub(crate) struct Sender(Vec<(Compression, Producer)>);

impl Sender {
    pub(crate) async fn send(
        &mut self,
        cx: &Context,
        topic: &str,
        partition: Option<i32>,
        outgoing: &Outgoing,
    ) -> Result<RecordMetadata> {
        let headers: Vec<_> = outgoing.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref())).collect();
        let mut record = Record::to(topic).headers(&headers);
        if let Some(key) = &outgoing.key {
            record = record.key(key);
        }
        if let Some(value) = &outgoing.value {
            record = record.value(value);
        }
        if let Some(partition) = partition {
            record = record.partition(partition);
        }
        let producer = self.producer(cx, outgoing.compression)?;
        let delivered = tokio::time::timeout(cx.cluster().time_left(), async { producer.send(&record).await?.await });
        let unknown = |_| PageError::internal("The record was not acknowledged in time. It may have been written.");
        Ok(delivered.await.map_err(unknown)??)
    }

    fn producer(&mut self, cx: &Context, compression: Compression) -> Result<Producer> {
        if let Some((_, producer)) = self.0.iter().find(|(codec, _)| *codec == compression) {
            return Ok(producer.clone());
        }
        let builder = cx.client().producer().linger(Duration::ZERO).auto_create_topics(false).compression(compression);
        // The record is in memory already, and its topic limits its size.
        let producer = builder.set("max.request.size", &i32::MAX.to_string())?.build()?;
        self.0.push((compression, producer.clone()));
        Ok(producer)
    }

    pub(crate) async fn close(self) {
        for (_, producer) in self.0 {
            producer.close(Duration::ZERO).await;
        }
    }
}

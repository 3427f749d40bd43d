//! Reads topics with the login, the memory and the threads of the caller.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use milena_client::admin::OffsetSpec;
use milena_client::{Admin, Topic, TopicPartition};
use milena_memory::{Budget, Share, Use};
use milena_protocol::ErrorCode;
use tokio::sync::oneshot;

use super::Error;
use crate::SCHEMAS_TOPIC;
use crate::batches::{Fetched, ReadError, Reader, StoredRecord, Unreadable, Visibility, copy_bytes};
use crate::internal_records::InternalTopic;

const MAX_FETCH_BYTES: usize = 1 << 20;

/// Work that decompresses records.
pub type Job = Box<dyn FnOnce() + Send>;

/// What the caller lends for its reads and writes.
#[derive(Clone)]
pub struct Access {
    /// Has the caller's login and deadline.
    pub admin: Admin,
    /// For the fetched batches, the letters and the receipts.
    pub memory: Share,
    /// Runs a job where it holds up no other work.
    pub run: fn(Job) -> LocalBoxFuture<'static, ()>,
}

/// The result of one fetch.
pub(super) struct Chunk<T> {
    pub(super) items: Vec<T>,
    /// Where to continue. It has not advanced at an open transaction.
    pub(super) next: i64,
}

impl Access {
    /// For a command, which has its process to itself.
    pub fn standalone(admin: &Admin) -> Self {
        let memory = Budget::default().share(Use::HttpReads).clone();
        Self { admin: admin.clone(), memory, run: |job| Box::pin(async move { job() }) }
    }

    /// The topic for a copy. Any producer can name one in a dead letter's headers, so it must not hold the cluster's state.
    pub async fn destination(&self, name: &str) -> Result<Arc<Topic>, Error> {
        reject_internal(name)?;
        self.topic(name).await
    }

    pub(super) async fn topic(&self, name: &str) -> Result<Arc<Topic>, Error> {
        self.admin.client().topic(name, false).await.map_err(Error::of_topic(name))
    }

    /// The cached metadata may be that of a deleted topic with this name.
    pub(super) async fn fresh_topic(&self, name: &str) -> Result<Arc<Topic>, Error> {
        if let Some(cached) = self.admin.client().known().topic(name) {
            cached.expire();
        }
        self.topic(name).await
    }

    /// Limit on the copies that wait for their turn. The rest of the memory is for the next fetch.
    pub(super) fn max_held_bytes(&self) -> usize {
        self.memory.limit() / 16
    }

    /// From the log start offset to the high watermark.
    pub(super) async fn offsets(&self, at: &TopicPartition) -> Result<Range<i64>, Error> {
        let list = async |spec| {
            let listed = self.admin.list_offsets(vec![(at.clone(), spec)]).await.pop();
            let (_, listed) = listed.ok_or(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)?;
            Ok::<_, milena_client::Error>(listed?.offset.ok_or(ErrorCode::OFFSET_NOT_AVAILABLE)?)
        };
        let start = list(OffsetSpec::Earliest).await.map_err(Error::of_topic(&at.topic))?;
        let end = list(OffsetSpec::Latest).await.map_err(Error::of_topic(&at.topic))?;
        Ok(start..end)
    }

    /// Fetches the batch that has this offset, whatever its transaction's state.
    pub(super) async fn fetch_one(&self, at: &TopicPartition, offset: i64) -> Result<Fetched, Error> {
        Reader::copying(self.admin.client(), &self.memory).fetch(at, offset, 1).await.map_err(read_error(at))
    }

    /// Fetches once, and keeps what `convert` makes of the committed records.
    pub(super) async fn read_committed<T: Send + 'static>(
        &self,
        at: &TopicPartition,
        range: Range<i64>,
        convert: impl Fn(&StoredRecord<'_>) -> Option<T> + Send + 'static,
    ) -> Result<Chunk<T>, Error> {
        let reader = Reader::copying(self.admin.client(), &self.memory);
        let mut fetched = reader.fetch_committed(at, range.start, MAX_FETCH_BYTES).await.map_err(read_error(at))?;
        if fetched.bytes.is_empty() {
            return Ok(Chunk { items: Vec::new(), next: fetched.last_stable_offset().clamp(range.start, range.end) });
        }

        let max_bytes = self.max_held_bytes();
        let read = move || {
            let mut items = Vec::new();
            let mut bytes = 0;
            let next = fetched.visit::<Unreadable>(range, &mut |stored| {
                if stored.visibility == Visibility::Visible
                    && let Some(item) = convert(stored)
                {
                    items.push(item);
                    bytes += size_of::<T>() + copy_bytes(&stored.record);
                }
                Ok(if bytes < max_bytes { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
            })?;
            Ok(Chunk { items, next })
        };
        self.decode(read).await
    }

    pub(super) async fn decode<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (sender, receiver) = oneshot::channel();
        (self.run)(Box::new(move || drop(sender.send(work())))).await;
        receiver.await.map_err(|_| Error::Decoding)?
    }
}

/// By name, because brokers do not mark all such topics as internal.
pub(super) fn reject_internal(name: &str) -> Result<(), Error> {
    if name == SCHEMAS_TOPIC || InternalTopic::named(name).is_some() {
        return Err(Error::Internal(name.to_owned()));
    }
    Ok(())
}

fn read_error(at: &TopicPartition) -> impl Fn(ReadError) -> Error {
    |error| match error {
        ReadError::Client(error) => Error::of_topic(&at.topic)(error),
        ReadError::Memory(error) => error.into(),
    }
}

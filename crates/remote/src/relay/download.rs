//! A follower's downloads: one request for each object that a response points to.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use futures_util::future::{LocalBoxFuture, try_join_all};
use milena_protocol::messages::fetch_response::RelayPointer;
use milena_replica::fetcher::{RelayStore, RelayedRecords};
use milena_types::{BrokerId, Offset};
use tokio::sync::OwnedSemaphorePermit;

use super::{LATE, Relay, object, within};

/// A download, which counts towards the buffer until its records are appended.
struct Section {
    bytes: Bytes,
    _memory: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Section {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl RelayStore for Relay {
    fn is_usable(&self, leader: BrokerId) -> bool {
        self.downloads.backoff(leader, |backoff| backoff.retry_at) <= self.env.monotonic()
    }

    fn download<'a>(&'a self, leader: BrokerId, pointers: &'a [RelayPointer]) -> LocalBoxFuture<'a, RelayedRecords> {
        Box::pin(async move {
            let outcome = within(LATE, self.get(leader, pointers)).await;
            self.downloads.record(leader, outcome.as_ref().err(), self.env.monotonic());
            outcome.unwrap_or_default()
        })
    }
}

impl Relay {
    async fn get(&self, leader: BrokerId, pointers: &[RelayPointer]) -> io::Result<RelayedRecords> {
        let objects = || pointers.chunk_by(|one, other| one.object == other.object);
        // All at once, because fetchers that each had a part could wait for each other.
        let mut memory =
            self.downloads.reserve(objects().map(|it| extent(it).len()).fold(0, usize::saturating_add)).await?;
        let downloads = try_join_all(objects().map(async |pointers| {
            let key = self.key(leader, pointers[0].object)?;
            let Range { start, end } = extent(pointers);
            self.downloads.requests.add(1);
            match self.store.objects().get_transient(&key, start as u64..end as u64).await {
                Ok(download) => Ok((key, download.bytes)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    Err(io::Error::other(format!("{} lacks {key}; broker {leader} may have another store", self.store)))
                }
                Err(error) => Err(error),
            }
        }));
        let mut records = RelayedRecords::new();
        for (pointers, (key, bytes)) in objects().zip(downloads.await?) {
            let extent = extent(pointers);
            let section = Bytes::from_owner(Section { bytes, _memory: memory.split(extent.len()) });
            for pointer in pointers {
                let Range { start, end } = range(pointer);
                let within = start - extent.start..end - extent.start;
                let bytes = object::verified(&key, &section, within, pointer.checksum.cast_unsigned())?;
                records
                    .entry((pointer.topic_id, pointer.partition))
                    .or_default()
                    .push((Offset(pointer.first_offset), bytes));
            }
        }
        Ok(records)
    }
}

fn range(pointer: &RelayPointer) -> Range<usize> {
    let start = pointer.position as usize;
    start..start.saturating_add(pointer.length as usize)
}

/// The part of an object that has all of these.
fn extent(pointers: &[RelayPointer]) -> Range<usize> {
    pointers
        .iter()
        .map(range)
        .reduce(|one, other| one.start.min(other.start)..one.end.max(other.end))
        .unwrap_or_default()
}

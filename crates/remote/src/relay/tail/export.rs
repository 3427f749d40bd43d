//! Turns a tail into ordinary remote segments. It needs no disk, which a pod may lack.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use milena_log::{RemoteState, SegmentBuilder};
use milena_runtime::Env;
use milena_types::{BrokerId, Offset};

use super::{Located, SEGMENT_BYTES, Tail};
use crate::layout::{SegmentData, SegmentStore, corrupt, is_lasting};
use crate::read::buffer::Buffer;
use crate::relay::object;
use crate::retry::retry;
use crate::segment::{RemoteSegment, TopicIdPartition};

/// The ranges of one partition that are downloaded at a time.
const CONCURRENCY: usize = 16;

/// How far a tail was exported.
pub struct Exported {
    /// The state at the end of the partition's records, if it has any.
    pub state: Option<RemoteState>,
    /// The fault of the range at which the tail has ended early.
    pub fault: Option<io::Error>,
}

impl Tail {
    /// Uploads the tail's segments in order, so that the store has a shorter log after an error.
    ///
    /// # Errors
    /// The store's, once they have lasted for `patience`.
    pub async fn export(
        &self,
        env: &Env,
        store: &SegmentStore,
        partition: &TopicIdPartition,
        patience: Duration,
    ) -> io::Result<Exported> {
        let mut builder = self.state.as_ref().map(SegmentBuilder::after).unwrap_or_default();
        let mut state = self.state.clone();
        let mut upload = async |builder: &mut SegmentBuilder| {
            let in_memory = |bytes: Vec<u8>| Buffer(vec![bytes.into()]).into_file(&Arc::default());
            let Some((export, after)) = builder.finish(env.now_ms(), in_memory) else { return Ok(()) };
            state = Some(after);
            let segment = RemoteSegment::new_copy(partition.clone(), &export, BrokerId(-1), env)?;
            let data = SegmentData::from(export);
            retry(patience, async |_| store.upload(&segment, data.clone()).await).await.map(drop)
        };
        let log_start = self.state.is_none().then_some(self.start);
        let read = async |range| retry(patience, async |_| read(store, range, log_start).await).await;
        let mut downloads = stream::iter(&self.ranges).map(read).buffered(CONCURRENCY);
        let fault = loop {
            let records = match downloads.next().await {
                None => break None,
                Some(Err(error)) if is_lasting(&error) => break Some(error),
                Some(records) => records?,
            };
            for batch in milena_records::batches(&records) {
                let batch = batch.map_err(io::Error::other)?;
                if !builder.admits(&batch, SEGMENT_BYTES as usize) {
                    upload(&mut builder).await?;
                }
                builder.push(&batch)?;
            }
        };
        upload(&mut builder).await?;
        Ok(Exported { state, fault })
    }

    /// Drops the batch that a lowered end falls into. A log is truncated by whole batches, so all of it was discarded.
    pub(super) async fn end_with_whole_batch(&mut self, store: &SegmentStore, patience: Duration) -> io::Result<()> {
        let Some(last) = self.ranges.last_mut().filter(|last| last.may_end_in_batch) else { return Ok(()) };
        let bytes = match retry(patience, async |_| download(store, last).await).await {
            // The export reports it.
            Err(error) if is_lasting(&error) => return Ok(()),
            bytes => bytes?,
        };

        let offsets = &mut last.entry.offsets;
        let ends = milena_records::any_batches(&bytes).flatten().map(|batch| Offset(batch.next_offset()));
        offsets.end = ends.take_while(|end| *end <= offsets.end).last().unwrap_or(offsets.start);
        self.ranges.pop_if(|last| last.entry.offsets.is_empty());
        Ok(())
    }
}

/// The batches of a range that have its chosen offsets. Only the start of the log can be inside of one.
async fn read(store: &SegmentStore, range: &Located, log_start: Option<Offset>) -> io::Result<Bytes> {
    let bytes = download(store, range).await?;
    let batches = || milena_records::any_batches(&bytes).flatten();
    let offsets = &range.entry.offsets;

    let is_boundary = |offset: Offset| batches().any(|it| [it.base_offset(), it.next_offset()].contains(&offset.0));
    if !is_boundary(offsets.end) || !(Some(offsets.start) == log_start || is_boundary(offsets.start)) {
        return Err(corrupt(&range.key, "has batches that overlap those of another object"));
    }

    let size_below = |offset: Offset| -> usize {
        batches().take_while(|batch| batch.next_offset() <= offset.0).map(|batch| batch.size()).sum()
    };
    Ok(bytes.slice(size_below(offsets.start)..size_below(offsets.end)))
}

/// All batches of a range.
async fn download(store: &SegmentStore, Located { entry, key, .. }: &Located) -> io::Result<Bytes> {
    let download =
        store.objects().get(key, entry.bytes()).await.map_err(|error| milena_objects::with_key(error, key))?;
    object::verified(key, &download.bytes, 0..entry.length as usize, entry.checksum)
}

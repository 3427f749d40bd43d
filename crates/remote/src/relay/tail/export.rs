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
use crate::layout::{SegmentData, SegmentStore, is_lasting};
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
        let download = async |range| retry(patience, async |_| read(store, range).await).await;
        let mut downloads = stream::iter(&self.ranges).map(download).buffered(CONCURRENCY);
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
}

/// The batches of a range that have its chosen offsets.
async fn read(store: &SegmentStore, Located { entry, key, .. }: &Located) -> io::Result<Bytes> {
    let download =
        store.objects().get(key, entry.bytes()).await.map_err(|error| milena_objects::with_key(error, key))?;
    let bytes = object::verified(key, &download.bytes, 0..entry.length as usize, entry.checksum)?;
    let size_below = |offset: Offset| -> usize {
        let batches = milena_records::any_batches(&bytes).flatten();
        batches.take_while(|batch| batch.next_offset() <= offset.0).map(|batch| batch.size()).sum()
    };
    Ok(bytes.slice(size_below(entry.offsets.start)..size_below(entry.offsets.end)))
}

//! Downloads the ranges of tails. An object has those of many partitions, and gets one request for all of them.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use milena_types::Offset;

use super::{Located, RelayedRecords};
use crate::layout::{SegmentStore, is_lasting};
use crate::relay::object;
use crate::retry::retry;

/// The objects that are downloaded at a time.
const CONCURRENCY: usize = 16;

/// All batches of each of the ranges.
pub(super) async fn download(store: &SegmentStore, ranges: &[&Located], patience: Duration) -> Vec<io::Result<Bytes>> {
    let mut by_object = BTreeMap::<&str, Vec<usize>>::new();
    for (index, range) in ranges.iter().enumerate() {
        by_object.entry(&range.key).or_default().push(index);
    }

    let of_object = async |(key, indexes): (&str, Vec<usize>)| {
        let parts = indexes.iter().map(|index| ranges[*index].entry.bytes());
        let extent = parts.reduce(|one, other| one.start.min(other.start)..one.end.max(other.end)).unwrap_or_default();
        let download = retry(patience, async |_| store.objects().get(key, extent.clone()).await).await;
        let bytes = download.map(|it| it.bytes).map_err(|error| milena_objects::with_key(error, key));

        let part = |index: usize| {
            let entry = &ranges[index].entry;
            let start = (entry.position - extent.start) as usize;
            let within = start..start.saturating_add(entry.length as usize);
            // A copy, so that a few small ranges do not keep a whole object in memory.
            Ok(Bytes::copy_from_slice(&object::verified(key, bytes.as_ref().map_err(copy)?, within, entry.checksum)?))
        };
        Vec::from_iter(indexes.into_iter().map(|index| (index, part(index))))
    };

    let mut parts = stream::iter(by_object).map(of_object).buffer_unordered(CONCURRENCY).concat().await;
    parts.sort_unstable_by_key(|(index, _)| *index);
    parts.into_iter().map(|(_, part)| part).collect()
}

/// An error with the same text, which is lasting or withheld if the original is.
fn copy(error: &io::Error) -> io::Error {
    let kind = if milena_objects::is_unreadable(error) {
        io::ErrorKind::PermissionDenied
    } else if is_lasting(error) {
        error.kind()
    } else {
        io::ErrorKind::Other
    };
    io::Error::new(kind, error.to_string())
}

impl RelayedRecords {
    /// Drops the batch that a lowered end falls into. A log is truncated by whole batches, so all of it was discarded.
    pub(super) async fn end_with_whole_batch(&mut self, store: &SegmentStore, patience: Duration) -> io::Result<()> {
        let Some(last) = self.ranges.last_mut().filter(|last| last.may_end_in_batch) else { return Ok(()) };
        let bytes = match download(store, &[last], patience).await.remove(0) {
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

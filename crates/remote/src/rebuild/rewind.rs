//! The state of a log within a remote segment, which has a snapshot only of its end.

use std::io;
use std::ops::Range;

use milena_log::{ProducerReplay, RemoteState};
use milena_records::any_batches;
use milena_types::Offset;

use super::state_after;
use crate::layout::{Scan, SegmentStore, corrupt};
use crate::lineage::Lineage;
use crate::segment::{RemoteSegment, SegmentState};

/// Takes the state after one of a partition's `segments` back to `end`, if that is earlier. Replays the batches up to there,
/// from the last snapshot in the lineage or else from the first remote record.
///
/// # Errors
/// The store's, or `InvalidData`.
pub async fn rewind(
    store: &SegmentStore,
    segments: &[&RemoteSegment],
    state: RemoteState,
    end: Offset,
) -> io::Result<RemoteState> {
    if state.next_offset() <= end {
        return Ok(state);
    }

    let lineage = Lineage::new(state.epochs(), end);
    let mut producers = ProducerReplay::default();
    let mut replayed = Vec::new();
    let mut start = end;
    while let Some(segment) = shortest(segments, lineage, start - 1) {
        if lineage.contains(segment) {
            producers = ProducerReplay::after(&state_after(store, segment).await?);
            start = segment.last_offset + 1;
            break;
        }
        replayed.push((segment, start));
        start = segment.start_offset;
    }

    while let Some((segment, to)) = replayed.pop() {
        producers = replay(store, segment, start..to, producers).await?;
        start = start.max(to);
    }
    Ok(state.rewound(end, &producers))
}

/// The segment with the lineage's record at `offset`. The rest of a longer copy may be of another lineage.
fn shortest<'s>(segments: &[&'s RemoteSegment], lineage: Lineage<'_>, offset: Offset) -> Option<&'s RemoteSegment> {
    let epoch = lineage.epoch_at(offset)?;
    let has_record = |segment: &&RemoteSegment| {
        segment.state == SegmentState::CopyFinished
            && segment.start_offset <= offset
            && Lineage::of_segment(segment).epoch_at(offset) == Some(epoch)
    };
    segments.iter().copied().filter(has_record).min_by_key(|segment| segment.last_offset)
}

async fn replay(
    store: &SegmentStore,
    segment: &RemoteSegment,
    Range { start, end }: Range<Offset>,
    mut producers: ProducerReplay,
) -> io::Result<ProducerReplay> {
    let manifest = store.manifest(segment).await?;
    let mut scan = Scan::new(store, &manifest, 0);
    while !scan.is_at_end() {
        let key = manifest.log_key();
        let apply = move |bytes: &[u8]| {
            for batch in any_batches(bytes).flatten().filter(|batch| batch.base_offset() >= start.0) {
                if batch.base_offset() >= end.0 {
                    return Ok((producers, true));
                }
                batch.verify_crc().map_err(|error| corrupt(&key, error))?;
                batch.as_batch().into_iter().for_each(|batch| producers.apply(batch));
            }
            Ok((producers, false))
        };
        let (advanced, is_done) = scan.next(apply).await?.expect("the scan is not at its end");
        producers = advanced;
        if is_done {
            break;
        }
    }
    Ok(producers)
}

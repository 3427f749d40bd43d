//! Which remote segment serves which offsets of a replica. Segments overlap after a change of leader, and after an unclean
//! election only the start of one may be in the replica's lineage.

use std::ops::Range;
use std::sync::Arc;

use milena_replica::partition::{Partition, TieredLog};
use milena_types::Offset;

use super::ReadError;
use crate::catalog::{Catalog, Segments};
use crate::lineage::Lineage;
use crate::segment::{RemoteSegment, SegmentState, TopicIdPartition};

/// Offsets that are read from one segment.
pub(super) struct Span {
    pub segment: Arc<RemoteSegment>,
    pub offsets: Range<Offset>,
}

/// A replica and its remote segments at one moment.
pub(super) struct Tiers {
    pub log: TieredLog,
    segments: Arc<Segments>,
}

impl Tiers {
    pub(super) fn of(partition: &Partition, catalog: &Catalog) -> Result<Self, ReadError> {
        // In this order, the segments include all that the log has deleted locally.
        let log = partition.tiering().tiered_log();
        match catalog.segments(&id_of(partition)) {
            Ok(segments) if log.has_all_epochs => Ok(Self { log, segments }),
            _ => Err(ReadError::NotReady),
        }
    }

    /// The copies of the records from `offset` on. The earliest segment is first, so that a reader stays in it to its end.
    pub(super) fn copies(&self, offset: Offset) -> Vec<Span> {
        let lineage = Lineage::new(&self.log.epochs, self.log.log_end);
        let segments = self.segments.iter_from(offset).take_while(|segment| segment.start_offset <= offset);
        let spans = segments.filter(|segment| segment.state == SegmentState::CopyFinished).filter_map(|segment| {
            let shared = lineage.shared(segment).filter(|shared| shared.contains(&offset))?;
            Some(Span { segment: Arc::clone(segment), offsets: offset..shared.end })
        });
        spans.collect()
    }

    /// Consecutive spans from `offset` to at least the local log start offset, or up to an offset that no segment has.
    pub(super) fn spans(&self, offset: Offset) -> impl Iterator<Item = Result<Span, ReadError>> + Send {
        let mut next = Some(offset);
        std::iter::from_fn(move || {
            let offset = next.filter(|offset| *offset < self.log.local_log_start)?;
            let span = self.copies(offset).into_iter().next();
            next = span.as_ref().map(|span| span.offsets.end);
            Some(span.ok_or(ReadError::NoSegment(offset)))
        })
    }
}

pub(super) fn id_of(partition: &Partition) -> TopicIdPartition {
    TopicIdPartition {
        topic_id: partition.topic.id,
        partition: partition.index,
        topic: partition.topic.name.as_str().into(),
    }
}

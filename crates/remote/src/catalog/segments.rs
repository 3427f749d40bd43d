//! The remote segments of one partition.

use std::ops::RangeInclusive;
use std::sync::Arc;

use milena_protocol::Uuid;
use milena_types::{LeaderEpoch, Offset};
use rpds::RedBlackTreeMapSync;

use super::record::Update;
use crate::segment::RemoteSegment;
use crate::segment::SegmentState::{CopyFinished, CopyStarted, DeleteFinished, DeleteStarted};

/// Limit on the segments of a page, which a change copies and a lookup scans.
const MAX_PAGE_LEN: usize = 256;

/// The segments of a partition, until their deletion has finished. Clones share their memory.
///
/// Kafka drops a segment from its index when a later copy covers it. Here both stay, so that lookups do not depend on
/// the order of the copies, and deleting one does not hide the other.
#[derive(Debug, Default, Clone)]
pub struct Segments {
    by_id: RedBlackTreeMapSync<Uuid, Arc<RemoteSegment>>,
    /// All segments, sorted by [`key`].
    pages: Vec<Page>,
    pub(super) highest_offsets: RedBlackTreeMapSync<LeaderEpoch, Offset>,
}

#[derive(Debug, Clone)]
struct Page {
    /// Never empty.
    segments: Arc<Vec<Arc<RemoteSegment>>>,
    /// No segment of this or an earlier page ends above it. Segments overlap, so their own ends are not sorted.
    offset_bound: Offset,
}

fn key(segment: &RemoteSegment) -> (Offset, Uuid) {
    (segment.start_offset, segment.id)
}

/// The offsets that a segment has in each of its epochs.
fn epoch_ranges(segment: &RemoteSegment) -> impl Iterator<Item = (LeaderEpoch, RangeInclusive<Offset>)> {
    let ends = segment.epochs.iter().skip(1).map(|next| next.start_offset.saturating_add(-1));
    let ends = ends.chain([segment.last_offset]);
    segment.epochs.iter().zip(ends).map(|(entry, last)| (entry.epoch, entry.start_offset..=last))
}

impl Segments {
    /// The number of segments in any state.
    pub fn len(&self) -> usize {
        self.by_id.size()
    }

    /// Whether there is no segment in any state.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// The segment with this id.
    pub fn get(&self, id: Uuid) -> Option<&Arc<RemoteSegment>> {
        self.by_id.get(&id)
    }

    /// The segments in any state, by start offset and id.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Arc<RemoteSegment>> + Clone {
        self.iter_from(Offset::MIN)
    }

    /// The segments of [`iter`](Self::iter) that end at or above `offset`.
    pub fn iter_from(&self, offset: Offset) -> impl DoubleEndedIterator<Item = &Arc<RemoteSegment>> + Clone {
        let first = self.pages.partition_point(|page| page.offset_bound < offset);
        self.pages[first..].iter().flat_map(|page| page.segments.iter()).filter(move |it| it.last_offset >= offset)
    }

    /// The finished segments that have `offset` in `epoch`, with the latest start first.
    pub fn containing(&self, epoch: LeaderEpoch, offset: Offset) -> impl Iterator<Item = &Arc<RemoteSegment>> {
        let around: Vec<_> = self.iter_from(offset).take_while(|it| it.start_offset <= offset).collect();
        let finished = around.into_iter().rev().filter(|it| it.state == CopyFinished);
        finished.filter(move |it| epoch_ranges(it).any(|(own, range)| own == epoch && range.contains(&offset)))
    }

    /// The first segment of [`containing`](Self::containing).
    pub fn find(&self, epoch: LeaderEpoch, offset: Offset) -> Option<&Arc<RemoteSegment>> {
        self.containing(epoch, offset).next()
    }

    /// The highest offset of `epoch` that was ever copied, even if its segment is deleted.
    pub fn highest_offset(&self, epoch: LeaderEpoch) -> Option<Offset> {
        self.highest_offsets.get(&epoch).copied()
    }

    /// The [`highest_offset`](Self::highest_offset) of the last epoch up to `epoch` that has one.
    pub fn highest_offset_up_to(&self, epoch: LeaderEpoch) -> Option<Offset> {
        self.highest_offsets.range(..=epoch).next_back().map(|(_, offset)| *offset)
    }

    /// Adds a segment, unless its id is known.
    pub(super) fn add(&mut self, mut segment: RemoteSegment) {
        if let Some(page) = self.pages.first() {
            // The segments share one copy of the name.
            segment.partition.topic = Arc::clone(&page.segments[0].partition.topic);
        }
        if self.get(segment.id).is_none() && segment.state != DeleteFinished {
            self.put(segment);
        }
    }

    /// Changes a segment's state. As in Kafka, an illegal transition or an unknown id has no effect.
    pub(super) fn update(&mut self, Update { id, state, broker, event_timestamp_ms, custom_metadata }: Update) {
        let Some(old) = self.get(id) else { return };
        match (old.state, state) {
            (DeleteStarted, DeleteFinished) => self.remove(key(old)),
            (CopyStarted | CopyFinished, CopyFinished) | (_, DeleteStarted) => {
                self.put(RemoteSegment { state, broker, event_timestamp_ms, custom_metadata, ..(**old).clone() });
            }
            _ => {}
        }
    }

    fn put(&mut self, segment: RemoteSegment) {
        for (epoch, range) in epoch_ranges(&segment).filter(|_| segment.state == CopyFinished) {
            if self.highest_offset(epoch) < Some(*range.end()) {
                self.highest_offsets.insert_mut(epoch, *range.end());
            }
        }
        let segment = Arc::new(segment);
        self.by_id.insert_mut(segment.id, Arc::clone(&segment));
        if self.pages.is_empty() {
            return self.pages.push(Page { offset_bound: segment.last_offset, segments: Arc::new(vec![segment]) });
        }
        let (index, position) = self.locate(key(&segment));
        for page in self.pages[index..].iter_mut().take_while(|page| page.offset_bound < segment.last_offset) {
            page.offset_bound = segment.last_offset;
        }
        let segments = Arc::make_mut(&mut self.pages[index].segments);
        match position {
            Ok(position) => segments[position] = segment,
            Err(position) => segments.insert(position, segment),
        }
        if segments.len() == MAX_PAGE_LEN {
            let lower: Vec<_> = segments.drain(..MAX_PAGE_LEN / 2).collect();
            let before = self.pages[..index].last().map_or(Offset::MIN, |page| page.offset_bound);
            let offset_bound = lower.iter().map(|it| it.last_offset).fold(before, Offset::max);
            self.pages.insert(index, Page { segments: Arc::new(lower), offset_bound });
        }
    }

    fn remove(&mut self, key @ (_, id): (Offset, Uuid)) {
        self.by_id.remove_mut(&id);
        let (index, position) = self.locate(key);
        let segments = Arc::make_mut(&mut self.pages[index].segments);
        segments.remove(position.expect("both indexes have the same segments"));
        if segments.is_empty() {
            self.pages.remove(index);
        }
    }

    /// The page for a key, and the result of a binary search in it. There must be a page.
    fn locate(&self, wanted: (Offset, Uuid)) -> (usize, Result<usize, usize>) {
        let index = self.pages.partition_point(|page| key(&page.segments[0]) <= wanted).saturating_sub(1);
        (index, self.pages[index].segments.binary_search_by_key(&wanted, |it| key(it)))
    }
}

impl FromIterator<RemoteSegment> for Segments {
    fn from_iter<I: IntoIterator<Item = RemoteSegment>>(segments: I) -> Self {
        let mut all = Self::default();
        segments.into_iter().for_each(|segment| all.add(segment));
        all
    }
}

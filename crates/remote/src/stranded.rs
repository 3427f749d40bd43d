//! The remote records that the rejoin of a mirror has given up. A restore has no rejoin points, so the partition's leader
//! records them in the bucket, as `+milena/rejoins/TOPIC_ID/PARTITION.json`.
//!
//! | state of a segment | shown by | next step |
//! |---|---|---|
//! | kept | no rejoin point covers any of its records | none |
//! | stranded | a rejoin point covers some, and the object lacks that | save them in a `*.cut` file, and then write the object |
//! | cut | the object has its first stranded offset | none. It expires like the segments that have lost an unclean election |
//!
//! No step changes a segment, and only the object ends a state, so a crash repeats the saving. A stranded segment is
//! never deleted. The object names segments by id, so it cannot cover the records of a later owner of the topic.
//!
//! For example, a partition rejoins in epoch 9 at offset 15. Its segments have the offsets 0 to 9, 10 to 19 and 20 to 29,
//! all in epoch 0. The leader saves 15 to 29, and cuts the second segment at 15 and the third at 20. A leader without
//! a log, and a restore, then continue at 15.

use std::collections::BTreeMap;
use std::io;

use milena_config::mirror::RejoinPoint;
use milena_io::objects::Body;
use milena_log::RemoteState;
use milena_protocol::Uuid;
use milena_types::{LeaderEpoch, Offset};
use serde::{Deserialize, Serialize};

use crate::history::History;
use crate::layout::SegmentStore;
use crate::lineage::Lineage;
use crate::segment::{RemoteSegment, SegmentState, TopicIdPartition};
use crate::{document, rebuild, rehearsal};

/// What the rejoins of one partition have given up.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Cuts {
    /// The first stranded offset of each segment that has one, by its id.
    segments: BTreeMap<String, i64>,
    /// The epoch and the offset of each rejoin point, by the incarnation of the cluster. They apply to the objects of its relay.
    points: BTreeMap<String, Vec<(i32, i64)>>,
    /// The object is damaged, so the stranded records are unknown, and all count as kept.
    #[serde(skip)]
    pub is_damaged: bool,
}

/// A segment up to its first stranded or truncated record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Kept<'s> {
    /// The whole segment.
    pub segment: &'s RemoteSegment,
    /// The offset after its last kept record.
    pub end: Offset,
}

impl Cuts {
    /// Empty if the partition has never rejoined.
    ///
    /// # Errors
    /// The store's.
    pub async fn read(store: &SegmentStore, partition: &TopicIdPartition) -> io::Result<Self> {
        match document::read(&**store.objects(), &key(store, partition)).await {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                Ok(Self { is_damaged: true, ..Self::default() })
            }
            read => Ok(read?.unwrap_or_default()),
        }
    }

    pub(crate) async fn write(&self, store: &SegmentStore, partition: &TopicIdPartition) -> io::Result<()> {
        store.objects().put(&key(store, partition), Body::Bytes(document::encode(self)?)).await
    }

    /// These cuts, and those that the rejoin points of `cluster` make in the segments.
    pub(crate) fn with<'s>(
        &self,
        cluster: Uuid,
        points: &[RejoinPoint],
        segments: impl IntoIterator<Item = &'s RemoteSegment>,
    ) -> Self {
        let mut cuts = Self { is_damaged: false, ..self.clone() };
        if points.is_empty() {
            return cuts;
        }

        cuts.points.insert(cluster.to_string(), points.iter().map(|it| (it.epoch.0, it.offset.0)).collect());
        for segment in segments {
            if let Some(first) = first_stranded(points, segment) {
                cuts.segments.insert(segment.id.to_string(), first.min(self.end_of(segment)).0);
            }
        }
        cuts
    }

    /// The offset after the segment's last record that is not stranded.
    pub(crate) fn end_of(&self, segment: &RemoteSegment) -> Offset {
        // Most partitions have no cuts, and need not format an id for each segment.
        let first = if self.segments.is_empty() { None } else { self.segments.get(&segment.id.to_string()) };
        first.map_or(segment.last_offset.saturating_add(1), |first| Offset(*first))
    }

    /// The finished segment that ends the latest leader's lineage, among the records that are not stranded and that `history`
    /// keeps. A leader without a log continues after it.
    pub fn newest<'s>(
        &self,
        history: &History,
        segments: impl IntoIterator<Item = &'s RemoteSegment>,
    ) -> Option<Kept<'s>> {
        let finished = segments.into_iter().filter(|segment| segment.state == SegmentState::CopyFinished);
        let kept = finished.filter_map(|segment| {
            Some(Kept { segment, end: history.kept_end_of_segment(segment, self.end_of(segment))? })
        });

        // The state at the end of a segment is stored, while that within it must be computed.
        kept.filter(|it| it.end > it.segment.start_offset)
            .max_by_key(|it| (it.last_epoch(), it.end, it.is_whole(), it.segment.id))
    }

    /// Each rejoin point, with the incarnation of its cluster.
    pub(crate) fn points(&self) -> impl Iterator<Item = (&str, RejoinPoint)> {
        self.points.iter().flat_map(|(cluster, points)| {
            let point = |&(epoch, offset)| RejoinPoint { epoch: LeaderEpoch(epoch), offset: Offset(offset) };
            points.iter().map(move |it| (cluster.as_str(), point(it)))
        })
    }
}

impl Kept<'_> {
    /// The leader epoch of the record before `end`.
    pub(crate) fn last_epoch(&self) -> Option<LeaderEpoch> {
        Lineage::of_segment(self.segment).epoch_at(self.end - 1)
    }

    fn is_whole(&self) -> bool {
        self.end > self.segment.last_offset
    }

    /// The leader epochs and the producers at `end`. `segments` are the partition's finished ones.
    ///
    /// # Errors
    /// The store's, or `InvalidData`.
    pub async fn state(&self, store: &SegmentStore, segments: &[&RemoteSegment]) -> io::Result<RemoteState> {
        Box::pin(rebuild::state_at(store, segments, self.segment, self.end)).await
    }
}

/// The first offset of a segment that a rejoin point covers. The epochs of a log never fall, so all later ones are stranded too.
pub(crate) fn first_stranded(points: &[RejoinPoint], segment: &RemoteSegment) -> Option<Offset> {
    let lineage = Lineage::of_segment(segment);
    let covered = points.iter().filter_map(|point| {
        let first = point.offset.max(segment.start_offset);
        (lineage.epoch_at(first)? < point.epoch).then_some(first)
    });
    covered.min().filter(|_| segment.state < SegmentState::DeleteStarted)
}

fn key(store: &SegmentStore, partition: &TopicIdPartition) -> String {
    let directory = document::directory(store.prefix(), "rejoins");
    format!("{directory}{}/{}.json", rehearsal::original(partition.topic_id), partition.partition)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lineage::tests::segment;

    fn points(points: &[(i32, i64)]) -> Vec<RejoinPoint> {
        points
            .iter()
            .map(|&(epoch, offset)| RejoinPoint { epoch: LeaderEpoch(epoch), offset: Offset(offset) })
            .collect()
    }

    #[test]
    fn a_rejoin_point_strands_the_records_of_earlier_epochs_from_its_offset_on() {
        let in_state = |state| RemoteSegment { state, ..segment(&[(0, 10)], 20) };
        for (case, segment, first) in [
            ("it ends at the cut", segment(&[(0, 0)], 15), None),
            ("its last record is stranded", segment(&[(0, 0)], 16), Some(15)),
            ("it begins at the cut", segment(&[(8, 15)], 20), Some(15)),
            ("it begins after the cut", segment(&[(8, 20)], 30), Some(20)),
            ("it continues with copies", segment(&[(0, 10), (9, 15)], 25), None),
            ("the second rejoin has cut those", segment(&[(0, 10), (9, 15)], 26), Some(25)),
            ("both rejoins cover it", segment(&[(0, 10)], 30), Some(15)),
            ("it is from after both", segment(&[(20, 25)], 30), None),
            ("its upload may be complete", in_state(SegmentState::CopyStarted), Some(15)),
            ("it is being deleted", in_state(SegmentState::DeleteStarted), None),
        ] {
            assert_eq!(first_stranded(&points(&[(9, 15), (20, 25)]), &segment), first.map(Offset), "{case}");
        }
    }

    #[test]
    fn the_newest_segment_has_the_latest_epoch_and_not_the_highest_offset() {
        let unfinished = RemoteSegment { state: SegmentState::CopyStarted, ..segment(&[(2, 20)], 30) };
        let segments = [segment(&[(1, 0)], 90), segment(&[(2, 10)], 20), segment(&[(1, 0), (2, 5)], 10), unfinished];
        assert_eq!(Cuts::default().newest(&History::default(), &segments).map(|kept| kept.segment), Some(&segments[1]));
    }

    #[test]
    fn a_log_continues_at_the_cut_unless_it_has_later_copies() {
        let old = [segment(&[(0, 0)], 10), segment(&[(0, 10), (1, 17)], 20), segment(&[(1, 20)], 30)];
        for (case, cut, later, expected) in [
            ("nothing is stranded", 30, None, Some((20, 30))),
            ("within a segment", 15, None, Some((10, 15))),
            ("between segments", 20, None, Some((10, 20))),
            ("all is stranded", 0, None, None),
            ("a whole copy needs no replay", 15, Some(segment(&[(0, 12)], 15)), Some((12, 15))),
            ("the mirror has gone on", 15, Some(segment(&[(9, 15)], 16)), Some((15, 16))),
            ("a restored topic has gone on in a lower epoch", 15, Some(segment(&[(5, 15)], 40)), Some((15, 40))),
        ] {
            let cuts = Cuts::default().with(Uuid::ONE, &points(&[(9, cut)]), &old);
            let newest = cuts.newest(&History::default(), old.iter().chain(&later));
            assert_eq!(newest.map(|it| (it.segment.start_offset.0, it.end.0)), expected, "{case}");
        }
    }

    #[test]
    fn a_recorded_cut_only_moves_down_and_outlasts_its_point_and_its_metadata() {
        let segments = [segment(&[(0, 10)], 20)];
        let recorded = Cuts::default().with(Uuid::ONE, &points(&[(9, 15)]), &segments);
        for (case, later, known, end) in [
            ("the same point", &[(9, 15)][..], &segments[..], 15),
            ("a lower one", &[(20, 12)], &segments, 12),
            ("the metadata has dropped the point", &[(20, 18)], &segments, 15),
            ("a restore has dropped all", &[], &segments, 15),
            ("the catalog has lost the segment", &[(9, 15)], &[], 15),
        ] {
            assert_eq!(recorded.with(Uuid::ONE, &points(later), known).end_of(&segments[0]), Offset(end), "{case}");
        }
    }
}

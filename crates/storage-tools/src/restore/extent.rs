//! The part of a partition that its remote segments bring back.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Result, ensure};
use milena_log::{RemoteState, counted};
use milena_operations::enumerate;
use milena_protocol::Uuid;
use milena_remote::history::History;
use milena_remote::layout::{SegmentStore, is_lasting, is_withheld};
use milena_remote::lineage::Lineage;
use milena_remote::rebuild::{Found, Search, Unreadable};
use milena_remote::relay::tail::RelayedRecords;
use milena_remote::segment::{RemoteSegment, TopicIdPartition};
use milena_remote::stranded::Cuts;
use milena_types::Offset;
use tokio::time::{Instant, sleep};

const MIN_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Extent {
    pub offsets: Range<i64>,
    /// The offsets within them that no segment has.
    pub gaps: Vec<Range<i64>>,
    /// Where the log started in the old cluster.
    pub log_start: i64,
    pub unreadable: Vec<Unreadable>,
    /// The segment that it ends with.
    pub last_id: Uuid,
    /// The size and the largest timestamp of each segment, oldest first.
    pub segments: Vec<(u32, i64)>,
    /// The last leader epoch of each readable segment in the store, by id.
    pub epochs: BTreeMap<Uuid, i32>,
    /// The producers whose state is restored.
    pub producer_ids: Vec<i64>,
    /// See [`aborts`].
    pub aborts: Option<String>,
    /// The records that only the relay's objects have.
    pub tail: RelayedRecords,
    /// Whether the object with the cuts of its rejoins is damaged.
    pub has_damaged_cuts: bool,
}

impl Extent {
    /// Passes over the segments that are `abandoned` or beyond `max_epoch`, and the records that `history` does not keep.
    /// Retries until it has made no progress for `patience`.
    pub(crate) async fn read(
        store: &SegmentStore,
        partition: TopicIdPartition,
        log_start: i64,
        abandoned: &BTreeSet<Uuid>,
        max_epoch: i32,
        history: &History,
        patience: Duration,
    ) -> io::Result<Self> {
        let search = Search::with_logs();
        let mut skips: fn(&io::Error) -> bool = |_| false;
        let mut backoff = MIN_BACKOFF;
        let mut last_progress = Instant::now();
        let mut is_last = false;
        loop {
            let before = search.progress();
            let attempt = async {
                let mut found = search.run(store, &partition, |_| true).await?;
                let last_epoch = |it: &RemoteSegment| (it.id, it.epochs.last().map_or(0, |last| last.epoch.0));
                let epochs = found.segments.iter().map(last_epoch).collect::<BTreeMap<_, _>>();
                found.segments.retain(|segment| !abandoned.contains(&segment.id) && epochs[&segment.id] <= max_epoch);
                found.unreadable.retain(|segment| !abandoned.contains(&segment.id));
                let cuts = Cuts::read(store, &partition).await?;
                let extent = Self::of(store, found, &cuts, log_start, history, skips).await?;
                Ok(Self { epochs, tail: extent.tail.without(&cuts), has_damaged_cuts: cuts.is_damaged, ..extent })
            };
            match attempt.await {
                Err(_) if search.progress() > before => {
                    last_progress = Instant::now();
                    backoff = MIN_BACKOFF;
                }
                Err(_) if !is_last => backoff = MAX_BACKOFF.min(2 * backoff),
                result => return result,
            }
            sleep(backoff).await;
            is_last = last_progress.elapsed() >= patience;
            // An object is given up only while the store serves other reads.
            let absent = store.objects().get(&format!("{}+milena/probes/absent", store.prefix()), 0..1).await;
            skips = match absent {
                Err(error) if error.kind() != io::ErrorKind::NotFound => |_| false,
                _ if is_last => |error| error.kind() != io::ErrorKind::ResourceBusy,
                _ => is_lasting,
            };
        }
    }

    /// Ends with the newest segment that a leader can continue after. `skips` tells whether to go without an object.
    async fn of(
        store: &SegmentStore,
        found: Found,
        cuts: &Cuts,
        log_start: i64,
        history: &History,
        mut skips: fn(&io::Error) -> bool,
    ) -> io::Result<Self> {
        let Found { mut segments, mut unreadable, incomplete } = found;
        if let Some(needed) = unreadable.iter().position(|it| !skips(&it.error)) {
            return Err(unreadable.swap_remove(needed).error);
        }
        let tail = RelayedRecords::after(Offset(log_start), None);
        let mut extent = Self { offsets: log_start..log_start, log_start, unreadable, tail, ..Self::default() };
        while let Some(kept) = cuts.newest(history, &segments) {
            let last = kept.segment.clone();
            match kept.state(store, &Vec::from_iter(&segments)).await {
                Ok(state) => {
                    if state.next_offset().0 > log_start {
                        extent = Self { last_id: last.id, ..extent.follow(&segments, &state) };
                    }
                    extent.tail = RelayedRecords::after(Offset(log_start), Some(state));
                    break;
                }
                Err(error) if skips(&error) => {
                    extent.unreadable.push(Unreadable { id: last.id, start_offset: last.start_offset, error });
                    segments.retain(|segment| segment.id != last.id);
                    // An outage that begins now must not cost one segment after the other.
                    skips = is_lasting;
                }
                Err(error) => return Err(error),
            }
        }
        extent.tail.history = history.clone();
        let is_lost =
            |offset: i64| !extent.offsets.contains(&offset) || extent.gaps.iter().any(|gap| gap.contains(&offset));
        extent.unreadable.extend(
            incomplete.into_iter().filter(|it| it.start_offset.0 >= extent.log_start && is_lost(it.start_offset.0)),
        );
        extent.unreadable.sort_by_key(|it| it.start_offset);
        Ok(extent)
    }

    /// Follows the lineage that ends in `state`, as the partition's leader will.
    fn follow(mut self, segments: &[RemoteSegment], state: &RemoteState) -> Self {
        self.producer_ids.extend(state.producers().iter().map(|producer| producer.producer_id));
        self.aborts = aborts(state);
        self.log_start = self.log_start.max(state.epochs().first().map_or(0, |first| first.start_offset.0));
        let lineage = Lineage::new(state.epochs(), state.next_offset());
        for segment in segments {
            let Some(shared) = lineage.shared(segment).filter(|shared| shared.end.0 > self.log_start) else { continue };
            if self.segments.is_empty() {
                self.offsets.start = shared.start.0.max(self.log_start);
            } else if shared.start.0 > self.offsets.end {
                self.gaps.push(self.offsets.end..shared.start.0);
            }
            self.offsets.end = self.offsets.end.max(shared.end.0);
            self.segments.push((segment.size, segment.max_timestamp_ms));
        }
        self
    }

    /// Continues with the tail. Its export shows which transactions stay open.
    pub(crate) fn include_tail(&mut self) {
        let offsets = self.tail.offsets();
        if !offsets.is_empty() {
            self.offsets.end = offsets.end.0;
            self.segments.extend(self.tail.segments());
            self.aborts = None;
            // The tail replaces an upload that was cut short.
            self.unreadable
                .retain(|it| it.error.kind() != io::ErrorKind::NotFound || !offsets.contains(&it.start_offset));
        }
    }

    /// What the partition loses, each as the rest of a sentence.
    pub(crate) fn losses(&self) -> Vec<String> {
        let Range { start, end } = self.offsets;
        let mut losses = Vec::new();
        if let Some(first) = self.unreadable.first() {
            let count = counted(self.unreadable.len() as u64, "unreadable segment", "unreadable segments");
            let starts = enumerate(self.unreadable.iter().map(|it| it.start_offset));
            losses.push(format!("has {count} at offset {starts}: {}", first.error));
        }
        if start > self.log_start {
            losses.push(format!("lacks offsets {} to {}, and starts after them", self.log_start, start - 1));
        }
        for Range { start, end } in &self.gaps {
            losses
                .push(format!("lacks offsets {start} to {}; consumers stop there until they seek past them", end - 1));
        }
        if self.unreadable.iter().any(|it| it.start_offset.0 >= end) {
            losses.push(format!("lacks the copied offsets from {end} on; new records take them"));
        }
        if let Some(later) = self.tail.unreachable_end {
            let gap = self.tail.offsets().end;
            losses.push(format!("had reached offset {later}, but the relay's objects have a gap at {gap}"));
        }
        if self.tail.has_unknown_successors {
            losses.push(
                "is the last that is restored; later ones had records, but no backup or segment has them".to_owned(),
            );
        }
        if self.has_damaged_cuts {
            losses
                .push("may end with records that a rejoin has given up; the object that lists them is damaged".into());
        }
        losses.extend(self.aborts.clone());
        losses
    }

    pub(crate) fn segments_after(&self, epoch: i32) -> impl Iterator<Item = Uuid> {
        self.epochs.iter().filter(move |(_, last)| **last > epoch).map(|(id, _)| *id)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.segments.iter().map(|(size, _)| u64::from(*size)).sum()
    }

    /// The number of segments that retention deletes.
    pub(crate) fn expired(&self, before_ms: Option<i64>, retention_bytes: Option<u64>) -> usize {
        let mut left = self.bytes();
        let expired = self.segments.iter().take_while(|(size, timestamp_ms)| {
            left -= u64::from(*size);
            Some(*timestamp_ms) < before_ms || retention_bytes.is_some_and(|limit| left >= limit)
        });
        expired.count()
    }
}

/// The loss of the transactions that are open at the end of a partition, as the rest of a sentence.
pub(crate) fn aborts(state: &RemoteState) -> Option<String> {
    let open = state.producers().iter().filter_map(|it| Some((it.producer_id, it.current_txn_first_offset?)));
    let open = Vec::from_iter(open.map(|(producer_id, offset)| format!("producer {producer_id} from offset {offset}")));
    let count = counted(open.len() as u64, "transaction", "transactions");
    (!open.is_empty()).then(|| {
        format!("aborts {count} whose outcome was not copied, and may be a commit elsewhere: {}", enumerate(&open))
    })
}

/// Fails if a topic's losses suggest a missing right, a missing key, an archive or an outage, which the operator can still correct.
pub(crate) fn check_unreadable(extents: &[Extent]) -> Result<()> {
    let errors = extents.iter().flat_map(|it| &it.unreadable).map(|it| &it.error);
    let withheld = Vec::from_iter(errors.filter(|it| is_withheld(it)));
    let has_others = extents.iter().any(|it| !it.segments.is_empty());
    // A gap closes when the store serves its object again, but the ends of a log are final.
    let is_cut = |extent: &Extent| {
        extent.unreadable.iter().any(|it| !is_lasting(&it.error) && !extent.offsets.contains(&it.start_offset.0))
    };
    ensure!(
        withheld.len() <= usize::from(has_others) && !extents.iter().any(is_cut),
        "{} cannot be read; correct the cause, or pass --skip-unreadable: {}",
        counted(withheld.len() as u64, "segment", "segments"),
        withheld[0]
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind::{InvalidData, NotFound, Other, PermissionDenied};

    use milena_types::Offset;

    use super::*;

    #[test]
    fn only_one_of_several_segments_is_given_up_while_it_may_be_intact() {
        for (kinds, readable, is_accepted) in [
            (&[][..], 0, true),
            (&[InvalidData, NotFound], 0, true),
            (&[InvalidData, PermissionDenied], 1, true),
            (&[Other], 1, false),
            (&[PermissionDenied], 0, false),
            (&[PermissionDenied, Other], 9, false),
        ] {
            let unreadable =
                kinds.iter().map(|&kind| Unreadable { id: Uuid::ZERO, start_offset: Offset::ZERO, error: kind.into() });
            let extent =
                Extent { unreadable: unreadable.collect(), segments: vec![(0, 0); readable], ..Extent::default() };
            assert_eq!(check_unreadable(&[extent]).is_ok(), is_accepted, "{kinds:?}");
        }
    }
}

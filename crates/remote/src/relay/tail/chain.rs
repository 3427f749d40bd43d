//! Chooses the ranges that continue a log. Objects also have records that never committed, so the ranges form a tree, whose
//! branches are leader epochs. The result is always a prefix of a log that some leader had.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;

use milena_types::{LeaderEpoch, Offset};

use super::Located;
use crate::history::History;
use crate::relay::object::Entry;

/// The consecutive ranges of one leader epoch that can be reached from the start.
#[derive(Default)]
struct Branch {
    offsets: Range<Offset>,
    parent: Option<LeaderEpoch>,
    ranges: Vec<Located>,
}

/// The ranges of the latest leader's log from `start` up to the first gap, with their offsets cut to what it had.
/// `last_epoch` is that of the record before `start`, unless the log begins there.
pub(super) fn follow(start: Offset, last_epoch: Option<LeaderEpoch>, mut ranges: Vec<Located>) -> Vec<Located> {
    ranges.sort_by_key(|range| (range.entry.epoch, range.entry.offsets.start, range.entry.offsets.end));
    let lineage = lineage(&ranges);
    let root = || Branch { offsets: start..start, ..Branch::default() };
    let mut branches = BTreeMap::from_iter(last_epoch.map(|epoch| (epoch, root())));
    for mut range in ranges {
        let entry = &mut range.entry;
        let first = entry.offsets.start;
        let has_previous = |epoch: &LeaderEpoch| {
            let Some(Branch { offsets, .. }) = branches.get(epoch).filter(|_| *epoch < entry.epoch) else {
                return false;
            };
            offsets.contains(&first.saturating_add(-1)) || (Some(*epoch) == last_epoch && first == start)
        };
        if let parent @ Some(_) = entry.previous_epoch.filter(has_previous) {
            branches.entry(entry.epoch).or_insert(Branch { offsets: first..first, parent, ranges: Vec::new() });
        } else if last_epoch.is_none() && entry.offsets.contains(&start) {
            branches.entry(entry.epoch).or_insert_with(root);
        }
        if let Some(branch) = branches.get_mut(&entry.epoch).filter(|it| entry.offsets.contains(&it.offsets.end)) {
            entry.offsets.start = std::mem::replace(&mut branch.offsets.end, entry.offsets.end);
            branch.ranges.push(range);
        }
    }
    let mut chain = Vec::new();
    let mut end = Offset::MAX;
    let mut next = branches.pop_last().map(|(_, latest)| latest);
    while let Some(branch) = next {
        for mut range in branch.ranges.into_iter().rev().filter(|range| range.entry.offsets.start < end) {
            range.entry.offsets.end = range.entry.offsets.end.min(end);
            chain.push(range);
        }
        end = branch.offsets.start;
        next = branch.parent.and_then(|parent| branches.remove(&parent));
    }
    chain.reverse();

    // The latest leader's ranges may lie beyond a gap. They still show which records it did not have.
    if let Some(end) = chain.iter().find_map(|range| first_discarded(&range.entry, &lineage)) {
        cut(&mut chain, end, |_| true);
    }
    chain
}

/// The epochs that some offsets had in the latest leader's log, from the first range of it and of each of its predecessors.
/// The ranges are sorted.
fn lineage(ranges: &[Located]) -> Vec<(Offset, LeaderEpoch)> {
    let mut known = Vec::new();
    let mut end = Offset::MAX;
    let mut next = ranges.last().map(|latest| latest.entry.epoch);
    while let Some(epoch) = next {
        let first = ranges.get(ranges.partition_point(|range| range.entry.epoch < epoch)).map(|range| &range.entry);
        let Some(first) = first.filter(|first| first.epoch == epoch && first.offsets.start < end) else { break };

        end = first.offsets.start;
        known.push((end, epoch));
        known.extend(
            first
                .previous_epoch
                .filter(|previous| *previous <= epoch)
                .map(|previous| (end.saturating_add(-1), previous)),
        );
        next = first.previous_epoch.filter(|previous| *previous < epoch);
    }
    known
}

/// The first offset of an entry that a log with this lineage cannot have. The epochs of a log never fall.
fn first_discarded(entry: &Entry, lineage: &[(Offset, LeaderEpoch)]) -> Option<Offset> {
    let Range { start, end } = entry.offsets;
    let conflicts = lineage.iter().filter_map(|&(offset, epoch)| match entry.epoch.cmp(&epoch) {
        Ordering::Less => (offset < end).then_some(offset.max(start)),
        Ordering::Equal => None,
        Ordering::Greater => (offset >= start).then_some(start),
    });
    conflicts.min()
}

/// When and at which offset each process has begun to upload, by leader epoch and process. Two processes have the same epoch
/// if no other broker has led in between.
#[derive(Default)]
pub(super) struct Beginnings(BTreeMap<(LeaderEpoch, usize), (i64, Offset)>);

impl Beginnings {
    pub(super) fn add(&mut self, range: &Located) {
        let own = (range.uploaded_ms, range.entry.offsets.start);
        let first = self.0.entry((range.entry.epoch, range.process)).or_insert(own);
        *first = (own.0.min(first.0), own.1.min(first.1));
    }

    /// Removes the records that a leader had lost when its next process began, after a rollback or a loss of power. All
    /// ranges must have been added.
    pub(super) fn drop_rolled_back(&self, ranges: &mut Vec<Located>) {
        let is_shared = |epoch| self.0.range((epoch, 0)..=(epoch, usize::MAX)).nth(1).is_some();
        for (&(epoch, _), &(began_ms, offset)) in self.0.iter().filter(|((epoch, _), _)| is_shared(*epoch)) {
            cut(ranges, offset, |range| range.entry.epoch == epoch && self.0[&(epoch, range.process)].0 < began_ms);
        }
    }
}

/// Removes the records that the log with this history does not have.
pub(super) fn drop_truncated(ranges: &mut Vec<Located>, history: &History) {
    ranges.retain_mut(|range| {
        let Some(end) = history.kept_end(range.entry.epoch, range.entry.offsets.clone()) else { return false };
        range.may_end_in_batch |= end < range.entry.offsets.end;
        range.entry.offsets.end = end;
        true
    });
}

/// Removes the records from `end` on from some of the ranges.
pub(super) fn cut(ranges: &mut Vec<Located>, end: Offset, is_affected: impl Fn(&Located) -> bool) {
    for range in ranges.iter_mut().filter(|range| range.entry.offsets.end > end && is_affected(range)) {
        range.entry.offsets.end = end;
        range.may_end_in_batch = true;
    }
    ranges.retain(|range| !range.entry.offsets.is_empty());
}

#[cfg(test)]
mod tests {
    use milena_config::mirror::RejoinPoint;
    use milena_protocol::Uuid;

    use super::*;
    use crate::relay::tail::RelayedRecords;
    use crate::stranded::Cuts;

    /// A range is `PREVIOUS_EPOCH>EPOCH:START-END`.
    fn parse(text: &str) -> Located {
        let numbers = Vec::from_iter(text.split(['>', ':', '-']).map(|it| it.parse().unwrap_or(-1)));
        let entry = Entry {
            previous_epoch: LeaderEpoch::from_wire(numbers[0]),
            epoch: LeaderEpoch(numbers[1]),
            offsets: Offset(numbers[2].into())..Offset(numbers[3].into()),
            ..Entry::default()
        };
        Located { entry, ..Located::default() }
    }

    #[test]
    fn the_tail_follows_the_latest_leader_up_to_the_first_gap() {
        for (case, last_epoch, ranges, expected) in [
            ("no objects", 1, "", ""),
            ("in any order", 1, "1>1:20-30 1>1:10-20", "1:10-20 1:20-30"),
            ("across the segment's end", 1, "0>1:5-15", "1:10-15"),
            ("a lost upload", 1, "1>1:10-20 1>1:21-30", "1:10-20"),
            ("a gap at the start", 1, "1>1:11-20", ""),
            ("a repeated range", 1, "1>1:10-20 1>1:10-20 1>1:15-25", "1:10-20 1:20-25"),
            ("a new leader at the start", 1, "1>1:10-20 1>2:10-12", "2:10-12"),
            ("uncommitted records", 1, "1>1:10-20 1>1:20-90 1>2:15-30", "1:10-15 2:15-30"),
            ("a whole uncommitted range", 1, "1>1:10-20 1>1:20-90 1>2:20-30", "1:10-20 2:20-30"),
            ("a leader whose records all were lost", 1, "1>1:10-30 1>2:20-50 1>3:25-26", "1:10-25 3:25-26"),
            ("three leaders", 1, "1>1:10-30 1>2:20-50 2>3:25-26", "1:10-20 2:20-25 3:25-26"),
            ("after an unknown epoch", 1, "1>1:10-20 2>3:20-30", "1:10-19"),
            ("without a new leader's first range", 1, "1>1:10-20 2>2:20-30", "1:10-19"),
            ("uncommitted records beside a gap", 1, "1>1:10-30 1>1:30-90 2>2:25-40", "1:10-24"),
            ("and below two leaders", 1, "1>1:10-90 2>2:25-40 2>3:40-50", "1:10-24"),
            ("a leader that the latest has not followed", 1, "1>1:10-20 1>2:20-30 1>3:25-40", "1:10-20"),
            ("without the old leader's last range", 1, "1>1:10-20 1>2:21-30", "1:10-20"),
            ("after an epoch that has no record there", 1, "1>1:10-20 1>2:20-30 2>3:20-25", "1:10-19"),
            ("a fork inside the segment", 1, "1>2:9-20", ""),
            ("a deposed leader", 2, "1>1:5-20 1>1:10-20 2>1:10-20", ""),
            ("a log without history", 1, "?>2:10-20", ""),
            ("no segment", -1, "?>0:10-20 0>1:20-30", "0:10-20 1:20-30"),
            ("no segment, and two first leaders", -1, "?>0:10-90 0>4:8-12", "4:10-12"),
            ("no segment, and a gap", -1, "0>0:11-20", ""),
        ] {
            let ranges = ranges.split_whitespace().map(parse).collect();
            let chain = follow(Offset(10), LeaderEpoch::from_wire(last_epoch), ranges).into_iter().map(|it| it.entry);
            let chain = Vec::from_iter(chain.map(|it| format!("{}:{}-{}", it.epoch, it.offsets.start, it.offsets.end)));
            assert_eq!(chain.join(" "), expected, "{case}");
        }
    }

    #[test]
    fn the_tail_lacks_the_records_that_a_rejoin_of_its_cluster_has_given_up() {
        let point = RejoinPoint { epoch: LeaderEpoch(9), offset: Offset(15) };
        let cuts = Cuts::default().with(Uuid::ONE, &[point], []);
        for (case, cluster, ranges, expected) in [
            ("stranded records", Uuid::ONE, "1>1:10-20 1>2:20-30", 10..15),
            ("copies after them", Uuid::ONE, "1>1:10-20 1>9:15-17", 10..17),
            ("a cluster that has restored the topic", Uuid::ZERO, "1>1:10-20", 10..20),
        ] {
            let mut tail = RelayedRecords::after(Offset(10), None).without(&cuts);
            for range in ranges.split(' ') {
                tail.add(Located { key: format!("+milena/relay/{cluster}/1/0").into(), ..parse(range) });
            }
            tail.choose();
            assert_eq!(tail.offsets(), Offset(expected.start)..Offset(expected.end), "{case}");
        }
    }

    /// The processes are in the order of their starts.
    #[test]
    fn a_process_replaces_the_records_of_earlier_ones_from_its_first_offset_on() {
        for (case, processes, expected) in [
            ("a restart", "1>1:10-20 | 1>1:20-30", "0:10-20 1:20-30"),
            ("a rollback", "1>1:10-20 1>1:20-90 | 1>1:15-30", "0:10-15 1:15-30"),
            ("two rollbacks", "1>1:10-90 | 1>1:30-40 | 1>1:20-25", "0:10-20 2:20-25"),
            ("a rollback to below the tail's start", "1>1:2-90 | 1>1:5-10", ""),
            ("a repeated upload", "1>1:10-20 1>1:20-30 1>1:10-20", "0:10-20 0:20-30"),
            ("a deposed leader's late upload", "1>2:15-30 | 1>1:10-20", "1:10-15 0:15-30"),
        ] {
            let located = processes.split('|').enumerate().flat_map(|(process, ranges)| {
                ranges.split_whitespace().map(move |it| Located { process, uploaded_ms: process as i64, ..parse(it) })
            });
            let mut tail = RelayedRecords::after(Offset(10), None);
            located.for_each(|range| tail.add(range));
            tail.choose();
            let left = tail
                .ranges
                .iter()
                .map(|it| format!("{}:{}-{}", it.process, it.entry.offsets.start, it.entry.offsets.end));
            assert_eq!(Vec::from_iter(left).join(" "), expected, "{case}");
        }
    }
}

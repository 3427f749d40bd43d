//! The scans of all share partitions: for deleted topics, cold snapshots and pruning. An event takes one page, and sets
//! a timer that is due at once for the next.

use std::collections::VecDeque;
use std::sync::Arc;

use milena_protocol::Uuid;
use milena_types::Offset;

use super::{AfterCommit, FENCE_MS, ShareKey, ShareStates, StateTimer, StoredState, VALUE_VERSION, snapshot_key};
use crate::cost::Page;
use crate::engine::{Cx, DeletedTopic};

type StatesCx<'c, 'i> = Cx<'c, 'i, ShareStates>;

/// The positions of the scans in progress.
#[derive(Default)]
pub(super) struct Scans {
    /// The next key of each deleted topic.
    deleted: VecDeque<ShareKey>,
    /// The next key of the search for the topics that were deleted before the load.
    orphans: Option<ShareKey>,
    cold: Option<ShareKey>,
    /// The next key, and the oldest offset that the keys before it may need.
    prune: Option<(ShareKey, Offset)>,
}

impl ShareStates {
    /// The page that starts at `from`, or else the first one.
    fn page(&self, from: Option<ShareKey>) -> Page<(&ShareKey, &StoredState), ShareKey> {
        let states = match from {
            Some(from) => self.all.range(from..),
            None => self.all.range(..),
        };
        Page::take(states, |(_, stored)| stored.batches.len(), |(key, _)| key.clone())
    }

    /// Writes a tombstone for each of the `keys` whose partition does not exist.
    fn remove_deleted<'k>(keys: impl Iterator<Item = &'k ShareKey>, cx: &mut StatesCx<'_, '_>) {
        let mut records = cx.records().splittable();
        for key in keys {
            if !(cx.settings().exists)(key.topic, key.partition) {
                records.remove(&snapshot_key(key));
            }
        }
        cx.write(records, AfterCommit::Nothing);
    }

    pub(super) fn remove_orphans(&mut self, cx: &mut StatesCx<'_, '_>) {
        let from = self.scans.orphans.take();
        let Page { entries, next } = self.page(from);
        Self::remove_deleted(entries.into_iter().map(|(key, _)| key), cx);

        if next.is_some() {
            cx.set_timer(StateTimer::Orphans, 0);
        }
        self.scans.orphans = next;
    }

    pub(super) fn topics_deleted(&mut self, topics: &[DeletedTopic], cx: &mut StatesCx<'_, '_>) {
        let first = |topic: Uuid| ShareKey { topic, group: Arc::default(), partition: i32::MIN };
        self.scans.deleted.extend(topics.iter().map(|topic| first(topic.id)));
        self.continue_deletions(cx);
    }

    pub(super) fn continue_deletions(&mut self, cx: &mut StatesCx<'_, '_>) {
        let deleted = &mut self.scans.deleted;
        let keys = deleted.iter().enumerate().flat_map(|(at, from)| {
            let keys = self.all.range(from..).map(move |(key, _)| (at, key));
            keys.take_while(|(_, key)| key.topic == from.topic)
        });
        let Page { entries, next } = Page::take(keys, |_| 1, |(at, key)| (at, key.clone()));
        Self::remove_deleted(entries.into_iter().map(|(_, key)| key), cx);

        let Some((at, key)) = next else { return deleted.clear() };
        deleted.drain(..at);
        deleted[0] = key;
        cx.set_timer(StateTimer::Deletions, 0);
    }

    /// Rewrites the old snapshots, unless all snapshots are such copies already: then little has been written since.
    pub(super) fn snapshot_cold_partitions(&mut self, cx: &mut StatesCx<'_, '_>) {
        let from = self.scans.cold.take();
        if from.is_none() && self.copies == self.all.len() {
            return;
        }

        let Page { entries, next } = self.page(from);
        let mut records = cx.records().splittable();
        let now_ms = cx.now().wall_ms;
        for (key, stored) in entries {
            if now_ms.saturating_sub(stored.value.write_timestamp) >= cx.settings().cold_snapshot_interval_ms {
                records.put(&snapshot_key(key), &stored.next_snapshot(now_ms), VALUE_VERSION);
            }
        }
        cx.write(records, AfterCommit::Nothing);

        if next.is_some() {
            cx.set_timer(StateTimer::ColdSnapshots, 0);
        }
        self.scans.cold = next;
    }

    /// Finds the oldest snapshot in use, below which the log is deleted.
    pub(super) fn prune(&mut self, cx: &mut StatesCx<'_, '_>) {
        // A snapshot that is written during the scan lies after the log's end at its start.
        let (from, oldest) = self.scans.prune.take().unzip();
        let oldest = oldest.unwrap_or(self.end_offset);
        let Page { entries, next } = self.page(from);
        let oldest = entries.iter().map(|(_, stored)| stored.snapshot_offset).fold(oldest, Offset::min);

        // An earlier write of the tombstones may have failed.
        Self::remove_deleted(entries.into_iter().map(|(key, _)| key), cx);

        if let Some(next) = next {
            self.scans.prune = Some((next, oldest));
            return cx.set_timer(StateTimer::Prune, 0);
        }

        self.replaced.retain(|_, replaced_ms| cx.now().ticks_ms - *replaced_ms < FENCE_MS);
        // The empty write waits until the snapshots that replace the older records are committed.
        cx.write(cx.records(), AfterCommit::Prune(oldest));
    }
}

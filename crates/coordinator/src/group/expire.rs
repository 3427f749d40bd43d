//! Removal of offsets that have expired or whose topic was deleted. A group without offsets and members is removed too.
//!
//! An event scans one page, and sets a timer that is due at once for the next.

use std::collections::BTreeMap;

use milena_protocol::messages::{GroupMetadataKey, OffsetCommitKey};

use super::classic::Retention;
use super::consumer::ConsumerGroup;
use super::map::Group;
use super::offsets::CommittedOffset;
use super::record::GroupWriter;
use super::scan::{Cursor, Entry};
use super::share::ShareGroup;
use super::streams::StreamsGroup;
use super::{After, GroupCx, Groups, Timer, events};
use crate::engine::Engine;
use crate::records::Records;

/// While a shard has more offsets, each scan halves their retention, so that throwaway groups cannot exhaust the memory.
const MAX_SPARE_OFFSETS: usize = 20_000;

/// A scan in progress.
#[derive(Debug)]
pub(super) struct Sweep {
    from: Cursor,
    /// Whether offsets and groups expire. Otherwise only the leftovers of deleted topics are removed.
    expires: bool,
}

/// The expired offsets of one group in one page.
#[derive(Default)]
struct Expired {
    partitions: usize,
    /// The topics that have no offset left.
    topics: usize,
}

impl Groups {
    /// Starts to write the tombstones that the deletion of a topic has missed because of a crash.
    pub(super) fn remove_orphans(&mut self, cx: &mut GroupCx<'_, '_>) {
        self.sweep = Some(Sweep { from: Cursor::default(), expires: false });
        self.expire(cx);
    }

    /// Starts or continues a scan, and schedules its next page or the next scan.
    pub(super) fn expire(&mut self, cx: &mut GroupCx<'_, '_>) {
        if self.sweep.is_none() {
            let is_crowded = self.offsets.len() > MAX_SPARE_OFFSETS;
            self.crowded_scans = if is_crowded { self.crowded_scans.saturating_add(1) } else { 0 };
        }

        let Sweep { from, expires } = self.sweep.take().unwrap_or(Sweep { from: Cursor::default(), expires: true });
        let page = self.scan(&from);
        let metadata = &*cx.settings().metadata;

        let mut records = cx.records().splittable();
        let mut expired = BTreeMap::<&str, Expired>::new();
        for entry in page.entries {
            match entry {
                Entry::Offsets { id, topic, partitions } => {
                    let count = self.expire_offsets(id, topic, partitions, expires, &mut records, cx);
                    if count > 0 {
                        let expired = expired.entry(id).or_default();
                        expired.partitions += count;
                        expired.topics += usize::from(count == partitions.len());
                    }
                }
                // A share group has its progress in the share coordinator, and never expires.
                Entry::Group { id, group: Group::Share(group) } => {
                    group.remove_deleted_topics(id, metadata, &mut records)
                }
                Entry::Group { id, group } => {
                    let topics = self.offsets.of_group(id).map_or(0, BTreeMap::len);
                    let has_no_offsets = topics == expired.get(&**id).map_or(0, |expired| expired.topics);
                    if expires && has_no_offsets && group.is_empty() && !self.offsets.has_open_transaction(id) {
                        group.remove(id, &mut records);
                        events::group_deleted(id, "it has no members and no offsets");
                    }
                }
            }
        }

        for (id, expired) in expired {
            events::offsets_expired(id, expired.partitions);
        }
        if !records.is_empty() {
            cx.write(records, After::Nothing);
        }

        self.sweep = page.next.map(|from| Sweep { from, expires });
        if self.sweep.is_some() {
            return cx.set_timer(Timer::Expiry, 0);
        }
        self.assert_invariants();
        cx.set_timer(Timer::Expiry, cx.settings().offsets_retention_check_interval_ms);
    }

    /// Adds tombstones for those offsets of a group in a topic that are orphans or have expired. Returns the number of
    /// expired ones.
    fn expire_offsets(
        &self,
        id: &str,
        topic: &str,
        partitions: &BTreeMap<i32, CommittedOffset>,
        expires: bool,
        records: &mut Records,
        cx: &GroupCx<'_, '_>,
    ) -> usize {
        let group = self.groups.any(id).filter(|_| expires);
        let retention = group.map_or(Retention::Unlimited, |group| group.offset_retention(topic));
        let now_ms = cx.now().wall_ms;
        let spare_ms = cx.settings().spare_offsets_retention_ms.unbounded_shr(self.crowded_scans);
        let retention_ms = cx.settings().offsets_retention_ms.max(spare_ms);

        let mut expired = 0;
        for (partition, committed) in partitions {
            let is_expired = match retention {
                Retention::Unlimited => false,
                Retention::SinceCommit => committed.is_expired(now_ms, committed.commit_timestamp, retention_ms),
                Retention::SinceEmpty(since) => committed.is_expired(now_ms, since, retention_ms),
            };

            // A tombstone would also remove the pending offset of an open transaction, even for a new topic of this name.
            if (is_expired || committed.is_orphan(&*cx.settings().metadata))
                && !self.offsets.is_pending(id, topic, *partition)
            {
                records.remove(&offset_key(id, topic, *partition));
                expired += usize::from(is_expired);
            }
        }
        expired
    }
}

impl Group {
    /// When the retention period of the group's offsets of a topic starts.
    fn offset_retention(&self, topic: &str) -> Retention {
        match self {
            _ if self.is_subscribed_to(topic) => Retention::Unlimited,
            Self::Classic(group) => group.offset_retention(),
            Self::Consumer(_) | Self::Streams(_) => Retention::SinceCommit,
            Self::Share(_) => Retention::Unlimited,
        }
    }

    /// Adds the tombstones of a group without members.
    pub(super) fn remove(&self, id: &str, records: &mut Records) {
        match self {
            Self::Classic(_) => records.remove(&group_key(id)),
            Self::Consumer(group) => {
                GroupWriter::<ConsumerGroup>::new(id, records).remove_group(group, std::iter::empty())
            }
            Self::Share(_) => GroupWriter::<ShareGroup>::new(id, records).remove_group(),
            Self::Streams(_) => GroupWriter::<StreamsGroup>::new(id, records).remove_group(),
        }
    }
}

pub(super) fn offset_key<'k>(group: &'k str, topic: &'k str, partition: i32) -> OffsetCommitKey<'k> {
    OffsetCommitKey { group: group.into(), topic: topic.into(), partition }
}

pub(super) fn group_key(group: &str) -> GroupMetadataKey<'_> {
    GroupMetadataKey { group: group.into() }
}

//! Removal of offsets that have expired or whose topic was deleted. A group without offsets and members is removed too.

use milena_ordered::CollectOrdered;
use milena_protocol::messages::{GroupMetadataKey, OffsetCommitKey};

use super::api::Reply;
use super::classic::Retention;
use super::consumer::ConsumerGroup;
use super::map::Group;
use super::record::GroupWriter;
use super::share::ShareGroup;
use super::streams::StreamsGroup;
use super::{After, GroupCx, Groups, Timer, events};
use crate::engine::{DeletedTopic, Engine, Ticket};
use crate::records::Records;

impl Groups {
    pub(super) fn schedule_expiry(&self, cx: &mut GroupCx<'_, '_>) {
        let interval = cx.settings().offsets_retention_check_interval_ms;
        cx.set_timer(Timer::Expiry, interval);
    }

    /// Runs the periodic scan, and schedules the next one.
    pub(super) fn expire(&self, cx: &mut GroupCx<'_, '_>) {
        self.remove_orphans(cx);

        let now_ms = cx.now().wall_ms;
        let retention_ms = cx.settings().offsets_retention_ms;
        let mut records = cx.records().splittable();
        // A share group has its progress in the share coordinator, and never expires.
        for (id, group) in self.groups.iter().filter(|(_, group)| !matches!(group, Group::Share(_))) {
            let has_no_offsets = self.expire_group(id, group, now_ms, retention_ms, &mut records);
            if has_no_offsets && group.is_empty() {
                group.remove(id, &mut records);
                events::group_deleted(id, "it has no members and no offsets");
            }
        }

        if !records.is_empty() {
            cx.write(records, After::Nothing);
        }
        self.schedule_expiry(cx);
    }

    /// Adds tombstones for a group's expired offsets. Returns true if no offset remains.
    fn expire_group(&self, id: &str, group: &Group, now_ms: i64, retention_ms: i64, records: &mut Records) -> bool {
        let Some(topics) = self.offsets.of_group(id) else { return !self.offsets.has_open_transaction(id) };

        // In the other types, offsets expire relative to their commit time, unless the group subscribes to their topic.
        let retention = match group {
            Group::Classic(group) => group.offset_retention(),
            _ => Retention::SinceCommit,
        };
        let empty_since = match retention {
            Retention::Unlimited => return false,
            Retention::SinceCommit => None,
            Retention::SinceEmpty(since) => Some(since),
        };

        let mut all_expired = true;
        let mut expired_count = 0;
        for (topic, partitions) in topics {
            let subscribed = group.is_subscribed_to(topic);
            for (partition, committed) in partitions {
                let since = empty_since.unwrap_or(committed.commit_timestamp);
                // A tombstone would also remove the pending offset of an open transaction.
                let expired = !subscribed
                    && committed.is_expired(now_ms, since, retention_ms)
                    && !self.offsets.is_pending(id, topic, *partition);
                if expired {
                    records.remove(&offset_key(id, topic, *partition));
                    expired_count += 1;
                } else {
                    all_expired = false;
                }
            }
        }

        if expired_count > 0 {
            events::offsets_expired(id, expired_count);
        }
        all_expired && !self.offsets.has_open_transaction(id)
    }

    /// Writes the tombstones that [`topics_deleted`](Self::topics_deleted) missed because of a crash or a failed write.
    pub(super) fn remove_orphans(&self, cx: &mut GroupCx<'_, '_>) {
        self.assert_invariants();

        let mut records = cx.records().splittable();
        let metadata = &*cx.settings().metadata;
        for (id, group) in self.groups.iter() {
            if let Group::Share(group) = group {
                group.remove_deleted_topics(id, metadata, &mut records);
            }
        }

        for group in self.offsets.groups() {
            for (topic, partitions) in self.offsets.of_group(group).into_iter().flatten() {
                for (partition, committed) in partitions {
                    // A tombstone would also remove a pending transactional offset for a new topic of this name.
                    if committed.is_orphan(metadata) && !self.offsets.is_pending(group, topic, *partition) {
                        records.remove(&offset_key(group, topic, *partition));
                    }
                }
            }
        }

        if !records.is_empty() {
            cx.write(records, After::Nothing);
        }
    }

    /// Removes the offsets of deleted topics, and the share groups' references to them.
    pub(super) fn topics_deleted(&self, ticket: Ticket, topics: &[DeletedTopic], cx: &mut GroupCx<'_, '_>) {
        let mut records = cx.records().splittable();
        let keys = topics.iter().flat_map(|topic| self.offsets.keys_of_topic(&topic.name)).collect_set();
        for (group, topic, partition) in keys {
            records.remove(&offset_key(group, topic, partition));
        }

        let groups = topics.iter().flat_map(|topic| self.groups.share_groups_of(topic.id)).collect_map();
        for (id, group) in groups {
            group.remove_deleted_topics(id, &*cx.settings().metadata, &mut records);
        }

        cx.write(records, After::Reply(ticket, Reply::Done));
    }
}

impl Group {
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

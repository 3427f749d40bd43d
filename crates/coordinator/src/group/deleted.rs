//! Removal of the offsets of deleted topics, and of the share groups' references to them, one page at a time.
//!
//! Between two pages a new topic can get the deleted one's name. Its offsets have later records, and stay.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use milena_types::Offset;

use super::api::Reply;
use super::expire::offset_key;
use super::share::ShareGroup;
use super::{After, GroupCx, Groups, Metadata, Timer};
use crate::cost::{PAGE_ITEMS, Page};
use crate::engine::{DeletedTopic, Ticket};
use crate::records::Records;

/// The removals that are left to do.
#[derive(Debug, Default)]
pub(super) struct Deletions {
    topics: VecDeque<Deletion>,
    share_groups: BTreeSet<Arc<str>>,
}

#[derive(Debug)]
struct Deletion {
    topic: String,
    /// The log offset of the last commit before the deletion.
    last_commit: Offset,
    /// The next group to visit.
    from: Arc<str>,
}

impl Groups {
    pub(super) fn topics_deleted(&mut self, ticket: Ticket, topics: &[DeletedTopic], cx: &mut GroupCx<'_, '_>) {
        for topic in topics {
            if self.offsets.of_topic(&topic.name, &Arc::default()).next().is_some() {
                let deletion =
                    Deletion { topic: topic.name.clone(), last_commit: self.last_commit, from: Arc::default() };
                self.deletions.topics.push_back(deletion);
            }
            self.deletions.share_groups.extend(self.groups.share_groups_of(topic.id).cloned());
        }
        self.continue_deletions(After::Reply(ticket, Reply::Done), cx);
    }

    /// Writes the next page of removals. If the write fails, the periodic scan catches up.
    pub(super) fn continue_deletions(&mut self, after: After, cx: &mut GroupCx<'_, '_>) {
        let mut records = cx.records().splittable();
        self.remove_deleted_offsets(&mut records);
        self.remove_deleted_share_topics(&*cx.settings().metadata, &mut records);
        cx.write(records, after);

        if !self.deletions.topics.is_empty() || !self.deletions.share_groups.is_empty() {
            cx.set_timer(Timer::Deletions, 0);
        }
    }

    fn remove_deleted_offsets(&mut self, records: &mut Records) {
        let topics = &mut self.deletions.topics;
        let holders = topics.iter().enumerate().flat_map(|(at, deletion)| {
            self.offsets.of_topic(&deletion.topic, &deletion.from).map(move |(group, newest)| (at, group, newest))
        });
        let page = Page::take(holders, |(.., newest)| newest.len(), |(at, group, _)| (at, Arc::clone(group)));

        for (at, group, newest) in page.entries {
            let Deletion { topic, last_commit, .. } = &topics[at];
            for (partition, _) in newest.into_iter().filter(|(_, record)| record <= last_commit) {
                records.remove(&offset_key(group, topic, partition));
            }
        }

        let Some((at, group)) = page.next else { return topics.clear() };
        topics.drain(..at);
        topics[0].from = group;
    }

    fn remove_deleted_share_topics(&mut self, metadata: &dyn Metadata, records: &mut Records) {
        let mut items = 0;
        while items < PAGE_ITEMS
            && let Some(id) = self.deletions.share_groups.pop_first()
        {
            if let Some(group) = self.groups.get::<ShareGroup>(&id) {
                group.remove_deleted_topics(&id, metadata, records);
                items += group.state_len().max(1);
            }
        }
    }
}

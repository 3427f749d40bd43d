//! The topics that are deleted before a replica has caught up. Its broker sees only the resulting image, and must tell
//! their directories from strays.

use std::collections::BTreeSet;

use milena_metadata::{Image, Update};
use milena_protocol::Uuid;
use milena_raft::{Reply, Response};

use super::MetadataLog;

#[derive(Default)]
pub(super) struct Deletions {
    topics: BTreeSet<Uuid>,
    /// The image at the end of the log that a snapshot is about to replace.
    replaced: Option<Image>,
}

impl Deletions {
    pub(super) fn add(&mut self, updates: &[Update]) {
        self.topics.extend(updates.iter().flat_map(|update| update.loaded.delta.topics.deleted.keys()));
    }
}

impl MetadataLog {
    /// The ids of the topics whose deletion was loaded until the replica [caught up](Self::has_caught_up).
    pub fn deleted_topics(&self) -> &BTreeSet<Uuid> {
        &self.deletions.topics
    }

    /// Call before a response is handled.
    pub(super) fn remember_replaced_image(&mut self, response: &Response) {
        if !self.caught_up && self.deletions.replaced.is_none() && matches!(response.result, Ok(Reply::Chunk { .. })) {
            self.deletions.replaced = Some(self.unconfirmed_image());
        }
    }

    /// Call when a fetched snapshot is loaded. It has no record of a deletion, and only lacks the topic.
    pub(super) fn find_deletions_in_snapshot(&mut self) {
        let Some(replaced) = self.deletions.replaced.take() else { return };
        let snapshot = self.loader.images.image();
        let registration = |image: &Image| image.cluster().broker(self.options.local().id).map(|it| it.incarnation_id);
        // This node's own stop may have caused one election. A quorum that was restored or rebuilt skips more epochs.
        let epochs = self.loader.position.epoch.0.saturating_sub(replaced.provenance().last_contained_epoch.0);
        let is_continued = (0..=1).contains(&epochs) && self.loaded_offset() >= replaced.provenance().end_offset();
        // A quorum that has lost metadata also lacks topics. Their directories may be the last copies.
        if registration(&replaced) == registration(snapshot) && is_continued {
            let known = replaced.topics().iter().map(|topic| topic.id);
            self.deletions.topics.extend(known.filter(|id| snapshot.topics().get_by_id(*id).is_none()));
        }
    }
}

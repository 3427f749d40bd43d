//! The topics that are deleted before a replica has caught up. Its broker sees only the resulting image, and must tell
//! their directories from strays.

use std::collections::BTreeSet;

use milena_metadata::{Image, Update};
use milena_protocol::Uuid;
use milena_raft::{Reply, Response};
use milena_types::Offset;

use super::MetadataLog;
use super::rollback::set_rollback_mark;
use crate::error::QuorumError;

#[derive(Default)]
pub(super) struct Deletions {
    topics: BTreeSet<Uuid>,
    /// The image at the end of the log that a snapshot is about to replace, and its committed offset.
    replaced: Option<(Image, Offset)>,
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
            self.deletions.replaced = Some((self.unconfirmed_image(), self.engine().committed()));
        }
    }

    /// Call when a fetched snapshot has replaced the image `before`. It has no record of a deletion, and only lacks the
    /// topic. So does that of a quorum that has lost metadata, and the topic's directories may then be the last copies.
    pub(super) fn compare_with_snapshot(&mut self, before: &Image) -> Result<(), QuorumError> {
        let loaded = self.caught_up.then(|| (before.clone(), before.provenance().end_offset()));
        let Some((replaced, committed)) = loaded.or(self.deletions.replaced.take()) else { return Ok(()) };
        let snapshot = self.loader.images.image();
        if contradicts(snapshot, &replaced, committed) {
            set_rollback_mark(&*self.disk, &self.options.metadata_dir)?;
            if self.caught_up {
                return Err(QuorumError::SnapshotDiverges);
            }
            tracing::error!("the quorum's leader lacks the committed metadata that its snapshot has replaced");
        } else if !self.caught_up && self.continues(&replaced) {
            let known = replaced.topics().iter().map(|topic| topic.id);
            self.deletions.topics.extend(known.filter(|id| snapshot.topics().get_by_id(*id).is_none()));
        }
        Ok(())
    }

    /// Whether the quorum has run without a break from `replaced` to the loaded snapshot.
    fn continues(&self, replaced: &Image) -> bool {
        let local = self.options.local().id;
        let registration = |image: &Image| image.cluster().broker(local).map(|it| it.incarnation_id);
        // A voter that was restored has registered again. Its epochs can follow the lost ones by chance.
        let controllers = |image: &Image| {
            Vec::from_iter(image.cluster().controllers().filter(|it| it.id != local).map(|it| it.incarnation_id))
        };
        // This node's own stop may have caused one election.
        let epochs = self.loader.position.epoch.0.saturating_sub(replaced.provenance().last_contained_epoch.0);
        (0..=1).contains(&epochs)
            && self.loaded_offset() >= replaced.provenance().end_offset()
            && registration(replaced) == registration(self.image())
            && controllers(replaced) == controllers(self.image())
            && !controllers(replaced).is_empty()
    }
}

/// Whether two images disagree on a broker's last registration below `committed`. A broker epoch is the offset of one.
fn contradicts(snapshot: &Image, own: &Image, committed: Offset) -> bool {
    let Offset(end) = committed.min(own.provenance().end_offset());
    own.cluster().brokers().any(|own| {
        let leaders = snapshot.cluster().broker(own.id);
        leaders.is_some_and(|it| it.epoch.0.max(own.epoch.0) < end && it.incarnation_id != own.incarnation_id)
    })
}

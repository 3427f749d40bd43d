//! Removes unfinished uploads, and orphans: objects whose segment the catalog lacks.
//!
//! Only a partition's own directory is listed. Its name has the topic id, so other clusters' objects are never seen.

mod fate;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use futures_util::TryStreamExt;
use milena_protocol::Uuid;

use self::fate::{Contents, Facts, Fate};
use super::{Context, Result};
use crate::layout::ObjectKind;
use crate::lifecycle::engine::Role;
use crate::lifecycle::survey::Survey;
use crate::ownership::Claim;
use crate::rebuild;
use crate::rehearsal::is_rehearsed;
use crate::segment::RemoteSegment;

/// Limit on the orphans of one listing.
const MAX_ORPHANS: usize = 1000;

/// The objects with one segment id.
#[derive(Default)]
struct Orphan {
    objects: rebuild::Objects,
    /// The log is first, so that a partly deleted orphan is incomplete.
    keys: Vec<String>,
    is_recent: bool,
}

impl Context<'_> {
    pub(super) async fn sweep(&self) -> Result {
        if is_rehearsed(self.id.topic_id) {
            return Ok(());
        }

        let _slot = self.resources.deletions.acquire().await;
        let is_tiered = matches!(self.role, Role::Replica(_));
        let age_ms = self.parts.config.load().milena_remote_sweep_age().as_millis() as i64;
        let before_ms = self.env().now_ms().saturating_sub(if is_tiered { age_ms } else { 0 });

        loop {
            let mut orphans = self.list_orphans(before_ms).await?;
            self.confirm_role().await?;
            // A copy is recorded before its upload, so this has every live segment of the listing.
            let known = self.catch_up().await?;
            orphans.retain(|id, orphan| known.get(*id).is_none() && !(is_tiered && orphan.is_recent));
            if orphans.is_empty() {
                break;
            }

            self.secure_log_start().await?;
            let survey = Survey::new(&self.log, &known);
            let mut deleted = 0;
            let claim = self.claim().await?;
            for (id, Orphan { objects, keys, .. }) in orphans {
                // If the topic is deleted or no longer tiered, none of its objects is wanted.
                let (fate, segment) =
                    if is_tiered { self.examine(id, objects, &survey, &claim).await? } else { (Fate::Delete, None) };
                match fate {
                    Fate::Keep => {}
                    Fate::Register => self.register(segment.as_slice()).await?,
                    Fate::Delete => {
                        self.delete_orphan(&keys).await?;
                        deleted += 1;
                    }
                }
            }
            if deleted < MAX_ORPHANS {
                break;
            }
        }

        let store = &self.parts.store;
        // Not every store can list uploads, which must not hold up the deletion of a topic.
        match store.objects().abort_uploads(&store.partition_directory(&self.id), before_ms).await {
            Ok(0) => {}
            Ok(uploads) => tracing::info!(partition = %self.id, uploads, "unfinished uploads discarded"),
            Err(error) => tracing::warn!(partition = %self.id, "cannot discard unfinished uploads: {error}"),
        }
        Ok(())
    }

    async fn list_orphans(&self, before_ms: i64) -> Result<BTreeMap<Uuid, Orphan>> {
        let store = &self.parts.store;
        let known = self.segments()?;
        let directory = store.partition_directory(&self.id);
        let mut listing = store.objects().list(&directory);
        let mut orphans = BTreeMap::<_, Orphan>::new();
        while let Some(object) = listing.try_next().await? {
            let Some(key) = store.parse_key(&object.key).filter(|key| key.partition == self.id) else { continue };
            if known.get(key.id).is_none() && (orphans.len() < MAX_ORPHANS || orphans.contains_key(&key.id)) {
                let orphan = orphans.entry(key.id).or_default();
                orphan.is_recent |= object.modified_ms >= before_ms;
                let position = if key.kind == ObjectKind::Log { 0 } else { orphan.keys.len() };
                orphan.keys.insert(position, object.key.clone());
                orphan.objects.add(key, object);
            }
        }
        Ok(orphans)
    }

    /// Reads an orphan, and changes nothing. Returns its fate, and its segment if that is whole.
    async fn examine(
        &self,
        id: Uuid,
        objects: rebuild::Objects,
        survey: &Survey<'_>,
        claim: &Claim,
    ) -> Result<(Fate, Option<RemoteSegment>)> {
        let (contents, segment) = match rebuild::describe(&self.parts.store, objects, &BTreeSet::new()).await {
            Ok(Some(segment)) => (self.classify(&segment, survey, claim), Some(segment)),
            Ok(None) => (Contents::Incomplete, None),
            Err(_) if claim.excuses(id) => (Contents::Excused, None),
            Err(error) if error.kind() == io::ErrorKind::InvalidData => (Contents::Incomplete, None),
            Err(error) => return Err(error.into()),
        };

        let was_unreadable = claim.unreadable.contains(&id);
        let facts = Facts { contents, was_unreadable, log_has_gaps: !survey.gaps.is_empty() };
        Ok((facts.fate(), segment))
    }

    fn classify(&self, segment: &RemoteSegment, survey: &Survey<'_>, claim: &Claim) -> Contents {
        let is_duplicate = survey.lineage().contains(segment) && survey.is_redundant(segment);
        if is_duplicate || segment.last_offset < self.log.log_start {
            Contents::Redundant
        } else if self.is_foreign(segment, claim) {
            Contents::Foreign
        } else {
            Contents::Needed
        }
    }

    async fn delete_orphan(&self, keys: &[String]) -> Result {
        self.confirm_role().await?;
        // A search for lost segments may have registered it since.
        let known = self.segments()?;
        let store = &self.parts.store;
        for key in keys.iter().filter(|key| store.parse_key(key).is_some_and(|key| known.get(key.id).is_none())) {
            store.objects().delete(key).await?;
            tracing::info!(partition = %self.id, %key, "a remote object without a segment was deleted");
        }
        Ok(())
    }
}

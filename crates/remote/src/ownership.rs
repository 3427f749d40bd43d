//! Which cluster may copy and delete the segments of a topic.
//!
//! A topic belongs to the cluster that created it, until a restore claims it. Its claims are the objects
//! `+milena/owners/TOPIC_ID/N.json`, numbered from 1 without a gap, and the last one counts. An intact one is never
//! replaced, so one of two concurrent restores fails, and a check is one request for the next number.
//!
//! A [rehearsal](crate::rehearsal) takes nothing. Its claim only gives its leaders the plan, and replaces the previous one.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use futures_util::TryStreamExt;
use milena_io::objects::{Body, ObjectStore};
use milena_metadata::Image;
use milena_protocol::Uuid;
use milena_types::{LeaderEpoch, Offset};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::history::History;
use crate::layout::is_lasting;
use crate::rehearsal::is_rehearsed;
use crate::segment::TopicIdPartition;
use crate::{catalog, document};

/// A restored topic starts this far above its last known leader epoch. Clients may have seen later elections, and they
/// ignore metadata with a lower epoch. An unclean election takes 1,000.
pub const RESTORED_EPOCH_MARGIN: i32 = 10_000;
/// No release has restored a topic in a lower epoch.
const MIN_RESTORED_EPOCH: i32 = 1000;

pub(crate) fn may_be_restored(leader_epoch: LeaderEpoch) -> bool {
    leader_epoch.0 >= MIN_RESTORED_EPOCH
}

/// Identifies a cluster in a bucket. Unlike the cluster id, it differs after the disks are formatted again.
pub fn incarnation(image: &Image) -> Option<Uuid> {
    image.topics().get(catalog::TOPIC).map(|topic| topic.id)
}

/// A cluster's claim to a topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// Its position among the topic's claims, from 1.
    pub number: u32,
    /// The [`incarnation`] of the cluster.
    #[serde(with = "document::uuid")]
    pub owner: Uuid,
    /// The id of that cluster.
    pub cluster_id: String,
    /// The incarnation whose backup is restored, or zero.
    #[serde(with = "document::uuid")]
    pub source: Uuid,
    /// Whether the restore has ended. Until then no cluster changes the topic's objects.
    pub is_complete: bool,
    /// Milliseconds since the Unix epoch.
    pub time_ms: i64,
    /// The restored offsets, by partition.
    pub offsets: Vec<std::ops::Range<i64>>,
    /// The segments that the restore could not read. Their objects stay until the topic is deleted.
    #[serde(default, with = "document::uuids")]
    pub unreadable: BTreeSet<Uuid>,
    /// The segments of clusters that the topic was taken back from. Their leader epochs would make them the newest.
    #[serde(default, with = "document::uuids")]
    pub abandoned: BTreeSet<Uuid>,
    /// For each partition whose truncated records the restore has left out, the history that it has followed.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub histories: BTreeMap<i32, History>,
}

impl Claim {
    /// Whether its owner had the topic already.
    pub fn takes_back(&self) -> bool {
        self.is_complete && self.source == self.owner
    }

    /// Whether the topic goes on without a segment that cannot be read.
    pub(crate) fn excuses(&self, segment_id: Uuid) -> bool {
        self.unreadable.contains(&segment_id) || self.abandoned.contains(&segment_id)
    }
}

/// Why a cluster must leave a topic's objects alone.
#[derive(Debug, thiserror::Error)]
pub enum OwnershipError {
    /// Another cluster has claimed the topic.
    #[error(
        "the topic was restored on another cluster ({cluster_id}), so this cluster no longer copies or deletes its segments; \
         to take it back, stop that cluster and run `milena cluster restore --remote-storage URL` on this one"
    )]
    Lost {
        /// The id of that cluster.
        cluster_id: String,
    },
    /// This cluster's restore has not ended.
    #[error("the topic is being restored; if `milena cluster restore` was interrupted, run it again")]
    Restoring,
    /// The owner is unknown.
    #[error("cannot check which cluster owns the topic: {0}")]
    Store(#[from] io::Error),
}

/// The claims in a bucket.
pub struct Ownership {
    objects: Arc<dyn ObjectStore>,
    directory: String,
    rehearsals: String,
    /// The last claim that was read, of each topic that has one.
    known: Mutex<BTreeMap<Uuid, Arc<Claim>>>,
}

impl Ownership {
    /// `prefix` starts every key.
    pub fn new(objects: Arc<dyn ObjectStore>, prefix: &str) -> Self {
        Self {
            objects,
            directory: document::directory(prefix, "owners"),
            rehearsals: document::directory(prefix, "rehearsals"),
            known: Mutex::default(),
        }
    }

    /// Checks that the cluster of `image` may copy and delete a topic's segments now.
    ///
    /// # Errors
    /// [`OwnershipError`].
    pub async fn check(&self, image: &Image, topic_id: Uuid) -> Result<(), OwnershipError> {
        // It changes only its own catalog.
        if is_rehearsed(topic_id) {
            return Ok(());
        }
        match self.last_claim(topic_id).await? {
            Some(claim) if Some(claim.owner) != incarnation(image) => {
                Err(OwnershipError::Lost { cluster_id: claim.cluster_id.clone() })
            }
            Some(claim) if !claim.is_complete => Err(OwnershipError::Restoring),
            _ => Ok(()),
        }
    }

    /// The log start offset that a restore has given a partition.
    ///
    /// # Errors
    /// When the claims cannot be read.
    pub async fn restored_start(
        &self,
        partition: &TopicIdPartition,
        leader_epoch: LeaderEpoch,
    ) -> io::Result<Option<Offset>> {
        if !may_be_restored(leader_epoch) {
            return Ok(None);
        }
        let claim = self.last_claim(partition.topic_id).await?;
        Ok(claim.and_then(|claim| Some(Offset(claim.offsets.get(usize::try_from(partition.partition).ok()?)?.start))))
    }

    /// The last claim of each topic that has one. Those of backups stand in for lost objects. Without one, a damaged claim
    /// has only its number, as has with `skips_failures` one that the store fails to serve.
    ///
    /// # Errors
    /// The store's.
    pub async fn claims(
        &self,
        backed_up: Vec<(Uuid, &Claim)>,
        skips_failures: bool,
    ) -> io::Result<BTreeMap<Uuid, Arc<Claim>>> {
        let mut numbers = BTreeMap::<_, u32>::new();
        let mut listing = self.objects.list(&self.directory);
        while let Some(object) = listing.try_next().await? {
            let Some((topic_id, number)) = self.parse_key(&object.key) else { continue };
            let last = numbers.entry(topic_id).or_default();
            *last = number.max(*last);
        }
        let is_new = |topic_id, number| self.known.lock().get(&topic_id).is_none_or(|claim| claim.number < number);
        for (&topic_id, &number) in numbers.iter().filter(|(topic_id, number)| is_new(**topic_id, **number)) {
            match self.read(topic_id, number).await {
                Err(error)
                    if is_damaged(&error)
                        || (skips_failures
                            && !matches!(error.kind(), io::ErrorKind::Unsupported | io::ErrorKind::ResourceBusy)) => {}
                claim => self.known.lock().extend(claim?.map(|claim| (topic_id, Arc::new(claim)))),
            }
        }
        for (topic_id, claim) in backed_up.into_iter().filter(|(topic_id, claim)| is_new(*topic_id, claim.number)) {
            self.known.lock().insert(topic_id, Arc::new(claim.clone()));
        }
        numbers.retain(|topic_id, number| is_new(*topic_id, *number));
        let damaged =
            numbers.into_iter().map(|(topic_id, number)| (topic_id, Arc::new(Claim { number, ..Claim::default() })));
        Ok(self.known.lock().clone().into_iter().chain(damaged).collect())
    }

    /// Writes `last` in the place of each claim up to it that is missing or damaged. Returns whether there was one.
    pub(crate) async fn repair(&self, topic_id: Uuid, last: &Claim) -> io::Result<bool> {
        self.repair_up_to(last.number, topic_id, last).await
    }

    async fn repair_up_to(&self, highest: u32, topic_id: Uuid, last: &Claim) -> io::Result<bool> {
        let mut has_written = false;
        for number in (1..=highest).rev() {
            let key = self.key(topic_id, number);
            match self.read(topic_id, number).await {
                Ok(Some(_)) => continue,
                Ok(None) => self.create(&key, last).await?,
                Err(error) if is_damaged(&error) => {
                    self.objects.put(&key, Body::Bytes(document::encode(last)?)).await?
                }
                Err(error) => return Err(error),
            }
            has_written = true;
        }
        Ok(has_written)
    }

    /// Adds a claim, whose number must follow the last one's.
    ///
    /// # Errors
    /// [`io::ErrorKind::AlreadyExists`] if another restore was first, or the store's.
    pub async fn add(&self, topic_id: Uuid, claim: &Claim) -> io::Result<()> {
        if let Some(key) = self.rehearsal_key(topic_id) {
            return self.objects.put(&key, Body::Bytes(document::encode(claim)?)).await;
        }
        self.create(&self.key(topic_id, claim.number), claim).await?;
        self.repair_up_to(claim.number.saturating_sub(1), topic_id, claim).await.map(drop)
    }

    async fn create(&self, key: &str, claim: &Claim) -> io::Result<()> {
        let Err(error) = self.objects.create(key, document::encode(claim)?).await else { return Ok(()) };
        // The response to a successful attempt may have been lost.
        match document::read::<Claim>(&*self.objects, key).await {
            Ok(Some(stored)) if stored == *claim => Ok(()),
            // The caller retries that, but takes an existing object for a rival's.
            Err(unread) if !is_lasting(&unread) => Err(unread),
            _ => Err(error),
        }
    }

    /// The claim that counts.
    ///
    /// # Errors
    /// When the claims cannot be read.
    pub async fn last_claim(&self, topic_id: Uuid) -> io::Result<Option<Arc<Claim>>> {
        if let Some(key) = self.rehearsal_key(topic_id) {
            return Ok(document::read(&*self.objects, &key).await?.map(Arc::new));
        }
        let mut last = self.known.lock().get(&topic_id).cloned();
        loop {
            let number = last.as_ref().map_or(1, |claim| claim.number + 1);
            let Some(next) = self.read(topic_id, number).await?.map(Arc::new) else {
                return Ok(last);
            };
            self.known.lock().insert(topic_id, Arc::clone(&next));
            last = Some(next);
        }
    }

    async fn read(&self, topic_id: Uuid, number: u32) -> io::Result<Option<Claim>> {
        Ok(document::read(&*self.objects, &self.key(topic_id, number)).await?.map(|claim| Claim { number, ..claim }))
    }

    fn key(&self, topic_id: Uuid, number: u32) -> String {
        format!("{}{topic_id}/{number}.json", self.directory)
    }

    fn rehearsal_key(&self, topic_id: Uuid) -> Option<String> {
        is_rehearsed(topic_id).then(|| format!("{}{topic_id}.json", self.rehearsals))
    }

    fn parse_key(&self, key: &str) -> Option<(Uuid, u32)> {
        let (topic_id, number) = key.strip_prefix(&self.directory)?.strip_suffix(".json")?.split_once('/')?;
        Some((topic_id.parse().ok()?, number.parse().ok()?))
    }
}

/// A claim of a later release is intact.
fn is_damaged(error: &io::Error) -> bool {
    is_lasting(error) && error.kind() != io::ErrorKind::Unsupported
}

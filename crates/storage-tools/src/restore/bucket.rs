//! The backups, claims and topics in the store, and the choice of the backup to restore.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use futures_util::TryStreamExt;
use jiff::Timestamp;
use milena_cli::failure::{Multiple, NotFound};
use milena_metadata::SCHEMAS_TOPIC;
use milena_operations::abbreviate;
use milena_protocol::Uuid;
use milena_remote::backup::shutdown::Decisions;
use milena_remote::backup::{Backup, Backups, Newest, TopicBackup};
use milena_remote::layout::{Layout, SegmentStore};
use milena_remote::ownership::{Claim, Ownership};
use milena_remote::retry::retry;
use milena_runtime::Env;
use tokio::time::Instant;

use super::target::POLL_INTERVAL;

/// A cluster counts as stopped once it has missed this many backups, and has written none for [`MIN_SILENCE_MS`].
const MISSED_BACKUPS: i64 = 3;
const MIN_SILENCE_MS: i64 = 10_000;
/// Limit on the retries of the first request. A wrong store should fail soon, but one lost request must not end a command.
pub(crate) const FIRST_PATIENCE: Duration = Duration::from_secs(3);
/// The marker of a cluster whose untiered topics are copies.
const REHEARSAL: &str = "rehearsal";

pub(crate) struct Bucket {
    pub env: Env,
    pub store: SegmentStore,
    pub backups: Backups,
    pub ownership: Ownership,
    /// Limit on the time for which reads are retried without progress.
    pub patience: Duration,
    /// The time at which the backups were listed.
    pub now_ms: i64,
    /// The backup of the cluster that is restored to.
    pub own: Backup,
    /// The newest backups of the other clusters, by incarnation.
    pub others: BTreeMap<Uuid, Backup>,
    /// Those among them that have rehearsed a restore, and have had no real one.
    rehearsals: BTreeSet<Uuid>,
    /// By topic id.
    pub claims: BTreeMap<Uuid, Arc<Claim>>,
    /// The faults of the backups that were skipped.
    pub unreadable: Vec<io::Error>,
}

/// What the shutdown snapshots give a plan, beside offsets.
#[derive(Default)]
pub(crate) struct LastCommits {
    pub decisions: Decisions,
    pub warnings: Vec<String>,
}

impl Bucket {
    /// Waits for a backup of `target`, which shows that it uses this store.
    pub(crate) async fn read(env: Env, store: SegmentStore, target: Uuid, timeout: Duration) -> Result<Self> {
        let objects = Arc::clone(store.objects());
        let backups = Backups::new(Arc::clone(&objects), store.prefix());
        let started = Instant::now();
        let is_missing = async || {
            let listed = retry(FIRST_PATIENCE, async |_| backups.list(target).await).await;
            listed.map(|listed| listed.is_empty()).with_context(|| store.to_string())
        };
        while is_missing().await? && started.elapsed() < timeout {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let now_ms = env.now_ms();
        let mut others = BTreeMap::new();
        let mut unreadable = Vec::new();
        for cluster in retry(timeout, async |_| backups.list_all().await).await?.into_keys() {
            // A running cluster may have replaced its backups since the first listing.
            match retry(timeout, async |is_last| backups.read_newest(cluster, is_last).await).await {
                Ok(newest) => {
                    others.extend(newest.backup.map(|backup| (cluster, backup)));
                    unreadable.extend(newest.damaged);
                }
                Err(error) if error.kind() == io::ErrorKind::Unsupported && cluster != target => unreadable.push(error),
                Err(error) => return Err(error.into()),
            }
        }
        let Some(own) = others.remove(&target) else {
            bail!(
                "this cluster writes no backups to {store}; check that `milena doctor` shows the same store, and that \
                 milena.remote.backup.interval.ms is above 0"
            );
        };
        let mut rehearsals = BTreeSet::new();
        for (&cluster, _) in others.iter().filter(|(_, backup)| backup.claims().next().is_none()) {
            // Without the marker, the operator has one more source to choose from.
            if backups.is_restored(cluster, Uuid::ZERO, REHEARSAL).await.unwrap_or(false) {
                rehearsals.insert(cluster);
            }
        }
        let ownership = Ownership::new(Arc::clone(&objects), store.prefix());
        let backed_up = Vec::from_iter(others.values().chain([&own]).flat_map(Backup::claims));
        let claims = retry(timeout, async |is_last| ownership.claims(backed_up.clone(), is_last).await).await?;
        let store = if own.is_local_tiered_storage {
            SegmentStore::new(&env, objects, Layout::LocalTieredStorage)
        } else {
            store
        };
        Ok(Self {
            env,
            store,
            backups,
            ownership,
            patience: timeout,
            now_ms,
            own,
            others,
            rehearsals,
            claims,
            unreadable,
        })
    }

    /// Keeps a later restore from taking this cluster for the original, until it gets a real one.
    pub(crate) async fn mark_rehearsal(&self) -> io::Result<()> {
        self.mark_restored(Uuid::ZERO, REHEARSAL).await
    }

    /// Whether this cluster has had a part of the backup of `source`.
    pub(crate) async fn is_restored(&self, source: Uuid, part: &str) -> io::Result<bool> {
        retry(self.patience, async |_| self.backups.is_restored(self.own.incarnation, source, part).await).await
    }

    pub(crate) async fn mark_restored(&self, source: Uuid, part: &str) -> io::Result<()> {
        retry(self.patience, async |_| self.backups.mark_restored(self.own.incarnation, source, part).await).await
    }

    /// The newest backups of the other clusters that have had a part of the backup of `source`, also through one another.
    pub(crate) async fn successors(&self, source: Uuid, part: &str) -> io::Result<Vec<&Backup>> {
        let mut candidates = Vec::from_iter(self.others.values().filter(|it| it.incarnation != source));
        let mut successors = Vec::new();
        let mut pending = vec![source];
        while let Some(from) = pending.pop() {
            for other in std::mem::take(&mut candidates) {
                if retry(self.patience, async |_| self.backups.is_restored(other.incarnation, from, part).await).await?
                {
                    pending.push(other.incarnation);
                    successors.push(other);
                } else {
                    candidates.push(other);
                }
            }
        }
        Ok(successors)
    }

    /// The backup with this id, or else the only one that is current for any of `topics`.
    pub(crate) fn source(&self, id: Option<&str>, topics: &[String]) -> Result<Option<&Backup>> {
        let is_candidate = |backup: &&Backup| match id {
            Some(id) => backup.cluster_id == id || backup.incarnation.to_string() == id,
            None => self.is_current(backup, topics),
        };
        let mut candidates: Vec<_> = self.others.values().filter(is_candidate).collect();
        // Untiered topics have no claims, so they follow the others.
        if id.is_none() && candidates.iter().any(|it| self.is_current(it, &[])) {
            candidates.retain(|it| self.is_current(it, &[]));
        }
        if let Some(error) = self.unreadable.iter().find(|error| error.kind() == io::ErrorKind::Unsupported) {
            ensure!(id.is_some() && !candidates.is_empty(), "{error}; --source can choose another cluster's backup");
        }
        match (&*candidates, id) {
            ([], None) => Ok(None),
            ([], Some(id)) => {
                Err(NotFound(format!("{} has no backup of another cluster with id {id}", self.store)).into())
            }
            ([only], _) => {
                ensure!(
                    only.is_local_tiered_storage == self.own.is_local_tiered_storage,
                    "only one of the two clusters uses LocalTieredStorage; start this one with the old one's settings"
                );
                Ok(Some(only))
            }
            (several, _) => {
                let mut lines =
                    vec![format!("{} has backups of several clusters; choose one with --source ID", self.store)];
                lines.extend(several.iter().map(|it| format!("  {}: {}", describe(it), abbreviate(it.topics.keys()))));
                Err(Multiple(lines).into())
            }
        }
    }

    /// One of a cluster's backups.
    pub(crate) async fn numbered(&self, cluster: Uuid, number: u64) -> Result<Backup> {
        let read = async |_| {
            let mut listed = self.backups.list(cluster).await?;
            listed.retain(|id| id.number == number);
            self.backups.read(cluster, &listed).await
        };
        let Newest { backup, damaged } = retry(self.patience, read).await?;
        match (backup, damaged.into_iter().next()) {
            (Some(backup), _) => Ok(backup),
            (None, Some(error)) => Err(error.into()),
            (None, None) => {
                Err(NotFound(format!("source {cluster} has no backup {number}; --list shows its backups")).into())
            }
        }
    }

    /// Adds what the cluster has committed while its brokers stopped.
    pub(crate) async fn add_last_commits(&self, backup: &mut Backup) -> Result<LastCommits> {
        let read =
            retry(self.patience, async |is_last| self.backups.read_snapshots(backup.incarnation, is_last).await).await;
        let (snapshots, damaged) = read.context("reading the shutdown snapshots")?;
        let warnings = damaged.iter().map(|error| format!("groups may lack their commits during a stop: {error}"));
        Ok(LastCommits { decisions: backup.add_snapshots(&snapshots), warnings: warnings.collect() })
    }

    /// An older backup of another cluster. The records are the newest in any case, so the facts about them come from `newest`.
    pub(crate) async fn older(&self, newest: &Backup, number: u64) -> Result<Backup> {
        let mut backup = self.numbered(newest.incarnation, number).await?;
        backup.next_producer_id = newest.next_producer_id;
        if backup.registry.is_none()
            && let Some(topic) = newest.topics.get(SCHEMAS_TOPIC)
        {
            backup.topics.insert(SCHEMAS_TOPIC.to_owned(), topic.clone());
            backup.registry.clone_from(&newest.registry);
        }
        for (name, topic) in &mut backup.topics {
            let Some(later) = newest.topics.get(name).filter(|it| it.id == topic.id && it.is_tiered) else { continue };
            topic.leader_epoch = later.leader_epoch;
            topic.log_start_offsets.clone_from(&later.log_start_offsets);
            topic.recovery_points.clone_from(&later.recovery_points);
        }
        Ok(backup)
    }

    /// Whether a backup has some of the chosen topics, and not all of the tiered ones have moved on to other clusters.
    fn is_current(&self, backup: &Backup, topics: &[String]) -> bool {
        let chosen = backup
            .topics
            .iter()
            .filter(|(name, topic)| topics.is_empty() || topics.iter().any(|wanted| is_named(name, topic, wanted)));
        let (tiered, others): (Vec<_>, Vec<_>) = chosen.map(|(_, topic)| topic).partition(|topic| topic.is_tiered);
        if tiered.is_empty() {
            return !others.is_empty() && !self.rehearsals.contains(&backup.incarnation);
        }
        tiered.iter().any(|topic| self.holder(topic.id).is_none_or(|holder| holder == backup.incarnation))
    }

    /// The incarnation whose backup is the newest of a topic that was restored before.
    pub(crate) fn holder(&self, topic_id: Uuid) -> Option<Uuid> {
        let claim = self.claims.get(&topic_id)?;
        let is_backed_up =
            |owner: &Backup| owner.time_ms > claim.time_ms || owner.topics.values().any(|topic| topic.id == topic_id);
        let has_moved = claim.is_complete && self.others.get(&claim.owner).is_some_and(is_backed_up);
        Some(if has_moved { claim.owner } else { claim.source }).filter(|holder| self.others.contains_key(holder))
    }

    /// Why a cluster must not lose its topics without `--force`.
    pub(crate) fn refusal(&self, owner: Uuid) -> Option<String> {
        let Some(backup) = self.others.get(&owner) else {
            return (owner != self.own.incarnation).then(|| {
                "without a backup, it is unknown whether the old cluster is running; stop it, and pass --force"
                    .to_owned()
            });
        };
        let age_ms = self.now_ms - backup.time_ms;
        let wait_ms = backup.interval_ms.saturating_mul(MISSED_BACKUPS).max(MIN_SILENCE_MS).saturating_sub(age_ms);
        (wait_ms > 0).then(|| {
            format!(
                "cluster {} wrote a backup {} s ago and may be running; if it has stopped, wait {} s or pass --force",
                backup.cluster_id,
                age_ms.max(0) / 1000,
                wait_ms / 1000 + 1
            )
        })
    }

    /// The name and the highest partition of each topic that has objects.
    pub(crate) async fn stored_topics(&self) -> io::Result<BTreeMap<Uuid, (Arc<str>, i32)>> {
        retry(self.patience, async |_| self.list_topics().await).await
    }

    async fn list_topics(&self) -> io::Result<BTreeMap<Uuid, (Arc<str>, i32)>> {
        let mut topics = BTreeMap::new();
        let mut listing = self.store.objects().list(self.store.directory());
        while let Some(object) = listing.try_next().await? {
            let Some(key) = self.store.parse_key(&object.key) else { continue };
            let (_, highest) = topics.entry(key.partition.topic_id).or_insert((key.partition.topic, 0));
            *highest = key.partition.partition.max(*highest);
        }
        Ok(topics)
    }
}

/// Whether an argument of `--topic` names this topic.
pub(crate) fn is_named(name: &str, topic: &TopicBackup, wanted: &str) -> bool {
    name == wanted || topic.id.to_string() == wanted
}

pub(crate) fn describe(backup: &Backup) -> String {
    let time = Timestamp::from_millisecond(backup.time_ms).unwrap_or_default();
    format!(
        "backup {} of cluster {}, number {}, written at {time:.0}",
        backup.incarnation, backup.cluster_id, backup.number
    )
}

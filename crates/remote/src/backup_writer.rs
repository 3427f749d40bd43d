//! Writes the cluster's backup to the object store: at an interval, soon after a change of its metadata or schemas, after
//! DeleteRecords and the end of a restore, and when a broker stops.
//!
//! Every broker runs this, because any other may be a Kafka broker. The one that wrote the newest backup goes on, and
//! another takes over when that broker is fenced or stops writing. A broker that has deleted records or stops writes one
//! itself. Two writers are harmless: their keys differ.

mod coordinators;
mod offsets;
mod schemas;
mod shutdown;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use milena_metadata::{Image, SCHEMAS_TOPIC, Topic};
use milena_peers::metadata_cache::MetadataCache;
use milena_peers::single_partition::SinglePartition;
use milena_protocol::Uuid;
use milena_runtime::{Env, Task};
use milena_types::Offset;
use tokio::time::{Instant, sleep, timeout};

pub(crate) use self::shutdown::write_snapshot;
use crate::backup::{
    Backup, BackupId, BackupStatus, Backups, Loss, Newest, RegistryBackup, has_rejoined_since, lacks_schemas,
};
use crate::catalog::EndOffset;
use crate::layout::{Layout, SegmentStore, is_lasting};
use crate::manager::RemoteLogManager;
use crate::ownership::{Claim, Ownership, incarnation};

/// The interval between checks for changed metadata.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Limit on reading `_schemas`. A cluster whose backups are late looks stopped to a restore.
const SCHEMAS_TIMEOUT: Duration = Duration::from_secs(20);
/// The copy of the schemas is replaced at this age, so that no lifecycle rule expires it long before the backups.
const MAX_SCHEMAS_AGE_MS: i64 = 24 * 3600 * 1000;
/// Limit on the mean rate at which that copy is read back.
const CHECKED_BYTES_PER_SECOND: u64 = 100_000;
/// The topics with intact claims that each backup checks.
const CLAIMS_PER_BACKUP: usize = 8;
/// The intervals for which backups may have flaws before that is reported. Every election and every start can cause one.
const TOLERATED_INTERVALS: u32 = 2;
/// The interval during that time, which tells one lasting cause from several short ones.
const FLAW_RETRY_DELAY: Duration = Duration::from_secs(5);
/// Limit on all requests for offsets to one broker. A cluster whose backups are late looks stopped to a restore.
const OFFSETS_TIMEOUT: Duration = Duration::from_secs(20);
/// Limits on the backup that a stop waits for, and on its requests for offsets.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
const STOP_OFFSETS_TIMEOUT: Duration = Duration::from_secs(2);
const STOP_RETRY_DELAY: Duration = Duration::from_millis(20);

/// Why a backup is written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// One that every broker sees, so that only the writer of the newest backup acts.
    Routine,
    /// DeleteRecords on this broker.
    Purge,
    /// This broker's clean shutdown.
    Stop,
}

pub(crate) struct BackupWriter {
    env: Env,
    metadata: Arc<MetadataCache>,
    store: SegmentStore,
    ownership: Ownership,
    schemas: SinglePartition,
    interval: Duration,
    /// The newest backup, and when this broker first saw it.
    newest: Option<(BackupId, Instant)>,
    status: Arc<BackupStatus>,
    /// Since when each backup has had a flaw.
    flawed_since: Option<Instant>,
    checked_claims: usize,
    next_schemas_check: Instant,
    /// Frequent purges cause one more backup in each interval.
    next_purge_backup: Instant,
    /// The ids of the topics that the last backup has left out, because their restore was not complete.
    restoring: VecDeque<Uuid>,
}

impl BackupWriter {
    pub(crate) fn start(
        env: &Env,
        metadata: &Arc<MetadataCache>,
        remote: &RemoteLogManager,
        schemas: SinglePartition,
        interval: Duration,
    ) -> io::Result<Task> {
        let store = remote.store();
        let mut writer = Self {
            env: env.clone(),
            metadata: Arc::clone(metadata),
            store: store.clone(),
            ownership: Ownership::new(Arc::clone(store.objects()), store.prefix()),
            schemas,
            interval,
            newest: None,
            status: Arc::clone(&remote.backups),
            flawed_since: None,
            checked_claims: 0,
            next_schemas_check: Instant::now(),
            next_purge_backup: Instant::now(),
            restoring: VecDeque::new(),
        };
        env.spawn_networked("backup", |shutdown| async move {
            shutdown.unless_requested(writer.run()).await;
            if writer.status.wants_last.load(Ordering::Relaxed)
                && let Err(error) = timeout(STOP_TIMEOUT, writer.finish()).await.unwrap_or_else(|late| Err(late.into()))
            {
                tracing::warn!(%error, "the backup at the stop has failed, so a restore may have earlier offsets");
            }
        })
    }

    async fn run(&mut self) {
        loop {
            self.metadata.wait_until(|image| incarnation(image).is_some()).await;
            let image = Image::clone(&self.metadata.image());
            let Some(cluster) = incarnation(&image) else { continue };
            let started = Instant::now();
            let cause = if self.is_purge_due() { Cause::Purge } else { Cause::Routine };
            if cause == Cause::Purge {
                self.next_purge_backup = started + self.interval;
            }

            let schemas_end = self.schemas_end().await;
            let result = self.back_up(cause, cluster, &image, schemas_end).await;
            let is_retry = result.is_ok() && self.flawed_since.is_some();
            let interval = if is_retry { self.interval.min(FLAW_RETRY_DELAY) } else { self.interval };
            self.status.record(result.err().map(|error| error.to_string()));

            // Constant changes keep a large cluster's writer busy for a fifth of the time.
            let pause = (started.elapsed() * 4).max(CHECK_INTERVAL).min(self.interval);
            sleep(pause).await;
            while started.elapsed() < interval
                && !has_changed(&image, &self.metadata.image())
                && !self.is_purge_due()
                && (!self.schemas.is_compacted() || self.schemas_end().await == schemas_end)
                && !self.has_restore_ended().await
            {
                sleep(CHECK_INTERVAL).await;
            }
        }
    }

    /// Writes this broker's last backup.
    async fn finish(&mut self) -> io::Result<()> {
        loop {
            let image = Image::clone(&self.metadata.image());
            let Some(cluster) = incarnation(&image) else { return Ok(()) };
            let schemas_end = self.schemas_end().await;
            match self.back_up(Cause::Stop, cluster, &image, schemas_end).await {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => sleep(STOP_RETRY_DELAY).await,
                result => return result,
            }
        }
    }

    fn is_purge_due(&self) -> bool {
        self.status.has_purged.load(Ordering::Relaxed) && Instant::now() >= self.next_purge_backup
    }

    /// Only the store shows that. The topics take turns, so that each check is one request.
    async fn has_restore_ended(&mut self) -> bool {
        let Some(topic_id) = self.restoring.pop_front() else { return false };
        self.restoring.push_back(topic_id);
        let claim = timeout(CHECK_INTERVAL * 2, self.ownership.last_claim(topic_id)).await;
        matches!(claim, Ok(Ok(Some(claim))) if claim.is_complete)
    }

    async fn back_up(
        &mut self,
        cause: Cause,
        cluster: Uuid,
        image: &Image,
        schemas_end: Option<EndOffset>,
    ) -> io::Result<()> {
        let time_ms = self.env.now_ms();
        let backups = Backups::new(Arc::clone(self.store.objects()), self.store.prefix());
        self.restoring.clear();
        let listed = backups.list(cluster).await?;
        if listed.last().is_some_and(|newest| !self.is_writer(image, *newest)) && cause == Cause::Routine {
            self.flawed_since = None;
            self.status.set_loss(None);
            return Ok(());
        }

        // Before the log starts are read, so that no purge is missed.
        self.status.has_purged.store(false, Ordering::Relaxed);
        let Newest { backup: previous, damaged } = backups.read(cluster, &listed).await?;
        previous.iter().for_each(|previous| self.status.set_newest(previous.time_ms));

        // A broker that is cut off from the controller would hide newer topics and ACLs.
        let metadata_offset = Offset::to_wire(image.provenance().last_contained_offset);
        if cause != Cause::Routine && previous.as_ref().is_some_and(|it| it.metadata_offset > metadata_offset) {
            return Ok(());
        }

        let previous = previous.unwrap_or_default();
        let loss = Loss { backup: previous.number, time_ms, is_restored: false };
        let mut backup = Backup {
            metadata_offset,
            incarnation: cluster,
            cluster_id: self.metadata.node.cluster_id.clone(),
            time_ms,
            interval_ms: i64::try_from(self.interval.as_millis()).unwrap_or(i64::MAX),
            is_local_tiered_storage: *self.store.layout() == Layout::LocalTieredStorage,
            ..Backup::new(image, &self.metadata.config(), previous)
        };
        self.add_claims(&mut backup).await?;
        update_losses(&mut backup, &backups).await;

        let limit = if cause == Cause::Stop { STOP_OFFSETS_TIMEOUT } else { OFFSETS_TIMEOUT };
        let offsets = offsets::update(&self.env, &self.metadata, image, &mut backup, limit, loss).await;
        backup.has_stale_offsets = offsets.is_err();
        // Another broker that stops takes its coordinators away, but only after its own backup, which must not be hidden.
        // A group that only that backup has is missing here without any error.
        if cause == Cause::Stop && backups.list(cluster).await? != listed {
            return Err(io::Error::new(io::ErrorKind::Interrupted, "another broker has written one meanwhile"));
        }

        let schemas = self.copy_schemas(schemas_end, &mut backup, &backups, &listed, loss).await;
        backups.write(&backup, self.metadata.node.id, &listed).await?;
        self.status.set_newest(time_ms);
        self.status.set_loss(backup.latest_loss());
        if cause == Cause::Stop {
            return Ok(());
        }

        let claims = self.check_claims(&backup).await;
        let flaws = [
            damaged.first().map(|error| format!("backups cannot be read back: {error}")),
            schemas.err().map(|error| format!("backups may lack records of {SCHEMAS_TOPIC}: {error}")),
            claims.err().map(|error| format!("an ownership marker cannot be checked or written again: {error}")),
            offsets.err().map(|error| format!("backups keep earlier offsets of some groups or partitions: {error}")),
        ];
        self.tolerate(flaws.into_iter().flatten().next())
    }

    /// Fails once backups have had flaws for some time. Their number says nothing, because each change causes one.
    fn tolerate(&mut self, flaw: Option<String>) -> io::Result<()> {
        let Some(flaw) = flaw else {
            self.flawed_since = None;
            return Ok(());
        };
        let lasted = self.flawed_since.get_or_insert_with(Instant::now).elapsed();
        if lasted < self.interval.saturating_mul(TOLERATED_INTERVALS) { Ok(()) } else { Err(io::Error::other(flaw)) }
    }

    async fn add_claims(&mut self, backup: &mut Backup) -> io::Result<()> {
        let claims = self.ownership.claims(backup.claims().collect(), true).await?;
        backup.topics.retain(|_, topic| {
            let Some(claim) = claims.get(&topic.id).filter(|claim| !claim.owner.is_zero()) else { return true };
            topic.claim = Some(Claim::clone(claim));
            // Until a topic's restore is complete, only the backup that it comes from has its offsets.
            let is_restoring = !claim.is_complete && claim.owner == backup.incarnation;
            self.restoring.extend(is_restoring.then_some(topic.id));
            !is_restoring
        });
        Ok(())
    }

    /// The topics take turns. More of them get one while claims turn out to be lost.
    async fn check_claims(&mut self, backup: &Backup) -> io::Result<()> {
        let claims = Vec::from_iter(backup.claims());
        let started = Instant::now();
        let mut result = Ok(());
        let mut intact = 0;
        for _ in 0..claims.len() {
            let (topic_id, claim) = claims[self.checked_claims % claims.len()];
            self.checked_claims += 1;
            let repaired = self.ownership.repair(topic_id, claim).await;
            if matches!(repaired, Ok(true)) {
                tracing::warn!(%topic_id, "an ownership marker was missing or damaged, and is written again");
            } else {
                intact += 1;
            }
            result = result.and(repaired.map(drop));
            if intact == CLAIMS_PER_BACKUP || started.elapsed() > self.interval / 8 {
                break;
            }
        }
        result
    }

    /// `None` if `_schemas` is absent or unavailable.
    async fn schemas_end(&self) -> Option<EndOffset> {
        let topic = self.schemas.topic()?;
        timeout(CHECK_INTERVAL * 2, self.schemas.leader_end(&topic)).await.ok()?.ok()
    }

    /// Records `loss` if the topic lacks schemas that the previous copy has.
    async fn copy_schemas(
        &mut self,
        end: Option<EndOffset>,
        backup: &mut Backup,
        backups: &Backups,
        listed: &[BackupId],
        loss: Loss,
    ) -> io::Result<()> {
        if !backup.topics.contains_key(SCHEMAS_TOPIC) {
            backup.registry = None;
            return Ok(());
        }
        let end = end.ok_or_else(|| io::Error::other("its leader is unavailable"))?;
        let log_end = format!("{}:{}:{}", end.topic_id, end.leader_epoch, end.offset);
        let is_current =
            |copy: &RegistryBackup| copy.log_end == log_end && copy.time_ms > backup.time_ms - MAX_SCHEMAS_AGE_MS;
        let checked = self.check_schemas(backup, backups).await;
        if checked.is_err() || !backup.registry.as_ref().is_some_and(is_current) {
            let records =
                timeout(SCHEMAS_TIMEOUT, schemas::read(&self.schemas, end)).await?.map_err(io::Error::other)?;
            match backups.read_schemas(backup).await {
                Ok(earlier) if lacks_schemas(&records, &earlier) && !self.has_rejoined(backup) => backup.add_loss(loss),
                Err(error) if !is_lasting(&error) => return Err(error),
                _ => {}
            }

            let object = backups.write_schemas(backup.incarnation, &records, self.metadata.node.id, listed).await?;
            backup.registry = Some(RegistryBackup { object, log_end, time_ms: backup.time_ms });
        }
        checked.inspect_err(|error| tracing::warn!(%error, "the copy of the schemas is written again"))
    }

    /// Whether a rejoin has cut `_schemas` on purpose since a backup's copy of it.
    fn has_rejoined(&self, backup: &Backup) -> bool {
        let epoch = backup.registry.as_ref().and_then(|copy| copy.log_end.split(':').nth(1)?.parse().ok());
        epoch.is_some_and(|epoch| has_rejoined_since(&self.metadata.image(), SCHEMAS_TOPIC, 0, epoch))
    }

    async fn check_schemas(&mut self, backup: &Backup, backups: &Backups) -> io::Result<()> {
        if Instant::now() >= self.next_schemas_check {
            let records = backups.read_schemas(backup).await?;
            let bytes: usize =
                records.iter().map(|(key, value, ..)| key.len() + value.as_ref().map_or(0, String::len)).sum();
            self.next_schemas_check = Instant::now() + Duration::from_secs(bytes as u64 / CHECKED_BYTES_PER_SECOND);
        }
        Ok(())
    }

    fn is_writer(&mut self, image: &Image, newest: BackupId) -> bool {
        if self.newest.take_if(|(seen, _)| *seen != newest).is_some() && newest.writer != self.metadata.node.id {
            self.status.set_newest(self.env.now_ms());
        }
        let (_, since) = self.newest.get_or_insert_with(|| (newest, Instant::now()));
        newest.writer == self.metadata.node.id
            || !image.cluster().is_active(newest.writer)
            || since.elapsed() > self.interval + self.interval / 2
    }
}

/// Forgets the losses that are a week old, and notes which others are restored.
async fn update_losses(backup: &mut Backup, backups: &Backups) {
    backup.losses.retain(|loss| !loss.has_expired(backup.time_ms));
    for loss in backup.losses.iter_mut().filter(|loss| !loss.is_restored) {
        let marked = backups.is_restored(backup.incarnation, backup.incarnation, &Loss::marker(loss.backup)).await;
        loss.is_restored = marked.unwrap_or(false);
    }
}

/// Whether a backup is due before its time. That includes a change of the brokers, which may need another writer.
fn has_changed(old: &Image, new: &Image) -> bool {
    let shape = |topic: &Arc<Topic>| (topic.id, topic.partitions.len());
    old.provenance() != new.provenance()
        && (old.topics().iter().map(shape).ne(new.topics().iter().map(shape))
            || old.configs() != new.configs()
            || old.acls() != new.acls()
            || old.client_quotas() != new.client_quotas()
            || old.scram() != new.scram()
            || old.delegation_tokens() != new.delegation_tokens()
            || old.cluster() != new.cluster())
}

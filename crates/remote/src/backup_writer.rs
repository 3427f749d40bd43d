//! Writes the cluster's backup to the object store: at an interval, and soon after a change of its metadata or schemas.
//!
//! Every broker runs this, because any other may be a Kafka broker. The one that wrote the newest backup goes on, and
//! another takes over when that broker is fenced or stops writing. Two writers are harmless: their keys differ.

mod offsets;
mod schemas;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use milena_metadata::{Image, SCHEMAS_TOPIC, Topic};
use milena_peers::metadata_cache::MetadataCache;
use milena_peers::single_partition::SinglePartition;
use milena_protocol::Uuid;
use milena_runtime::{Env, Task};
use tokio::time::{Instant, sleep, timeout};

use crate::backup::{Backup, BackupId, Backups, RegistryBackup};
use crate::catalog::EndOffset;
use crate::layout::{Layout, SegmentStore};
use crate::ownership::{Ownership, incarnation};

/// The interval between checks for changed metadata.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Limit on reading `_schemas`. A cluster whose backups are late looks stopped to a restore.
const SCHEMAS_TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) struct BackupWriter {
    env: Env,
    metadata: Arc<MetadataCache>,
    store: SegmentStore,
    ownership: Ownership,
    schemas: SinglePartition,
    interval: Duration,
    /// The newest backup, and when this broker first saw it.
    newest: Option<(BackupId, Instant)>,
    /// The consecutive backups with stale offsets.
    stale_count: u32,
    /// The consecutive backups with an earlier copy of the schemas.
    stale_schemas_count: u32,
}

impl BackupWriter {
    pub(crate) fn start(
        env: &Env,
        metadata: &Arc<MetadataCache>,
        store: &SegmentStore,
        schemas: SinglePartition,
        interval: Duration,
    ) -> io::Result<Task> {
        let writer = Self {
            env: env.clone(),
            metadata: Arc::clone(metadata),
            store: store.clone(),
            ownership: Ownership::new(Arc::clone(store.objects()), store.prefix()),
            schemas,
            interval,
            newest: None,
            stale_count: 0,
            stale_schemas_count: 0,
        };
        env.spawn_networked("backup", |shutdown| async move {
            shutdown.unless_requested(writer.run()).await;
        })
    }

    async fn run(mut self) {
        let mut is_failing = false;
        loop {
            self.metadata.wait_until(|image| incarnation(image).is_some()).await;
            let image = Image::clone(&self.metadata.image());
            let Some(cluster) = incarnation(&image) else { continue };
            let started = Instant::now();
            let schemas_end = self.schemas_end().await;
            let result = self.back_up(cluster, &image, schemas_end).await;
            match (&result, std::mem::replace(&mut is_failing, result.is_err())) {
                (Ok(()), true) => tracing::info!("backups of the cluster succeed again"),
                (Err(error), false) => tracing::warn!(%error, "cannot back up the cluster; this will be retried"),
                _ => {}
            }
            // Constant changes keep a large cluster's writer busy for a fifth of the time.
            let pause = (started.elapsed() * 4).max(CHECK_INTERVAL).min(self.interval);
            sleep(pause).await;
            while started.elapsed() < self.interval
                && !has_changed(&image, &self.metadata.image())
                && (!self.schemas.is_compacted() || self.schemas_end().await == schemas_end)
            {
                sleep(CHECK_INTERVAL).await;
            }
        }
    }

    async fn back_up(&mut self, cluster: Uuid, image: &Image, schemas_end: Option<EndOffset>) -> io::Result<()> {
        let time_ms = self.env.now_ms();
        let backups = Backups::new(Arc::clone(self.store.objects()), self.store.prefix());
        let listed = backups.list(cluster).await?;
        if listed.last().is_some_and(|newest| !self.is_writer(image, *newest)) {
            return Ok(());
        }
        let previous = backups.read(cluster, &listed).await?.backup.unwrap_or_default();
        let mut backup = Backup {
            incarnation: cluster,
            cluster_id: self.metadata.node.cluster_id.clone(),
            time_ms,
            interval_ms: i64::try_from(self.interval.as_millis()).unwrap_or(i64::MAX),
            is_local_tiered_storage: *self.store.layout() == Layout::LocalTieredStorage,
            ..Backup::new(image, &self.metadata.config(), previous)
        };
        // Until a topic's restore is complete, only the backup that it comes from has its offsets.
        let claims = self.ownership.claims().await?;
        backup.topics.retain(|_, topic| claims.get(&topic.id).is_none_or(|it| it.is_complete || it.owner != cluster));
        if let Err(error) = offsets::update(&self.env, &self.metadata, image, &mut backup).await {
            backup.has_stale_offsets = true;
            self.stale_count += 1;
            // Every election and every start can cause one.
            if self.stale_count == 3 {
                tracing::warn!(%error, "backups keep earlier offsets of some groups or partitions");
            }
        } else {
            self.stale_count = 0;
        }
        if !backup.topics.contains_key(SCHEMAS_TOPIC) {
            backup.registry = None;
        } else if let Err(error) = self.copy_schemas(schemas_end, &mut backup, &backups, &listed).await {
            self.stale_schemas_count += 1;
            if self.stale_schemas_count == 3 {
                tracing::warn!(%error, "backups may lack the latest records of {SCHEMAS_TOPIC}");
            }
        } else {
            self.stale_schemas_count = 0;
        }
        backups.write(&backup, self.metadata.node.id, &listed).await
    }

    /// `None` if `_schemas` is absent or unavailable.
    async fn schemas_end(&self) -> Option<EndOffset> {
        let topic = self.schemas.topic()?;
        timeout(CHECK_INTERVAL * 2, self.schemas.leader_end(&topic)).await.ok()?.ok()
    }

    async fn copy_schemas(
        &self,
        end: Option<EndOffset>,
        backup: &mut Backup,
        backups: &Backups,
        listed: &[BackupId],
    ) -> io::Result<()> {
        let end = end.ok_or_else(|| io::Error::other("its leader is unavailable"))?;
        let log_end = format!("{}:{}:{}", end.topic_id, end.leader_epoch, end.offset);
        if backup.registry.as_ref().is_none_or(|copy| copy.log_end != log_end) {
            let records =
                timeout(SCHEMAS_TIMEOUT, schemas::read(&self.schemas, end)).await?.map_err(io::Error::other)?;
            let object = backups.write_schemas(backup.incarnation, &records, self.metadata.node.id, listed).await?;
            backup.registry = Some(RegistryBackup { object, log_end });
        }
        Ok(())
    }

    fn is_writer(&mut self, image: &Image, newest: BackupId) -> bool {
        self.newest.take_if(|(seen, _)| *seen != newest);
        let (_, since) = self.newest.get_or_insert_with(|| (newest, Instant::now()));
        newest.writer == self.metadata.node.id
            || !image.cluster().is_active(newest.writer)
            || since.elapsed() > self.interval + self.interval / 2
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
            || old.cluster() != new.cluster())
}

//! The backups of cluster metadata in a bucket: `+milena/backups/INCARNATION/NUMBER-BROKER.json`. A cluster writes and
//! deletes only below its own [incarnation](crate::ownership::incarnation).

mod left_behind;
mod loss;
mod manifest;
mod retention;
pub mod shutdown;
mod status;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use futures_util::TryStreamExt;
use milena_io::objects::{Body, ObjectInfo, ObjectStore};
pub use milena_peers::producer_ids::PRODUCER_ID_STEP;
use milena_protocol::Uuid;
use milena_types::BrokerId;

pub use self::left_behind::LeftBehind;
pub use self::loss::Loss;
pub(crate) use self::loss::{has_rejoined_since, lacks_offsets, lacks_schemas, strands_share_group};
pub(crate) use self::manifest::is_tiered;
pub use self::manifest::{
    AclBackup, Backup, CommittedEnd, GroupKind, GroupOffsets, RecoveryPointBackup, RegistryBackup, SchemaRecord,
    TopicBackup,
};
use self::shutdown::Snapshot;
pub(crate) use self::status::BackupStatus;
use crate::document;
use crate::layout::is_lasting;

/// Names one backup of a cluster. The greatest is the newest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupId {
    /// Counts from 1. Two brokers that write at the same time give theirs the same one.
    pub number: u64,
    /// The broker that wrote it.
    pub writer: BrokerId,
    /// The time of its object in the store's listing.
    modified_ms: i64,
}

/// The newest backup of a cluster that can be read.
#[derive(Debug, Default)]
pub struct Newest {
    /// `None` if there is no intact one.
    pub backup: Option<Backup>,
    /// The faults of the newer ones.
    pub damaged: Vec<io::Error>,
}

/// The backups of all clusters in a bucket.
pub struct Backups {
    objects: Arc<dyn ObjectStore>,
    directory: String,
}

impl Backups {
    /// `prefix` starts every key.
    pub fn new(objects: Arc<dyn ObjectStore>, prefix: &str) -> Self {
        Self { objects, directory: document::directory(prefix, "backups") }
    }

    /// The backups of each incarnation, oldest first.
    pub async fn list_all(&self) -> io::Result<BTreeMap<Uuid, Vec<BackupId>>> {
        self.list_below(&self.directory).await
    }

    /// The backups of one incarnation, oldest first.
    pub async fn list(&self, cluster: Uuid) -> io::Result<Vec<BackupId>> {
        Ok(self.list_below(&format!("{}{cluster}/", self.directory)).await?.remove(&cluster).unwrap_or_default())
    }

    /// Reads the newest of `listed` that is intact.
    ///
    /// # Errors
    /// The store's, or `Unsupported` if a later release has written it.
    pub async fn read(&self, cluster: Uuid, listed: &[BackupId]) -> io::Result<Newest> {
        let mut damaged = Vec::new();
        for id in listed.iter().rev() {
            let is_newest = listed.len() > 1 && listed.last() == Some(id);
            match document::read(&*self.objects, &self.key(cluster, *id)).await {
                Ok(None) => {}
                Ok(Some(backup)) => {
                    return Ok(Newest { backup: Some(Backup { number: id.number, ..backup }), damaged });
                }
                Err(error) if error.kind() == io::ErrorKind::Unsupported => return Err(error),
                // If the store is the cause, the next request fails too.
                Err(error) if is_lasting(&error) || is_newest => damaged.push(error),
                Err(error) => return Err(error),
            }
        }
        Ok(Newest { backup: None, damaged })
    }

    /// Lists a cluster's backups and reads the newest. Only the last attempt settles for an older one after an error that
    /// may pass.
    pub async fn read_newest(&self, cluster: Uuid, is_last_attempt: bool) -> io::Result<Newest> {
        let mut newest = self.read(cluster, &self.list(cluster).await?).await?;
        let may_pass = !is_last_attempt && newest.damaged.first().is_some_and(|error| !is_lasting(error));
        if may_pass { Err(newest.damaged.remove(0)) } else { Ok(newest) }
    }

    /// Writes the backup that follows `listed`, and then thins those out.
    pub async fn write(&self, backup: &Backup, writer: BrokerId, listed: &[BackupId]) -> io::Result<()> {
        let id = BackupId { number: next_number(listed), writer, modified_ms: backup.time_ms };
        self.objects.put(&self.key(backup.incarnation, id), Body::Bytes(document::encode(backup)?)).await?;

        let precedes_loss = |id: &BackupId| backup.losses.iter().any(|loss| loss.backup == id.number);
        for old in retention::expired(listed).into_iter().filter(|id| !precedes_loss(id)) {
            self.objects.delete(&self.key(backup.incarnation, old)).await?;
        }
        Ok(())
    }

    /// Stores the records of `_schemas` for the backup that follows `listed`, and deletes the copies that only deleted
    /// backups name. Returns the object's name.
    pub async fn write_schemas(
        &self,
        cluster: Uuid,
        records: &[SchemaRecord],
        writer: BrokerId,
        listed: &[BackupId],
    ) -> io::Result<String> {
        let keys = self.list_schemas(cluster).await?;
        let name = format!("{:020}-{writer}.json", next_number(listed));
        self.objects.put(&self.schemas_key(cluster, &name), Body::Bytes(document::encode(&records)?)).await?;

        let number = |key: &str| key.rsplit_once('/')?.1.split_once('-')?.0.parse().ok();
        let named =
            retention::named_schemas(&keys.iter().filter_map(|key| number(key)).collect::<BTreeSet<_>>(), listed);
        // A later copy may belong to the backup that another broker is writing.
        let is_unused = |number| number < next_number(listed) && !named.contains(&number);
        for old in keys.iter().filter(|key| number(key).is_some_and(is_unused)) {
            self.objects.delete(old).await?;
        }
        Ok(name)
    }

    /// The records of `_schemas` in a backup, in the order of the log.
    pub async fn read_schemas(&self, backup: &Backup) -> io::Result<Vec<SchemaRecord>> {
        let Some(registry) = &backup.registry else { return Ok(Vec::new()) };
        self.read_schemas_at(&self.schemas_key(backup.incarnation, &registry.object)).await
    }

    /// The keys of the copies of `_schemas` that a cluster has written after a backup, oldest first.
    pub async fn schemas_after(&self, backup: &Backup) -> io::Result<Vec<String>> {
        let first = self.schemas_key(backup.incarnation, &format!("{:020}", backup.number.saturating_add(1)));
        Ok(self.list_schemas(backup.incarnation).await?.into_iter().filter(|key| *key >= first).collect())
    }

    /// The records of one copy of `_schemas`.
    pub async fn read_schemas_at(&self, key: &str) -> io::Result<Vec<SchemaRecord>> {
        document::read(&*self.objects, key)
            .await?
            .ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, format!("{key} is missing")))
    }

    /// The newest intact copy of a cluster's `_schemas`, and its key.
    pub async fn read_any_schemas(&self, cluster: Uuid) -> io::Result<Option<(String, Vec<SchemaRecord>)>> {
        for key in self.list_schemas(cluster).await?.into_iter().rev() {
            match document::read(&*self.objects, &key).await {
                Ok(Some(records)) => return Ok(Some((key, records))),
                Err(error) if !is_lasting(&error) => return Err(error),
                _ => {}
            }
        }
        Ok(None)
    }

    /// Oldest first.
    async fn list_schemas(&self, cluster: Uuid) -> io::Result<BTreeSet<String>> {
        self.objects.list(&self.schemas_key(cluster, "")).map_ok(|object| object.key).try_collect().await
    }

    /// Replaces that of the broker's previous stop.
    pub(crate) async fn write_snapshot(&self, cluster: Uuid, snapshot: &Snapshot) -> io::Result<()> {
        let key = format!("{}{}.json", self.snapshots_directory(cluster), snapshot.broker);
        self.objects.put(&key, Body::Bytes(document::encode(snapshot)?)).await
    }

    /// The intact shutdown snapshots of a cluster, and the faults of the others. In the last attempt, any error is one.
    pub async fn read_snapshots(
        &self,
        cluster: Uuid,
        is_last_attempt: bool,
    ) -> io::Result<(Vec<Snapshot>, Vec<io::Error>)> {
        let listed: Vec<_> = self.objects.list(&self.snapshots_directory(cluster)).try_collect().await?;
        let mut snapshots = Vec::new();
        let mut damaged = Vec::new();
        for object in listed {
            match document::read::<Snapshot>(&*self.objects, &object.key).await {
                Err(error) if is_last_attempt || is_lasting(&error) => damaged.push(error),
                snapshot => snapshots.extend(snapshot?),
            }
        }
        Ok((snapshots, damaged))
    }

    /// Whether [`mark_restored`](Self::mark_restored) was called with these arguments.
    pub async fn is_restored(&self, cluster: Uuid, source: Uuid, part: &str) -> io::Result<bool> {
        Ok(document::read::<bool>(&*self.objects, &self.marker(cluster, source, part)).await?.is_some())
    }

    /// Records that a cluster has a part of a backup, so that a second restore does not bring back what was deleted since.
    pub async fn mark_restored(&self, cluster: Uuid, source: Uuid, part: &str) -> io::Result<()> {
        self.objects.put(&self.marker(cluster, source, part), Body::Bytes(document::encode(&true)?)).await
    }

    async fn list_below(&self, directory: &str) -> io::Result<BTreeMap<Uuid, Vec<BackupId>>> {
        let mut all = BTreeMap::<_, Vec<_>>::new();
        let mut listing = self.objects.list(directory);
        while let Some(object) = listing.try_next().await? {
            if let Some((cluster, id)) = self.identify(&object) {
                all.entry(cluster).or_default().push(id);
            }
        }
        all.values_mut().for_each(|ids| ids.sort_unstable());
        Ok(all)
    }

    fn key(&self, cluster: Uuid, BackupId { number, writer, .. }: BackupId) -> String {
        format!("{}{cluster}/{number:020}-{writer}.json", self.directory)
    }

    fn identify(&self, ObjectInfo { key, modified_ms, .. }: &ObjectInfo) -> Option<(Uuid, BackupId)> {
        let (cluster, name) = key.strip_prefix(&self.directory)?.strip_suffix(".json")?.split_once('/')?;
        let (number, writer) = name.split_once('-')?;
        let id = BackupId {
            number: number.parse().ok()?,
            writer: BrokerId(writer.parse().ok()?),
            modified_ms: *modified_ms,
        };
        Some((cluster.parse().ok()?, id))
    }

    fn schemas_key(&self, cluster: Uuid, name: &str) -> String {
        format!("{}{cluster}/schemas/{name}", self.directory)
    }

    fn snapshots_directory(&self, cluster: Uuid) -> String {
        format!("{}{cluster}/shutdowns/", self.directory)
    }

    fn marker(&self, cluster: Uuid, source: Uuid, part: &str) -> String {
        format!("{}{cluster}/restored/{source}-{part}.json", self.directory)
    }
}

fn next_number(listed: &[BackupId]) -> u64 {
    listed.last().map_or(1, |last| last.number.saturating_add(1))
}

#[cfg(test)]
mod tests;

//! Creates, starts and holds the parts of a broker's tiered storage.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use milena_metadata::Image;
use milena_replica::replicas::Replicas;
use milena_replica::settings::LiveConfig;
use milena_replica::storage::Storage;
use tokio::sync::watch;

use crate::backup::BackupStatus;
use crate::catalog::Catalog;
use crate::layout::SegmentStore;
use crate::lifecycle::{Lifecycle, Quorum};
use crate::metrics::RemoteMetrics;
use crate::ownership::Ownership;
use crate::read::Reader;
use crate::recovery_points::RecoveryPoints;
use crate::settings::{Settings, SettingsError};
use crate::verify::Verifier;

/// The parts of the broker that tiered storage works on.
#[derive(Clone)]
pub struct Host {
    /// The settings, dynamic ones included.
    pub config: LiveConfig,
    /// The log directories.
    pub storage: Arc<Storage>,
    /// The hosted partitions.
    pub replicas: Arc<Replicas>,
    /// The metadata, once its roles and settings are applied. Only one task may wait for it.
    pub images: watch::Receiver<Image>,
}

/// A broker's tiered storage.
pub struct RemoteLogManager {
    settings: Settings,
    host: Host,
    metrics: Arc<RemoteMetrics>,
    pub(crate) backups: Arc<BackupStatus>,
    pub(crate) recovery_points: Arc<RecoveryPoints>,
    catalog: Catalog,
    store: SegmentStore,
    verifier: Verifier,
    reader: Arc<Reader>,
}

impl RemoteLogManager {
    /// Opens the store, without sending it a request.
    ///
    /// # Errors
    /// When the settings or credentials of the store are unusable.
    pub fn new(settings: Settings, host: Host, catalog: Catalog) -> Result<Self, SettingsError> {
        let env = host.storage.env();
        let objects = env.object_store().cloned().map_or_else(|| settings.open(), Ok)?;
        let store = SegmentStore::new(env, objects, settings.layout.clone());
        let metrics = env.metrics().register(Arc::<RemoteMetrics>::default());
        let backups =
            env.metrics().register(Arc::new(BackupStatus::new(Arc::clone(env.clock()), settings.backup_interval)));
        let recovery_points = env.metrics().register(Arc::<RecoveryPoints>::default());
        let reader = Reader::new(env, Arc::clone(&host.config), catalog.clone(), store.clone(), Arc::clone(&metrics));
        let verifier = Verifier::new(env, store.clone());
        Ok(Self { settings, host, metrics, backups, recovery_points, catalog, store, verifier, reader })
    }

    /// The static settings.
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The broker.
    pub fn host(&self) -> &Host {
        &self.host
    }

    /// Reads the segments.
    pub fn reader(&self) -> &Arc<Reader> {
        &self.reader
    }

    /// The segments of the cluster.
    pub fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// The object store with its layout.
    pub fn store(&self) -> &SegmentStore {
        &self.store
    }

    /// The checks of the store and its segments.
    pub fn verifier(&self) -> &Verifier {
        &self.verifier
    }

    /// The metrics, and the status of the led partitions.
    pub fn metrics(&self) -> &RemoteMetrics {
        &self.metrics
    }

    /// Has a backup follow soon, so that a restore does not bring the deleted records back.
    pub fn on_records_deleted(&self) {
        self.backups.has_purged.store(true, Ordering::Relaxed);
    }

    /// The task that copies and deletes segments.
    pub fn lifecycle(&self, quorum: Box<dyn Quorum>) -> Lifecycle {
        let Host { config, storage, replicas, images } = self.host.clone();
        Lifecycle {
            config,
            storage,
            replicas,
            images,
            quorum,
            catalog: self.catalog.clone(),
            store: self.store.clone(),
            ownership: Ownership::new(Arc::clone(self.store.objects()), self.store.prefix()),
            metrics: Arc::clone(&self.metrics),
            max_upload_rate: self.settings.max_upload_rate,
        }
    }
}

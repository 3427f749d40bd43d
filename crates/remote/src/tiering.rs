//! Hosts tiered storage: starts and stops its tasks, and connects its catalog to `__remote_log_metadata`.

mod client;
mod consumer;
mod creation;
mod snapshots;

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use milena_metadata::Image;
use milena_peers::controller_channel::ControllerChannel;
use milena_peers::metadata_cache::MetadataCache;
use milena_peers::producer_ids::ProducerIds;
use milena_peers::quorum::QuorumClient;
use milena_peers::single_partition::SinglePartition;
use milena_replica::replicas::Replicas;
use milena_replica::storage::Storage;
use milena_runtime::Task;
use tokio::sync::{Notify, SetOnce, watch};
use tokio::time::Instant;

use crate::backup::shutdown::LastState;
use crate::backup_writer::{BackupWriter, write_snapshot};
use crate::catalog::Catalog;
use crate::manager::{Host, RemoteLogManager};
use crate::relay::Relay;
use crate::settings::{Settings, SettingsError};
use client::MetadataTopic;
use consumer::Consumer;
use snapshots::Snapshots;

/// The tiered storage of a broker that has a store.
pub struct Tiering {
    /// The parts that handlers and replica fetchers use.
    pub manager: Arc<RemoteLogManager>,
    /// Replication through the store.
    pub relay: Arc<Relay>,
    client: Arc<MetadataTopic>,
    channel: Arc<ControllerChannel>,
    images: watch::Sender<Image>,
    listening: Arc<SetOnce<()>>,
    tasks: Vec<Task>,
    backups: Option<Task>,
    /// How long a clean stop has waited for its backup.
    last_backup_time: Option<Duration>,
}

impl Tiering {
    /// Creates the parts, or returns `None` if tiering is off.
    pub fn open(
        metadata: &Arc<MetadataCache>,
        storage: &Arc<Storage>,
        replicas: &Arc<Replicas>,
        channel: &Arc<ControllerChannel>,
        producer_ids: &ProducerIds,
    ) -> Result<Option<Self>, SettingsError> {
        let Some(settings) = Settings::from_config(&metadata.config())? else { return Ok(None) };
        let client = Arc::new(MetadataTopic::new(storage.env().clone(), Arc::clone(metadata), producer_ids.clone()));
        let catalog = Catalog::new(client.clone(), settings.metadata.consume_wait);
        let images = watch::Sender::new(Image::clone(&metadata.image()));
        let host = Host {
            config: Arc::clone(metadata.live_config()),
            storage: Arc::clone(storage),
            replicas: Arc::clone(replicas),
            images: images.subscribe(),
        };
        let manager = Arc::new(RemoteLogManager::new(settings, host, catalog)?);
        Ok(Some(Self {
            relay: Relay::new(
                metadata,
                storage,
                replicas,
                manager.store(),
                manager.catalog(),
                &manager.recovery_points,
            ),
            manager,
            client,
            channel: Arc::clone(channel),
            images,
            listening: Arc::default(),
            tasks: Vec::new(),
            backups: None,
            last_backup_time: None,
        }))
    }

    /// Starts the tasks. It waits for neither the store nor the metadata topic.
    pub fn start(&mut self, schemas: SinglePartition) -> io::Result<()> {
        self.images.send_replace(Image::clone(&self.client.metadata.image()));
        self.tasks.push(self.manager.reader().start()?);
        self.tasks.push(self.start_catalog()?);
        self.tasks.push(self.start_lifecycle()?);
        self.tasks.push(self.start_recovery_points()?);
        self.tasks.extend(self.relay.start()?);
        if let Some(interval) = self.manager.settings().backup_interval {
            let MetadataTopic { env, metadata, .. } = &*self.client;
            self.backups = Some(BackupWriter::start(env, metadata, &self.manager, schemas, interval)?);
        }
        Ok(())
    }

    /// Allows requests for the metadata topic, which this broker may have to serve itself.
    pub fn on_listening(&self) {
        _ = self.listening.set(());
    }

    /// Writes a last backup within a few seconds. Call it while the broker still serves its groups' offsets.
    pub async fn finish_backups(&mut self) {
        if let Some(task) = self.backups.take() {
            self.manager.backups.wants_last.store(true, Ordering::Relaxed);
            let started = Instant::now();
            task.stop().await;
            self.last_backup_time = Some(started.elapsed());
        }
    }

    /// Cancels all requests to the store, and writes the catalog's snapshot. After a last backup, it also stores
    /// what the coordinators have committed since.
    pub async fn stop(self, coordinators: Vec<LastState>) {
        let stopped = Notify::new();
        let stop_tasks = async {
            for task in self.tasks.into_iter().chain(self.backups).rev() {
                task.stop().await;
            }
            stopped.notify_one();
        };
        let store_commits = async {
            if let Some(waited) = self.last_backup_time {
                write_snapshot(&self.manager, &self.client.metadata, coordinators, waited, stopped.notified()).await;
            }
        };
        tokio::join!(biased; stop_tasks, store_commits);
    }

    fn start_lifecycle(&self) -> io::Result<Task> {
        let quorum = QuorumClient { channel: Arc::clone(&self.channel), metadata: Arc::clone(&self.client.metadata) };
        let lifecycle = self.manager.lifecycle(Box::new(quorum));
        self.client.env.spawn("remote-copy", |shutdown| lifecycle.run(shutdown))
    }

    fn start_recovery_points(&self) -> io::Result<Task> {
        let manager = Arc::clone(&self.manager);
        let metadata = Arc::clone(&self.client.metadata);
        self.client.env.spawn("remote-rpo", |shutdown| async move {
            let Host { storage, replicas, .. } = manager.host();
            shutdown.unless_requested(manager.recovery_points.run(storage.env(), &metadata, replicas)).await;
        })
    }

    fn start_catalog(&self) -> io::Result<Task> {
        let manager = Arc::clone(&self.manager);
        let client = Arc::clone(&self.client);
        let channel = Arc::clone(&self.channel);
        let images = self.images.clone();
        let listening = Arc::clone(&self.listening);
        self.client.env.spawn_networked("remote-metadata", |shutdown| async move {
            let mut snapshots = Snapshots::load(manager.catalog(), &manager.host().storage);
            let consumer = Consumer { client: &client, catalog: manager.catalog() };
            let all = async {
                listening.wait().await;
                tokio::join!(
                    biased;
                    forward_images(&client.metadata, &images),
                    client.serve(),
                    creation::maintain(&client, &channel, &manager.settings().metadata),
                    consumer.run(),
                    snapshots.run(&client.metadata),
                )
            };
            shutdown.unless_requested(all).await;
            snapshots.close().await;
        })
    }
}

async fn forward_images(metadata: &MetadataCache, images: &watch::Sender<Image>) {
    loop {
        let sent = images.borrow().provenance().last_contained_offset;
        metadata.wait_until(|image| image.provenance().last_contained_offset != sent).await;
        images.send_replace(Image::clone(&metadata.image()));
    }
}

//! Decides when the catalog's snapshot is written. It is in the first online log directory.

use std::sync::Arc;
use std::time::Duration;

use milena_peers::metadata_cache::MetadataCache;
use milena_replica::storage::Storage;
use milena_runtime::ThreadPool;
use milena_types::Offset;

use crate::catalog::{Catalog, TOPIC};

const INTERVAL: Duration = Duration::from_secs(30);
/// A snapshot is due after one new record for this many segments, which keeps its cost per record constant.
const SEGMENTS_PER_RECORD: u64 = 10;

pub(super) struct Snapshots {
    catalog: Catalog,
    storage: Arc<Storage>,
    writer: ThreadPool,
    /// The positions in the last snapshot.
    saved: Vec<Offset>,
}

impl Snapshots {
    /// Fills the catalog from its snapshot. Blocks on the disk.
    pub(super) fn load(catalog: &Catalog, storage: &Arc<Storage>) -> Self {
        if let Some(directory) = storage.online().next() {
            catalog.load(&**storage.env().disk(), directory.path());
        }
        let writer = storage.env().pool("remote-snapshot", 1);
        Self { catalog: catalog.clone(), storage: Arc::clone(storage), writer, saved: catalog.offsets() }
    }

    pub(super) async fn run(&mut self, metadata: &MetadataCache) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            self.catalog.forget_deleted(|id| metadata.image().topics().get_by_id(id).is_some());
            self.save_if_due().await;
        }
    }

    pub(super) async fn close(mut self) {
        self.save_if_due().await;
        self.writer.stop();
    }

    async fn save_if_due(&mut self) {
        let offsets = self.catalog.offsets();
        self.saved.resize(offsets.len(), Offset::ZERO);
        let records: u64 = offsets.iter().zip(&self.saved).map(|(new, old)| new.0.abs_diff(old.0)).sum();
        if records <= self.catalog.segment_count() as u64 / SEGMENTS_PER_RECORD {
            return;
        }
        let catalog = self.catalog.clone();
        let storage = Arc::clone(&self.storage);
        let save = move || Some(catalog.save(&**storage.env().disk(), storage.online().next()?.path()));
        match self.writer.call(save).await.flatten() {
            Some(Err(error)) => tracing::warn!(%error, "the snapshot of {TOPIC} can't be written"),
            _ => self.saved = offsets,
        }
    }
}

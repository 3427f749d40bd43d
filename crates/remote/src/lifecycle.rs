//! The life of remote segments: copying, expiry, deletion and sweeping.
//!
//! `survey` and `engine` decide without I/O. `driver` runs an engine for each partition, and `jobs` executes its decisions.

mod driver;
mod engine;
mod jobs;
mod slots;
mod survey;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use futures_util::future::LocalBoxFuture;
use milena_metadata::Image;
use milena_peers::quorum::QuorumClient;
use milena_protocol::ErrorCode;
use milena_replica::replicas::Replicas;
use milena_replica::settings::LiveConfig;
use milena_replica::storage::Storage;
use milena_runtime::Shutdown;
use tokio::sync::watch;

use crate::catalog::Catalog;
use crate::layout::SegmentStore;
use crate::metrics::RemoteMetrics;
use crate::ownership::Ownership;

/// The controllers, which confirm each deletion.
pub trait Quorum: Send {
    /// The broker's metadata, once it has applied all records that were committed before this call.
    fn current_image(&self) -> LocalBoxFuture<'_, Result<Image, ErrorCode>>;
}

impl Quorum for QuorumClient {
    fn current_image(&self) -> LocalBoxFuture<'_, Result<Image, ErrorCode>> {
        Self::current_image(self)
    }
}

/// The parts that copying and deletion work with.
pub struct Lifecycle {
    pub(crate) config: LiveConfig,
    pub(crate) storage: Arc<Storage>,
    pub(crate) replicas: Arc<Replicas>,
    pub(crate) images: watch::Receiver<Image>,
    pub(crate) quorum: Box<dyn Quorum>,
    pub(crate) catalog: Catalog,
    pub(crate) store: SegmentStore,
    pub(crate) ownership: Ownership,
    pub(crate) metrics: Arc<RemoteMetrics>,
    /// A limit beside the copy quota, in bytes per second.
    pub(crate) max_upload_rate: Option<i64>,
}

impl Lifecycle {
    /// Runs until the shutdown, which cancels all requests.
    pub fn run(self, shutdown: Shutdown) -> LocalBoxFuture<'static, ()> {
        Box::pin(async move {
            let resources = jobs::Resources::new(&self);
            let driver = driver::Driver { parts: &self, resources: &resources, seen_topics: &Default::default() };
            shutdown.unless_requested(driver.run()).await;
            resources.stop();
        })
    }
}

//! The committed cluster metadata and the broker's settings, as requests see them.

mod published;

use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption, Guard};
use milena_config::{BrokerConfig, Overrides};
use milena_metadata::{Endpoint, Image};
use milena_replica::settings::LiveConfig;
use milena_types::BrokerId;
use tokio::sync::Notify;

pub use published::Published;

/// Identity of this node.
pub struct NodeIdentity {
    /// `node.id`.
    pub id: BrokerId,
    /// The cluster's id.
    pub cluster_id: String,
}

/// State that changes while requests run. Each request loads one snapshot.
pub struct MetadataCache {
    /// This node.
    pub node: NodeIdentity,
    image: ArcSwap<Published>,
    config: LiveConfig,
    controller_policies: ArcSwapOption<Overrides>,
    published: Notify,
    /// The callers of `wait_until`.
    waiters: Notify,
}

impl MetadataCache {
    /// A cache with its first image and the static settings.
    pub fn new(node: NodeIdentity, image: Published, config: BrokerConfig) -> Arc<Self> {
        let image = ArcSwap::from_pointee(image);
        let config = Arc::new(ArcSwap::from_pointee(config));
        Arc::new(Self {
            node,
            image,
            config,
            controller_policies: ArcSwapOption::empty(),
            published: Notify::new(),
            waiters: Notify::new(),
        })
    }

    /// The cluster's metadata.
    #[inline]
    pub fn image(&self) -> Guard<Arc<Published>> {
        self.image.load()
    }

    /// The metadata that tells clients where leaders and coordinators are: the image, or its
    /// [forecast](Published::set_forecast).
    pub fn routing_image(&self) -> Guard<Arc<Published>> {
        let image = self.image.load();
        image.forecast.load_full().map_or(image, Guard::from_inner)
    }

    /// The broker's settings, dynamic ones included.
    #[inline]
    pub fn config(&self) -> Guard<Arc<BrokerConfig>> {
        self.config.load()
    }

    /// The cell that holds the settings.
    #[inline]
    pub fn live_config(&self) -> &LiveConfig {
        &self.config
    }

    /// The static keys of policies that the active controller has. `None` if it does not tell.
    pub fn controller_policies(&self) -> Option<Arc<Overrides>> {
        self.controller_policies.load_full()
    }

    /// Records them from a heartbeat.
    pub fn set_controller_policies(&self, keys: Option<Overrides>) {
        if self.controller_policies.load().as_deref() != keys.as_ref() {
            self.controller_policies.store(keys.map(Arc::new));
        }
    }

    /// The address at which brokers reach the broker `id`; `None` if it is not registered with the inter-broker listener.
    pub fn inter_broker_endpoint(&self, id: BrokerId) -> Option<Endpoint> {
        self.image().cluster().broker(id)?.listener(self.config().inter_broker_listener_name()).cloned()
    }

    /// Makes a newer image visible.
    pub fn publish(&self, image: Image, kraft_version: i16) {
        let (before, after) = (self.image().provenance(), image.provenance());
        assert!(
            before.last_contained_offset <= after.last_contained_offset,
            "the metadata offset decreased: {before:?}, {after:?}"
        );
        self.image.store(Arc::new(Published::new(image, kraft_version)));
        self.published.notify_one();
        self.waiters.notify_waiters();
    }

    /// Returns once the visible image meets a condition.
    pub async fn wait_until(&self, condition: impl Fn(&Image) -> bool) {
        loop {
            let next = self.waiters.notified();
            if condition(&self.image()) {
                return;
            }
            next.await;
        }
    }

    /// Returns when there is a new image. For one caller.
    pub async fn published(&self) {
        self.published.notified().await;
    }

    /// The cache of node 1 in the cluster `c`, with these `key=value` settings.
    #[cfg(any(test, feature = "testing"))]
    pub fn for_test(image: Image, overrides: &[&str]) -> Arc<Self> {
        let mut settings = milena_config::Settings::new();
        overrides.iter().for_each(|text| settings.override_flag(text).unwrap());
        let node = NodeIdentity { id: BrokerId(1), cluster_id: "c".into() };
        Self::new(node, Published::new(image, 0), BrokerConfig::load(&settings).unwrap())
    }
}

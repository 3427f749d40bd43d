//! Dynamic configs.

pub(crate) mod alter;

use milena_config::broker::DynamicConfig;
use milena_config::{BrokerConfig, Overrides};
use milena_metadata::{ConfigResource, Image};

/// This node's config with the dynamic overrides of `image`. Invalid values are ignored; the broker logs them.
pub fn with_overrides(config: &BrokerConfig, image: &Image) -> BrokerConfig {
    let overrides = |resource| image.configs().get(&resource).map_or_else(Overrides::new, |map| Overrides::clone(map));
    let broker = overrides(ConfigResource::broker(config.node_id()));
    config.with_dynamic(DynamicConfig { broker, default: overrides(ConfigResource::default_broker()) }).0
}

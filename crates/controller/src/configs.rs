//! Dynamic configs.

pub(crate) mod alter;
pub(crate) mod mirror;

use milena_config::broker::DynamicConfig;
use milena_config::{BrokerConfig, Overrides, hidden};
use milena_metadata::{ConfigResource, Image};

/// This node's config with the dynamic overrides of `image`. Invalid values are ignored; the broker logs them.
pub fn with_overrides(config: &BrokerConfig, image: &Image) -> BrokerConfig {
    let overrides = |resource| image.configs().get(&resource).map_or_else(Overrides::new, |map| Overrides::clone(map));
    let broker = overrides(ConfigResource::broker(config.node_id()));
    config.with_dynamic(DynamicConfig { broker, default: overrides(ConfigResource::default_broker()) }).0
}

/// Logs the static settings that dynamic ones override, unless the node has a broker, which logs them.
pub(crate) fn warn_of_overridden(config: &BrokerConfig) {
    if !config.is_broker() {
        for setting in hidden::find(config.statics(), config.dynamic()) {
            tracing::warn!("{setting}. {}", setting.remedy(config.node_id().0));
        }
    }
}

//! Which partitions need two in-sync replicas although `min.insync.replicas` says 1. The controller's ELR is only valid if
//! the leader applies at least the same minimum, so both derive it here.

use milena_types::BrokerId;
use milena_types::min_isr::{DERIVED, KEY, ORIGIN_KEY, SAFE_REPLICAS};

use crate::cluster::Cluster;
use crate::features::MIN_ISR_VERSION;
use crate::image::Image;

impl Image {
    /// Whether a partition of `topic` needs [two](milena_types::min_isr::SAFE_MIN_ISR) in-sync replicas, unless the settings
    /// ask for more. The `adding` ones do not count, so that a growing partition rejects no write.
    pub fn raises_min_isr(&self, topic: &str, replicas: &[BrokerId], adding: &[BrokerId]) -> bool {
        let configs = self.configs();
        replicas.len() >= SAFE_REPLICAS + adding.len()
            && configs.cluster().and_then(|it| it.get(ORIGIN_KEY)).is_some_and(|origin| origin == DERIVED)
            && configs.topic(topic).is_none_or(|it| !it.contains_key(KEY))
            && replicas.iter().all(|id| self.cluster().raises_min_isr(*id))
    }
}

impl Cluster {
    /// Whether a broker would apply the raised minimum. One that is not registered leads nothing.
    pub fn raises_min_isr(&self, id: BrokerId) -> bool {
        self.broker(id).is_none_or(|broker| broker.features.contains_key(MIN_ISR_VERSION))
    }
}

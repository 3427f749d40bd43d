//! Which nodes support mirrors.

use milena_ordered::CollectOrdered;
use milena_types::BrokerId;

use crate::features::MIRROR_VERSION;
use crate::image::Image;

/// The registered brokers and controllers that run Kafka or a release without mirrors, ascending. Fenced brokers count,
/// because a heartbeat unfences them.
pub fn nodes_without_mirroring(image: &Image) -> Vec<BrokerId> {
    let brokers = image.cluster().brokers().map(|broker| (broker.id, &broker.features));
    let controllers = image.cluster().controllers().map(|controller| (controller.id, &controller.features));
    let lacking = brokers.chain(controllers).filter(|(_, features)| !features.contains_key(MIRROR_VERSION));
    let ids = lacking.map(|(id, _)| id).collect_set();
    ids.into_iter().collect()
}

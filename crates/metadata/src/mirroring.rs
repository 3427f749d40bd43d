//! Which nodes support mirrors.

use std::collections::{BTreeMap, BTreeSet};

use milena_types::BrokerId;

use crate::cluster::VersionRange;
use crate::features::MIRROR_VERSION;
use crate::image::Image;

/// The registered brokers and controllers that run Kafka or a release without mirrors, ascending. Fenced brokers count,
/// because a heartbeat unfences them.
pub fn nodes_without_mirroring(image: &Image) -> Vec<BrokerId> {
    let brokers = image.cluster().brokers().map(|broker| (broker.id, &broker.features));
    let controllers = image.cluster().controllers().map(|controller| (controller.id, &controller.features));
    let lacking = brokers.chain(controllers).filter(|(_, features)| mirror_level(features) == 0);
    let ids = lacking.map(|(id, _)| id).collect::<BTreeSet<_>>();
    ids.into_iter().collect()
}

/// The highest level of [`MIRROR_VERSION`] in a node's registration, or 0 if it has no mirrors.
pub fn mirror_level(features: &BTreeMap<String, VersionRange>) -> i16 {
    features.get(MIRROR_VERSION).map_or(0, |range| range.max)
}

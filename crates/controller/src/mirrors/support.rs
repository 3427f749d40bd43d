//! Keeps read-only topics apart from the nodes that run Kafka, whose leaders would take writes.

use std::collections::BTreeSet;

use milena_config::mirror::{State, TopicMirror};
use milena_metadata::{ConfigResourceType, Image, MIRROR_VERSION, mirror_level};
use milena_protocol::ErrorCode;
use milena_protocol::messages::BrokerRegistrationRequest;
use milena_types::BrokerId;

use super::refused;
use crate::error::ApiError;

/// Checks the nodes before a topic becomes read-only.
///
/// A fenced broker counts, because a heartbeat unfences it. A controller that is no voter does not, because older metadata
/// versions cannot remove its registration.
pub(crate) fn check_nodes(image: &Image, voters: &[BrokerId]) -> Result<(), ApiError> {
    let brokers = image.cluster().brokers().map(|broker| (broker.id, &broker.features));
    let controllers = image.cluster().controllers().map(|controller| (controller.id, &controller.features));
    let nodes = brokers.chain(controllers.filter(|(id, _)| voters.contains(id)));
    let lacking = nodes.filter(|(_, features)| mirror_level(features) == 0).map(|(id, _)| id).collect::<BTreeSet<_>>();
    if lacking.is_empty() {
        return Ok(());
    }

    let ids = Vec::from_iter(lacking.iter().map(BrokerId::to_string)).join(", ");
    Err(refused(format!(
        "These nodes run Kafka or a Milena release without mirrors, and would not keep topics read-only: {ids}. Upgrade \
         them, or unregister those that are gone."
    )))
}

/// Rejects a broker without mirrors while a topic is read-only.
pub(crate) fn check_broker(image: &Image, request: &BrokerRegistrationRequest<'_>) -> Result<(), ErrorCode> {
    let id = request.broker_id;
    let feature = request.features.iter().find(|feature| feature.name == MIRROR_VERSION);
    let level = feature.map_or(0, |feature| feature.max_supported_version);

    if level == 0
        && let Some((topic, _)) = topics(image).find(|(_, topic)| topic.state != State::Promoted)
    {
        tracing::warn!(
            "Broker {id} runs Kafka or a Milena release without mirrors. It cannot register until topic {topic} and all \
             other read-only topics are promoted or unfrozen"
        );
        return Err(ErrorCode::UNSUPPORTED_VERSION);
    }
    Ok(())
}

/// The topics that have the key `milena.mirror`.
pub(crate) fn topics(image: &Image) -> impl Iterator<Item = (&str, TopicMirror)> {
    let topics = image.configs().iter().filter(|(resource, _)| resource.kind == ConfigResourceType::TOPIC);
    topics.filter_map(|(resource, configs)| Some((&*resource.name, TopicMirror::of(configs)?)))
}

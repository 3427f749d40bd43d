//! Keeps read-only topics and nodes without mirrors apart. Kafka ignores the key `milena.mirror`, so its leader would take
//! writes.

use milena_config::mirror::{State, TopicMirror};
use milena_metadata::{ConfigResourceType, Image, MIRROR_VERSION, nodes_without_mirroring};
use milena_protocol::ErrorCode;
use milena_protocol::extended::BrokerRegistrationRequest;
use milena_types::BrokerId;

use super::refused;
use crate::error::ApiError;

/// Checks the nodes before a topic becomes read-only. A controller that is no voter does not count, because older metadata
/// versions cannot remove its registration.
pub(crate) fn check_nodes(image: &Image, voters: &[BrokerId]) -> Result<(), ApiError> {
    let is_broker = |id| image.cluster().broker(id).is_some_and(|it| !it.features.contains_key(MIRROR_VERSION));
    let lacking = nodes_without_mirroring(image).into_iter().filter(|id| voters.contains(id) || is_broker(*id));
    let ids: Vec<String> = lacking.map(|id| id.to_string()).collect();
    if ids.is_empty() {
        return Ok(());
    }
    Err(refused(format!(
        "These nodes run Kafka or a Milena release without mirrors, and would not keep topics read-only: {}. Upgrade \
         them, or unregister those that are gone.",
        ids.join(", ")
    )))
}

/// Rejects a broker without mirrors while a topic is read-only.
pub(crate) fn check_broker(image: &Image, request: &BrokerRegistrationRequest<'_>) -> Result<(), ErrorCode> {
    if request.features.iter().any(|feature| feature.name == MIRROR_VERSION) {
        return Ok(());
    }
    let Some((topic, _)) = topics(image).find(|(_, topic)| topic.state != State::Promoted) else { return Ok(()) };
    tracing::warn!(
        "Broker {} runs Kafka or a Milena release without mirrors. It cannot register until topic {topic} and all \
         other read-only topics are promoted or unfrozen",
        request.broker_id
    );
    Err(ErrorCode::UNSUPPORTED_VERSION)
}

/// The topics that have the key `milena.mirror`.
pub(crate) fn topics(image: &Image) -> impl Iterator<Item = (&str, TopicMirror)> {
    let topics = image.configs().iter().filter(|(resource, _)| resource.kind == ConfigResourceType::TOPIC);
    topics.filter_map(|(resource, configs)| Some((&*resource.name, TopicMirror::of(configs)?)))
}

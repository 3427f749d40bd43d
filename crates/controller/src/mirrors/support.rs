//! Keeps topics apart from the nodes that would ignore their keys of mirroring. A leader that runs Kafka would take writes,
//! and a broker of Milena 0.1.1 would delete the old records of a topic that keeps its history.

use std::collections::BTreeSet;

use milena_config::mirror::{KEEPS_HISTORY_KEY, State, TopicMirror};
use milena_metadata::{ConfigResourceType, Image, KEPT_HISTORY_LEVEL, MIRROR_VERSION, REMOTE_CUT_LEVEL, mirror_level};
use milena_protocol::ErrorCode;
use milena_protocol::extended::BrokerRegistrationRequest;
use milena_types::BrokerId;

use super::refused;
use crate::error::ApiError;

/// Checks the nodes before a topic becomes read-only.
pub(crate) fn check_nodes(image: &Image, voters: &[BrokerId]) -> Result<(), ApiError> {
    let fault = "run Kafka or a Milena release without mirrors, and would not keep topics read-only";
    check_level(image, voters, 1, fault)
}

/// Checks the nodes before a topic keeps its history.
pub(crate) fn check_nodes_keep_history(image: &Image, voters: &[BrokerId]) -> Result<(), ApiError> {
    let fault = "run a Milena release without --keep-history, and would delete the old records";
    check_level(image, voters, KEPT_HISTORY_LEVEL, fault)
}

/// Checks the nodes before a rejoin cuts into remote segments.
pub(crate) fn check_nodes_cut_remote(image: &Image, voters: &[BrokerId]) -> Result<(), ApiError> {
    let fault = "run a Milena release that would truncate remote segments without saving their records";
    check_level(image, voters, REMOTE_CUT_LEVEL, fault)
}

/// A fenced broker counts, because a heartbeat unfences it. A controller that is no voter does not, because older metadata
/// versions cannot remove its registration.
fn check_level(image: &Image, voters: &[BrokerId], level: i16, fault: &str) -> Result<(), ApiError> {
    let brokers = image.cluster().brokers().map(|broker| (broker.id, &broker.features));
    let controllers = image.cluster().controllers().map(|controller| (controller.id, &controller.features));
    let nodes = brokers.chain(controllers.filter(|(id, _)| voters.contains(id)));
    let lacking =
        nodes.filter(|(_, features)| mirror_level(features) < level).map(|(id, _)| id).collect::<BTreeSet<_>>();
    if lacking.is_empty() {
        return Ok(());
    }

    let ids = Vec::from_iter(lacking.iter().map(BrokerId::to_string)).join(", ");
    Err(refused(format!("These nodes {fault}: {ids}. Upgrade them, or unregister those that are gone.")))
}

/// Rejects a broker without mirrors while a topic is read-only, and one that would delete a topic's kept history.
pub(crate) fn check_broker(image: &Image, request: &BrokerRegistrationRequest<'_>) -> Result<(), ErrorCode> {
    let id = request.broker_id;
    let feature = request.features.iter().find(|feature| feature.name == MIRROR_VERSION);
    let level = feature.map_or(0, |feature| feature.max_supported_version);
    if level >= KEPT_HISTORY_LEVEL {
        return Ok(());
    }

    if level == 0
        && let Some((topic, _)) = topics(image).find(|(_, topic)| topic.state != State::Promoted)
    {
        tracing::warn!(
            "Broker {id} runs Kafka or a Milena release without mirrors. It cannot register until topic {topic} and all \
             other read-only topics are promoted or unfrozen"
        );
        return Err(ErrorCode::UNSUPPORTED_VERSION);
    }

    let keeps_history = |topic: &str| image.configs().topic(topic).is_some_and(|it| it.contains_key(KEEPS_HISTORY_KEY));
    if let Some((topic, _)) = topics(image).find(|(topic, _)| keeps_history(topic)) {
        tracing::warn!(
            "Broker {id} runs a Milena release without --keep-history. It cannot register until topic {topic} and all \
             others that keep their history are promoted, or have rejoined with --delete-history"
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

//! Stores the checkpoints of this broker's partitions in the metadata.

use std::sync::Arc;
use std::time::Duration;

use milena_config::mirror::{Checkpoint, TOPIC_KEY};
use milena_metadata::{ApiError, ConfigResource, Image};
use milena_protocol::ErrorCode;
use milena_protocol::messages::incremental_alter_configs_request::{CopiedConfig, MirrorChange, TopicChange};
use tokio::time::{sleep, timeout};

use crate::context::Context;
use crate::status::Assignment;

/// The checkpoints in one change. Each is a metadata record.
const MAX_CHECKPOINTS: usize = 1000;
/// The other partitions of the link wait meanwhile.
const TIMEOUT: Duration = Duration::from_secs(2);
/// The time for this broker to get the metadata that has overtaken a change.
const STALE_PAUSE: Duration = Duration::from_millis(20);

pub(super) type Unstored = (Arc<Assignment>, Checkpoint);

/// Returns whether all are stored. Each stored one becomes that of its assignment.
pub(super) async fn store(context: &Context, mut checkpoints: Vec<Unstored>) -> bool {
    checkpoints.sort_unstable_by_key(|(assignment, _)| assignment.partition.id());
    for chunk in checkpoints.chunks(MAX_CHECKPOINTS) {
        if !matches!(timeout(TIMEOUT, store_chunk(context, chunk)).await, Ok(Ok(()))) {
            return false;
        }
    }
    true
}

async fn store_chunk(context: &Context, checkpoints: &[Unstored]) -> Result<(), ApiError> {
    loop {
        // One partition that has another leader or state would fail the whole change.
        let image = Arc::clone(&context.host.metadata.image());
        let current = Vec::from_iter(checkpoints.iter().filter(|(assignment, _)| is_current(&image, assignment)));
        let topics = current.chunk_by(|(one, _), (other, _)| one.partition.topic.id == other.partition.topic.id);
        let topics = topics.map(|checkpoints| topic_change(&image, checkpoints)).collect();

        let change = MirrorChange { name: context.name.as_str().into(), topics, ..Default::default() };
        match context.host.change(change).await {
            Err(error) if error.code == ErrorCode::INVALID_UPDATE_VERSION => sleep(STALE_PAUSE).await,
            Err(error) => return Err(error),
            Ok(()) => {
                for (assignment, checkpoint) in current {
                    assignment.progress.lock().checkpoint = Some(checkpoint.clone());
                }
                return Ok(());
            }
        }
    }
}

fn is_current(image: &Image, assignment: &Assignment) -> bool {
    let topic = image.topics().get_by_id(assignment.partition.topic.id);
    let partition = topic.and_then(|topic| topic.partition(assignment.partition.index));
    partition.is_some_and(|partition| partition.leader_epoch == assignment.epoch)
}

fn topic_change<'a>(image: &'a Image, checkpoints: &[&'a Unstored]) -> TopicChange<'a> {
    let topic = &checkpoints[0].0.partition.topic;
    let configs = checkpoints.iter().map(|(assignment, checkpoint)| CopiedConfig {
        name: Checkpoint::key(assignment.partition.index).into(),
        value: Some(checkpoint.to_string().into()),
    });
    TopicChange {
        name: topic.name.as_str().into(),
        topic_id: topic.id,
        expected: image.configs().value(&ConfigResource::topic(&topic.name), TOPIC_KEY).map(Into::into),
        configs: configs.collect(),
        ..Default::default()
    }
}

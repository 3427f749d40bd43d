//! The routes for metadata, and the lookup of a request's topic.

use std::sync::Arc;
use std::time::Duration;

use milena_client::{Client, Error, Partition, Topic};
use milena_protocol::ErrorCode;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout_at};

use crate::error::{Code, Result};

/// With the delivery timeout, it stays within the time of a request.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
const LOOKUP_INTERVAL: Duration = Duration::from_millis(50);

/// Looks up a topic. With `create`, it waits for a missing one, because a broker calls a topic unknown while it creates it.
pub(crate) async fn find(client: &Client, name: &str, create: bool) -> Result<Arc<Topic>> {
    let deadline = Instant::now() + LOOKUP_TIMEOUT;
    let mut is_being_created = false;
    while let Ok(found) = timeout_at(deadline, client.topic(name, create)).await {
        match found.as_ref().map_err(Error::code) {
            Err(Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION)) if create => is_being_created = true,
            Err(Some(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::INVALID_TOPIC_EXCEPTION)) => {
                return Err(Code::NO_TOPIC.because(format!("The topic {name} does not exist.")));
            }
            Err(Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED)) => {
                let message = format!(
                    "This user has no right on the topic {name}, or it does not exist and the user may not create it."
                );
                return Err(Code::DENIED.because(message));
            }
            Err(_) if found.as_ref().is_err_and(Error::is_retriable) => {}
            _ => return Ok(found?),
        }
        if Instant::now() >= deadline {
            break;
        }
        sleep(LOOKUP_INTERVAL).await;
    }

    if is_being_created {
        return Err(Code::UNAVAILABLE.because(format!("The topic {name} does not exist, and was not created in time.")));
    }
    // The broker that was asked may be the only one that is silent.
    client
        .known()
        .topic(name)
        .cloned()
        .ok_or_else(|| Code::UNAVAILABLE.because("No broker has described the topic in time."))
}

/// Looks up a topic that is to exist, and takes no cached metadata unless the brokers are silent.
pub(crate) async fn find_anew(client: &Client, name: &str) -> Result<Arc<Topic>> {
    client.known().topic(name).inspect(|topic| topic.expire());
    find(client, name, false).await
}

/// Looks up a topic that must have these partitions. It may have got them since its metadata was cached.
pub(crate) async fn find_with(
    client: &Client,
    name: &str,
    create: bool,
    mut partitions: impl Iterator<Item = i32> + Clone,
) -> Result<Arc<Topic>> {
    let topic = find(client, name, create).await?;
    if partitions.clone().all(|index| topic.partition(index).is_some()) {
        return Ok(topic);
    }

    let topic = Box::pin(find_anew(client, name)).await?;
    partitions.try_for_each(|index| find_partition(&topic, index).map(drop))?;
    Ok(topic)
}

pub(crate) fn find_partition(topic: &Topic, index: i32) -> Result<&Partition> {
    let missing = || format!("The topic {} has no partition {index}. It has {}.", topic.name, topic.partitions.len());
    topic.partition(index).ok_or_else(|| Code::NO_PARTITION.because(missing()))
}

pub(crate) async fn brokers(client: &Client) -> Result<Value> {
    let mut ids = Vec::from_iter(client.cluster().await?.brokers().map(|broker| broker.id));
    ids.sort_unstable();
    Ok(json!({ "brokers": ids }))
}

pub(crate) async fn topics(client: &Client) -> Result<Value> {
    let metadata = client.all_topics().await?;
    let mut names = Vec::from_iter(metadata.topics().filter(|topic| !topic.is_internal).map(|topic| &*topic.name));
    names.sort_unstable();
    Ok(json!(names))
}

/// The configs are empty, so that the route needs no further right.
pub(crate) fn topic(topic: &Topic) -> Value {
    json!({ "name": &*topic.name, "configs": {}, "partitions": partitions(topic) })
}

pub(crate) fn partitions(topic: &Topic) -> Value {
    topic.partitions.iter().map(partition).collect()
}

pub(crate) fn partition(Partition { index, leader, replicas, isr, .. }: &Partition) -> Value {
    let replica = |id| json!({ "broker": id, "leader": *leader == Some(id), "in_sync": isr.contains(&id) });
    let replicas = Vec::from_iter(replicas.iter().copied().map(replica));
    json!({ "partition": index, "leader": leader.unwrap_or(-1), "replicas": replicas })
}

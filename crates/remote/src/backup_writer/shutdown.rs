//! Writes the [shutdown snapshot](crate::backup::shutdown) of a broker that has stopped serving.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use milena_metadata::{Image, Topic};
use milena_peers::metadata_cache::MetadataCache;
use milena_replica::replicas::Topics;
use milena_types::{BrokerId, Offset};
use tokio::time::sleep;

use super::STOP_TIMEOUT;
use crate::backup::shutdown::{LastState, Snapshot, TopicEnds};
use crate::backup::{Backups, is_tiered};
use crate::manager::RemoteLogManager;
use crate::ownership::incarnation;
use crate::retry::retry;

/// Limit on the retries, because a store that is down should not delay a restart.
const PATIENCE: Duration = Duration::from_millis(500);
/// The write gets this time beyond the stop's other waits for the store, so a hung store delays a stop only once.
const EXTRA_TIME: Duration = Duration::from_secs(1);

/// `waited` is the time that the last backup has taken, and `last_uploads` ends with those of the relay.
pub(crate) async fn write_snapshot(
    remote: &RemoteLogManager,
    metadata: &MetadataCache,
    coordinators: Vec<LastState>,
    waited: Duration,
    last_uploads: impl Future,
) {
    let image = Image::clone(&metadata.image());
    let now_ms = remote.host().storage.env().now_ms();
    let snapshot = snapshot(metadata.node.id, now_ms, &image, &remote.host().replicas.topics(), coordinators);
    let Some(cluster) = incarnation(&image).filter(|_| !snapshot.topics.is_empty()) else { return };

    let backups = Backups::new(Arc::clone(remote.store().objects()), remote.store().prefix());
    let write = retry(PATIENCE, async |_| backups.write_snapshot(cluster, &snapshot).await);
    let deadline = async {
        tokio::join!(biased; sleep(STOP_TIMEOUT.saturating_sub(waited)), last_uploads);
        sleep(EXTRA_TIME).await;
    };
    let written = tokio::select! {
        biased;
        written = write => written,
        () = deadline => Err(io::ErrorKind::TimedOut.into()),
    };

    if let Err(error) = written {
        tracing::warn!(%error, "the commits during the stop are not in the store, so a restore may have earlier offsets");
    }
}

fn snapshot(
    broker: BrokerId,
    time_ms: i64,
    image: &Image,
    hosted: &Topics,
    mut coordinators: Vec<LastState>,
) -> Snapshot {
    let tiered = image.topics().iter().filter(|topic| is_tiered(image, &topic.name));
    let topics = Vec::from_iter(tiered.map(|topic| ends(topic, hosted)));

    let ids = topics.iter().map(|topic| topic.id).collect::<BTreeSet<_>>();
    for commits in coordinators.iter_mut().filter_map(|state| state.commits.as_mut()) {
        commits.offsets.retain_mut(|commit| {
            commit.offsets.retain(|_, (offset, _)| *offset >= 0);
            ids.contains(&commit.topic_id) && !commit.offsets.is_empty()
        });
    }

    Snapshot {
        broker: broker.0,
        time_ms,
        broker_epochs: image.cluster().brokers().map(|broker| (broker.id.0, broker.epoch.0)).collect(),
        fenced_brokers: image.cluster().brokers().filter(|broker| broker.fenced).map(|broker| broker.id.0).collect(),
        metadata_offset: Offset::to_wire(image.provenance().last_contained_offset),
        coordinators,
        topics,
    }
}

fn ends(topic: &Topic, hosted: &Topics) -> TopicEnds {
    let replicas = hosted.by_id(topic.id).into_iter().flat_map(|topic| topic.partitions());
    TopicEnds {
        id: topic.id,
        leader_epochs: topic.partitions.iter().map(|partition| partition.leader_epoch.0).collect(),
        high_watermarks: replicas.map(|replica| (replica.index, replica.high_watermark().0)).collect(),
    }
}

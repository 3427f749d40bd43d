//! The log start offsets in the cluster's newest backup. A lost disk takes them along, and the store still has the
//! deleted records that share a segment or an object with later ones.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use milena_protocol::Uuid;
use milena_types::Offset;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::backup::Backups;
use crate::lifecycle::Lifecycle;
use crate::ownership::incarnation;
use crate::retry::retry;
use crate::segment::TopicIdPartition;

/// The partitions of one disk share a read, because a backup grows with their number.
const MAX_AGE: Duration = Duration::from_secs(5);
/// How long the newest backup may fail before an older one serves, which may lack a purge.
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct LogStarts(Mutex<Option<Reading>>);

struct Reading {
    time: Instant,
    by_topic: BTreeMap<Uuid, Vec<i64>>,
}

impl LogStarts {
    /// `None` if no backup has the partition.
    pub(super) async fn get(&self, parts: &Lifecycle, id: &TopicIdPartition) -> io::Result<Option<Offset>> {
        let Some(cluster) = incarnation(&parts.images.borrow()) else { return Ok(None) };
        let mut last = self.0.lock().await;
        let reading = match last.take().filter(|reading| reading.time.elapsed() < MAX_AGE) {
            Some(reading) => reading,
            None => read(parts, cluster).await?,
        };

        let starts = last.insert(reading).by_topic.get(&id.topic_id);
        Ok(starts.and_then(|starts| starts.get(id.partition as usize)).copied().map(Offset))
    }
}

async fn read(parts: &Lifecycle, cluster: Uuid) -> io::Result<Reading> {
    let backups = Backups::new(Arc::clone(parts.store.objects()), parts.store.prefix());
    let newest = retry(PATIENCE, async |is_last| backups.read_newest(cluster, is_last).await).await?;
    let newest = newest.backup.unwrap_or_default();
    let by_topic =
        newest.topics.into_values().map(|topic| (topic.id, topic.log_start_offsets)).collect::<BTreeMap<_, _>>();
    Ok(Reading { time: Instant::now(), by_topic })
}

//! Deletes the relay's objects by their age, except for those that have the store's only copy of a tiered partition's records.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt;
use milena_config::TopicConfig;
use milena_ordered::CollectOrdered;
use milena_protocol::Uuid;
use milena_types::{LeaderEpoch, Offset};
use tokio::time::{Instant, sleep};

use super::Relay;
use super::object::Entry;
use super::tail::read_index;
use crate::segment::TopicIdPartition;

const SWEEPS_PER_RETENTION: u32 = 12;
/// A lower retention applies within this time.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Half of the store's budget for small requests.
const CONCURRENCY: usize = 8;
/// Limit on the kept objects whose index is not read again, which is about 20 MB.
const MAX_REMEMBERED: usize = 100_000;

/// By key, the entry for which an expired object was kept.
type Kept = BTreeMap<String, Entry>;

/// Runs until it is dropped, also while no topic has the relay.
pub(super) async fn run(relay: &Relay) {
    let retention = || relay.metadata.config().milena_relay_retention();
    let mut last_turn = None;
    let mut is_failing = false;
    let mut kept = Kept::new();
    loop {
        let since = Instant::now();
        while since.elapsed() < retention() / SWEEPS_PER_RETENTION {
            sleep(CHECK_INTERVAL.min(retention() / SWEEPS_PER_RETENTION)).await;
        }
        let Ok(all) = relay.directory() else { continue };
        let retention_ms = i64::try_from(retention().as_millis()).unwrap_or(i64::MAX);
        let turn = relay.env.now_ms() / (retention_ms / 2);
        let sweeps_all = has_turn(relay, turn) && last_turn.replace(turn) != Some(turn);
        let directory = if sweeps_all { all } else { format!("{all}{}/", relay.metadata.node.id) };
        let swept = sweep(relay, &directory, relay.env.now_ms().saturating_sub(retention_ms), &mut kept).await;
        if !std::mem::replace(&mut is_failing, swept.is_err())
            && let Err(error) = swept
        {
            tracing::warn!(%error, "cannot delete the relay's old objects; this will be retried");
        }
    }
}

/// The active brokers take turns with the whole cluster's directory, for the sake of the absent ones.
fn has_turn(relay: &Relay, turn: i64) -> bool {
    let image = relay.metadata.image();
    let active = Vec::from_iter(image.cluster().brokers().filter(|it| it.is_active()).map(|it| it.id));
    (turn as usize).checked_rem(active.len()).is_some_and(|at| active[at] == relay.metadata.node.id)
}

async fn sweep(relay: &Relay, directory: &str, before_ms: i64, kept: &mut Kept) -> io::Result<()> {
    let objects = relay.store.objects();
    let topics = copied_topics(relay);
    let is_needed = |entry: &Entry| topics.get(&entry.partition.0).is_some_and(|name| is_uncopied(relay, name, entry));
    let earlier: Kept = kept.extract_if(.., |key, _| key.starts_with(directory)).collect_map();

    let find_needed = async |key: &str| match earlier.get(key).filter(|entry| is_needed(entry)) {
        Some(entry) => Ok(Some(entry.clone())),
        None if topics.is_empty() => Ok(None),
        None => match read_index(&relay.store, key).await {
            // No restore could use it.
            Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::NotFound) => Ok(None),
            index => Ok::<_, io::Error>(index?.into_iter().find(is_needed)),
        },
    };

    let kept = RefCell::new(kept);
    let unread = RefCell::new(Ok(()));
    let expired = objects.list(directory).try_filter(|object| std::future::ready(object.modified_ms < before_ms));
    let swept = expired.try_for_each_concurrent(CONCURRENCY, async |object| {
        match find_needed(&object.key).await {
            Ok(None) => objects.delete(&object.key).await?,
            Ok(Some(entry)) if kept.borrow().len() < MAX_REMEMBERED => _ = kept.borrow_mut().insert(object.key, entry),
            Ok(Some(_)) => {}
            // It stays, and must not keep the objects after it.
            Err(error) => *unread.borrow_mut() = Err(error),
        }
        Ok(())
    });
    swept.await.and(unread.into_inner())
}

/// The names of the topics whose segments are copied, by id.
fn copied_topics(relay: &Relay) -> BTreeMap<Uuid, Arc<str>> {
    let image = relay.metadata.image();
    let broker = relay.metadata.config();
    let copied = image.topics().iter().filter(|topic| {
        let config = image.configs().topic(&topic.name).map(|overrides| TopicConfig::new(&broker, overrides));
        config.is_some_and(|config| config.remote_storage_enable && !config.remote_log_copy_disable)
    });
    copied.map(|topic| (topic.id, Arc::from(&*topic.name))).collect_map()
}

/// Whether some of an entry's records may be retained, and in no segment. Only a replica knows the log start, so the turn
/// of another broker may have to delete the object.
fn is_uncopied(relay: &Relay, name: &Arc<str>, entry: &Entry) -> bool {
    let (topic_id, partition) = entry.partition;
    let topics = relay.replicas.topics();
    let replica = topics.by_id(topic_id).and_then(|topic| topic.partition(partition));
    // What the leader lacks was discarded. It must not outlast the objects that show this to a restore.
    let log_end = replica.filter(|replica| replica.is_leader()).map_or(Offset::MAX, |leader| leader.log_end_offset());
    let end = entry.offsets.end.min(log_end);
    if end <= entry.offsets.start || replica.is_some_and(|replica| replica.log_start_offset() >= end) {
        return false;
    }

    let Ok(segments) = relay.catalog.segments(&TopicIdPartition { topic_id, partition, topic: Arc::clone(name) })
    else {
        return true;
    };
    // After the copy of a later leader's records, this leader's are in a segment too, or were truncated.
    let copied = segments.highest_offset_up_to(entry.epoch);
    let is_superseded = segments.highest_offset_up_to(LeaderEpoch(i32::MAX)) != copied;
    !is_superseded && copied < Some(end - 1)
}

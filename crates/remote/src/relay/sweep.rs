//! Deletes the relay's objects by their age, except for those that have the store's only copy of a tiered partition's records.

mod need;

use std::collections::BTreeMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt;
use milena_config::TopicConfig;
use milena_protocol::Uuid;
use milena_types::LeaderEpoch;
use tokio::time::{Instant, sleep};

use self::need::{Copied, Facts, Need};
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
        if let Err(error) = &swept
            && !is_failing
        {
            tracing::warn!(%error, "cannot delete the relay's old objects; this will be retried");
        }
        is_failing = swept.is_err();
    }
}

/// The active brokers take turns with the whole cluster's directory, for the sake of the absent ones.
fn has_turn(relay: &Relay, turn: i64) -> bool {
    let image = relay.metadata.image();
    let active = Vec::from_iter(image.cluster().brokers().filter(|it| it.is_active()).map(|it| it.id));
    (turn as usize).checked_rem(active.len()).is_some_and(|at| active[at] == relay.metadata.node.id)
}

/// Deletes the objects of `directory` that are older than `before_ms` and not needed, and updates its part of `kept`.
async fn sweep(relay: &Relay, directory: &str, before_ms: i64, kept: &mut Kept) -> io::Result<()> {
    let earlier = kept.extract_if(.., |key, _| key.starts_with(directory)).collect::<BTreeMap<_, _>>();
    let pass = Pass { relay, topics: copied_topics(relay), earlier };

    let listing = relay.store.objects().list(directory);
    let expired = listing.try_filter(|object| std::future::ready(object.modified_ms < before_ms));
    let mut outcomes =
        pin!(expired.map_ok(|object| pass.delete_unless_needed(object.key)).try_buffer_unordered(CONCURRENCY));

    let mut unread = Ok(());
    while let Some(outcome) = outcomes.try_next().await? {
        match outcome {
            Outcome::Kept { key, entry } if kept.len() < MAX_REMEMBERED => _ = kept.insert(key, entry),
            Outcome::Kept { .. } | Outcome::Deleted => {}
            // The object stays, and must not keep those after it.
            Outcome::Unread(error) => unread = Err(error),
        }
    }
    unread
}

/// One sweep of a directory.
struct Pass<'a> {
    relay: &'a Relay,
    /// See [`copied_topics`].
    topics: BTreeMap<Uuid, Arc<str>>,
    /// What the last sweep has kept.
    earlier: Kept,
}

/// What has become of an expired object.
enum Outcome {
    Deleted,
    Kept {
        key: String,
        entry: Entry,
    },
    /// Its index cannot be read now.
    Unread(io::Error),
}

impl Pass<'_> {
    async fn delete_unless_needed(&self, key: String) -> io::Result<Outcome> {
        match self.find_needed(&key).await {
            Ok(Some(entry)) => Ok(Outcome::Kept { key, entry }),
            Err(error) => Ok(Outcome::Unread(error)),
            Ok(None) => {
                self.relay.store.objects().delete(&key).await?;
                Ok(Outcome::Deleted)
            }
        }
    }

    /// An entry for which the object must stay. The index is read only if the last sweep's entry is not needed any more.
    async fn find_needed(&self, key: &str) -> io::Result<Option<Entry>> {
        if let Some(entry) = self.earlier.get(key).filter(|entry| self.is_needed(entry)) {
            return Ok(Some(entry.clone()));
        }
        if self.topics.is_empty() {
            return Ok(None);
        }

        match read_index(&self.relay.store, key).await {
            Ok(index) => Ok(index.into_iter().find(|entry| self.is_needed(entry))),
            // No restore could use it.
            Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::NotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn is_needed(&self, entry: &Entry) -> bool {
        let (topic_id, partition) = entry.partition;
        let Some(name) = self.topics.get(&topic_id) else { return false };

        let topics = self.relay.replicas.topics();
        let replica = topics.by_id(topic_id).and_then(|topic| topic.partition(partition));
        let segments = self.relay.catalog.segments(&TopicIdPartition { topic_id, partition, topic: Arc::clone(name) });
        let facts = Facts {
            leader_log_end: replica.filter(|replica| replica.is_leader()).map(|leader| leader.log_end_offset()),
            log_start: replica.map(|replica| replica.log_start_offset()),
            copied: segments.ok().map(|segments| Copied {
                up_to_epoch: segments.highest_offset_up_to(entry.epoch),
                overall: segments.highest_offset_up_to(LeaderEpoch(i32::MAX)),
            }),
        };
        facts.need_of(&entry.offsets) == Need::Needed
    }
}

/// The names of the topics whose segments are copied, by id.
fn copied_topics(relay: &Relay) -> BTreeMap<Uuid, Arc<str>> {
    let image = relay.metadata.image();
    let broker = relay.metadata.config();
    let copied = image.topics().iter().filter(|topic| {
        let config = image.configs().topic(&topic.name).map(|overrides| TopicConfig::new(&broker, overrides));
        config.is_some_and(|config| config.remote_storage_enable && !config.remote_log_copy_disable)
    });
    copied.map(|topic| (topic.id, Arc::from(&*topic.name))).collect()
}

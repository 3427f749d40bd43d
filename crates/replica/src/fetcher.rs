//! Replica fetchers, which copy the logs of followed partitions from their leaders. This file assigns partitions to
//! fetchers. Each fetcher has a thread and a connection to one leader, and exists only while it has partitions.
//!
//! `task` has a fetcher's loop, and `followed` the states of its partitions. Partitions that wait for fsyncs or for the
//! relay get further fetchers on the same thread, which `roles` runs.

mod continuity;
mod followed;
mod fork;
mod inbox;
mod offsets;
mod relay;
mod remote;
mod roles;
mod session;
mod settings;
mod space;
mod task;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use milena_metadata::{Endpoint, Image};
use milena_runtime::Task;
use milena_types::{BrokerEpoch, BrokerId, LeaderEpoch};
use parking_lot::Mutex;
use tokio::sync::mpsc;

pub use crate::partition::follower::FetchPosition;
use crate::replicas::Replicas;
use crate::settings::LiveConfig;
use crate::storage::Storage;
use inbox::{Assignment, Inboxes};
pub use relay::{RelayMode, RelayStore, RelayedRecords};
pub use remote::{RemoteStateFuture, RemoteTier};
use roles::FetcherRole;
pub use session::FetchSession;
use session::PartitionId;
use task::Context;

/// The fetchers of a broker.
pub struct Fetchers {
    context: Arc<Context>,
    /// `None` once stopped.
    running: Mutex<Option<Running>>,
}

/// A leader, and a number below `num.replica.fetchers`.
type FetcherId = (BrokerId, usize);

struct Running {
    fetchers: BTreeMap<FetcherId, FetcherHandle>,
    placements: BTreeMap<PartitionId, Placement>,
    /// `num.replica.fetchers`, when the partitions were placed.
    fetchers_per_leader: usize,
    /// The leaders whose missing listener has been logged.
    without_endpoint: BTreeSet<BrokerId>,
    /// Each task holds a sender until it ends. Nothing is sent.
    alive: (mpsc::Sender<()>, mpsc::Receiver<()>),
}

struct FetcherHandle {
    endpoint: Endpoint,
    inboxes: Arc<Inboxes>,
    partitions: usize,
    /// Dropping the task stops the fetcher.
    _task: Task,
}

/// The fetcher of a partition, and what it was given.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Placement {
    fetcher: FetcherId,
    role: FetcherRole,
    leader_epoch: LeaderEpoch,
    /// Identifies the replica: one that is removed and added again is another.
    sequence: usize,
}

impl Fetchers {
    /// Starts no thread yet. `broker_epoch` returns the epoch of this broker's registration.
    pub fn new(
        storage: Arc<Storage>,
        replicas: Arc<Replicas>,
        config: LiveConfig,
        broker_epoch: impl Fn() -> Option<BrokerEpoch> + Send + Sync + 'static,
    ) -> Self {
        let running = Running {
            fetchers: BTreeMap::new(),
            placements: BTreeMap::new(),
            fetchers_per_leader: 1,
            without_endpoint: BTreeSet::new(),
            alive: mpsc::channel(1),
        };
        let context = Arc::new(Context::new(storage, replicas, config, Box::new(broker_epoch)));
        Self { context, running: Mutex::new(Some(running)) }
    }

    /// Lets followers start from tiered storage. Only the first call counts.
    pub fn set_remote_tier(&self, remote_tier: Arc<dyn RemoteTier>) {
        self.context.remote_tier.get_or_init(|| remote_tier);
    }

    /// Lets followers use the relay. Call it before the first update.
    pub fn set_relay_store(&self, store: Arc<dyn RelayStore>) {
        self.context.relay_store.get_or_init(|| store);
    }

    /// Applies the broker's settings, the metadata version and the leaders' addresses and racks, and then updates all
    /// partitions. Call it first, and when one of these changes or a directory fails.
    pub fn update_all(&self, image: &Image) {
        let mut running = self.running.lock();
        let Some(running) = running.as_mut() else { return };
        let config = self.context.config.load();
        self.context.configure(&config, image.features().metadata_version());

        let fetchers_per_leader = usize::try_from(config.num_replica_fetchers()).unwrap_or(1).max(1);
        let is_resized = running.fetchers_per_leader != fetchers_per_leader;
        running.fetchers_per_leader = fetchers_per_leader;

        // A fetcher keeps its address, and a partition's fetcher depends on their number. So a change of either stops
        // the fetcher, and its partitions are placed anew.
        let outdated = running.fetchers.extract_if(.., |(leader, _), fetcher| {
            is_resized || self.endpoint(image, *leader) != Some(&fetcher.endpoint)
        });
        if outdated.count() > 0 {
            running.placements.retain(|_, placement| running.fetchers.contains_key(&placement.fetcher));
        }

        // The placed partitions are included, because this broker may no longer follow some of them.
        let topics = self.context.replicas.topics();
        let followers = topics.partitions().filter(|partition| !partition.is_leader());
        let ids: Vec<_> =
            running.placements.keys().copied().chain(followers.map(|it| (it.topic.id, it.index))).collect();
        self.place_all(running, image, ids);
    }

    /// Starts, moves or ends the replication of these partitions, by topic id and index. They have their roles in
    /// `image` already.
    pub fn update(&self, image: &Image, changed: impl IntoIterator<Item = PartitionId>) {
        if let Some(running) = self.running.lock().as_mut() {
            self.place_all(running, image, changed);
        }
    }

    /// Stops the fetchers for good, and returns when none writes to a log any more.
    pub async fn stop(&self) {
        let ended = self.running.lock().take().map(|running| running.alive.1);
        if let Some(mut ended) = ended {
            ended.recv().await;
        }
    }

    fn endpoint<'i>(&self, image: &'i Image, broker: BrokerId) -> Option<&'i Endpoint> {
        image.cluster().broker(broker)?.listener(self.context.config.load().inter_broker_listener_name())
    }

    fn place_all(&self, running: &mut Running, image: &Image, ids: impl IntoIterator<Item = PartitionId>) {
        for id in ids {
            self.place(running, image, id);
        }

        running.fetchers.retain(|_, fetcher| fetcher.partitions > 0);
        for fetcher in running.fetchers.values() {
            fetcher.inboxes.notify();
        }
    }

    /// Moves a partition to the fetcher that `image` calls for, or to none.
    fn place(&self, running: &mut Running, image: &Image, id: PartitionId) {
        let wanted = self.assignment(image, id).map(|(leader, assignment)| {
            let placement = Placement {
                fetcher: (leader, fetcher_number(id, running.fetchers_per_leader)),
                role: self.context.role_for(&assignment.partition, leader, image),
                leader_epoch: assignment.leader_epoch,
                sequence: assignment.partition.sequence,
            };
            (placement, assignment)
        });
        if running.placements.get(&id) == wanted.as_ref().map(|(placement, _)| placement) {
            return;
        }

        if let Some(old) = running.placements.remove(&id) {
            let fetcher = running.fetchers.get_mut(&old.fetcher).expect("a fetcher with partitions is kept");
            fetcher.partitions -= 1;
            fetcher.inboxes.of(old.role).put(id, None);
        }

        if let Some((placement, assignment)) = wanted
            && let Some(fetcher) = self.fetcher(running, image, placement.fetcher, id)
        {
            fetcher.partitions += 1;
            fetcher.inboxes.of(placement.role).put(id, Some(assignment));
            running.placements.insert(id, placement);
        }
    }

    /// The leader to follow; `None` if this broker leads the partition, has no replica of it, or it has no leader.
    fn assignment(&self, image: &Image, (topic_id, index): PartitionId) -> Option<(BrokerId, Assignment)> {
        let node_id = self.context.node_id;
        let registration = image.topics().get_by_id(topic_id)?.partition(index)?;
        let leader = registration.leader.filter(|leader| *leader != node_id)?;
        let partition = Arc::clone(self.context.replicas.topics().by_id(topic_id)?.partition(index)?);

        let is_in_isr = registration.isr.contains(&node_id);
        let is_new = !is_in_isr && registration.adding_replicas.contains(&node_id);
        Some((leader, Assignment { partition, leader_epoch: registration.leader_epoch, is_in_isr, is_new }))
    }

    /// Returns a fetcher for the partition `id`, and starts it if necessary.
    fn fetcher<'r>(
        &self,
        running: &'r mut Running,
        image: &Image,
        (leader, number): FetcherId,
        id: PartitionId,
    ) -> Option<&'r mut FetcherHandle> {
        if !running.fetchers.contains_key(&(leader, number)) {
            let Some(endpoint) = self.endpoint(image, leader).cloned() else {
                if running.without_endpoint.insert(leader) {
                    let config = self.context.config.load();
                    tracing::error!(%leader, listener = config.inter_broker_listener_name(), "a leader can't be followed: it has not registered the inter-broker listener");
                }
                return None;
            };
            running.without_endpoint.remove(&leader);

            match self.start((leader, number), endpoint, running.alive.0.clone()) {
                Ok(fetcher) => {
                    running.fetchers.insert((leader, number), fetcher);
                }
                Err(error) => {
                    if !self.context.storage.has_missing() {
                        tracing::error!(%leader, %error, "a replica fetcher's thread can't be started; it will be retried");
                    }
                    self.context.storage.add_missing(id.0, id.1);
                }
            }
        }
        running.fetchers.get_mut(&(leader, number))
    }

    fn start(&self, id: FetcherId, endpoint: Endpoint, alive: mpsc::Sender<()>) -> std::io::Result<FetcherHandle> {
        let inboxes = Arc::new(Inboxes::default());
        let context = Arc::clone(&self.context);
        let task_endpoint = endpoint.clone();
        let task_inboxes = Arc::clone(&inboxes);

        let name = format!("fetcher-{}-{}", id.1, id.0);
        let task = self.context.storage.env().spawn_networked(&name, move |shutdown| async move {
            shutdown.unless_requested(roles::run_all(context, id, task_endpoint, &task_inboxes)).await;
            drop(alive);
        })?;
        Ok(FetcherHandle { endpoint, inboxes, partitions: 0, _task: task })
    }
}

/// Spreads the partitions of a leader over its fetchers. The topic id spreads topics that have one partition each.
fn fetcher_number((topic_id, index): PartitionId, fetchers_per_leader: usize) -> usize {
    (usize::from(topic_id.as_bytes()[15]) + index.unsigned_abs() as usize) % fetchers_per_leader
}

#[cfg(test)]
mod tests;

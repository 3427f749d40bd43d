//! A broker's state and readiness, and the gauges of its log directories and partitions.

mod cluster;
mod partitions;

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::Arc;

use milena_metadata::PartitionSet;
use milena_metrics::{Collector, Exposition, Labels, Slot};
use milena_peers::metadata_cache::MetadataCache;
use milena_replica::metrics::{collect_purgatory, lock_deadline};
use milena_replica::partition::{DelayedOperation, Partition};
use milena_replica::replicas::Replicas;
use milena_replica::storage::Storage;
use milena_types::{Condition, Offset};
use parking_lot::Mutex;

use crate::ages::Ages;
use crate::broker_core::BrokerCore;
use crate::coordinators::Coordinators;
use crate::failover::Failover;

/// The values are those of Kafka's BrokerState.
#[derive(Clone, Copy)]
pub(crate) enum BrokerState {
    Starting = 1,
    Recovery = 2,
    Running = 3,
    PendingControlledShutdown = 6,
    ShuttingDown = 7,
}

/// A read-only view of a broker. It checks no ACLs.
pub struct BrokerMonitor {
    metadata: Arc<MetadataCache>,
    storage: Arc<Storage>,
    replicas: Arc<Replicas>,
    failover: Arc<Failover>,
    coordinators: Slot<Coordinators>,
    pub(crate) ages: Arc<Ages>,
    state: Mutex<BrokerState>,
    /// Held while reading the free space, so that a hung file system blocks only one scrape.
    statvfs: Mutex<()>,
}

impl BrokerMonitor {
    pub(crate) fn new(core: &BrokerCore) -> Arc<Self> {
        let BrokerCore { env, metadata, storage, replicas, failover, .. } = core.clone();
        env.metrics().register(Arc::new(Self {
            metadata,
            storage,
            replicas,
            failover,
            coordinators: Slot::default(),
            ages: Ages::new(&env),
            state: Mutex::new(BrokerState::Starting),
            statvfs: Mutex::default(),
        }))
    }

    /// Adds the coordinators' metrics, and the lag of their groups.
    pub(crate) fn report_on(&self, coordinators: &Arc<Coordinators>) {
        self.storage.env().metrics().register(Arc::clone(coordinators));
        self.coordinators.set(Arc::downgrade(coordinators));
    }

    pub(crate) fn set_state(&self, state: BrokerState) {
        *self.state.lock() = state;
    }

    /// Why clients cannot use the broker. With `in_sync`, it must also be in the ISR of its partitions, except for those
    /// that have no leader or are still being reassigned to it, and no follower may await a repair or its disk.
    /// The other brokers must have reached it, because they cannot follow it before.
    pub fn unready_reason(&self, in_sync: bool) -> Option<&'static str> {
        let (image, id, state) = (self.metadata.image(), self.metadata.node.id, *self.state.lock());
        let is_behind = || {
            let mut own = image.topics().partitions_in(PartitionSet::OnBroker(id));
            own.any(|(_, _, it)| it.leader.is_some() && !it.isr.contains(&id) && !it.adding_replicas.contains(&id))
        };
        let is_impaired = || {
            let mut conditions = self.storage.conditions().list();
            conditions.retain(|it| {
                !matches!(
                    it.condition,
                    Condition::AwaitsSpace
                        | Condition::FutureTimestamp
                        | Condition::RemoteFutureTimestamp
                        | Condition::Lost
                        | Condition::Kept
                        | Condition::Repaired
                        | Condition::UncleanElection
                )
            });
            let mut leaders =
                conditions.iter().filter_map(|it| image.topics().get_by_id(it.topic.id)?.partition(it.index)?.leader);
            leaders.any(|leader| leader != id)
        };
        match state {
            BrokerState::Starting => Some("registering with the controller"),
            BrokerState::Recovery => Some("opening the logs"),
            BrokerState::Running if !image.cluster().is_active(id) => Some("fenced by the controller"),
            BrokerState::Running if in_sync && (is_behind() || is_impaired()) => Some("replicas are not in sync"),
            BrokerState::Running => (in_sync && !self.failover.is_reached())
                .then_some("another broker has not reached its inter-broker listener yet"),
            BrokerState::PendingControlledShutdown | BrokerState::ShuttingDown => Some("shutting down"),
        }
    }

    /// This broker's replica of a partition.
    pub fn replica(&self, topic: &str, index: i32) -> Option<Arc<Partition>> {
        self.replicas.topics().by_name(topic)?.partition(index).cloned()
    }

    /// Writes the lag of the groups that this broker coordinates. It needs a runtime with sockets.
    pub fn collect_lag<'a>(&'a self, out: &'a mut Exposition) -> Pin<Box<dyn Future<Output = ()> + 'a>> {
        // The box keeps the loop over all offsets in this crate, which is optimized, and out of the caller's.
        Box::pin(async move {
            if let Some(coordinators) = self.coordinators.get() {
                coordinators.collect_lag(&self.replicas, &self.ages, out).await;
            }
        })
    }

    fn collect_conditions(&self, out: &mut Exposition) {
        let all = self.storage.conditions().list();
        let mut family = out.gauge("milena_replica_conditions", "Replicas of this broker in a condition.");
        for condition in Condition::ALL {
            let count = all.iter().filter(|it| it.condition == condition).count();
            family.sample(&Labels::new("condition", condition.name()), count);
        }
    }

    fn collect_sick_followers(&self, out: &mut Exposition) {
        let excluded = self.failover.followers.lock().excluded();
        let mut family = out.gauge(
            "milena_follower_sick",
            "1 while this leader keeps an unresponsive or degraded follower out of ISRs.",
        );
        for (id, exclusion) in excluded {
            family.sample(&Labels::new("follower", id).with("symptom", exclusion.symptom.name()), 1_u8);
        }
    }

    /// Counts the partitions' waiters, so that requests update no counter. Each deferred response has its own waker.
    fn collect_purgatories(&self, out: &mut Exposition) {
        use DelayedOperation::{DeleteRecords, Fetch, Produce, ShareFetch};
        let mut waiters = Vec::new();
        self.replicas.topics().partitions().for_each(|partition| partition.waiters().list(&mut waiters));
        for operation in [Produce, Fetch, ShareFetch, DeleteRecords] {
            let wakers = waiters.iter().filter(|(kind, _)| *kind == operation).map(|(_, waker)| waker);
            let requests = wakers.clone().collect::<BTreeSet<_>>().len();
            collect_purgatory(&format!("{operation:?}"), requests, wakers.count(), out);
        }
    }

    fn collect_directories(&self, out: &mut Exposition) {
        let all = self.storage.directories();
        out.gauge("kafka_log_logmanager_offlinelogdirectorycount", "Failed log directories.")
            .value(all.len() - self.storage.online().count());
        out.gauge("kafka_log_logmanager_cordonedlogdirectorycount", "Log directories that take no new replicas.")
            .value(all.iter().filter(|it| it.is_cordoned()).count());
        let statvfs = self.statvfs.try_lock_until(lock_deadline(out));
        for directory in all {
            let labels = Labels::new("logDirectory", directory.absolute_path().display());
            let mut gauge = |name, help, value: u64| out.gauge(name, help).sample(&labels, value);
            gauge("kafka_log_logmanager_logdirectoryoffline", "1 if it has failed.", directory.is_offline().into());
            if !directory.is_offline()
                && statvfs.is_some()
                && let Ok(space) = rustix::fs::statvfs(directory.path())
            {
                let [size, usable] =
                    [space.f_blocks, space.f_bavail].map(|blocks| blocks.saturating_mul(space.f_frsize));
                gauge("milena_log_directory_size_bytes", "Size of the file system.", size);
                gauge("milena_log_directory_usable_bytes", "Free space of the file system.", usable);
            }
        }
    }
}

impl Collector for BrokerMonitor {
    fn collect(&self, out: &mut Exposition) {
        let (image, state) = (self.metadata.image().clone(), *self.state.lock());
        out.gauge("kafka_server_kafkaserver_brokerstate", "1 starting, 2 recovery, 3 running, 6 and 7 stopping.")
            .value(state as u8);
        out.gauge("milena_elections_waiting", "Replicas whose election waits for another that may have more records.")
            .value(self.storage.leaderless().waiting());
        self.collect_conditions(out);
        self.collect_sick_followers(out);
        cluster::collect(&image, &self.metadata, out);
        out.gauge("kafka_server_broker_metadata_metrics_last_applied_record_offset", "The broker's metadata offset.")
            .value(Offset::to_wire(image.provenance().last_contained_offset));
        self.collect_directories(out);
        self.collect_purgatories(out);
        // Until then, every replica would count as offline.
        if !matches!(state, BrokerState::Starting | BrokerState::Recovery) {
            partitions::collect(&image, &self.replicas.topics(), self.metadata.node.id, out);
        }
    }
}

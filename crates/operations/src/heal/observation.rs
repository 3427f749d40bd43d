//! Reads the cluster for the engine.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use milena_client::admin::{
    BrokerDescription, Endpoints, LogDir, PartitionDescription, Reassignment, TopicDescription,
};
use milena_client::{Admin, Error, TopicPartition};

use super::event::Unfit;
use crate::cluster_state::{min_isr, partitions, readable_configs};
use crate::recovery::Reports;

/// A broker reports its conditions from memory.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
const LOG_DIRS_TIMEOUT: Duration = Duration::from_secs(15);
/// A destination keeps this share of each volume free.
const MIN_FREE_PERCENT: i64 = 20;
/// Reserved blocks and other programs' files count towards a volume's size only up to this. A fifth of a large shared volume
/// may be far more than the broker will ever need.
const MAX_OTHER_BYTES: i64 = 20 << 30;

pub(super) type Reassignments = BTreeMap<TopicPartition, Reassignment>;

/// All that an idle round reads. Its cost does not depend on the number of partitions.
pub(super) struct Overview {
    pub(super) brokers: Vec<BrokerDescription>,
    /// False for Kafka before 4.0.
    pub(super) lists_fenced: bool,
    pub(super) moving: Reassignments,
}

impl Overview {
    /// Fails without an active controller, which alone lists the reassignments.
    pub(super) async fn read(admin: &Admin) -> Result<Self, Error> {
        let moving = reassignments(admin).await?;
        let (cluster, lists_fenced) = match admin.describe_endpoints(Endpoints::WithFenced).await {
            Err(Error::Request(_)) => (admin.describe_cluster().await?, false),
            described => (described?, true),
        };
        Ok(Self { brokers: cluster.brokers, lists_fenced, moving })
    }
}

async fn reassignments(admin: &Admin) -> Result<Reassignments, Error> {
    let all = admin.list_reassignments().await?;
    Ok(all.into_iter().map(|it| (TopicPartition::new(&*it.topic, it.partition), it)).collect())
}

/// The partitions, and if any may move, the disks.
#[derive(Default)]
pub(super) struct Survey {
    pub(super) partitions: BTreeMap<TopicPartition, PartitionDescription>,
    pub(super) moving: Reassignments,
    /// Those of them whose new replicas healing has throttled.
    pub(super) throttled: BTreeSet<TopicPartition>,
    pub(super) reports: Reports,
    /// Of the brokers that have responded.
    pub(super) log_dirs: BTreeMap<i32, Vec<LogDir>>,
    /// Of the topics that lack an in-sync replica.
    pub(super) min_isrs: BTreeMap<String, usize>,
}

impl Survey {
    pub(super) fn new(topics: &[TopicDescription], moving: Reassignments) -> Self {
        let partitions = partitions(topics).map(|(name, it)| (name, it.clone())).collect::<BTreeMap<_, _>>();
        Self { partitions, moving, ..Self::default() }
    }

    /// Adds all that a plan needs. A broker that does not respond is left out.
    pub(super) async fn read_disks(
        &mut self,
        admin: &Admin,
        topics: &[TopicDescription],
        active: &[i32],
    ) -> Result<(), Error> {
        self.reports = Reports::read(&admin.within(REPORT_TIMEOUT), active).await;

        let hung = [self.reports.stalled(), self.reports.unresponsive.clone()].concat();
        let responsive = Vec::from_iter(active.iter().copied().filter(|id| !hung.contains(id)));
        let limited = admin.within(LOG_DIRS_TIMEOUT);
        let responses = join_all(responsive.chunks(1).map(|broker| limited.describe_log_dirs(broker))).await;
        self.log_dirs =
            responses.into_iter().flatten().flatten().filter_map(|(id, dirs)| Some((id, dirs.ok()?))).collect();

        let short =
            topics.iter().filter(|topic| topic.partitions.iter().any(|it| it.in_sync.len() < it.replicas.len()));
        (self.min_isrs, _) = readable_configs(admin, short, min_isr).await?;

        // A move that another client has started during these reads must not be replaced. One that has ended stays listed,
        // because the partitions may show it unfinished.
        self.moving.extend(reassignments(admin).await?);
        Ok(())
    }

    /// The bytes of one replica, if its broker has reported it.
    pub(super) fn replica_size(&self, name: &TopicPartition, broker: i32) -> Option<i64> {
        self.log_dirs.get(&broker)?.iter().find_map(|dir| {
            let at = dir.replicas.binary_search_by(|(other, _)| other.cmp(name)).ok()?;
            let (_, replica) = &dir.replicas[at];
            (!replica.is_future).then_some(replica.size.max(0))
        })
    }

    /// The bytes of the leader's replica, which a new one copies.
    pub(super) fn size(&self, name: &TopicPartition) -> Option<i64> {
        self.replica_size(name, self.partitions.get(name)?.leader?)
    }

    /// The bytes that a broker may take, which is negative if it is too full. The broker chooses the directory, and
    /// directories may share a volume, so the fullest one counts.
    pub(super) fn spare_bytes(&self, broker: i32) -> Result<i64, Unfit> {
        if self.reports.sick.contains_key(&broker) || self.reports.stalled().contains(&broker) {
            return Err(Unfit::Slow);
        }

        let dirs = self.log_dirs.get(&broker).ok_or(Unfit::Unresponsive)?;
        let strays = self.reports.stray_bytes.get(&broker).map_or(0, |bytes| bytes.cast_signed());
        let used =
            dirs.iter().flat_map(|dir| &dir.replicas).fold(strays, |sum, (_, it)| sum.saturating_add(it.size.max(0)));

        let mut spare = Vec::new();
        for dir in dirs.iter().filter(|dir| dir.error.is_none() && !dir.cordoned) {
            let (free, total) = dir.usable_bytes.zip(dir.total_bytes).ok_or(Unfit::UnknownSpace)?;
            let total = total.min(used.saturating_add(free).saturating_add(MAX_OTHER_BYTES));
            let floor = self.reports.space(broker, &dir.path).map_or(0, |space| space.floor.cast_signed());
            spare.push(free - (total / 100 * MIN_FREE_PERCENT).max(floor.saturating_mul(2)));
        }
        spare.into_iter().min().ok_or(Unfit::Cordoned)
    }

    /// A partition's replicas without those that a move is adding.
    pub(super) fn holders<'a>(
        &'a self,
        name: &TopicPartition,
        partition: &'a PartitionDescription,
    ) -> impl Iterator<Item = i32> + use<'a> {
        let adding = self.moving.get(name).map_or(&[][..], |it| &it.adding);
        partition.replicas.iter().copied().filter(move |id| !adding.contains(id))
    }

    /// The number of such replicas, for the brokers that have any.
    pub(super) fn replica_counts(&self) -> BTreeMap<i32, usize> {
        let mut counts = BTreeMap::new();
        for id in self.partitions.iter().flat_map(|(name, it)| self.holders(name, it)) {
            *counts.entry(id).or_default() += 1;
        }
        counts
    }
}

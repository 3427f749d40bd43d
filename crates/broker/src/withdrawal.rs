//! Gives up the partitions that this broker can't serve, and returns to them. A replica that is reported in the
//! directory LOST (KIP-858) leaves the ISR and the leadership, and is not elected.
//!
//! Each round compares the replicas' conditions with the newest committed metadata, so it also corrects a report that
//! was late or has raced with another. It waits neither for a log's lock nor for the `metadata` thread.

mod handover;
mod peer_space;
mod policy;
mod slow_disks;
#[cfg(test)]
mod tests;
mod watchdog;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use milena_metadata::{Image, PartitionId, PartitionSet, Topic, directory_lost, directory_unassigned};
use milena_peers::controller_channel::ControllerChannel;
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::{ErrorCode, Uuid};
use milena_replica::partition::{Drain, Partition};
use milena_replica::replicas::Replicas;
use milena_replica::settings::TopicSettings;
use milena_replica::storage::Storage;
use milena_types::Condition;
use tokio::sync::Notify;

use crate::failover::Failover;
use crate::lifecycle::{MAX_PARTITIONS, assign_directories};
use crate::log_progress::LogProgress;
use peer_space::PeerSpace;
use policy::{Cause, History, Replica};
use slow_disks::SlowDisks;
use watchdog::Watchdog;

/// The longest time between two rounds.
const MAX_INTERVAL: Duration = Duration::from_secs(1);
/// A stall is seen in at least this many samples, so that a busy lock is not taken for one.
const MIN_SAMPLES: u32 = 20;
/// The conditions that call for a withdrawal, the gravest first.
const CAUSES: [(Condition, Cause); 3] =
    [(Condition::DiskFull, Cause::DiskFull), (Condition::Damaged, Cause::Damaged), (Condition::Stalled, Cause::Slow)];

/// The components that a withdrawal involves.
pub(crate) struct Withdrawal {
    pub channel: Arc<ControllerChannel>,
    pub failover: Arc<Failover>,
    pub metadata: Arc<MetadataCache>,
    pub progress: Arc<LogProgress>,
    pub replicas: Arc<Replicas>,
    pub storage: Arc<Storage>,
}

/// A directory to report.
#[derive(Clone, Copy)]
struct Report<'i> {
    topic: &'i Topic,
    index: i32,
    replica: Replica<'i>,
    directory: Uuid,
    /// `None` for a real directory.
    cause: Option<Cause>,
}

#[derive(Default)]
struct State {
    watchdog: Watchdog,
    disks: SlowDisks,
    /// The leaderships on a slow disk that have moved, until the visible image shows that.
    handed_over: BTreeSet<PartitionId>,
    peers: PeerSpace,
    histories: BTreeMap<PartitionId, History>,
    /// The broker asks to be fenced until it is. Every controller elects for leaderless partitions when it unfences one.
    wants_election: bool,
}

impl Withdrawal {
    /// Runs until it is dropped. The watchdog goes on while a report waits for the controller.
    pub(crate) async fn run(&self) {
        let state = RefCell::<State>::default();
        let sampled = Notify::new();
        let interval = MAX_INTERVAL.min(self.metadata.config().milena_log_stall_timeout() / MIN_SAMPLES);
        let watch = async {
            loop {
                tokio::time::sleep(interval).await;
                state.borrow_mut().watchdog.sample(self, interval);
                state.borrow_mut().disks.sample(self, interval);
                self.name_successors(&mut state.borrow_mut());
                sampled.notify_one();
            }
        };
        let reconcile = async {
            loop {
                sampled.notified().await;
                if let Err(error) = self.reconcile(&state).await {
                    tracing::debug!(%error, "a replica's directory was not recorded; it will be retried");
                }
            }
        };
        tokio::join!(biased; watch, reconcile);
    }

    async fn reconcile(&self, state: &RefCell<State>) -> Result<(), ErrorCode> {
        let image = self.progress.image();
        let reports = self.plan(&image, &mut state.borrow_mut());
        state.borrow_mut().peers.poll_wanted(self.storage.env(), &self.metadata);
        self.channel.wants_fence.store(self.wants_fence(&image, &state.borrow()), Ordering::Relaxed);

        let needs_drain = |report: &Report<'_>| report.cause == Some(Cause::SlowDisk) && report.replica.leads();
        let handovers = Vec::from_iter(reports.iter().copied().filter(needs_drain).take(MAX_PARTITIONS));
        if !handovers.is_empty() {
            // This takes time, so the next round plans the other reports again.
            return self.hand_over(&handovers, state).await;
        }

        for reports in reports.chunks(MAX_PARTITIONS) {
            self.send(reports, state).await?;
        }
        Ok(())
    }

    async fn send(&self, reports: &[Report<'_>], state: &RefCell<State>) -> Result<(), ErrorCode> {
        let replicas: Vec<_> = reports.iter().map(|it| (it.directory, it.topic.id, it.index)).collect();
        assign_directories(&self.channel, &replicas).await?;
        reports.iter().for_each(|report| self.accepted(report, &mut state.borrow_mut()));
        Ok(())
    }

    fn replica(&self, (topic, index): PartitionId) -> Result<Arc<Partition>, ErrorCode> {
        self.replicas.topics().by_id(topic).ok_or(ErrorCode::UNKNOWN_TOPIC_ID)?.replica(index).cloned()
    }

    fn assigned<'i>(&self, image: &'i Image) -> impl Iterator<Item = (&'i Topic, i32, Replica<'i>)> {
        let assigned = image.topics().partitions_in(PartitionSet::OnBroker(self.metadata.node.id));
        assigned.filter_map(|(topic, index, _)| self.find(image, (topic.id, index)))
    }

    fn find<'i>(&self, image: &'i Image, (topic, index): PartitionId) -> Option<(&'i Topic, i32, Replica<'i>)> {
        let broker = self.metadata.node.id;
        let topic = image.topics().get_by_id(topic)?;
        let partition = topic.partition(index).filter(|it| PartitionSet::OnBroker(broker).contains(it))?;
        let elects_on_return = self.channel.compares_logs();
        Some((topic, index, Replica { broker, partition, cluster: image.cluster(), elects_on_return }))
    }

    /// The partitions that have or had a fault. A round visits no others.
    fn suspects(&self, image: &Image, state: &State, is_any_full: bool) -> BTreeSet<PartitionId> {
        let affects_all = is_any_full || state.watchdog.blocks_all;
        let set = if affects_all { PartitionSet::OnBroker(self.metadata.node.id) } else { PartitionSet::Degraded };
        let listed = image.topics().partitions_in(set).map(|(topic, index, _)| (topic.id, index));
        let is_fault = |condition| {
            matches!(condition, Condition::Unreachable | Condition::SlowDisk)
                || CAUSES.iter().any(|(it, _)| *it == condition)
        };
        let known = state.histories.keys().chain(&state.watchdog.blocked).copied();
        listed.chain(known).chain(self.storage.conditions().replicas_with(is_fault)).collect()
    }

    /// A broker that can't follow the metadata would never serve its new partitions. Fencing prevents their election.
    fn wants_fence(&self, image: &Image, state: &State) -> bool {
        let is_needed = |it: Replica<'_>| it.leads() && it.successors(&it.partition.isr).is_empty();
        state.wants_election
            || (state.watchdog.is_metadata_log_stalled() && !self.assigned(image).any(|(.., it)| is_needed(it)))
    }

    fn plan<'i>(&self, image: &'i Image, state: &mut State) -> Vec<Report<'i>> {
        let own = image.cluster().broker(self.metadata.node.id);
        let own = own.filter(|own| !own.fenced && Some(own.epoch) == self.channel.broker_epoch());
        state.wants_election &= own.is_some();
        // A registration without directories has every directory online.
        if own.is_none_or(|own| own.has_online(directory_lost())) {
            return Vec::new();
        }
        let now = state.watchdog.now;
        let is_any_full = self.storage.online().any(|directory| directory.is_full());
        let suspects = self.suspects(image, state, is_any_full);
        let mut before = std::mem::take(&mut state.histories);
        let mut reports = Vec::new();
        for (topic, index, replica) in suspects.into_iter().filter_map(|id| self.find(image, id)) {
            let id = (topic.id, index);
            let mut history = before.remove(&id).unwrap_or_default();
            let is_unreachable = self.check_reachability(id, &replica, &mut history, now);
            let cause = if is_unreachable { Some(Cause::Unreachable) } else { self.cause(id, &state.watchdog) };
            let is_relieved = is_any_full && self.check_relief(id, &replica, &mut state.peers);
            let cause = cause.or(is_relieved.then_some(Cause::BelowFloor));
            let cause = cause.or(self.is_disk_too_slow(id, &replica, &state.disks).then_some(Cause::SlowDisk));
            if history.needs_election(&replica, cause != Some(Cause::Blocked), now) {
                tracing::warn!(topic = %topic.name, index, "this broker has itself fenced briefly, so that the controller elects a leader");
                state.wants_election = true;
            }
            if cause.is_none() && history.is_over(&replica, now) {
                continue;
            }
            let lost_for = cause.filter(|&cause| {
                let may_leave = !replica.leads() || history.may_withdraw(cause, now);
                may_leave && replica.should_be_lost(cause, self.min_isr(image, topic, index))
            });
            if lost_for.is_some() != replica.is_lost()
                && history.reported != Some((replica.partition.partition_epoch, lost_for.is_some()))
                && let Some(real) = self.real_directory(id, cause)
            {
                let directory = lost_for.map_or(real, |_| directory_lost());
                reports.push(Report { topic, index, replica, directory, cause: lost_for });
            }
            state.histories.insert(id, history);
        }
        reports
    }

    fn cause(&self, id: PartitionId, watchdog: &Watchdog) -> Option<Cause> {
        if watchdog.blocks_all || watchdog.blocked.contains(&id) {
            return Some(Cause::Blocked);
        }
        CAUSES.into_iter().find(|(condition, _)| self.storage.conditions().has(id, *condition)).map(|(_, cause)| cause)
    }

    /// Whether the replica should leave its ISR, or stay out of it, because of a slow disk.
    fn is_disk_too_slow(&self, id: PartitionId, replica: &Replica<'_>, disks: &SlowDisks) -> bool {
        // The writes that such a producer sends until it has found the successor would be lost.
        let must_lead = || replica.leads() && self.replica(id).is_ok_and(|it| Drain::would_lose_writes(&it));
        self.storage.conditions().has(id, Condition::SlowDisk)
            && (replica.is_lost() || (disks.slowest.contains(&id) && !must_lead()))
    }

    /// Whether the replica's directory is full, and another replica is known to have space.
    fn check_relief(&self, id: PartitionId, replica: &Replica<'_>, peers: &mut PeerSpace) -> bool {
        if !self.replica(id).is_ok_and(|partition| partition.space().lacks_space_to_lead()) {
            return false;
        }
        peers.wanted.extend(replica.relievers());
        replica.can_be_relieved(&peers.directories.lock())
    }

    /// Sets or clears the condition `Unreachable`, and returns whether it holds. There is an ELR only below min ISR.
    fn check_reachability(&self, id: PartitionId, replica: &Replica<'_>, history: &mut History, now: Duration) -> bool {
        let eligible = replica.successors(&replica.partition.eligible_leader_replicas);
        let last_fetch = (replica.leads() && !eligible.is_empty()).then(|| {
            (replica.partition.leader_epoch, self.replica(id).ok().and_then(|it| it.last_fetch_time(&eligible)))
        });
        let silence = history.silence(last_fetch, now);
        // A follower that is dead is fenced sooner.
        let limit = || self.metadata.config().broker_session_timeout() * 3 / 2;
        let is_unreachable = !silence.is_zero() && silence >= limit();
        if !is_unreachable {
            self.storage.conditions().clear(id, Condition::Unreachable);
        } else if let Ok(partition) = self.replica(id) {
            let ids = Vec::from_iter(eligible.iter().map(ToString::to_string)).join(", ");
            partition.set_condition(Condition::Unreachable, format!("no fetch arrives from the live replicas {ids}"));
        }
        is_unreachable
    }

    fn min_isr(&self, image: &Image, topic: &Topic, index: i32) -> usize {
        match (self.replica((topic.id, index)), topic.partition(index)) {
            (Ok(partition), _) => partition.settings().min_isr,
            (Err(_), Some(partition)) => {
                TopicSettings::new(&self.metadata.config(), image, &topic.name).of(partition).min_isr
            }
            (Err(_), None) => 1,
        }
    }

    /// `None` for a replica that is in a failed directory, or about to be created.
    fn real_directory(&self, id: PartitionId, cause: Option<Cause>) -> Option<Uuid> {
        match self.replica(id) {
            Ok(partition) => Some(partition.directory()).filter(|it| !it.is_offline()).map(|it| it.id),
            Err(ErrorCode::KAFKA_STORAGE_ERROR) => None,
            Err(_) => cause.map(|_| directory_unassigned()),
        }
    }

    fn accepted(&self, &Report { topic, index, replica, cause, .. }: &Report<'_>, state: &mut State) {
        let history = state.histories.entry((topic.id, index)).or_default();
        history.reported = Some((replica.partition.partition_epoch, cause.is_some()));
        let Some(cause) = cause else {
            return tracing::info!(topic = %topic.name, index, "this broker returns to a partition");
        };
        tracing::warn!(topic = %topic.name, index, ?cause, "this broker resigns leadership or leaves the ISR");
        if replica.leads() {
            history.withdrew(cause, state.watchdog.now);
        }
        if let Ok(partition) = self.replica((topic.id, index)) {
            // The epoch may have risen during a drain, which ends now.
            let planned = replica.partition.leader_epoch;
            partition.resign(if cause == Cause::SlowDisk { planned.max(partition.leader_epoch()) } else { planned });
        }
    }
}

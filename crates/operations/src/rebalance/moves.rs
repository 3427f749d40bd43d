//! A plan for a running cluster, and its effect on each broker and partition.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash, Hasher};

use milena_client::Admin;
use milena_client::admin::{Reassignment, TopicPartition};
use milena_protocol::ErrorCode;

use super::error::MoveError;
use super::plan::{Brokers, Goal, Measure, Sizes, factor, plan};
use crate::cluster_state::{ClusterState, HostedTopics, Visibility};
use crate::recovery::Reports;
use crate::throttle::Assignment;

/// A plan, and the state that it is based on.
pub struct Moves {
    /// The cluster when the plan was made.
    pub state: ClusterState,
    /// The reassignments that were running.
    pub in_progress: Vec<Reassignment>,
    /// The replicas of all partitions once those have completed.
    pub current: Assignment,
    /// The new replicas of the partitions that change.
    pub target: Assignment,
    /// The partitions whose leader is not the planned one.
    pub elections: Vec<TopicPartition>,
    /// The only topics whose moves and throttles belong to this plan, unless it is for the whole cluster.
    pub(super) scope: Option<BTreeSet<String>>,
    goal: Goal,
    brokers: Brokers,
    sizes: Sizes,
}

/// A plan that was shown, and may be [confirmed](Moves::confirm) later.
#[derive(Clone)]
pub struct Proposal {
    /// A hash of the moves and of the state that they assume.
    pub id: u64,
    goal: Goal,
    target: Assignment,
}

/// The move of one partition.
pub struct PartitionChange<'a> {
    /// The partition.
    pub name: &'a TopicPartition,
    /// Its replicas before the move.
    pub old: &'a [i32],
    /// Its replicas after the move.
    pub new: &'a [i32],
    /// The number of replicas to copy.
    pub copies: usize,
    /// Their total size.
    pub bytes: i64,
}

/// The effect of a plan on one broker.
pub struct BrokerChange<'a> {
    /// The broker id.
    pub id: i32,
    /// Its rack.
    pub rack: Option<&'a str>,
    /// Its load before the moves.
    pub old: BrokerLoad,
    /// Its load after the moves.
    pub new: BrokerLoad,
}

/// The partitions that are assigned to a broker.
#[derive(Clone, Copy)]
pub struct BrokerLoad {
    /// The number of replicas.
    pub replicas: usize,
    /// The number of preferred leaders.
    pub leaders: usize,
    /// The size of the replicas, each taken as the largest of its partition. `None` if one is unknown.
    pub bytes: Option<i64>,
}

const NO_LOAD: BrokerLoad = BrokerLoad { replicas: 0, leaders: 0, bytes: Some(0) };

impl Moves {
    /// Describes the cluster. The result has no moves until [`plan`](Self::plan) adds them.
    pub async fn read(admin: &Admin, goal: Goal) -> Result<Self, MoveError> {
        match Self::read_once(admin, goal).await {
            // A broker that did not respond has been fenced meanwhile.
            Err(MoveError::Step(_, error)) if error.code() == Some(ErrorCode::BROKER_NOT_AVAILABLE) => {
                Self::read_once(admin, goal).await
            }
            read => read,
        }
    }

    async fn read_once(admin: &Admin, goal: Goal) -> Result<Self, MoveError> {
        let in_progress = admin.list_reassignments().await?;
        let state = ClusterState::read(admin).await?;
        if goal.drained().is_some() {
            state.visibility.check()?;
        }

        let mut current: Assignment = state.partitions().map(|(name, it)| (name, it.replicas.clone())).collect();
        for moving in &in_progress {
            let staying = moving.replicas.iter().copied().filter(|id| !moving.removing.contains(id));
            current.insert(TopicPartition::new(&*moving.topic, moving.partition), staying.collect());
        }
        let racks = state.brokers.iter().filter_map(|broker| Some((broker.id, broker.rack.clone()?))).collect();
        let mut brokers = Brokers { racks, ..Brokers::default() };
        let mut sizes = Sizes::new();
        for (broker, dirs) in admin.describe_log_dirs(&state.active_brokers()).await? {
            let failed = |error| MoveError::Step(format!("describing the log directories of broker {broker}"), error);
            for dir in dirs.map_err(failed)? {
                brokers.available.extend((dir.error.is_none() && !dir.cordoned).then_some(broker));
                for (name, replica) in dir.replicas {
                    let size = sizes.entry(name).or_default();
                    *size = replica.size.max(*size);
                }
            }
        }
        // A broker that was too slow for the first check has responded now.
        if goal.drained().is_some() && state.visibility != Visibility::Complete {
            let hosted = HostedTopics::new(sizes.keys().map(|name| name.topic.to_string()).collect::<BTreeSet<_>>());
            hosted.compare(admin, &state.topics).await.check()?;
        }
        // The replicas that an offline partition has left may be far behind.
        for (name, _) in state.partitions().filter(|(_, it)| it.leader.is_none()) {
            sizes.remove(&name);
        }
        let ids = state.brokers.iter().map(|it| it.id);
        brokers.unavailable = ids.filter(|id| !brokers.available.contains(id) && goal.drained() != Some(*id)).collect();
        Ok(Self {
            state,
            in_progress,
            current,
            target: Assignment::new(),
            elections: Vec::new(),
            scope: None,
            goal,
            brokers,
            sizes,
        })
    }

    /// Gives these brokers no further replicas.
    pub fn avoiding(mut self, brokers: &[i32]) -> Self {
        self.brokers.available.retain(|id| !brokers.contains(id));
        self
    }

    /// Plans for the goal. Changes nothing in the cluster.
    pub async fn plan(self, admin: &Admin) -> Result<Self, MoveError> {
        if let Goal::Balance { by: Measure::Bytes, .. } = self.goal {
            let unknown: Vec<_> = self.current.keys().filter(|name| !self.sizes.contains_key(name)).cloned().collect();
            if !unknown.is_empty() {
                return Err(MoveError::UnknownSizes(unknown));
            }
        }
        // A large plan must not stall the caller's other tasks.
        let planning =
            tokio::task::spawn_blocking(move || (plan(&self.current, &self.brokers, self.goal, &self.sizes), self));
        let (target, moves) = planning.await.expect("the planner does not panic");
        moves.with_target(admin, target?).await
    }

    /// Plans these replication factors, and leaves the other topics and all leaders alone.
    pub async fn to_factors(admin: &Admin, factors: BTreeMap<String, usize>) -> Result<Self, MoveError> {
        let mut moves = Self::read(admin, Goal::Balance { min_replicas: 1, by: Measure::Count }).await?;
        moves.in_progress.retain(|it| factors.contains_key(&it.topic));
        let target = factor::plan(&moves.state, &moves.current, &moves.brokers, &factors)?;
        let scope = Some(factors.into_keys().collect());
        Ok(Self { elections: Vec::new(), scope, ..moves.with_target(admin, target).await? })
    }

    /// The plan without the description of the cluster.
    pub fn proposal(&self) -> Proposal {
        Proposal { id: self.fingerprint(&self.target), goal: self.goal, target: self.target.clone() }
    }

    /// Describes the cluster again, and returns the proposed moves if they still apply.
    pub async fn confirm(admin: &Admin, proposal: Proposal) -> Result<Self, MoveError> {
        let moves = Self::read(admin, proposal.goal).await?;
        if moves.fingerprint(&proposal.target) != proposal.id {
            return Err(MoveError::Outdated);
        }
        moves.with_target(admin, proposal.target).await
    }

    fn fingerprint(&self, target: &Assignment) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.brokers.hash(&mut hasher);
        target.iter().for_each(|(name, new)| (name, self.current.get(name), new).hash(&mut hasher));
        hasher.finish()
    }

    /// Checks that the moves are safe, and adds the elections that follow them.
    async fn with_target(self, admin: &Admin, target: Assignment) -> Result<Self, MoveError> {
        let Self { state, current, brokers, goal, .. } = &self;
        let offline = state.partitions().filter(|(name, it)| it.leader.is_none() && target.contains_key(name));
        let offline: Vec<_> = offline.map(|(name, _)| name).collect();
        if !offline.is_empty() {
            return Err(MoveError::Offline(offline));
        }
        keep_last_copies(state, &Reports::read(admin, &state.active_brokers()).await, &target)?;
        let elections = state.partitions().filter(|(name, partition)| {
            let replicas = target.get(name).or(current.get(name).filter(|_| goal.drained().is_none()));
            let preferred = replicas.and_then(|replicas| replicas.first());
            preferred.is_some_and(|id| partition.leader != Some(*id) && brokers.available.contains(id))
        });
        let elections = elections.map(|(name, _)| name).collect();
        Ok(Self { target, elections, ..self })
    }

    /// Whether there is nothing to start or to wait for.
    pub fn is_empty(&self) -> bool {
        self.target.is_empty() && self.in_progress.is_empty() && self.elections.is_empty()
    }

    /// The fenced and cordoned brokers, which keep their replicas and get no more.
    pub fn unavailable(&self) -> &BTreeSet<i32> {
        &self.brokers.unavailable
    }

    /// The number of replicas to copy, and their bytes.
    pub fn total(&self) -> (usize, i64) {
        self.partitions().iter().fold((0, 0), |sum, it| (sum.0 + it.copies, it.bytes.saturating_add(sum.1)))
    }

    /// The size of one replica of a partition, or 0 if that is unknown.
    pub(super) fn size(&self, name: &TopicPartition) -> i64 {
        self.sizes.get(name).copied().unwrap_or(0)
    }

    /// The bytes of all new replicas, also of those that were being added already.
    pub fn bytes_to_copy(&self) -> i64 {
        let resumed = self
            .in_progress
            .iter()
            .map(|it| self.size(&TopicPartition::new(&*it.topic, it.partition)).saturating_mul(it.adding.len() as i64));
        resumed.fold(self.total().1, i64::saturating_add)
    }

    /// The moves, the largest first.
    pub fn partitions(&self) -> Vec<PartitionChange<'_>> {
        let changes = self.target.iter().map(|(name, new)| {
            let old = &self.current[name];
            let copies = new.iter().filter(|id| !old.contains(id)).count();
            let bytes = self.sizes.get(name).map_or(0, |size| size.saturating_mul(copies as i64));
            PartitionChange { name, old, new, copies, bytes }
        });
        let mut changes: Vec<_> = changes.collect();
        changes.sort_by_key(|it| Reverse(it.bytes));
        changes
    }

    /// Each broker before and after the moves.
    pub fn brokers(&self) -> Vec<BrokerChange<'_>> {
        let old = self.loads(&Assignment::new());
        let new = self.loads(&self.target);
        let ids: BTreeSet<i32> = self.state.brokers.iter().map(|it| it.id).chain(old.keys().copied()).collect();
        let change = |id| {
            let [old, new] = [&old, &new].map(|loads| loads.get(&id).copied().unwrap_or(NO_LOAD));
            BrokerChange { id, rack: self.brokers.racks.get(&id).map(String::as_str), old, new }
        };
        ids.into_iter().map(change).collect()
    }

    /// The load of each broker after these changes.
    fn loads(&self, changes: &Assignment) -> BTreeMap<i32, BrokerLoad> {
        let mut loads = BTreeMap::new();
        for (name, replicas) in &self.current {
            let size = self.sizes.get(name);
            for (position, &broker) in changes.get(name).unwrap_or(replicas).iter().enumerate() {
                let load = loads.entry(broker).or_insert(NO_LOAD);
                load.replicas += 1;
                load.leaders += usize::from(position == 0);
                load.bytes = load.bytes.zip(size).map(|(sum, size)| sum.saturating_add(*size));
            }
        }
        loads
    }
}

/// Rejects a plan that removes a replica which the remaining ones may need for their repair.
fn keep_last_copies(state: &ClusterState, reports: &Reports, target: &Assignment) -> Result<(), MoveError> {
    let has_last_copy = reports.last_copy();
    let mut names = Vec::new();
    let mut needed = BTreeSet::new();
    for (name, partition) in state.partitions() {
        let Some(replicas) = target.get(&name) else { continue };
        let leaving: Vec<i32> = partition.replicas.iter().copied().filter(|id| !replicas.contains(id)).collect();
        if has_last_copy(&name, partition, &leaving) {
            names.push(name);
            needed.extend(leaving);
        }
    }
    if names.is_empty() { Ok(()) } else { Err(MoveError::LastCopy { brokers: needed, partitions: names }) }
}

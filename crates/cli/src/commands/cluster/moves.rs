//! Plans and prints the partition moves of `rebalance` and `decommission`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail, ensure};
use indicatif::HumanBytes;
use milena_client::Admin;
use milena_client::admin::{Reassignment, TopicPartition};
use milena_operations::abbreviate;
use milena_operations::cluster_state::ClusterState;
use milena_operations::recovery::{self, Reports};
use milena_operations::throttle::Assignment;
use serde_json::{Value, json};

use super::plan::{Brokers, Goal, plan};
use crate::output::{Output, Table, counted, warn};

/// The most moves in the text table.
const MAX_SHOWN: usize = 20;

/// A plan, and the state that it is based on.
pub(crate) struct Moves {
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
    sizes: BTreeMap<TopicPartition, u64>,
}

impl Moves {
    /// Describes the cluster and plans for `goal`. Changes nothing.
    pub(crate) async fn plan(admin: &Admin, goal: Goal) -> Result<Self> {
        let in_progress = admin.list_reassignments().await?;
        let state = ClusterState::read(admin).await?;
        let mut current: Assignment = state.partitions().map(|(name, it)| (name, it.replicas.clone())).collect();
        for moving in &in_progress {
            let staying = moving.replicas.iter().copied().filter(|id| !moving.removing.contains(id));
            current.insert(TopicPartition::new(&*moving.topic, moving.partition), staying.collect());
        }
        let racks = state.brokers.iter().filter_map(|broker| Some((broker.id, broker.rack.clone()?))).collect();
        let (mut brokers, mut sizes) = (Brokers { racks, ..Brokers::default() }, BTreeMap::<_, u64>::new());
        for (broker, dirs) in admin.describe_log_dirs(&state.active_brokers()).await? {
            for dir in dirs.with_context(|| format!("describing the log directories of broker {broker}"))? {
                brokers.available.extend((dir.error.is_none() && !dir.cordoned).then_some(broker));
                for (name, replica) in dir.replicas {
                    let size = sizes.entry(name).or_default();
                    *size = u64::try_from(replica.size).unwrap_or(0).max(*size);
                }
            }
        }
        let drained = if let Goal::Drain { broker, .. } = goal { Some(broker) } else { None };
        for broker in state.brokers.iter().filter(|it| !brokers.available.contains(&it.id) && drained != Some(it.id)) {
            brokers.unavailable.insert(broker.id);
            warn(&format!("broker {} is fenced or cordoned: it keeps its replicas and gets no more", broker.id));
        }
        let target = plan(&current, &brokers, goal)?;
        let offline = state.partitions().filter(|(name, it)| it.leader.is_none() && target.contains_key(name));
        let offline = abbreviate(offline.map(|(name, _)| name));
        ensure!(
            offline.is_empty(),
            "offline partitions cannot move: {offline}; start their brokers. If those are gone for good, \
             `milena cluster recover` shows which other replicas can lead"
        );
        keep_last_copies(&state, &Reports::read(admin, &state.active_brokers()).await, &target)?;
        let elections = state.partitions().filter(|(name, partition)| {
            let replicas = target.get(name).or(current.get(name).filter(|_| drained.is_none()));
            let preferred = replicas.and_then(|replicas| replicas.first());
            preferred.is_some_and(|id| partition.leader != Some(*id) && brokers.available.contains(id))
        });
        let elections = elections.map(|(name, _)| name).collect();
        Ok(Self { state, in_progress, current, target, elections, sizes })
    }

    /// Whether there is nothing to start or to wait for.
    pub(crate) fn is_empty(&self) -> bool {
        self.target.is_empty() && self.in_progress.is_empty() && self.elections.is_empty()
    }

    /// Prints the plan if the output is a table.
    pub(crate) fn print(&self, output: Output) {
        if !output.is_table() {
            return;
        }
        if !self.target.is_empty() {
            output.table(&self.partitions(MAX_SHOWN));
            if self.target.len() > MAX_SHOWN {
                output.note(&format!("and {} more; -o json lists all", self.target.len() - MAX_SHOWN));
            }
            output.note("");
        }
        output.table(&self.brokers());
        if !self.in_progress.is_empty() {
            let running = counted(self.in_progress.len() as u64, "reassignment", "reassignments");
            output.note(&format!("{running} in progress, counted as complete"));
        }
        let (replicas, bytes) = self.total();
        let leaders = counted(self.elections.len() as u64, "leader", "leaders");
        let replicas = counted(replicas, "replica", "replicas");
        output.note(&format!("{replicas} to copy ({}), {leaders} to change", HumanBytes(bytes)));
    }

    /// The plan as a JSON object.
    pub(crate) fn value(&self, executed: bool) -> Value {
        let (replicas, bytes) = self.total();
        json!({
            "executed": executed,
            "replicas_to_copy": replicas,
            "bytes_to_copy": bytes,
            "leaders_to_change": self.elections.len(),
            "in_progress": self.in_progress.len(),
            "brokers": self.brokers().value(),
            "moves": self.partitions(usize::MAX).value(),
        })
    }

    /// The number of new replicas of a changed partition, and their bytes.
    fn copies(&self, name: &TopicPartition) -> (u64, u64) {
        let count = self.target[name].iter().filter(|id| !self.current[name].contains(id)).count() as u64;
        (count, self.sizes.get(name).map_or(0, |size| size.saturating_mul(count)))
    }

    fn total(&self) -> (u64, u64) {
        let copies = self.target.keys().map(|name| self.copies(name));
        copies.fold((0, 0), |sum, (count, bytes)| (sum.0 + count, sum.1.saturating_add(bytes)))
    }

    /// The moves, the largest first.
    fn partitions(&self, limit: usize) -> Table {
        let mut names: Vec<_> = self.target.keys().map(|name| (self.copies(name).1, name)).collect();
        names.sort_by_key(|&(bytes, _)| std::cmp::Reverse(bytes));
        let mut table = Table::new(["topic", "partition", "replicas", "new_replicas", "bytes"]);
        for (bytes, name) in names.into_iter().take(limit) {
            let (old, new) = (&self.current[name], &self.target[name]);
            table.row([json!(&*name.topic), json!(name.partition), json!(old), json!(new), json!(bytes)]);
        }
        table
    }

    /// The replicas and preferred leaders of each broker, before and after.
    fn brokers(&self) -> Table {
        let old = count(self.current.values());
        let new = count(self.current.iter().map(|(name, replicas)| self.target.get(name).unwrap_or(replicas)));
        let ids: BTreeSet<i32> = self.state.brokers.iter().map(|it| it.id).chain(old.keys().copied()).collect();
        let mut table = Table::new(["broker", "rack", "replicas", "new_replicas", "leaders", "new_leaders"]);
        for id in ids {
            let rack = self.state.brokers.iter().find(|it| it.id == id).and_then(|it| it.rack.as_ref());
            let [old, new] = [&old, &new].map(|counts| counts.get(&id).copied().unwrap_or_default());
            table.row([json!(id), json!(rack), json!(old.0), json!(new.0), json!(old.1), json!(new.1)]);
        }
        table
    }
}

/// Rejects a plan that removes a replica which the remaining ones may need for their repair.
fn keep_last_copies(state: &ClusterState, reports: &Reports, target: &Assignment) -> Result<()> {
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
    let Some(first) = needed.first() else { return Ok(()) };
    let holders = recovery::brokers(&needed);
    bail!(
        "{holders} may have the only intact copy of records in {}, because no remaining replica is intact and in sync; \
         start {holders} if down, and wait until `milena cluster health` shows the repair. To give up the records of a \
         broker that is gone for good, first run `milena cluster unregister {first}`",
        abbreviate(names)
    )
}

/// The numbers of replicas and of preferred leaders by broker.
fn count<'a>(partitions: impl Iterator<Item = &'a Vec<i32>>) -> BTreeMap<i32, (usize, usize)> {
    let mut counts = BTreeMap::new();
    for (position, &broker) in partitions.flat_map(|replicas| replicas.iter().enumerate()) {
        let (replicas, leaders) = counts.entry(broker).or_default();
        *replicas += 1;
        *leaders += usize::from(position == 0);
    }
    counts
}

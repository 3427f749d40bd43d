//! `milena cluster health`.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use milena_client::Admin;
use milena_client::admin::{Reassignment, TopicPartition};
use milena_operations::abbreviate;
use milena_operations::cluster_state::ClusterState;
use serde::Serialize;
use serde_json::json;

use super::POLL_INTERVAL;
use crate::output::Output;
use crate::{connect, failure};

/// Arguments of `milena cluster health`.
#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Arguments {
    /// Keeps checking for this long until the cluster is reachable and healthy.
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    wait: u64,
    /// Requires at least this many active brokers.
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    brokers: usize,
    /// Requires at least this many voters.
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    voters: usize,
}

/// The report. The field names are the JSON keys.
#[derive(Default, Serialize)]
struct Health {
    healthy: bool,
    cluster_id: String,
    controller: Option<i32>,
    voters: Vec<i32>,
    lagging_voters: Vec<i32>,
    brokers: Vec<i32>,
    fenced_brokers: Vec<i32>,
    partitions: usize,
    reassigning: usize,
    offline: Vec<String>,
    under_replicated: Vec<String>,
    problems: Vec<String>,
}

/// Prints the cluster's health. The exit code is 1 if it has a problem.
pub(crate) fn run(arguments: &Arguments, at: &connect::Arguments) -> Result<ExitCode> {
    let started = Instant::now();
    loop {
        let health = at.with_admin(async |admin| check(admin, arguments).await.context("checking the cluster"));
        let may_improve = health.as_ref().map_or_else(|error| failure::code(error) == 3, |health| !health.healthy);
        if !may_improve || started.elapsed() >= Duration::from_secs(arguments.wait) {
            let health = health?;
            health.print(at.output());
            return Ok(if health.healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

async fn check(admin: &Admin, required: &Arguments) -> Result<Health> {
    let state = ClusterState::read(admin).await?;
    let moving = if state.quorum.is_ok() { admin.list_reassignments().await? } else { Vec::new() };
    let mut health = Health::of(&state, &moving);
    match &state.quorum {
        Err(error) => health.problems.push(format!("the quorum cannot be described, so this may be stale: {error}")),
        Ok(_) => health.require("voters", health.voters.len(), required.voters),
    }
    health.require("active brokers", health.brokers.len(), required.brokers);
    health.healthy = health.problems.is_empty();
    Ok(health)
}

impl Health {
    fn of(state: &ClusterState, moving: &[Reassignment]) -> Self {
        let sorted = |mut ids: Vec<i32>| {
            ids.sort_unstable();
            ids
        };
        let (voters, healthy) = (sorted(state.voters().iter().map(|voter| voter.id).collect()), state.healthy_voters());
        let mut health = Self {
            cluster_id: state.id.clone(),
            controller: state.quorum.as_ref().ok().map(|quorum| quorum.leader),
            lagging_voters: voters.iter().copied().filter(|id| !healthy.contains(id)).collect(),
            voters,
            brokers: sorted(state.active_brokers()),
            fenced_brokers: sorted(state.brokers.iter().filter(|it| it.fenced).map(|it| it.id).collect()),
            reassigning: moving.len(),
            ..Self::default()
        };
        let adding: BTreeMap<_, _> =
            moving.iter().map(|it| (TopicPartition::new(&*it.topic, it.partition), &it.adding)).collect();
        for (name, partition) in state.partitions() {
            health.partitions += 1;
            let is_adding = |id| adding.get(&name).is_some_and(|ids| ids.contains(id));
            if partition.leader.is_none() {
                health.offline.push(name.to_string());
            } else if partition.replicas.iter().any(|id| !is_adding(id) && !partition.in_sync.contains(id)) {
                health.under_replicated.push(name.to_string());
            }
        }
        let lists = [
            ("voters that are down or lagging", abbreviate(&health.lagging_voters)),
            ("fenced brokers", abbreviate(&health.fenced_brokers)),
            ("offline partitions", abbreviate(&health.offline)),
            ("under-replicated partitions", abbreviate(&health.under_replicated)),
        ];
        let problems = lists.iter().filter(|(_, list)| !list.is_empty());
        health.problems = problems.map(|(label, list)| format!("{label}: {list}")).collect();
        health
    }

    fn require(&mut self, label: &str, found: usize, required: usize) {
        if found < required {
            self.problems.push(format!("number of {label}: {found}, expected at least {required}"));
        }
    }

    fn print(&self, output: Output) {
        if !output.is_table() {
            return output.value(&json!(self));
        }
        let (offline, under_replicated) = (self.offline.len(), self.under_replicated.len());
        output.value(&json!({
            "cluster": self.cluster_id,
            "controller": self.controller,
            "voters": self.voters,
            "brokers": self.brokers,
            "partitions": format!(
                "{}: {offline} offline, {under_replicated} under-replicated, {} reassigning",
                self.partitions, self.reassigning
            ),
            "status": if self.healthy { "healthy" } else { "unhealthy" },
        }));
        self.problems.iter().for_each(|problem| output.note(&format!("  {problem}")));
    }
}

#[cfg(test)]
mod tests {
    use milena_operations::cluster_state::fixtures::{cluster, topic};

    use super::*;

    #[test]
    fn a_new_replica_in_the_isr_does_not_hide_an_old_one_outside_it() {
        let moving =
            [Reassignment { topic: "t".into(), partition: 0, replicas: vec![1, 2], adding: vec![2], removing: vec![] }];
        let count = |id| {
            let state = ClusterState { topics: vec![topic("t", Some(id), &[id])], ..cluster(&[0]) };
            Health::of(&state, &moving).under_replicated.len()
        };
        assert_eq!([count(1), count(2)], [0, 1]);
    }
}

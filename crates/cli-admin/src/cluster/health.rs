//! `milena cluster health`.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use milena_cli::output::Output;
use milena_cli::{connect, failure};
use milena_client::Admin;
use milena_client::admin::{Reassignment, TopicPartition};
use milena_operations::abbreviate;
use milena_operations::cluster_state::{
    ClusterState, GRANT_DESCRIBE, GRANT_TOPICS, HiddenTopics, NEEDS_DESCRIBE, is_denied, with_fenced,
};
use milena_operations::recovery::{Impact, Reports};
use milena_operations::tiers::RemoteReports;
use milena_operations::time;
use serde::Serialize;
use serde_json::{Value, json};

use super::POLL_INTERVAL;

/// Arguments of `milena cluster health`.
#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Arguments {
    /// Keeps checking for this long until the cluster is reachable and healthy: seconds, or a duration such as 5m.
    #[arg(long, value_name = "DURATION", default_value = "0", value_parser = time::duration)]
    wait: Duration,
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
    /// No majority confirms the brokers and partitions above.
    stale: bool,
    records_lost: bool,
    unresponsive_brokers: Vec<i32>,
    sick_brokers: Vec<Value>,
    /// The log directories that are full, or will be soon.
    low_space: Vec<Value>,
    conditions: Vec<Value>,
    waiting_elections: Vec<Value>,
    /// The topics that the login may not describe, and that all other fields leave out.
    hidden_topics: Vec<String>,
    /// Unlike problems, these do not change the exit code.
    notices: Vec<String>,
}

/// Prints the cluster's health. The exit code is 1 if it has a problem.
pub(crate) fn run(arguments: &Arguments, at: &connect::Arguments) -> Result<ExitCode> {
    let started = Instant::now();
    let budget = at.budget()?;
    loop {
        let health = at.with_admin(async |admin| check(admin, budget, arguments).await.context("checking the cluster"));
        let may_improve = health.as_ref().map_or_else(|error| failure::code(error) == 3, |health| !health.healthy);
        if !may_improve || started.elapsed() >= arguments.wait {
            let health = health?;
            health.print(at.output());
            return Ok(if health.healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE });
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

async fn check(admin: &Admin, budget: Duration, required: &Arguments) -> Result<Health> {
    let admin = &admin.within(budget);
    let controller = admin.detached().within(budget / 3 * 2);
    let cluster = with_fenced(&admin.within(budget / 2)).await?;
    let active = Vec::from_iter(cluster.brokers.iter().filter(|broker| !broker.fenced).map(|broker| broker.id));
    // A silent node makes both wait.
    let brokers = admin.detached().within(budget / 3);
    let (state, reports) =
        tokio::join!(ClusterState::of(cluster, admin, &controller), Reports::read(&brokers, &active));
    let state = state?;
    let admin = admin.skipping(&reports.unresponsive).within(budget / 3);
    let moving = if state.quorum.is_ok() { admin.list_reassignments().await } else { Ok(Vec::new()) };
    let mut health = Health::of(&state, moving.as_deref().unwrap_or_default(), &reports.remote);
    health.add_reports(&reports);
    health.problems.extend(reports.repair_summary(&state.topics, &health.fenced_brokers));
    health.problems.extend(moving.err().map(|error| format!("the reassignments cannot be listed: {error}")));
    match &state.quorum {
        Err(_) if is_denied(&state.quorum) => {
            health.problems.push(NEEDS_DESCRIBE.to_owned());
            health.notices.push(GRANT_DESCRIBE.to_owned());
        }
        Err(error) => health.problems.push(format!("the quorum cannot be described, so this may be stale: {error}")),
        Ok(_) => health.require("voters", health.voters.len(), required.voters),
    }
    health.require("active brokers", health.brokers.len(), required.brokers);
    health.healthy = health.problems.is_empty();
    Ok(health)
}

impl Health {
    fn of(state: &ClusterState, moving: &[Reassignment], remote: &RemoteReports) -> Self {
        let sorted = |mut ids: Vec<i32>| {
            ids.sort_unstable();
            ids
        };
        let voters = sorted(state.voters().iter().map(|voter| voter.id).collect());
        let healthy = state.healthy_voters();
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
        let adding = moving
            .iter()
            .map(|it| (TopicPartition::new(&*it.topic, it.partition), &it.adding))
            .collect::<BTreeMap<_, _>>();
        for (name, partition) in state.partitions() {
            health.partitions += 1;
            let is_adding = |id| adding.get(&name).is_some_and(|ids| ids.contains(id));
            if partition.leader.is_none() || remote.partitions.get(&name).is_some_and(|it| it.is_offline) {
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

        health.notices.extend(state.visibility.warning().map(|warning| format!("warning: {warning}")));
        if let Err(HiddenTopics(names)) = state.visibility.check() {
            health.hidden_topics.extend(names);
            health.notices.push(GRANT_TOPICS.to_owned());
        }
        health
    }

    fn add_reports(&mut self, reports: &Reports) {
        if !reports.unresponsive.is_empty() {
            self.problems.push(format!("brokers that do not respond: {}", abbreviate(&reports.unresponsive)));
        }
        self.add_machines(reports);
        let failing =
            reports.remote.failing().map(|(names, error)| format!("tiered storage fails for {names}: {error}"));
        self.notices
            .extend(failing.into_iter().chain(reports.remote.backup_problem()).map(|it| format!("warning: {it}")));
        self.problems.extend(reports.waiting_summary());
        for (condition, summary) in reports.summaries() {
            self.records_lost |= condition.impact() == Impact::Loss;
            match condition.impact() {
                Impact::Unhealthy => self.problems.push(summary),
                Impact::Loss => self.notices.push(summary),
                Impact::Delay | Impact::Unknown => self.notices.push(format!("warning: {summary}")),
                Impact::Harmless => self.notices.push(format!("note: {summary}")),
            }
        }
        let working =
            self.voters.iter().filter(|id| !self.lagging_voters.contains(id) && !reports.unresponsive.contains(id));
        self.stale = working.count() <= self.voters.len() / 2;
        self.unresponsive_brokers.clone_from(&reports.unresponsive);
        self.conditions.extend(reports.conditions.iter().map(|it| {
            let TopicPartition { topic, partition } = &it.partition;
            json!({ "topic": &**topic, "partition": partition, "broker": it.broker, "kind": it.kind, "detail": it.detail })
        }));
        for (name, awaited) in reports.waiting() {
            self.waiting_elections
                .push(json!({ "topic": &*name.topic, "partition": name.partition, "awaited": awaited }));
        }
    }

    fn add_machines(&mut self, reports: &Reports) {
        for sick in reports.sick.values() {
            self.problems.push(sick.to_string());
            self.sick_brokers.push(json!({
                "broker": sick.id,
                "symptom": sick.symptom,
                "leaders": sick.leaders,
                "returns_in_ms": sick.returns_in_ms,
            }));
        }
        for space in reports.spaces.iter().filter(|space| space.is_short()) {
            if space.is_full {
                self.problems.push(space.to_string());
            } else {
                self.notices.push(format!("warning: {space}"));
            }
            let growing = space.growing.iter().map(|(topic, rate)| json!({ "topic": topic, "bytes_per_hour": rate }));
            self.low_space.push(json!({
                "broker": space.broker,
                "path": space.path,
                "free_bytes": space.free,
                "floor_bytes": space.floor,
                "full": space.is_full,
                "seconds_left": space.time_left.map(|left| left.as_secs()),
                "growing": Vec::from_iter(growing),
            }));
        }
    }

    fn status(&self) -> &'static str {
        match (self.healthy, self.records_lost) {
            (true, false) if !self.hidden_topics.is_empty() => "partly unknown",
            (true, false) => "healthy",
            (true, true) => "available, but RECORDS WERE LOST",
            (false, false) if self.problems == [NEEDS_DESCRIBE] => "unknown",
            (false, false) => "unhealthy",
            (false, true) => "unhealthy, and RECORDS WERE LOST",
        }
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
        let offline = self.offline.len();
        let under_replicated = self.under_replicated.len();
        let states = if self.stale {
            "state unknown".to_owned()
        } else {
            format!("{offline} offline, {under_replicated} under-replicated, {} reassigning", self.reassigning)
        };
        output.value(&json!({
            "cluster": self.cluster_id,
            "controller": self.controller,
            "voters": self.voters,
            "brokers": if self.stale { json!("unknown") } else { json!(self.brokers) },
            "partitions": format!("{}: {states}", self.partitions),
            "status": self.status(),
        }));
        self.problems.iter().chain(&self.notices).for_each(|line| output.note(&format!("  {line}")));
    }
}

#[cfg(test)]
mod tests {
    use milena_operations::fixtures::{cluster, reports, topic};
    use milena_operations::recovery::SickBroker;
    use milena_operations::space::DirectorySpace;
    use milena_operations::tiers::RemoteStatus;

    use super::*;

    #[test]
    fn every_condition_is_shown_and_only_those_that_end_block_a_restart() {
        let shown = |kind| {
            let mut health = Health::default();
            health.add_reports(&reports(kind));
            assert_eq!(health.problems.len() + health.notices.len(), 1, "{kind}");
            Health { healthy: health.problems.is_empty(), ..health }.status()
        };
        let faults = ["incomplete", "damaged", "stalled", "slow-disk", "disk-full", "unreachable"];
        assert_eq!(faults.map(shown), ["unhealthy"; 6]);
        assert_eq!(["awaits-space", "kept", "repaired", "novel"].map(shown), ["healthy"; 4]);
        assert_eq!(shown("lost"), "available, but RECORDS WERE LOST");
    }

    #[test]
    fn a_new_replica_in_the_isr_does_not_hide_an_old_one_outside_it() {
        let moving =
            [Reassignment { topic: "t".into(), partition: 0, replicas: vec![1, 2], adding: vec![2], removing: vec![] }];
        let count = |id| {
            let state = ClusterState { topics: vec![topic("t", Some(id), &[id])], ..cluster(&[0]) };
            Health::of(&state, &moving, &RemoteReports::default()).under_replicated.len()
        };
        assert_eq!([count(1), count(2)], [0, 1]);
    }

    #[test]
    fn a_failing_store_is_a_warning_unless_a_leader_waits_for_it() {
        for (is_offline, problems) in [(false, &[][..]), (true, &["offline partitions: t-0"])] {
            let state = ClusterState { topics: vec![topic("t", Some(1), &[1, 2])], ..cluster(&[0]) };
            let mut reports = Reports::default();
            let status = RemoteStatus { error: Some("503".into()), is_offline, ..Default::default() };
            reports.remote.partitions.insert(TopicPartition::new("t", 0), status);
            let mut health = Health::of(&state, &[], &reports.remote);
            health.add_reports(&reports);
            assert_eq!(health.problems, problems);
            assert_eq!(health.notices, ["warning: tiered storage fails for t-0: 503"]);
        }
    }

    #[test]
    fn a_sick_broker_and_a_full_directory_are_problems_and_one_that_fills_is_a_warning() {
        let space = |broker, is_full, time_left| DirectorySpace { broker, is_full, time_left, ..Default::default() };
        let spaces = vec![space(1, true, None), space(2, false, Some(Duration::ZERO)), space(3, false, None)];
        let sick = [(3, SickBroker { id: 3, symptom: "slow".into(), ..Default::default() })].into();
        let reports = Reports { spaces, sick, ..Default::default() };
        let mut health = Health::default();
        health.add_reports(&reports);
        assert_eq!(health.problems, [reports.sick[&3].to_string(), reports.spaces[0].to_string()]);
        assert_eq!(health.notices, [format!("warning: {}", reports.spaces[1])]);
        assert_eq!((health.sick_brokers.len(), health.low_space.len()), (1, 2));
    }
}

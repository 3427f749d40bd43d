//! `milena cluster shrink`: takes several nodes out of a cluster, for an orchestrator that then stops them together.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use anyhow::{Context, Result, bail, ensure};
use milena_cli::commands::DRY_RUN;
use milena_cli::output::{Output, warn};
use milena_client::admin::{QuorumReplica, Reassignment};
use milena_client::{Admin, Error};
use milena_operations::abbreviate;
use milena_operations::cluster_state::{ClusterState, UPGRADE_QUORUM, is_caught_up, is_static};
use milena_operations::rebalance::{Goal, MoveError, Moves};
use serde_json::json;

use super::decommission::{remove_voter, setting, unregister_broker, unregister_controller};
use super::execute::{Execution, unless_interrupted};
use super::{POLL_INTERVAL, cut_files};

/// Arguments of `milena cluster shrink`.
#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Arguments {
    /// The nodes that cease to be brokers, separated by commas. Unknown ids are ignored.
    #[arg(long, value_name = "IDS", value_delimiter = ',', required_unless_present = "controllers")]
    brokers: Vec<i32>,
    /// The nodes that cease to be controllers.
    #[arg(long, value_name = "IDS", value_delimiter = ',')]
    controllers: Vec<i32>,
    /// The second step: waits until the nodes have stopped in these roles, and unregisters them. It moves nothing.
    #[arg(long)]
    unregister: bool,
    #[command(flatten)]
    execution: Execution,
}

/// Prints the plan, and applies it on request.
pub(crate) async fn run(arguments: &Arguments, admin: &Admin, output: Output) -> Result<ExitCode> {
    // Before the state, so that a move that completes in between still counts with its target.
    let moving = admin.list_reassignments().await?;
    let state = read_whole(admin).await?;
    state.visibility.warning().iter().for_each(|warning| warn(warning));
    let execute = arguments.execution.execute;
    let (brokers, voters) = if arguments.unregister {
        arguments.check_drained(&state)?;
        (arguments.registered(&state), Vec::new())
    } else {
        check_factors(&state, &moving, &arguments.brokers)?;
        let voters = removal_order(&state, &arguments.controllers)?;
        (arguments.with_replicas(&state), voters.iter().map(|voter| voter.id).collect())
    };
    let action = if arguments.unregister { "unregister" } else { "drain" };
    output.note(&format!("brokers to {action}: {:?}; voters to remove: {voters:?}", Vec::from_iter(&brokers)));
    let registered = state.brokers.clone();
    match (execute, arguments.unregister) {
        (false, _) => output.note(DRY_RUN),
        (true, false) => unless_interrupted(arguments.drain(admin, state, output)).await?,
        (true, true) => arguments.unregister(admin, state, output).await?,
    }
    let cut_files = cut_files::report(admin, &registered, &arguments.brokers, output).await;
    if !output.is_table() {
        let mut value = json!({ "executed": execute, "brokers": brokers, "voters": voters });
        cut_files::add_keys(&mut value, &cut_files);
        output.value(&value);
    }
    Ok(ExitCode::SUCCESS)
}

/// A node that seems empty may have replicas of hidden topics.
async fn read_whole(admin: &Admin) -> Result<ClusterState, MoveError> {
    let state = ClusterState::read(admin).await?;
    state.visibility.check()?;
    Ok(state)
}

impl Arguments {
    fn registered(&self, state: &ClusterState) -> BTreeSet<i32> {
        state.brokers.iter().map(|broker| broker.id).filter(|id| self.brokers.contains(id)).collect()
    }

    fn with_replicas(&self, state: &ClusterState) -> BTreeSet<i32> {
        let all = state.partitions().flat_map(|(_, partition)| &partition.replicas).collect::<BTreeSet<_>>();
        self.brokers.iter().copied().filter(|id| all.contains(id)).collect()
    }

    /// The voters go last, because one with auto-join adds itself again if it restarts. Each step starts from a new state:
    /// topics may have been created, and voters may have failed.
    async fn drain(&self, admin: &Admin, mut state: ClusterState, output: Output) -> Result<()> {
        loop {
            if let Some(&broker) = self.with_replicas(&state).first() {
                output.note(&format!("moving the replicas of broker {broker}"));
                let moves = Moves::read(admin, Goal::Drain { broker, may_reduce: false }).await?;
                self.execution.run(admin, &moves.avoiding(&self.brokers).plan(admin).await?).await?;
            } else if let Some(voter) = removal_order(&state, &self.controllers)?.first() {
                remove_voter(admin, voter.id, voter.directory_id).await?;
                output.note(&format!("node {} was removed from the voters", voter.id));
            } else {
                output.note("the nodes can stop; then run this command with --unregister");
                return Ok(());
            }
            state = read_whole(admin).await?;
        }
    }

    fn check_drained(&self, state: &ClusterState) -> Result<()> {
        let quorum = state.quorum.as_ref().map_err(Error::clone).context("describing the quorum")?;
        let mut needed = self.with_replicas(state);
        needed.extend(quorum.voters.iter().map(|voter| voter.id).filter(|id| self.controllers.contains(id)));
        ensure!(
            needed.is_empty(),
            "these nodes still have replicas or a vote: {}; run `milena cluster shrink` without --unregister first",
            abbreviate(needed)
        );
        Ok(())
    }

    async fn unregister(&self, admin: &Admin, mut state: ClusterState, output: Output) -> Result<()> {
        let mut awaited = None;
        while let Some(id) = self.running(admin, &state).await {
            if awaited.replace(id) != Some(id) {
                output.note(&format!("waiting for node {id} to stop"));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            state = read_whole(admin).await?;
            self.check_drained(&state)?;
        }
        for &id in &self.controllers {
            unregister_controller(admin, id).await?;
        }
        for id in self.registered(&state) {
            unregister_broker(admin, id).await?;
        }
        output.note("the nodes were unregistered");
        Ok(())
    }

    /// A node that may still have a role that it gives up, and would register again.
    async fn running(&self, admin: &Admin, state: &ClusterState) -> Option<i32> {
        let active = state.active_brokers();
        if let Some(&id) = active.iter().find(|id| self.brokers.contains(id)) {
            return Some(id);
        }
        let quorum = state.quorum.as_ref().ok()?;
        for &id in &self.controllers {
            let is_running = if active.contains(&id) {
                let roles = setting(admin, id, "process.roles").await.ok().flatten();
                roles.is_none_or(|roles| roles.contains("controller"))
            } else {
                quorum.observers.iter().any(|observer| observer.id == id && is_caught_up(quorum, observer))
            };
            if is_running {
                return Some(id);
            }
        }
        None
    }
}

/// Fails before the first move if a later one would find no broker.
fn check_factors(state: &ClusterState, moving: &[Reassignment], leaving: &[i32]) -> Result<()> {
    let remaining = state.brokers.iter().filter(|broker| !leaving.contains(&broker.id)).count();
    ensure!(remaining > 0, "no broker would remain");
    // A partition that is moving has its old and its new replicas.
    let targets = moving
        .iter()
        .map(|it| ((&it.topic, it.partition), it.replicas.len().saturating_sub(it.removing.len())))
        .collect::<BTreeMap<_, _>>();
    for topic in &state.topics {
        let factors = topic
            .partitions
            .iter()
            .map(|it| targets.get(&(&topic.name, it.partition)).copied().unwrap_or(it.replicas.len()));
        let needed = factors.max().unwrap_or(0);
        if needed > remaining {
            bail!(
                "topic {} has {needed} replicas, but the number of brokers would be {remaining}: keep more brokers, or \
                 remove replicas with `milena cluster decommission ID --reduce-replicas`",
                topic.name
            );
        }
    }
    Ok(())
}

/// The leaving voters. Those that are down go first, so that each voter set has a majority, and the leader goes last.
fn removal_order<'s>(state: &'s ClusterState, leaving: &[i32]) -> Result<Vec<&'s QuorumReplica>> {
    let quorum = state.quorum.as_ref().map_err(Error::clone).context("describing the quorum")?;
    let (mut order, staying): (Vec<_>, Vec<_>) = quorum.voters.iter().partition(|voter| leaving.contains(&voter.id));
    if order.is_empty() {
        return Ok(order);
    }
    ensure!(!is_static(quorum), "the quorum is static: {UPGRADE_QUORUM}");
    ensure!(!staying.is_empty(), "no voter would remain");
    let healthy = state.healthy_voters();
    let down = abbreviate(staying.iter().map(|voter| voter.id).filter(|id| !healthy.contains(id)));
    ensure!(down.is_empty(), "the smaller quorum needs voters that are down or lagging: {down}; start them first");
    order.sort_by_key(|voter| (healthy.contains(&voter.id), voter.id == quorum.leader));
    Ok(order)
}

#[cfg(test)]
mod tests {
    use milena_operations::fixtures::{cluster, topic};

    use super::*;

    #[test]
    fn a_lagging_replica_needs_a_broker_and_one_that_is_moving_away_does_not() {
        let mut state = cluster(&[0, 0]);
        state.topics.push(topic("t", Some(2), &[2]));
        assert!(check_factors(&state, &[], &[2]).is_err());
        let moving = Reassignment {
            topic: "t".to_owned(),
            partition: 0,
            replicas: vec![1, 2],
            adding: vec![1],
            removing: vec![2],
        };
        assert!(check_factors(&state, &[moving], &[2]).is_ok());
    }

    #[test]
    fn voters_leave_only_a_healthy_quorum_and_those_that_are_down_go_first() {
        let state = cluster(&[0, 0, 9000, 0, 0]);
        let order = |leaving| Some(Vec::from_iter(removal_order(&state, leaving).ok()?.iter().map(|voter| voter.id)));
        assert_eq!(order(&[1, 2, 3, 9]), Some(vec![3, 2, 1]));
        assert_eq!(order(&[9]), Some(vec![]));
        assert_eq!(order(&[4, 5]), None);
        assert_eq!(order(&[1, 2, 3, 4, 5]), None);
    }
}

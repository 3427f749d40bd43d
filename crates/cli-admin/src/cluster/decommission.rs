//! `milena cluster decommission`. A running node is drained, and a stopped one is also unregistered.

use std::process::ExitCode;

use anyhow::{Context, Result, anyhow, bail, ensure};
use milena_cli::commands::DRY_RUN;
use milena_cli::output::Output;
use milena_client::{Admin, Error};
use milena_operations::cluster_state::{ClusterState, UPGRADE_QUORUM, Visibility, is_static};
use milena_operations::rebalance::{Goal, MoveError, TooFewBrokers};
use milena_operations::throttle::broker;
use milena_protocol::{ErrorCode, Uuid};
use serde_json::json;

use super::execute::{Execution, unless_interrupted};
use super::{cut_files, moves};

const AUTO_JOIN: &str = "controller.quorum.auto.join.enable";

/// Arguments of `milena cluster decommission`.
#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Arguments {
    /// Node id.
    node: i32,
    /// Lowers the replication factor of the partitions that all other brokers already have.
    #[arg(long)]
    reduce_replicas: bool,
    #[command(flatten)]
    execution: Execution,
}

/// The steps after the moves.
#[derive(Debug, PartialEq)]
struct Steps {
    /// The directory id of the voter to remove.
    remove_voter: Option<Uuid>,
    /// What the operator must do before the next run. If nothing, the node is unregistered.
    next: Option<String>,
}

/// Prints the plan, and applies it on request.
pub(crate) async fn run(arguments: &Arguments, admin: &Admin, output: Output) -> Result<ExitCode> {
    let &Arguments { node, reduce_replicas, ref execution } = arguments;
    let goal = Goal::Drain { broker: node, may_reduce: reduce_replicas };
    let moves = moves::plan(admin, goal).await.map_err(|error| match error {
        MoveError::TooFewBrokers(TooFewBrokers { unavailable: None, .. }) if !reduce_replicas => {
            anyhow!("{error}; add a broker first, or pass --reduce-replicas")
        }
        _ => error.into(),
    })?;
    let mut steps = Steps::read(admin, &moves.state, node).await?;
    moves.state.check_node(node)?;
    moves::print(&moves, output);
    if execution.execute {
        execution.run(admin, &moves).await?;
        let finish = async {
            // Topics that were created meanwhile may have replicas on the node, and other voters may have failed.
            let mut rest = moves::plan(admin, goal).await?;
            while !rest.is_empty() {
                execution.run(admin, &rest).await?;
                rest = moves::plan(admin, goal).await?;
            }
            let known = if rest.state.visibility == Visibility::Complete { "" } else { " that this login can see" };
            output.note(&format!("node {node} has no replicas{known}"));
            steps = Steps::read(admin, &rest.state, node).await?;
            steps.apply(admin, node).await
        };
        unless_interrupted(finish).await?;
    }
    let cut_files = cut_files::report(admin, &moves.state.brokers, &[node], output).await;
    let verb = if execution.execute { "was" } else { "will be" };
    if steps.remove_voter.is_some() {
        output.note(&format!("node {node} {verb} removed from the voters"));
    }
    output.note(&match &steps.next {
        None => format!("node {node} {verb} unregistered"),
        Some(next) if execution.execute => format!("to finish, {next}, then run this command again"),
        Some(next) => format!("after the moves, you will have to {next}"),
    });
    if !execution.execute {
        output.note(DRY_RUN);
    }
    if !output.is_table() {
        let mut value = moves::value(&moves, execution.execute);
        value["remove_voter"] = json!(steps.remove_voter.is_some());
        value["unregister"] = json!(steps.next.is_none());
        value["next_step"] = json!(steps.next);
        cut_files::add_keys(&mut value, &cut_files);
        output.value(&value);
    }
    Ok(ExitCode::SUCCESS)
}

impl Steps {
    async fn read(admin: &Admin, state: &ClusterState, node: i32) -> Result<Self> {
        let mut auto_join = None;
        if state.active_brokers().contains(&node) {
            auto_join = Some(setting(admin, node, AUTO_JOIN).await?.is_some_and(|value| value == "true"));
        }
        Self::choose(state, node, auto_join)
    }

    /// A running node with auto-join may add itself again, so it stays a voter until it has stopped. Brokers do not know the
    /// setting of a controller-only node.
    fn choose(state: &ClusterState, node: i32, auto_join: Option<bool>) -> Result<Self> {
        let quorum = state.quorum.as_ref().map_err(Error::clone).context("describing the quorum")?;
        let is_running = state.active_brokers().contains(&node) || state.healthy_voters().contains(&node);
        let next = is_running.then(|| format!("stop node {node}"));
        let Some(voter) = quorum.voters.iter().find(|voter| voter.id == node) else {
            return Ok(Self { remove_voter: None, next });
        };
        let (voters, others) = (quorum.voters.len(), state.healthy_voters_without(node));
        ensure!(voters > 1, "node {node} is the only voter: add another controller first");
        if is_static(quorum) {
            return Ok(Self { remove_voter: None, next: Some(format!("make the quorum dynamic: {UPGRADE_QUORUM}")) });
        }
        ensure!(
            others > (voters - 1) / 2,
            "too few of the other voters are caught up to form a majority: start them first"
        );
        match auto_join {
            _ if !is_running => {}
            Some(false) => {}
            _ if others > voters / 2 => return Ok(Self { remove_voter: None, next }),
            _ => bail!(
                "the quorum needs node {node} while it is a voter, and it may rejoin unless it has {AUTO_JOIN}=false: \
                 remove it with `milena kafka-metadata-quorum --bootstrap-server … remove-controller -i {node} -d {}`, \
                 then run this command again",
                voter.directory_id
            ),
        }
        Ok(Self { remove_voter: Some(voter.directory_id), next })
    }

    async fn apply(&self, admin: &Admin, node: i32) -> Result<()> {
        if let Some(directory_id) = self.remove_voter {
            remove_voter(admin, node, directory_id).await?;
        }
        if self.next.is_some() {
            return Ok(());
        }
        unregister_controller(admin, node).await?;
        unregister_broker(admin, node).await
    }
}

/// A setting of a running broker.
pub(super) async fn setting(admin: &Admin, node: i32, name: &str) -> Result<Option<String>> {
    let Some((_, entries)) = admin.describe_configs(vec![broker(node)], false).await?.pop() else { return Ok(None) };
    Ok(entries?.into_iter().find(|entry| entry.name == name).and_then(|entry| entry.value))
}

pub(super) async fn remove_voter(admin: &Admin, node: i32, directory_id: Uuid) -> Result<()> {
    let removed = admin.remove_raft_voter(node, directory_id).await;
    ignore(removed, &[ErrorCode::VOTER_NOT_FOUND]).context("removing the voter")
}

pub(super) async fn unregister_controller(admin: &Admin, node: i32) -> Result<()> {
    let codes = [ErrorCode::CONTROLLER_ID_NOT_REGISTERED, ErrorCode::UNSUPPORTED_VERSION];
    match admin.unregister_controller(node).await {
        // Before Kafka 4.4, a controller's registration cannot be removed.
        Err(Error::UnsupportedVersion { .. }) => Ok(()),
        unregistered => ignore(unregistered, &codes).context("unregistering the controller"),
    }
}

pub(super) async fn unregister_broker(admin: &Admin, node: i32) -> Result<()> {
    let unregistered = admin.unregister_broker(node).await;
    ignore(unregistered, &[ErrorCode::BROKER_ID_NOT_REGISTERED]).context("unregistering the broker")
}

fn ignore(outcome: Result<(), Error>, codes: &[ErrorCode]) -> Result<(), Error> {
    outcome.or_else(|error| if error.code().is_some_and(|code| codes.contains(&code)) { Ok(()) } else { Err(error) })
}

#[cfg(test)]
mod tests {
    use milena_operations::fixtures::cluster;

    use super::*;

    #[test]
    fn a_voter_is_removed_only_if_it_stays_out_and_a_majority_remains() {
        let removes = |lags: &[i64], auto_join| {
            Steps::choose(&cluster(lags), 1, auto_join).ok().map(|steps| steps.remove_voter.is_some())
        };
        let settings = [Some(false), Some(true), None];
        assert_eq!(settings.map(|it| removes(&[0, 0, 0], it)), [Some(true), Some(false), Some(false)]);
        assert_eq!(settings.map(|it| removes(&[0, 0], it)), [Some(true), None, None]);
        assert_eq!([removes(&[0], Some(false)), removes(&[0, 0, 9000], Some(false))], [None, None]);
    }

    #[test]
    fn one_of_two_voters_with_auto_join_is_offered_a_manual_removal() {
        let error = Steps::choose(&cluster(&[0, 0]), 2, Some(true)).unwrap_err();
        assert!(error.to_string().contains("remove-controller -i 2 -d "), "{error}");
    }
}

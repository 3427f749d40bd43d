//! Moves of replicas between log directories of their brokers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use milena_cli::output::{escape, print};
use milena_client::Admin;
use milena_client::admin::{LogDir, ReplicaMove, TopicPartition};
use milena_operations::cluster_state::unless_fenced;
use milena_protocol::ErrorCode;
use tokio::time::{Instant, sleep};

use super::plan::Moves;
use super::{Assignment, JavaException, ToolError, commas, java, plural, terse};

/// Backoff before retrying a move that could not start.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// The current and future log directory of a replica.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
struct ReplicaDirs {
    current: Option<String>,
    future: Option<String>,
}

type Replica = (i32, TopicPartition);

/// Formats a replica as `topic-partition-broker`.
fn name((broker, partition): &Replica) -> String {
    format!("{partition}-{broker}")
}

/// Starts the moves. Retries for up to `timeout` while a broker does not have the replica yet.
pub(crate) async fn start(admin: &Admin, target: Moves, timeout: Duration) -> Result<(), ToolError> {
    let deadline = Instant::now() + timeout;
    let mut pending = target;
    while !pending.is_empty() {
        let moves = pending.iter().map(|((broker, partition), to)| ReplicaMove {
            partition: partition.clone(),
            broker: *broker,
            to: to.clone(),
        });
        let brokers = pending.keys().map(|(broker, _)| *broker).collect::<BTreeSet<_>>();
        let mut waiting = Moves::new();
        for broker in brokers {
            let moves: Vec<ReplicaMove> = moves.clone().filter(|target| target.broker == broker).collect();
            for (partition, outcome) in admin.alter_replica_log_dirs(moves).await? {
                let replica = (broker, partition);
                let Some(to) = pending.get(&replica) else { continue };
                match outcome {
                    Ok(()) => print(&format!(
                        "Successfully started moving log directory to {} for replica {} with broker {broker} \n",
                        escape(to),
                        replica.1
                    )),
                    Err(error) if error.code() == Some(ErrorCode::REPLICA_NOT_AVAILABLE) => {
                        waiting.insert(replica, to.clone());
                    }
                    Err(_) => {
                        let message = format!("Failed to alter dir for {}", name(&replica));
                        return Err(JavaException::new(java::TOOL_COMMAND_FAILED, message).into());
                    }
                }
            }
        }
        if !waiting.is_empty() && Instant::now() >= deadline {
            let names: Vec<String> = waiting.keys().map(name).collect();
            return Err(terse(format!(
                "Timed out before log directory move{} could be started for: {}",
                plural(&names),
                commas(&names)
            )));
        }
        if !waiting.is_empty() {
            sleep(RETRY_BACKOFF).await;
        }
        pending = waiting;
    }
    Ok(())
}

/// Prints the status of each move. Returns whether none is in progress.
pub(crate) async fn verify(admin: &Admin, target: &Moves) -> Result<bool, ToolError> {
    let Locations { replicas, fenced } = locate(admin, target.keys().cloned().collect()).await?;
    let lines: Vec<String> =
        replicas.iter().map(|(replica, dirs)| escape(&status(replica, &target[replica], dirs)).into_owned()).collect();
    print(&format!("{}\n", lines.join("\n")));
    check_none_fenced("verify", &fenced)?;
    Ok(replicas.values().all(|dirs| dirs.future.is_none()))
}

/// Cancels active moves by moving each replica back to its current directory. Returns the brokers that are fenced.
pub(crate) async fn cancel(admin: &Admin, target: &Moves, timeout: Duration) -> Result<Vec<i32>, ToolError> {
    let Locations { replicas, fenced } = locate(admin, target.keys().cloned().collect()).await?;
    let active = replicas.into_iter().filter(|(_, dirs)| dirs.future.is_some());
    let back: Moves = active.filter_map(|(replica, dirs)| Some((replica, dirs.current?))).collect();
    if back.is_empty() && fenced.is_empty() {
        // No line feed, as in Kafka.
        print("None of the specified partition moves are active.");
    }
    start(admin, back, timeout).await?;
    Ok(fenced)
}

/// Fails if `action` had to skip brokers, whose moves continue when they return.
pub(crate) fn check_none_fenced(action: &str, fenced: &[i32]) -> Result<(), ToolError> {
    if fenced.is_empty() {
        return Ok(());
    }
    Err(terse(format!("Cannot {action} the log directory moves of brokers that are not running: {}", commas(fenced))))
}

/// The current log directory of each replica, where known.
pub(crate) async fn current_dirs(admin: &Admin, assignment: &Assignment) -> Result<Moves, ToolError> {
    let all = assignment.iter().flat_map(|(partition, ids)| ids.iter().map(|broker| (*broker, partition.clone())));
    let replicas = locate(admin, all.collect()).await?.replicas;
    Ok(replicas.into_iter().filter_map(|(replica, dirs)| Some((replica, dirs.current?))).collect())
}

#[derive(Default)]
struct Locations {
    /// The replicas of the running brokers.
    replicas: BTreeMap<Replica, ReplicaDirs>,
    fenced: Vec<i32>,
}

async fn locate(admin: &Admin, replicas: Vec<Replica>) -> Result<Locations, ToolError> {
    let brokers = replicas.iter().map(|(broker, _)| *broker).collect::<BTreeSet<_>>();
    let mut locations = Locations::default();
    for (broker, dirs) in admin.describe_log_dirs(&Vec::from_iter(brokers)).await? {
        let Some(dirs) = unless_fenced(dirs)? else {
            locations.fenced.push(broker);
            continue;
        };
        for replica @ (_, partition) in replicas.iter().filter(|(id, _)| *id == broker) {
            let find = |future: bool| {
                let has =
                    |dir: &&LogDir| dir.replicas.iter().any(|(it, info)| it == partition && info.is_future == future);
                dirs.iter().find(has).map(|dir| dir.path.clone())
            };
            locations.replicas.insert(replica.clone(), ReplicaDirs { current: find(false), future: find(true) });
        }
    }
    Ok(locations)
}

fn status(replica: &Replica, to: &str, replica_dirs: &ReplicaDirs) -> String {
    let (broker, partition) = replica;
    match replica_dirs {
        ReplicaDirs { current: None, .. } => format!(
            "Partition {partition} is not found in any live log dir on broker {broker}. There is likely an offline log \
             directory on the broker."
        ),
        ReplicaDirs { future: Some(future), .. } if future == to => {
            format!("Reassignment of replica {} is still in progress.", name(replica))
        }
        ReplicaDirs { future: Some(future), .. } => {
            format!("Partition {partition} on broker {broker} is being moved to log dir {future} instead of {to}.")
        }
        ReplicaDirs { current: Some(current), .. } if current == to => {
            format!("Reassignment of replica {} completed successfully.", name(replica))
        }
        ReplicaDirs { current: Some(current), .. } => {
            format!("Partition {partition} on broker {broker} is not being moved from log dir {current} to {to}.")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_is_reported_as_complete_in_progress_or_cancelled() {
        let replica = (1, TopicPartition::new("t", 0));
        let at = |current: Option<&str>, future: Option<&str>| {
            let replica_dirs = ReplicaDirs { current: current.map(Into::into), future: future.map(Into::into) };
            status(&replica, "/b", &replica_dirs)
        };
        assert_eq!(at(Some("/b"), None), "Reassignment of replica t-0-1 completed successfully.");
        assert_eq!(at(Some("/a"), Some("/b")), "Reassignment of replica t-0-1 is still in progress.");
        assert!(at(Some("/a"), Some("/c")).ends_with("is being moved to log dir /c instead of /b."));
        assert!(at(Some("/a"), None).ends_with("is not being moved from log dir /a to /b."));
        assert!(at(None, None).starts_with("Partition t-0 is not found in any live log dir on broker 1."));
    }
}

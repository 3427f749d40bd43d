//! Carries out a plan. All progress is in the cluster's metadata, so a later run continues an interrupted one.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use milena_client::admin::{ElectionType, Outcomes, Reassignment, TopicPartition};
use milena_client::{Admin, Error};
use milena_protocol::ErrorCode;
use milena_types::Condition;
use tokio::time::sleep;

use super::error::MoveError;
use super::moves::Moves;
use crate::abbreviate;
use crate::cluster_state::{ClusterState, partitions, topics, unless_deleted};
use crate::recovery::Reports;
use crate::throttle::{self, Assignment, Throttled};

/// Partitions that move at one time. This bounds the extra disk space, and keeps a topic's list of throttled replicas
/// within the size of a config value.
pub(crate) const MAX_MOVING: usize = 200;
/// How long a broker's metadata may take to show a completed move.
const METADATA_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How often a wait for moves checks what blocks them.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The progress of [`execute`].
pub enum Event {
    /// This many more partitions have moved, possibly none.
    Moved(usize),
    /// This many of the [bytes to copy](Moves::bytes_to_copy) are still missing.
    Remaining(i64),
    /// A partition keeps its leader, because the preferred one is not in sync.
    LeaderKept(TopicPartition),
    /// Moves are blocked, and this line says why.
    Blocked(String),
}

/// Moves the partitions at `rate` bytes per second and broker, removes the throttles and elects the preferred leaders.
/// If it fails or is dropped, the started moves continue and keep their throttle.
pub async fn execute(
    admin: &Admin,
    moves: &Moves,
    mut rate: Option<i64>,
    report: &mut dyn FnMut(Event),
) -> Result<(), MoveError> {
    let mut throttled = Throttled::read(admin, &moves.state.topics).await?;
    if let Some(topics) = &moves.scope {
        let in_use = throttled.restrict(admin, topics).await?;
        rate = rate.into_iter().chain(in_use).min();
    }
    let mut limit = async |in_progress: &[Reassignment], batch: &Assignment| match rate {
        Some(rate) => {
            let mut limited = throttle::moves(in_progress, batch, &moves.current);
            limited.retain(|_, it| moves.scope.is_none() || it.copies());
            throttled.add(admin, rate, limited).await
        }
        None => Ok(()),
    };
    limit(&moves.in_progress, &Assignment::new()).await?;
    let mut waiting_bytes = moves.total().1;
    wait(admin, moves, moves.in_progress.iter().map(name).collect::<BTreeSet<_>>(), waiting_bytes, report).await?;
    for batch in Vec::from_iter(moves.target.clone()).chunks(MAX_MOVING) {
        let batch: Assignment = batch.iter().cloned().collect();
        limit(&[], &batch).await?;
        start(admin, &batch, &moves.current).await?;
        for (name, new) in &batch {
            let copies = new.iter().filter(|id| !moves.current[name].contains(id)).count();
            waiting_bytes -= moves.size(name).saturating_mul(copies as i64);
        }
        wait(admin, moves, batch.into_keys().collect::<BTreeSet<_>>(), waiting_bytes, report).await?;
    }
    if moves.scope.is_some() {
        throttled.keep_needed_rates(admin).await?;
    }
    throttled.clear(admin).await?;
    elect(admin, &moves.elections, report).await?;
    verify(admin, moves).await
}

fn name(moving: &Reassignment) -> TopicPartition {
    TopicPartition::new(&*moving.topic, moving.partition)
}

async fn start(admin: &Admin, batch: &Assignment, current: &Assignment) -> Result<(), MoveError> {
    // Stale metadata can list both the old and the new replicas of a move. The controller then rejects the plan.
    let changes_factor = batch.iter().any(|(name, replicas)| replicas.len() != current[name].len());
    for (name, outcome) in reassign(admin, batch, changes_factor).await? {
        unless_deleted(outcome).map_err(|error| MoveError::Step(format!("reassigning {name}"), error))?;
    }
    Ok(())
}

/// Starts moves. Unless `changes_factor`, the controller rejects those that would change a replication factor.
pub(crate) async fn reassign(
    admin: &Admin,
    batch: &Assignment,
    changes_factor: bool,
) -> Result<Outcomes<TopicPartition, ()>, Error> {
    let targets =
        batch.iter().map(|(name, replicas)| (name.clone(), Some(replicas.clone()))).collect::<BTreeMap<_, _>>();
    match admin.alter_reassignments(&targets, changes_factor).await {
        // Version 0 of the request lacks this check.
        Err(Error::Request(_)) => admin.alter_reassignments(&targets, true).await,
        other => other,
    }
}

/// `waiting_bytes` are those of the later batches.
async fn wait(
    admin: &Admin,
    moves: &Moves,
    mut moving: BTreeSet<TopicPartition>,
    waiting_bytes: i64,
    report: &mut dyn FnMut(Event),
) -> Result<(), MoveError> {
    let mut checked = Instant::now();
    let mut reported = BTreeSet::new();
    while !moving.is_empty() {
        sleep(POLL_INTERVAL).await;
        let before = moving.len();
        let mut running = admin.list_reassignments().await?;
        running.retain(|it| moving.contains(&name(it)));
        moving = running.iter().map(name).collect();
        report(Event::Moved(before - moving.len()));
        if !moving.is_empty() && checked.elapsed() >= CHECK_INTERVAL {
            if let Ok(state) = ClusterState::read_within(admin, CHECK_INTERVAL).await {
                let reports = Reports::read(&admin.within(CHECK_INTERVAL), &state.active_brokers()).await;
                let lines = obstacles(&state, &reports, &running);
                lines.difference(&reported).for_each(|line| report(Event::Blocked(line.clone())));
                reported = lines;

                let responsive = admin.skipping(&[reports.stalled(), reports.unresponsive].concat());
                let missing = missing_bytes(&responsive.within(CHECK_INTERVAL), moves, &running).await;
                report(Event::Remaining(missing.saturating_add(waiting_bytes)));
            }
            checked = Instant::now();
        }
    }
    report(Event::Remaining(waiting_bytes));
    Ok(())
}

/// What the new replicas lack of their partitions' sizes in the plan. One whose broker does not respond lacks all.
async fn missing_bytes(admin: &Admin, moves: &Moves, running: &[Reassignment]) -> i64 {
    let adding = running.iter().flat_map(|it| it.adding.iter().map(|id| (*id, name(it))));
    let mut missing = adding.map(|(id, name)| ((id, name.clone()), moves.size(&name))).collect::<BTreeMap<_, _>>();

    let brokers =
        Vec::from_iter(missing.keys().map(|(id, _)| *id).filter(|id| !admin.skips(*id)).collect::<BTreeSet<_>>());
    for (broker, dirs) in admin.describe_log_dirs(&brokers).await.unwrap_or_default() {
        for (name, replica) in dirs.into_iter().flatten().flat_map(|dir| dir.replicas) {
            if let Some(bytes) = missing.get_mut(&(broker, name)) {
                *bytes = bytes.saturating_sub(replica.size).max(0);
            }
        }
    }
    missing.into_values().fold(0, i64::saturating_add)
}

/// What these moves wait for, other than their records.
fn obstacles(state: &ClusterState, reports: &Reports, running: &[Reassignment]) -> BTreeSet<String> {
    let adding = running.iter().map(|it| (name(it), &it.adding)).collect::<BTreeMap<_, _>>();
    let active = state.active_brokers();
    let down = running.iter().flat_map(|it| &it.adding).filter(|id| !active.contains(id));
    let mut lines = down.map(|id| format!("moves wait for broker {id}, which is down")).collect::<BTreeSet<_>>();
    let full = reports.conditions.iter().filter(|it| {
        matches!(it.condition(), Some(Condition::AwaitsSpace | Condition::DiskFull))
            && adding.get(&it.partition).is_some_and(|ids| ids.contains(&it.broker))
    });
    lines.extend(full.map(|it| format!("moves wait for disk space on broker {}; see `milena doctor`", it.broker)));
    let offline = state.partitions().filter(|(name, it)| it.leader.is_none() && adding.contains_key(name));
    let offline = abbreviate(offline.map(|(name, _)| name));
    lines.extend((!offline.is_empty()).then(|| format!("moves wait for a leader of {offline}")));
    lines
}

async fn elect(admin: &Admin, partitions: &[TopicPartition], report: &mut dyn FnMut(Event)) -> Result<(), MoveError> {
    for batch in partitions.chunks(MAX_MOVING) {
        for (name, outcome) in admin.elect_leaders(ElectionType::Preferred, Some(batch)).await? {
            match outcome.as_ref().err().and_then(Error::code) {
                Some(ErrorCode::ELECTION_NOT_NEEDED) => {}
                Some(ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE) => report(Event::LeaderKept(name)),
                _ => {
                    let failed = |error| MoveError::Step(format!("electing the leader of {name}"), error);
                    unless_deleted(outcome).map_err(failed)?;
                }
            }
        }
    }
    Ok(())
}

/// Waits until the metadata shows the planned replicas. A reassignment also ends when it is cancelled.
async fn verify(admin: &Admin, moves: &Moves) -> Result<(), MoveError> {
    let resumed = moves.in_progress.iter().map(name).map(|name| (name.clone(), moves.current[&name].clone()));
    let expected: Assignment = resumed.chain(moves.target.clone()).collect();
    let started = Instant::now();
    loop {
        let topics = topics(admin).await?;
        let other = partitions(&topics).filter(|(name, it)| expected.get(name).is_some_and(|ids| *ids != it.replicas));
        let other: Vec<_> = other.map(|(name, _)| name).collect();
        if other.is_empty() {
            return Ok(());
        }
        if started.elapsed() >= METADATA_TIMEOUT {
            return Err(MoveError::Overridden(other));
        }
        sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{cluster, reports, topic};

    #[test]
    fn a_move_names_the_broker_the_space_or_the_leader_that_it_waits_for() {
        for (leader, added, kind, expected) in [
            (Some(1), 2, "kept", ""),
            (Some(2), 1, "awaits-space", ""),
            (Some(1), 2, "awaits-space", "moves wait for disk space on broker 2; see `milena doctor`"),
            (Some(1), 9, "kept", "moves wait for broker 9, which is down"),
            (None, 2, "kept", "moves wait for a leader of t-0"),
        ] {
            let mut state = cluster(&[0, 0]);
            state.topics.push(topic("t", leader, &[1]));
            let moving = Reassignment {
                topic: "t".to_owned(),
                partition: 0,
                replicas: vec![1, 2],
                adding: vec![added],
                removing: vec![],
            };
            assert_eq!(String::from_iter(obstacles(&state, &reports(kind), &[moving])), expected);
        }
    }
}

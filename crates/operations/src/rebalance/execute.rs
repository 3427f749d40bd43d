//! Carries out a plan. All progress is in the cluster's metadata, so a later run continues an interrupted one.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use milena_client::admin::{ElectionType, Reassignment, TopicPartition};
use milena_client::{Admin, Error};
use milena_protocol::ErrorCode;
use tokio::time::sleep;

use super::error::MoveError;
use super::moves::Moves;
use crate::cluster_state::{partitions, topics, unless_deleted};
use crate::throttle::{self, Assignment, Throttled};

/// Partitions that move at one time. This bounds the extra disk space, and keeps a topic's list of throttled replicas
/// within the size of a config value.
const MAX_MOVING: usize = 200;
/// How long a broker's metadata may take to show a completed move.
const METADATA_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The progress of [`execute`].
pub enum Event {
    /// This many more partitions have moved, possibly none.
    Moved(usize),
    /// A partition keeps its leader, because the preferred one is not in sync.
    LeaderKept(TopicPartition),
}

/// Moves the partitions at `rate` bytes per second and broker, removes the throttles and elects the preferred leaders.
/// If it fails or is dropped, the started moves continue and keep their throttle.
pub async fn execute(
    admin: &Admin,
    moves: &Moves,
    rate: Option<i64>,
    report: &mut dyn FnMut(Event),
) -> Result<(), MoveError> {
    let mut throttled = Throttled::read(admin, &moves.state.topics).await?;
    let mut limit = async |in_progress: &[Reassignment], batch: &Assignment| match rate {
        Some(rate) => throttled.add(admin, rate, throttle::moves(in_progress, batch, &moves.current)).await,
        None => Ok(()),
    };
    limit(&moves.in_progress, &Assignment::new()).await?;
    wait(admin, moves.in_progress.iter().map(name).collect(), report).await?;
    for batch in Vec::from_iter(moves.target.clone()).chunks(MAX_MOVING) {
        let batch: Assignment = batch.iter().cloned().collect();
        limit(&[], &batch).await?;
        start(admin, &batch, &moves.current).await?;
        wait(admin, batch.into_keys().collect(), report).await?;
    }
    throttled.clear(admin).await?;
    elect(admin, &moves.elections, report).await?;
    verify(admin, moves).await
}

fn name(moving: &Reassignment) -> TopicPartition {
    TopicPartition::new(&*moving.topic, moving.partition)
}

async fn start(admin: &Admin, batch: &Assignment, current: &Assignment) -> Result<(), MoveError> {
    let targets = batch.iter().map(|(name, replicas)| (name.clone(), Some(replicas.clone()))).collect();
    // Stale metadata can list both the old and the new replicas of a move. The controller then rejects the plan.
    let changes_factor = batch.iter().any(|(name, replicas)| replicas.len() != current[name].len());
    let outcomes = match admin.alter_reassignments(&targets, changes_factor).await {
        // Version 0 of the request lacks this check.
        Err(Error::Request(_)) => admin.alter_reassignments(&targets, true).await,
        other => other,
    };
    for (name, outcome) in outcomes? {
        unless_deleted(outcome).map_err(|error| MoveError::Step(format!("reassigning {name}"), error))?;
    }
    Ok(())
}

async fn wait(
    admin: &Admin,
    mut moving: BTreeSet<TopicPartition>,
    report: &mut dyn FnMut(Event),
) -> Result<(), MoveError> {
    while !moving.is_empty() {
        sleep(POLL_INTERVAL).await;
        let before = moving.len();
        moving = admin.list_reassignments().await?.iter().map(name).filter(|name| moving.contains(name)).collect();
        report(Event::Moved(before - moving.len()));
    }
    Ok(())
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

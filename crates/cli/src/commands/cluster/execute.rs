//! Carries out a plan. All progress is in the cluster's metadata, so a later run continues an interrupted one.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use milena_client::admin::{ElectionType, Reassignment, TopicPartition};
use milena_client::{Admin, Error};
use milena_operations::abbreviate;
use milena_operations::cluster_state::{partitions, topics, unless_deleted};
use milena_operations::throttle::{self, Assignment, Throttled};
use milena_protocol::ErrorCode;
use tokio::time::sleep;

use super::POLL_INTERVAL;
use super::moves::Moves;
use crate::output::{Progress, warn};
use crate::signal::Signal;

/// Partitions that move at one time. This bounds the extra disk space, and keeps a topic's list of throttled replicas
/// within the size of a config value.
const MAX_MOVING: usize = 200;
/// How long a broker's metadata may take to show a completed move.
const METADATA_TIMEOUT: Duration = Duration::from_secs(30);

/// The last line of a dry run.
pub const DRY_RUN: &str = "nothing was changed; pass --execute to apply the plan";

/// The flags of the commands that move partitions.
#[derive(clap::Args)]
pub(crate) struct Execution {
    /// Applies the plan and waits until it is complete. Without it, nothing is changed.
    #[arg(long)]
    pub execute: bool,
    /// Limits the bytes per second that each broker sends and receives for the moves.
    #[arg(long, value_name = "BYTES", value_parser = parse_rate)]
    throttle: Option<i64>,
}

impl Execution {
    /// Moves the partitions, removes the throttles and elects the preferred leaders.
    pub(crate) async fn run(&self, admin: &Admin, moves: &Moves) -> Result<()> {
        let outcome = tokio::select! {
            outcome = self.apply(admin, moves) => outcome,
            signal = Signal::shutdown_requested() => Err(anyhow!("{} received", signal.name())),
        };
        outcome.context("started moves continue and keep their throttle; run the command again to finish")
    }

    async fn apply(&self, admin: &Admin, moves: &Moves) -> Result<()> {
        let mut throttled = Throttled::read(admin, &moves.state.topics).await?;
        let mut progress = Progress::new((moves.in_progress.len() + moves.target.len()) as u64, "partitions");
        let mut limit = async |in_progress: &[Reassignment], batch: &Assignment| match self.throttle {
            Some(rate) => throttled.add(admin, rate, throttle::moves(in_progress, batch, &moves.current)).await,
            None => Ok(()),
        };
        limit(&moves.in_progress, &Assignment::new()).await?;
        wait(admin, moves.in_progress.iter().map(name).collect(), &mut progress).await?;
        for batch in Vec::from_iter(moves.target.clone()).chunks(MAX_MOVING) {
            let batch: Assignment = batch.iter().cloned().collect();
            limit(&[], &batch).await?;
            start(admin, &batch, &moves.current).await?;
            wait(admin, batch.into_keys().collect(), &mut progress).await?;
        }
        progress.end();
        throttled.clear(admin).await?;
        elect(admin, &moves.elections).await?;
        verify(admin, moves).await
    }
}

fn parse_rate(text: &str) -> Result<i64, &'static str> {
    text.parse().ok().filter(|&rate| rate > 0).ok_or("expected bytes per second without a unit, such as 50000000")
}

fn name(moving: &Reassignment) -> TopicPartition {
    TopicPartition::new(&*moving.topic, moving.partition)
}

async fn start(admin: &Admin, batch: &Assignment, current: &Assignment) -> Result<()> {
    let targets = batch.iter().map(|(name, replicas)| (name.clone(), Some(replicas.clone()))).collect();
    // Stale metadata can list both the old and the new replicas of a move. The controller then rejects the plan.
    let changes_factor = batch.iter().any(|(name, replicas)| replicas.len() != current[name].len());
    let outcomes = match admin.alter_reassignments(&targets, changes_factor).await {
        // Version 0 of the request lacks this check.
        Err(Error::Request(_)) => admin.alter_reassignments(&targets, true).await,
        other => other,
    };
    for (name, outcome) in outcomes? {
        unless_deleted(outcome).with_context(|| format!("reassigning {name}"))?;
    }
    Ok(())
}

async fn wait(admin: &Admin, mut moving: BTreeSet<TopicPartition>, progress: &mut Progress) -> Result<()> {
    while !moving.is_empty() {
        sleep(POLL_INTERVAL).await;
        let before = moving.len();
        moving = admin.list_reassignments().await?.iter().map(name).filter(|name| moving.contains(name)).collect();
        progress.add((before - moving.len()) as u64);
    }
    Ok(())
}

async fn elect(admin: &Admin, partitions: &[TopicPartition]) -> Result<()> {
    for batch in partitions.chunks(MAX_MOVING) {
        for (name, outcome) in admin.elect_leaders(ElectionType::Preferred, Some(batch)).await? {
            match outcome.as_ref().err().and_then(Error::code) {
                Some(ErrorCode::ELECTION_NOT_NEEDED) => {}
                Some(ErrorCode::PREFERRED_LEADER_NOT_AVAILABLE) => {
                    warn(&format!("{name} keeps its leader, because the preferred one is not in sync"));
                }
                _ => _ = unless_deleted(outcome).with_context(|| format!("electing the leader of {name}"))?,
            }
        }
    }
    Ok(())
}

/// Waits until the metadata shows the planned replicas. A reassignment also ends when it is cancelled.
async fn verify(admin: &Admin, moves: &Moves) -> Result<()> {
    let resumed = moves.in_progress.iter().map(name).map(|name| (name.clone(), moves.current[&name].clone()));
    let expected: Assignment = resumed.chain(moves.target.clone()).collect();
    let started = Instant::now();
    loop {
        let topics = topics(admin).await?;
        let other = partitions(&topics).filter(|(name, it)| expected.get(name).is_some_and(|ids| *ids != it.replicas));
        let other = abbreviate(other.map(|(name, _)| name));
        if other.is_empty() {
            return Ok(());
        }
        ensure!(started.elapsed() < METADATA_TIMEOUT, "another client has cancelled or changed the moves of {other}");
        sleep(POLL_INTERVAL).await;
    }
}

//! Carries out a plan with a progress bar, until it is complete or a signal arrives.

use anyhow::{Context, Result, anyhow};
use milena_cli::output::warn;
use milena_cli::signal::Signal;
use milena_client::Admin;
use milena_operations::rebalance::{Event, Moves, execute};

use super::progress::MoveProgress;

/// The context of an error in the middle of the moves.
pub(crate) const UNFINISHED: &str = "started moves continue and keep their throttle; run the command again to finish";
/// Producers retry through a shorter one: it is half of their default `delivery.timeout.ms`.
pub(crate) const MAX_OUTAGE_SECONDS: i64 = 60;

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
        unless_interrupted(with_progress(admin, moves, self.throttle)).await.context(UNFINISHED)
    }
}

/// Fails at a signal. The handler of [`Execution::run`] stays installed, so the steps that follow it need this too.
pub(crate) async fn unless_interrupted<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let signal = Signal::shutdown_requested();
    tokio::select! {
        // An inner call has the more specific message.
        biased;
        outcome = work => outcome,
        signal = signal => Err(anyhow!("{} received", signal.name())),
    }
}

/// Installs no signal handler, so a signal still ends the steps that follow the moves.
pub(crate) async fn with_progress(admin: &Admin, moves: &Moves, rate: Option<i64>) -> Result<()> {
    let mut progress = MoveProgress::new(moves);
    let mut report = |event| match event {
        Event::Moved(count) => progress.add_moved(count),
        Event::Remaining(bytes) => progress.set_remaining(bytes),
        Event::Blocked(line) => warn(&line),
        Event::LeaderKept(name) => {
            progress.end();
            warn(&format!("{name} keeps its leader, because the preferred one is not in sync"));
        }
    };
    Ok(execute(admin, moves, rate, &mut report).await?)
}

pub(crate) fn parse_rate(text: &str) -> Result<i64, &'static str> {
    milena_operations::throttle::parse_rate(text).ok_or("expected bytes per second, such as 50000000 or 50MB")
}

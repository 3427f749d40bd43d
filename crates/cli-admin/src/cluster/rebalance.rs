//! `milena cluster rebalance`.

use std::process::ExitCode;

use anyhow::Result;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use milena_cli::commands::DRY_RUN;
use milena_cli::output::{Output, warn};
use milena_client::Admin;
use milena_operations::min_isr;
use milena_operations::rebalance::{Goal, Measure};

use super::execute::Execution;
use super::moves;

/// Arguments of `milena cluster rebalance`.
#[derive(clap::Args)]
#[group(skip)]
pub(crate) struct Arguments {
    /// The load to even out: the number of replicas, or their bytes on disk.
    #[arg(long, value_name = "LOAD", default_value = "count", value_parser = measure())]
    by: Measure,
    /// Adds replicas to every partition that has fewer, including those of internal topics.
    #[arg(long, short, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..))]
    replication_factor: Option<u16>,
    #[command(flatten)]
    execution: Execution,
}

fn measure() -> impl TypedValueParser<Value = Measure> {
    PossibleValuesParser::new(["count", "bytes"])
        .map(|name| if name == "bytes" { Measure::Bytes } else { Measure::Count })
}

/// Prints the plan, and applies it on request.
pub(crate) async fn run(arguments: &Arguments, admin: &Admin, output: Output) -> Result<ExitCode> {
    let Arguments { by, replication_factor, execution } = arguments;
    let goal = Goal::Balance { min_replicas: replication_factor.unwrap_or(1).into(), by: *by };
    let moves = moves::plan(admin, goal).await?;
    if replication_factor.is_some_and(|factor| moves.current.values().any(|ids| ids.len() > usize::from(factor))) {
        warn("--replication-factor never removes replicas: partitions that have more keep them");
    }
    moves::print(&moves, output);
    let outgrown = min_isr::outgrown(admin, &moves).await?;
    for topic in &outgrown {
        output.note(&format!("{topic} loses its own min.insync.replicas=1, which a smaller cluster has stored"));
    }

    if execution.execute {
        // First, because a run that resumes these moves no longer sees that the topics grow.
        min_isr::unset(admin, outgrown).await?;
        execution.run(admin, &moves).await?;
    }
    output.note(match moves.state.visibility.check() {
        _ if !execution.execute && !moves.is_empty() => DRY_RUN,
        Ok(()) => "the cluster is balanced",
        Err(_) => "the topics that this login may describe are balanced",
    });
    if !output.is_table() {
        output.value(&moves::value(&moves, execution.execute));
    }
    Ok(ExitCode::SUCCESS)
}

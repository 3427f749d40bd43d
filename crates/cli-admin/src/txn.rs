//! `milena txn`.

use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use milena_cli::commands;
use milena_cli::connect;
use milena_cli::outage;
use milena_cli::output::{Output, Table};
use milena_client::Admin;
use milena_client::admin::TransactionFilter;
use milena_operations::time;
use serde_json::json;

use super::ItemResults;

/// Arguments of `milena txn`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Lists transactional ids.
    #[command(visible_alias = "ls")]
    List {
        /// Only transactions in this state, such as Ongoing; can be repeated.
        #[arg(long)]
        state: Vec<String>,
        /// Only transactions running for longer than this: milliseconds, or a duration such as 5m.
        #[arg(long, value_name = "DURATION", value_parser = time::milliseconds)]
        longer_than: Option<i64>,
        /// Only ids that fully match this regular expression.
        #[arg(long, value_name = "REGEX")]
        matching: Option<String>,
    },
    /// Shows transactions and their partitions.
    Describe {
        /// Transactional ids.
        #[arg(required = true)]
        ids: Vec<String>,
    },
    /// Shows the producers of a partition and their open transactions.
    Producers {
        /// The partition.
        #[arg(value_name = "TOPIC:PARTITION")]
        partition: String,
    },
    /// Aborts a hanging transaction on a partition.
    Abort {
        /// The partition.
        #[arg(value_name = "TOPIC:PARTITION")]
        partition: String,
        /// First offset of the transaction; `milena txn producers` shows it.
        #[arg(long, value_name = "OFFSET")]
        start_offset: i64,
    },
}

/// Runs one of the transaction commands.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let output = arguments.at.output();
    arguments.at.with_admin(async |admin| match &arguments.command {
        Command::List { state, longer_than, matching } => {
            let filter = TransactionFilter {
                states: state.clone(),
                longer_than: *longer_than,
                id_pattern: matching.clone(),
                ..TransactionFilter::default()
            };
            list(admin, output, &filter).await.context("listing transactions")
        }
        Command::Describe { ids } => describe(admin, output, ids).await,
        Command::Producers { partition } => {
            producers(admin, output, partition).await.with_context(|| format!("producers of {partition}"))
        }
        Command::Abort { partition, start_offset } => abort(admin, output, partition, *start_offset).await,
    })
}

async fn list(admin: &Admin, output: Output, filter: &TransactionFilter) -> Result<ExitCode> {
    let mut transactions = outage::list_transactions(admin, filter).await?;
    transactions.sort_by(|one, other| one.id.cmp(&other.id));
    let mut table = Table::new(["transactional_id", "state", "producer_id", "coordinator"]);
    for listed in transactions {
        table.row([json!(listed.id), json!(listed.state), json!(listed.producer_id), json!(listed.coordinator)]);
    }
    output.table(&table);
    Ok(ExitCode::SUCCESS)
}

async fn describe(admin: &Admin, output: Output, ids: &[String]) -> Result<ExitCode> {
    let columns =
        ["transactional_id", "state", "running_ms", "timeout_ms", "producer_id", "producer_epoch", "partitions"];
    let mut table = Table::new(columns).with_hidden_columns(&["started_ms", "coordinator"]);
    let mut results = ItemResults::new("described");
    let now = jiff::Timestamp::now().as_millisecond();
    for (id, found) in admin.describe_transactions(ids).await? {
        match found {
            Err(error) => results.add(output, &format!("transactional id {id}"), Err(error)),
            Ok(found) => {
                let is_running = found.state == "Ongoing" || found.state.starts_with("Prepare");
                let partitions: Vec<String> = found.partitions.iter().map(ToString::to_string).collect();
                table.row([
                    json!(found.id),
                    json!(found.state),
                    json!(found.started.filter(|_| is_running).map(|started| now - started)),
                    json!(found.timeout),
                    json!(found.producer_id),
                    json!(found.producer_epoch),
                    json!(partitions),
                    json!(found.started),
                    json!(found.coordinator),
                ]);
            }
        }
    }
    output.table(&table);
    Ok(results.code())
}

async fn producers(admin: &Admin, output: Output, partition: &str) -> Result<ExitCode> {
    let partition = commands::partition(partition)?;
    let columns = ["producer_id", "producer_epoch", "last_sequence", "last_timestamp", "transaction_start"];
    let mut table = Table::new(columns).with_hidden_columns(&["coordinator_epoch"]);
    for producer in admin.describe_producers(&partition, None).await? {
        table.row([
            json!(producer.id),
            json!(producer.epoch),
            json!(producer.last_sequence),
            json!(producer.last_timestamp),
            json!(producer.transaction_start),
            json!(producer.coordinator_epoch),
        ]);
    }
    output.table(&table);
    Ok(ExitCode::SUCCESS)
}

async fn abort(admin: &Admin, output: Output, text: &str, start: i64) -> Result<ExitCode> {
    let partition = commands::partition(text)?;
    let producers = admin.describe_producers(&partition, None).await.with_context(|| format!("producers of {text}"))?;
    let found = producers.into_iter().find(|producer| producer.transaction_start == Some(start));
    let Some(found) = found else {
        bail!("no transaction begins at offset {start} of {text}; `milena txn producers {text}` shows the open ones")
    };
    let epoch = i16::try_from(found.epoch).context("the producer epoch is out of range")?;
    let coordinator = found.coordinator_epoch.unwrap_or(0);
    let mut results = ItemResults::new("aborted");
    let aborted = admin.abort_transaction(&partition, found.id, epoch, coordinator).await;
    results.add(output, &format!("transaction of producer {} on {text}", found.id), aborted);
    Ok(results.end(output))
}

//! `milena cluster`.

mod cordon;
mod cut_files;
mod decommission;
pub(crate) mod execute;
mod heal;
mod health;
pub(crate) mod moves;
mod progress;
mod rebalance;
mod recover;
mod shrink;

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result};
use milena_cli::commands::restore;
use milena_cli::output::{Output, Table};
use milena_cli::{connect, outage};
use milena_client::admin::ApiRange;
use milena_client::{Admin, Error};
use milena_operations::cluster_state::{active_controller, unless_fenced, with_fenced};
use milena_operations::recovery::Reports;
use milena_protocol::{ErrorCode, api_info};
use serde_json::{Value, json};

use super::ItemResults;

/// How long the list of brokers waits for the id of the active controller.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
/// How long it waits for each broker.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between the checks of a command that waits for the cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Arguments of `milena cluster`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Shows the cluster id and the brokers (the default command).
    Describe,
    /// Checks the quorum, the brokers and the partitions. Exits with 0 if all are healthy, and with 1 if not.
    Health(health::Arguments),
    /// Elects the best available replica of partitions without a leader, which may lose records; a dry run unless --execute.
    Recover(recover::Arguments),
    /// Restores another cluster's topics, offsets, ACLs and quotas from tiered storage; a dry run unless --execute.
    Restore(restore::Arguments),
    /// Spreads replicas and leaders evenly over racks and brokers, by count or by bytes; a dry run unless --execute.
    Rebalance(rebalance::Arguments),
    /// Replaces the replicas of lost brokers, once or with --watch for ever; a dry run unless --execute.
    Heal(heal::Arguments),
    /// Keeps new replicas off a broker. It keeps those that it has.
    Cordon {
        /// Broker id.
        broker: i32,
    },
    /// Lets a cordoned broker get new replicas again.
    Uncordon {
        /// Broker id.
        broker: i32,
    },
    /// Moves all replicas off a node and removes it from the cluster; a dry run unless --execute.
    Decommission(decommission::Arguments),
    /// Takes the replicas and votes from several nodes that will stop together; a dry run unless --execute.
    Shrink(shrink::Arguments),
    /// Shows log directories with their size, partitions and free space.
    LogDirs,
    /// Shows features and their levels.
    Features,
    /// Shows the API versions that a broker supports.
    ApiVersions {
        /// Broker id; defaults to the first broker.
        broker: Option<i32>,
    },
    /// Unregisters a broker that was permanently removed.
    Unregister {
        /// Broker id.
        broker: i32,
    },
}

/// Runs one of the cluster commands.
pub fn run(arguments: &Arguments, run_restore: restore::Run) -> Result<ExitCode> {
    let at = &arguments.at;
    let output = at.output();
    match arguments.command.as_ref().unwrap_or(&Command::Describe) {
        Command::Describe => {
            at.with_admin(async |admin| describe(admin, output).await.context("describing the cluster"))
        }
        Command::Health(arguments) => health::run(arguments, at),
        Command::Heal(arguments) => heal::run(arguments, at),
        Command::Recover(arguments) => recover::run(arguments, at),
        Command::Restore(arguments) => run_restore(arguments, at),
        Command::Rebalance(arguments) => at.with_admin(async |admin| rebalance::run(arguments, admin, output).await),
        Command::Cordon { broker } => at.with_admin(async |admin| cordon::run(admin, *broker, true, output).await),
        Command::Uncordon { broker } => at.with_admin(async |admin| cordon::run(admin, *broker, false, output).await),
        Command::Decommission(arguments) => {
            at.with_admin(async |admin| decommission::run(arguments, admin, output).await)
        }
        Command::Shrink(arguments) => at.with_admin(async |admin| shrink::run(arguments, admin, output).await),
        Command::LogDirs => {
            at.with_admin(async |admin| log_dirs(admin, output).await.context("describing log directories"))
        }
        Command::Features => at.with_admin(async |admin| features(admin, output).await.context("describing features")),
        Command::ApiVersions { broker } => {
            at.with_admin(async |admin| api_versions(admin, output, *broker).await.context("requesting API versions"))
        }
        Command::Unregister { broker } => at.with_admin(async |admin| {
            // The request below reports a cluster that does not respond.
            let brokers =
                with_fenced(&admin.within(QUORUM_TIMEOUT)).await.map(|cluster| cluster.brokers).unwrap_or_default();
            cut_files::report(admin, &brokers, &[*broker], output).await;
            let mut results = ItemResults::new("unregistered");
            results.add(output, &format!("broker {broker}"), admin.unregister_broker(*broker).await);
            Ok(results.end(output))
        }),
    }
}

async fn describe(admin: &Admin, output: Output) -> Result<ExitCode> {
    let cluster = with_fenced(admin).await?;
    let active = Vec::from_iter(cluster.brokers.iter().filter(|broker| !broker.fenced).map(|broker| broker.id));
    let brokers = admin.detached().within(REPORT_TIMEOUT);
    let quorum = async {
        if output.is_table() { tokio::time::timeout(QUORUM_TIMEOUT, admin.describe_quorum()).await.ok() } else { None }
    };
    // Unlike the reports, this waits for the disks.
    let disks = admin.detached().within(REPORT_TIMEOUT);
    let (reports, cordoned, quorum) =
        tokio::join!(Reports::read(&brokers, &active), cordon::cordoned(&disks, &active), quorum);
    let silent = reports.unresponsive.iter().map(|id| format!("broker {id} does not respond"));
    let warnings = Vec::from_iter(silent.chain(reports.sick.values().map(ToString::to_string)));
    let mut table = Table::new(["broker", "address", "rack", "state", "version"]).with_hidden_columns(&["cordoned"]);
    for broker in &cluster.brokers {
        let is_cordoned = cordoned.contains(&broker.id);
        let state = match broker.fenced {
            true => "fenced",
            false if is_cordoned && output.is_table() => "active, cordoned",
            false => "active",
        };
        table.row([
            json!(broker.id),
            json!(format!("{}:{}", broker.host, broker.port)),
            json!(broker.rack),
            json!(state),
            json!(reports.versions.get(&broker.id)),
            json!(is_cordoned),
        ]);
    }
    if output.is_table() {
        let controller = quorum.and_then(|quorum| active_controller(&quorum, cluster.controller));
        let controller = controller.map_or_else(|| "unknown".to_owned(), |id| id.to_string());
        output.note(&format!("cluster {}, controller {controller}", cluster.id));
        output.table(&table);
        warnings.iter().for_each(|warning| output.note(&format!("warning: {warning}")));
    } else {
        let mut value = json!({ "cluster_id": cluster.id, "controller": cluster.controller, "brokers": table.value() });
        if !warnings.is_empty() {
            value["warnings"] = json!(warnings);
        }
        output.value(&value);
    }
    Ok(ExitCode::SUCCESS)
}

async fn log_dirs(admin: &Admin, output: Output) -> Result<ExitCode> {
    let brokers: Vec<i32> = with_fenced(admin).await?.brokers.iter().map(|broker| broker.id).collect();
    let columns = ["broker", "path", "partitions", "bytes", "usable", "total", "error"];
    let mut table = Table::new(columns)
        .with_hidden_columns(&["cordoned", "replicas"])
        .with_byte_columns(&["bytes", "usable", "total"]);
    let mut results = ItemResults::new("described");
    for (broker, dirs) in admin.describe_log_dirs(&brokers).await? {
        let dirs = match unless_fenced(dirs) {
            Ok(Some(dirs)) => dirs,
            Ok(None) => {
                outage::warn_left_out("log directories", broker);
                continue;
            }
            Err(error) => {
                results.add(output, &format!("broker {broker}"), Err(error));
                continue;
            }
        };
        for dir in dirs {
            let bytes: i64 = dir.replicas.iter().map(|(_, replica)| replica.size).sum();
            let replicas = dir.replicas.iter().map(|(partition, replica)| {
                json!({
                    "topic": &*partition.topic,
                    "partition": partition.partition,
                    "bytes": replica.size,
                    "lag": replica.offset_lag,
                    "future": replica.is_future,
                })
            });
            table.row([
                json!(broker),
                json!(dir.path),
                json!(dir.replicas.len()),
                json!(bytes),
                json!(dir.usable_bytes),
                json!(dir.total_bytes),
                json!(dir.error.map(|code| code.name())),
                json!(dir.cordoned),
                json!(replicas.collect::<Vec<Value>>()),
            ]);
        }
    }
    output.table(&table);
    Ok(results.code())
}

async fn features(admin: &Admin, output: Output) -> Result<ExitCode> {
    let mut table = Table::new(["feature", "level", "supported_min", "supported_max"]);
    for feature in admin.describe_features().await?.features {
        table.row([
            json!(feature.name),
            json!(feature.finalized),
            json!(feature.supported_min),
            json!(feature.supported_max),
        ]);
    }
    output.table(&table);
    Ok(ExitCode::SUCCESS)
}

async fn api_versions(admin: &Admin, output: Output, broker: Option<i32>) -> Result<ExitCode> {
    let apis = match broker {
        Some(broker) => admin.api_versions(broker).await?,
        None => first_api_versions(admin).await?,
    };
    let mut table = Table::new(["key", "api", "min", "max"]);
    for api in apis {
        table.row([json!(api.key.0), json!(api_info(api.key).map(|info| info.name)), json!(api.min), json!(api.max)]);
    }
    output.table(&table);
    Ok(ExitCode::SUCCESS)
}

/// The APIs of the first broker that is running.
async fn first_api_versions(admin: &Admin) -> Result<Vec<ApiRange>, Error> {
    for broker in admin.describe_cluster().await?.brokers {
        if let Some(apis) = unless_fenced(admin.api_versions(broker.id).await)? {
            return Ok(apis);
        }
    }
    Err(ErrorCode::BROKER_NOT_AVAILABLE.into())
}

//! `milena storage recover-quorum`: the arguments, and the report of the plan.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::{Context, Result};
use milena_cli::output::{Format, Output, Table};
use milena_config::validator::host_and_port;
use milena_format::{MetadataCopy, QuorumRecovery};
use milena_io::{Clock, Disk, RealClock, RealDisk};
use milena_log::LogError;
use milena_metadata::Image;
use milena_raft::{Address, VoterEndpoint};
use milena_storage_tools::holder::holder;
use serde_json::json;

const NOTES: &str = "\
Use it only if no majority of the voters can be restarted on its data. Stop all surviving nodes, brokers too, and run it as
the user of the node. For a node on another machine, copy its meta.properties and __cluster_metadata-0 into a directory here.

Examples:
  milena storage recover-quorum /var/lib/milena node-4 node-5              prints the plan
  milena storage recover-quorum /var/lib/milena node-4 node-5 --execute";

/// Arguments of `milena storage recover-quorum`.
#[derive(clap::Args)]
#[command(after_help = NOTES)]
#[group(skip)]
pub struct Arguments {
    /// The metadata directory of the node that becomes the only voter
    #[arg(value_name = "DIR")]
    target: PathBuf,
    /// The metadata directories of the other surviving nodes, or copies of them. They are only read
    #[arg(value_name = "OTHER_DIR")]
    others: Vec<PathBuf>,
    /// The voter's advertised controller listener, if it had none or another
    #[arg(long, value_name = "NAME://HOST:PORT", value_parser = parse_listener)]
    controller_listener: Option<VoterEndpoint>,
    /// Applies the plan
    #[arg(long)]
    execute: bool,
    /// Output format
    #[arg(long, short, value_name = "FORMAT", default_value = "table")]
    output: Format,
    /// The same as `--output json`
    #[arg(long, conflicts_with = "output")]
    json: bool,
}

fn parse_listener(text: &str) -> Result<VoterEndpoint> {
    let parsed = text.split_once("://").and_then(|(name, address)| Some((name, host_and_port(address)?)));
    let parsed = parsed.filter(|(name, (host, port))| !name.is_empty() && !host.is_empty() && *port != 0);
    let (name, (host, port)) = parsed.context("expected a listener such as CONTROLLER://host-1:9093")?;
    Ok(VoterEndpoint { name: name.to_uppercase(), host: host.to_owned(), port })
}

/// Prints the plan, after applying it with `--execute`.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let Arguments { target, others, execute, .. } = arguments;
    for dir in [target].into_iter().chain(others) {
        dir.metadata().with_context(|| dir.display().to_string())?;
        if holder(dir).is_some() {
            return Err(LogError::Locked { dir: dir.clone() }.into());
        }
    }
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::new());
    let plan = QuorumRecovery::plan(&disk, target, others, arguments.controller_listener.clone())?;
    if *execute {
        plan.execute(RealClock::new().now_ms())?;
    }
    report(&plan, *execute, Output::new(if arguments.json { Format::Json } else { arguments.output }));
    Ok(ExitCode::SUCCESS)
}

fn report(plan: &QuorumRecovery, is_executed: bool, output: Output) {
    let voter = plan.voter.key.id;
    if !output.is_table() {
        return output.value(&json!({
            "cluster_id": plan.cluster_id,
            "copies": copies(plan).value(),
            "source": plan.source.to_string_lossy(),
            "voter": voter.0,
            "controller": address(plan).to_string(),
            "epoch": plan.start.epoch.0,
            "offset": plan.start.end_offset.0,
            "kept": plan.kept.to_string_lossy(),
            "missing_brokers": missing_brokers(plan),
            "strays": Vec::from_iter(plan.strays.iter().map(|path| path.to_string_lossy())),
            "may_be_lost": losses(plan),
            "next_steps": next_steps(plan),
            "executed": is_executed,
        }));
    }
    output.table(&copies(plan));
    output.note("");
    let is = if is_executed { "is" } else { "will be" };
    output.note(&format!("Node {voter} {is} the only voter, with the metadata of {}.", plan.source.display()));
    output.note(&format!("Its former log {is} kept in {}.", plan.kept.display()));
    for (heading, lines) in [("What may be lost:", losses(plan)), ("Next steps:", next_steps(plan))] {
        output.note("");
        output.note(heading);
        (1..).zip(lines).for_each(|(number, line)| output.note(&format!("  {number}. {line}")));
    }
    if !is_executed {
        output.note("");
        output.note(
            "Nothing was changed. If no majority of the voters can be restarted, add --execute before these steps.",
        );
    }
}

fn copies(plan: &QuorumRecovery) -> Table {
    let mut table = Table::new(["node", "epoch", "end_offset", "last_record", "directory", "problem"]);
    for MetadataCopy { path, node_id, content } in &plan.copies {
        let stored = content.as_ref().ok();
        table.row([
            json!(node_id.0),
            json!(stored.map(|it| it.end.epoch.0)),
            json!(stored.map(|it| it.end.end_offset.0)),
            json!(stored.and_then(|it| last_record(&it.image))),
            json!(path.to_string_lossy()),
            json!(content.as_ref().map_or_else(Some, |it| it.damage.as_ref()).map(ToString::to_string)),
        ]);
    }
    table
}

fn last_record(image: &Image) -> Option<String> {
    let ms = Some(image.provenance().last_contained_timestamp).filter(|ms| *ms >= 0)?;
    Some(jiff::Timestamp::from_millisecond(ms).ok()?.to_string())
}

fn address(plan: &QuorumRecovery) -> Address {
    let VoterEndpoint { host, port, .. } = plan.voter.endpoints[0].clone();
    Address { host, port }
}

/// The addresses of the new voter and of the other registered controllers. A node that lists only itself would create a new
/// cluster after losing its disk.
fn controllers(plan: &QuorumRecovery) -> String {
    let others = plan.image.cluster().controllers().filter(|it| it.id != plan.voter.key.id);
    let listeners = others.filter_map(|it| it.listeners.iter().find(|it| it.name == plan.voter.endpoints[0].name));
    let mut addresses = vec![address(plan).to_string()];
    addresses.extend(listeners.map(|it| Address { host: it.host.clone(), port: it.port }.to_string()));
    addresses.join(",")
}

/// The registered brokers whose directories were not given.
fn missing_brokers(plan: &QuorumRecovery) -> Vec<i32> {
    let ids = plan.image.cluster().brokers().map(|broker| broker.id);
    ids.filter(|id| plan.copies.iter().all(|copy| copy.node_id != *id)).map(|id| id.0).collect()
}

fn losses(plan: &QuorumRecovery) -> Vec<String> {
    let time = last_record(&plan.image).unwrap_or_else(|| "the end of that log".to_owned());
    let mut lines = vec![format!(
        "Changes of topics, assignments, configs, ACLs, users and quotas after {time}. What was deleted since then returns."
    )];
    let missing = missing_brokers(plan);
    if !missing.is_empty() {
        lines.push(format!("Records that only the brokers {missing:?} have, unless they return with their data."));
    }
    for topic in plan.image.topics().iter() {
        let count = topic.partitions.iter().filter(|it| it.replicas.iter().all(|id| missing.contains(&id.0))).count();
        if count > 0 {
            let all = topic.partitions.len();
            lines.push(format!(
                "{count} of {all} partitions of {}, which have no replica on another broker.",
                topic.name
            ));
        }
    }
    for path in &plan.strays {
        lines.push(format!("{}, which that metadata does not know. Its files are kept as a stray.", path.display()));
    }
    lines
}

fn next_steps(plan: &QuorumRecovery) -> Vec<String> {
    let voter = plan.voter.key.id;
    let address = address(plan);
    let controllers = controllers(plan);
    vec![
        format!(
            "In each node's configuration file, remove controller.quorum.voters and set \
             `controller.quorum.bootstrap.servers={address}`, and on controllers `controller.quorum.auto.join.enable=true`. \
             Start a node without a file with `--join {controllers}`. Complete both lists so that they name all \
             controllers, including the replacements."
        ),
        format!(
            "Start node {voter}, with the controller role and the listener {}://{address}.",
            plan.voter.endpoints[0].name
        ),
        "Start the other surviving nodes on their directories as they are. Do not run this command for them."
            .to_owned(),
        format!(
            "Replace each lost node with one that has its id and an empty directory. With a file, first run \
             `milena storage format --cluster-id {} --no-initial-controllers --config FILE`.",
            plan.cluster_id
        ),
        "A partition gets a leader once the logs of all its replicas are compared. If a broker is not replaced, \
         `milena cluster recover --execute` elects the best available replicas."
            .to_owned(),
        "Check the result with `milena cluster health`.".to_owned(),
    ]
}

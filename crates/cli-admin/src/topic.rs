//! `milena topic`.

mod alter;
mod copy;
mod redrive;
mod remains;

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use milena_cli::commands;
use milena_cli::failure::usage;
use milena_cli::output::{Output, Table, counted, warn};
use milena_cli::{connect, patterns};
use milena_client::Admin;
use milena_client::admin::{
    ConfigEntry, ConfigResource, ConfigSource, CreatedTopic, NewTopic, TopicDescription, TopicListing, TopicPartition,
};
use milena_config::policy::{Policies, Policy};
use milena_operations::configs::extends_tombstones;
use milena_operations::last_writes::{LastWrites, MAX_PARTITIONS};
use milena_operations::mirror;
use milena_operations::relay::Reports;
use milena_operations::{abbreviate, is_internal, min_isr, policies, throttle};
use milena_protocol::ErrorCode;
use serde_json::{Map, Value, json};

use self::alter::Alter;
use self::copy::{CopyTopic, Dump, Load};
use self::redrive::Redrive;
use super::{ItemResults, has_error_code};
use crate::relay;
use crate::tiers::{self, Tiers, is_tiered};

/// Arguments of `milena topic`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Lists topics with their last write.
    #[command(visible_alias = "ls")]
    List {
        /// Only these names or patterns, such as 'orders-*' or '^(orders|returns)'.
        topics: Vec<String>,
        /// Includes internal topics.
        #[arg(long)]
        internal: bool,
    },
    /// Shows partitions, leaders, replicas and configurations.
    Describe {
        /// Topic names or patterns; defaults to all topics.
        topics: Vec<String>,
    },
    /// Creates topics.
    Create(Create),
    /// Adds partitions to a topic, or changes its replication factor.
    Alter(Alter),
    /// Copies a topic with its configs and schemas. After an interruption, the same command continues.
    Copy(CopyTopic),
    /// Writes a topic with its configs and schemas to a file.
    Dump(Dump),
    /// Writes the file of `dump` to a topic.
    Load(Load),
    /// Returns dead letters to their topics, each of them once.
    Redrive(Redrive),
    /// Deletes topics with all their records.
    #[command(visible_alias = "rm")]
    Delete(Delete),
    /// Deletes the records at the beginning of partitions.
    DeleteRecords {
        /// Deletes the records before the offset in topic:partition:offset; -1 deletes all.
        #[arg(required = true, value_name = "TOPIC:PARTITION:OFFSET")]
        before: Vec<String>,
    },
}

#[derive(clap::Args)]
struct Create {
    /// Topic names.
    #[arg(required = true)]
    topics: Vec<String>,
    /// Partitions per topic; uses the cluster's default if omitted.
    #[arg(long, short)]
    partitions: Option<i32>,
    /// Replicas per partition; uses the cluster's default if omitted.
    #[arg(long, short)]
    replication_factor: Option<i16>,
    /// A topic config, such as retention.ms=7d; can be repeated.
    #[arg(long, short, value_name = "NAME=VALUE")]
    config: Vec<String>,
    /// Takes the partition count, replication factor and configs of this topic. The other options override them.
    #[arg(long, value_name = "TOPIC")]
    like: Option<String>,
    /// Ignores topics that already exist.
    #[arg(long)]
    if_not_exists: bool,
    /// Validates the request without creating topics.
    #[arg(long)]
    dry_run: bool,
}

#[derive(clap::Args)]
struct Delete {
    /// Topic names or patterns.
    #[arg(required = true)]
    topics: Vec<String>,
    /// Ignores topics that do not exist.
    #[arg(long)]
    if_exists: bool,
    /// Allows deleting internal topics, which loses all groups, transactions or remote metadata.
    #[arg(long)]
    internal: bool,
    /// Confirms a deletion by pattern, which otherwise only lists the topics.
    #[arg(long)]
    execute: bool,
}

/// Runs one of the topic commands.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let output = arguments.at.output();
    arguments.at.with_admin(async |admin| match &arguments.command {
        Command::List { topics, internal } => {
            print_list(admin, output, &patterns::list(admin, topics, *internal).await?).await;
            Ok(ExitCode::SUCCESS)
        }
        Command::Describe { topics } => describe(admin, output, topics).await.context("describing topics"),
        Command::Create(create) => create.run(admin, output).await.context("creating topics"),
        Command::Alter(alter) => alter.run(admin, output).await,
        Command::Redrive(redrive) => Box::pin(redrive.run(admin, output)).await,
        Command::Copy(copy) => Box::pin(copy.run(admin, &arguments.at)).await,
        Command::Dump(dump) => Box::pin(dump.run(admin, &arguments.at)).await,
        Command::Load(load) => Box::pin(load.run(admin, &arguments.at)).await,
        Command::Delete(delete) => delete.run(admin, output).await,
        Command::DeleteRecords { before } => delete_records(admin, output, before).await,
    })
}

/// Marks the protected topics, if there are any, and returns them.
async fn print_list(admin: &Admin, output: Output, topics: &[TopicListing]) -> BTreeSet<String> {
    let names = Vec::from_iter(topics.iter().map(|topic| topic.name.clone()));
    let protected = policies::protected(admin, &names).await.unwrap_or_default();
    let mut last_writes = LastWrites::default();
    if last_writes.read(admin, topics.iter().map(|it| (it.name.as_str().into(), it.partitions)).collect()).await {
        warn(&format!(
            "the last write is looked up in {MAX_PARTITIONS} partitions at most; name the topics to see theirs"
        ));
    }

    let mut columns = vec!["topic", "partitions", "replication_factor"];
    columns.extend((!protected.is_empty()).then_some("protected"));
    columns.push("last_write_ms");
    let mut table = Table::new(columns).with_hidden_columns(&["id", "internal"]).with_time_columns(&["last_write_ms"]);
    for topic in topics {
        let mut row = vec![json!(topic.name), json!(topic.partitions), json!(topic.replication_factor)];
        row.extend((!protected.is_empty()).then(|| json!(protected.contains(&topic.name))));
        row.extend([json!(last_writes.of(&topic.name).ms()), json!(topic.id.to_string()), json!(topic.internal)]);
        table.row(row);
    }
    output.table(&table);
    protected
}

async fn describe(admin: &Admin, output: Output, names: &[String]) -> Result<ExitCode> {
    let mut names = patterns::expand(admin, names).await?;
    if names.is_empty() {
        let listed = admin.list_topics().await?;
        names = listed
            .into_iter()
            .filter(|topic| !is_internal(&topic.name, topic.internal))
            .map(|topic| topic.name)
            .collect();
        names.sort();
    }
    let mut results = ItemResults::new("described");
    let mut topics = Vec::new();
    for (name, topic) in admin.describe_topics(&names).await? {
        match topic {
            Ok(topic) => topics.push(topic),
            Err(error) => results.add(output, &format!("topic {name}"), Err(error)),
        }
    }
    let resources = topics.iter().map(|topic| ConfigResource::topic(&topic.name)).collect();
    let configs = admin.describe_configs(resources, false).await?;
    let tiered = topics.iter().zip(&configs).filter(|(_, (_, configs))| configs.as_deref().is_ok_and(is_tiered));
    let tiers = Tiers::read(admin, tiered.map(|(topic, _)| topic)).await;
    let mut entries = configs.iter().flat_map(|(_, configs)| configs).flatten();
    let has_relay = entries.any(|it| relay::enables(&it.name, it.value.as_deref().unwrap_or_default()));
    let only = names.first().filter(|_| names.len() == 1).map(String::as_str);
    let (read_only, relays) = tokio::join!(mirror::read_only(admin, &names), Reports::read(admin, only, has_relay));
    let read_only = read_only?;
    let policies = policies::of_topics(admin, &names).await?;
    let mut values = Vec::new();
    let mut by_leader = BTreeMap::new();
    for (topic, (_, configs)) in topics.iter().zip(configs) {
        let mut configs = configs.with_context(|| format!("the configs of topic {}", topic.name))?;
        let partitions = partitions(topic, is_tiered(&configs).then_some(&tiers));
        let extends_tombstones = output.is_table() && extends_tombstones(admin, topic, &configs, &mut by_leader).await;
        // The source of a mirror decides when its copy expires.
        let retention = remains::retention(&configs).filter(|_| !read_only.contains_key(&topic.name));
        // This default depends on the topic's replicas.
        let is_raised = |entry: &ConfigEntry| entry.name == min_isr::KEY && entry.value.as_deref() != Some("1");
        configs.retain(|entry| !entry.is_default() || is_raised(entry));
        let read_only = read_only.get(&topic.name).map(String::as_str);
        let policies = policies.get(&topic.name).map_or(&[][..], Policies::all);
        let (notes, relay) = relays.traffic(&topic.name).map(|traffic| relay::describe(&traffic, &relays)).unzip();
        if output.is_table() {
            show(output, topic, &configs, &partitions, read_only, policies, retention.as_deref());
            if extends_tombstones {
                output.note("tombstones stay for 14 days while there is space, because delete.retention.ms is not set");
            }
            notes.iter().flatten().for_each(|note| output.note(note));
            output.note("");
        }
        let mut value = value(topic, &configs, &partitions);
        if let Some(reason) = read_only {
            value["read_only"] = json!(reason);
        }
        if !policies.is_empty() {
            value["policies"] = policies.iter().map(|policy| (policy.name.clone(), json!(policy.rules))).collect();
        }
        if let Some(relay) = relay {
            value["relay"] = relay;
        }
        values.push(value);
    }
    if !output.is_table() {
        output.value(&Value::Array(values));
    }
    Ok(results.code())
}

fn partitions(topic: &TopicDescription, tiers: Option<&Tiers>) -> Table {
    let columns = ["partition", "leader", "replicas", "in_sync"];
    let table = match tiers {
        None => Table::new(columns),
        Some(_) => Table::new([&columns[..], &tiers::COLUMNS].concat())
            .with_hidden_columns(&tiers::HIDDEN_COLUMNS)
            .with_byte_columns(&["remote_size", "copy_lag"]),
    };
    let mut table = table.with_hidden_columns(&["leader_epoch", "offline", "eligible_leaders", "last_known_eligible"]);
    for it in &topic.partitions {
        let mut row = vec![json!(it.partition), json!(it.leader), json!(it.replicas), json!(it.in_sync)];
        row.extend(tiers.iter().flat_map(|tiers| tiers.values(&TopicPartition::new(&*topic.name, it.partition))));
        row.extend([
            json!(it.leader_epoch),
            json!(it.offline),
            json!(it.eligible_leaders),
            json!(it.last_known_eligible),
        ]);
        table.row(row);
    }
    table
}

fn show(
    output: Output,
    topic: &TopicDescription,
    configs: &[ConfigEntry],
    partitions: &Table,
    read_only: Option<&str>,
    policies: &[Policy],
    retention: Option<&str>,
) {
    let count = counted(topic.partitions.len() as u64, "partition", "partitions");
    output.note(&format!("topic {} ({}): {count}", topic.name, topic.id));
    if let Some(reason) = read_only {
        output.note(&format!("  read-only: {reason}"));
    }
    for policy in policies {
        output.note(&format!("  policy {}", policies::summary(policy)));
    }
    for entry in configs {
        output.note(&format!("  {}={}", entry.name, entry.value.as_deref().unwrap_or("(secret)")));
    }
    if let Some(line) = retention {
        output.note(&format!("  {line}"));
    }
    output.table(partitions);
    if let Some(error) = partitions.column("remote_error").find_map(Value::as_str) {
        output.note(&format!("tiered storage fails: {error}"));
    }
}

fn value(topic: &TopicDescription, configs: &[ConfigEntry], partitions: &Table) -> Value {
    let configs: Map<String, Value> = configs.iter().map(|entry| (entry.name.clone(), json!(entry.value))).collect();
    json!({
        "topic": topic.name,
        "id": topic.id.to_string(),
        "internal": topic.internal,
        "partitions": partitions.value(),
        "configs": configs,
    })
}

impl Create {
    async fn run(&self, admin: &Admin, output: Output) -> Result<ExitCode> {
        let configs = connect::without_units(commands::assignments(&self.config)?)?;
        let mut topic = NewTopic {
            name: String::new(),
            partitions: self.partitions,
            replication_factor: self.replication_factor,
            assignments: Vec::new(),
            configs,
        };
        if let Some(model) = &self.like {
            fill_from(admin, model, &mut topic).await.with_context(|| format!("topic {model}"))?;
        }
        let topics = self.topics.iter().map(|name| NewTopic { name: name.clone(), ..topic.clone() }).collect();
        let mut results = ItemResults::new(if self.dry_run { "can be created" } else { "created" });
        let outcomes = admin.create_topics(topics, self.dry_run).await?;
        if outcomes.iter().any(|(_, it)| it.is_ok())
            && topic.configs.iter().any(|(name, value)| relay::enables(name, value))
        {
            relay::advise(admin).await;
        }
        for (name, created) in outcomes {
            let item = match &created {
                Ok(created) if created.partitions >= 0 => {
                    let CreatedTopic { partitions, replication_factor, .. } = created;
                    format!("topic {name} (partitions: {partitions}, replication factor: {replication_factor})")
                }
                _ => format!("topic {name}"),
            };
            if self.if_not_exists && has_error_code(&created, ErrorCode::TOPIC_ALREADY_EXISTS) {
                output.note(&format!("topic {name} already exists"));
            } else {
                results.add(output, &item, created.map(drop));
            }
        }
        Ok(results.end(output))
    }
}

/// Takes what `topic` leaves open from the topic `model`, without the extra replicas and throttles of a reassignment.
async fn fill_from(admin: &Admin, model: &str, topic: &mut NewTopic) -> Result<()> {
    for (_, described) in admin.describe_topics(&[model.to_owned()]).await? {
        let partitions = described?.partitions;
        // A client that may not list reassignments still gets the smallest replica count.
        let moves = admin.list_reassignments().await.unwrap_or_default();
        let moved =
            moves.iter().filter(|it| it.topic == model).map(|it| it.replicas.len().saturating_sub(it.removing.len()));
        let replicas = partitions.iter().map(|it| it.replicas.len()).chain(moved).min();
        topic.partitions = topic.partitions.or(partitions.len().try_into().ok());
        topic.replication_factor = topic.replication_factor.or(replicas.and_then(|count| count.try_into().ok()));
    }
    for (_, entries) in admin.describe_configs(vec![ConfigResource::topic(model)], false).await? {
        for ConfigEntry { name, value, source, .. } in entries? {
            let is_own = source == ConfigSource::DynamicTopic && !throttle::REPLICAS.contains(&name.as_str());
            if is_own && topic.configs.iter().all(|(given, _)| *given != name) {
                let value = value.with_context(|| format!("the cluster hides {name}; pass it with --config"))?;
                topic.configs.push((name, value));
            }
        }
    }
    Ok(())
}

impl Delete {
    async fn run(&self, admin: &Admin, output: Output) -> Result<ExitCode> {
        let topics = patterns::expand_or_skip(admin, &self.topics, self.if_exists).await?;
        let listed = admin.list_topics().await.context("listing topics")?;
        if !self.internal
            && let Some(found) =
                listed.iter().find(|topic| is_internal(&topic.name, topic.internal) && topics.contains(&topic.name))
        {
            bail!(
                "topic {}: stores the cluster's groups, transactions or remote metadata; pass --internal to delete it with them",
                found.name
            );
        }
        if !self.execute && self.topics.iter().any(|text| patterns::is_pattern(text)) {
            let protected = print_list(admin, output, &patterns::list(admin, &self.topics, false).await?).await;
            if !protected.is_empty() {
                output.note(&format!("these topics are protected, and will stay: {}", abbreviate(&protected)));
            }
            let topics = if protected.is_empty() { "these topics" } else { "the others" };
            output.note(&format!("nothing was changed; pass --execute to delete {topics}"));
            return Ok(ExitCode::SUCCESS);
        }
        let mut results = ItemResults::new("deleted");
        let outcomes = admin.delete_topics(&topics).await.context("deleting topics")?;
        let has_deleted = outcomes.iter().any(|(_, deleted)| deleted.is_ok());
        for (name, deleted) in outcomes {
            let ignored = self.if_exists && has_error_code(&deleted, ErrorCode::UNKNOWN_TOPIC_OR_PARTITION);
            results.add(output, &format!("topic {name}"), if ignored { Ok(()) } else { deleted });
        }
        if has_deleted {
            remains::report_deleted_topics(admin, output).await;
        }
        Ok(results.end(output))
    }
}

async fn delete_records(admin: &Admin, output: Output, before: &[String]) -> Result<ExitCode> {
    let mut offsets = Vec::new();
    for text in before {
        let parsed = text
            .rsplit_once(':')
            .and_then(|(partition, offset)| Some((commands::partition(partition).ok()?, offset.parse().ok()?)));
        let Some(parsed): Option<(TopicPartition, i64)> = parsed else {
            return Err(usage!("`{text}`: expected topic:partition:offset, such as orders:0:1000"));
        };
        offsets.push(parsed);
    }
    let mut table = Table::new(["topic", "partition", "start_offset"]);
    let mut results = ItemResults::new("truncated");
    for (partition, deleted) in admin.delete_records(offsets.clone()).await {
        if has_error_code(&deleted, ErrorCode::OFFSET_OUT_OF_RANGE)
            && let Some((_, offset)) = offsets.iter().find(|(requested, _)| *requested == partition)
            && let Some(ms) = milena_operations::position::as_timestamp(*offset)
        {
            warn(&format!("{offset} looks like a timestamp; `milena offsets --time @{ms}` shows its offsets"));
        }
        match deleted {
            Ok(start) => table.row([json!(&*partition.topic), json!(partition.partition), json!(start)]),
            Err(error) => {
                let outcome = match policies::explain_kept_records(admin, &partition.topic, &error).await {
                    Some(violation) => {
                        milena_client::check(ErrorCode::POLICY_VIOLATION.0, Some(&format!("{violation}.")))
                    }
                    None => Err(error),
                };
                results.add(output, &format!("partition {partition}"), outcome);
            }
        }
    }
    output.table(&table);
    if table.column("topic").next().is_some() {
        output.note(remains::AFTER_DELETE_RECORDS);
    }
    Ok(results.code())
}

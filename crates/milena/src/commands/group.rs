//! `milena group`.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use milena_client::Admin;
use milena_client::admin::{CommittedOffset, GroupDescription, OffsetSpec, TopicPartition};
use milena_inspect::reset::{self, ResetTarget};
use milena_inspect::time;
use milena_log::counted;
use milena_protocol::ErrorCode;
use serde_json::{Value, json};

use super::ItemResults;
use crate::connect;
use crate::failure::usage;
use crate::output::{Output, Table};

/// Arguments of `milena group`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Lists groups.
    #[command(visible_alias = "ls")]
    List {
        /// Only groups in this state, such as Stable or Empty; can be repeated.
        #[arg(long)]
        state: Vec<String>,
        /// Only groups of this type: classic, consumer; can be repeated.
        #[arg(long = "type", value_name = "TYPE")]
        kind: Vec<String>,
    },
    /// Shows the committed offsets and the lag of groups.
    Describe {
        /// Group ids.
        #[arg(required = true)]
        groups: Vec<String>,
        /// Shows members instead of offsets.
        #[arg(long)]
        members: bool,
    },
    /// Previews an offset reset; --execute applies it.
    Reset(Reset),
    /// Deletes groups and their committed offsets.
    #[command(visible_alias = "rm")]
    Delete {
        /// The groups, which must have no members.
        #[arg(required = true)]
        groups: Vec<String>,
    },
    /// Deletes a group's committed offsets for topics that it no longer consumes.
    DeleteOffsets {
        /// Group id.
        group: String,
        /// A topic, or topic:partition; can be repeated.
        #[arg(long, required = true)]
        topic: Vec<String>,
    },
}

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("goal").required(true).multiple(false))]
struct Reset {
    /// The groups, which must have no members.
    #[arg(required = true)]
    groups: Vec<String>,
    /// A topic, or topic:partition; can be repeated. Defaults to all partitions with committed offsets.
    #[arg(long)]
    topic: Vec<String>,
    /// Resets to the earliest offset.
    #[arg(long, group = "goal")]
    to_earliest: bool,
    /// Resets to the latest offset.
    #[arg(long, group = "goal")]
    to_latest: bool,
    /// Resets to this offset.
    #[arg(long, group = "goal", value_name = "OFFSET")]
    to_offset: Option<i64>,
    /// Resets to the first record at or after this time: 2026-12-01T10:15:30Z
    #[arg(long, group = "goal", value_name = "TIME")]
    to_datetime: Option<String>,
    /// Resets to the first record no older than this duration: PT15M, P1D
    #[arg(long, group = "goal", value_name = "DURATION")]
    by_duration: Option<String>,
    /// Shifts by this many offsets, backwards if negative.
    #[arg(long, group = "goal", value_name = "RECORDS", allow_hyphen_values = true)]
    shift_by: Option<i64>,
    /// Applies the reset.
    #[arg(long)]
    execute: bool,
}

/// Runs one of the group commands.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let output = arguments.at.output();
    arguments.at.with_admin(async |admin| match &arguments.command {
        Command::List { state, kind } => list(admin, output, state, kind).await.context("listing groups"),
        Command::Describe { groups, members } => describe(admin, output, groups, *members).await,
        Command::Reset(reset) => reset.run(admin, output).await,
        Command::Delete { groups } => {
            let mut results = ItemResults::new("deleted");
            for (group, deleted) in admin.delete_groups(groups).await? {
                results.add(output, &format!("group {group}"), deleted);
            }
            Ok(results.end(output))
        }
        Command::DeleteOffsets { group, topic } => {
            let partitions = partitions(admin, topic).await?;
            let mut results = ItemResults::new("deleted");
            let context = || format!("deleting offsets of group {group}");
            for (partition, deleted) in admin.delete_offsets(group, &partitions).await.with_context(context)? {
                results.add(output, &format!("offset of {partition}"), deleted);
            }
            Ok(results.end(output))
        }
    })
}

async fn list(admin: &Admin, output: Output, states: &[String], kinds: &[String]) -> Result<ExitCode> {
    let mut table = Table::new(["group", "type", "state", "protocol"]);
    for group in admin.list_groups(states, kinds).await? {
        table.row([json!(group.id), json!(group.kind), json!(group.state), json!(group.protocol_type)]);
    }
    output.table(&table);
    Ok(ExitCode::SUCCESS)
}

/// Expands topics and `topic:partition` arguments to partitions.
async fn partitions(admin: &Admin, topics: &[String]) -> Result<Vec<TopicPartition>> {
    let mut partitions = BTreeSet::new();
    let mut whole_topics = Vec::new();
    for text in topics {
        match super::partition(text) {
            Ok(partition) => drop(partitions.insert(partition)),
            Err(_) => whole_topics.push(text.clone()),
        }
    }
    for (name, topic) in admin.describe_topics(&whole_topics).await? {
        let topic = topic.with_context(|| format!("topic {name}"))?;
        partitions.extend(topic.partitions.iter().map(|known| TopicPartition::new(&*name, known.partition)));
    }
    Ok(partitions.into_iter().collect())
}

async fn describe(admin: &Admin, output: Output, ids: &[String], members: bool) -> Result<ExitCode> {
    let mut results = ItemResults::new("described");
    let mut values = Vec::new();
    for (id, group) in admin.describe_groups(ids).await? {
        let group = match group {
            Ok(group) => group,
            Err(error) => {
                results.add(output, &format!("group {id}"), Err(error));
                continue;
            }
        };
        let member_table = member_table(&group);
        let table = if members { member_table.clone() } else { offset_table(admin, &group).await? };
        if output.is_table() {
            show(output, &group, &table, members);
        }
        let mut value = json!({
            "group": group.id,
            "type": group.kind,
            "state": group.state,
            "protocol": group.protocol_type,
            "assignor": group.assignor,
            "epoch": group.epoch,
            "members": member_table.value(),
        });
        if !members {
            value["offsets"] = table.value();
        }
        values.push(value);
    }
    if !output.is_table() {
        output.value(&Value::Array(values));
    }
    Ok(results.code())
}

fn show(output: Output, group: &GroupDescription, table: &Table, members: bool) {
    let count = counted(group.members.len() as u64, "member", "members");
    let assignor = if group.assignor.is_empty() { String::new() } else { format!(", {}", group.assignor) };
    output.note(&format!("group {} ({}): {}, {count}{assignor}", group.id, group.kind, group.state));
    if !members {
        let lag: i64 = table.column("lag").filter_map(Value::as_i64).sum();
        output.note(&format!("  {lag} records behind"));
    }
    output.table(table);
    output.note("");
}

/// The offsets and lag of each partition that is assigned in the group or has a committed offset.
async fn offset_table(admin: &Admin, group: &GroupDescription) -> Result<Table> {
    let context = || format!("group {}", group.id);
    let committed: BTreeMap<TopicPartition, CommittedOffset> =
        admin.committed_offsets(&group.id).await.with_context(context)?.into_iter().collect();
    let clients: BTreeMap<&TopicPartition, &str> = group
        .members
        .iter()
        .flat_map(|member| member.assignment.iter().map(|partition| (partition, member.client_id.as_str())))
        .collect();
    let partitions: BTreeSet<&TopicPartition> = committed.keys().chain(clients.keys().copied()).collect();
    let requested = partitions.iter().map(|partition| ((*partition).clone(), OffsetSpec::Latest)).collect();
    let ends: BTreeMap<TopicPartition, i64> = admin
        .list_offsets(requested)
        .await
        .into_iter()
        .filter_map(|(partition, listed)| Some((partition, listed.ok()?.offset?)))
        .collect();
    let mut table = Table::new(["topic", "partition", "committed", "end", "lag", "client"]);
    for partition in partitions {
        let offset = committed.get(partition).map(|committed| committed.offset);
        let end = ends.get(partition).copied();
        let lag = offset.zip(end).map(|(offset, end)| end - offset);
        table.row([
            json!(&*partition.topic),
            json!(partition.partition),
            json!(offset),
            json!(end),
            json!(lag),
            json!(clients.get(partition)),
        ]);
    }
    Ok(table)
}

fn member_table(group: &GroupDescription) -> Table {
    let mut table = Table::new(["member", "client", "host", "instance", "partitions"])
        .with_hidden_columns(&["epoch", "assignment"]);
    for member in &group.members {
        let assignment: Vec<String> = member.assignment.iter().map(ToString::to_string).collect();
        table.row([
            json!(member.id),
            json!(member.client_id),
            json!(member.host),
            json!(member.instance_id),
            json!(assignment.len()),
            json!(member.epoch),
            json!(assignment),
        ]);
    }
    table
}

impl Reset {
    fn target(&self) -> Result<ResetTarget> {
        if self.to_earliest {
            return Ok(ResetTarget::Listed(OffsetSpec::Earliest));
        }
        if let Some(offset) = self.to_offset {
            return Ok(ResetTarget::Offset(offset));
        }
        if let Some(by) = self.shift_by {
            return Ok(ResetTarget::Shift(by));
        }
        if let Some(text) = &self.to_datetime {
            return time::datetime(text)
                .map(ResetTarget::Timestamp)
                .map_err(|reason| usage!("--to-datetime: {reason}"));
        }
        if let Some(text) = &self.by_duration {
            return time::ago(text).map(ResetTarget::Timestamp).map_err(|reason| usage!("--by-duration: {reason}"));
        }
        Ok(ResetTarget::Listed(OffsetSpec::Latest))
    }

    async fn run(&self, admin: &Admin, output: Output) -> Result<ExitCode> {
        let target = self.target()?;
        let mut table = Table::new(["group", "topic", "partition", "committed", "new"]);
        let mut results = ItemResults::new("reset");
        for (group, described) in admin.describe_groups(&self.groups).await? {
            self.check(&group, described)?;
            let committed: BTreeMap<TopicPartition, CommittedOffset> =
                admin.committed_offsets(&group).await.with_context(|| format!("group {group}"))?.into_iter().collect();
            let partitions = match &self.topic[..] {
                [] if committed.is_empty() => {
                    bail!("group {group} has no committed offsets; select topics with --topic")
                }
                [] => committed.keys().cloned().collect(),
                topics => partitions(admin, topics).await?,
            };
            let plan = reset::plan(admin, &group, partitions, &target).await;
            let offsets = plan.map_err(anyhow::Error::from).with_context(|| format!("group {group}"))?.offsets;
            for (partition, new) in &offsets {
                let old = committed.get(partition).map(|committed| committed.offset);
                table.row([json!(group), json!(&*partition.topic), json!(partition.partition), json!(old), json!(new)]);
            }
            if self.execute {
                let offsets: Vec<_> =
                    offsets.into_iter().map(|(partition, offset)| (partition, CommittedOffset::at(offset))).collect();
                for (partition, changed) in admin.alter_offsets(&group, &offsets).await? {
                    if let Err(error) = changed {
                        results.add(output, &format!("group {group}, partition {partition}"), Err(error));
                    }
                }
            }
        }
        output.table(&table);
        if !self.execute {
            output.note("nothing was changed; pass --execute to apply the reset");
        }
        Ok(results.code())
    }

    /// The group must have no members. It may be nonexistent if topics are given.
    fn check(&self, group: &str, described: Result<GroupDescription, milena_client::Error>) -> Result<()> {
        match described {
            Ok(described) if ["Empty", "Dead"].contains(&described.state.as_str()) => Ok(()),
            Ok(described) => {
                let members = described.members.len();
                Err(anyhow::Error::from(milena_client::Error::from(ErrorCode::NON_EMPTY_GROUP))
                    .context(format!("group {group} is {} and has {members} members", described.state)))
            }
            Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) && !self.topic.is_empty() => Ok(()),
            Err(error) => Err(anyhow::Error::from(error).context(format!("group {group}"))),
        }
    }
}

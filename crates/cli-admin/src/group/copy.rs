//! `milena group copy`.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Context, Result, ensure};
use milena_cli::failure::usage;
use milena_cli::output::{Output, Table, warn};
use milena_client::Admin;
use milena_client::admin::{CommittedOffset, TopicPartition};
use milena_operations::groups::{self, SHARE};
use serde_json::json;

use super::{idle_kind, partitions};
use crate::ItemResults;

#[derive(clap::Args)]
pub(super) struct CopyOffsets {
    /// The group whose offsets are read. It may have members.
    from: String,
    /// The group that gets them. It must have no members, and is created if needed.
    to: String,
    /// A topic, a pattern, or topic:partition; can be repeated. Defaults to all partitions with committed offsets.
    #[arg(long)]
    topic: Vec<String>,
    /// Creates the group as a share group, even if the source is not one.
    #[arg(long)]
    share: bool,
    /// Applies the copy.
    #[arg(long)]
    execute: bool,
}

impl CopyOffsets {
    pub(super) async fn run(&self, admin: &Admin, output: Output) -> Result<ExitCode> {
        let Self { from, to, .. } = self;
        if from == to {
            return Err(usage!("group {from} is both the source and the target"));
        }
        let source = groups::describe(admin, from).await.with_context(|| format!("group {from}"))?;
        let offsets = self.read(admin, source.kind).await.with_context(|| format!("group {from}"))?;
        let kind = idle_kind(admin, to, Some(if self.share { SHARE } else { source.kind })).await?;
        ensure!(!self.share || kind == SHARE, "--share: {to} is a {kind} group");
        let old = groups::committed(admin, to, kind).await.with_context(|| format!("group {to}"))?;

        let copied = offsets.iter().map(|(partition, it)| (partition.clone(), it.offset)).collect();
        for problem in groups::check_offsets(admin, copied).await {
            warn(&format!("group {from} has {problem}"));
        }

        let mut table = Table::new(["group", "topic", "partition", "committed", "new"]);
        for (it, new) in &offsets {
            table.row([json!(to), json!(&*it.topic), json!(it.partition), json!(old.get(it)), json!(new.offset)]);
        }
        output.table(&table);
        if !self.execute {
            output.note("nothing was changed; pass --execute to copy the offsets");
            return Ok(ExitCode::SUCCESS);
        }
        let outcomes = if kind == SHARE {
            let starts: Vec<_> = offsets.into_iter().map(|(partition, it)| (partition, it.offset)).collect();
            admin.alter_share_offsets(to, &starts).await
        } else {
            admin.alter_offsets(to, &Vec::from_iter(offsets)).await
        };
        let mut results = ItemResults::new("copied");
        for (partition, outcome) in outcomes.with_context(|| format!("group {to}"))? {
            if outcome.is_err() {
                results.add(output, &format!("group {to}, partition {partition}"), outcome);
            }
        }
        if results.code() == ExitCode::SUCCESS {
            output.note(&format!("offsets copied to group {to}"));
        }
        Ok(results.code())
    }

    /// The selected offsets of the source, with their metadata: Kafka Streams keeps its stream time there.
    async fn read(&self, admin: &Admin, kind: &str) -> Result<BTreeMap<TopicPartition, CommittedOffset>> {
        let mut offsets: BTreeMap<_, _> = if kind == SHARE {
            let starts = groups::committed(admin, &self.from, kind).await?;
            starts
                .into_iter()
                .map(|(partition, offset)| (partition, CommittedOffset::at(offset)))
                .collect::<BTreeMap<_, _>>()
        } else {
            admin.committed_offsets(&self.from).await?.into_iter().collect::<BTreeMap<_, _>>()
        };
        ensure!(!offsets.is_empty(), "has no committed offsets");
        if !self.topic.is_empty() {
            offsets = partitions(admin, &self.topic).await?.iter().filter_map(|it| offsets.remove_entry(it)).collect();
            ensure!(!offsets.is_empty(), "has no committed offsets for {}", self.topic.join(", "));
        }
        Ok(offsets)
    }
}

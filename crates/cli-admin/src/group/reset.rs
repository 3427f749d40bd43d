//! `milena group reset`.

use std::process::ExitCode;

use anyhow::{Context, Result, bail};
use milena_cli::failure::{names, usage};
use milena_cli::output::{Output, Table, warn};
use milena_client::Admin;
use milena_client::admin::OffsetSpec;
use milena_operations::groups;
use milena_operations::position::Position;
use milena_operations::reset::{self, ResetTarget};
use milena_operations::time;
use serde_json::json;

use super::{idle_kind, partitions};
use crate::ItemResults;

#[derive(clap::Args)]
#[command(group = clap::ArgGroup::new("goal").required(true).multiple(false))]
pub(super) struct Reset {
    /// The groups, which must have no members.
    #[arg(required = true)]
    groups: Vec<String>,
    /// A topic, a pattern, or topic:partition; can be repeated. Defaults to all partitions with committed offsets.
    #[arg(long)]
    topic: Vec<String>,
    /// Resets to earliest, latest, an offset, a date or time, a duration ago such as 15m, or @ and epoch milliseconds.
    #[arg(long, group = "goal", value_name = "WHERE")]
    to: Option<Position>,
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
    /// Resets to the first record no older than this duration: 15m, P1D
    #[arg(long, group = "goal", value_name = "DURATION")]
    by_duration: Option<String>,
    /// Shifts by this many offsets, backwards if negative.
    #[arg(long, group = "goal", value_name = "RECORDS", allow_hyphen_values = true)]
    shift_by: Option<i64>,
    /// Creates a group that does not exist as a share group.
    #[arg(long)]
    share: bool,
    /// Applies the reset.
    #[arg(long)]
    execute: bool,
}

impl Reset {
    fn target(&self) -> Result<ResetTarget> {
        if let Some(position) = self.to {
            return Ok(position.into());
        }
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
            return time::instant(text).map(ResetTarget::Timestamp).map_err(|reason| usage!("--to-datetime: {reason}"));
        }
        if let Some(text) = &self.by_duration {
            return time::instant(text).map(ResetTarget::Timestamp).map_err(|reason| usage!("--by-duration: {reason}"));
        }
        Ok(ResetTarget::Listed(OffsetSpec::Latest))
    }

    pub(super) async fn run(&self, admin: &Admin, output: Output) -> Result<ExitCode> {
        let target = self.target()?;
        let mut table = Table::new(["group", "topic", "partition", "committed", "new"]);
        let mut results = ItemResults::new("reset");
        for group in &self.groups {
            let new_kind = if self.share { groups::SHARE } else { "classic" };
            let kind = idle_kind(admin, group, (!self.topic.is_empty()).then_some(new_kind)).await?;
            if self.share && kind != groups::SHARE {
                bail!("--share: {group} is a {kind} group");
            }
            let committed = match &self.topic[..] {
                [] => groups::committed(admin, group, kind).await,
                _ => groups::available_offsets(admin, group, kind).await,
            };
            let committed = committed.with_context(|| format!("group {group}"))?;
            if committed.is_empty() {
                names::warn_of_mistyped_group(group);
            }
            let partitions = match &self.topic[..] {
                [] if committed.is_empty() => {
                    bail!("group {group} has no committed offsets; select topics with --topic")
                }
                [] => committed.keys().cloned().collect(),
                topics => partitions(admin, topics).await?,
            };

            let plan = reset::plan(admin, &committed, partitions, &target).await;
            let plan = plan.with_context(|| format!("group {group}"))?;
            for warning in plan.warnings(&target) {
                warn(&format!("group {group}: {warning}"));
            }

            let offsets = plan.offsets;
            for (partition, new) in &offsets {
                let old = committed.get(partition);
                table.row([json!(group), json!(&*partition.topic), json!(partition.partition), json!(old), json!(new)]);
            }
            if self.execute {
                for (partition, changed) in groups::alter_offsets(admin, group, kind, &offsets).await? {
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
}

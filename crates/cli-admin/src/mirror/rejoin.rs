//! `milena mirror rejoin`.

use std::ops::Range;

use anyhow::Result;
use indicatif::HumanBytes;
use milena_cli::connect;
use milena_cli::output::{Output, Table, counted, warn};
use milena_client::Admin;
use milena_operations::abbreviate;
use milena_operations::mirror::local_allows::{Choice, LocalAllows};
use milena_operations::mirror::rejoin::{self, History, PartitionPlan, Plan, Restart};
use milena_operations::mirror::{MirrorError, Report, State};
use serde_json::{Value, json};

use super::allows;
use super::options::{Execution, conclude, topic_pattern};
use super::source::SourceFlags;

/// Kafka Streams would keep the state of the cut records, and skip the records that have replaced them.
pub(super) const DELETE_STATE: &str =
    "delete the state directories of Kafka Streams before it runs on this cluster again, or its results stay wrong";

#[derive(clap::Args)]
pub(super) struct Rejoin {
    /// The mirror's name.
    mirror: String,
    /// The topics; `*` stands for any text.
    #[arg(long, required = true, value_name = "PATTERN", value_delimiter = ',', value_parser = topic_pattern)]
    topic: Vec<String>,
    #[command(flatten)]
    history: HistoryFlags,
    #[command(flatten)]
    source: SourceFlags,
    #[command(flatten)]
    execution: Execution,
}

#[derive(clap::Args)]
pub(super) struct HistoryFlags {
    /// Keeps the old records that the source lacks, and the topics' own retention and cleanup policy.
    #[arg(long, conflicts_with = "delete_history")]
    keep_history: bool,
    /// Follows the source's log start and retention, also if that deletes the only copy of records.
    #[arg(long)]
    delete_history: bool,
}

impl HistoryFlags {
    pub(super) fn choice(&self) -> History {
        match (self.keep_history, self.delete_history) {
            (true, _) => History::Keep,
            (_, true) => History::Delete,
            _ => History::Undecided,
        }
    }
}

impl Rejoin {
    pub(super) async fn run(&self, target: &Admin, at: &connect::Arguments) -> Result<()> {
        let output = at.output();
        let name = &self.mirror;
        let source = self.source.connect(target, name, at).await?;
        let history = self.history.choice();
        let report = Report::read_metadata(target).await?;
        // A source whose ACLs cannot be listed is no reason to refuse a rejoin.
        let allows = LocalAllows::read(target, &source, &report.mirror(name)?.settings).await;
        let allows = allows.unwrap_or_else(|_| LocalAllows::unknown());
        let plan = if self.execution.execute {
            let executed = self
                .execution
                .run(async |wait| rejoin::execute(target, &source, name, &self.topic, history, wait).await)
                .await;
            if executed.is_err() {
                warn_of_frozen_topics(target).await;
            }
            executed?
        } else {
            rejoin::plan(target, &source, name, &self.topic, history).await?
        };

        let mut document = show_tables(output, &plan, name);
        MirrorError::check(&plan.obstacles)?;
        show_effects(output, &plan, name, history);
        document["local_allows"] = allows::show(&allows, Choice::Keep);
        conclude(output, document, self.execution.execute, &result(&plan));
        Ok(())
    }
}

/// Prints the cuts and the lowered offsets, and returns the plan's document.
pub(super) fn show_tables(output: Output, plan: &Plan, mirror: &str) -> Value {
    let [partitions, groups] = [partitions(plan), groups(plan)];
    for table in [&partitions, &groups] {
        if output.is_table() && table.column("topic").next().is_some() {
            output.table(table);
        }
    }
    json!({
        "mirror": mirror,
        "partitions": partitions.value(),
        "groups": groups.value(),
        "cut_changelogs": plan.cut_changelogs(),
    })
}

pub(super) fn show_effects(output: Output, plan: &Plan, mirror: &str, history: History) {
    if plan.partitions.is_empty() {
        output.note(&format!("mirror {mirror} copies these topics already"));
    }
    if plan.partitions.iter().any(|partition| partition.given_up() > 0) {
        output.note("the truncated records are quarantined in *.cut files, which `milena doctor` lists");
        output.note("read them with `milena log dump --print-data-log FILE`");
    }
    let remote = abbreviate(plan.partitions.iter().filter(|it| it.cuts_remote).map(|it| &it.partition));
    if !remote.is_empty() {
        let size = HumanBytes(plan.partitions.iter().map(|it| it.remote_bytes).sum());
        output
            .note(&format!("the leaders first download those that are in remote segments, up to {size} for {remote}"));
    }

    warn_of_effects(plan, mirror, history);
    warn_of_changelogs(plan);
}

pub(super) fn warn_of_changelogs(plan: &Plan) {
    let changelogs = abbreviate(plan.cut_changelogs());
    if !changelogs.is_empty() {
        warn(&format!("the rejoin cuts the changelogs {changelogs}; {DELETE_STATE}"));
    }
}

pub(super) fn result(plan: &Plan) -> String {
    format!("{} rejoined", counted(plan.partitions.len() as u64, "partition", "partitions"))
}

fn warn_of_effects(plan: &Plan, mirror: &str, history: History) {
    let listed = |offsets: fn(&PartitionPlan) -> Range<i64>| {
        let affected = plan.partitions.iter().filter(|it| !offsets(it).is_empty());
        abbreviate(affected.map(|it| format!("{} to {} of {}", offsets(it).start, offsets(it).end - 1, it.partition)))
    };

    let deleted = listed(|partition| partition.history.clone());
    if history == History::Delete && !deleted.is_empty() {
        warn(&format!("only this cluster has the offsets {deleted}, and --delete-history deletes them"));
    }
    if plan.trusts_emptied_source {
        warn(
            "the source was emptied, so this cluster may have the last copy; the rejoin removes the copied ACLs and group configs that the source lacks",
        );
    }
    if !plan.reset_groups.is_empty() {
        warn(&format!("these groups lose the configs that were set here: {}", plan.reset_groups.join(", ")));
    }
    if !plan.shortened.is_empty() {
        warn(&format!(
            "these topics adopt the source's shorter retention, and keep it after a promotion until `milena config set` \
             changes it: {}",
            abbreviate(&plan.shortened)
        ));
    }
    let shared = listed(|partition| partition.shared.clone());
    if !shared.is_empty() {
        warn(&format!(
            "a transaction spans the failover, so the offsets {shared} are truncated too; the source also has any other \
             producers' records among them"
        ));
    }
    let doubted = listed(PartitionPlan::doubted);
    if !doubted.is_empty() {
        warn(&format!(
            "the source has deleted its records from before the failover, so nothing shows which of the offsets {doubted} \
             are unreplicated; they all stay here, and the export from COMMON-END has them all"
        ));
    }
    if plan.resumes_mirror {
        warn(&format!("mirror {mirror} was promoted, and copies the source's new topics again after the rejoin"));
    }
    if plan.is_paused {
        warn(&format!("mirror {mirror} is paused, and copies nothing until `milena mirror resume {mirror} --execute`"));
    }
}

pub(super) async fn warn_of_frozen_topics(target: &Admin) {
    let frozen = match Report::read_metadata(target).await {
        Ok(report) => abbreviate(report.topics.values().filter(|it| it.state == State::Frozen).map(|it| &it.name)),
        Err(_) => "perhaps the selected ones".to_owned(),
    };
    if !frozen.is_empty() {
        warn(&format!("topics stay frozen until a `rejoin` succeeds, or until `freeze --undo`: {frozen}"));
    }
}

fn partitions(plan: &Plan) -> Table {
    let columns = ["topic", "partition", "end", "common_end", "given_up", "to_copy", "copied_anew"];
    let mut table =
        Table::new(columns).with_hidden_columns(&["cut", "source_end", "history", "cuts_remote", "remote_bytes"]);
    for it in &plan.partitions {
        let reason = it.cut.restart.map(|restart| match restart {
            Restart::NoCommonRecord => "no record is in both logs",
            Restart::Compacted => "compaction may have removed older values",
            Restart::TombstonesMayBeGone => "the source may have removed tombstones",
            Restart::Incomplete => "the source retains older records",
        });
        table.row([
            json!(&*it.partition.topic),
            json!(it.partition.partition),
            json!(it.local.end),
            json!(it.cut.common_end),
            json!(it.given_up()),
            json!(it.to_copy()),
            json!(reason),
            json!(it.cut.offset()),
            json!(it.source.end),
            json!(it.history.end - it.history.start),
            json!(it.cuts_remote),
            json!(it.remote_bytes),
        ]);
    }
    table
}

fn groups(plan: &Plan) -> Table {
    let mut table = Table::new(["group", "topic", "partition", "committed", "new"]);
    for it in &plan.groups {
        for (partition, (old, new)) in &it.lowered {
            table.row([
                json!(it.group.id),
                json!(&*partition.topic),
                json!(partition.partition),
                json!(old),
                json!(new),
            ]);
        }
    }
    table
}

//! `milena mirror rejoin`.

use anyhow::Result;
use milena_cli::connect;
use milena_cli::output::{Table, counted, warn};
use milena_client::Admin;
use milena_operations::abbreviate;
use milena_operations::mirror::rejoin::{self, Plan, Restart};
use milena_operations::mirror::{MirrorError, Report, State};
use serde_json::json;

use super::options::{Execution, conclude, topic_pattern};
use super::source::SourceFlags;

#[derive(clap::Args)]
pub(super) struct Rejoin {
    /// The mirror's name.
    mirror: String,
    /// The topics; `*` stands for any text.
    #[arg(long, required = true, value_name = "PATTERN", value_delimiter = ',', value_parser = topic_pattern)]
    topic: Vec<String>,
    #[command(flatten)]
    source: SourceFlags,
    #[command(flatten)]
    execution: Execution,
}

impl Rejoin {
    pub(super) async fn run(&self, target: &Admin, at: &connect::Arguments) -> Result<()> {
        let output = at.output();
        let name = &self.mirror;
        let source = self.source.connect(target, name, at).await?;
        let plan = if self.execution.execute {
            let executed =
                self.execution.run(async |wait| rejoin::execute(target, &source, name, &self.topic, wait).await).await;
            if executed.is_err() {
                warn_of_frozen_topics(target).await;
            }
            executed?
        } else {
            rejoin::plan(target, &source, name, &self.topic).await?
        };
        let [partitions, groups] = [partitions(&plan), groups(&plan)];
        for table in [&partitions, &groups] {
            if output.is_table() && table.column("topic").next().is_some() {
                output.table(table);
            }
        }
        MirrorError::check(&plan.obstacles)?;
        if plan.partitions.is_empty() {
            output.note(&format!("mirror {name} copies these topics already"));
        }
        if plan.partitions.iter().any(|partition| partition.given_up() > 0) {
            output.note("the offsets that are given up move to *.cut files, which `milena doctor` lists");
            output.note("read them with `milena log dump --print-data-log FILE`");
        }
        let document = json!({ "mirror": name, "partitions": partitions.value(), "groups": groups.value() });
        let result = format!("{} rejoined", counted(plan.partitions.len() as u64, "partition", "partitions"));
        conclude(output, document, self.execution.execute, &result);
        Ok(())
    }
}

async fn warn_of_frozen_topics(target: &Admin) {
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
    let mut table = Table::new(columns).with_hidden_columns(&["cut", "source_end"]);
    for it in &plan.partitions {
        let reason = it.cut.restart.map(|restart| match restart {
            Restart::NoCommonRecord => "no record is in both logs",
            Restart::Compacted => "compaction may have removed older values",
            Restart::TombstonesMayBeGone => "the source may have removed tombstones",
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

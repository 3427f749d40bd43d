//! `milena mirror freeze`.

use anyhow::Result;
use milena_cli::output::{Output, Table, counted};
use milena_client::Admin;
use milena_operations::mirror::{State, freeze};
use serde_json::json;

use super::options::{Execution, conclude, topic_pattern};

#[derive(clap::Args)]
pub(super) struct Freeze {
    /// The topics; `*` stands for any text.
    #[arg(long, required = true, value_name = "PATTERN", value_delimiter = ',', value_parser = topic_pattern)]
    topic: Vec<String>,
    /// Lets frozen topics take writes again.
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    execution: Execution,
}

impl Freeze {
    pub(super) async fn run(&self, admin: &Admin, output: Output) -> Result<()> {
        let steps = if self.execution.execute {
            self.execution.run(async |wait| freeze::execute(admin, &self.topic, self.undo, wait).await).await?
        } else {
            freeze::plan(admin, &self.topic, self.undo).await?
        };
        let wanted = if self.undo { "writable" } else { State::Frozen.name() };
        let mut table = Table::new(["topic", "old", "new"]);
        for step in steps.iter().filter(|step| step.is_changed || !self.undo) {
            let old = step.state.filter(|state| *state != State::Promoted).map_or("writable", State::name);
            table.row([json!(step.topic.name), json!(old), json!(if step.is_changed { wanted } else { old })]);
        }
        if self.undo && !steps.iter().any(|step| step.is_changed) {
            output.note("none of these topics is frozen");
        } else if output.is_table() {
            output.table(&table);
        }
        let count = table.column("new").filter(|state| *state == wanted).count();
        let verb = if self.undo { "unfrozen" } else { "frozen" };
        let result = format!("{} {verb}", counted(count as u64, "topic", "topics"));
        conclude(output, json!({ "topics": table.value() }), self.execution.execute, &result);
        Ok(())
    }
}

//! `milena mirror failback`.

use anyhow::Result;
use milena_cli::connect;
use milena_cli::output::{Output, counted, warn};
use milena_client::Admin;
use milena_operations::abbreviate;
use milena_operations::mirror::MirrorError;
use milena_operations::mirror::failback::{self, Plan};
use serde_json::{Value, json};

use super::allows::{self, AllowFlags};
use super::options::{Execution, conclude};
use super::promote::{show_other_state, topic_table};
use super::rejoin::DELETE_STATE;
use super::source::SourceFlags;

#[derive(clap::Args)]
pub(super) struct Failback {
    /// The mirror's name.
    mirror: String,
    #[command(flatten)]
    allows: AllowFlags,
    #[command(flatten)]
    source: SourceFlags,
    #[command(flatten)]
    execution: Execution,
}

impl Failback {
    pub(super) async fn run(&self, target: &Admin, at: &connect::Arguments) -> Result<()> {
        let output = at.output();
        let name = &self.mirror;
        let failback = failback::Failback { mirror: name.clone(), acls: self.allows.choice() };
        let source = self.source.connect(target, name, at).await?;
        let plan = failback.plan(target, &source).await?;
        let mut document = show(output, &failback, &plan);
        MirrorError::check(&plan.obstacles)?;
        if self.execution.execute {
            let executed = self.execution.run(async |wait| failback.execute(target, &source, &plan, wait).await).await;
            if executed.is_err() && !plan.frozen.is_empty() {
                warn(
                    "the source's topics may stay frozen; run the command again, or `freeze --undo` there if nothing is promoted",
                );
            }
            executed?;
        } else {
            document["pending"] = json!(plan.pending);
            for condition in &plan.pending {
                output.note(&format!("would wait: {condition}"));
            }
        }

        let topics = counted(plan.topics.len() as u64, "topic is", "topics are");
        let result = format!("{topics} promoted and writable, and mirror {name} is deleted");
        conclude(output, document, self.execution.execute, &result);
        Ok(())
    }
}

/// Prints the plan, and returns its document.
fn show(output: Output, failback: &failback::Failback, plan: &Plan) -> Value {
    let table = topic_table(output, &plan.topics);
    if output.is_table() && !plan.topics.is_empty() {
        output.table(&table);
    }
    if !plan.frozen.is_empty() {
        output.note(&format!("these topics become read-only at the source: {}", abbreviate(&plan.frozen)));
    }
    let not_copied = show_other_state(output, &plan.mirror);

    let changelogs = Vec::from_iter(plan.rejoined_changelogs());
    if !changelogs.is_empty() {
        warn(&format!("a rejoin may have cut the changelogs {}; {DELETE_STATE}", abbreviate(&changelogs)));
    }
    json!({
        "mirror": failback.mirror,
        "topics": table.value(),
        "frozen": plan.frozen,
        "rejoined_changelogs": changelogs,
        "local_allows": allows::show(&plan.allows, failback.acls),
        "not_copied": not_copied,
        "pending": [],
    })
}

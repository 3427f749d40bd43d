//! `milena mirror resync`.

use anyhow::Result;
use milena_cli::connect;
use milena_cli::output::{Output, warn};
use milena_client::Admin;
use milena_operations::abbreviate;
use milena_operations::mirror::resync::{self, Plan};
use milena_operations::mirror::{MirrorError, Report};
use serde_json::{Value, json};

use super::allows::{self, AllowFlags};
use super::create::Create;
use super::options::conclude;
use super::rejoin::{self, HistoryFlags};

#[derive(clap::Args)]
pub(super) struct Resync {
    #[command(flatten)]
    create: Create,
    #[command(flatten)]
    history: HistoryFlags,
    #[command(flatten)]
    allows: AllowFlags,
    /// Cuts the records that this cluster has taken since its promotion, which was only a test.
    #[arg(long)]
    after_drill: bool,
}

impl Resync {
    pub(super) async fn run(&self, target: &Admin, at: &connect::Arguments) -> Result<()> {
        let output = at.output();
        let Create { name, execution, .. } = &self.create;
        let resync = resync::Resync {
            mirror: name.clone(),
            history: self.history.choice(),
            acls: self.allows.choice(),
            is_after_drill: self.after_drill,
        };
        let (source, mut plan) = self.plan(&resync, target, at).await?;

        // The cuts are final only once the topics are frozen, so an execution shows them afterwards.
        let document = show_steps(output, &resync, &plan);
        let executes = execution.execute && plan.obstacles.is_empty();
        if executes {
            let executed = execution.run(async |wait| resync.execute(target, &source, &plan, wait).await).await;
            if executed.is_err() {
                rejoin::warn_of_frozen_topics(target).await;
                // The next run no longer sees the cuts that this one has stored.
                rejoin::warn_of_changelogs(&plan.rejoin);
            }
            plan.rejoin = executed?;
        }

        let mut cuts = rejoin::show_tables(output, &plan.rejoin, name);
        MirrorError::check(&plan.obstacles)?;
        rejoin::show_effects(output, &plan.rejoin, name, resync.history);
        let pending = plan.rejoin.active_groups();
        for condition in &pending {
            output.note(&format!("would wait: {condition}"));
        }
        if executes {
            execution.run(async |wait| resync.await_copy(target, &plan, wait).await).await?;
        }

        for (key, value) in document.into_iter().chain([("pending", json!(pending))]) {
            cuts[key] = value;
        }
        let result = format!("{}; this cluster is the standby of {name}", rejoin::result(&plan.rejoin));
        conclude(output, cuts, executes, &result);
        Ok(())
    }

    /// Also returns the client of the source. Without flags that select, an existing mirror continues with its settings.
    async fn plan(&self, resync: &resync::Resync, target: &Admin, at: &connect::Arguments) -> Result<(Admin, Plan)> {
        let Create { name, source, selection, .. } = &self.create;
        let exists = Report::read(target).await?.mirrors.contains_key(name);
        let (source, creation) = if exists && selection.settings()?.is_empty() {
            (source.connect(target, name, at).await?, None)
        } else {
            let creation = self.create.plan(target, at).await?;
            (source.load()?.connect(&creation.mirror.bootstrap_servers, at).await?, Some(creation))
        };

        let plan = resync.plan(target, &source, creation).await?;
        Ok((source, plan))
    }
}

/// Prints the steps beside the rejoin, and returns their part of the document.
fn show_steps(output: Output, resync: &resync::Resync, plan: &Plan) -> [(&'static str, Value); 7] {
    let creation = plan.creation.as_ref().filter(|creation| !creation.exists);
    let new_topics = Vec::from_iter(creation.iter().flat_map(|creation| creation.copied()));
    let warnings = creation.map_or(&[][..], |creation| &creation.warnings);
    if let Some(mirror) = creation.map(|creation| &creation.mirror) {
        output.note(&format!(
            "new mirror {} of cluster {} at {}",
            mirror.name, mirror.cluster_id, mirror.bootstrap_servers
        ));
    }

    for (text, names) in [
        ("these topics are new here", abbreviate(&new_topics)),
        (
            "these repartition topics lose the records that Kafka Streams has purged at the source",
            abbreviate(&plan.purged),
        ),
        ("not copied, if the source has any", plan.not_copied.join(", ")),
        ("these frozen topics are not copied, and take writes again", abbreviate(&plan.unfrozen)),
    ] {
        if !names.is_empty() {
            output.note(&format!("{text}: {names}"));
        }
    }
    for warning in warnings {
        warn(warning);
    }

    [
        ("creates_mirror", json!(creation.is_some())),
        ("new_topics", json!(new_topics)),
        ("warnings", json!(warnings)),
        ("repartition_topics", json!(plan.purged)),
        ("unfrozen", json!(plan.unfrozen)),
        ("not_copied", json!(plan.not_copied)),
        ("local_allows", allows::show(&plan.allows, resync.acls)),
    ]
}

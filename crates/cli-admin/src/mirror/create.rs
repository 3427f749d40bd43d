//! `milena mirror create`.

use anyhow::Result;
use milena_cli::connect;
use milena_cli::failure::usage;
use milena_cli::output::{Table, counted, warn};
use milena_client::Admin;
use milena_operations::abbreviate;
use milena_operations::mirror::create::{self, Plan};
use milena_operations::mirror::{Mirror, MirrorError, key};
use serde_json::json;

use super::options::{Execution, Selection, conclude};
use super::patterns;
use super::source::SourceFlags;

#[derive(clap::Args)]
pub(super) struct Create {
    /// The mirror's name: letters, digits, - and _.
    pub name: String,
    #[command(flatten)]
    pub source: SourceFlags,
    #[command(flatten)]
    pub selection: Selection,
    /// Copies from a source that needs a login, although this cluster has no authorizer.
    #[arg(long)]
    allow_no_authorizer: bool,
    #[command(flatten)]
    pub execution: Execution,
}

impl Create {
    pub(super) async fn run(&self, target: &Admin, at: &connect::Arguments) -> Result<()> {
        let output = at.output();
        let name = &self.name;
        let plan = self.plan(target, at).await?;
        let Mirror { bootstrap_servers: address, cluster_id, copies_acls, .. } = &plan.mirror;
        let columns = ["topic", "partitions", "cleanup_policy", "not_copied"];
        let mut topics = Table::new(columns).with_hidden_columns(&["configs_left_out"]);
        for it in &plan.topics {
            topics.row([
                json!(it.topic.name),
                json!(it.topic.partitions),
                json!(it.cleanup_policy),
                json!(it.skipped),
                json!(it.configs_left_out),
            ]);
        }
        output.note(&format!("mirror {name} of cluster {cluster_id} at {address}"));
        if output.is_table() {
            output.table(&topics);
        }
        if !plan.groups.is_empty() {
            output.note(&format!("groups: {}", abbreviate(&plan.groups)));
        }
        if *copies_acls {
            output.note(&counted(plan.acls as u64, "ACL", "ACLs"));
        }
        let patterns = patterns::show(output, &plan.patterns);
        if !plan.unlisted.is_empty() {
            output.note(&format!("not copied, and not listed by the source: {}", plan.unlisted.join(", ")));
        }
        let warnings = Vec::from_iter(plan.warnings.iter().chain(&plan.local_acls));
        warnings.iter().for_each(|warning| warn(warning));
        MirrorError::check(&plan.obstacles)?;
        if self.execution.execute {
            self.execution.run(async |wait| create::execute(target, &plan, wait).await).await?;
        }
        let document = json!({
            "mirror": name,
            "source": address,
            "source_cluster_id": cluster_id,
            "topics": topics.value(),
            "groups": plan.groups,
            "patterns": patterns,
            "acls": plan.acls,
            "warnings": warnings,
            "unlisted": plan.unlisted,
        });
        let verb = if plan.exists { "exists already" } else { "created" };
        let result = format!("mirror {name} {verb}; `milena mirror describe {name}` shows its progress");
        conclude(output, document, self.execution.execute, &result);
        Ok(())
    }

    pub(super) async fn plan(&self, target: &Admin, at: &connect::Arguments) -> Result<Plan> {
        let source = self.source.load()?;
        let mut settings = self.selection.settings()?;
        let configured = create::configured_address(target, &self.name).await?;
        let Some(address) = source.address.as_ref().or(configured.as_ref()) else {
            return Err(usage!("the source's address is missing; pass --from HOST:PORT"));
        };
        settings.insert(key::BOOTSTRAP_SERVERS.to_owned(), Some(configured.as_ref().unwrap_or(address).clone()));
        if configured.is_some() {
            let key = Mirror::key(&self.name, key::CLIENT_CONFIG);
            at.output().note(&format!("the brokers take the address and the login from {key}"));
        } else {
            settings.extend(source.settings()?);
        }
        let needs_authorizer = source.has_login() && !self.allow_no_authorizer;
        let source = source.connect(address, at).await?;
        Ok(create::plan(target, &source, &self.name, settings, needs_authorizer).await?)
    }
}

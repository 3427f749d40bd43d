//! `milena mirror alter`, `pause`, `resume` and `delete`.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use milena_cli::connect;
use milena_cli::failure::{self, usage};
use milena_cli::output::{Output, Table, warn};
use milena_client::Admin;
use milena_operations::abbreviate;
use milena_operations::mirror::alter::{self, Plan};
use milena_operations::mirror::{Mirror, MirrorError, MirrorReport, Report, Settings, change, key};
use serde_json::{Value, json};

use super::describe::setting;
use super::options::{Selection, conclude};
use super::patterns;
use super::source::{Source, SourceFlags, is_secured};

/// The source only improves the plan, and may be lost or out of this machine's reach.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(clap::Args)]
pub(super) struct Named {
    /// The mirror's name.
    mirror: String,
    /// Applies the change. Without it, nothing is changed.
    #[arg(long)]
    execute: bool,
}

#[derive(clap::Args)]
pub(super) struct Alter {
    #[command(flatten)]
    named: Named,
    #[command(flatten)]
    source: SourceFlags,
    #[command(flatten)]
    selection: Selection,
    /// Removes a topic config of --set; can be repeated.
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
}

impl Alter {
    pub(super) async fn run(&self, admin: &Admin, at: &connect::Arguments) -> Result<()> {
        let output = at.output();
        let Named { mirror: name, execute } = &self.named;
        let source = self.source.load()?;
        let mut settings = self.selection.settings()?;
        let report = Report::read(admin).await?;
        let mirror = report.mirror(name)?;
        self.add_settings(&source, mirror, &mut settings)?;

        let mut plan = self.plan(admin, at, &source, &report, &settings).await?;
        plan.warnings.extend(effects(&report, mirror, &settings));
        let changes = show_changes(output, mirror, &settings);
        let patterns = patterns::show(output, &plan.patterns);
        plan.warnings.iter().for_each(|warning| warn(warning));
        MirrorError::check(&plan.obstacles)?;

        alter::execute(admin, name, &settings, !execute).await?;
        let document = json!({ "mirror": name, "changes": changes, "patterns": patterns, "warnings": plan.warnings });
        conclude(output, document, *execute, &format!("mirror {name} changed"));
        Ok(())
    }

    /// Adds the settings of the flags that `create` handles differently or lacks.
    fn add_settings(&self, source: &Source, mirror: &MirrorReport, settings: &mut Settings) -> Result<()> {
        settings.extend(self.unset.iter().map(|name| (format!("{}{name}", key::TOPIC_CONFIG), None)));
        if mirror.configured_address.is_some() && (source.has_file || source.address.is_some()) {
            let key = Mirror::key(&self.named.mirror, key::CLIENT_CONFIG);
            bail!("the brokers take the address and the login from {key}; edit that file");
        }
        if source.has_file {
            settings.extend(source.settings()?);
        } else if source.address.is_some() && is_secured(&mirror.settings.client) {
            return Err(usage!("a new address clears the login and the certificates; pass --from-config too"));
        }
        settings.extend(source.address.clone().map(|address| (key::BOOTSTRAP_SERVERS.to_owned(), Some(address))));
        if settings.is_empty() {
            return Err(usage!("nothing to change; `milena mirror alter --help` lists the flags"));
        }
        Ok(())
    }

    /// Compares new patterns with the source's names if it can read them, and otherwise with the target's.
    async fn plan(
        &self,
        admin: &Admin,
        at: &connect::Arguments,
        source: &Source,
        report: &Report,
        settings: &Settings,
    ) -> Result<Plan> {
        let name = &self.named.mirror;
        if !alter::has_patterns(settings) {
            return Ok(alter::plan(admin, None, report, name, settings).await?);
        }

        let cause = match connect_to(source, report.mirror(name)?, at).await {
            Ok(source) => match alter::plan(admin, Some(&source), report, name, settings).await {
                Err(error @ (MirrorError::Source(_) | MirrorError::Refused(_))) => error.to_string(),
                plan => return Ok(plan?),
            },
            Err(error) => failure::message(&error),
        };

        let mut plan = alter::plan(admin, None, report, name, settings).await?;
        let warning =
            format!("the source was not read, so the patterns match only names that this cluster knows: {cause}");
        plan.warnings.insert(0, warning);
        Ok(plan)
    }
}

async fn connect_to(source: &Source, mirror: &MirrorReport, at: &connect::Arguments) -> Result<Admin> {
    ensure!(mirror.configured_address.is_none(), "only the brokers have its client file");
    ensure!(source.has_file || !is_secured(&mirror.settings.client), "brokers give out no login; pass --from-config");

    let address = source.address.as_deref().unwrap_or(mirror.address());
    let connected = tokio::time::timeout(CONNECT_TIMEOUT, source.connect(address, at)).await;
    connected.ok().with_context(|| format!("{address} does not respond"))?
}

/// The warnings about the records and the ACLs that this cluster has.
fn effects(report: &Report, mirror: &MirrorReport, settings: &Settings) -> Vec<String> {
    let old = &mirror.settings;
    let mut new = old.clone();
    for (key, value) in settings {
        new.set(key, value.as_deref().unwrap_or_default());
    }

    let mut warnings = Vec::new();
    let copied = report.topics_of(mirror).filter(|topic| topic.state.is_mirrored()).map(|topic| &topic.name);
    let dropped = abbreviate(copied.filter(|name| old.topics.matches(name) && !new.topics.matches(name)));
    if !dropped.is_empty() {
        warnings.push(format!("these topics are still copied until you promote or delete them: {dropped}"));
    }
    if new.copies_acls && !old.copies_acls {
        let warning =
            "the source's ACLs will also apply to this cluster's own topics and groups whose names they match";
        warnings.push(warning.to_owned());
    }
    if old.has_own_retention && !new.has_own_retention {
        warnings.push(
            "the records that the source no longer has will be deleted here, unless a policy protects their topic"
                .to_owned(),
        );
    }
    if new.has_own_retention && !old.has_own_retention && !new.topic_configs.contains_key("retention.ms") {
        let warning = "the copies keep the retention that they have; choose another with --set retention.ms=…";
        warnings.push(warning.to_owned());
    }
    warnings
}

/// Prints the table of the settings that change. Returns the value for the command's document.
fn show_changes(output: Output, old: &MirrorReport, new: &Settings) -> Value {
    let mut table = Table::new(["setting", "old", "new"]);
    for (key, value) in new.iter().filter(|(key, value)| old.keys.get(*key) != value.as_ref()) {
        let [old, new] = [old.keys.get(key), value.as_ref()].map(|value| json!(value.map(|it| setting(key, it))));
        table.row([json!(key), old, new]);
    }

    if output.is_table() {
        output.table(&table);
    }
    table.value()
}

impl Named {
    pub(super) async fn set_paused(&self, admin: &Admin, output: Output, is_paused: bool) -> Result<()> {
        let name = &self.mirror;
        let report = Report::read(admin).await?;
        let mirror = report.mirror(name)?;
        let settings = Settings::from([(key::PAUSED.to_owned(), is_paused.then(|| true.to_string()))]);
        change::alter(admin, name, &settings, !self.execute).await?;

        let document = json!({ "mirror": name, "changes": show_changes(output, mirror, &settings) });
        let verb = if is_paused { "paused" } else { "resumed" };
        conclude(output, document, self.execute, &format!("mirror {name} {verb}"));
        Ok(())
    }

    pub(super) async fn delete(&self, admin: &Admin, output: Output) -> Result<()> {
        let name = &self.mirror;
        let report = Report::read(admin).await?;
        let topics = report.topics_of(report.mirror(name)?);
        change::delete(admin, name, !self.execute).await?;
        let stranded = abbreviate(topics.clone().filter(|it| it.sync.stranded_offsets > Some(0)).map(|it| &it.name));
        if !stranded.is_empty() {
            warn(&format!("the source has records that were never copied, in {stranded}"));
        }
        let names = Vec::from_iter(topics.map(|topic| &topic.name));
        if !names.is_empty() {
            output.note(&format!("these topics stay: {}", abbreviate(&names)));
        }
        conclude(output, json!({ "mirror": name, "topics": names }), self.execute, &format!("mirror {name} deleted"));
        Ok(())
    }
}

//! `milena mirror alter`, `pause`, `resume` and `delete`.

use anyhow::{Result, bail};
use milena_cli::failure::usage;
use milena_cli::output::{Output, Table, warn};
use milena_client::Admin;
use milena_operations::abbreviate;
use milena_operations::mirror::{Mirror, MirrorReport, Report, Settings, change, key};
use serde_json::json;

use super::describe::setting;
use super::options::{Selection, conclude};
use super::source::{SourceFlags, is_secured};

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
    pub(super) async fn run(&self, admin: &Admin, output: Output) -> Result<()> {
        let source = self.source.load()?;
        let mut settings = self.selection.settings()?;
        settings.extend(self.unset.iter().map(|name| (format!("{}{name}", key::TOPIC_CONFIG), None)));
        let report = Report::read(admin).await?;
        let mirror = report.mirror(&self.named.mirror)?;
        if mirror.configured_address.is_some() && (source.has_file || source.address.is_some()) {
            let key = Mirror::key(&self.named.mirror, key::CLIENT_CONFIG);
            bail!("the brokers take the address and the login from {key}; edit that file");
        }
        if source.has_file {
            settings.extend(source.settings()?);
        } else if source.address.is_some() && is_secured(&mirror.settings.client) {
            return Err(usage!("a new address clears the login and the certificates; pass --from-config too"));
        }
        settings.extend(source.address.map(|address| (key::BOOTSTRAP_SERVERS.to_owned(), Some(address))));
        if settings.is_empty() {
            return Err(usage!("nothing to change; `milena mirror alter --help` lists the flags"));
        }
        warn_of_effects(&report, mirror, &settings);
        self.named.apply(admin, output, mirror, &settings, "changed").await
    }
}

fn warn_of_effects(report: &Report, mirror: &MirrorReport, settings: &Settings) {
    let old = &mirror.settings;
    let mut new = old.clone();
    for (key, value) in settings {
        new.set(key, value.as_deref().unwrap_or_default());
    }
    let copied = report.topics_of(mirror).filter(|topic| topic.state.is_copied()).map(|topic| &topic.name);
    let dropped = abbreviate(copied.filter(|name| old.topics.matches(name) && !new.topics.matches(name)));
    if !dropped.is_empty() {
        warn(&format!("these topics are still copied until you promote or delete them: {dropped}"));
    }
    if new.copies_acls && !old.copies_acls {
        warn("the source's ACLs will also apply to this cluster's own topics and groups whose names they match");
    }
    if old.has_own_retention && !new.has_own_retention {
        warn("the records that the source no longer has will be deleted here");
    }
}

impl Named {
    pub(super) async fn set_paused(&self, admin: &Admin, output: Output, is_paused: bool) -> Result<()> {
        let report = Report::read(admin).await?;
        let settings = Settings::from([(key::PAUSED.to_owned(), is_paused.then(|| true.to_string()))]);
        let verb = if is_paused { "paused" } else { "resumed" };
        self.apply(admin, output, report.mirror(&self.mirror)?, &settings, verb).await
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

    async fn apply(&self, admin: &Admin, output: Output, old: &MirrorReport, new: &Settings, verb: &str) -> Result<()> {
        let name = &self.mirror;
        change::alter(admin, name, new, !self.execute).await?;
        let mut table = Table::new(["setting", "old", "new"]);
        for (key, value) in new.iter().filter(|(key, value)| old.keys.get(*key) != value.as_ref()) {
            let [old, new] = [old.keys.get(key), value.as_ref()].map(|value| json!(value.map(|it| setting(key, it))));
            table.row([json!(key), old, new]);
        }
        if output.is_table() {
            output.table(&table);
        }
        conclude(
            output,
            json!({ "mirror": name, "changes": table.value() }),
            self.execute,
            &format!("mirror {name} {verb}"),
        );
        Ok(())
    }
}

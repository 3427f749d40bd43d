//! `milena config`.

use std::process::ExitCode;

use anyhow::{Context, Result};
use milena_cli::commands;
use milena_cli::connect;
use milena_cli::failure::{NotFound, names, usage};
use milena_cli::output::{Output, Table, warn};
use milena_client::Admin;
use milena_client::admin::{ConfigChange, ConfigEntry, ConfigResource, ResourceType};
use milena_config::dynamic::definition_of;
use milena_config::policy;
use milena_operations::policies;
use serde_json::{Value, json};

use super::{ItemResults, relay};

/// Arguments of `milena config`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Shows configs that are explicitly set.
    #[command(visible_alias = "get")]
    Describe {
        #[command(flatten)]
        resource: Resource,
        /// Also shows configs that have their default value.
        #[arg(long)]
        all: bool,
    },
    /// Sets configs.
    Set {
        #[command(flatten)]
        resource: Resource,
        /// The new values. Durations and sizes can have units, such as 7d and 100MiB.
        #[arg(required = true, value_name = "NAME=VALUE")]
        values: Vec<String>,
        /// Validates the change without applying it.
        #[arg(long)]
        dry_run: bool,
    },
    /// Resets configs to their defaults.
    Unset {
        #[command(flatten)]
        resource: Resource,
        /// Config names.
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Validates the change without applying it.
        #[arg(long)]
        dry_run: bool,
    },
}

/// The resource that the configs belong to.
#[derive(clap::Args)]
struct Resource {
    /// Resource type.
    #[arg(value_enum, value_name = "TYPE")]
    kind: Kind,
    /// Resource name: a topic, a broker id (also for `logger`; `default` for all brokers), a group or a metrics subscription.
    #[arg(value_name = "RESOURCE")]
    name: String,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Kind {
    Topic,
    Broker,
    Logger,
    Group,
    ClientMetrics,
}

impl Resource {
    fn config_resource(&self) -> Result<ConfigResource> {
        let kind = match self.kind {
            Kind::Topic => ResourceType::Topic,
            Kind::Broker => ResourceType::Broker,
            Kind::Logger => ResourceType::BrokerLogger,
            Kind::Group => ResourceType::Group,
            Kind::ClientMetrics => ResourceType::ClientMetrics,
        };
        let is_broker = matches!(self.kind, Kind::Broker | Kind::Logger);
        let name = match self.name.as_str() {
            "default" if matches!(self.kind, Kind::Broker) => String::new(),
            name if is_broker && name.parse::<i32>().is_err() => {
                return Err(usage!("broker {name}: expected a broker id; `milena cluster` shows the ids"));
            }
            name => name.to_owned(),
        };
        Ok(ConfigResource { kind, name })
    }

    /// Any group has configs, even one that does not exist.
    fn warn_of_typo(&self) {
        if matches!(self.kind, Kind::Group) {
            names::warn_of_mistyped_group(&self.name);
        }
    }

    /// The defaults of all brokers describe only the keys that are set.
    fn defined_keys<'k>(&self) -> impl Iterator<Item = &'k str> {
        let catalog = matches!(self.kind, Kind::Broker).then(milena_config::definition::broker);
        catalog.into_iter().flat_map(|catalog| catalog.iter()).map(|definition| definition.name)
    }

    fn label(&self) -> String {
        let kind = match self.kind {
            Kind::Topic => "topic",
            Kind::Broker => "broker",
            Kind::Logger => "loggers of broker",
            Kind::Group => "group",
            Kind::ClientMetrics => "metrics subscription",
        };
        format!("{kind} {}", self.name)
    }
}

/// Runs one of the config commands.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let output = arguments.at.output();
    arguments.at.with_admin(async |admin| match &arguments.command {
        Command::Describe { resource, all } => {
            describe(admin, output, resource, *all).await.with_context(|| resource.label())
        }
        Command::Set { resource, values, dry_run } => {
            let set = |(name, value)| ConfigChange::Set(name, value);
            let changes = connect::without_units(commands::assignments(values)?)?.into_iter().map(set).collect();
            alter(admin, output, resource, changes, *dry_run).await
        }
        Command::Unset { resource, names, dry_run } => {
            let changes = names.iter().cloned().map(ConfigChange::Delete).collect();
            alter(admin, output, resource, changes, *dry_run).await
        }
    })
}

async fn describe(admin: &Admin, output: Output, resource: &Resource, all: bool) -> Result<ExitCode> {
    resource.warn_of_typo();
    let mut table =
        Table::new(["name", "value", "source"]).with_hidden_columns(&["read_only", "sensitive", "synonyms"]);
    for (_, entries) in admin.describe_configs(vec![resource.config_resource()?], true).await? {
        let mut entries = entries?;
        entries.retain(|entry| all || !entry.is_default());
        entries.sort_by(|one, other| one.name.cmp(&other.name));
        for entry in &entries {
            table.row(row(entry));
        }
    }
    output.table(&table);
    Ok(ExitCode::SUCCESS)
}

fn row(entry: &ConfigEntry) -> [Value; 6] {
    let synonyms: Vec<Value> = entry
        .synonyms
        .iter()
        .map(|synonym| json!({ "name": synonym.name, "value": synonym.value, "source": synonym.source.name() }))
        .collect();
    [
        json!(entry.name),
        json!(entry.value),
        json!(entry.source.name()),
        json!(entry.read_only),
        json!(entry.sensitive),
        json!(synonyms),
    ]
}

/// Rejects unknown config names that the cluster would accept: in any unset, and in a set on a broker.
async fn check_names(admin: &Admin, resource: &Resource, changes: &[ConfigChange]) -> Result<()> {
    let is_broker = matches!(resource.kind, Kind::Broker);
    resource.warn_of_typo();
    // If the resource cannot be described, leave validation to the cluster.
    let Some((_, Ok(entries))) = admin.describe_configs(vec![resource.config_resource()?], false).await?.pop() else {
        return Ok(());
    };
    for change in changes {
        let name = match change {
            ConfigChange::Set(name, _) if is_broker => name,
            ConfigChange::Delete(name) => name,
            _ => continue,
        };
        // Some keys are described only where they are set.
        let is_defined = match resource.kind {
            // The cluster validates a new key of a policy, but would remove a misspelt one without an error.
            Kind::Broker if policy::is_key(name) => matches!(change, ConfigChange::Set(..)),
            Kind::Broker => definition_of(name).is_some(),
            Kind::Topic => milena_config::definition::topic().get(name).is_some(),
            _ => false,
        };
        let is_known = is_defined || entries.iter().any(|entry| entry.name == *name);
        if !is_known {
            let advice =
                match names::nearest(name, entries.iter().map(|entry| &*entry.name).chain(resource.defined_keys())) {
                    Some(near) => format!("did you mean {near}?"),
                    None => "`milena config describe TYPE NAME --all` shows the config names".to_owned(),
                };
            return Err(NotFound(format!("{} has no configuration {name}; {advice}", resource.label())).into());
        }
    }
    Ok(())
}

async fn alter(
    admin: &Admin,
    output: Output,
    resource: &Resource,
    changes: Vec<ConfigChange>,
    dry_run: bool,
) -> Result<ExitCode> {
    check_names(admin, resource, &changes).await?;
    let mut results = ItemResults::new(if dry_run { "can be changed" } else { "changed" });
    let enables_relay =
        changes.iter().any(|it| matches!(it, ConfigChange::Set(name, value) if relay::enables(name, value)));
    // A user who may not read the policies can still change them.
    let effects = policies::effects_of(admin, &changes).await.unwrap_or_default();

    for (altered, changed) in admin.alter_configs(vec![(resource.config_resource()?, changes)], dry_run).await? {
        if altered.name.is_empty() && changed.is_ok() {
            effects.selections.iter().for_each(|line| output.note(line));
            effects.warnings.iter().for_each(|line| warn(line));
        }
        if enables_relay && changed.is_ok() {
            match relay::OWN_TOPICS.contains(&&*altered.name) {
                true => warn("internal topics and _schemas ignore the relay's setting"),
                false => relay::advise(admin).await,
            }
        }
        results.add(output, &resource.label(), changed);
    }
    Ok(results.end(output))
}

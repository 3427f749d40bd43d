//! `milena quota`.

use std::process::ExitCode;

use anyhow::{Context, Result};
use milena_cli::connect;
use milena_cli::failure::{NotFound, usage};
use milena_cli::output::{Output, Table};
use milena_client::Admin;
use milena_client::admin::QuotaEntity;
use milena_operations::units::config_value;
use serde_json::json;

use super::ItemResults;

/// Arguments of `milena quota`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Lists the quotas of all entities, or of those that have the given parts.
    #[command(visible_alias = "ls")]
    List(Entity),
    /// Sets quotas of a user, a client id, both, or an address.
    Set {
        #[command(flatten)]
        entity: Entity,
        /// producer_byte_rate, consumer_byte_rate, request_percentage or controller_mutation_rate; for an address,
        /// connection_creation_rate.
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = quota)]
        quotas: Vec<(String, f64)>,
    },
    /// Deletes quotas.
    Delete {
        #[command(flatten)]
        entity: Entity,
        /// The quotas' keys [default: all of the entity]
        keys: Vec<String>,
    },
}

#[derive(clap::Args)]
struct Entity {
    /// A user's name, without `User:`.
    #[arg(long, value_name = "NAME", group = "users")]
    user: Option<String>,
    /// Every user without a quota of its own.
    #[arg(long, group = "users")]
    default_user: bool,
    /// A client id.
    #[arg(long, value_name = "ID", group = "clients")]
    client_id: Option<String>,
    /// Every client id without a quota of its own.
    #[arg(long, group = "clients")]
    default_client_id: bool,
    /// A client's address.
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = ["users", "clients"])]
    ip: Option<String>,
    /// Every address without a quota of its own.
    #[arg(long, conflicts_with_all = ["users", "clients", "ip"])]
    default_ip: bool,
}

impl Entity {
    fn given(&self) -> QuotaEntity {
        let parts = [
            (self.user.as_deref(), self.default_user),
            (self.client_id.as_deref(), self.default_client_id),
            (self.ip.as_deref(), self.default_ip),
        ];
        milena_operations::quotas::entity(parts).expect("the flags of a name and of its default conflict")
    }

    fn required(&self) -> Result<QuotaEntity> {
        let entity = Some(self.given()).filter(|entity| !entity.is_empty());
        entity.ok_or_else(|| usage!("expected --user, --client-id, --ip, or a default such as --default-user"))
    }
}

fn quota(text: &str) -> Result<(String, f64), &'static str> {
    let parsed = text
        .split_once('=')
        .and_then(|(key, value)| Some((key.to_owned(), config_value(key, value).ok()?.parse::<f64>().ok()?)));
    parsed.filter(|(_, value)| value.is_finite()).ok_or("expected key=number, such as producer_byte_rate=1048576")
}

/// Runs one of the quota commands.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let output = arguments.at.output();
    arguments.at.with_admin(async |admin| match &arguments.command {
        Command::List(filter) => list(admin, output, &filter.given()).await.context("listing quotas"),
        Command::Set { entity, quotas } => {
            let changes: Vec<_> = quotas.iter().map(|(key, value)| (key.as_str(), Some(*value))).collect();
            Ok(alter(admin, output, &entity.required()?, &changes, "set").await)
        }
        Command::Delete { entity, keys } => delete(admin, output, &entity.required()?, keys).await,
    })
}

pub(super) fn label(entity: &QuotaEntity) -> String {
    let parts = entity.iter().rev().map(|(kind, name)| match name {
        Some(name) => format!("{kind} {name}"),
        None => format!("default {kind}"),
    });
    parts.collect::<Vec<_>>().join(", ")
}

async fn list(admin: &Admin, output: Output, filter: &QuotaEntity) -> Result<ExitCode> {
    let mut table = Table::new(["entity", "key", "value"]);
    for (entity, quotas) in admin.describe_client_quotas(filter).await? {
        let entity = if output.is_table() { json!(label(&entity)) } else { json!(entity) };
        for (key, value) in quotas {
            let value = value.to_string().parse::<i64>().map_or(json!(value), Into::into);
            table.row([entity.clone(), json!(key), value]);
        }
    }
    output.table(&table);
    Ok(ExitCode::SUCCESS)
}

async fn delete(admin: &Admin, output: Output, entity: &QuotaEntity, keys: &[String]) -> Result<ExitCode> {
    let all = admin.describe_client_quotas(entity).await.context("listing quotas")?;
    let existing = all.get(entity).ok_or_else(|| NotFound(format!("{} has no quotas", label(entity))))?;
    if let Some(key) = keys.iter().find(|key| !existing.contains_key(*key)) {
        return Err(NotFound(format!("{} has no quota {key}", label(entity))).into());
    }
    let deleted = existing.keys().filter(|key| keys.is_empty() || keys.contains(key));
    let changes: Vec<_> = deleted.map(|key| (key.as_str(), None)).collect();
    Ok(alter(admin, output, entity, &changes, "deleted").await)
}

async fn alter(
    admin: &Admin,
    output: Output,
    entity: &QuotaEntity,
    changes: &[(&str, Option<f64>)],
    verb: &'static str,
) -> ExitCode {
    let keys: Vec<_> = changes.iter().map(|(key, _)| *key).collect();
    let mut results = ItemResults::new(verb);
    let outcome = admin.alter_client_quotas(entity, changes, false).await;
    results.add(output, &format!("{} of {}", keys.join(", "), label(entity)), outcome);
    results.end(output)
}

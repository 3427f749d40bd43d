//! `milena acl`.

use std::net::IpAddr;
use std::process::ExitCode;

use anyhow::{Context, Result};
use milena_acl::{Acls, CLUSTER_NAME, Decision, Identity, Operation, ResourceType};
use milena_cli::failure::usage;
use milena_cli::output::{Output, Table, warn};
use milena_cli::{acl_resources, connect};
use milena_client::Admin;
use milena_client::admin::{Acl, AclFilter, AclOperation, AclPatternType, AclPermission, AclResourceType};
use milena_operations::acls::{for_authorizer, label, warning, word};
use milena_operations::lockout::AccessChange;
use milena_protocol::ErrorCode;
use serde_json::json;

use super::{ItemResults, lockout};

/// Arguments of `milena acl`.
#[derive(clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    at: connect::Arguments,
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Lists ACLs. For a resource, it includes the prefixes and wildcards that match it.
    #[command(visible_alias = "ls")]
    List {
        /// Only the ACLs with exactly this principal.
        #[arg(value_parser = principal)]
        principal: Option<String>,
        #[command(flatten)]
        resource: Resource,
    },
    /// Allows or denies operations on a resource.
    Add(Entries),
    /// Deletes the ACLs that `add` creates from the same arguments.
    Delete(Entries),
    /// Shows which ACL allows or denies an operation.
    Explain(Question),
}

#[derive(clap::Args)]
#[group(multiple = false)]
struct Resource {
    /// A topic.
    #[arg(long, value_name = "NAME")]
    topic: Option<String>,
    /// A group.
    #[arg(long, value_name = "NAME")]
    group: Option<String>,
    /// A transactional id.
    #[arg(long, value_name = "ID")]
    transactional_id: Option<String>,
    /// The cluster.
    #[arg(long)]
    cluster: bool,
}

#[derive(clap::Args)]
struct Entries {
    /// Such as User:alice, or User:* for everyone.
    #[arg(value_parser = principal)]
    principal: String,
    /// Such as read, write, describe, create, alter-configs or all.
    #[arg(required = true, value_delimiter = ',', value_parser = operation)]
    operations: Vec<AclOperation>,
    #[command(flatten)]
    resource: Resource,
    /// Treat the resource's name as a prefix. Without it, the name * matches all.
    #[arg(long, conflicts_with = "cluster")]
    prefix: bool,
    /// The client's address, or a CIDR block.
    #[arg(long, default_value = "*")]
    host: String,
    /// Deny instead of allow.
    #[arg(long)]
    deny: bool,
    #[command(flatten)]
    lockout: lockout::Arguments,
}

#[derive(clap::Args)]
struct Question {
    /// Such as User:alice.
    #[arg(value_parser = principal)]
    principal: String,
    /// Such as read or write.
    #[arg(value_parser = operation)]
    operation: AclOperation,
    #[command(flatten)]
    resource: Resource,
    /// The client's address.
    #[arg(long, default_value = "127.0.0.1")]
    host: IpAddr,
}

fn principal(text: &str) -> Result<String, &'static str> {
    text.contains(':').then(|| text.to_owned()).ok_or("expected a type and a name, such as User:alice")
}

pub(super) fn operation(name: &str) -> Result<AclOperation, &'static str> {
    let known = AclOperation::from_name(name).filter(|operation| *operation != AclOperation::ANY);
    known.ok_or("expected an operation, such as read, write, describe or alter-configs")
}

impl Resource {
    fn given(&self) -> Option<(AclResourceType, &str)> {
        let flags = [
            (AclResourceType::TOPIC, self.topic.as_deref()),
            (AclResourceType::GROUP, self.group.as_deref()),
            (AclResourceType::TRANSACTIONAL_ID, self.transactional_id.as_deref()),
            (AclResourceType::CLUSTER, self.cluster.then_some(CLUSTER_NAME)),
        ];
        flags.into_iter().find_map(|(kind, name)| Some((kind, name?)))
    }

    fn required(&self) -> Result<(AclResourceType, &str)> {
        self.given().ok_or_else(|| usage!("expected --topic, --group, --transactional-id or --cluster"))
    }

    /// Selects the ACLs that apply to the resource, or all without one.
    fn filter(&self) -> AclFilter {
        self.given().map_or_else(AclFilter::default, |(resource_type, name)| AclFilter {
            resource_type,
            resource_name: Some(name.to_owned()),
            pattern_type: AclPatternType::MATCH,
            ..AclFilter::default()
        })
    }
}

impl Entries {
    fn acls(&self) -> Result<Vec<Acl>> {
        let (resource_type, name) = self.resource.required()?;
        let host = self.host.parse().map_or_else(|_| self.host.clone(), milena_acl::Acl::host_of);
        let acl = |&operation| Acl {
            resource_type,
            resource_name: name.to_owned(),
            pattern_type: if self.prefix { AclPatternType::PREFIXED } else { AclPatternType::LITERAL },
            principal: self.principal.clone(),
            host: host.clone(),
            operation,
            permission: if self.deny { AclPermission::DENY } else { AclPermission::ALLOW },
        };
        Ok(self.operations.iter().map(acl).collect())
    }
}

/// Runs one of the ACL commands.
pub fn run(arguments: &Arguments) -> Result<ExitCode> {
    let output = arguments.at.output();
    arguments.at.with_admin(async |admin| match &arguments.command {
        Command::List { principal, resource } => {
            let filter = AclFilter { principal: principal.clone(), ..resource.filter() };
            output.table(&table(&admin.describe_acls(&filter).await.context("listing ACLs")?));
            Ok(ExitCode::SUCCESS)
        }
        Command::Add(entries) => add(admin, output, entries).await,
        Command::Delete(entries) => delete(admin, output, entries).await,
        Command::Explain(question) => explain(admin, output, question).await,
    })
}

fn table<'a>(acls: impl IntoIterator<Item = &'a Acl>) -> Table {
    let mut table = Table::new(["permission", "principal", "operation", "resource", "pattern", "name", "host"]);
    for acl in acls {
        table.row([
            json!(word(acl.permission)),
            json!(acl.principal),
            json!(word(acl.operation)),
            json!(word(acl.resource_type)),
            json!(word(acl.pattern_type)),
            json!(acl.resource_name),
            json!(acl.host),
        ]);
    }
    table
}

fn check_operation(kind: AclResourceType, operation: AclOperation) -> Result<()> {
    let valid = acl_resources::operations(kind);
    if valid.contains(&operation) {
        return Ok(());
    }
    let valid: Vec<_> = valid.iter().map(word).collect();
    Err(usage!("{}: the operations on a {} are {}", word(operation), word(kind), valid.join(", ")))
}

async fn add(admin: &Admin, output: Output, entries: &Entries) -> Result<ExitCode> {
    let acls = entries.acls()?;
    // The cluster accepts these ACLs, but they would never match.
    for Acl { resource_type, operation, host, .. } in &acls {
        check_operation(*resource_type, *operation)?;
        if host != "*" && !host.contains('/') && host.parse::<IpAddr>().is_err() {
            return Err(usage!("--host {host}: expected an IP address, a CIDR block or *"));
        }
    }
    entries.lockout.check(admin, &AccessChange { created_acls: acls.clone(), ..AccessChange::default() }).await?;

    acls.iter().filter_map(warning).for_each(|warning| warn(&warning));
    acl_resources::note_wildcards(&acls);
    let mut results = ItemResults::new("added");
    for (acl, outcome) in admin.create_acls(acls).await.context("adding ACLs")? {
        results.add(output, &label(&acl), outcome);
    }
    Ok(results.end(output))
}

async fn delete(admin: &Admin, output: Output, entries: &Entries) -> Result<ExitCode> {
    let acls = entries.acls()?;
    entries.lockout.check(admin, &AccessChange { deleted_acls: acls.clone(), ..AccessChange::default() }).await?;

    let filters = acls.iter().cloned().map(AclFilter::from).collect();
    let mut results = ItemResults::new("deleted");
    for (acl, (_, deleted)) in acls.iter().zip(admin.delete_acls(filters).await.context("deleting ACLs")?) {
        let outcome = match deleted {
            Ok(deleted) if deleted.is_empty() => Err(ErrorCode::RESOURCE_NOT_FOUND.into()),
            other => other.map(drop),
        };
        results.add(output, &label(acl), outcome);
    }
    Ok(results.end(output))
}

/// Decides with the authorizer's code. Its two settings cannot be read from a node, so the answer names them.
async fn explain(admin: &Admin, output: Output, question: &Question) -> Result<ExitCode> {
    let (kind, name) = question.resource.required()?;
    check_operation(kind, question.operation)?;
    let kind = ResourceType::from_code(kind.0).context("unknown resource type")?;
    let operation = kind.operations().iter().find(|known| **known as i8 == question.operation.0);
    let operation = *operation.ok_or_else(|| usage!("all: expected a single operation"))?;
    let client = Identity { principal: question.principal.clone(), host: question.host.to_canonical() };

    let mut acls = admin.describe_acls(&question.resource.filter()).await.context("listing ACLs")?;
    let cluster_suffices = kind == ResourceType::Topic && matches!(operation, Operation::Create | Operation::Delete);
    if cluster_suffices {
        let filter = AclFilter { resource_type: AclResourceType::CLUSTER, ..AclFilter::default() };
        acls.extend(admin.describe_acls(&filter).await.context("listing ACLs")?);
    }
    let index: Acls = acls.iter().map(for_authorizer).collect();
    let on_cluster = cluster_suffices.then(|| index.decide(&client, operation, ResourceType::Cluster, CLUSTER_NAME));
    let (allowed, deciding, reason) = match (index.decide(&client, operation, kind, name), on_cluster) {
        (Decision::Allowed(acl), _) => (true, Some(acl), "an ACL allows it, and none denies it"),
        (_, Some(Decision::Allowed(acl))) => (true, Some(acl), "an ACL on the cluster allows it for every topic"),
        (Decision::Denied(acl), _) => (false, Some(acl), "an ACL denies it; only super.users are exempt"),
        (Decision::NoMatch, _) => (false, None, "none of the resource's ACLs allows it; only super.users are exempt"),
        (Decision::NoAcls, _) => {
            (false, None, "the resource has no ACLs; only super.users or allow.everyone.if.no.acl.found allow it")
        }
    };
    let shown = table(acls.iter().find(|acl| Some(&for_authorizer(acl)) == deciding));
    output.note(&format!("{} from {}: {reason}", if allowed { "allowed" } else { "denied" }, client.host));
    if !output.is_table() {
        output.value(&json!({ "allowed": allowed, "host": client.host, "reason": reason, "acl": shown.value()[0] }));
    } else if deciding.is_some() {
        output.table(&shown);
    }
    Ok(ExitCode::SUCCESS)
}

//! Names the permission that a denied command lacks, and the command that grants it. A denial has only the type of the
//! resource, so the operation follows from the command.

use milena_acl::Operation::{self, Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write};
use milena_acl::ResourceType::{self, Cluster, Group, Topic, TransactionalId};
use milena_client::admin::AclOperation;
use milena_client::{Client, Target};
use milena_operations::abbreviate;
use milena_operations::acls::word;
use milena_protocol::ErrorCode;
use milena_protocol::messages::DescribeClusterRequest;
use regex_lite::Regex;

use super::names;
use crate::client_settings::TRANSACTIONAL_ID;
use crate::connect::Connection;
use crate::invocation::{self, Invocation};
use crate::probe;

/// Stands for a name that the reader must fill in.
const PLACEHOLDER: &str = "NAME";

pub(super) fn advice(error: &anyhow::Error, code: ErrorCode) -> Option<String> {
    let invocation = invocation::current()?;
    let connection = &probe::reached()?.connection;
    let is_producer = ["produce", "perf produce", "perf e2e"].contains(&&*invocation.command);
    let (kind, names) = match code {
        ErrorCode::TOPIC_AUTHORIZATION_FAILED => (Topic, names::topics(error, invocation)),
        // A producer gets an id if it may write to any topic.
        ErrorCode::CLUSTER_AUTHORIZATION_FAILED if is_producer => (Topic, names::topics(error, invocation)),
        ErrorCode::CLUSTER_AUTHORIZATION_FAILED => (Cluster, Vec::new()),
        ErrorCode::GROUP_AUTHORIZATION_FAILED => (Group, names::groups(error, invocation)),
        ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED => (TransactionalId, transactional_ids(error, connection)),
        _ => return None,
    };

    let mut operations = needed(invocation, kind, &names).to_vec();
    if names::contexts(error).iter().any(|context| context.starts_with("the configs of ")) {
        operations = vec![DescribeConfigs];
    }
    if kind == Cluster && operations.len() > 1 {
        let granted = probe::run(|client| Box::pin(granted_on_cluster(client))).unwrap_or_default();
        operations.retain(|operation| granted & (1 << *operation as i8) == 0);
    }
    (!operations.is_empty()).then(|| describe(&operations, kind, &names, &principal(connection)))
}

/// The operations that a command needs on a resource. Read, Write, Delete and Alter imply Describe, and AlterConfigs
/// implies DescribeConfigs.
fn needed(invocation: &Invocation, kind: ResourceType, names: &[String]) -> &'static [Operation] {
    let is_argument = |id| invocation.values(id) == names;
    let executes = invocation.has("execute");
    let (command, subcommand) = invocation.command.split_once(' ').unwrap_or((&invocation.command, ""));
    match (command, subcommand, kind) {
        ("produce", _, Topic) if invocation.has("create") => &[Write, Create],
        ("produce", ..) | ("perf", "produce", _) => &[Write],
        ("perf", "e2e", Topic) => &[Read, Write],
        ("consume" | "perf", _, Topic | Group) => &[Read],

        ("topic", "create", Topic) if is_argument("like") => &[Describe, DescribeConfigs],
        ("topic", "create", Topic) => &[Create],
        ("topic", "copy" | "dump", Topic) if is_argument("topic") => &[Read, DescribeConfigs],
        ("topic", "copy" | "load", Topic) => &[Create, Read, Write, AlterConfigs],
        ("topic", "copy" | "load", Group) => &[Read],
        ("topic", "describe", Topic) => &[Describe, DescribeConfigs],
        ("topic", "alter", Topic) if !invocation.has("partitions") => &[Describe, AlterConfigs],
        ("topic", "alter", Topic) => &[Alter],
        ("topic", "alter", Cluster) => &[Alter, AlterConfigs],
        ("topic", "redrive", Topic) if is_argument("topic") => &[Read],
        ("topic", "redrive", Topic) if names.iter().any(|it| it.ends_with(".returned")) => &[Read, Write, Create],
        ("topic", "redrive", Topic) => &[Read, Write],
        ("topic", "redrive", TransactionalId) => &[Write],
        ("topic", "delete" | "delete-records", Topic) | ("group", "delete" | "delete-offsets", Group) => &[Delete],

        ("group", "copy", Group) if is_argument("from") => &[Describe],
        ("group", "reset" | "copy", Topic | Group) if executes => &[Read],
        ("group", "delete-offsets", Topic) | ("txn", "producers" | "abort", Topic) => &[Read],

        ("config", "describe", _) | ("quota" | "policy", "list", _) => &[DescribeConfigs],
        ("config" | "quota", ..) | ("cluster", "cordon" | "uncordon", _) => &[AlterConfigs],
        ("acl", "add" | "delete", _) | ("user", "set" | "delete", _) => &[Alter],
        ("txn", "abort", Cluster) | ("cluster", "unregister", _) => &[Alter],
        ("cluster", "recover", Cluster) if executes => &[Alter],

        ("mirror", "list" | "describe" | "verify", Cluster) => &[Describe],
        ("mirror", _, Cluster) => &[Alter],
        // A move of replicas sets a throttle on the brokers and the topics.
        ("cluster", _, Cluster) if executes => &[Alter, AlterConfigs],
        ("cluster", _, Topic) if executes => &[Describe, AlterConfigs],
        ("cluster", "" | "describe" | "log-dirs" | "features", _) => &[Describe],
        ("cluster" | "doctor" | "apply" | "export" | "mirror", _, Cluster | Topic | Group) => {
            &[Describe, DescribeConfigs]
        }
        _ => &[Describe],
    }
}

/// A bit for each operation. There is none without Describe.
pub(crate) async fn granted_on_cluster(client: Client) -> Option<i32> {
    let request = DescribeClusterRequest { include_cluster_authorized_operations: true, ..Default::default() };
    let call = client.call(Target::Any, &request).within(probe::TIMEOUT);
    call.read(|response| Ok(response.cluster_authorized_operations.max(0))).await.ok()
}

fn transactional_ids(error: &anyhow::Error, connection: &Connection) -> Vec<String> {
    let contexts = names::contexts(error);
    let named = contexts.iter().find_map(|context| context.strip_prefix("transactional id "));
    let own = connection.withheld_transactional_id.as_deref().or(connection.property(TRANSACTIONAL_ID));
    Vec::from_iter(named.or(own).map(str::to_owned))
}

/// The principal that a broker gives to this login by default. It maps certificates, tickets and tokens by its own rules.
fn principal(connection: &Connection) -> String {
    let login = connection.property("sasl.jaas.config").filter(|login| !login.contains("tokenauth"));
    let user = Regex::new(r#"\susername\s*=\s*"([^"\\]+)""#).expect("the expression is valid");
    let user = login.and_then(|login| user.captures(login)?.get(1));
    let name = match &*connection.property("security.protocol").unwrap_or("PLAINTEXT").to_ascii_uppercase() {
        "PLAINTEXT" => "ANONYMOUS",
        "SSL" => PLACEHOLDER,
        _ => user.map_or(PLACEHOLDER, |user| user.as_str()),
    };
    format!("User:{name}")
}

fn describe(operations: &[Operation], kind: ResourceType, names: &[String], principal: &str) -> String {
    let (noun, flag) = match kind {
        Topic => ("topic", "--topic"),
        Group => ("group", "--group"),
        TransactionalId => ("transactional id", "--transactional-id"),
        _ => ("cluster", "--cluster"),
    };
    let (resource, option) = match names {
        [] if kind == Cluster => ("the cluster".to_owned(), flag.to_owned()),
        [] => (format!("each {noun} that it uses"), format!("{flag} {PLACEHOLDER}")),
        // In an ACL, it would stand for all names.
        [name] if name == "*" => (format!("{noun} {name}"), format!("{flag} {PLACEHOLDER}")),
        [name] if name.starts_with('-') => (format!("{noun} {name}"), format!("{flag}={}", quoted(name))),
        [name] => (format!("{noun} {name}"), format!("{flag} {}", quoted(name))),
        _ => (format!("the {noun}s {}", abbreviate(names)), format!("{flag} {PLACEHOLDER}")),
    };

    let titles = Vec::from_iter(operations.iter().map(|it| format!("{it:?}"))).join(" and ");
    let words = Vec::from_iter(operations.iter().map(|it| word(AclOperation(*it as i8)))).join(",");
    format!(
        "The command needs {titles} on {resource}. An administrator can grant that with `milena acl add {} {words} \
         {option}`, and find an ACL that denies it with `milena acl explain`.",
        quoted(principal)
    )
}

/// A name as one word of a shell.
pub(crate) fn quoted(name: &str) -> String {
    let is_plain = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "._-:/@".contains(c));
    if is_plain { name.to_owned() } else { format!("'{}'", name.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_one_word_in_the_suggested_command() {
        let advice = describe(&[Read], Group, &["-a'; $(b)".to_owned()], "User:c d");
        assert!(advice.contains(r"`milena acl add 'User:c d' read --group='-a'\''; $(b)'`"), "{advice}");
    }
}

//! kafka-acls.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal};
use std::process::ExitCode;

use milena_acl::CLUSTER_NAME;
use milena_cli::acl_resources;
use milena_cli::output::{escape, print, warn};
use milena_client::Admin;
use milena_client::admin::{Acl, AclFilter, AclOperation, AclPatternType, AclPermission, AclResourceType};
use milena_kafka_tools::jopt_simple::{Flag, Options};
use milena_kafka_tools::{JavaException, ToolError, end, java, read_with, reject_combination};

use super::with_admin;

const ABOUT: &str = "This tool helps to manage acls on kafka.";

const FLAGS: &[Flag] = &[
    Flag::switch("add", "Add ACLs."),
    Flag::value("allow-host", "The address of the allowed principals. (default: *)"),
    Flag::value("allow-principal", "A principal to allow, such as User:alice or User:*."),
    Flag::value("bootstrap-controller", "The controllers to connect to."),
    Flag::value("bootstrap-server", "The brokers to connect to."),
    Flag::switch("cluster", "The cluster as a resource."),
    Flag::optional("command-config", "A properties file with client configs."),
    Flag::switch("consumer", "Read and Describe on the topics, and Read on the groups."),
    Flag::value("delegation-token", "A delegation token as a resource, or *."),
    Flag::value("deny-host", "The address of the denied principals. (default: *)"),
    Flag::value("deny-principal", "A principal to deny."),
    Flag::switch("force", "Remove without asking."),
    Flag::value("group", "A group as a resource, or *."),
    Flag::switch("help", "Print usage information."),
    Flag::switch("idempotent", "With --producer, IdempotentWrite on the cluster too."),
    Flag::switch("list", "List the ACLs of the given resources, or all."),
    Flag::value("operation", "An operation, such as Read, Write or AlterConfigs. (default: All)"),
    Flag::optional("principal", "List only the ACLs of this principal."),
    Flag::switch("producer", "Write and Describe on the topics and transactional ids, and Create on the topics."),
    Flag::switch("remove", "Remove ACLs; without a principal, all of the given resources."),
    Flag::value(
        "resource-pattern-type",
        "LITERAL or PREFIXED; to list or remove, also ANY or MATCH. (default: LITERAL)",
    ),
    Flag::value("topic", "A topic as a resource, or *."),
    Flag::value("transactional-id", "A transactional id as a resource, or *."),
    Flag::value("user-principal", "A user as a resource."),
    Flag::switch("version", "Display Kafka version."),
];

const RESOURCES: [(&str, AclResourceType); 5] = [
    ("topic", AclResourceType::TOPIC),
    ("group", AclResourceType::GROUP),
    ("transactional-id", AclResourceType::TRANSACTIONAL_ID),
    ("delegation-token", AclResourceType::DELEGATION_TOKEN),
    ("user-principal", AclResourceType::USER),
];

/// The operations that an option stands for, by resource type.
const ROLES: [(&str, AclResourceType, &[AclOperation]); 5] = [
    ("producer", AclResourceType::TOPIC, &[AclOperation::WRITE, AclOperation::DESCRIBE, AclOperation::CREATE]),
    ("producer", AclResourceType::TRANSACTIONAL_ID, &[AclOperation::WRITE, AclOperation::DESCRIBE]),
    ("idempotent", AclResourceType::CLUSTER, &[AclOperation::IDEMPOTENT_WRITE]),
    ("consumer", AclResourceType::TOPIC, &[AclOperation::READ, AclOperation::DESCRIBE]),
    ("consumer", AclResourceType::GROUP, &[AclOperation::READ]),
];

/// A resource pattern, or a filter for patterns.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Pattern<'a>(AclResourceType, &'a str, AclPatternType);

type ByPattern<'a> = BTreeMap<Pattern<'a>, BTreeSet<Acl>>;

impl<'a> Pattern<'a> {
    fn of(acl: &'a Acl) -> Self {
        Self(acl.resource_type, &acl.resource_name, acl.pattern_type)
    }

    fn filter(&self) -> AclFilter {
        let Self(resource_type, name, pattern_type) = *self;
        AclFilter { resource_type, resource_name: Some(name.to_owned()), pattern_type, ..AclFilter::default() }
    }

    fn text(&self) -> String {
        format!("ResourcePattern(resourceType={}, name={}, patternType={})", self.0, escape(self.1), self.2)
    }
}

/// Runs the tool.
pub(crate) fn run(arguments: &[String]) -> ExitCode {
    end(execute(arguments), FLAGS, |exception| {
        let (message, text) = exception.caught();
        print(&format!("Error while executing ACL command: {message}\n{text}\n"));
        1
    })
}

fn execute(arguments: &[String]) -> Result<(), ToolError> {
    let options = read_with(&[], FLAGS, ABOUT, arguments)?;
    check(&options)?;
    let patterns = patterns(&options)?;
    if options.has("list") {
        let principals = principals(&options, "principal")?;
        return with_admin(&options, async |admin| list(admin, &patterns, &principals).await);
    }
    let requested = requested(&options, patterns)?;
    if options.has("remove") {
        return remove(&options, requested);
    }
    let message = "You must specify one of: --allow-principal, --deny-principal when trying to add ACLs.";
    reject_if(requested.values().any(BTreeSet::is_empty), message)?;
    with_admin(&options, async |admin| add(admin, requested).await)
}

fn reject_if(is_invalid: bool, message: &str) -> Result<(), ToolError> {
    if is_invalid { Err(ToolError::Usage(message.to_owned())) } else { Ok(()) }
}

fn check(options: &Options) -> Result<(), ToolError> {
    let has = |name| options.has(name);
    let one = if has("bootstrap-server") { "Only one" } else { "One" };
    let message = format!("{one} of --bootstrap-server or --bootstrap-controller must be specified");
    reject_if(has("bootstrap-server") == has("bootstrap-controller"), &message)?;
    let actions = ["list", "add", "remove"].into_iter().filter(|action| options.has(action)).count();
    reject_if(actions != 1, "Command must include exactly one action: --list, --add, --remove. ")?;
    let for_changes = ["producer", "consumer", "allow-host", "allow-principal", "deny-host", "deny-principal"];
    reject_combination(options, "list", &for_changes)?;
    for role in ["producer", "consumer"] {
        reject_combination(options, role, &["operation", "deny-principal", "deny-host"])?;
    }
    reject_if(has("principal") && !has("list"), "The --principal option is only available if --list is set")?;
    reject_if(has("producer") && !has("topic"), "With --producer you must specify a --topic")?;
    reject_if(has("idempotent") && !has("producer"), "The --idempotent option is only available if --producer is set")?;
    let has_unused = !has("producer") && (has("cluster") || has("transactional-id"));
    reject_if(
        has("consumer") && (!has("topic") || !has("group") || has_unused),
        "With --consumer you must specify a --topic and a --group and no --cluster or --transactional-id option should \
         be specified.",
    )
}

fn patterns(options: &Options) -> Result<Vec<Pattern<'_>>, ToolError> {
    let name = options.value("resource-pattern-type")?.unwrap_or("literal");
    let pattern_type = AclPatternType::from_name(name).ok_or_else(|| {
        let message = format!("Cannot parse argument '{name}' of option resource-pattern-type");
        JavaException::new("joptsimple.OptionArgumentConversionException", message)
    })?;
    reject_if(
        options.has("add") && [AclPatternType::ANY, AclPatternType::MATCH].contains(&pattern_type),
        &format!("A '--resource-pattern-type' value of '{pattern_type}' is not valid when adding acls."),
    )?;
    let mut patterns = Vec::new();
    for (flag, kind) in RESOURCES {
        // Kafka trims all other names.
        let names = options.values(flag).into_iter().map(|it| if flag == "transactional-id" { it } else { it.trim() });
        patterns.extend(names.map(|name| Pattern(kind, name, pattern_type)));
    }
    if options.has("idempotent") || (options.has("cluster") && pattern_type == AclPatternType::LITERAL) {
        patterns.push(Pattern(AclResourceType::CLUSTER, CLUSTER_NAME, AclPatternType::LITERAL));
    }
    Ok(patterns)
}

fn principals<'o>(options: &'o Options, flag: &str) -> Result<BTreeSet<&'o str>, JavaException> {
    let principals = options.values(flag).into_iter().map(str::trim).collect::<BTreeSet<_>>();
    match principals.iter().find(|principal| !principal.contains(':')) {
        Some(text) => Err(JavaException::argument(format!(
            "expected a string in format principalType:principalName but got {text}"
        ))),
        None => Ok(principals),
    }
}

/// The trimmed values of an option, or else its default.
fn values_or<'o>(options: &'o Options, flag: &str, default: &'o str) -> Vec<&'o str> {
    if options.has(flag) { options.values(flag).into_iter().map(str::trim).collect() } else { vec![default] }
}

fn operations(options: &Options, kind: AclResourceType) -> Result<Vec<AclOperation>, ToolError> {
    if options.has("producer") || options.has("consumer") {
        let roles = ROLES.iter().filter(|(flag, resource, _)| options.has(flag) && *resource == kind);
        return Ok(roles.flat_map(|(_, _, operations)| operations.iter().copied()).collect());
    }
    let valid = acl_resources::operations(kind);
    let parse = |name| AclOperation::from_name(name).filter(|operation| valid.contains(operation));
    values_or(options, "operation", "all").into_iter().map(parse).collect::<Option<_>>().ok_or_else(|| {
        let valid: Vec<_> = valid.iter().map(ToString::to_string).collect();
        ToolError::Usage(format!("ResourceType {kind} only supports operations [{}]", valid.join(", ")))
    })
}

/// The ACLs to add or remove. A pattern has none if no principal is given.
fn requested<'o>(options: &Options, patterns: Vec<Pattern<'o>>) -> Result<ByPattern<'o>, ToolError> {
    let mut clients = Vec::new();
    for (flag, permission) in [("allow", AclPermission::ALLOW), ("deny", AclPermission::DENY)] {
        let hosts = values_or(options, &format!("{flag}-host"), "*");
        for principal in principals(options, &format!("{flag}-principal"))? {
            clients.extend(hosts.iter().map(|host| (principal, *host, permission)));
        }
    }
    reject_if(
        patterns.is_empty(),
        "You must provide at least one resource: --topic <topic> or --cluster or --group <group> or --delegation-token \
         <Delegation Token ID>",
    )?;
    let mut requested = ByPattern::new();
    for Pattern(resource_type, name, pattern_type) in patterns {
        for operation in operations(options, resource_type)? {
            let acls = clients.iter().map(|&(principal, host, permission)| {
                let [resource_name, principal, host] = [name, principal, host].map(str::to_owned);
                Acl { resource_type, resource_name, pattern_type, principal, host, operation, permission }
            });
            requested.entry(Pattern(resource_type, name, pattern_type)).or_default().extend(acls);
        }
    }
    Ok(requested)
}

fn entry(acl: &Acl) -> String {
    let (principal, host) = (escape(&acl.principal), escape(&acl.host));
    format!("(principal={principal}, host={host}, operation={}, permissionType={})", acl.operation, acl.permission)
}

fn lines<'a>(acls: impl IntoIterator<Item = &'a Acl>) -> String {
    acls.into_iter().map(|acl| ["\t", &entry(acl), "\n"].concat()).collect()
}

async fn list(admin: &Admin, patterns: &[Pattern<'_>], principals: &BTreeSet<&str>) -> Result<(), ToolError> {
    let mut all = BTreeSet::new();
    for filter in patterns.iter().map(Pattern::filter).chain(patterns.is_empty().then(AclFilter::default)) {
        all.extend(admin.describe_acls(&filter).await?);
    }
    let show = |acls: Vec<&Acl>| {
        for acls in acls.chunk_by(|one, other| Pattern::of(one) == Pattern::of(other)) {
            let pattern = Pattern::of(acls[0]).text();
            print(&format!("Current ACLs for resource `{pattern}`:\n{}\n", lines(acls.iter().copied())));
        }
    };
    if principals.is_empty() {
        show(all.iter().collect());
    }
    for principal in principals {
        print(&format!("ACLs for principal `{}`\n", escape(principal)));
        show(all.iter().filter(|acl| acl.principal == *principal).collect());
    }
    Ok(())
}

async fn add(admin: &Admin, requested: ByPattern<'_>) -> Result<(), ToolError> {
    for (pattern, mut acls) in requested {
        acls.iter().filter_map(milena_operations::acls::warning).for_each(|warning| warn(&warning));
        acl_resources::note_wildcards(&acls);
        for existing in admin.describe_acls(&pattern.filter()).await? {
            if acls.remove(&existing) {
                print(&format!("Acl (pattern={}, entry={}) already exists.\n", pattern.text(), entry(&existing)));
            }
        }
        if !acls.is_empty() {
            print(&format!("Adding ACLs for resource `{}`: \n {}\n", pattern.text(), lines(&acls)));
            admin.create_acls(acls.into_iter().collect()).await?.into_iter().try_for_each(|(_, created)| created)?;
        }
    }
    Ok(())
}

fn remove(options: &Options, requested: ByPattern<'_>) -> Result<(), ToolError> {
    let mut filters = Vec::new();
    for (pattern, acls) in requested {
        let (action, selected) = if acls.is_empty() {
            ("delete all ACLs for".to_owned(), vec![pattern.filter()])
        } else {
            (format!("remove ACLs: \n {} from", lines(&acls)), acls.into_iter().map(AclFilter::from).collect())
        };
        let question = format!("Are you sure you want to {action} resource filter `{}`? (y/n)\n", pattern.text());
        if options.has("force") || confirm(&question)? {
            filters.extend(selected);
        }
    }
    if filters.is_empty() {
        return Ok(());
    }
    with_admin(options, async |admin| {
        Ok(admin.delete_acls(filters).await?.into_iter().try_for_each(|(_, deleted)| deleted.map(drop))?)
    })
}

fn confirm(question: &str) -> Result<bool, JavaException> {
    print(question);
    if !io::stdin().is_terminal() {
        return Err(JavaException::new(java::IO_EXCEPTION, "Standard input is not a terminal; use --force"));
    }
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(|error| JavaException::new(java::IO_EXCEPTION, error.to_string()))?;
    Ok(answer.trim().eq_ignore_ascii_case("y"))
}

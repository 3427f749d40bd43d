//! The section `acls`. Its keys are the flags of `milena acl add`.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use milena_acl::CLUSTER_NAME;
use milena_client::Admin;
use milena_client::admin::{Acl, AclFilter, AclOperation, AclPatternType, AclPermission, AclResourceType};
use milena_operations::abbreviate;
use milena_operations::acls::{for_authorizer, word};
use milena_protocol::ErrorCode;
use milena_protocol::messages::DescribeClusterRequest;
use serde_json::{Value, json};

use super::plan::{Action, Change, Kind, Plan, Target};
use super::source::{Line, Problem};
use super::yaml::{Node, Parsed, each};
use crate::acl::operation;

const RESOURCES: [(&str, AclResourceType); 6] = [
    ("topic", AclResourceType::TOPIC),
    ("group", AclResourceType::GROUP),
    ("cluster", AclResourceType::CLUSTER),
    ("transactional_id", AclResourceType::TRANSACTIONAL_ID),
    ("delegation_token", AclResourceType::DELEGATION_TOKEN),
    ("user", AclResourceType::USER),
];

/// The line of each ACL.
pub(super) type Acls = BTreeMap<Acl, Line>;

pub(super) fn parse(section: &Node, problems: &mut Vec<Problem>) -> Acls {
    let items: Vec<Vec<_>> = each(section.items(), problems, parse_item);
    items.into_iter().flatten().collect()
}

fn parse_item(node: &Node) -> Parsed<Vec<(Acl, Line)>> {
    let resource_keys = RESOURCES.map(|(key, _)| key);
    node.check_keys(&[&["principal", "operations", "prefix", "host", "deny"], &resource_keys[..]].concat())?;
    let resources = Vec::from_iter(RESOURCES.iter().filter_map(|(key, kind)| Some((*kind, node.get(key)?))));
    let (resource_type, resource_name) = match resources[..] {
        [(kind, name)] if kind != AclResourceType::CLUSTER => (kind, name.string()?),
        [(kind, flag)] if flag.boolean()? => (kind, CLUSTER_NAME.to_owned()),
        _ => return Err(node.problem(format!("expected exactly one of {}", resource_keys.join(", ")))),
    };
    let acl = Acl {
        resource_type,
        resource_name,
        pattern_type: if node.flag("prefix")? { AclPatternType::PREFIXED } else { AclPatternType::LITERAL },
        principal: node.required("principal")?.string()?,
        host: node.get("host").map_or(Ok("*".to_owned()), Node::string)?,
        operation: AclOperation::ALL,
        permission: if node.flag("deny")? { AclPermission::DENY } else { AclPermission::ALLOW },
    };
    // CreateAcls cannot validate without creating.
    if let Some(defect) = for_authorizer(&acl).defect() {
        return Err(node.problem(defect));
    }
    let operations = node.required("operations")?;
    if operations.one_or_many().is_empty() {
        return Err(operations.problem("the list is empty"));
    }
    let with_operation = |item: &Node| {
        let name = item.text()?;
        let operation = operation(name).map_err(|cause| item.problem(format!("{name:.50}: {cause}")))?;
        node.line.charge(size_of::<Acl>() + acl.principal.len() + acl.resource_name.len() + acl.host.len())?;
        Ok((Acl { operation, ..acl.clone() }, node.line))
    };
    operations.one_or_many().iter().map(with_operation).collect()
}

/// `None` if the cluster has no authorizer.
async fn read(admin: &Admin) -> Result<Option<BTreeSet<Acl>>> {
    match admin.describe_acls(&AclFilter::default()).await {
        Err(error) if error.code() == Some(ErrorCode::SECURITY_DISABLED) => Ok(None),
        acls => Ok(Some(acls?.into_iter().collect::<BTreeSet<_>>())),
    }
}

pub(super) async fn compare(admin: &Admin, wanted: &Acls, plan: &mut Plan) -> Result<()> {
    let Some(existing) = read(admin).await? else {
        let cause = "the cluster has no authorizer; ACLs need authorizer.class.name in the settings of every node";
        plan.problems.extend(wanted.values().min().map(|line| Problem::at(*line, cause)));
        return Ok(());
    };
    let mut result = existing.iter().chain(wanted.keys()).collect::<BTreeSet<_>>();
    let mut mismatches = Vec::new();
    for (acl, line) in wanted.iter().filter(|(acl, _)| !existing.contains(acl)) {
        mismatches.extend(for_authorizer(acl).mismatch().map(|cause| (*line, cause)));
        plan.changes.push(Change::new(Action::Create, Target::Acl(acl.clone()), Some(*line)));
    }
    mismatches.sort_unstable();
    mismatches.dedup();
    // Not errors, because clusters accept such ACLs, and so exports have them.
    plan.warnings
        .extend(mismatches.iter().map(|(line, cause)| format!("the ACL on line {line} may never match: {cause}")));
    let mut unlisted =
        Vec::from_iter(existing.iter().filter(|acl| !wanted.contains_key(acl) && plan.prunes(Kind::Acls)));
    // An Allow must not outlive the Deny that limits it.
    unlisted.sort_by_key(|acl| acl.permission == AclPermission::DENY);
    for acl in unlisted {
        result.remove(acl);
        plan.changes.push(Change::new(Action::Delete, Target::Acl(acl.clone()), None));
    }
    let after = administrators(result);
    if after != administrators(&existing) {
        plan.warnings.push(format!("afterwards, ACLs can be changed by {after}"));
    }
    Ok(())
}

/// Describes the principals with Alter on the cluster. A client can read neither its own principal nor `super.users`.
fn administrators<'a>(acls: impl IntoIterator<Item = &'a Acl>) -> String {
    let mut acls = Vec::from_iter(acls.into_iter().filter(|acl| acl.resource_type == AclResourceType::CLUSTER));
    if acls.is_empty() {
        return "super.users only, unless allow.everyone.if.no.acl.found is set".to_owned();
    }
    acls.retain(|acl| [AclOperation::ALTER, AclOperation::ALL].contains(&acl.operation));
    let name = |acl: &&Acl| {
        if acl.host == "*" { acl.principal.clone() } else { format!("{} from {}", acl.principal, acl.host) }
    };
    let names = |permission| acls.iter().filter(|acl| acl.permission == permission).map(name).collect::<BTreeSet<_>>();
    let allowed = String::from_iter(names(AclPermission::ALLOW).iter().map(|name| format!(", {name}")));
    match &*abbreviate(names(AclPermission::DENY)) {
        "" => format!("super.users{allowed} only"),
        denied => format!("super.users{allowed} only, and not by {denied}"),
    }
}

/// Whether the caller is known to lack the right to change ACLs, users and replicas.
pub(super) async fn is_denied(admin: &Admin) -> bool {
    let request = DescribeClusterRequest { include_cluster_authorized_operations: true, ..Default::default() };
    let call = admin.client().call(milena_client::Target::Any, &request);
    let operations = call.read(|response| Ok(response.cluster_authorized_operations)).await;
    operations.is_ok_and(|bits| bits >= 0 && bits & (1 << AclOperation::ALTER.0) == 0)
}

pub(super) async fn export(admin: &Admin) -> Result<Option<Value>> {
    let Some(acls) = read(admin).await? else { return Ok(None) };
    let mut grouped = BTreeMap::<_, Vec<String>>::new();
    for acl in acls {
        let operation = word(acl.operation);
        grouped
            .entry((acl.principal.clone(), Acl { operation: AclOperation::ALL, ..acl }))
            .or_default()
            .push(operation);
    }
    let mut items = Vec::new();
    for ((principal, acl), operations) in grouped {
        let (key, kind) =
            RESOURCES.into_iter().find(|(_, kind)| *kind == acl.resource_type).context("unknown resource type")?;
        let name = if kind == AclResourceType::CLUSTER { json!(true) } else { json!(acl.resource_name) };
        let mut item = vec![("principal", json!(principal)), (key, name)];
        item.extend((acl.pattern_type == AclPatternType::PREFIXED).then_some(("prefix", json!(true))));
        item.extend((acl.host != "*").then_some(("host", json!(acl.host))));
        item.extend((acl.permission == AclPermission::DENY).then_some(("deny", json!(true))));
        item.push(("operations", json!(operations)));
        items.push(Value::from_iter(item));
    }
    Ok(Some(items.into()))
}

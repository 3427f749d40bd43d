//! Who will have access to the copies, and to the target's own topics.

use std::collections::BTreeSet;

use milena_client::Admin;
use milena_client::admin::{Acl, AclFilter, AclPatternType, AclResourceType};
use milena_protocol::ErrorCode;

use super::Plan;
use crate::abbreviate;
use crate::acls::label;
use crate::mirror::MirrorError;

/// Adds the number of ACLs, and the obstacles and warnings that concern them.
pub(super) async fn check(
    target: &Admin,
    source: &Admin,
    plan: &mut Plan,
    own_topics: &BTreeSet<String>,
    needs_authorizer: bool,
) -> Result<(), MirrorError> {
    let on_cluster = AclFilter { resource_type: AclResourceType::CLUSTER, ..Default::default() };
    match target.describe_acls(&on_cluster).await {
        Err(error) if error.code() != Some(ErrorCode::SECURITY_DISABLED) => return Err(error.into()),
        Err(_) if needs_authorizer => plan.obstacles.push(
            "the source restricts access, but this cluster has no authorizer, so all of its clients could read the \
             copies; set authorizer.class.name, or pass --allow-no-authorizer"
                .to_owned(),
        ),
        _ => {}
    }
    if !plan.mirror.copies_acls {
        return Ok(());
    }
    let mut acls = match source.describe_acls(&AclFilter::default()).await {
        Ok(acls) => acls,
        Err(error) => {
            let obstacle = match error.code() {
                Some(ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
                    "the source denies Describe on the cluster, which --acls needs"
                }
                Some(ErrorCode::SECURITY_DISABLED) => "the source has no authorizer; leave out --acls",
                _ => return Err(MirrorError::Source(error)),
            };
            plan.obstacles.push(obstacle.to_owned());
            return Ok(());
        }
    };
    acls.retain(|acl| acl.resource_type != AclResourceType::CLUSTER);
    acls.sort();
    plan.acls = acls.len();
    warn_of_effects(target, plan, &acls, own_topics).await
}

/// `acls` are the source's, sorted.
async fn warn_of_effects(
    target: &Admin,
    plan: &mut Plan,
    acls: &[Acl],
    own_topics: &BTreeSet<String>,
) -> Result<(), MirrorError> {
    let mut local = target.describe_acls(&AclFilter::default()).await?;
    local.retain(|acl| acl.resource_type != AclResourceType::CLUSTER && acls.binary_search(acl).is_err());
    local.sort();
    if !local.is_empty() {
        let local = abbreviate(local.iter().map(label));
        plan.local_acls = Some(format!("these ACLs stay, although the source lacks them or has revoked them: {local}"));
    }
    for same in acls.chunk_by(|one, other| resource(one) == resource(other)) {
        let topics = abbreviate(covered(&same[0], own_topics));
        if !topics.is_empty() {
            let name = &same[0].resource_name;
            let principals = abbreviate(same.iter().map(|acl| &acl.principal).collect::<BTreeSet<_>>());
            plan.warnings.push(format!(
                "the ACLs on `{name}` for {principals} also apply to this cluster's own topics: {topics}"
            ));
        }
    }
    let logins = target.list_scram_credentials().await?.into_iter().map(|it| it.user).collect::<BTreeSet<_>>();
    let users = acls.iter().filter_map(|acl| acl.principal.strip_prefix("User:")).collect::<BTreeSet<_>>();
    let unknown =
        Vec::from_iter(users.into_iter().filter(|user| !["*", "ANONYMOUS"].contains(user) && !logins.contains(*user)));
    if !unknown.is_empty() {
        plan.warnings
            .push(format!("these users have ACLs, but no SCRAM login in this cluster: {}", unknown.join(", ")));
    }
    Ok(())
}

fn resource(acl: &Acl) -> (AclResourceType, AclPatternType, &str) {
    (acl.resource_type, acl.pattern_type, &acl.resource_name)
}

fn covered<'t>(acl: &Acl, topics: &'t BTreeSet<String>) -> Vec<&'t String> {
    match resource(acl) {
        (AclResourceType::TOPIC, AclPatternType::PREFIXED, prefix) => {
            topics.range(prefix.to_owned()..).take_while(|name| name.starts_with(prefix)).collect()
        }
        (AclResourceType::TOPIC, _, "*") => topics.iter().collect(),
        (AclResourceType::TOPIC, _, name) => topics.get(name).into_iter().collect(),
        _ => Vec::new(),
    }
}

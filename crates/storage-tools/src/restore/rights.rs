//! Names the rights that a cluster has after a restore, although the last state of its source had revoked them.

use std::collections::BTreeSet;

use milena_client::admin::{Acl, AclOperation, AclPatternType, AclPermission, AclResourceType};
use milena_operations::acls::label;
use milena_operations::enumerate;
use milena_remote::backup::{AclBackup, Backup};

/// The ACLs that decide about the rights after a restore.
pub(crate) struct Rights<'a> {
    /// Those that the cluster has.
    pub existing: &'a BTreeSet<Acl>,
    /// Those that it gets from the backup.
    pub restored: &'a BTreeSet<Acl>,
    /// The last backup of the source, and of each cluster that has gone on with its ACLs.
    pub latest: &'a [&'a Backup],
}

impl Rights<'_> {
    /// Leaves out the ACLs that are not `relevant`.
    pub(crate) fn warnings(&self, relevant: impl Fn(&Acl) -> bool) -> Vec<String> {
        let latest = Vec::from_iter(self.latest.iter().map(|backup| acls_of(backup)));
        let is_lacked = |acl: &&Acl| latest.iter().any(|acls| !acls.contains(*acl));

        let revoked = self.restored.iter().filter(is_lacked);
        let kept = self.existing.difference(self.restored).filter(|acl| acl.permission == AclPermission::ALLOW);
        let denials = latest.iter().flatten().filter(|acl| acl.permission == AclPermission::DENY);
        let denials = denials.filter(|acl| !self.existing.contains(*acl) && !self.restored.contains(*acl));

        let lists = [
            ("newer backups lack these ACLs, which the restore brings back", revoked.collect::<BTreeSet<_>>()),
            (
                "this cluster keeps these ACLs, which the newest backup lacks",
                kept.filter(is_lacked).collect::<BTreeSet<_>>(),
            ),
            ("the newest backup has these ACLs, which this cluster does not get", denials.collect::<BTreeSet<_>>()),
        ];
        let lists =
            lists.map(|(title, acls)| (title, enumerate(acls.into_iter().filter(|it| relevant(it)).map(label))));
        lists.iter().filter(|(_, acls)| !acls.is_empty()).map(|(title, acls)| format!("{title}: {acls}")).collect()
    }
}

pub(crate) fn acls_of(backup: &Backup) -> BTreeSet<Acl> {
    backup.acls.iter().map(acl).collect()
}

/// The topic that an ACL names in full.
pub(crate) fn named_topic(acl: &Acl) -> Option<&str> {
    let is_literal = acl.resource_type == AclResourceType::TOPIC && acl.pattern_type == AclPatternType::LITERAL;
    is_literal.then_some(&*acl.resource_name)
}

pub(crate) fn applies_to_topic(acl: &Acl, topic: &str) -> bool {
    let is_prefix = acl.resource_type == AclResourceType::TOPIC && acl.pattern_type == AclPatternType::PREFIXED;
    named_topic(acl).is_some_and(|name| name == topic || name == "*")
        || (is_prefix && topic.starts_with(&acl.resource_name))
}

fn acl(acl: &AclBackup) -> Acl {
    Acl {
        resource_type: AclResourceType(acl.resource_type),
        resource_name: acl.resource_name.clone(),
        pattern_type: AclPatternType(acl.pattern_type),
        principal: acl.principal.clone(),
        host: acl.host.clone(),
        operation: AclOperation(acl.operation),
        permission: AclPermission(acl.permission_type),
    }
}

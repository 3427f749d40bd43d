//! Names the ALLOWs that this cluster has and the source lacks. The plan of a promotion cannot ask the source itself.

use std::collections::BTreeSet;

use milena_client::admin::{AclOperation, AclPatternType, AclResourceType};
use milena_metadata::Acls;
use milena_protocol::messages::incremental_alter_configs_request::CopiedAcl;

use super::notices::{Kind, Notices};

pub(super) const CLUSTER: i8 = 4;
pub(super) const ALLOW: i8 = 3;

/// Replaces the notices. Call it once the copies are those of `source`.
pub(super) fn note(source: &[CopiedAcl<'_>], local: &Acls, notices: &Notices) {
    let at_source = source
        .iter()
        .filter(|it| it.permission_type == ALLOW)
        .map(|it| (&*it.principal, it.operation, it.resource_type, it.pattern_type, &*it.resource_name, &*it.host))
        .collect::<BTreeSet<_>>();
    let allows = local
        .iter()
        .filter(|(_, it)| it.permission_type == ALLOW && it.resource_type != CLUSTER)
        .map(|(_, it)| (&*it.principal, it.operation, it.resource_type, it.pattern_type, &*it.resource_name, &*it.host))
        .collect::<BTreeSet<_>>();

    notices.clear(&[Kind::AclLocal]);
    for &(principal, operation, kind, pattern, name, host) in allows.difference(&at_source) {
        let right =
            format_args!("{} on {} {}", AclOperation(operation), AclPatternType(pattern), AclResourceType(kind));
        let detail =
            format!("the source lacks or has revoked the ALLOW of {right} {name} from {host}, which stays here");
        notices.add(Kind::AclLocal, principal, detail);
    }
}

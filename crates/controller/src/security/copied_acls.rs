//! The ACLs that a mirror copies. No record has a field for an owner, so the first half of such an ACL's id derives from
//! the mirror.

use std::collections::{BTreeMap, BTreeSet};

use md5::{Digest, Md5};
use milena_acl::{Acl, ResourceType};
use milena_config::mirror::Mirror;
use milena_io::Rng;
use milena_metadata::Image;
use milena_protocol::messages::RemoveAccessControlEntryRecord;
use milena_protocol::messages::incremental_alter_configs_request::CopiedAcl;
use milena_protocol::{ErrorCode, Uuid};

use super::acls::{check_acl, record};
use crate::error::ApiError;
use crate::view::{Records, View};

const MAX_ACLS: usize = 200_000;
const PREFIX_BYTES: usize = 8;

/// Replaces the mirror's ACLs. One that exists with another owner keeps that owner.
pub(crate) fn replace(
    view: View<'_>,
    mirror: &Mirror,
    copied: &[CopiedAcl<'_>],
    rng: &mut dyn Rng,
) -> Result<Records, ApiError> {
    let mut missing = wanted(view, copied)?;
    let prefix = id_prefix(mirror);

    // An ACL that exists is not missing. One of this mirror's that is no longer wanted is removed.
    let mut records = Records::new();
    for (id, acl) in view.work.scan(view.image.acls().iter()) {
        let is_wanted = missing.remove(&**acl);
        if !is_wanted && id.as_bytes().starts_with(&prefix) {
            records.push(RemoveAccessControlEntryRecord { id }.into());
        }
    }

    for acl in missing {
        let mut id = Uuid::random(|bytes| rng.fill(bytes)).to_bytes();
        id[..PREFIX_BYTES].copy_from_slice(&prefix);
        records.push(record(Uuid::from_bytes(id), acl));
    }
    Ok(records)
}

/// The source's ACLs that this cluster should have, which excludes those on the cluster itself. An ALLOW that
/// cannot be stored here is left out too, so that it does not hold back revocations. Such a DENY is an error,
/// because without it the others would allow too much.
fn wanted(view: View<'_>, copied: &[CopiedAcl<'_>]) -> Result<BTreeSet<Acl>, ApiError> {
    if copied.len() > MAX_ACLS {
        return Err(ApiError::new(ErrorCode::POLICY_VIOLATION, format!("A mirror copies at most {MAX_ACLS} ACLs.")));
    }

    let mut wanted = BTreeSet::new();
    for it in copied.iter().filter(|it| ResourceType::from_code(it.resource_type) != Some(ResourceType::Cluster)) {
        let acl = Acl {
            resource_type: it.resource_type,
            resource_name: it.resource_name.to_string(),
            pattern_type: it.pattern_type,
            principal: it.principal.to_string(),
            host: it.host.to_string(),
            operation: it.operation,
            permission_type: it.permission_type,
        };
        match check_acl(view, acl) {
            Ok(acl) => {
                wanted.insert(acl);
            }
            Err(_) if it.permission_type == Acl::ALLOW => {}
            Err(ApiError { code, message }) => {
                let cause = message.unwrap_or_default();
                let acl = format!("{} on {}", it.principal, it.resource_name);
                return Err(ApiError::new(code, format!("The source's DENY for {acl} cannot be copied: {cause}")));
            }
        }
    }
    Ok(wanted)
}

/// Those of `acls` that a mirror has copied, ascending by id.
pub(super) fn among<'a>(image: &Image, acls: &'a BTreeSet<Acl>) -> BTreeMap<Uuid, &'a Acl> {
    let mirrors = image.configs().cluster().map(Mirror::all).unwrap_or_default();
    let prefixes: Vec<_> = mirrors.values().map(id_prefix).collect();
    let existing = acls.iter().flat_map(|acl| image.acls().ids_of(acl).map(move |id| (id, acl)));
    existing.filter(|(id, _)| prefixes.iter().any(|it| id.as_bytes().starts_with(it))).collect()
}

/// A later mirror of the same name takes the ACLs over only if it has the same source.
fn id_prefix(mirror: &Mirror) -> [u8; PREFIX_BYTES] {
    let digest = Md5::digest(format!("{}.{}", mirror.name, mirror.cluster_id));
    std::array::from_fn(|index| digest[index])
}

//! CreateAcls and DeleteAcls. v2: flexible. v3: the resource type User.

use std::collections::BTreeSet;

use milena_acl::{Acl, AclFilter, AclSearch};
use milena_io::Rng;
use milena_protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use milena_protocol::messages::create_acls_response::{AclCreationResult, CreateAclsResponse};
use milena_protocol::messages::delete_acls_response::{DeleteAclsFilterResult, DeleteAclsMatchingAcl};
use milena_protocol::messages::{
    AccessControlEntryRecord, DeleteAclsRequest, DeleteAclsResponse, RemoveAccessControlEntryRecord,
};
use milena_protocol::{ErrorCode, MetadataRecord, Uuid};

use super::copied_acls;
use crate::error::ApiError;
use crate::limits::{MAX_RECORDS, check_records};
use crate::view::{Records, View};

/// Limit on the ACLs in a DeleteAcls response, where an ACL appears once for each filter that matches it.
const MAX_MATCHES: usize = 10 * MAX_RECORDS;
/// Limit on the log lines for one CreateAcls request.
const MAX_WARNINGS: usize = 50;

/// Handles a CreateAcls request. Each ACL succeeds or fails independently, and one that exists succeeds.
pub(crate) fn create_acls(
    view: View<'_>,
    request: &CreateAclsRequest<'_>,
    rng: &mut dyn Rng,
) -> Result<(Records, CreateAclsResponse<'static>), ErrorCode> {
    check_count(view, request.creations.len())?;

    let mut new = BTreeSet::new();
    let mut results = Vec::with_capacity(request.creations.len());
    for creation in &request.creations {
        match check(view, creation) {
            Ok(acl) => {
                new.insert(acl);
                results.push(AclCreationResult::default());
            }
            Err(error) => results.push(AclCreationResult { error_code: error.code.0, error_message: error.message }),
        }
    }

    // A copied ACL becomes a local one, which the source cannot revoke.
    let mut records = Records::new();
    for (id, acl) in copied_acls::among(view.image, &new) {
        records.push(RemoveAccessControlEntryRecord { id }.into());
        records.push(record(Uuid::random(|bytes| rng.fill(bytes)), acl.clone()));
    }

    new.retain(|acl| !view.image.acls().contains(acl));
    for (acl, cause) in new.iter().filter_map(|acl| Some((acl, acl.mismatch()?))).take(MAX_WARNINGS) {
        let Acl { principal, resource_name, host, .. } = acl;
        tracing::warn!(principal, name = resource_name, host, "a new ACL may never match: {cause}");
    }
    records.extend(new.into_iter().map(|acl| record(Uuid::random(|bytes| rng.fill(bytes)), acl)));

    check_records(&records).map_err(|error| error.code)?;
    Ok((records, CreateAclsResponse { results, ..Default::default() }))
}

pub(super) fn record(id: Uuid, acl: Acl) -> MetadataRecord<'static> {
    MetadataRecord::AccessControlEntry(AccessControlEntryRecord {
        id,
        resource_type: acl.resource_type,
        resource_name: acl.resource_name.into(),
        pattern_type: acl.pattern_type,
        principal: acl.principal.into(),
        host: acl.host.into(),
        operation: acl.operation,
        permission_type: acl.permission_type,
    })
}

fn check(view: View<'_>, creation: &AclCreation<'_>) -> Result<Acl, ApiError> {
    check_enabled(view)?;
    let acl = Acl {
        resource_type: creation.resource_type,
        resource_name: creation.resource_name.to_string(),
        pattern_type: creation.resource_pattern_type,
        principal: creation.principal.to_string(),
        host: creation.host.to_string(),
        operation: creation.operation,
        permission_type: creation.permission_type,
    };
    check_acl(view, acl)
}

pub(super) fn check_acl(view: View<'_>, acl: Acl) -> Result<Acl, ApiError> {
    if acl.has_cidr_host() && !view.image.features().metadata_version().supports_cidr_acls() {
        return Err(ApiError::new(ErrorCode::UNSUPPORTED_VERSION, "A CIDR host needs metadata.version 4.4-IV1."));
    }
    if let Some(message) = acl.defect() {
        return Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
    }
    Ok(acl)
}

/// Handles a DeleteAcls request. Each filter deletes all of its ACLs or none.
pub(crate) fn delete_acls<'v>(
    view: View<'v>,
    request: &'v DeleteAclsRequest<'_>,
) -> Result<(Records, DeleteAclsResponse<'v>), ErrorCode> {
    check_count(view, request.filters.len())?;

    let search = AclSearch::new(view.image.acls());
    let mut deletions = Deletions { search, deleted: BTreeSet::new(), matches: 0, rejected_matches: 0 };
    let mut filter_results = Vec::with_capacity(request.filters.len());
    for filter in &request.filters {
        filter_results.push(match deletions.add(view, filter.into()) {
            Ok(matching_acls) => DeleteAclsFilterResult { error_code: 0, error_message: None, matching_acls },
            Err(error) => DeleteAclsFilterResult {
                error_code: error.code.0,
                error_message: error.message,
                matching_acls: Vec::new(),
            },
        });
    }

    view.work.add(deletions.search.scanned() + deletions.matches + deletions.rejected_matches);

    let records = deletions.deleted.into_iter().map(|id| RemoveAccessControlEntryRecord { id }.into()).collect();
    Ok((records, DeleteAclsResponse { filter_results, ..Default::default() }))
}

/// The deletions of one request. Every filter is matched against the ACLs from before the request.
struct Deletions<'v> {
    search: AclSearch<'v>,
    deleted: BTreeSet<Uuid>,
    /// The number of ACLs in the response so far.
    matches: usize,
    /// The number of ACLs that were listed for filters which then failed.
    rejected_matches: usize,
}

impl<'v> Deletions<'v> {
    /// Deletes the ACLs that match a filter, and returns them.
    fn add(&mut self, view: View<'_>, filter: AclFilter<'v>) -> Result<Vec<DeleteAclsMatchingAcl<'v>>, ApiError> {
        check_enabled(view)?;
        if !filter.is_valid() {
            return Err(ApiError::new(ErrorCode::INVALID_REQUEST, "The filter has an unknown element."));
        }

        let found = self.search.find(filter);
        let count = found.count();
        if count > MAX_RECORDS || self.matches + count > MAX_MATCHES {
            return Err(too_many_deletions());
        }

        // The filter may still fit if earlier ones have deleted some of its ACLs. Only a limited number of such checks
        // may fail, because each visits all of the filter's ACLs.
        if self.deleted.len() + count > MAX_RECORDS && self.rejected_matches > MAX_MATCHES {
            return Err(too_many_deletions());
        }
        let found = found.to_vec();
        let additional = found.iter().filter(|(id, _)| !self.deleted.contains(id));
        if self.deleted.len() + additional.count() > MAX_RECORDS {
            self.rejected_matches += count;
            return Err(too_many_deletions());
        }

        self.matches += found.len();
        self.deleted.extend(found.iter().map(|(id, _)| *id));
        Ok(found.into_iter().map(|(_, acl)| matching(acl)).collect())
    }
}

fn too_many_deletions() -> ApiError {
    let message = format!("One request can delete at most {MAX_RECORDS} ACLs. Use narrower filters.");
    ApiError::new(ErrorCode::INVALID_REQUEST, message)
}

fn matching(acl: &Acl) -> DeleteAclsMatchingAcl<'_> {
    DeleteAclsMatchingAcl {
        error_code: 0,
        error_message: None,
        resource_type: acl.resource_type,
        resource_name: acl.resource_name.as_str().into(),
        pattern_type: acl.pattern_type,
        principal: acl.principal.as_str().into(),
        host: acl.host.as_str().into(),
        operation: acl.operation,
        permission_type: acl.permission_type,
    }
}

fn check_enabled(view: View<'_>) -> Result<(), ApiError> {
    if !view.config.has_authorizer() {
        return Err(ApiError::new(ErrorCode::SECURITY_DISABLED, "No Authorizer is configured."));
    }
    Ok(())
}

fn check_count(view: View<'_>, count: usize) -> Result<(), ErrorCode> {
    if count <= MAX_RECORDS {
        return Ok(());
    }
    check_enabled(view).map_err(|error| error.code)?;
    Err(ErrorCode::POLICY_VIOLATION)
}

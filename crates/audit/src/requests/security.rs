//! ACLs, SCRAM users and delegation tokens.

use std::collections::BTreeSet;

use milena_protocol::ErrorCode;
use milena_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, CreateAclsRequest, CreateAclsResponse,
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DeleteAclsRequest, DeleteAclsResponse,
    ExpireDelegationTokenRequest, ExpireDelegationTokenResponse, RenewDelegationTokenRequest,
    RenewDelegationTokenResponse,
};
use serde_json::{Value, json};

use super::{AuditedRequest, MAX_ENTRIES};
use crate::names;

const TOKEN: &str = "delegation_token";

/// Records an ACL, or a filter, which may lack texts.
fn record_acl(
    audited: &AuditedRequest,
    [resource_type, pattern_type, operation, permission]: [i8; 4],
    [name, principal, host]: [Option<&str>; 3],
    code: Option<i16>,
) {
    audited.record((names::resource_type(resource_type), name.unwrap_or_default()), code, &|| {
        json!({
            "pattern_type": names::pattern_type(pattern_type),
            "principal": principal,
            "host": host,
            "operation": names::operation(operation),
            "permission": names::permission(permission),
        })
    });
}

pub(super) fn create_acls(audited: &AuditedRequest) -> Option<()> {
    let request: CreateAclsRequest<'_> = audited.request()?;
    let response: CreateAclsResponse<'_> = audited.response();
    let mut codes = audited.codes(0, response.results.iter().map(|it| it.error_code).enumerate());
    for (index, it) in request.creations.iter().enumerate() {
        let kinds = [it.resource_type, it.resource_pattern_type, it.operation, it.permission_type];
        record_acl(audited, kinds, [&*it.resource_name, &it.principal, &it.host].map(Some), codes.take(index));
    }
    Some(())
}

/// One line for each deleted ACL, and for each filter that has failed.
pub(super) fn delete_acls(audited: &AuditedRequest) -> Option<()> {
    let request: DeleteAclsRequest<'_> = audited.request()?;
    let response: DeleteAclsResponse<'_> = audited.response();
    let mut codes = audited.codes(0, response.filter_results.iter().map(|it| it.error_code).enumerate());
    for (index, it) in request.filters.iter().enumerate() {
        let kinds = [it.resource_type_filter, it.pattern_type_filter, it.operation, it.permission_type];
        let texts = [&it.resource_name_filter, &it.principal_filter, &it.host_filter].map(Option::as_deref);
        record_acl(audited, kinds, texts, codes.take(index).filter(|code| *code != 0));
    }
    // Several filters may match one ACL.
    let mut seen = BTreeSet::new();
    for it in response.filter_results.iter().flat_map(|result| &result.matching_acls) {
        let kinds = [it.resource_type, it.pattern_type, it.operation, it.permission_type];
        let texts = [&*it.resource_name, &it.principal, &it.host].map(Some);
        record_acl(audited, kinds, texts, seen.insert((kinds, texts)).then_some(it.error_code));
    }
    Some(())
}

/// The controller rejects a second change of a user in one request.
pub(super) fn alter_users(audited: &AuditedRequest) -> Option<()> {
    let request: AlterUserScramCredentialsRequest<'_> = audited.request()?;
    let response: AlterUserScramCredentialsResponse<'_> = audited.response();
    let mut codes = audited.codes(0, response.results.iter().map(|it| (&it.user, it.error_code)));
    let deletions = request.deletions.iter().map(|it| (&it.name, "delete", it.mechanism));
    let upsertions = request.upsertions.iter().map(|it| (&it.name, "set", it.mechanism));
    for (name, operation, mechanism) in deletions.chain(upsertions) {
        audited.record(("user", name), codes.take(name), &|| json!({operation: names::scram_mechanism(mechanism)}));
    }
    Some(())
}

pub(super) fn create_token(audited: &AuditedRequest) -> Option<()> {
    let request: CreateDelegationTokenRequest<'_> = audited.request()?;
    let response: CreateDelegationTokenResponse<'_> = audited.response();
    audited.record((TOKEN, &response.token_id), Some(audited.code(response.error_code)), &|| {
        let renewers = request.renewers.iter().map(|it| format!("{}:{}", it.principal_type, it.principal_name));
        json!({
            "owner": format!("{}:{}", response.principal_type, response.principal_name),
            "renewers": Value::from_iter(renewers.take(MAX_ENTRIES)),
            "expiry_ms": response.expiry_timestamp_ms,
        })
    });
    Some(())
}

pub(super) fn renew_token(audited: &AuditedRequest) -> Option<()> {
    let request: RenewDelegationTokenRequest<'_> = audited.request()?;
    let response: RenewDelegationTokenResponse = audited.response();
    record_expiry(audited, &request.hmac, response.error_code, response.expiry_timestamp_ms);
    Some(())
}

pub(super) fn expire_token(audited: &AuditedRequest) -> Option<()> {
    let request: ExpireDelegationTokenRequest<'_> = audited.request()?;
    let response: ExpireDelegationTokenResponse = audited.response();
    record_expiry(audited, &request.hmac, response.error_code, response.expiry_timestamp_ms);
    Some(())
}

/// The request names a token by its password, so the id is looked up.
fn record_expiry(audited: &AuditedRequest, hmac: &[u8], code: i16, expiry_ms: i64) {
    // The scan takes time, which a client that may not use tokens must not cause.
    let is_allowed = code != ErrorCode::DELEGATION_TOKEN_REQUEST_NOT_ALLOWED.0;
    let secret = audited.actor.log.token_secret.as_ref().filter(|_| is_allowed);
    let found =
        secret.and_then(|secret| audited.image.delegation_tokens().iter().find(|(id, _)| secret.verifies(id, hmac)));
    let details = || json!({"owner": found.map(|(_, token)| &token.owner), "expiry_ms": expiry_ms});
    audited.record((TOKEN, found.map_or("", |(id, _)| id)), Some(audited.code(code)), &details);
}

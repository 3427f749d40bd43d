//! DescribeAcls, CreateAcls and DeleteAcls. v2: flexible. v3: the resource type User. The controller decides on changes.

use std::sync::Arc;

use milena_acl::{Acl, AclFilter, Operation};
use milena_api::{
    Access, Api, Call, Cost, Handler, HandlerFuture, ListenerKind, OwnedRequest, RequestError, ResponseBudget,
};
use milena_config::BrokerConfig;
use milena_metadata::Image;
use milena_net::Outgoing;
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::messages::describe_acls_response::{AclDescription, DescribeAclsResource, DescribeAclsResponse};
use milena_protocol::messages::{
    CreateAclsRequest, CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse, DescribeAclsRequest,
};
use milena_protocol::{ApiKey, ErrorCode};

use super::forwarded::forward_response;
use crate::forwarder::{Forwarder, RequestKind};

pub(in crate::handlers) const DESCRIBE: Api<Arc<MetadataCache>> = Api::new(
    ApiKey::DESCRIBE_ACLS,
    1..=3,
    ListenerKind::Broker,
    Access::Cluster(Operation::Describe),
    Cost::Admin,
    Handler::Now(|call, metadata, out| describe_acls(call, &metadata.image(), &metadata.config(), out)),
);
pub(in crate::handlers) const CREATE: Api<Arc<Forwarder>> =
    Api::forwarded(ApiKey::CREATE_ACLS, 1..=3, Handler::Later(create));
pub(in crate::handlers) const DELETE: Api<Arc<Forwarder>> =
    Api::forwarded(ApiKey::DELETE_ACLS, 1..=3, Handler::Later(delete));

/// Response budget charged per ACL or filter, in bytes.
const RESULT_BYTES: usize = 128;

/// Responds to DescribeAcls, sorted by resource.
///
/// # Errors
/// When the request is malformed.
pub fn describe_acls(
    call: &Call<'_>,
    image: &Image,
    config: &BrokerConfig,
    out: &mut Outgoing,
) -> Result<(), RequestError> {
    let request: DescribeAclsRequest<'_> = call.request()?;
    let filter = AclFilter::from(&request);
    check_codes(call, [filter.codes])?;
    if !config.has_authorizer() {
        let (error_code, error_message) =
            (ErrorCode::SECURITY_DISABLED.0, Some("No Authorizer is configured on the broker".into()));
        return call.respond(out, &DescribeAclsResponse { error_code, error_message, ..Default::default() });
    }
    let mut found: Vec<&Acl> = image.acls().matching(filter).map(|(_, acl)| acl).collect();
    found.sort_unstable();
    let resources = found.chunk_by(|one, next| pattern(one) == pattern(next)).map(|acls| {
        let (resource_type, name, pattern_type) = pattern(acls[0]);
        let acls = acls.iter().map(|acl| AclDescription {
            principal: acl.principal.as_str().into(),
            host: acl.host.as_str().into(),
            operation: acl.operation,
            permission_type: acl.permission_type,
        });
        DescribeAclsResource { resource_type, resource_name: name.into(), pattern_type, acls: acls.collect() }
    });
    call.respond(out, &DescribeAclsResponse { resources: resources.collect(), ..Default::default() })
}

fn pattern(acl: &Acl) -> (i8, &str, i8) {
    (acl.resource_type, &acl.resource_name, acl.pattern_type)
}

fn create(request: OwnedRequest, forwarder: Arc<Forwarder>) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let creations = call.request::<CreateAclsRequest<'_>>()?.creations.into_iter();
        check_codes(
            &call,
            creations.map(|it| [it.resource_type, it.resource_pattern_type, it.operation, it.permission_type]),
        )?;
        forward_response::<CreateAclsResponse<'_>>(&call, &forwarder.forward(&call, RequestKind::Write).await?)
    })
}

fn delete(request: OwnedRequest, forwarder: Arc<Forwarder>) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        check_codes(
            &call,
            call.request::<DeleteAclsRequest<'_>>()?.filters.iter().map(|it| AclFilter::from(it).codes),
        )?;
        forward_response::<DeleteAclsResponse<'_>>(&call, &forwarder.forward(&call, RequestKind::Write).await?)
    })
}

/// Rejects too many items, and the code UNKNOWN, which Apache Kafka fails to parse.
fn check_codes(call: &Call<'_>, items: impl IntoIterator<Item = [i8; 4]>) -> Result<(), RequestError> {
    const UNKNOWN: i8 = 0;
    let mut budget = ResponseBudget::new(call.session);
    items.into_iter().try_for_each(|codes| {
        if codes.contains(&UNKNOWN) { Err(RequestError::UnknownElement) } else { budget.take(RESULT_BYTES) }
    })
}

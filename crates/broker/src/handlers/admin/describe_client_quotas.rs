//! DescribeClientQuotas (KIP-546). v1: flexible.

use std::sync::Arc;

use milena_api::{Access, Api, Call, Cost, Handler, ListenerKind, Operation, RequestError};
use milena_metadata::{ApiError, QuotaEntity};
use milena_net::Outgoing;
use milena_peers::metadata_cache::MetadataCache;
use milena_protocol::messages::describe_client_quotas_request::{ComponentData, DescribeClientQuotasRequest};
use milena_protocol::messages::describe_client_quotas_response::{
    DescribeClientQuotasResponse, EntityData, EntryData, ValueData,
};
use milena_protocol::{ApiKey, ErrorCode};

/// Returns the quotas of the entities that match a filter.
pub(in crate::handlers) const API: Api<Arc<MetadataCache>> = Api::new(
    ApiKey::DESCRIBE_CLIENT_QUOTAS,
    0..=1,
    ListenerKind::Broker,
    Access::Cluster(Operation::DescribeConfigs),
    Cost::Admin,
    Handler::Now(handle),
);

/// The values of `MatchType`.
const EXACT: i8 = 0;
const DEFAULT: i8 = 1;
const ANY: i8 = 2;

fn handle(call: &Call<'_>, metadata: &Arc<MetadataCache>, out: &mut Outgoing) -> Result<(), RequestError> {
    let (request, image): (DescribeClientQuotasRequest<'_>, _) = (call.request()?, metadata.image());
    if let Err(ApiError { code, message }) = check(&request.components) {
        let response = DescribeClientQuotasResponse {
            error_code: code.0,
            error_message: message,
            entries: None,
            ..Default::default()
        };
        return call.respond(out, &response);
    }
    let entries =
        image.client_quotas().iter().filter(|(entity, _)| matches(&request, entity)).map(|(entity, values)| {
            let parts = entity.iter().map(|(kind, name)| EntityData {
                entity_type: kind.into(),
                entity_name: name.as_ref().map(Into::into),
            });
            let values = values.iter().map(|(key, &value)| ValueData { key: key.into(), value });
            EntryData { entity: parts.collect(), values: values.collect() }
        });
    call.respond(out, &DescribeClientQuotasResponse { entries: Some(entries.collect()), ..Default::default() })
}

fn matches(filter: &DescribeClientQuotasRequest<'_>, entity: &QuotaEntity) -> bool {
    let has = |component: &ComponentData<'_>| {
        let name = entity.get(&*component.entity_type);
        name.is_some_and(|name| component.match_type == ANY || name.as_deref() == component.r#match.as_deref())
    };
    filter.components.iter().all(has) && (!filter.strict || entity.len() == filter.components.len())
}

fn check(components: &[ComponentData<'_>]) -> Result<(), ApiError> {
    let invalid = |message: String| Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
    let mut kinds = Vec::new();
    for component in components {
        match &*component.entity_type {
            "" => return invalid("Invalid empty entity type.".into()),
            kind if kinds.contains(&kind) => {
                return invalid(format!("Entity type {kind} cannot appear more than once in the filter."));
            }
            kind @ ("user" | "client-id" | "ip") => kinds.push(kind),
            kind => {
                return Err(ApiError::new(ErrorCode::UNSUPPORTED_VERSION, format!("Unsupported entity type {kind}")));
            }
        }
        match (component.match_type, &component.r#match) {
            (EXACT, Some(_)) | (DEFAULT | ANY, None) => {}
            (EXACT, None) => return invalid("An exact match needs a match string.".into()),
            (DEFAULT | ANY, Some(_)) => return invalid("Only an exact match takes a match string.".into()),
            (other, _) => return invalid(format!("Unknown match type {other}")),
        }
    }
    if kinds.contains(&"ip") && kinds.len() > 1 {
        return invalid("An IP filter cannot be combined with a user or a client id.".into());
    }
    Ok(())
}

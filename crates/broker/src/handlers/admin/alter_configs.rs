//! AlterConfigs. v1: throttling. v2: flexible. IncrementalAlterConfigs. v1: flexible.
//!
//! The broker checks each resource, changes its own log levels, and forwards the remaining resources to the controller.
//! A controller listener does the same for its own clients, with other checks.

mod check;
mod mirror;

use std::collections::HashMap;
use std::sync::Arc;

use milena_api::{Api, Call, Handler, HandlerFuture, OwnedRequest, RequestError, frame};
use milena_config::alter::Operation;
use milena_metadata::ApiError;
use milena_net::Outgoing;
use milena_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
    alter_configs_response, incremental_alter_configs_response,
};
use milena_protocol::{ApiKey, ErrorCode, Message, Reader, Writer};
use milena_types::BrokerId;

use super::forwarded::forward_response;
use crate::forwarder::{Forwarder, RequestKind};
use crate::guarded::{GuardedEnv, GuardedImage, GuardedMetadata};
use crate::handlers::services::{Readers, Schemas};
use check::{Alteration, Outcomes, RawEdit};

type State = (GuardedMetadata, Arc<Forwarder>, Readers, GuardedEnv, Schemas);

/// Replaces the configs of resources.
pub(in crate::handlers) const API: Api<State> = Api::forwarded(ApiKey::ALTER_CONFIGS, 0..=2, Handler::Later(serve));

/// Edits the configs of resources key by key, and this broker's log levels.
pub(in crate::handlers) const INCREMENTAL_API: Api<State> =
    Api::forwarded(ApiKey::INCREMENTAL_ALTER_CONFIGS, 0..=1, Handler::Later(serve));

/// This node's outcomes, and the body of the request for the controller if any resource is left. A body without
/// outcomes has a mirror's change.
type Checked = Result<(Outcomes, Option<Vec<u8>>), RequestError>;

/// Splits a request by the outcomes that `decide` returns for its resources and its `validate_only`.
fn split(call: &Call<'_>, decide: impl FnOnce(&[Alteration<'_>], bool) -> Outcomes) -> Checked {
    let (outcomes, remaining) = if call.header.key == ApiKey::ALTER_CONFIGS {
        legacy::split(call, decide)?
    } else {
        incremental::split(call, decide)?
    };
    if outcomes.is_empty() && mirror::has_change(call)? {
        return Ok((outcomes, Some(call.body.to_vec())));
    }
    Ok((outcomes, remaining))
}

/// Checks a request that a client has sent to the controller `node`, and changes that node's log levels. Returns the
/// outcomes so far, and the body of a request with the remaining resources.
///
/// # Errors
/// When the request is malformed.
pub fn check_controller_configs(call: &Call<'_>, image: &GuardedImage<'_>, node: BrokerId) -> Checked {
    // The resources beside a mirror's change are part of it, and the controller's thread checks them.
    if mirror::has_change(call)? {
        return Ok((Outcomes::new(), Some(call.body.to_vec())));
    }
    split(call, |alterations, validate_only| check::check_on_controller(alterations, image, node, validate_only))
}

/// Responds with this node's outcomes and those in the controller's response body, in the order of the request.
///
/// # Errors
/// When a message is malformed.
pub fn merge_config_results(
    call: &Call<'_>,
    outcomes: Outcomes,
    response: Option<&[u8]>,
) -> Result<Outgoing, RequestError> {
    if let Some(body) = response.filter(|_| outcomes.is_empty()) {
        return forward_response::<IncrementalAlterConfigsResponse<'_>>(call, body);
    }
    let respond = if call.header.key == ApiKey::ALTER_CONFIGS { legacy::respond } else { incremental::respond };
    frame(|out| respond(call, outcomes, response, out))
}

/// The checks run on a reader thread, because a value may refer to a file.
fn serve(request: OwnedRequest, state: State) -> HandlerFuture {
    let (metadata, forwarder, Readers(readers), env, Schemas(registry)) = state;
    Box::pin(async move {
        let caller = request.call().session.caller.clone();
        let checker = metadata.clone();
        let decide = move |all: &[Alteration<'_>], validate_only| {
            check::check_all(all, &caller, &checker, &env, registry.as_deref(), validate_only)
        };
        let checked = readers.call(move || (split(&request.call(), decide), request));
        let (checked, request) = checked.await.ok_or(RequestError::Abandoned)?;
        let (outcomes, remaining) = checked?;
        let response = match remaining {
            Some(_) if outcomes.is_empty() => Some(mirror::forward(&request.call(), &forwarder, &metadata).await?),
            Some(body) => {
                let call = Call { body: &body, ..request.call() };
                Some(forwarder.forward(&call, RequestKind::Write).await?)
            }
            None => None,
        };
        let merged = readers.call(move || merge_config_results(&request.call(), outcomes, response.as_deref()));
        merged.await.ok_or(RequestError::Abandoned)?
    })
}

/// Defines `split` and `respond` for one API. The messages of the two differ only in the operation of an edit.
macro_rules! steps {
    ($api:ident: $request:ident, $response:ident, $results:ident, $replaces:literal, |$config:ident| $operation:expr) => {
        mod $api {
            use super::*;

            pub(super) fn split(call: &Call<'_>, decide: impl FnOnce(&[Alteration<'_>], bool) -> Outcomes) -> Checked {
                let mut request: $request<'_> = call.request()?;
                let alterations = request.resources.iter().map(|resource| {
                    let edits = resource.configs.iter().map(|$config| RawEdit {
                        name: &$config.name,
                        operation: $operation,
                        value: $config.value.as_deref(),
                    });
                    let (kind, name) = (resource.resource_type, &resource.resource_name);
                    Alteration { kind, name, replaces: $replaces, edits: edits.collect() }
                });
                let outcomes = decide(&alterations.collect::<Vec<_>>(), request.validate_only);
                let mut decided = outcomes.iter();
                request.resources.retain(|_| decided.next().is_some_and(Option::is_none));

                // A mirror's change is dropped. It may reach the controller only with the checks of `mirror::forward`.
                let $request { resources, validate_only, .. } = request;
                #[allow(clippy::needless_update, reason = "only the incremental request has another field")]
                let request = $request { resources, validate_only, ..Default::default() };
                let mut body = Writer::new();
                request.encode(&mut body, call.header.version)?;
                Ok((outcomes, (!request.resources.is_empty()).then(|| body.into_bytes())))
            }

            pub(super) fn respond(
                call: &Call<'_>,
                outcomes: Outcomes,
                forwarded: Option<&[u8]>,
                out: &mut Outgoing,
            ) -> Result<(), RequestError> {
                let request: $request<'_> = call.request()?;
                let decode = |body| $response::decode(&mut Reader::new(body), call.header.version);
                let forwarded = forwarded.map(decode).transpose()?;
                let $response { throttle_time_ms, responses, .. } = forwarded.unwrap_or_default();
                let results: HashMap<_, _> =
                    responses.iter().map(|it| ((it.resource_type, &*it.resource_name), it)).collect();
                let merged = request.resources.into_iter().zip(outcomes).map(|(resource, outcome)| {
                    let (resource_type, resource_name) = (resource.resource_type, resource.resource_name);
                    if let (None, Some(&result)) = (&outcome, results.get(&(resource_type, &*resource_name))) {
                        return result.clone();
                    }
                    let ApiError { code, message } = outcome.unwrap_or(ApiError::code(ErrorCode::UNKNOWN_SERVER_ERROR));
                    let (error_code, error_message) = (code.0, message);
                    $results::AlterConfigsResourceResponse { error_code, error_message, resource_type, resource_name }
                });
                #[allow(clippy::needless_update, reason = "only the incremental response has another field")]
                let response = $response { throttle_time_ms, responses: merged.collect(), ..Default::default() };
                call.respond(out, &response)
            }
        }
    };
}

steps!(legacy: AlterConfigsRequest, AlterConfigsResponse, alter_configs_response, true, |config| Ok(Operation::Set));
steps!(
    incremental: IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
    incremental_alter_configs_response,
    false,
    |config| Operation::from_code(config.config_operation).ok_or(config.config_operation)
);

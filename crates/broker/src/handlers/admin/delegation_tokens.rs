//! The delegation token APIs (KIP-48). v2: flexible. v3 of Create and Describe: an owner other than the requester
//! (KIP-373). Brokers and controllers make the same checks, and the controller makes the changes.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use milena_acl::{Operation, ResourceType};
use milena_api::{
    Api, Call, Cost, Handler, HandlerFuture, ListenerKind, OwnedRequest, Principal, RequestError, ResponseBudget,
    TokenSecret, frame,
};
use milena_config::BrokerConfig;
use milena_metadata::DelegationToken;
use milena_net::Outgoing;
use milena_protocol::messages::describe_delegation_token_response::{
    DescribedDelegationToken, DescribedDelegationTokenRenewer,
};
use milena_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse, ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
    RenewDelegationTokenRequest, RenewDelegationTokenResponse,
};
use milena_protocol::{ApiKey, ErrorCode, Message, Reader};
use tokio::time::timeout;

use super::forwarded::forward_response;
use crate::forwarder::{Forwarder, RequestKind};
use crate::guarded::{GuardedImage, GuardedMetadata};

pub(in crate::handlers) const CREATE: Api<(Arc<Forwarder>, GuardedMetadata)> =
    Api::forwarded(ApiKey::CREATE_DELEGATION_TOKEN, 1..=3, Handler::Later(create));
pub(in crate::handlers) const RENEW: Api<Arc<Forwarder>> = forwarded(ApiKey::RENEW_DELEGATION_TOKEN, 2);
pub(in crate::handlers) const EXPIRE: Api<Arc<Forwarder>> = forwarded(ApiKey::EXPIRE_DELEGATION_TOKEN, 2);
pub(in crate::handlers) const DESCRIBE: Api<GuardedMetadata> = Api::per_resource(
    ApiKey::DESCRIBE_DELEGATION_TOKEN,
    1..=3,
    ListenerKind::Broker,
    Cost::Admin,
    Handler::Now(|call, metadata, out| {
        describe_tokens(call, &metadata.image(&call.session.caller), &metadata.config(), out)
    }),
);

const NOT_ALLOWED: ErrorCode = ErrorCode::DELEGATION_TOKEN_REQUEST_NOT_ALLOWED;
/// The timestamps in the response to a rejected request.
const NO_TIME: i64 = -1;
/// Limit on the wait for a new token. This broker may lag, or the token may already be removed.
const NEW_TOKEN_TIMEOUT: Duration = Duration::from_secs(1);

const fn forwarded(key: ApiKey, newest: i16) -> Api<Arc<Forwarder>> {
    Api::forwarded(key, 1..=newest, Handler::Later(forward))
}

fn create(request: OwnedRequest, (forwarder, metadata): (Arc<Forwarder>, GuardedMetadata)) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        if let Some(rejection) = reject_creation(&call)? {
            return Ok(rejection);
        }
        let body = forwarder.forward(&call, RequestKind::Write).await?;

        // The controller may have deleted the sender just before. Once this broker has the token, it has applied that
        // deletion too, which closes the connection before it gets the secret.
        let created = CreateDelegationTokenResponse::decode(&mut Reader::new(&body), call.header.version);
        if let Some(created) = created.ok().filter(|it| it.error_code == ErrorCode::NONE.0) {
            _ = timeout(NEW_TOKEN_TIMEOUT, metadata.await_token(&created.token_id)).await;
        }
        forward_response::<CreateDelegationTokenResponse<'_>>(&call, &body)
    })
}

fn forward(request: OwnedRequest, forwarder: Arc<Forwarder>) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        if let Some(rejection) = reject_token_change(&call)? {
            return Ok(rejection);
        }
        let body = forwarder.forward(&call, RequestKind::Write).await?;
        match call.header.key {
            ApiKey::RENEW_DELEGATION_TOKEN => forward_response::<RenewDelegationTokenResponse>(&call, &body),
            _ => forward_response::<ExpireDelegationTokenResponse>(&call, &body),
        }
    })
}

/// The principal, if it has authenticated with something other than a token.
fn allowed_principal<'a>(call: &Call<'a>) -> Option<&'a Principal> {
    call.session.principal.as_ref().filter(|it| !it.is_token && **it != Principal::ANONYMOUS)
}

/// The response to a request to create, renew or expire a token, if it must not reach the controller's engine.
///
/// # Errors
/// When the request is malformed.
pub fn reject_token_change(call: &Call<'_>) -> Result<Option<Outgoing>, RequestError> {
    macro_rules! check_connection {
        ($request:ident, $response:ident) => {{
            call.request::<$request<'_>>()?;
            let response = $response { error_code: NOT_ALLOWED.0, expiry_timestamp_ms: NO_TIME, ..Default::default() };
            allowed_principal(call).is_none().then(|| frame(|out| call.respond(out, &response))).transpose()
        }};
    }
    match call.header.key {
        ApiKey::CREATE_DELEGATION_TOKEN => reject_creation(call),
        ApiKey::RENEW_DELEGATION_TOKEN => check_connection!(RenewDelegationTokenRequest, RenewDelegationTokenResponse),
        ApiKey::EXPIRE_DELEGATION_TOKEN => {
            check_connection!(ExpireDelegationTokenRequest, ExpireDelegationTokenResponse)
        }
        _ => Ok(None),
    }
}

fn reject_creation(call: &Call<'_>) -> Result<Option<Outgoing>, RequestError> {
    let request: CreateDelegationTokenRequest<'_> = call.request()?;
    let requester = call.session.principal.as_ref().unwrap_or(&Principal::ANONYMOUS);
    let requester = (&*requester.kind, &*requester.name);
    let name = request.owner_principal_name.as_deref().filter(|name| !name.is_empty());
    let owner = request.owner_principal_type.as_deref().zip(name).unwrap_or(requester);
    let error = if name.is_some() && request.owner_principal_type.is_none() {
        ErrorCode::UNKNOWN_SERVER_ERROR
    } else if allowed_principal(call).is_none() {
        NOT_ALLOWED
    } else if owner != requester
        && let Err(denial) =
            call.session.caller.check(Operation::CreateTokens, ResourceType::User, &[owner.0, owner.1].join(":"))
    {
        // The engine checks this too. Here, as in Kafka, it takes precedence over an invalid renewer.
        denial
    } else if request.renewers.iter().any(|renewer| renewer.principal_type != "User") {
        ErrorCode::INVALID_PRINCIPAL_TYPE
    } else {
        return Ok(None);
    };
    let response = CreateDelegationTokenResponse {
        error_code: error.0,
        issue_timestamp_ms: NO_TIME,
        expiry_timestamp_ms: NO_TIME,
        max_timestamp_ms: NO_TIME,
        ..DelegationToken::empty_response(call.header.version, owner, requester)
    };
    frame(|out| call.respond(out, &response)).map(Some)
}

/// Responds to DescribeDelegationToken. A null list of owners means all. As in Kafka, an entry also matches requesters
/// and renewers.
///
/// # Errors
/// When the request is malformed or the response is too large.
pub fn describe_tokens(
    call: &Call<'_>,
    image: &GuardedImage<'_>,
    config: &BrokerConfig,
    out: &mut Outgoing,
) -> Result<(), RequestError> {
    let request: DescribeDelegationTokenRequest<'_> = call.request()?;
    let mut response = DescribeDelegationTokenResponse::default();
    let mut budget = ResponseBudget::new(call.session);
    let owners: Option<BTreeSet<_>> = request
        .owners
        .as_ref()
        .map(|all| all.iter().map(|it| (&*it.principal_type, &*it.principal_name)).collect::<BTreeSet<_>>());
    match (allowed_principal(call), TokenSecret::new(config.delegation_token_secret_key())) {
        (None, _) => response.error_code = NOT_ALLOWED.0,
        (_, None) => response.error_code = ErrorCode::DELEGATION_TOKEN_AUTH_DISABLED.0,
        (Some(principal), Some(secret)) => {
            for (id, token) in image.visible_tokens(format!("{}:{}", principal.kind, principal.name)) {
                if owners.as_ref().is_none_or(|owners| token.principals().any(|it| owners.contains(&split(it)))) {
                    token.principals().try_for_each(|name| budget.take_with_name(1, name))?;
                    response.tokens.push(described(id, token, &secret, call.header.version));
                }
            }
        }
    }
    call.respond(out, &response)
}

fn described<'a>(
    id: &'a str,
    token: &'a DelegationToken,
    secret: &TokenSecret,
    version: i16,
) -> DescribedDelegationToken<'a> {
    let principals = DelegationToken::empty_response(version, split(&token.owner), split(&token.requester));
    let renewers = token.renewers.iter().map(|renewer| {
        let (kind, name) = split(renewer);
        DescribedDelegationTokenRenewer { principal_type: kind.into(), principal_name: name.into() }
    });
    DescribedDelegationToken {
        principal_type: principals.principal_type,
        principal_name: principals.principal_name,
        token_requester_principal_type: principals.token_requester_principal_type,
        token_requester_principal_name: principals.token_requester_principal_name,
        issue_timestamp: token.issue_timestamp,
        expiry_timestamp: token.expiration_timestamp,
        max_timestamp: token.max_timestamp,
        token_id: id.into(),
        hmac: secret.hmac(id).into(),
        renewers: renewers.collect(),
    }
}

/// The type and the name of a stored principal.
fn split(principal: &str) -> (&str, &str) {
    principal.split_once(':').unwrap_or(("", principal))
}

//! Security APIs that fail as in Apache Kafka: SASL requests on a connection that does not expect them, and delegation
//! tokens without a secret key.

use std::borrow::Cow;
use std::future::ready;

use milena_acl::{Operation, ResourceType};
use milena_net::Outgoing;
use milena_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse, ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
    RenewDelegationTokenRequest, RenewDelegationTokenResponse, SaslAuthenticateRequest, SaslAuthenticateResponse,
    SaslHandshakeRequest, SaslHandshakeResponse,
};
use milena_protocol::{ApiKey, ErrorCode};

use milena_api::{Access, ListenerKind};
use milena_api::{Api, Handler, Route, frame};
use milena_api::{Call, Principal, RequestError};

/// SaslHandshake. Fails with ILLEGAL_SASL_STATE.
pub(in crate::handlers) const SASL_HANDSHAKE: Api<()> =
    Api::new(ApiKey::SASL_HANDSHAKE, 0..=1, ListenerKind::Broker, Access::PreAuth, Handler::Now(sasl_handshake));
/// SaslAuthenticate. Fails with ILLEGAL_SASL_STATE.
pub(in crate::handlers) const SASL_AUTHENTICATE: Api<()> =
    Api::new(ApiKey::SASL_AUTHENTICATE, 0..=2, ListenerKind::Broker, Access::PreAuth, Handler::Now(sasl_authenticate));
/// CreateDelegationToken. Always fails.
pub(in crate::handlers) const CREATE_DELEGATION_TOKEN: Api<()> = Api::per_resource(
    ApiKey::CREATE_DELEGATION_TOKEN,
    1..=3,
    ListenerKind::Broker,
    Handler::Now(create_token::<NOT_ALLOWED>),
);
/// RenewDelegationToken. Always fails.
pub(in crate::handlers) const RENEW_DELEGATION_TOKEN: Api<()> = Api::per_resource(
    ApiKey::RENEW_DELEGATION_TOKEN,
    1..=2,
    ListenerKind::Broker,
    Handler::Now(renew_token::<NOT_ALLOWED>),
);
/// ExpireDelegationToken. Always fails.
pub(in crate::handlers) const EXPIRE_DELEGATION_TOKEN: Api<()> = Api::per_resource(
    ApiKey::EXPIRE_DELEGATION_TOKEN,
    1..=2,
    ListenerKind::Broker,
    Handler::Now(expire_token::<NOT_ALLOWED>),
);
/// DescribeDelegationToken. Always fails.
pub(in crate::handlers) const DESCRIBE_DELEGATION_TOKEN: Api<()> =
    Api::per_resource(ApiKey::DESCRIBE_DELEGATION_TOKEN, 1..=3, ListenerKind::Broker, Handler::Now(describe_tokens));

/// The same APIs for the clients of a controller listener.
pub fn controller_security_routes<S>() -> impl Iterator<Item = Route<S>> {
    let tokens = [CREATE_DELEGATION_TOKEN, RENEW_DELEGATION_TOKEN, EXPIRE_DELEGATION_TOKEN, DESCRIBE_DELEGATION_TOKEN];
    [SASL_HANDSHAKE, SASL_AUTHENTICATE].into_iter().chain(tokens).map(|mut api| {
        api.spec.listener = ListenerKind::Controller;
        api.route()
    })
}

/// A controller's handlers of the requests that brokers forward. The broker has allowed a token request, so it fails
/// because the controller has no secret key.
pub fn forwarded_security_routes<S>() -> [Route<S>; 3] {
    const DISABLED: i16 = ErrorCode::DELEGATION_TOKEN_AUTH_DISABLED.0;
    macro_rules! route {
        ($api:ident, $respond:expr) => {{
            let handler =
                Handler::Later(|request, ()| Box::pin(ready(frame(|out| $respond(&request.call(), &(), out)))));
            Api::per_resource($api.spec.key, $api.spec.versions, ListenerKind::Controller, handler).route()
        }};
    }
    [
        route!(CREATE_DELEGATION_TOKEN, create_token::<DISABLED>),
        route!(RENEW_DELEGATION_TOKEN, renew_token::<DISABLED>),
        route!(EXPIRE_DELEGATION_TOKEN, expire_token::<DISABLED>),
    ]
}

const NOT_ALLOWED: i16 = ErrorCode::DELEGATION_TOKEN_REQUEST_NOT_ALLOWED.0;
/// First version in which a token's owner can differ from the requester.
const FIRST_OWNER_VERSION: i16 = 3;
/// The timestamps in a response without a token.
const NO_TIME: i64 = -1;

fn sasl_handshake(call: &Call<'_>, (): &(), out: &mut Outgoing) -> Result<(), RequestError> {
    call.request::<SaslHandshakeRequest<'_>>()?;
    call.respond(out, &SaslHandshakeResponse { error_code: ErrorCode::ILLEGAL_SASL_STATE.0, ..Default::default() })
}

fn sasl_authenticate(call: &Call<'_>, (): &(), out: &mut Outgoing) -> Result<(), RequestError> {
    call.request::<SaslAuthenticateRequest<'_>>()?;
    let message = "SaslAuthenticate request received after successful authentication";
    let response = SaslAuthenticateResponse {
        error_code: ErrorCode::ILLEGAL_SASL_STATE.0,
        error_message: Some(message.into()),
        ..Default::default()
    };
    call.respond(out, &response)
}

/// An authenticated client may use the token APIs, and learns that they are disabled.
fn token_error(call: &Call<'_>, if_anonymous: i16) -> i16 {
    let is_anonymous = call.session.principal == Some(Principal::ANONYMOUS);
    if is_anonymous { if_anonymous } else { ErrorCode::DELEGATION_TOKEN_AUTH_DISABLED.0 }
}

fn create_token<const CODE: i16>(call: &Call<'_>, (): &(), out: &mut Outgoing) -> Result<(), RequestError> {
    let request: CreateDelegationTokenRequest<'_> = call.request()?;
    let caller = call.session.principal.as_ref().unwrap_or(&Principal::ANONYMOUS);
    let (caller, code) = ((&*caller.kind, &*caller.name), ErrorCode(token_error(call, CODE)));
    let owner_name = request.owner_principal_name.as_deref().filter(|name| !name.is_empty());
    let (error, owner) = match (owner_name, request.owner_principal_type.as_deref()) {
        (None, _) => (code, caller),
        (Some(name), Some(kind)) if code.0 != NOT_ALLOWED && (kind, name) != caller => {
            let allowed =
                call.session.caller.check(Operation::CreateTokens, ResourceType::User, &format!("{kind}:{name}"));
            (allowed.err().unwrap_or(code), (kind, name))
        }
        (Some(name), Some(kind)) => (code, (kind, name)),
        (Some(_), None) => (ErrorCode::UNKNOWN_SERVER_ERROR, caller),
    };
    let requester = if call.header.version < FIRST_OWNER_VERSION { ("", "") } else { caller };
    let response = CreateDelegationTokenResponse {
        error_code: error.0,
        principal_type: Cow::Borrowed(owner.0),
        principal_name: Cow::Borrowed(owner.1),
        token_requester_principal_type: requester.0.into(),
        token_requester_principal_name: requester.1.into(),
        issue_timestamp_ms: NO_TIME,
        expiry_timestamp_ms: NO_TIME,
        max_timestamp_ms: NO_TIME,
        ..Default::default()
    };
    call.respond(out, &response)
}

fn renew_token<const CODE: i16>(call: &Call<'_>, (): &(), out: &mut Outgoing) -> Result<(), RequestError> {
    call.request::<RenewDelegationTokenRequest<'_>>()?;
    call.respond(
        out,
        &RenewDelegationTokenResponse {
            error_code: token_error(call, CODE),
            expiry_timestamp_ms: NO_TIME,
            ..Default::default()
        },
    )
}

fn expire_token<const CODE: i16>(call: &Call<'_>, (): &(), out: &mut Outgoing) -> Result<(), RequestError> {
    call.request::<ExpireDelegationTokenRequest<'_>>()?;
    call.respond(
        out,
        &ExpireDelegationTokenResponse {
            error_code: token_error(call, CODE),
            expiry_timestamp_ms: NO_TIME,
            ..Default::default()
        },
    )
}

fn describe_tokens(call: &Call<'_>, (): &(), out: &mut Outgoing) -> Result<(), RequestError> {
    call.request::<DescribeDelegationTokenRequest<'_>>()?;
    call.respond(
        out,
        &DescribeDelegationTokenResponse { error_code: token_error(call, NOT_ALLOWED), ..Default::default() },
    )
}

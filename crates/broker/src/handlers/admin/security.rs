//! SASL requests on a connection that does not expect them.

use milena_api::{Access, Api, Call, Cost, Handler, ListenerKind, RequestError, Route};
use milena_net::Outgoing;
use milena_protocol::messages::{
    SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest, SaslHandshakeResponse,
};
use milena_protocol::{ApiKey, ErrorCode};

/// SaslHandshake. Fails with ILLEGAL_SASL_STATE.
pub(in crate::handlers) const SASL_HANDSHAKE: Api<()> = Api::new(
    ApiKey::SASL_HANDSHAKE,
    0..=1,
    ListenerKind::Broker,
    Access::PreAuth,
    Cost::Size,
    Handler::Now(sasl_handshake),
);
/// SaslAuthenticate. Fails with ILLEGAL_SASL_STATE.
pub(in crate::handlers) const SASL_AUTHENTICATE: Api<()> = Api::new(
    ApiKey::SASL_AUTHENTICATE,
    0..=2,
    ListenerKind::Broker,
    Access::PreAuth,
    Cost::Size,
    Handler::Now(sasl_authenticate),
);

/// The same APIs for the clients of a controller listener.
pub fn controller_security_routes<S>() -> impl Iterator<Item = Route<S>> {
    [SASL_HANDSHAKE, SASL_AUTHENTICATE].into_iter().map(|mut api| {
        api.spec.listener = ListenerKind::Controller;
        api.route()
    })
}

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

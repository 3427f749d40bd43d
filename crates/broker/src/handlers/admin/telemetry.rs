//! GetTelemetrySubscriptions and PushTelemetry (KIP-714), each with one version. Any authenticated client may use them.

use milena_api::{Api, Cost, Handler, HandlerFuture, ListenerKind, OwnedRequest, run_on};
use milena_protocol::ApiKey;
use milena_protocol::messages::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse, PushTelemetryResponse,
};

use crate::handlers::services::ClientMetrics;

/// Returns the metrics that a client should push, and how often.
pub(in crate::handlers) const GET_SUBSCRIPTIONS: Api<ClientMetrics> = Api::per_resource(
    ApiKey::GET_TELEMETRY_SUBSCRIPTIONS,
    0..=0,
    ListenerKind::Broker,
    Cost::Size,
    Handler::Later(subscribe),
);

/// Replaces a client's metrics.
pub(in crate::handlers) const PUSH: Api<ClientMetrics> =
    Api::per_resource(ApiKey::PUSH_TELEMETRY, 0..=0, ListenerKind::Broker, Cost::Size, Handler::Later(push));

fn subscribe(request: OwnedRequest, ClientMetrics(telemetry): ClientMetrics) -> HandlerFuture {
    run_on(&telemetry.thread, request, &telemetry, |call, telemetry, out| {
        let response =
            telemetry.subscribe(call.request::<GetTelemetrySubscriptionsRequest>()?.client_instance_id, call);
        call.respond(
            out,
            &response.unwrap_or_else(|error| GetTelemetrySubscriptionsResponse {
                error_code: error.0,
                ..Default::default()
            }),
        )
    })
}

fn push(request: OwnedRequest, ClientMetrics(telemetry): ClientMetrics) -> HandlerFuture {
    run_on(&telemetry.thread, request, &telemetry, |call, telemetry, out| {
        let error_code = telemetry.push(&call.request()?, call).err().map_or(0, |error| error.0);
        call.respond(out, &PushTelemetryResponse { error_code, ..Default::default() })
    })
}

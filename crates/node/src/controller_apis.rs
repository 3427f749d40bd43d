//! The controller listener's registry, and the transport with which this node's broker reaches it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use milena_api::{
    Access, Api, Dispatch, FromServices, Handler, HandlerFuture, ListenerKind, Operation, OwnedRequest, Principal,
    RequestError, Route, Session, frame,
};
use milena_broker::{ControllerTransport, TransportFuture};
use milena_net::{Outgoing, Peer};
use milena_protocol::messages::{DefaultPrincipalData, EnvelopeRequest, EnvelopeResponse, ResponseHeader};
use milena_protocol::{
    ApiKey, DecodeError, ErrorCode, Message, Reader, Writer, api_info, framing, response_header_version,
};
use milena_runtime::Env;

use crate::controller::{ControllerError, ControllerHandle};

const ALTER: Access = Access::Cluster(Operation::Alter);
const DESCRIBE: Access = Access::Cluster(Operation::Describe);
const CLUSTER_ACTION: Access = Access::Cluster(Operation::ClusterAction);

/// The APIs that the controller's thread serves, with their oldest and newest versions.
const APIS: &[(ApiKey, i16, i16, Access)] = &[
    (ApiKey::CREATE_TOPICS, 2, 7, Access::PerResource),
    (ApiKey::DELETE_TOPICS, 1, 6, Access::PerResource),
    (ApiKey::ALTER_CONFIGS, 0, 2, Access::PerResource),
    (ApiKey::CREATE_PARTITIONS, 0, 3, Access::PerResource),
    (ApiKey::ELECT_LEADERS, 0, 2, ALTER),
    (ApiKey::INCREMENTAL_ALTER_CONFIGS, 0, 1, Access::PerResource),
    (ApiKey::ALTER_PARTITION_REASSIGNMENTS, 0, 1, ALTER),
    (ApiKey::LIST_PARTITION_REASSIGNMENTS, 0, 0, DESCRIBE),
    (ApiKey::DESCRIBE_QUORUM, 0, 2, DESCRIBE),
    (ApiKey::ALTER_PARTITION, 2, 3, CLUSTER_ACTION),
    (ApiKey::UPDATE_FEATURES, 0, 2, ALTER),
    (ApiKey::BROKER_REGISTRATION, 0, 4, CLUSTER_ACTION),
    (ApiKey::BROKER_HEARTBEAT, 0, 2, CLUSTER_ACTION),
    (ApiKey::UNREGISTER_BROKER, 0, 0, ALTER),
    (ApiKey::ALLOCATE_PRODUCER_IDS, 0, 0, CLUSTER_ACTION),
    (ApiKey::CONTROLLER_REGISTRATION, 0, 0, CLUSTER_ACTION),
    (ApiKey::ASSIGN_REPLICAS_TO_DIRS, 0, 0, CLUSTER_ACTION),
    (ApiKey::ADD_RAFT_VOTER, 0, 1, ALTER),
    (ApiKey::REMOVE_RAFT_VOTER, 0, 0, ALTER),
    (ApiKey::UNREGISTER_CONTROLLER, 0, 0, ALTER),
];

/// A client's request, forwarded by a broker (KIP-590).
const ENVELOPE: Api<Forwardable> =
    Api::new(ApiKey::ENVELOPE, 0..=0, ListenerKind::Controller, CLUSTER_ACTION, Handler::Later(envelope));

struct Services {
    controller: ControllerHandle,
    env: Env,
}

impl Services {
    /// Serves `extra`, and those of [`APIS`] that `include` accepts.
    fn dispatch(&self, include: fn(ApiKey) -> bool, extra: Option<Route<Self>>) -> Dispatch {
        let route = |&(key, min, max, access): &_| {
            Api::new(key, min..=max, ListenerKind::Controller, access, Handler::Later(submit)).route()
        };
        let routes = APIS.iter().filter(|api| include(api.0)).map(route).chain(extra).collect();
        Dispatch::new(
            ListenerKind::Controller,
            routes,
            self,
            false,
            self.env.pool("worker", 1),
            self.env.fatal().clone(),
        )
    }
}

impl FromServices<Services> for ControllerHandle {
    fn from_services(services: &Services) -> Self {
        services.controller.clone()
    }
}

/// The APIs that an Envelope may carry.
#[derive(Clone)]
struct Forwardable(Arc<Dispatch>);

impl FromServices<Services> for Forwardable {
    fn from_services(services: &Services) -> Self {
        Self(Arc::new(services.dispatch(|key| api_info(key).is_some_and(|api| api.forwardable), None)))
    }
}

fn submit(mut request: OwnedRequest, controller: ControllerHandle) -> HandlerFuture {
    Box::pin(async move {
        let header = request.call().header.detached();
        let response = controller.request(header.key, header.version, request.take_body()).await;
        let body = response.map_err(|error| match error {
            ControllerError::Decode(error) => RequestError::Malformed(error),
            ControllerError::Encode(error) => RequestError::Encode(error),
            ControllerError::Stopped => RequestError::Abandoned,
        })?;
        let mut writer = Writer::new();
        let version = response_header_version(header.key, header.version).unwrap_or(0);
        ResponseHeader { correlation_id: header.correlation_id }.encode(&mut writer, version)?;
        let mut out = Outgoing::new();
        out.bytes.extend(writer.into_bytes().into_iter().chain(body));
        Ok(out)
    })
}

fn envelope(request: OwnedRequest, Forwardable(forwardable): Forwardable) -> HandlerFuture {
    Box::pin(async move {
        let call = request.call();
        let (header, envelope) = (call.header.detached(), call.request::<EnvelopeRequest<'_>>()?);
        let start = envelope.request_data.first().and_then(|first| call.body.element_offset(first)).unwrap_or(0);
        let (inner, client) =
            (start..start + envelope.request_data.len(), client_session(&envelope, &call.session.peer));
        let response = match client {
            Ok(client) => async { forwardable.call(request.unwrap_envelope(inner, client)?).await }.await,
            Err(error) => Err(error.into()),
        };
        let error = match &response {
            Ok(_) => ErrorCode::NONE,
            Err(RequestError::Malformed(_) | RequestError::Unsupported { .. }) => ErrorCode::INVALID_REQUEST,
            Err(RequestError::Denied(_)) => ErrorCode::CLUSTER_AUTHORIZATION_FAILED,
            Err(_) => ErrorCode::UNKNOWN_SERVER_ERROR,
        };
        let response = EnvelopeResponse {
            response_data: response.ok().map(|out| without_prefix(out).into()),
            error_code: error.0,
        };
        frame(|out| milena_api::write_response(&header, out, &response).map(drop))
    })
}

/// The session of the client that sent the enveloped request.
fn client_session(envelope: &EnvelopeRequest<'_>, broker: &Peer) -> Result<Arc<Session>, DecodeError> {
    let decode = |bytes| framing::decode_prefixed::<DefaultPrincipalData<'_>>(&mut Reader::new(bytes));
    let principal = envelope.request_principal.as_deref().map(decode).transpose()?;
    let principal = principal
        .map(|(data, _)| Principal { kind: data.r#type.into_owned().into(), name: data.name.into_owned().into() });
    let address = &*envelope.client_host_address;
    let ip =
        <[u8; 4]>::try_from(address).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(address).map(IpAddr::from));
    let remote = ip.map_or(broker.remote, |ip| SocketAddr::new(ip, 0));
    Ok(Arc::new(Session { peer: Peer { remote, ..broker.clone() }, principal }))
}

/// A response frame without the space for its size.
fn without_prefix(mut out: Outgoing) -> Vec<u8> {
    out.bytes.drain(..size_of::<i32>());
    std::mem::take(&mut out.bytes)
}

/// Hands a broker's requests to the controller in the same process.
pub(crate) struct InProcess {
    dispatch: Dispatch,
    session: Arc<Session>,
}

impl InProcess {
    pub(crate) fn new(controller: ControllerHandle, env: &Env) -> Self {
        let dispatch = Services { controller, env: env.clone() }.dispatch(|_| true, Some(ENVELOPE.route()));
        let address = SocketAddr::new(Ipv4Addr::LOCALHOST.into(), 0);
        let peer = Peer { id: 0, listener: "in-process".into(), local: address, remote: address, reactor: 0 };
        Self { dispatch, session: Arc::new(Session { peer, principal: Some(Principal::ANONYMOUS) }) }
    }
}

impl ControllerTransport for InProcess {
    fn send(&self, frame: Vec<u8>) -> TransportFuture<'_> {
        Box::pin(async move {
            let response =
                async { self.dispatch.call(OwnedRequest::from_frame(frame, Arc::clone(&self.session))?).await };
            // Over a socket, each of these errors closes the connection.
            response.await.map(without_prefix).map_err(|_| ErrorCode::NETWORK_EXCEPTION)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_registry_agrees_with_the_schemas_and_covers_what_brokers_forward() {
        for &(key, min, max, access) in APIS {
            let info = api_info(key).unwrap();
            assert!(info.on_controller && info.min <= min && max <= info.max, "{key}");
            assert!(access != CLUSTER_ACTION || !info.on_broker, "{key}");
        }
        let forwarded: Vec<_> =
            milena_broker::apis().into_iter().filter(|api| api.access == Access::Forwarded).collect();
        assert!(!forwarded.is_empty());
        for api in forwarded {
            assert!(
                APIS.iter().any(|&(key, min, max, _)| key == api.key && (min..=max) == api.versions),
                "{}",
                api.key
            );
        }
    }
}

//! DescribeCluster on a controller listener, with which an admin client finds the active controller (KIP-919).

use milena_api::{Api, Call, Cost, Handler, ListenerKind, RequestError};
use milena_net::Outgoing;
use milena_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use milena_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use milena_protocol::{ApiKey, ErrorCode};

use super::{ALTER, ControllerApis};

pub(super) const API: Api<ControllerApis> =
    Api::new(ApiKey::DESCRIBE_CLUSTER, 0..=2, ListenerKind::Controller, ALTER, Cost::Size, Handler::Now(handle));

/// The values of `EndpointType`.
const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

fn handle(call: &Call<'_>, apis: &ControllerApis, out: &mut Outgoing) -> Result<(), RequestError> {
    let request: DescribeClusterRequest = call.request()?;
    let image = apis.controller.committed().image;
    let checked = match request.endpoint_type {
        _ if !image.features().metadata_version().supports_controller_registration() => {
            Err((ErrorCode::UNSUPPORTED_VERSION, "this metadata.version does not register controllers".to_owned()))
        }
        CONTROLLERS => Ok(()),
        BROKERS => {
            // Version 0 has no endpoint type, and its clients do not know the error code for a wrong one.
            let code =
                if call.header.version == 0 { ErrorCode::INVALID_REQUEST } else { ErrorCode::MISMATCHED_ENDPOINT_TYPE };
            Err((code, "brokers are described by a broker".to_owned()))
        }
        other => Err((ErrorCode::UNSUPPORTED_ENDPOINT_TYPE, format!("there is no endpoint type {other}"))),
    };
    if let Err((code, message)) = checked {
        let (error_code, error_message) = (code.0, Some(message.into()));
        return call.respond(out, &DescribeClusterResponse { error_code, error_message, ..Default::default() });
    }
    let controllers = image.cluster().controllers().filter_map(|controller| {
        let endpoint = controller.listeners.iter().find(|endpoint| *endpoint.name == *call.session.peer.listener)?;
        let (host, port) = (endpoint.host.as_str().into(), endpoint.port.into());
        Some(DescribeClusterBroker { broker_id: controller.id.0, host, port, rack: None, is_fenced: false })
    });
    let brokers: Vec<_> = controllers.collect();
    let active = apis.leader.current().map(|leader| leader.id.0);
    let response = DescribeClusterResponse {
        endpoint_type: CONTROLLERS,
        cluster_id: (&*apis.cluster_id).into(),
        controller_id: active.filter(|id| brokers.iter().any(|listed| listed.broker_id == *id)).unwrap_or(-1),
        cluster_authorized_operations: call
            .session
            .caller
            .cluster_operations(request.include_cluster_authorized_operations),
        brokers,
        ..Default::default()
    };
    call.respond(out, &response)
}

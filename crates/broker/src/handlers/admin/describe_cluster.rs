//! DescribeCluster. v1: brokers or controllers. v2: fenced brokers.

use std::borrow::Cow;

use milena_api::ListenerKind;
use milena_api::{Api, Cost, Handler};
use milena_api::{Call, RequestError};
use milena_net::Outgoing;
use milena_peers::metadata_cache::NodeIdentity;
use milena_protocol::messages::DescribeClusterRequest;
use milena_protocol::messages::describe_cluster_response::{DescribeClusterBroker, DescribeClusterResponse};
use milena_protocol::{ApiKey, ErrorCode};
use milena_types::BrokerId;

use crate::cluster_view::ClusterView;
use crate::guarded::{GuardedImage, GuardedMetadata};

/// Returns the cluster id, the controller id and the brokers.
pub(in crate::handlers) const API: Api<GuardedMetadata> =
    Api::per_resource(ApiKey::DESCRIBE_CLUSTER, 0..=2, ListenerKind::Broker, Cost::Size, Handler::Now(handle));

const BROKERS: i8 = 1;
const CONTROLLERS: i8 = 2;

fn handle(call: &Call<'_>, metadata: &GuardedMetadata, out: &mut Outgoing) -> Result<(), RequestError> {
    let request: DescribeClusterRequest = call.request()?;
    let image = metadata.image(&call.session.caller);
    call.respond(out, &response(&request, &image, metadata.node(), &call.session.peer.listener))
}

fn response<'r>(
    request: &DescribeClusterRequest,
    image: &'r GuardedImage<'_>,
    node: &'r NodeIdentity,
    listener: &str,
) -> DescribeClusterResponse<'r> {
    match request.endpoint_type {
        BROKERS => {}
        CONTROLLERS => {
            return rejected(ErrorCode::MISMATCHED_ENDPOINT_TYPE, "controllers are described by a controller".into());
        }
        other => return rejected(ErrorCode::UNSUPPORTED_ENDPOINT_TYPE, format!("there is no endpoint type {other}")),
    }
    let view = ClusterView::new(image.cluster(), listener);
    let brokers = view.reachable().filter(|(broker, _)| !broker.fenced || request.include_fenced_brokers);
    DescribeClusterResponse {
        cluster_id: Cow::Borrowed(&node.cluster_id),
        controller_id: BrokerId::to_wire(view.controller_id(node.id)),
        brokers: brokers
            .map(|(broker, endpoint)| DescribeClusterBroker {
                broker_id: broker.id.0,
                host: Cow::Borrowed(&endpoint.host),
                port: i32::from(endpoint.port),
                rack: broker.rack.as_deref().map(Cow::Borrowed),
                is_fenced: broker.fenced,
            })
            .collect(),
        cluster_authorized_operations: image.caller.cluster_operations(request.include_cluster_authorized_operations),
        ..Default::default()
    }
}

fn rejected(error: ErrorCode, message: String) -> DescribeClusterResponse<'static> {
    DescribeClusterResponse {
        error_code: error.0,
        error_message: Some(Cow::Owned(message)),
        controller_id: -1,
        ..Default::default()
    }
}

#[cfg(test)]
mod tests {
    use milena_replica::testing::image::{LISTENER, broker, image};

    use super::*;

    fn send(endpoint_type: i8, include_fenced_brokers: bool) -> (i16, i32, Vec<(i32, bool)>) {
        let image = image([broker(1, false), broker(2, true)]);
        let node = NodeIdentity { id: BrokerId(1), cluster_id: "c".into() };
        let request = DescribeClusterRequest { endpoint_type, include_fenced_brokers, ..Default::default() };
        let image = GuardedImage::all(&image);
        let response = response(&request, &image, &node, LISTENER);
        let brokers = response.brokers.iter().map(|broker| (broker.broker_id, broker.is_fenced)).collect();
        (response.error_code, response.controller_id, brokers)
    }

    #[test]
    fn fenced_brokers_are_listed_on_request() {
        assert_eq!(send(BROKERS, false), (0, 1, vec![(1, false)]));
        assert_eq!(send(BROKERS, true), (0, 1, vec![(1, false), (2, true)]));
    }

    #[test]
    fn a_broker_describes_brokers_only() {
        assert_eq!(send(CONTROLLERS, false), (ErrorCode::MISMATCHED_ENDPOINT_TYPE.0, -1, vec![]));
        for unknown in [-1, 0, 3] {
            assert_eq!(send(unknown, false), (ErrorCode::UNSUPPORTED_ENDPOINT_TYPE.0, -1, vec![]));
        }
    }
}

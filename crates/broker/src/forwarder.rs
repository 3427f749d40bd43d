//! Forwards clients' admin requests to the controller.

use std::sync::Arc;

use milena_api::{Call, RequestError};
use milena_metadata::error_response;
use milena_peers::controller_channel::ControllerChannel;
use milena_protocol::{ErrorCode, framing};
use milena_rpc::NodeApiVersions;

use crate::lifecycle::LifecycleHandle;
use crate::publisher::PublisherHandle;

/// Whether a forwarded request may change the metadata.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestKind {
    Read,
    Write,
}

/// Forwards requests, and holds each response until this broker has applied the metadata that it has received.
pub(crate) struct Forwarder {
    channel: Arc<ControllerChannel>,
    publisher: PublisherHandle,
    lifecycle: LifecycleHandle,
}

/// Every request carries the principal of its client.
impl milena_api::Guarded for Forwarder {}

impl Forwarder {
    pub(crate) fn new(channel: Arc<ControllerChannel>, publisher: PublisherHandle, lifecycle: LifecycleHandle) -> Self {
        Self { channel, publisher, lifecycle }
    }

    /// See [`ControllerChannel::api_versions`].
    pub(crate) fn api_versions(&self) -> Option<Arc<NodeApiVersions>> {
        self.channel.api_versions()
    }

    /// Returns the body of the controller's response, or of REQUEST_TIMED_OUT if none was active in time. On a node that
    /// is also the controller, the change is then in effect.
    ///
    /// # Errors
    /// When the request is malformed, or the controller has rejected its Envelope.
    pub(crate) async fn forward(&self, call: &Call<'_>, kind: RequestKind) -> Result<Vec<u8>, RequestError> {
        if let Some(claim) = call.claim {
            // For the copy in the Envelope.
            claim.add(call.body.len() as u64);
        }
        let response = exchange(&self.channel, call).await?;
        if kind == RequestKind::Write {
            self.await_metadata().await;
        }
        Ok(response)
    }

    /// Waits until the received metadata is applied, its consequences are reported to the controller, and the metadata
    /// from those reports is applied too.
    pub(crate) async fn await_metadata(&self) {
        self.publisher.sync().await;
        self.lifecycle.sync().await;
        self.publisher.sync().await;
    }
}

async fn exchange(channel: &ControllerChannel, call: &Call<'_>) -> Result<Vec<u8>, RequestError> {
    let (key, version) = (call.header.key, call.header.version);
    match channel.forward(call).await {
        Ok(response) => Ok(framing::decode_response_header(response.frame(), key, version)?.1.rest().to_vec()),
        Err(code @ ErrorCode::REQUEST_TIMED_OUT) => {
            error_response(key, version, call.body, code).map_err(|_| RequestError::Forwarding(code))
        }
        Err(code) => Err(RequestError::Forwarding(code)),
    }
}

#[cfg(test)]
mod tests {
    use milena_api::{Access, OwnedRequest, Principal, Session};
    use milena_net::Peer;
    use milena_peers::controller_channel::testing::Scripted;
    use milena_protocol::messages::create_topics_request::CreatableTopic;
    use milena_protocol::messages::{CreateTopicsRequest, CreateTopicsResponse, EnvelopeResponse};
    use milena_protocol::{Message, Reader, Writer};
    use milena_types::BrokerId;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_times_out_while_no_controller_is_active() {
        let transport = Scripted::new(|_: &[u8]| Err::<EnvelopeResponse<'_>, _>(ErrorCode::NOT_CONTROLLER));
        let (topics, mut frame) = (vec![CreatableTopic { name: "t".into(), ..Default::default() }], Writer::new());
        framing::encode_request(&mut frame, 0, None, 7, &CreateTopicsRequest { topics, ..Default::default() }).unwrap();
        let address = ([127, 0, 0, 1], 0).into();
        let peer = Peer { id: 0, listener: "test".into(), local: address, remote: address, reactor: 0 };
        let session = Arc::new(Session::new(peer, Some(Principal::ANONYMOUS), None));
        let request = OwnedRequest::from_frame(frame.into_bytes().split_off(4), session).unwrap();
        let body = exchange(&ControllerChannel::new(transport, BrokerId(1)), &request.call()).await.unwrap();
        let topic = CreateTopicsResponse::decode(&mut Reader::new(&body), 7).unwrap().topics.remove(0);
        assert_eq!((&*topic.name, ErrorCode(topic.error_code)), ("t", ErrorCode::REQUEST_TIMED_OUT));
    }

    #[test]
    fn every_version_of_a_forwarded_api_has_an_error_response() {
        let forwarded: Vec<_> = crate::apis().into_iter().filter(|api| api.access == Access::Forwarded).collect();
        assert!(!forwarded.is_empty());
        for api in forwarded {
            for version in api.versions {
                // Empty arrays after 0 or more fixed bytes: their length is 0, or 1 in a flexible version.
                let mut bodies = (0..8).map(|ones| [vec![1; ones], vec![0; 16]].concat());
                let responds =
                    |body: Vec<u8>| error_response(api.key, version, &body, ErrorCode::REQUEST_TIMED_OUT).is_ok();
                assert!(bodies.any(responds), "{} v{version}", api.key);
            }
        }
    }
}

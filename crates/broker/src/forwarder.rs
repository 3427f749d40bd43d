//! Forwards clients' admin requests to the controller.

use std::sync::Arc;

use milena_api::Call;
use milena_protocol::ErrorCode;

use crate::controller_channel::{ControllerChannel, Response};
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
    pub channel: Arc<ControllerChannel>,
    pub publisher: PublisherHandle,
    pub lifecycle: LifecycleHandle,
}

impl Forwarder {
    /// Returns the controller's response. On a node that is also the controller, the change is then in effect: a
    /// created topic can be used at once.
    ///
    /// # Errors
    /// When the controller did not handle the request.
    pub(crate) async fn forward(&self, call: &Call<'_>, kind: RequestKind) -> Result<Response, ErrorCode> {
        if let Some(claim) = call.claim {
            // For the copy in the Envelope.
            claim.add(call.body.len() as u64);
        }
        let response = self.channel.forward(call).await?;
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

//! The controller for the APIs that need no right on the cluster: every lookup and request carries the client's rights.

use std::sync::Arc;

use milena_api::{Call, FromServices, Guarded};
use milena_broker::shared::GuardedImage;
use milena_config::BrokerConfig;
use milena_controller::{Sender, with_overrides};

use super::ControllerApis;
use crate::controller::{ControllerError, HeartbeatConnections};

#[derive(Clone)]
pub(super) struct GuardedController(Arc<ControllerApis>);

impl Guarded for GuardedController {}

impl FromServices<ControllerApis> for GuardedController {
    fn from_services(apis: &ControllerApis) -> Self {
        Self(Arc::new(apis.clone()))
    }
}

impl GuardedController {
    /// The committed metadata.
    pub(super) fn image<'c>(&self, call: &Call<'c>) -> GuardedImage<'c> {
        GuardedImage::new(self.0.controller.committed().image, &call.session.caller)
    }

    pub(super) fn static_config(&self) -> &BrokerConfig {
        &self.0.config
    }

    /// The committed metadata, and the config with its dynamic settings. This reads the files that they refer to.
    pub(super) fn image_and_config<'c>(&self, call: &Call<'c>) -> (GuardedImage<'c>, BrokerConfig) {
        let image = self.0.controller.committed().image;
        let config = with_overrides(&self.0.config, &image);
        (GuardedImage::new(image, &call.session.caller), config)
    }

    pub(super) fn connections(&self) -> &HeartbeatConnections {
        self.0.controller.connections()
    }

    /// Sends `body` with the API and the rights of a client's request, and returns the response body.
    pub(super) async fn request(
        &self,
        Call { header, session, .. }: &Call<'_>,
        body: Box<[u8]>,
    ) -> Result<Vec<u8>, ControllerError> {
        let sender = Sender {
            caller: session.caller.clone(),
            principal_type: session.principal.as_ref().map(|principal| principal.kind.clone()).unwrap_or_default(),
            client: Some((session.user().to_owned(), header.client_id.as_deref().unwrap_or_default().to_owned())),
            listener: Some(Arc::clone(&session.peer.listener)),
        };
        self.0.controller.request(header.key, header.version, body, sender).await
    }
}

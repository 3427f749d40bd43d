//! This node's identity as a controller.

use milena_broker::endpoint;
use milena_config::BrokerConfig;
use milena_controller::Request;
use milena_metadata::{Endpoint, Image, registered_features};
use milena_protocol::Uuid;
use milena_protocol::messages::{ControllerRegistrationRequest, controller_registration_request};
use milena_types::BrokerId;

use crate::endpoints::controller_listener;

pub(super) struct LocalController {
    id: BrokerId,
    incarnation_id: Uuid,
    listeners: Vec<Endpoint>,
}

impl LocalController {
    pub(super) fn new(config: &BrokerConfig, incarnation_id: Uuid) -> Self {
        let mut listeners: Vec<Endpoint> = config.advertised_controller_listeners().iter().map(endpoint).collect();
        if listeners.is_empty() {
            listeners.push(controller_listener(config));
        }
        Self { id: config.node_id(), incarnation_id, listeners }
    }

    /// Whether the metadata version has controller registrations, and this process has none.
    pub(super) fn must_register(&self, image: &Image) -> bool {
        let registered = image.cluster().controller(self.id);
        image.features().metadata_version().supports_controller_registration()
            && registered.is_none_or(|controller| controller.incarnation_id != self.incarnation_id)
    }

    /// Whether the last controller to register with this id had one of this node's listeners.
    pub(super) fn has_registered_last(&self, image: &Image) -> bool {
        let registered = image.cluster().controller(self.id);
        registered.is_some_and(|controller| controller.listeners.iter().any(|it| self.listeners.contains(it)))
    }

    pub(super) fn registration(&self) -> Request {
        let listeners = self.listeners.iter().map(|listener| controller_registration_request::Listener {
            name: listener.name.as_str().into(),
            host: listener.host.as_str().into(),
            port: listener.port,
            security_protocol: listener.security_protocol,
        });
        let features = registered_features().map(|feature| controller_registration_request::Feature {
            name: feature.name.into(),
            min_supported_version: feature.min,
            max_supported_version: feature.max,
        });
        let request = ControllerRegistrationRequest {
            controller_id: self.id.0,
            incarnation_id: self.incarnation_id,
            zk_migration_ready: false,
            listeners: listeners.collect(),
            features: features.collect(),
        };
        super::own_request(&request, 0)
    }
}

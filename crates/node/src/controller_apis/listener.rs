//! The controller listeners. They have a server and a reactor of their own, so that clients cannot delay heartbeats.

use milena_broker::net_config;
use milena_config::BrokerConfig;
use milena_config::broker::{Listener, SecurityProtocol};
use milena_net::{BoundServer, ConnectionLimits, ListenerConfig, NetConfig, NetError, Server};
use milena_runtime::Env;

use super::{ControllerApis, routes};

/// Bound controller listeners.
pub(crate) struct ControllerListener(BoundServer);

impl ControllerListener {
    /// Binds the plaintext controller listeners, if there are any. A node with both roles can run without them, so
    /// it only logs a failure.
    ///
    /// # Errors
    /// When a listener of a controller-only node cannot be opened.
    pub(crate) fn bind(config: &BrokerConfig, env: &Env) -> Result<Option<Self>, NetError> {
        let plaintext = config.controller_listeners().filter(|it| it.protocol == SecurityProtocol::Plaintext);
        let listener =
            |it: &Listener| ListenerConfig { name: it.name.as_str().into(), host: it.host.clone(), port: it.port };
        let listeners: Vec<_> = plaintext.map(listener).collect();
        if listeners.is_empty() {
            return Ok(None);
        }
        // The limits on connections are meant for clients.
        let connections = ConnectionLimits::default();
        match BoundServer::bind(NetConfig { listeners, reactors: Some(1), connections, ..net_config(config) }, env) {
            Err(error) if config.is_broker() => {
                tracing::warn!(%error, "the controller listener is closed, so no other node can join");
                Ok(None)
            }
            bound => bound.map(|bound| Some(Self(bound))),
        }
    }

    /// Starts serving.
    ///
    /// # Errors
    /// When the reactor cannot be started.
    pub(crate) fn start(self, apis: &ControllerApis) -> Result<Server, NetError> {
        apis.dispatch(routes()).listen(self.0)
    }
}

//! The controller listeners. They have a server and a reactor of their own, so that clients cannot delay heartbeats.

use milena_broker::net_config;
use milena_config::BrokerConfig;
use milena_config::broker::Listener;
use milena_net::{BoundServer, ConnectionLimits, ListenerConfig, NetConfig, NetError, Server};
use milena_runtime::Env;

use super::{ControllerApis, routes};
use crate::error::NodeError;

/// Bound controller listeners.
pub(crate) struct ControllerListener(BoundServer);

impl ControllerListener {
    /// Binds the controller listeners whose security settings are valid.
    ///
    /// # Errors
    /// When there is none, or one cannot be opened.
    pub(crate) fn bind(config: &BrokerConfig, env: &Env) -> Result<Self, NodeError> {
        let valid = config.controller_listeners().filter(|it| env.security().listener(&it.name).is_ok());
        let listener =
            |it: &Listener| ListenerConfig { name: it.name.as_str().into(), host: it.host.clone(), port: it.port };
        let listeners: Vec<_> = valid.map(listener).collect();
        if listeners.is_empty() {
            return Err(NodeError::NoControllerListener);
        }
        // The limits on connections are meant for clients.
        let connections = ConnectionLimits::default();
        // The only voter runs without this listener if its port is taken, so it must find that out now.
        let refuse_until_started = config.quorum_voters().len() > 1;
        let net = NetConfig { listeners, reactors: Some(1), connections, refuse_until_started, ..net_config(config) };
        Ok(Self(BoundServer::bind(net, env)?))
    }

    /// Starts serving.
    ///
    /// # Errors
    /// When the reactor cannot be started.
    pub(crate) fn start(self, apis: &ControllerApis) -> Result<Server, NetError> {
        let connections = apis.controller.connections().clone();
        apis.dispatch(routes()).on_disconnect(move |peer| connections.on_closed(peer.id)).listen(self.0)
    }
}

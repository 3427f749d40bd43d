//! Which configurations a node can run with.

use milena_broker::listener_spec;
use milena_config::BrokerConfig;
use milena_config::effect::{STANDARD_AUTHORIZER, unsupported_key};
use milena_net::NetError;
use milena_security::{ListenerSpec, NodeSecurity, SecurityError};

use crate::error::NodeError;

/// Rejects a configuration that needs unsupported features, and loads the security of its listeners. This is the first
/// step of startup. A node with both roles may be the whole cluster, so what only other nodes need is checked later.
///
/// # Errors
/// [`NodeError::Unsupported`], [`NodeError::TieredStorage`], or [`NetError::Security`].
pub fn check_supported(config: &BrokerConfig) -> Result<NodeSecurity, NodeError> {
    if let Some(name) = unsupported_key(config) {
        return Err(NodeError::Unsupported { name });
    }
    milena_remote::settings::Settings::from_config(config)?;
    check_authorizer(config)?;
    let specs = config.used_listeners().map(|(name, protocol)| listener_spec(config, name, protocol));
    let security = NodeSecurity::new(specs.collect(), &config.effective().iter().collect());
    for listener in config.broker_listeners() {
        security.listener(&listener.name).map_err(|error| invalid(&listener.name, error))?;
    }
    if config.is_broker() != config.is_controller() || config.quorum_voters().len() > 1 {
        check_cluster_security(&security)?;
    }
    Ok(security)
}

fn check_authorizer(config: &BrokerConfig) -> Result<(), NodeError> {
    match config.authorizer_class_name() {
        None | Some("") => Ok(()),
        Some(STANDARD_AUTHORIZER) => config
            .super_users()
            .find(|user| !user.contains(':'))
            .map_or(Ok(()), |user| Err(NodeError::SuperUser(user.to_owned()))),
        Some(class) => Err(NodeError::Authorizer(class.to_owned())),
    }
}

/// Checks all listeners, and the node's own logins.
pub(crate) fn check_cluster_security(security: &NodeSecurity) -> Result<(), NodeError> {
    security.specs().try_for_each(|ListenerSpec { name, target, .. }| {
        let checked = security.listener(&name).and_then(|_| target.map(|target| security.client(target)).transpose());
        checked.map(drop).map_err(|error| invalid(&name, error))
    })
}

fn invalid(listener: &str, error: SecurityError) -> NodeError {
    NetError::Security { listener: listener.into(), error }.into()
}

//! Which configurations a node can run with.

use milena_config::BrokerConfig;
use milena_config::broker::SecurityProtocol;
use milena_config::effect::UNSUPPORTED_KEYS;

use crate::error::NodeError;

/// Rejects a configuration that needs unsupported features. This is the first step of startup.
///
/// # Errors
/// [`NodeError::Protocol`], [`NodeError::Unsupported`].
pub fn check_supported(config: &BrokerConfig) -> Result<(), NodeError> {
    // A node with both roles leaves such a controller listener closed.
    let mut needed =
        config.listeners().iter().filter(|it| !config.is_broker() || !config.is_controller_listener(&it.name));
    if let Some(listener) = needed.find(|listener| listener.protocol != SecurityProtocol::Plaintext) {
        return Err(NodeError::Protocol { listener: listener.name.clone() });
    }
    if let Some(listener) = secure_controller_listener(config).filter(|_| !config.is_controller()) {
        return Err(NodeError::Protocol { listener: listener.to_owned() });
    }
    let is_enabled = |name: &&str| !matches!(config.text(name).as_deref(), None | Some("" | "false"));
    match UNSUPPORTED_KEYS.into_iter().find(is_enabled) {
        Some(name) => Err(NodeError::Unsupported { name }),
        None => Ok(()),
    }
}

/// The listener at which the controllers are reached, if it is not PLAINTEXT.
fn secure_controller_listener(config: &BrokerConfig) -> Option<&str> {
    let name = config.list("controller.listener.names").first()?;
    let mut map = config.str("listener.security.protocol.map")?.split(',').filter_map(|entry| entry.rsplit_once(':'));
    let (_, protocol) = map.rfind(|(listener, _)| listener.trim().eq_ignore_ascii_case(name))?;
    (SecurityProtocol::from_name(protocol.trim())? != SecurityProtocol::Plaintext).then_some(name)
}

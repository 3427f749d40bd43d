//! The security settings of the registry's listener. They follow those of the broker's listeners.

use milena_config::BrokerConfig;
use milena_config::broker::{Listener, SecurityProtocol};
use milena_http::TlsSource;
use milena_security::{Properties, SecurityError};

use crate::https::Https;

const CLIENT_AUTH: &str = "ssl.client.auth";
const OWN_CLIENT_AUTH: &str = "listener.name.https.ssl.client.auth";
const NO_LOGIN: &str = "this node authenticates clients by their certificates, so the schema registry needs https:// and \
                        listener.name.https.ssl.client.auth=required";

/// How clients reach the schema registry.
#[derive(Clone)]
pub struct RegistryAccess {
    pub(super) https: Option<Https>,
    pub(super) config: BrokerConfig,
    needs_login: bool,
}

impl RegistryAccess {
    /// Loads the TLS stores if the listener `is_tls`.
    ///
    /// # Errors
    /// A TLS setting cannot be used, or the broker authenticates its clients and this listener could not.
    pub fn new(config: &BrokerConfig, is_tls: bool) -> Result<Self, SecurityError> {
        let is_mutual = |listener: &Listener| {
            listener.protocol == SecurityProtocol::Ssl
                && config.for_listener(&listener.name, CLIENT_AUTH).text().is_some_and(|mode| mode != "none")
        };
        let has_certificates = config.broker_listeners().any(is_mutual);
        let has_sasl = config.broker_listeners().any(|listener| listener.protocol.has_sasl());
        let settings = config.effective();
        let has_own_trust = |listener: &Listener| {
            let prefix = format!("listener.name.{}.ssl.", listener.name.to_lowercase());
            let mut own = settings.keys().filter_map(|key| key.strip_prefix(&prefix));
            own.any(|key| key.starts_with("truststore.") || key == "principal.mapping.rules")
        };
        let mut properties: Properties = settings.iter().collect();
        if !settings.contains_key(OWN_CLIENT_AUTH) {
            if !config.broker_listeners().any(|listener| is_mutual(listener) && !has_own_trust(listener)) {
                // The general settings could admit a certificate that no listener of the broker admits.
                properties.set(CLIENT_AUTH, "none");
            } else if has_sasl && settings.get(CLIENT_AUTH).is_some_and(|mode| mode.trim() == "required") {
                properties.set(CLIENT_AUTH, "requested");
            }
        }
        let https = is_tls.then(|| Https::new(&properties)).transpose()?;
        let needs_login = has_sasl || https.as_ref().is_some_and(|https| https.current().is_mutual);
        if has_certificates && !needs_login {
            return Err(SecurityError { key: "milena.registry.listener".to_owned(), reason: NO_LOGIN.to_owned() });
        }
        Ok(Self { https, config: config.clone(), needs_login })
    }

    /// The listener's TLS.
    pub fn tls(&self) -> Option<TlsSource> {
        self.https.clone().map(Https::into_source)
    }

    /// Whether every request must be authenticated.
    pub fn needs_login(&self) -> bool {
        self.needs_login
    }
}

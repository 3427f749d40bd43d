//! The TLS of a node's HTTP listeners. It is configured like a Kafka listener named HTTPS.

use std::sync::Arc;

use milena_config::BrokerConfig;
use milena_http::TlsSource;
use milena_security::{ListenerSpec, NodeSecurity, Properties, Protocol, SecurityError, ServerTls};

pub(crate) const NAME: &str = "HTTPS";

/// The TLS of the console and the metrics.
///
/// # Errors
/// The first setting that cannot be used.
pub fn https_source(config: &BrokerConfig) -> Result<TlsSource, SecurityError> {
    Https::new(&config.effective().iter().collect()).map(Https::into_source)
}

/// The TLS of the REST proxy. Its callers have passwords or tokens, so it does not inherit `ssl.client.auth`.
///
/// # Errors
/// The first setting that cannot be used.
pub fn https_source_for_logins(config: &BrokerConfig) -> Result<TlsSource, SecurityError> {
    Https::new(&properties_for_logins(config)).map(Https::into_source)
}

pub(crate) fn properties_for_logins(config: &BrokerConfig) -> Properties {
    config.effective().iter().filter(|(key, _)| *key != "ssl.client.auth").collect()
}

#[derive(Clone)]
pub(crate) struct Https(Arc<NodeSecurity>);

impl Https {
    pub(crate) fn new(properties: &Properties) -> Result<Self, SecurityError> {
        let protocol = Protocol { tls: true, sasl: false };
        let spec = ListenerSpec { name: NAME.into(), protocol, accepts: true, target: None };
        let security = NodeSecurity::new(vec![spec], properties);
        security.listener(NAME)?;
        Ok(Self(Arc::new(security)))
    }

    pub(crate) fn current(&self) -> Arc<ServerTls> {
        self.0.listener(NAME).ok().flatten().and_then(|it| it.tls()).expect("`new` has loaded a listener with TLS")
    }

    /// Each connection checks whether the stores have been replaced.
    pub(crate) fn into_source(self) -> TlsSource {
        Arc::new(move || {
            for error in self.0.reload(None).into_iter().filter_map(|(_, outcome)| outcome.err()) {
                tracing::warn!(listener = NAME, "keeping the previous TLS stores: {error}");
            }
            Arc::clone(&self.current().config)
        })
    }
}

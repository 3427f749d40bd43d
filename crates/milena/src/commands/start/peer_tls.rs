//! Mutual TLS between a node that has not started yet and the controllers of `--join`.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::Result;
use milena_config::BrokerConfig;
use milena_security::{ListenerSpec, NodeSecurity, Properties, Protocol, Target};
use rustls::{ClientConfig, ServerConfig};

pub(super) struct PeerTls {
    /// For a Kafka client.
    pub(super) properties: BTreeMap<String, String>,
    pub(super) server: Arc<ServerConfig>,
    /// Checks no host name, so a certificate error shows that the peer is not of this cluster.
    pub(super) client: Arc<ClientConfig>,
}

impl PeerTls {
    /// With the stores of this controller listener.
    pub(super) fn of(config: &BrokerConfig, listener: &str) -> Result<Self> {
        let prefix = format!("listener.name.{}.", listener.to_lowercase());
        let all = || config.effective().iter().map(|(key, value)| (&**key, &**value));
        let own = all().filter_map(|(key, value)| Some((key.strip_prefix(&prefix)?, value)));
        Self::new(all().chain(own).filter(|(key, _)| key.starts_with("ssl.")))
    }

    pub(super) fn from_pem(key: &str, certificate: &str, authority: &str) -> Result<Self> {
        Self::new([
            ("ssl.keystore.type", "PEM"),
            ("ssl.keystore.key", key),
            ("ssl.keystore.certificate.chain", certificate),
            ("ssl.truststore.type", "PEM"),
            ("ssl.truststore.certificates", authority),
            ("ssl.client.auth", "required"),
        ])
    }

    fn new<'a>(settings: impl IntoIterator<Item = (&'a str, &'a str)>) -> Result<Self> {
        const NAME: &str = "CONTROLLER";
        let settings = settings.into_iter().chain([("security.protocol", "SSL")]);
        let properties = BTreeMap::from_iter(settings.map(|(key, value)| (key.to_owned(), value.to_owned())));
        let mut any_name = Properties::from_iter(&properties);
        any_name.set("ssl.endpoint.identification.algorithm", "");
        let protocol = Protocol { tls: true, sasl: false };
        let spec = ListenerSpec { name: NAME.into(), protocol, accepts: true, target: Some(Target::Controller) };
        let listener = NodeSecurity::new(vec![spec], &any_name).listener(NAME)?.expect("the listener is not PLAINTEXT");
        let server = Arc::clone(&listener.tls().expect("the listener accepts TLS").config);
        let client = listener.client()?.tls.expect("the listener has a target");
        Ok(Self { properties, server, client })
    }
}

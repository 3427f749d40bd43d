//! How a node's console and its REST proxy reach the cluster: as clients of one of its listeners, without its credentials.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::Result;
use milena_cli::connect::pairs;
use milena_config::BrokerConfig;
use milena_config::broker::Listener;
use milena_config::value::parse_list;
use milena_metadata::Endpoint;
use milena_schema::RegistryClient;

use crate::commands::oidc;

const CLIENT_AUTH: &str = "ssl.client.auth";
/// The settings that such a client shares with its listener.
const TRUST_KEYS: [&str; 5] = [
    "ssl.truststore.type",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.certificates",
    "ssl.endpoint.identification.algorithm",
];

/// A client's settings.
pub(super) type Properties = BTreeMap<String, String>;

/// The best secured listener, so that no trusted internal one is opened to the callers. Among equals, it is the inter-broker
/// listener, which the node can reach, unless that has SASL and so may know only the brokers.
pub(super) fn choose_listener(config: &BrokerConfig, needs_tokens: bool) -> Option<&Listener> {
    let listeners = config.advertised_listeners().iter().filter(|it| !config.is_controller_listener(&it.name));
    let is_preferred =
        |it: &Listener| !it.protocol.has_sasl() && it.name.eq_ignore_ascii_case(config.inter_broker_listener_name());
    let lacks_tokens = |it: &Listener| needs_tokens && !takes_tokens(config, &it.name);
    listeners.min_by_key(|it| (!it.protocol.has_sasl(), lacks_tokens(it), !it.protocol.has_tls(), !is_preferred(it)))
}

pub(super) fn mechanisms(config: &BrokerConfig, listener: &str) -> Option<String> {
    config.for_listener(listener, "sasl.enabled.mechanisms").text()
}

pub(super) fn takes_tokens(config: &BrokerConfig, listener: &str) -> bool {
    let names = parse_list(&mechanisms(config, listener).unwrap_or_default());
    names.iter().any(|name| name.eq_ignore_ascii_case(oidc::MECHANISM))
}

/// The text of a listener's own setting. The parsed values hide passwords.
fn own_value<'c>(config: &'c BrokerConfig, listener: &str, key: &str) -> Option<&'c String> {
    config.effective().get(&format!("listener.name.{}.{key}", listener.to_lowercase()))
}

pub(super) fn needs_certificate(config: &BrokerConfig, listener: &Listener) -> bool {
    let general = config.effective().get(CLIENT_AUTH).filter(|_| !listener.protocol.has_sasl());
    let client_auth = own_value(config, &listener.name, CLIENT_AUTH).or(general);
    listener.protocol.has_tls() && client_auth.is_some_and(|it| it.trim() == "required")
}

/// Adds the listener's protocol and its trust store, unless `properties` have their own.
pub(super) fn add_security(config: &BrokerConfig, listener: &Listener, properties: &mut Properties) {
    properties.entry("security.protocol".into()).or_insert_with(|| listener.protocol.name().into());
    if listener.protocol.has_tls() && !TRUST_KEYS.iter().any(|key| properties.contains_key(*key)) {
        let value = |key| own_value(config, &listener.name, key).or(config.effective().get(key)).cloned();
        properties.extend(TRUST_KEYS.into_iter().filter_map(|key| Some((key.to_owned(), value(key)?))));
    }
}

/// A client of the node's registry at `url`.
pub(super) fn registry(url: &str, config: &BrokerConfig, client: &Properties) -> Result<Option<RegistryClient>> {
    let mut properties = client.clone();
    for key in TRUST_KEYS {
        let value = own_value(config, "https", key).or(client.get(key)).or(config.effective().get(key));
        properties.extend(value.map(|value| (key.to_owned(), value.clone())));
    }

    let mut settings = milena_cli::registry::built_in(url, Vec::from_iter(properties));
    // The URL has the address of this process's own socket, which the certificate need not name.
    settings.push(("schema.registry.ssl.endpoint.identification.algorithm".to_owned(), String::new()));
    Ok(RegistryClient::from_properties(pairs(&settings))?)
}

/// The address of a listener. One with port 0 gets the port from `bound`.
pub(super) fn address(Endpoint { name, host, port, .. }: &Endpoint, bound: &[(&str, SocketAddr)]) -> String {
    let port = bound.iter().find(|it| *port == 0 && it.0 == name).map_or(*port, |it| it.1.port());
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// The names by which an HTTP client may address this node. `host` is that of the HTTP listener.
pub(super) fn host_names(config: &BrokerConfig, host: &str) -> Vec<String> {
    let own = config.advertised_listeners().iter().map(|listener| milena_broker::endpoint(listener).host);
    let own = own.chain([host.to_owned()]).filter(|host| !host.is_empty());
    config.milena_console_allowed_hosts().iter().cloned().chain(own).collect()
}

//! The console of a node. It is a client of one of the node's listeners, and never gets the node's credentials.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result, ensure};
use milena_audit::AuditLog;
use milena_cli::connect::{pairs, properties_in};
use milena_cli::output::warn;
use milena_client::Client;
use milena_config::BrokerConfig;
use milena_config::broker::Listener;
use milena_config::value::parse_list;
use milena_console::{Console, LocalNode, Options, PathPrefix, Segment};
use milena_http::Handler;
use milena_metadata::Endpoint;
use milena_node::Monitor;
use milena_schema::RegistryClient;

use super::console_audit::ConsoleAudit;
use crate::commands::oidc;

const CLIENT_CONFIG: &str = "milena.console.client.config";
const CLIENT_AUTH: &str = "ssl.client.auth";
const PASSWORD_MECHANISMS: &str = "SCRAM-SHA-512,SCRAM-SHA-256,PLAIN";
/// The settings that the console shares with its listener.
const TRUST_KEYS: [&str; 5] = [
    "ssl.truststore.type",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.certificates",
    "ssl.endpoint.identification.algorithm",
];

/// A console whose node is not ready yet.
pub(super) struct PendingConsole {
    options: Options,
    pub(super) prefix: PathPrefix,
    /// The settings of its Kafka client.
    properties: BTreeMap<String, String>,
    /// `None` if the client settings name the servers.
    endpoint: Option<Endpoint>,
    slot: Arc<OnceLock<Handler>>,
}

impl PendingConsole {
    /// `host` is that of the console's own address.
    pub(super) fn new(config: &BrokerConfig, monitor: &Monitor, host: &str) -> Result<Self> {
        let file = config.milena_console_client_config().filter(|path| !path.is_empty()).map(Path::new);
        let mut properties = BTreeMap::from_iter(file.map(properties_in).transpose()?.unwrap_or_default());
        let mut endpoint = None;
        let mut mechanisms = properties.get("sasl.mechanism").cloned();
        if !properties.contains_key("bootstrap.servers") {
            let listener = client_listener(config)
                .with_context(|| format!("a node without a broker needs bootstrap.servers in {CLIENT_CONFIG}"))?;
            // The parsed values hide passwords.
            let own =
                |key: &str| config.effective().get(&format!("listener.name.{}.{key}", listener.name.to_lowercase()));
            let value = |key: &str| own(key).or(config.effective().get(key)).cloned();
            let client_auth = if listener.protocol.has_sasl() { own(CLIENT_AUTH).cloned() } else { value(CLIENT_AUTH) };
            let has_key = properties.keys().any(|key| key.starts_with("ssl.keystore."));
            if listener.protocol.has_tls() && client_auth.is_some_and(|it| it.trim() == "required") && !has_key {
                warn(&format!("the console needs a key store in {CLIENT_CONFIG} to connect to {}", listener.name));
            }
            properties.entry("security.protocol".into()).or_insert_with(|| listener.protocol.name().into());
            if listener.protocol.has_tls() && !TRUST_KEYS.iter().any(|key| properties.contains_key(*key)) {
                properties.extend(TRUST_KEYS.into_iter().filter_map(|key| Some((key.to_owned(), value(key)?))));
            }
            mechanisms = mechanisms.or(config.for_listener(&listener.name, "sasl.enabled.mechanisms").text());
            endpoint = Some(milena_broker::endpoint(listener));
        }
        let pairs = || properties.iter().map(|(key, value)| (&**key, &**value));
        let mut options = Options::new(Client::builder().client_id("milena-console").properties(pairs())?);
        let has_sasl = properties.get("security.protocol").is_some_and(|it| it.to_uppercase().starts_with("SASL_"));
        if has_sasl && !properties.contains_key("sasl.jaas.config") {
            options.login = parse_list(mechanisms.as_deref().unwrap_or(PASSWORD_MECHANISMS));
        }
        if oidc::is_enabled(config) {
            let listener = endpoint.as_ref().map(|it| it.name.as_str());
            options.oidc = Some(oidc::of_node(config, listener.unwrap_or_default())?);
            options.login.push(oidc::MECHANISM.to_owned());
            let is_usable = has_sasl && listener.is_none_or(|name| takes_tokens(config, name));
            ensure!(is_usable, "milena.console.oidc.issuer needs a SASL listener with OAUTHBEARER");
        }
        options.read_only = config.milena_console_read_only();
        options.hosts = config.milena_console_allowed_hosts().to_vec();
        let own = config.advertised_listeners().iter().map(|listener| milena_broker::endpoint(listener).host);
        options.hosts.extend(own.chain([host.to_owned()]).filter(|host| !host.is_empty()));
        options.registry = RegistryClient::from_properties(pairs())?.map(Arc::new);
        options.node = config.is_broker().then(|| Arc::new(Local(monitor.clone())) as Arc<dyn LocalNode>);
        let prefix = config.milena_console_path_prefix().unwrap_or_default();
        let prefix = prefix.parse::<PathPrefix>().with_context(|| format!("milena.console.path.prefix={prefix}"))?;
        Ok(Self { options, prefix, properties, endpoint, slot: Arc::default() })
    }

    /// Uses the node's registry at `url`, unless the client settings name a registry or a cluster.
    pub(super) fn use_registry(&mut self, url: &str, config: &BrokerConfig) -> Result<()> {
        if self.properties.contains_key("schema.registry.url") || self.endpoint.is_none() {
            return Ok(());
        }
        let effective = config.effective();
        let mut properties = self.properties.clone();
        for key in TRUST_KEYS {
            let own = effective.get(&format!("listener.name.https.{key}"));
            let value = own.or(self.properties.get(key)).or(effective.get(key));
            properties.extend(value.map(|value| (key.to_owned(), value.clone())));
        }
        let mut settings = milena_cli::registry::built_in(url, Vec::from_iter(properties));
        // The URL has the address of this process's own socket, which the certificate need not name.
        settings.push(("schema.registry.ssl.endpoint.identification.algorithm".to_owned(), String::new()));
        self.options.registry = RegistryClient::from_properties(pairs(&settings))?.map(Arc::new);
        Ok(())
    }

    pub(super) fn use_audit_log(&mut self, log: Arc<AuditLog>) {
        self.options.audit = Some(Arc::new(ConsoleAudit(log)));
    }

    /// Where [`mount`](Self::mount) puts the console.
    pub(super) fn slot(&self) -> Arc<OnceLock<Handler>> {
        Arc::clone(&self.slot)
    }

    /// Call if other machines can reach the console.
    pub(super) fn warn_of_exposure(&self, is_tls: bool) {
        if self.options.login.is_empty() {
            warn("the console has no login: everyone who reaches it has its access to the cluster");
        } else if !is_tls {
            warn("passwords reach the console unencrypted: use https:// in milena.console.listener, or an HTTPS proxy");
        }
    }

    pub(super) fn mount(self, bound: &[(&str, SocketAddr)]) {
        let Self { mut options, prefix, endpoint, slot, .. } = self;
        if let Some(Endpoint { name, host, port, .. }) = endpoint {
            let port = bound.iter().find(|it| port == 0 && it.0 == name).map_or(port, |it| it.1.port());
            let address = if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
            options.client = options.client.bootstrap_servers(&address);
        }
        let console = Console::new(options, prefix);
        slot.get_or_init(|| Arc::new(move |request| console.handle(request)));
    }
}

/// The best secured listener, so that the console does not open a trusted internal one to its visitors. Among equals, it is
/// the inter-broker listener, which the node can reach, unless that has SASL and so may know only the brokers.
/// Single sign-on needs one with OAUTHBEARER.
fn client_listener(config: &BrokerConfig) -> Option<&Listener> {
    let listeners = config.advertised_listeners().iter().filter(|it| !config.is_controller_listener(&it.name));
    let is_preferred =
        |it: &Listener| !it.protocol.has_sasl() && it.name.eq_ignore_ascii_case(config.inter_broker_listener_name());
    let lacks_tokens = |it: &Listener| oidc::is_enabled(config) && !takes_tokens(config, &it.name);
    listeners.min_by_key(|it| (!it.protocol.has_sasl(), lacks_tokens(it), !it.protocol.has_tls(), !is_preferred(it)))
}

fn takes_tokens(config: &BrokerConfig, listener: &str) -> bool {
    let mechanisms = config.for_listener(listener, "sasl.enabled.mechanisms").text().unwrap_or_default();
    parse_list(&mechanisms).iter().any(|name| name.eq_ignore_ascii_case(oidc::MECHANISM))
}

struct Local(Monitor);

impl LocalNode for Local {
    fn id(&self) -> i32 {
        self.0.node_id().0
    }

    fn segments(&self, topic: &str, partition: i32) -> Option<Vec<Segment>> {
        let segments = self.0.segments(topic, partition)?.into_iter();
        Some(
            segments
                .map(|(base, bytes, max_timestamp)| Segment { base_offset: base.0, bytes, max_timestamp })
                .collect(),
        )
    }
}

//! The console of a node. It is a client of one of the node's listeners, and never gets the node's credentials.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result, ensure};
use milena_audit::{AuditLog, Via};
use milena_cli::connect::properties_in;
use milena_cli::output::warn;
use milena_client::Client;
use milena_config::BrokerConfig;
use milena_config::value::parse_list;
use milena_console::{Console, LocalNode, Options, PathPrefix, Segment};
use milena_http::Handler;
use milena_metadata::Endpoint;
use milena_node::Monitor;
use milena_schema::{RegistryClient, SchemaCache};

use super::http_audit::HttpAudit;
use super::{logging, own_client, print_line};
use crate::commands::console::token;
use crate::commands::oidc;

const CLIENT_CONFIG: &str = "milena.console.client.config";
/// The file with the token's URL, in the directory of the metadata log.
const TOKEN_FILE: &str = "console.url";
const PASSWORD_MECHANISMS: &str = "SCRAM-SHA-512,SCRAM-SHA-256,PLAIN";

/// A console whose node is not ready yet.
pub(super) struct PendingConsole {
    options: Options,
    pub(super) prefix: PathPrefix,
    /// The settings of its Kafka client.
    properties: BTreeMap<String, String>,
    /// `None` if the client settings name the servers.
    endpoint: Option<Endpoint>,
    /// Where the token's URL goes without a terminal. `None` if the console needs no token.
    token_dir: Option<PathBuf>,
    slot: Arc<OnceLock<Handler>>,
}

impl PendingConsole {
    /// `host` is that of the console's own address.
    pub(super) fn new(config: &BrokerConfig, monitor: &Monitor, schemas: &SchemaCache, host: &str) -> Result<Self> {
        let file = config.milena_console_client_config().filter(|path| !path.is_empty()).map(Path::new);
        let mut properties = BTreeMap::from_iter(file.map(properties_in).transpose()?.unwrap_or_default());
        let mut endpoint = None;
        let mut mechanisms = properties.get("sasl.mechanism").cloned();
        if !properties.contains_key("bootstrap.servers") {
            let listener = own_client::choose_listener(config, oidc::is_enabled(config))
                .with_context(|| format!("a node without a broker needs bootstrap.servers in {CLIENT_CONFIG}"))?;
            let has_key = properties.keys().any(|key| key.starts_with("ssl.keystore."));
            if own_client::needs_certificate(config, listener) && !has_key {
                warn(&format!("the console needs a key store in {CLIENT_CONFIG} to connect to {}", listener.name));
            }
            own_client::add_security(config, listener, &mut properties);
            mechanisms = mechanisms.or(own_client::mechanisms(config, &listener.name));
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
            let is_usable = has_sasl && listener.is_none_or(|name| own_client::takes_tokens(config, name));
            ensure!(is_usable, "milena.console.oidc.issuer needs a SASL listener with OAUTHBEARER");
        }
        options.read_only = config.milena_console_read_only();
        options.hosts = own_client::host_names(config, host);
        options.registry = RegistryClient::from_properties(pairs())?.map(|it| it.with_cache(schemas).into());
        options.memory = monitor.memory().clone();
        options.node = config.is_broker().then(|| Arc::new(Local(monitor.clone())) as Arc<dyn LocalNode>);
        let prefix = config.milena_console_path_prefix().unwrap_or_default();
        let prefix = prefix.parse::<PathPrefix>().with_context(|| format!("milena.console.path.prefix={prefix}"))?;

        let needs_token =
            options.login.is_empty() && !config.milena_console_no_login() && token::has_credentials(pairs());
        let token_dir = needs_token.then(|| config.metadata_log_dir().into());
        Ok(Self { options, prefix, properties, endpoint, token_dir, slot: Arc::default() })
    }

    /// Uses the node's registry at `url`, unless the client settings name a registry or a cluster.
    pub(super) fn use_registry(&mut self, url: &str, config: &BrokerConfig, schemas: &SchemaCache) -> Result<()> {
        if self.properties.contains_key("schema.registry.url") || self.endpoint.is_none() {
            return Ok(());
        }
        self.options.registry =
            own_client::registry(url, config, &self.properties)?.map(|it| it.with_cache(schemas).into());
        Ok(())
    }

    pub(super) fn use_audit_log(&mut self, log: Arc<AuditLog>) {
        self.options.audit = Some(Arc::new(HttpAudit { log, via: Via::Console }));
    }

    /// Where [`mount`](Self::mount) puts the console.
    pub(super) fn slot(&self) -> Arc<OnceLock<Handler>> {
        Arc::clone(&self.slot)
    }

    /// Call if other machines can reach the console.
    pub(super) fn warn_of_exposure(&self, is_tls: bool) {
        if self.options.login.is_empty() && self.token_dir.is_none() {
            warn("the console has no login: everyone who reaches it has its access to the cluster");
        } else if !is_tls {
            let secrets = if self.token_dir.is_some() { "the token reaches" } else { "passwords reach" };
            warn(&format!(
                "{secrets} the console unencrypted: use https:// in milena.console.listener, or an HTTPS proxy"
            ));
        }
    }

    /// Starts to serve, and prints the console's `url`.
    pub(super) fn mount(self, bound: &[(&str, SocketAddr)], url: &str) {
        let Self { mut options, prefix, endpoint, token_dir, slot, .. } = self;
        if let Some(endpoint) = endpoint {
            options.client = options.client.bootstrap_servers(&own_client::address(&endpoint, bound));
        }
        let console = Console::new(options, prefix, token_dir.is_some());
        let token_url = console.token_url(url);
        slot.get_or_init(|| Arc::new(move |request| console.handle(request)));

        match token_url.zip(token_dir) {
            None => print_line(format_args!("milena: console at {url}")),
            Some((token_url, _)) if token::can_print() && !logging::is_on_stderr() => {
                print_line(format_args!("milena: console at {token_url}"));
            }
            Some((token_url, dir)) => {
                print_line(format_args!("milena: console at {url}"));
                save_token_url(&dir, &token_url);
            }
        }
    }
}

/// Replaces the file of the previous start. A failure leaves the console locked, and does not stop the node.
fn save_token_url(dir: &Path, token_url: &str) {
    let path = dir.join(TOKEN_FILE);
    match token::write_url(dir, token_url).and_then(|file| file.persist(&path).map_err(|failure| failure.error)) {
        Ok(_) => print_line(format_args!("{}", token::file_notice(&path))),
        Err(error) => warn(&format!("the console is locked: cannot write its token to {}: {error}", path.display())),
    }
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

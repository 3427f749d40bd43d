//! The listener of the REST proxy.

use std::sync::{Arc, OnceLock};

use anyhow::{Context, Result, ensure};
use milena::services::{Address, REST, TlsAudit};
use milena_audit::Via;
use milena_cli::output::warn;
use milena_client::Client;
use milena_config::value::parse_list;
use milena_config::{BrokerConfig, Settings};
use milena_http::{Server, StatusCode};
use milena_memory::{Budget, Use};
use milena_metadata::Endpoint;
use milena_node::{Monitor, Node, https_source_for_logins};
use milena_operations::logins::password_mechanisms;
use milena_rest::{Metrics, Options, Proxy};
use milena_schema::SchemaCache;

use super::Arguments;
use super::http_audit::HttpAudit;
use super::own_client::{self, Properties};

/// That of other REST proxies.
const DEFAULT_PORT: u16 = 8082;
const MAX_CONNECTIONS: usize = 4096;

/// Applies `--rest`. With `--secure`, the listener has TLS and the `secure_host` of the node's certificate.
pub(super) fn apply_flag(arguments: &Arguments, secure_host: Option<&str>, settings: &mut Settings) -> Result<()> {
    if arguments.rest && settings.get(REST).is_none() {
        let port = if arguments.ephemeral { 0 } else { DEFAULT_PORT };
        let address = Address { is_tls: secure_host.is_some(), host: secure_host.unwrap_or("127.0.0.1"), port };
        settings.override_flag(&format!("{REST}={address}"))?;
    }
    Ok(())
}

/// An open listener. Dropping it closes it.
pub(super) struct RestService {
    /// The URL for a client on this machine.
    pub(super) url: String,
    _server: Server,
    /// Until the node is ready.
    pending: Option<(Options, Endpoint)>,
    slot: Arc<OnceLock<Arc<Proxy>>>,
    metrics: Arc<Metrics>,
    tls_audit: TlsAudit,
}

impl RestService {
    /// Opens the listener of the first of a process's `nodes`, which is a broker. It responds with status 503 until
    /// [`mount`](Self::mount).
    pub(super) fn open(
        address: Address<'_>,
        nodes: &[&BrokerConfig],
        monitor: &Monitor,
        registry_url: Option<&str>,
        schemas: &SchemaCache,
    ) -> Result<Self> {
        let (options, endpoint) = options(address, nodes[0], monitor.memory(), registry_url, schemas)?;
        let metrics = monitor.register(Arc::<Metrics>::default());
        let tls_audit = TlsAudit::default();
        let limits = milena_http::Options {
            tls: address.is_tls.then(|| https_source_for_logins(nodes[0])).transpose()?,
            on_tls_failure: Some(tls_audit.hook(Via::Rest)),
            // The logs, Kafka's clients and the probes need the other descriptors.
            max_connections: MAX_CONNECTIONS.min(milena_io::open_files_limit() / 8),
            memory: monitor.memory().share(Use::HttpBodies).clone(),
            ..milena_rest::server_options(&metrics)
        };

        let slot = Arc::new(OnceLock::<Arc<Proxy>>::new());
        let refuse = Arc::clone(&limits.error_response);
        let server = address.serve(nodes, limits, &|_| {
            let (slot, refuse) = (Arc::clone(&slot), Arc::clone(&refuse));
            Arc::new(move |request| match slot.get() {
                Some(proxy) => Arc::clone(proxy).handle(request),
                None => Box::pin(std::future::ready(refuse(StatusCode::SERVICE_UNAVAILABLE))),
            })
        })?;

        let is_exposed = !server.address().ip().is_loopback();
        if is_exposed && options.mechanisms.is_empty() {
            warn("the REST proxy has no login: everyone who reaches it acts as User:ANONYMOUS");
        } else if is_exposed && !address.is_tls {
            warn(&format!("passwords reach the REST proxy unencrypted: use https:// in {REST}"));
        }
        let url = address.url(server.address());
        Ok(Self { url, _server: server, pending: Some((options, endpoint)), slot, metrics, tls_audit })
    }

    /// Starts to serve, as a client of a ready node.
    pub(super) fn mount(&mut self, node: &Node) {
        let Some((mut options, endpoint)) = self.pending.take() else { return };
        self.tls_audit.attach(node);
        options.client =
            options.client.bootstrap_servers(&own_client::address(&endpoint, &Vec::from_iter(node.addresses())));
        options.audit = node.audit_log().map(|log| Arc::new(HttpAudit { log, via: Via::Rest }) as _);
        self.slot.get_or_init(|| Proxy::new(options, Arc::clone(&self.metrics)));
    }

    /// Refuses new requests, and waits for the others.
    pub(super) fn drain(&self) {
        self.slot.get().inspect(|proxy| proxy.drain());
    }
}

/// The console's client settings are never read, because their credentials would let everyone in.
fn options(
    address: Address<'_>,
    config: &BrokerConfig,
    memory: &Budget,
    registry_url: Option<&str>,
    schemas: &SchemaCache,
) -> Result<(Options, Endpoint)> {
    let listener = own_client::choose_listener(config, false).context("the node advertises no listener for clients")?;
    let name = &listener.name;
    ensure!(
        !own_client::needs_certificate(config, listener),
        "the listener {name} requires client certificates, which cannot be passed on; add a listener with SASL"
    );

    let has_sasl = listener.protocol.has_sasl();
    let mechanisms = parse_list(&own_client::mechanisms(config, name).filter(|_| has_sasl).unwrap_or_default());
    ensure!(
        !has_sasl || !password_mechanisms(&mechanisms).is_empty() || own_client::takes_tokens(config, name),
        "the listener {name} takes neither passwords nor tokens; enable SCRAM, PLAIN or OAUTHBEARER"
    );

    let mut properties = Properties::new();
    own_client::add_security(config, listener, &mut properties);
    let pairs = properties.iter().map(|(key, value)| (&**key, &**value));
    let registry = registry_url.map(|url| own_client::registry(url, config, &properties)).transpose()?;
    let options = Options {
        client: Client::builder().client_id("milena-rest").properties(pairs)?,
        mechanisms,
        registry: registry.flatten().map(|it| it.with_cache(schemas).into()),
        memory: memory.clone(),
        creates_topics: config.auto_create_topics_enable(),
        hosts: own_client::host_names(config, address.host),
        // A page that has pointed its own name at this address has no credentials, and fails the certificate's check.
        checks_host: !has_sasl && !address.is_tls,
        audit: None,
    };
    Ok((options, milena_broker::endpoint(listener)))
}

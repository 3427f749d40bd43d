//! The listener of the schema registry.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, OnceLock};

use anyhow::Result;
use milena_audit::Via;
use milena_config::BrokerConfig;
use milena_http::{Handler, Method, Options, Request, Response, ResponseFuture, Server, StatusCode, header};
use milena_memory::{Budget, Use};
use milena_node::{Node, RegistryAccess};
use serde_json::json;

use super::{Address, TlsAudit};

/// Every producer and consumer may keep one open.
const MAX_CONNECTIONS: usize = 4096;

/// An open listener. Dropping it closes it.
pub struct RegistryService {
    /// The URL for a client on this machine.
    pub url: String,
    /// The listener's setting, with the port that is bound.
    pub setting: String,
    server: Server,
    access: RegistryAccess,
    audit: TlsAudit,
    /// Filled once the node is ready.
    slot: Arc<OnceLock<Handler>>,
}

impl RegistryService {
    /// Opens the listener of the first of a process's `nodes`. It responds with status 503 until [`mount`](Self::mount).
    ///
    /// # Errors
    /// The port is taken, or the listener cannot be secured as the node is.
    pub fn open(address: Address<'_>, nodes: &[&BrokerConfig], memory: &Budget) -> Result<Self> {
        let access = RegistryAccess::new(nodes[0], address.is_tls)?;
        let audit = TlsAudit::default();
        let options = Options {
            tls: access.tls(),
            on_tls_failure: Some(audit.hook(Via::Registry)),
            // The logs, Kafka's clients and the probes need the other descriptors.
            max_connections: MAX_CONNECTIONS.min(milena_io::open_files_limit() / 8),
            memory: memory.share(Use::HttpBodies).clone(),
            error_response: Arc::new(|status| error(status, &Options::explain(status))),
            ..Options::default()
        };
        let slot = Arc::new(OnceLock::new());
        let server = address.serve(nodes, options, &|hosts| {
            // A browser checks the host name against the certificate.
            let hosts = hosts.filter(|_| !address.is_tls);
            let slot = Arc::clone(&slot);
            Arc::new(move |request| route(request, hosts.as_deref(), slot.get()))
        })?;
        let setting = Address { port: server.address().port(), ..address }.to_string();
        Ok(Self { url: address.url(server.address()), setting, server, access, audit, slot })
    }

    /// Serves the registry of a started broker. A further broker only protects `_schemas`, as one with a listener does.
    pub fn mount(&self, node: &Node) {
        self.audit.attach(node);
        if let Some(handler) = node.registry_handler(self.access.clone()) {
            self.slot.get_or_init(|| handler);
        }
    }

    /// A URL without a host name, so that it leads to no other process.
    pub fn socket_url(&self) -> String {
        let mut socket: SocketAddr = self.server.address();
        if socket.ip().is_unspecified() {
            socket.set_ip(Ipv4Addr::LOCALHOST.into());
        }
        format!("{}://{socket}", if self.access.tls().is_some() { "https" } else { "http" })
    }

    /// A warning, if other machines can reach the listener and it lacks logins or TLS.
    pub fn exposure(&self) -> Option<&'static str> {
        if self.server.address().ip().is_loopback() {
            None
        } else if !self.access.needs_login() {
            Some("the schema registry has no login: everyone who reaches it acts as User:ANONYMOUS")
        } else {
            let warning = "passwords reach the schema registry unencrypted: use https:// in milena.registry.listener";
            self.access.tls().is_none().then_some(warning)
        }
    }
}

fn route(request: Request, hosts: Option<&[String]>, handler: Option<&Handler>) -> ResponseFuture {
    // Browsers always send the header.
    let hosts = hosts.filter(|_| request.headers().contains_key(header::HOST));
    let response = if hosts.is_some_and(|allowed| !milena_http::is_allowed_host(&request, allowed)) {
        error(StatusCode::FORBIDDEN, "This host name is not allowed. Add it to milena.console.allowed.hosts.")
    } else if request.method() != Method::GET && !milena_http::is_same_origin(&request) {
        error(StatusCode::FORBIDDEN, "A page of another web site cannot change the registry.")
    } else if let Some(handler) = handler {
        return handler(request);
    } else {
        error(StatusCode::SERVICE_UNAVAILABLE, "The node is starting.")
    };
    Box::pin(std::future::ready(response))
}

fn error(status: StatusCode, message: &str) -> Response {
    let body = json!({ "error_code": status.as_u16(), "message": message });
    milena_http::response(status, "application/vnd.schemaregistry.v1+json", body.to_string())
}

//! A server with a TLS listener, and a blocking client.

use std::net::TcpStream;
use std::sync::Arc;

use milena_net::{BoundServer, NetConfig};
use milena_runtime::Env;
use milena_security::{ClientSecurity, ListenerSpec, NodeSecurity, Properties, Protocol};
use rustls::{ClientConnection, StreamOwned};

use super::{Running, TestService};

const SSL: Protocol = Protocol { tls: true, sasl: false };

pub type TlsClient = StreamOwned<ClientConnection, TcpStream>;

/// Both sides have the same certificate.
fn settings() -> Properties {
    let path = |name| format!("{}/../security/tests/data/{name}", env!("CARGO_MANIFEST_DIR"));
    Properties::from_iter([
        ("ssl.keystore.location", path("unprotected.p12")),
        ("ssl.truststore.location", path("ca.crt")),
        ("ssl.client.auth", "required".into()),
    ])
}

pub fn start(config: NetConfig, service: TestService) -> Running {
    let listener =
        ListenerSpec { name: config.listeners[0].name.to_string(), protocol: SSL, accepts: true, target: None };
    let (env, service) = (Env::real().with_security(NodeSecurity::new(vec![listener], &settings())), Arc::new(service));
    Running { server: BoundServer::bind(config, &env).unwrap().start(Arc::clone(&service)).unwrap(), service }
}

/// The handshake runs with the first read or write.
pub fn connect(running: &Running, version: &str) -> TlsClient {
    let mut settings = settings();
    settings.set("ssl.enabled.protocols", version);
    let config = ClientSecurity::new(SSL, &settings).unwrap().tls.unwrap();
    StreamOwned::new(ClientConnection::new(config, "localhost".try_into().unwrap()).unwrap(), running.connect().0)
}

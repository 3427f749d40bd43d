//! A server with a TLS listener, and a blocking client.

use std::net::TcpStream;
use std::sync::Arc;

use milena_net::{BoundServer, NetConfig};
use milena_runtime::Env;
use milena_security::{ClientSecurity, ListenerSpec, NodeSecurity, Properties, Protocol};
use rustls::{ClientConfig, ClientConnection, StreamOwned};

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

/// The security of a server whose listeners of these names have TLS.
pub fn security(listeners: &[&str]) -> NodeSecurity {
    let spec = |name: &&str| ListenerSpec { name: (*name).into(), protocol: SSL, accepts: true, target: None };
    NodeSecurity::new(listeners.iter().map(spec).collect(), &settings())
}

pub fn start(config: NetConfig, service: TestService) -> Running {
    let env = Env::real().with_security(security(&[&config.listeners[0].name]));
    let service = Arc::new(service);
    Running { server: BoundServer::bind(config, &env).unwrap().start(Arc::clone(&service)).unwrap(), service }
}

pub fn client_config(version: &str) -> Arc<ClientConfig> {
    let mut settings = settings();
    settings.set("ssl.enabled.protocols", version);
    ClientSecurity::new(SSL, &settings).unwrap().tls.unwrap()
}

/// The handshake runs with the first read or write.
pub fn connect(running: &Running, version: &str) -> TlsClient {
    let connection = ClientConnection::new(client_config(version), "localhost".try_into().unwrap()).unwrap();
    StreamOwned::new(connection, running.connect().0)
}

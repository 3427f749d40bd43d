//! TLS on outbound streams, and the connector that adds security to another.

use std::ops::Deref;
use std::sync::Arc;
use std::{fmt, io};

use milena_security::{ClientSecurity, SecurityError};
use tokio::io::BufReader;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::ClientConfig;

use crate::transport::{Connecting, Connector, Locating, Resolving, Transport};

/// rustls asks for 4 KiB at a time, which would take several system calls for each record.
const READ_BUFFER_BYTES: usize = 64 << 10;

/// Opens the streams of `inner`, with the security that `security` returns for each.
pub struct SecuredConnector<C, F> {
    /// A pointer to the connector of the plain streams.
    pub inner: C,
    /// Returns the current security.
    pub security: F,
}

impl<C, F> fmt::Debug for SecuredConnector<C, F> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SecuredConnector")
    }
}

impl<C, F> Connector for SecuredConnector<C, F>
where
    C: Deref<Target: Connector> + Send + Sync,
    F: Fn() -> Result<ClientSecurity, SecurityError> + Send + Sync,
{
    fn resolve<'a>(&'a self, host: &'a str) -> Resolving<'a> {
        self.inner.resolve(host)
    }

    fn locate<'a>(&'a self, host: &'a str) -> Locating<'a> {
        self.inner.locate(host)
    }

    fn cluster_id(&self) -> Option<&str> {
        self.inner.cluster_id()
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> Connecting<'a> {
        self.inner.connect(host, port)
    }

    fn security(&self) -> Result<ClientSecurity, SecurityError> {
        (self.security)()
    }
}

// No low-water mark: some of the missing plaintext may already be in a buffer.
impl Transport for TlsStream<BufReader<Box<dyn Transport>>> {}

/// Performs the TLS handshake with `host`.
pub(crate) async fn encrypt(
    stream: Box<dyn Transport>,
    host: &str,
    config: Arc<ClientConfig>,
) -> io::Result<Box<dyn Transport>> {
    let (config, name) = milena_security::for_host(config, host);
    Ok(Box::new(TlsConnector::from(config).connect(name, BufReader::with_capacity(READ_BUFFER_BYTES, stream)).await?))
}

//! TLS on outbound streams, and the connector that adds security to another.

use std::ops::Deref;
use std::sync::Arc;
use std::{fmt, io};

use milena_security::{ClientSecurity, SecurityError, UsedCertificate};
use tokio::io::BufReader;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::client::Resumption;
use tokio_rustls::rustls::{CertificateError, ClientConfig, Error};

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

/// The certificates that a server presents now. One that has expired fails the handshake, so it comes without its subject
/// and dates.
///
/// # Errors
/// The connector has no TLS, or the handshake fails for another reason.
pub async fn server_certificates(connector: &dyn Connector, host: &str, port: u16) -> io::Result<Vec<UsedCertificate>> {
    let config = connector.security().map_err(io::Error::other)?.tls.ok_or(io::ErrorKind::Unsupported)?;
    let mut config = Arc::unwrap_or_clone(config);
    // A resumed session has the certificates of its first handshake.
    config.resumption = Resumption::disabled();
    let (config, name) = milena_security::for_host(Arc::new(config), host);

    let mut stream = Err(io::ErrorKind::NotFound.into());
    for ip in connector.locate(host).await?.ips {
        if stream.is_err() {
            stream = connector.connect(&ip, port).await;
        }
    }

    match TlsConnector::from(config).connect(name, stream?).await {
        Ok(stream) => Ok(UsedCertificate::of_chain(stream.get_ref().1.peer_certificates().unwrap_or_default())),
        Err(error) => match error.get_ref().and_then(|cause| cause.downcast_ref()) {
            Some(Error::InvalidCertificate(CertificateError::Expired)) => {
                Ok(vec![UsedCertificate { subject: String::new(), is_authority: false, validity: 0..=0 }])
            }
            _ => Err(error),
        },
    }
}

#[cfg(test)]
mod tests {
    use milena_security::{Properties, Protocol};
    use tokio::net::TcpListener;
    use tokio_rustls::TlsAcceptor;
    use tokio_rustls::rustls::ServerConfig;
    use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
    use tokio_rustls::rustls::pki_types::pem::PemObject;
    use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

    use super::*;
    use crate::TcpConnector;

    const DATA: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../security/tests/data");

    #[tokio::test]
    async fn an_expired_certificate_of_a_server_is_reported_although_the_handshake_fails() {
        milena_testkit::wait::arm_watchdog();

        let certificate = CertificateDer::from_pem_file(format!("{DATA}/expired.crt")).unwrap();
        let key = PrivateKeyDer::from_pem_file(format!("{DATA}/ec.key")).unwrap();
        let builder = ServerConfig::builder_with_provider(Arc::new(default_provider()));
        let builder = builder.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let acceptor = TlsAcceptor::from(Arc::new(builder.with_single_cert(vec![certificate], key).unwrap()));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move { acceptor.accept(listener.accept().await?.0).await });

        let properties = Properties::from_iter([("ssl.truststore.location", format!("{DATA}/ca.crt"))]);
        let security = move || ClientSecurity::new(Protocol { tls: true, sasl: false }, &properties);
        let connector = SecuredConnector { inner: Box::new(TcpConnector::default()), security };
        let certificates = server_certificates(&connector, "127.0.0.1", port).await.unwrap();
        assert_eq!(certificates[0].problem(1).as_deref(), Some("has expired"));
    }
}

//! The certificates that a store may present.

use std::sync::Arc;

use milena_http_client::Tls;
use milena_security::Properties;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{DigitallySignedStruct, Error, SignatureScheme};

use crate::error::OpenError;

/// Trusts the authorities in `ca_file`, or else the JVM's trust store or the system's.
pub(super) fn config(ca_file: Option<&str>, verifies: bool) -> Result<Tls, OpenError> {
    let store =
        ca_file.into_iter().flat_map(|path| [("ssl.truststore.type", "PEM"), ("ssl.truststore.location", path)]);
    let mut tls = milena_security::http::tls(&Properties::from_iter(store)).map_err(|error| {
        OpenError::new(format!("the trust store: {}", error.reason), "the option ca_file names a PEM file")
    })?;
    if !verifies {
        let verifier = AnyCertificate(tls.config.crypto_provider().signature_verification_algorithms);
        Arc::make_mut(&mut tls.config).dangerous().set_certificate_verifier(Arc::new(verifier));
    }
    Ok(tls)
}

/// For `aws.certificate.check.enabled=false` in Aiven's plugin.
#[derive(Debug)]
struct AnyCertificate(WebPkiSupportedAlgorithms);

impl ServerCertVerifier for AnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.0)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.0)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_schemes()
    }
}

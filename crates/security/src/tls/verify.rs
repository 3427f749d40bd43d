//! Verifies a peer's certificate. rustls validates chains. Java also accepts three kinds of certificates that rustls
//! does not, and that Kafka's guides produce: one that is itself in the trust store, one of X.509 version 1, and one
//! that has the host only in its common name.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};

use super::default_provider;
use crate::certificate::Certificate;

/// Limit on the names of the trusted certificates in a certificate request. Java rejects a message above 32 KiB.
const MAX_HINT_BYTES: usize = 30 << 10;

/// A trust store.
#[derive(Debug)]
pub(super) struct Trust {
    certificates: Vec<Certificate>,
    /// Only the certificate authorities, so that a trusted peer cannot issue other identities.
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    pub(super) fn new(certificates: Vec<Certificate>) -> Self {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().filter(|it| it.is_ca).map(|it| it.der.clone()));
        Self { certificates, roots: Arc::new(roots), algorithms: default_provider().signature_verification_algorithms }
    }

    /// `verify_chain` decides, unless the certificate is itself trusted or has version 1. That version has no
    /// extensions to check, and must come directly from a trusted authority.
    fn verify(
        &self,
        der: &[u8],
        now: UnixTime,
        verify_chain: impl FnOnce() -> Result<(), Error>,
    ) -> Result<Certificate, Error> {
        let peer = parse_valid(der, now)?;
        if self.certificates.iter().any(|trusted| trusted.der == peer.der) {
            return Ok(peer);
        }
        if !peer.is_version_1 {
            return verify_chain().map(|()| peer);
        }
        let mut issuers = self.certificates.iter().filter(|it| it.is_ca && !it.has_name_constraints);
        let is_issued = issuers.any(|issuer| peer.is_signed_by(issuer, self.algorithms.all));
        if is_issued { Ok(peer) } else { Err(CertificateError::UnknownIssuer.into()) }
    }

    pub(super) fn verify_server(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Certificate, Error> {
        self.verify(der, now, || {
            let parsed = ParsedCertificate::try_from(der)?;
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, self.algorithms.all)
        })
    }
}

fn parse(der: &[u8]) -> Result<Certificate, Error> {
    Certificate::parse(der).map_err(|_| CertificateError::BadEncoding.into())
}

/// Parses a certificate and checks its validity period.
pub(super) fn parse_valid(der: &[u8], now: UnixTime) -> Result<Certificate, Error> {
    let certificate = parse(der)?;
    match now.as_secs().cast_signed() {
        now if now < *certificate.validity.start() => Err(CertificateError::NotValidYet.into()),
        now if now > *certificate.validity.end() => Err(CertificateError::Expired.into()),
        _ => Ok(certificate),
    }
}

/// The methods that both verifier traits have. They check that the peer has the key of its certificate.
macro_rules! verify_signatures {
    () => {
        fn verify_tls12_signature(
            &self,
            message: &[u8],
            der: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let peer = parse(der)?;
            let schemes = self.trust.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
            let is_valid = schemes.flat_map(|it| it.1).any(|by| peer.verifies(*by, message, signed.signature()));
            is_valid.then(HandshakeSignatureValid::assertion).ok_or(CertificateError::BadSignature.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            der: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature_with_raw_key(message, &parse(der)?.key_info.into(), signed, &self.trust.algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.trust.algorithms.supported_schemes()
        }
    };
}

#[derive(Debug)]
pub(super) struct ServerVerifier {
    pub(super) trust: Trust,
    pub(super) checks_name: bool,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let peer = self.trust.verify_server(der, intermediates, now)?;
        // rustls applies name constraints to alternative names only.
        let is_unconstrained = || {
            self.trust.certificates.iter().all(|it| !it.has_name_constraints)
                && intermediates.iter().all(|der| parse(der).is_ok_and(|it| !it.has_name_constraints))
        };
        if !self.checks_name || peer.has_alternative_name(name) || (peer.has_common_name(name) && is_unconstrained()) {
            return Ok(ServerCertVerified::assertion());
        }
        let presented = peer.alternative_names.into_iter().collect();
        Err(CertificateError::NotValidForNameContext { expected: name.to_owned(), presented }.into())
    }

    verify_signatures!();
}

#[derive(Debug)]
pub(super) struct ClientVerifier {
    trust: Trust,
    /// `None` if the trust store has no certificate authority.
    chains: Option<Arc<dyn ClientCertVerifier>>,
    hints: Vec<DistinguishedName>,
    is_required: bool,
}

impl ClientVerifier {
    pub(super) fn new(trust: Trust, is_required: bool) -> Self {
        let chains = WebPkiClientVerifier::builder_with_provider(Arc::clone(&trust.roots), default_provider().into());
        let names = trust.certificates.iter().map(|it| &it.subject_der);
        let fit = names.clone().map(|name| name.len() + 2).sum::<usize>() <= MAX_HINT_BYTES;
        let hints = names.filter(|_| fit).map(|name| name.clone().into()).collect();
        Self { trust, chains: chains.build().ok(), hints, is_required }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let chains = self.chains.as_ref().ok_or(CertificateError::UnknownIssuer);
        self.trust.verify(der, now, || chains?.verify_client_cert(der, intermediates, now).map(drop))?;
        Ok(ClientCertVerified::assertion())
    }

    verify_signatures!();
}

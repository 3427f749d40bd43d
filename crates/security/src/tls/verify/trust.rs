//! Decides whether a trust store accepts a certificate. webpki validates every chain, and Java's further rules apply to
//! the path that it finds. A certificate that only Java can validate needs no chain if its issuer is trusted.

use std::cell::Cell;
use std::collections::BTreeSet;

use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, TrustAnchor, UnixTime};
use rustls::{CertificateError, Error};
use webpki::{EndEntityCert, ExtendedKeyUsageValidator, KeyPurposeIdIter, VerifiedPath};

use super::extensions;
use super::{parse, parse_valid};
use crate::asn1::Element;
use crate::certificate::Certificate;
use crate::certificate::signature::Algorithm;
use crate::certificate::usage::Role;
use crate::tls::default_provider;
use crate::tls::errors::rejection;

/// The default of Java's `jdk.tls.maxCertificateChainLength`.
const MAX_CHAIN_LENGTH: usize = 10;

/// A trust store.
#[derive(Debug)]
pub(crate) struct Trust {
    pub(super) certificates: Vec<Certificate>,
    /// For the signatures of the handshake.
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    pub(crate) fn new(certificates: Vec<Certificate>) -> Self {
        Self { certificates, algorithms: default_provider().signature_verification_algorithms }
    }

    pub(crate) fn verify_server(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Certificate, Error> {
        self.verify(Role::Server, der, intermediates, now)
    }

    pub(crate) fn verify_client(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Certificate, Error> {
        self.verify(Role::Client, der, intermediates, now)
    }

    fn verify(
        &self,
        role: Role,
        der: &[u8],
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Certificate, Error> {
        if intermediates.len() >= MAX_CHAIN_LENGTH {
            return Err(rejection(format!(
                "the chain has over {MAX_CHAIN_LENGTH} certificates; send only the issuers"
            )));
        }
        let peer = parse_valid(der, now)?;
        check_key(&peer)?;
        // Java checks no extension of a certificate that is itself trusted.
        if self.certificates.iter().any(|trusted| trusted.der == peer.der) {
            return Ok(peer);
        }
        let sent: Vec<_> = intermediates.iter().map(|der| parse(der)).collect::<Result<_, _>>()?;
        self.verify_chain(&peer, &sent, now).or_else(|error| {
            let issuers = self.certificates.iter().filter(|issuer| peer.is_signed_by(issuer));
            issuers.map(|issuer| extensions::check_path(&[&peer], issuer)).reduce(Result::or).unwrap_or(Err(error))
        })?;
        extensions::check_usage(&peer, role)?;
        Ok(peer)
    }

    fn verify_chain(&self, peer: &Certificate, sent: &[Certificate], now: UnixTime) -> Result<(), Error> {
        let chain = Vec::from_iter([peer].into_iter().chain(sent));
        let roots =
            Vec::from_iter(self.certificates.iter().filter(|root| chain.iter().any(|it| it.names_issuer(root))));
        let anchors: Vec<_> = roots.iter().map(|root| anchor(root)).collect::<Result<_, _>>()?;
        let keys = roots.iter().copied().chain(sent).map(|it| &it.key_algorithm).collect::<BTreeSet<_>>();
        let algorithms =
            keys.iter().flat_map(|key| chain.iter().filter_map(|it| Algorithm::find(key, &it.signature_algorithm)));
        let algorithms = Vec::from_iter(algorithms);
        let algorithms = Vec::from_iter(algorithms.iter().map(|it| it as &dyn SignatureVerificationAlgorithm));

        // After an error of this function, webpki tries the other paths.
        let violation = Cell::new(None);
        let check_path = |found: &VerifiedPath<'_>| {
            let original = |der| sent.iter().find(|it| it.der == der).expect("webpki has no other intermediates");
            let issuers = found.intermediate_certificates().map(|it| original(it.der().into_owned()));
            let path = Vec::from_iter([peer].into_iter().chain(issuers));
            let root = anchors.iter().position(|it| std::ptr::eq(it, found.anchor()));
            extensions::check_path(&path, roots[root.expect("webpki has no other anchors")]).map_err(|error| {
                violation.set(Some(error));
                webpki::Error::UnknownIssuer
            })
        };
        let intermediates = Vec::from_iter(sent.iter().map(|it| CertificateDer::from(&*it.der)));
        let verdict = EndEntityCert::try_from(&peer.der).and_then(|it| {
            it.verify_for_usage(&algorithms, &anchors, &intermediates, now, AnyUsage, None, Some(&check_path)).map(drop)
        });
        verdict.or_else(|error| {
            if let Some(violation) = violation.take() {
                return Err(violation);
            }
            if roots.is_empty() {
                return Err(CertificateError::UnknownIssuer.into());
            }
            roots.iter().copied().chain(sent).try_for_each(check_key)?;
            chain.iter().filter(|it| !it.names_issuer(it)).try_for_each(|it| check_signature_algorithm(it))?;
            Err(chain_error(error, peer, sent))
        })
    }
}

/// webpki would reject the kinds of name constraints that it lacks, so [`extensions::check_path`] applies them.
fn anchor(root: &Certificate) -> Result<TrustAnchor<'static>, CertificateError> {
    let contents = |der| Element(der).contents().map_err(|_| CertificateError::BadEncoding);
    Ok(TrustAnchor {
        subject: contents(&root.subject_der)?.into(),
        subject_public_key_info: contents(&root.key_info)?.into(),
        name_constraints: None,
    })
}

/// Java ignores the extended key usage of an authority. [`extensions::check_usage`] checks the peer's.
struct AnyUsage;

impl ExtendedKeyUsageValidator for AnyUsage {
    fn validate(&self, _: KeyPurposeIdIter<'_, '_>) -> Result<(), webpki::Error> {
        Ok(())
    }
}

fn check_key(certificate: &Certificate) -> Result<(), Error> {
    let problem = "has an unsupported key; use RSA with 2048 to 8192 bits, P-256, P-384, P-521 or Ed25519";
    extensions::require(certificate.has_supported_key(), certificate, problem)
}

fn check_signature_algorithm(certificate: &Certificate) -> Result<(), Error> {
    let problem = "has an unsupported signature, such as one with SHA-1; issue it again with SHA-256, or add this \
                   certificate to the trust store";
    extensions::require(certificate.has_supported_signature(), certificate, problem)
}

fn chain_error(error: webpki::Error, peer: &Certificate, sent: &[Certificate]) -> Error {
    use webpki::Error as Webpki;
    let cause = match error {
        Webpki::InvalidSignatureForPublicKey => return CertificateError::BadSignature.into(),
        _ if !sent.iter().any(|issuer| peer.is_signed_by(issuer)) => return CertificateError::UnknownIssuer.into(),
        Webpki::CertExpired { time, not_after } => return CertificateError::ExpiredContext { time, not_after }.into(),
        Webpki::CertNotValidYet { time, not_before } => {
            return CertificateError::NotValidYetContext { time, not_before }.into();
        }
        Webpki::CaUsedAsEndEntity => "the certificate is marked CA:TRUE",
        Webpki::UnsupportedCertVersion => "a certificate is not of X.509 version 3",
        Webpki::UnsupportedCriticalExtension => "an extension is marked critical",
        Webpki::NameConstraintViolation => "a name constraint is violated, or is not for DNS names or addresses",
        Webpki::UnknownIssuer => "an issuer is missing, or its name is encoded in two ways",
        _ => &error.to_string(),
    };
    let Certificate { subject, issuer, .. } = peer;
    rejection(format!(
        "the chain of {subject:?} cannot be validated through an intermediate CA: {cause}; issue the \
         certificates again, or add {issuer:?} to the trust store if it is your CA"
    ))
}

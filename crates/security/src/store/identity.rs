//! The keys of a store, and the choice of one for a handshake.

use std::sync::Arc;

use rustls::SignatureScheme;
use rustls::client::ResolvesClientCert;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::{CertifiedKey, SigningKey};
use x509_parser::prelude::{FromDer, X509Name};

use crate::certificate::usage::{Role, missing_usage};
use crate::certificate::{Certificate, name};

/// A private key with its certificate chain.
#[derive(Debug, Clone)]
pub(crate) struct Identity {
    pub(super) key: Arc<CertifiedKey>,
    pub(crate) certificate: Certificate,
    /// The same certificate, and its issuers.
    pub(crate) chain: Vec<Certificate>,
    /// The canonical subjects and issuers of the chain.
    names: Vec<Vec<Vec<String>>>,
}

/// The usable keys of a store, in the order in which Java tries them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Identities(pub(crate) Vec<Identity>);

impl Identity {
    /// `chain` begins with the key's certificate.
    pub(super) fn new(key: Arc<dyn SigningKey>, chain: &[Certificate]) -> Self {
        Self {
            key: Arc::new(CertifiedKey::new(chain.iter().map(|it| it.der.clone()).collect(), key)),
            certificate: chain[0].clone(),
            chain: chain.to_vec(),
            names: chain.iter().flat_map(|it| [it.canonical_subject.clone(), it.canonical_issuer.clone()]).collect(),
        }
    }

    /// Why peers reject the certificate in `role`, whichever authorities they trust.
    pub(crate) fn flaw(&self, role: Role) -> Option<String> {
        let now = jiff::Timestamp::now().as_second();
        match role {
            _ if now < *self.certificate.validity.start() => Some("is not valid yet".to_owned()),
            _ if now > *self.certificate.validity.end() => Some("has expired".to_owned()),
            _ => missing_usage(&self.certificate.x509(), role).map(|usage| format!("lacks the {usage}")),
        }
    }

    /// The position of the first of a peer's `schemes` that the key can sign with.
    fn rank(&self, schemes: &[SignatureScheme]) -> Option<usize> {
        schemes.iter().position(|scheme| self.key.key.choose_scheme(&[*scheme]).is_some())
    }
}

impl Identities {
    /// The first key that suits `role`, or else the first.
    pub(crate) fn preferred(&self, role: Role) -> Option<&Identity> {
        self.0.iter().min_by_key(|identity| identity.flaw(role).is_some())
    }
}

impl ResolvesServerCert for Identities {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        if let [only] = &self.0[..] {
            return Some(Arc::clone(&only.key));
        }
        let best = self.0.iter().min_by_key(|identity| {
            let rank = identity.rank(hello.signature_schemes());
            let is_for_other_host = hello.server_name().is_some_and(|host| !identity.certificate.is_for_host(host));
            (rank.is_none(), identity.flaw(Role::Server).is_some(), is_for_other_host, rank)
        });
        best.map(|identity| Arc::clone(&identity.key))
    }
}

impl ResolvesClientCert for Identities {
    /// As in Java, a client without a certificate from the server's `authorities` sends none, and may stay anonymous.
    fn resolve(&self, authorities: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        let authorities = Vec::from_iter(
            authorities.iter().flat_map(|der| X509Name::from_der(der)).map(|(_, it)| name::canonical(&it)),
        );
        let is_wanted =
            |it: &&Identity| authorities.is_empty() || it.names.iter().any(|name| authorities.contains(name));
        let usable = self.0.iter().filter(is_wanted).filter_map(|identity| Some((identity, identity.rank(schemes)?)));
        let (best, _) = usable.min_by_key(|(identity, rank)| (identity.flaw(Role::Client).is_some(), *rank))?;
        Some(Arc::clone(&best.key))
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}

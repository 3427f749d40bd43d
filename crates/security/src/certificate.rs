//! X.509 certificates, parsed by x509-parser.

pub(crate) mod host;
pub(crate) mod name;
pub(crate) mod signature;
pub(crate) mod usage;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm};
use x509_parser::prelude::{FromDer, GeneralName, ParsedExtension, X509Certificate, X509Version};
use yasna::ASN1Result;

use crate::asn1::{Element, invalid};

/// A parsed certificate.
#[derive(Debug, Clone)]
pub struct Certificate {
    /// The subject in the form of RFC 2253.
    pub subject: String,
    /// The subject alternative names, such as `DNS:host` and `IP:192.0.2.1`.
    pub alternative_names: BTreeSet<String>,
    /// The validity period, in seconds since 1970.
    pub validity: RangeInclusive<i64>,
    pub(crate) issuer: String,
    pub(crate) der: CertificateDer<'static>,
    pub(crate) subject_der: Vec<u8>,
    pub(crate) issuer_der: Vec<u8>,
    /// The encoded SubjectPublicKeyInfo.
    pub(crate) key_info: Vec<u8>,
    pub(crate) public_key: Vec<u8>,
    /// The contents of the two AlgorithmIdentifiers, which webpki compares as bytes.
    pub(crate) key_algorithm: Vec<u8>,
    pub(crate) signature_algorithm: Vec<u8>,
    pub(crate) common_name: Option<String>,
    pub(crate) canonical_subject: Vec<Vec<String>>,
    pub(crate) canonical_issuer: Vec<Vec<String>>,
}

impl Certificate {
    pub(crate) fn parse(der: &[u8]) -> ASN1Result<Self> {
        let Ok(([], x509)) = X509Certificate::from_der(der) else { return Err(invalid()) };
        let [_, signature_algorithm, _] = Element(der).children()?[..] else { return Err(invalid()) };
        let names = x509.subject_alternative_name().ok().flatten();
        Ok(Self {
            subject: name::rfc_2253(&x509.subject).ok_or_else(invalid)?,
            alternative_names: names.iter().flat_map(|it| &it.value.general_names).map(alternative_name).collect(),
            validity: x509.validity.not_before.timestamp()..=x509.validity.not_after.timestamp(),
            issuer: name::rfc_2253(&x509.issuer).ok_or_else(invalid)?,
            der: der.to_vec().into(),
            subject_der: x509.subject.as_raw().to_vec(),
            issuer_der: x509.issuer.as_raw().to_vec(),
            key_info: x509.subject_pki.raw.to_vec(),
            public_key: x509.subject_pki.subject_public_key.data.to_vec(),
            key_algorithm: Element(x509.subject_pki.raw).first()?.contents()?,
            signature_algorithm: signature_algorithm.contents()?,
            common_name: name::common_name(&x509.subject),
            canonical_subject: name::canonical(&x509.subject),
            canonical_issuer: name::canonical(&x509.issuer),
        })
    }

    /// All fields and extensions.
    pub(crate) fn x509(&self) -> X509Certificate<'_> {
        X509Certificate::from_der(&self.der).expect("`parse` has accepted the same bytes").1
    }

    /// The alternative names of one kind, such as `DNS:`.
    pub(crate) fn names(&self, kind: &'static str) -> impl Iterator<Item = &str> {
        self.alternative_names.iter().filter_map(move |name| name.strip_prefix(kind))
    }

    /// Whether a client that verifies host names accepts the certificate for `host`.
    pub fn is_for_host(&self, host: &str) -> bool {
        let host = host::normalize(host);
        if let Some(address) = host::address(host) {
            return self.names("IP:").any(|name| host::address(name) == Some(address));
        }
        if !host::is_legal(host) {
            // `milena start --secure` issues a certificate for any host, and its node must be able to reach itself.
            let is_generated = self.subject == "CN=node" && self.issuer == "CN=cluster-ca";
            return is_generated && self.names("DNS:").any(|name| name.eq_ignore_ascii_case(host));
        }
        let common_name = self.common_name.as_deref().filter(|_| self.names("DNS:").next().is_none());
        self.names("DNS:").chain(common_name).any(|pattern| host::matches(pattern, host))
    }

    /// Whether this certificate's key has signed `message`.
    pub(crate) fn verifies(&self, by: &dyn SignatureVerificationAlgorithm, message: &[u8], signature: &[u8]) -> bool {
        *by.public_key_alg_id() == *self.key_algorithm
            && by.verify_signature(&self.public_key, message, signature).is_ok()
    }

    /// Whether this certificate's issuer is the subject of `issuer`, as Java compares names.
    pub(crate) fn names_issuer(&self, issuer: &Self) -> bool {
        self.issuer_der == issuer.subject_der || self.canonical_issuer == issuer.canonical_subject
    }

    /// Whether the authority key identifier, if any, fits `issuer`.
    pub(crate) fn identifies(&self, issuer: &Self) -> bool {
        let issuer = issuer.x509();
        let issuer_key = issuer.iter_extensions().find_map(|it| match it.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(id),
            _ => None,
        });
        self.x509().iter_extensions().all(|extension| {
            let ParsedExtension::AuthorityKeyIdentifier(id) = extension.parsed_extension() else { return true };
            id.key_identifier.as_ref().zip(issuer_key).is_none_or(|(named, actual)| named.0 == actual.0)
                && id
                    .authority_cert_serial
                    .is_none_or(|it| issuer.version != X509Version::V3 || it == issuer.raw_serial())
        })
    }

    /// Whether `issuer` has signed this certificate with a supported algorithm.
    pub(crate) fn is_signed_by(&self, issuer: &Self) -> bool {
        self.names_issuer(issuer)
            && signature::Algorithm::find(&issuer.key_algorithm, &self.signature_algorithm).is_some_and(|by| {
                let x509 = self.x509();
                x509.signature == x509.signature_algorithm
                    && x509.signature_value.unused_bits == 0
                    && issuer.verifies(&by, x509.tbs_certificate.as_ref(), &x509.signature_value.data)
            })
    }
}

fn alternative_name(name: &GeneralName<'_>) -> String {
    match *name {
        GeneralName::DNSName(name) => format!("DNS:{}", name.as_bytes().escape_ascii()),
        // A DNS name that is not text still rules out the common name.
        GeneralName::Invalid(tag, name) if tag.0 == 2 => format!("DNS:{}", name.escape_ascii()),
        GeneralName::URI(uri) => format!("URI:{}", uri.as_bytes().escape_ascii()),
        GeneralName::IPAddress(bytes) => {
            let ip = <[u8; 4]>::try_from(bytes).map(IpAddr::from).or(<[u8; 16]>::try_from(bytes).map(IpAddr::from));
            ip.map_or_else(|_| name::hex(bytes), |ip| format!("IP:{ip}"))
        }
        GeneralName::OtherName(ref id, value) => format!("{id}:{}", name::hex(value)),
        _ => name.to_string().escape_debug().to_string(),
    }
}

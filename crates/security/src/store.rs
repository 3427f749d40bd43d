//! Key stores and trust stores. The format is recognised by content, because keytool writes PKCS12 whatever the file is
//! called, and Java reads that as type JKS.

mod jks;
pub(crate) mod key_file;
mod pbe;
mod pem;
mod pkcs12;

use std::sync::Arc;

use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SigningKey};
use yasna::{ASN1Error, Tag};

use crate::asn1::{Element, SEQUENCE};
use crate::certificate::Certificate;
use crate::properties::{Properties, SecurityError, read_file};

pub(crate) const KEYSTORE: &str = "ssl.keystore.location";
pub(crate) const TRUSTSTORE: &str = "ssl.truststore.location";
const KEY: &str = "ssl.keystore.key";
const CHAIN: &str = "ssl.keystore.certificate.chain";
const TRUSTED: &str = "ssl.truststore.certificates";
const KEY_PASSWORD: &str = "ssl.key.password";
const KEYSTORE_PASSWORD: &str = "ssl.keystore.password";
const TRUSTSTORE_PASSWORD: &str = "ssl.truststore.password";
const TYPES: [&str; 2] = ["ssl.keystore.type", "ssl.truststore.type"];

/// The settings of the stores, which can change while a node runs.
pub(crate) const STORE_KEYS: [&str; 10] = [
    KEYSTORE,
    TRUSTSTORE,
    KEY,
    CHAIN,
    TRUSTED,
    KEY_PASSWORD,
    KEYSTORE_PASSWORD,
    TRUSTSTORE_PASSWORD,
    TYPES[0],
    TYPES[1],
];

#[derive(Debug, thiserror::Error)]
enum StoreError {
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("not a valid JKS, PKCS12 or PEM store")]
    Malformed,
    #[error("the store password is wrong or missing, or the store is damaged")]
    Password,
    #[error("the key password (ssl.key.password) is wrong or missing")]
    KeyPassword,
    #[error("{0} is not supported; convert the store to PKCS12 with AES, or the key to PKCS#8")]
    Unsupported(String),
    #[error("it has no {0}")]
    Missing(&'static str),
    #[error("the key is not supported or has no certificate; use RSA with 2048 to 4096 bits, P-256, P-384 or Ed25519")]
    UnusableKey,
}

impl From<ASN1Error> for StoreError {
    fn from(_: ASN1Error) -> Self {
        Self::Malformed
    }
}

#[derive(Default)]
struct Store {
    keys: Vec<Key>,
    /// Each with whether it counts in a trust store. As in Java, the issuers in a key's chain do not.
    certificates: Vec<(Certificate, bool)>,
}

enum Key {
    Plain(PrivateKeyDer<'static>),
    /// An EncryptedPrivateKeyInfo of PKCS#8.
    Encrypted(Vec<u8>),
}

/// A private key with its certificate chain.
pub(crate) struct Identity {
    pub(crate) key: Arc<CertifiedKey>,
    pub(crate) certificate: Certificate,
}

/// The configured stores.
pub(crate) struct Stores {
    pub(crate) identity: Option<Identity>,
    pub(crate) trusted: Option<Vec<Certificate>>,
}

impl Stores {
    /// The trust store, or else the system's certificate authorities.
    pub(crate) fn trusted_or_system(&self) -> Vec<Certificate> {
        let system =
            || rustls_native_certs::load_native_certs().certs.iter().flat_map(|it| Certificate::parse(it)).collect();
        self.trusted.clone().unwrap_or_else(system)
    }

    pub(crate) fn load(properties: &Properties) -> Result<Self, SecurityError> {
        for key in TYPES {
            let is_known = |kind: &&str| ["JKS", "PKCS12", "PEM"].iter().any(|known| known.eq_ignore_ascii_case(kind));
            if let Some(kind) = properties.get(key).filter(|kind| !is_known(kind)) {
                return Err(properties.error(key, format!("{kind:?} is not supported; use JKS, PKCS12 or PEM")));
            }
        }
        let password = properties.get(KEY_PASSWORD).or(properties.get(KEYSTORE_PASSWORD)).unwrap_or_default();
        Ok(Self {
            identity: load(properties, KEYSTORE, KEYSTORE_PASSWORD, &[KEY, CHAIN], |store| store.identity(password))?,
            trusted: load(properties, TRUSTSTORE, TRUSTSTORE_PASSWORD, &[TRUSTED], Store::trusted)?,
        })
    }
}

/// Reads a store from the file in the setting `location`, or from the PEM text in the settings `inline`.
fn load<T>(
    properties: &Properties,
    location: &str,
    password: &str,
    inline: &[&str],
    extract: impl FnOnce(Store) -> Result<T, StoreError>,
) -> Result<Option<T>, SecurityError> {
    match (properties.get(location), inline.iter().find(|key| properties.get(key).is_some())) {
        (None, None) => Ok(None),
        (Some(_), Some(key)) => Err(properties.error(key, format!("{} is set too", properties.name(location)))),
        (Some(path), None) => {
            let read = || extract(Store::parse(&read_file(path)?, properties.get(password))?);
            read().map(Some).map_err(|error| properties.error(location, format!("cannot use {path:?}: {error}")))
        }
        (None, Some(key)) => {
            let text: String = inline.iter().filter_map(|key| properties.get(key)).collect();
            pem::parse(&text).and_then(extract).map(Some).map_err(|error| properties.error(key, error))
        }
    }
}

impl Store {
    /// Without a password, the integrity of the store is not checked.
    fn parse(bytes: &[u8], password: Option<&str>) -> Result<Self, StoreError> {
        match bytes {
            [0xfe, 0xed, 0xfe, 0xed, ..] => jks::parse(bytes, password),
            // The length has the long form, so this is not text.
            [SEQUENCE, 0x80..=0x84, ..] => pkcs12::parse(bytes, password),
            _ => pem::parse(&String::from_utf8_lossy(bytes)),
        }
    }

    fn trusted(self) -> Result<Vec<Certificate>, StoreError> {
        let trusted: Vec<_> = self.certificates.into_iter().filter_map(|(it, counts)| counts.then_some(it)).collect();
        if trusted.is_empty() { Err(StoreError::Missing("certificate")) } else { Ok(trusted) }
    }

    /// The first key, with the chain from its certificate upwards.
    fn identity(self, password: &str) -> Result<Identity, StoreError> {
        let key = match self.keys.into_iter().next().ok_or(StoreError::Missing("private key"))? {
            Key::Plain(key) => key,
            Key::Encrypted(encrypted) => {
                let [algorithm, data] = Element(&encrypted).fields()?;
                let key = pbe::decrypt(algorithm, &data.octets()?, password)?;
                PrivateKeyDer::Pkcs8(key.ok_or(StoreError::KeyPassword)?.into())
            }
        };
        let mut others: Vec<_> = self.certificates.into_iter().map(|(certificate, _)| certificate).collect();
        let pair = others.iter().find_map(|certificate| Some((signing_key(&key, certificate)?, certificate.clone())));
        let (key, certificate) = pair.ok_or(StoreError::UnusableKey)?;
        let (mut chain, mut next) = (Vec::new(), Some(certificate.clone()));
        while let Some(last) = next {
            others.retain(|other| other.der != last.der);
            next = others.iter().find(|other| other.subject_der == last.issuer_der).cloned();
            chain.push(last.der);
        }
        Ok(Identity { key: Arc::new(CertifiedKey::new(chain, key)), certificate })
    }
}

/// The key, if it is supported and belongs to the certificate.
fn signing_key(key: &PrivateKeyDer<'_>, certificate: &Certificate) -> Option<Arc<dyn SigningKey>> {
    let completed = || any_supported_type(&with_public_key(key.secret_der(), &certificate.public_key).ok()?).ok();
    let key = any_supported_type(key).ok().or_else(completed)?;
    (*key.public_key()? == *certificate.key_info).then_some(key)
}

/// Java omits the public half of an EC key. ring needs it, and checks that it fits.
fn with_public_key(pkcs8: &[u8], public_key: &[u8]) -> Result<PrivateKeyDer<'static>, ASN1Error> {
    let [_version, _algorithm, key] = Element(pkcs8).fields()?;
    let key = key.octets()?;
    let [version, secret] = Element(&key).fields()?;
    let sec1 = yasna::construct_der(|writer| {
        writer.write_sequence(|fields| {
            fields.next().write_der(version.0);
            fields.next().write_der(secret.0);
            fields.next().write_tagged(Tag::context(1), |it| it.write_bitvec_bytes(public_key, 8 * public_key.len()));
        });
    });
    Ok(PrivateKeyDer::Sec1(sec1.into()))
}

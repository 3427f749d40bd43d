//! Key stores and trust stores. The format is recognised by content, because keytool writes PKCS12 whatever the file is
//! called, and Java reads that as type JKS.

mod chain;
mod identity;
mod inline;
mod jks;
pub(crate) mod key_file;
mod pbe;
mod pem;
mod pkcs12;

use rustls::crypto::aws_lc_rs::sign::any_supported_type;
use rustls::pki_types::PrivateKeyDer;
use yasna::ASN1Error;

use crate::asn1::{Element, SEQUENCE};
use crate::certificate::Certificate;
use crate::jvm::system_property;
use crate::properties::{Properties, SecurityError, read_file};
pub(crate) use identity::Identities;
use identity::Identity;
pub use inline::inline_stores;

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
    #[error("the PEM text has no END line; in a properties file, end each of its lines but the last with a backslash")]
    Truncated,
    #[error("the store password is wrong or missing, or the store is damaged")]
    Password,
    #[error("the key password (ssl.key.password) is wrong or missing")]
    KeyPassword,
    #[error("{0} is not supported; convert the store to PKCS12 with AES, or the key to PKCS#8")]
    Unsupported(String),
    #[error("it has no {0}")]
    Missing(&'static str),
    #[error("it has no certificate; import that of the CA, and convert PKCS#7 to PEM first")]
    NoAuthority,
    #[error("the key is damaged or not supported; use RSA with 2048 to 8192 bits, P-256, P-384, P-521 or Ed25519")]
    UnusableKey,
}

impl From<ASN1Error> for StoreError {
    fn from(_: ASN1Error) -> Self {
        Self::Malformed
    }
}

#[derive(Default)]
struct Store {
    keys: Vec<KeyEntry>,
    /// The certificates that are entries of their own.
    trusted: Vec<Certificate>,
    /// The other certificates of a PKCS12 store.
    loose: Vec<Certificate>,
    is_pem: bool,
}

struct KeyEntry {
    alias: String,
    key: Key,
    /// Empty if the store does not link the key to a certificate.
    chain: Vec<Certificate>,
}

enum Key {
    Plain(PrivateKeyDer<'static>),
    /// An EncryptedPrivateKeyInfo of PKCS#8.
    Encrypted(Vec<u8>),
}

/// The configured stores.
pub(crate) struct Stores {
    pub(crate) identities: Identities,
    /// An error if the store has no readable certificate. As in Java, that matters only where a peer is verified.
    trusted: Option<Result<Vec<Certificate>, SecurityError>>,
}

impl Stores {
    pub(crate) fn load(properties: &Properties) -> Result<Self, SecurityError> {
        for key in TYPES {
            let is_known = |kind: &&str| ["JKS", "PKCS12", "PEM"].iter().any(|known| known.eq_ignore_ascii_case(kind));
            if let Some(kind) = properties.get(key).filter(|kind| !is_known(kind)) {
                return Err(properties.error(key, format!("{kind:?} is not supported; use JKS, PKCS12 or PEM")));
            }
        }
        let password = properties.get(KEY_PASSWORD).or(properties.get(KEYSTORE_PASSWORD)).unwrap_or_default();
        let identities =
            load(properties, KEYSTORE, KEYSTORE_PASSWORD, &[KEY, CHAIN], |store| store?.identities(password))?;
        let trusted = load(properties, TRUSTSTORE, TRUSTSTORE_PASSWORD, &[TRUSTED], |store| {
            let deferred = match store.and_then(Store::trusted) {
                Err(error @ StoreError::Password) if properties.get(TRUSTSTORE_PASSWORD).is_none() => error,
                Err(error @ StoreError::NoAuthority) => error,
                other => return other.map(Ok),
            };
            Ok(Err(unusable(properties.name(TRUSTSTORE), properties.get(TRUSTSTORE).unwrap_or_default(), &deferred)))
        })?;
        Ok(Self { identities: identities.unwrap_or_default(), trusted })
    }

    /// The stores of Java's default TLS context, which alone uses the JVM's key store.
    pub(crate) fn of_jvm() -> Result<Self, SecurityError> {
        let identities = load_from_jvm("javax.net.ssl.keyStore", Store::identities)?;
        Ok(Self { identities: identities.unwrap_or_default(), trusted: None })
    }

    /// The trust store, or else the JVM's. It is not empty.
    pub(crate) fn trusted(&self) -> Result<Option<Vec<Certificate>>, SecurityError> {
        match &self.trusted {
            Some(trusted) => trusted.clone().map(Some),
            None => load_from_jvm("javax.net.ssl.trustStore", |store, _| store.trusted()),
        }
    }

    /// As [`trusted`](Self::trusted), or else the system's certificate authorities.
    pub(crate) fn trusted_or_system(&self) -> Result<Vec<Certificate>, SecurityError> {
        if let Some(trusted) = self.trusted()? {
            return Ok(trusted);
        }
        let system =
            Vec::from_iter(rustls_native_certs::load_native_certs().certs.iter().flat_map(|it| Certificate::parse(it)));
        if system.is_empty() {
            let reason =
                "it is not set, and the system has no certificate authorities; set it, or install ca-certificates";
            return Err(SecurityError { key: TRUSTSTORE.to_owned(), reason: reason.to_owned() });
        }
        Ok(system)
    }
}

/// The setting that has the key store's certificates.
pub(crate) fn key_setting(properties: &Properties) -> &'static str {
    if properties.get(CHAIN).is_some() { CHAIN } else { KEYSTORE }
}

/// Reads a store from the file in the setting `location`, or from the PEM text in the settings `inline`.
fn load<T>(
    properties: &Properties,
    location: &str,
    password: &str,
    inline: &[&str],
    extract: impl FnOnce(Result<Store, StoreError>) -> Result<T, StoreError>,
) -> Result<Option<T>, SecurityError> {
    match (properties.get(location), inline.iter().find(|key| properties.get(key).is_some())) {
        (None, None) => Ok(None),
        (Some(_), Some(key)) => Err(properties.error(key, format!("{} is set too", properties.name(location)))),
        (Some(text), None) if text.contains("-----") && read_file(text).is_err() => {
            Err(properties.error(location, format!("it must name a file; put PEM text in {}", inline.join(" and "))))
        }
        (Some(path), None) => extract(Store::read(path, properties.get(password)))
            .map(Some)
            .map_err(|error| unusable(properties.name(location), path, &error)),
        (None, Some(key)) => {
            // The chain takes precedence over certificates in the key's text.
            let text: String = inline.iter().rev().filter_map(|key| properties.get(key)).collect();
            extract(pem::parse(&text)).map(Some).map_err(|error| properties.error(key, error))
        }
    }
}

/// Reads the store that a system property names, and passes it on with its password. A missing file counts as no
/// store, as it does for Java's trust store. `NONE` is not that case: it stands for a hardware token.
fn load_from_jvm<T>(
    property: &str,
    extract: impl FnOnce(Store, &str) -> Result<T, StoreError>,
) -> Result<Option<T>, SecurityError> {
    let is_present = |path: &String| path == "NONE" || std::path::Path::new(path).is_file();
    let Some(path) = system_property(property).filter(is_present) else { return Ok(None) };
    if path == "NONE" {
        return Err(unusable(property, &path, &StoreError::Unsupported("a store that is not a file".to_owned())));
    }
    let password = system_property(&format!("{property}Password")).filter(|password| !password.is_empty());
    let extracted =
        Store::read(&path, password.as_deref()).and_then(|store| extract(store, &password.unwrap_or_default()));
    extracted.map(Some).map_err(|error| unusable(property, &path, &error))
}

fn unusable(key: &str, path: &str, error: &StoreError) -> SecurityError {
    SecurityError { key: key.to_owned(), reason: format!("cannot use {path:?}: {error}") }
}

impl Store {
    /// Without a password, the integrity of the store is not checked.
    fn read(path: &str, password: Option<&str>) -> Result<Self, StoreError> {
        let bytes = read_file(path)?;
        match bytes[..] {
            [0xfe, 0xed, 0xfe, 0xed, ..] => jks::parse(&bytes, password),
            // A length in the long form, or the version, shows that this is not text.
            [SEQUENCE, 0x80..=0x84, ..] | [SEQUENCE, _, 2, 1, 3, ..] => pkcs12::parse(&bytes, password),
            _ => pem::parse(&String::from_utf8_lossy(&bytes)),
        }
    }

    /// As in Java, a key's own certificate counts, and the issuers in its chain do not.
    fn trusted(mut self) -> Result<Vec<Certificate>, StoreError> {
        self.trusted.extend(self.keys.iter().filter_map(|entry| entry.chain.first().cloned()));
        match (self.trusted.is_empty(), self.keys.is_empty()) {
            (false, _) => Ok(self.trusted),
            (true, true) => Err(StoreError::NoAuthority),
            (true, false) => Err(StoreError::Missing("certificate")),
        }
    }

    /// The order decides a client's principal. Java's key manager keeps the aliases in a HashMap.
    fn sort_keys(&mut self) {
        let buckets = (self.keys.len() * 4).div_ceil(3).next_power_of_two().max(16);
        self.keys.sort_by_key(|entry| {
            let alias = entry.alias.to_lowercase();
            let hash = alias.encode_utf16().fold(0_u32, |hash, unit| hash.wrapping_mul(31).wrapping_add(unit.into()));
            (hash ^ (hash >> 16)) as usize % buckets
        });
    }

    /// The usable keys, or else the error of the first key. As in Kafka, only a PEM store must have a key.
    fn identities(mut self, password: &str) -> Result<Identities, StoreError> {
        self.sort_keys();
        let loaded = Vec::from_iter(self.keys.iter().map(|entry| self.identity(entry, password)));
        if loaded.iter().any(Result::is_ok) || (loaded.is_empty() && !self.is_pem) {
            return Ok(Identities(loaded.into_iter().flatten().collect()));
        }
        Err(loaded.into_iter().find_map(Result::err).unwrap_or(StoreError::Missing("private key")))
    }

    fn identity(&self, entry: &KeyEntry, password: &str) -> Result<Identity, StoreError> {
        let key = any_supported_type(&entry.key.decrypt(password)?).map_err(|_| StoreError::UnusableKey)?;
        let has_key = |it: &&Certificate| key.public_key().is_some_and(|public| *public == *it.key_info);
        let chain = match entry.chain.first().filter(has_key) {
            Some(_) => entry.chain.clone(),
            None => self.chain_from(
                self.certificates().find(has_key).ok_or(StoreError::Missing("certificate that belongs to its key"))?,
            ),
        };
        Ok(Identity::new(key, &chain))
    }

    /// The certificates that a chain can be built from, with those that came with a key first.
    fn certificates(&self) -> impl Iterator<Item = &Certificate> {
        self.loose.iter().chain(&self.trusted)
    }

    fn chain_from(&self, leaf: &Certificate) -> Vec<Certificate> {
        chain::build(leaf, self.certificates().collect())
    }
}

impl Key {
    fn decrypt(&self, password: &str) -> Result<PrivateKeyDer<'static>, StoreError> {
        match self {
            Self::Plain(key) => Ok(key.clone_key()),
            Self::Encrypted(encrypted) => {
                let [algorithm, data] = Element(encrypted).fields()?;
                let key = pbe::decrypt(algorithm, &data.octets()?, password)?;
                Ok(PrivateKeyDer::Pkcs8(key.ok_or(StoreError::KeyPassword)?.into()))
            }
        }
    }
}

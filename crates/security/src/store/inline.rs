//! Turns a client's stores into PEM text, for a machine that does not have their files.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::PrivateKeyDer;

use super::{
    CHAIN, KEY, KEY_PASSWORD, KEYSTORE, KEYSTORE_PASSWORD, STORE_KEYS, Store, StoreError, Stores, TRUSTED, TYPES, load,
};
use crate::properties::{Properties, SecurityError};

/// Replaces the settings of the key store and the trust store by ones that need no file and no password.
///
/// # Errors
/// A store cannot be used.
pub fn inline_stores(settings: &mut BTreeMap<String, String>) -> Result<(), SecurityError> {
    let properties = Properties::from_iter(settings.iter());
    let trusted = Stores::load(&properties)?.trusted()?;
    let password = properties.get(KEY_PASSWORD).or(properties.get(KEYSTORE_PASSWORD)).unwrap_or_default();
    let identities =
        load(&properties, KEYSTORE, KEYSTORE_PASSWORD, &[KEY, CHAIN], |store| keys_and_chains(store?, password))?;
    settings.retain(|key, _| !STORE_KEYS.contains(&key.as_str()));
    let mut set = |key: &str, value: String| settings.insert(key.to_owned(), value);
    if let Some((keys, chains)) = identities.filter(|(keys, _)| !keys.is_empty()) {
        set(TYPES[0], "PEM".to_owned());
        set(KEY, keys);
        set(CHAIN, chains);
    }
    if let Some(trusted) = trusted {
        set(TYPES[1], "PEM".to_owned());
        set(TRUSTED, trusted.iter().map(|certificate| section("CERTIFICATE", &certificate.der)).collect());
    }
    Ok(())
}

/// The usable keys, in the order in which a client tries them, and their certificates.
fn keys_and_chains(mut store: Store, password: &str) -> Result<(String, String), StoreError> {
    store.sort_keys();
    let mut keys = String::new();
    let mut chains = String::new();
    for entry in &store.keys {
        let Ok(identity) = store.identity(entry, password) else { continue };
        let key = entry.key.decrypt(password)?;
        let label = match &key {
            PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
            PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
            _ => "PRIVATE KEY",
        };
        keys.push_str(&section(label, key.secret_der()));
        chains.extend(identity.key.cert.iter().map(|der| section("CERTIFICATE", der)));
    }
    Ok((keys, chains))
}

fn section(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der))
}

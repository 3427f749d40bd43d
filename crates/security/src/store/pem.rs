//! PEM text. Line breaks are optional, because a value in a properties file has none.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::PrivateKeyDer;
use x509_parser::prelude::{FromDer, X509Certificate};

use super::{Key, KeyEntry, Store, StoreError};
use crate::certificate::Certificate;

pub(super) fn parse(text: &str) -> Result<Store, StoreError> {
    let (_, sections) = text.split_once("-----BEGIN").ok_or(StoreError::Malformed)?;
    let mut store = Store { is_pem: true, ..Store::default() };
    for section in sections.split("-----BEGIN") {
        let parts = section.split_once("-----END").and_then(|(section, _)| section.split_once("-----"));
        let (label, body) = parts.ok_or(StoreError::Truncated)?;
        if body.contains("DEK-Info:") {
            return Err(StoreError::Unsupported("OpenSSL's traditional key encryption".to_owned()));
        }
        let der = STANDARD.decode(body.split_whitespace().collect::<String>()).map_err(|_| StoreError::Malformed)?;
        let key = match label.trim() {
            "CERTIFICATE" | "X509 CERTIFICATE" | "TRUSTED CERTIFICATE" => {
                // OpenSSL may append trust settings, which Java ignores.
                let appended = X509Certificate::from_der(&der).map_or(0, |(rest, _)| rest.len());
                store.trusted.push(Certificate::parse(&der[..der.len() - appended])?);
                continue;
            }
            "PRIVATE KEY" => Key::Plain(PrivateKeyDer::Pkcs8(der.into())),
            // Kafka reads PKCS#8 under these labels too.
            "RSA PRIVATE KEY" | "EC PRIVATE KEY" => Key::Plain(der.try_into().map_err(|_| StoreError::Malformed)?),
            "ENCRYPTED PRIVATE KEY" => Key::Encrypted(der),
            _ => continue,
        };
        store.keys.push(KeyEntry { alias: String::new(), key, chain: Vec::new() });
    }
    Ok(store)
}

//! PEM text. Line breaks are optional, because a value in a properties file has none.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::PrivateKeyDer;

use super::{Key, Store, StoreError};
use crate::certificate::Certificate;

pub(super) fn parse(text: &str) -> Result<Store, StoreError> {
    let (_, sections) = text.split_once("-----BEGIN").ok_or(StoreError::Malformed)?;
    let mut store = Store::default();
    for section in sections.split("-----BEGIN") {
        let parts = section.split_once("-----END").and_then(|(section, _)| section.split_once("-----"));
        let (label, body) = parts.ok_or(StoreError::Malformed)?;
        if body.contains("DEK-Info:") {
            return Err(StoreError::Unsupported("OpenSSL's traditional key encryption".to_owned()));
        }
        let der = STANDARD.decode(body.split_whitespace().collect::<String>()).map_err(|_| StoreError::Malformed)?;
        match label.trim() {
            "CERTIFICATE" => store.certificates.push((Certificate::parse(&der)?, true)),
            "PRIVATE KEY" => store.keys.push(Key::Plain(PrivateKeyDer::Pkcs8(der.into()))),
            "RSA PRIVATE KEY" => store.keys.push(Key::Plain(PrivateKeyDer::Pkcs1(der.into()))),
            "EC PRIVATE KEY" => store.keys.push(Key::Plain(PrivateKeyDer::Sec1(der.into()))),
            "ENCRYPTED PRIVATE KEY" => store.keys.push(Key::Encrypted(der)),
            _ => {}
        }
    }
    Ok(store)
}

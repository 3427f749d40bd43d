//! A private key without a certificate.

use rustls::pki_types::PrivateKeyDer;

use super::{Key, pbe, pem};
use crate::asn1::Element;

/// The first key in PEM text. As in Kafka, PKCS#8 may lack the lines around it.
pub(crate) fn private_key(text: &str, password: Option<&str>) -> Option<PrivateKeyDer<'static>> {
    let label = if password.is_some() { "ENCRYPTED PRIVATE KEY" } else { "PRIVATE KEY" };
    let store =
        pem::parse(text).or_else(|_| pem::parse(&format!("-----BEGIN {label}-----{text}-----END {label}-----")));
    match store.ok()?.keys.into_iter().next()? {
        Key::Plain(key) => Some(key),
        Key::Encrypted(encrypted) => {
            let [algorithm, data] = Element(&encrypted).fields().ok()?;
            Some(PrivateKeyDer::Pkcs8(pbe::decrypt(algorithm, &data.octets().ok()?, password?).ok()??.into()))
        }
    }
}

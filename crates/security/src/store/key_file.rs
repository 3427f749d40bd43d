//! A private key without a certificate.

use rustls::pki_types::PrivateKeyDer;

use super::pem;

/// The first key in PEM text. As in Kafka, PKCS#8 may lack the lines around it.
pub(crate) fn private_key(text: &str, password: Option<&str>) -> Option<PrivateKeyDer<'static>> {
    let label = if password.is_some() { "ENCRYPTED PRIVATE KEY" } else { "PRIVATE KEY" };
    let store =
        pem::parse(text).or_else(|_| pem::parse(&format!("-----BEGIN {label}-----{text}-----END {label}-----")));
    store.ok()?.keys.first()?.key.decrypt(password.unwrap_or_default()).ok()
}

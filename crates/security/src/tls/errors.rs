//! The causes and remedies of failed handshakes.

use std::fmt;
use std::sync::Arc;

use rustls::{CertificateError, Error, OtherError, PeerMisbehaved};

/// Limit on a message, which quotes the names in an unauthenticated peer's certificate.
const MAX_MESSAGE_CHARS: usize = 2000;

#[derive(thiserror::Error)]
#[error("{0}")]
struct Rejection(String);

// rustls displays a verifier's own error in this form.
impl fmt::Debug for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The error for a certificate, with a message that has the cause and the remedy.
pub(super) fn rejection(message: String) -> Error {
    CertificateError::Other(OtherError(Arc::new(Rejection(message.chars().take(MAX_MESSAGE_CHARS).collect())))).into()
}

/// The message for a TLS error, with the remedy if one is known.
pub fn explain(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(CertificateError::Other(cause)) => format!("invalid peer certificate: {cause}"),
        Error::PeerMisbehaved(PeerMisbehaved::ServerNameMustContainOneHostName) => {
            "the client's server name indication (SNI) is malformed or ends in a number, like kafka.1; use a host name \
             with a letter in its last label, or start a Java client with -Djsse.enableSNIExtension=false"
                .to_owned()
        }
        _ => error.to_string(),
    }
}

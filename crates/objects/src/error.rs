//! Errors with their remedies. None quotes a credential.

use std::fmt::Display;
use std::io;
use std::time::Duration;

use thiserror::Error;

/// A store cannot be used as it is configured.
#[derive(Debug, Clone, Error)]
#[error("{cause}; {advice}")]
pub struct OpenError {
    cause: String,
    advice: String,
}

impl OpenError {
    pub(crate) fn new(cause: impl Display, advice: impl Display) -> Self {
        Self { cause: cause.to_string(), advice: advice.to_string() }
    }
}

/// A request has failed. Stores return it inside an [`io::Error`].
#[derive(Debug, Clone, Error)]
#[error("{cause}; {advice}")]
pub(crate) struct Failure {
    pub(crate) kind: io::ErrorKind,
    /// The HTTP status, if there was a response.
    pub(crate) status: Option<u16>,
    /// The store's name of the error, or empty.
    pub(crate) code: String,
    /// The header `Retry-After`, or zero.
    pub(crate) retry_after: Duration,
    /// See [`is_unreadable`].
    pub(crate) is_unreadable: bool,
    pub(crate) cause: String,
    pub(crate) advice: String,
}

impl Failure {
    pub(crate) fn new(kind: io::ErrorKind, cause: impl Display, advice: impl Display) -> Self {
        Self {
            kind,
            status: None,
            code: String::new(),
            retry_after: Duration::ZERO,
            is_unreadable: false,
            cause: cause.to_string(),
            advice: advice.to_string(),
        }
    }

    pub(crate) fn is_retriable(&self) -> bool {
        const CODES: [&str; 6] = [
            "ConditionalRequestConflict",
            "IDPCommunicationError",
            "InternalError",
            "OperationAborted",
            "RequestTimeout",
            "XMinioBackendDown",
        ];
        matches!(self.kind, io::ErrorKind::NotConnected | io::ErrorKind::ResourceBusy)
            || matches!(self.status, Some(408 | 500 | 502..=504))
            || CODES.contains(&&*self.code)
    }

    pub(crate) fn of(error: &io::Error) -> Option<&Self> {
        error.get_ref()?.downcast_ref()
    }
}

/// Whether a download failed because of its object: a policy denies it, its key is disabled, or it is archived. Retries do
/// not help, but other objects may be readable. Rejected credentials are not such an error.
pub fn is_unreadable(error: &io::Error) -> bool {
    Failure::of(error).map_or(error.kind() == io::ErrorKind::PermissionDenied, |failure| failure.is_unreadable)
}

/// Adds the object's key to the text of an error, unless that has it.
pub fn with_key(error: io::Error, key: &str) -> io::Error {
    match Failure::of(&error) {
        _ if error.to_string().contains(key) => error,
        Some(failure) => Failure { cause: format!("{key}: {}", failure.cause), ..failure.clone() }.into(),
        None => io::Error::new(error.kind(), format!("{key}: {error}")),
    }
}

impl From<Failure> for io::Error {
    fn from(failure: Failure) -> Self {
        Self::new(failure.kind, failure)
    }
}

/// An error and its sources, the outermost first.
pub(crate) fn chain<'a>(
    error: &'a (dyn std::error::Error + 'static),
) -> impl Iterator<Item = &'a (dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error), |error| error.source())
}

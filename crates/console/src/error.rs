//! Errors as a visitor sees them.

use std::fmt::Display;

use milena_client::Error;
use milena_client::admin::Outcomes;
use milena_http::StatusCode;
use milena_memory::Exhausted;
use milena_protocol::ErrorCode;

pub(crate) type Result<T, E = PageError> = std::result::Result<T, E>;

/// The reason why a page, a part of it or a change failed.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{message}")]
pub(crate) struct PageError {
    pub(crate) status: StatusCode,
    message: String,
    lacks_mechanism: bool,
}

impl PageError {
    pub(crate) fn new(status: StatusCode, message: impl Display) -> Self {
        Self { status, message: message.to_string(), lacks_mechanism: false }
    }

    pub(crate) fn invalid(message: impl Display) -> Self {
        Self::new(StatusCode::BAD_REQUEST, message)
    }

    pub(crate) fn forbidden(message: impl Display) -> Self {
        Self::new(StatusCode::FORBIDDEN, message)
    }

    pub(crate) fn not_found(message: impl Display) -> Self {
        Self::new(StatusCode::NOT_FOUND, message)
    }

    pub(crate) fn timed_out() -> Self {
        Self::new(StatusCode::GATEWAY_TIMEOUT, "The cluster did not respond in time.")
    }

    pub(crate) fn provider(cause: impl Display) -> Self {
        Self::new(StatusCode::BAD_GATEWAY, format!("A request to the identity provider has failed: {cause}"))
    }

    /// Whether a part of the cluster is unavailable.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(self.status, StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT)
    }

    /// Whether the listener lacks the SASL mechanism, which the client reports as a failed authentication too.
    pub(crate) fn lacks_mechanism(&self) -> bool {
        self.lacks_mechanism
    }

    pub(crate) fn internal(message: impl Display) -> Self {
        Self::new(StatusCode::INTERNAL_SERVER_ERROR, message)
    }
}

impl From<Error> for PageError {
    fn from(error: Error) -> Self {
        match &error {
            Error::Broker { code, message } => {
                let status = match *code {
                    ErrorCode::UNKNOWN_TOPIC_OR_PARTITION | ErrorCode::GROUP_ID_NOT_FOUND => StatusCode::NOT_FOUND,
                    code if code.name().ends_with("AUTHORIZATION_FAILED") => StatusCode::FORBIDDEN,
                    code if code.is_retriable() => StatusCode::BAD_GATEWAY,
                    _ => StatusCode::BAD_REQUEST,
                };
                let text = message.as_deref().filter(|text| !text.is_empty()).unwrap_or(code.text());
                Self::new(status, format!("{text} ({})", code.name()))
            }
            Error::Authentication { .. } if !error.is_tls_failure() => {
                Self { lacks_mechanism: error.lacks_mechanism(), ..Self::new(StatusCode::UNAUTHORIZED, &error) }
            }
            Error::Request(_) | Error::RecordTooLarge { .. } | Error::Config { .. } => Self::invalid(error),
            _ => Self::new(StatusCode::BAD_GATEWAY, error),
        }
    }
}

impl From<Exhausted> for PageError {
    fn from(error: Exhausted) -> Self {
        if error.is_permanent() {
            Self::new(StatusCode::PAYLOAD_TOO_LARGE, format!("The request is too large: {error}."))
        } else {
            Self::new(StatusCode::SERVICE_UNAVAILABLE, format!("The console is busy: {error}. Try again."))
        }
    }
}

impl From<askama::Error> for PageError {
    fn from(error: askama::Error) -> Self {
        Self::internal(error)
    }
}

/// The result of an operation on one item.
pub(crate) fn single<K, T>(mut outcomes: Outcomes<K, T>) -> Result<T> {
    Ok(outcomes.pop().ok_or(Error::from(ErrorCode::UNKNOWN_SERVER_ERROR))?.1?)
}

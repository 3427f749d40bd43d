//! The errors of a request, and the responses.

use std::fmt::Display;

use milena_client::Error;
use milena_http::header::{self, HeaderValue};
use milena_http::{Body, Response, StatusCode};
use milena_operations::logins::is_rejection;
use milena_protocol::ErrorCode;
use serde_json::json;

const CONTENT_TYPE: &str = "application/vnd.kafka.v2+json";
/// A message may quote the request.
const MAX_MESSAGE_BYTES: usize = 500;

pub(crate) type Result<T> = std::result::Result<T, RestError>;

/// An `error_code`. Its first three digits are the status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Code(pub(crate) u32);

impl Code {
    pub(crate) const MALFORMED: Self = Self(400);
    pub(crate) const UNAUTHORIZED: Self = Self(40101);
    pub(crate) const FOREIGN_SITE: Self = Self(403);
    pub(crate) const DENIED: Self = Self(40301);
    pub(crate) const NO_ROUTE: Self = Self(404);
    pub(crate) const NO_TOPIC: Self = Self(40401);
    pub(crate) const NO_PARTITION: Self = Self(40402);
    pub(crate) const WRONG_METHOD: Self = Self(405);
    pub(crate) const NOT_ACCEPTABLE: Self = Self(406);
    pub(crate) const TOO_LARGE: Self = Self(413);
    pub(crate) const MEDIA_TYPE: Self = Self(415);
    pub(crate) const INVALID: Self = Self(422);
    pub(crate) const NO_KEY_SCHEMA: Self = Self(42201);
    pub(crate) const NO_VALUE_SCHEMA: Self = Self(42202);
    pub(crate) const INVALID_SCHEMA: Self = Self(42205);
    pub(crate) const INTERNAL: Self = Self(500);
    pub(crate) const UNAVAILABLE: Self = Self(503);

    pub(crate) fn because(self, message: impl Display) -> RestError {
        let mut message = message.to_string();
        message.truncate(message.floor_char_boundary(MAX_MESSAGE_BYTES));
        RestError { code: self, message }
    }

    /// How a client's error ends a request.
    pub(crate) fn of(error: &Error) -> Self {
        match error.code() {
            Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED | ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => Self::DENIED,
            _ if is_rejection(error) => Self::UNAUTHORIZED,
            // Neither is the request's fault, and the next one gets a new client.
            _ if matches!(error, Error::Closed | Error::Authentication { .. }) => Self::UNAVAILABLE,
            Some(ErrorCode::INVALID_PRODUCER_EPOCH) => Self::UNAVAILABLE,
            _ if error.is_retriable() => Self::UNAVAILABLE,
            _ => Self::INVALID,
        }
    }

    pub(crate) fn status(self) -> StatusCode {
        let status = if self.0 >= 1000 { self.0 / 100 } else { self.0 };
        StatusCode::from_u16(status as u16).expect("each code begins with a status")
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct RestError {
    pub(crate) code: Code,
    pub(crate) message: String,
}

impl RestError {
    pub(crate) fn response(&self) -> Response {
        respond(self.code.status(), format!("{}\n", json!({ "error_code": self.code.0, "message": self.message })))
    }
}

impl From<Error> for RestError {
    fn from(error: Error) -> Self {
        let advice = match error.code() {
            Some(ErrorCode::MESSAGE_TOO_LARGE) => " The topic's max.message.bytes is the limit.",
            Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED | ErrorCode::CLUSTER_AUTHORIZATION_FAILED) => {
                " The user needs Write on the topic."
            }
            _ => "",
        };
        Code::of(&error).because(format!("{}.{advice}", error.to_string().trim_end_matches('.')))
    }
}

/// A response with a JSON body.
pub(crate) fn respond(status: StatusCode, body: impl Into<Body>) -> Response {
    let mut response = milena_http::response(status, CONTENT_TYPE, body);
    let advice = match status {
        StatusCode::SERVICE_UNAVAILABLE => (header::RETRY_AFTER, "1"),
        StatusCode::UNAUTHORIZED => (header::WWW_AUTHENTICATE, "Basic realm=\"Milena\", charset=\"UTF-8\""),
        _ => return response,
    };
    response.headers_mut().insert(advice.0, HeaderValue::from_static(advice.1));
    response
}

//! The errors of the HTTP API.

use milena_schema::SchemaError;

pub(crate) type Result<T, E = ApiError> = std::result::Result<T, E>;

/// A request that failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// Confluent's `error_code`. Its first three digits are the HTTP status.
    pub code: u32,
    /// The cause.
    pub message: String,
}

impl ApiError {
    /// An error with a code of three or five digits.
    pub fn new(code: u32, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    pub(crate) fn no_subject(subject: &str) -> Self {
        Code::NoSubject.error(format!("Subject '{subject}' not found."))
    }

    pub(crate) fn no_version(number: i32) -> Self {
        Code::NoVersion.error(format!("Version {number} not found."))
    }

    pub(crate) fn no_schema() -> Self {
        Code::NoSchema.error("Schema not found")
    }

    pub(crate) fn invalid_schema(cause: &str) -> Self {
        Code::InvalidSchema.error(format!("Invalid schema: {cause}"))
    }
}

impl From<SchemaError> for ApiError {
    fn from(error: SchemaError) -> Self {
        match error {
            SchemaError::Schema(cause) => Self::invalid_schema(&cause),
            other => Self::invalid_schema(&other.to_string()),
        }
    }
}

/// Confluent's error codes.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Code {
    BadRequest = 400,
    NoRoute = 404,
    MethodNotAllowed = 405,
    UnsupportedMediaType = 415,
    Forbidden = 40301,
    NoSubject = 40401,
    NoVersion = 40402,
    NoSchema = 40403,
    SubjectSoftDeleted = 40404,
    SubjectNotSoftDeleted = 40405,
    VersionSoftDeleted = 40406,
    VersionNotSoftDeleted = 40407,
    NoConfig = 40408,
    NoMode = 40409,
    Incompatible = 40901,
    InvalidSchema = 42201,
    InvalidVersion = 42202,
    InvalidLevel = 42203,
    InvalidMode = 42204,
    NotPermitted = 42205,
    Referenced = 42206,
    InvalidSubject = 42208,
    TooLarge = 42209,
    ContextNotEmpty = 42211,
}

impl Code {
    pub(crate) fn error(self, message: impl Into<String>) -> ApiError {
        ApiError::new(self as u32, message)
    }
}

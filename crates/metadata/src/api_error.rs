//! The error for a topic, a resource or a whole request.

use std::borrow::Cow;

use milena_protocol::ErrorCode;

/// An error code and message for a response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{code}: {}", message.as_deref().unwrap_or_default())]
pub struct ApiError {
    /// The Kafka error code.
    pub code: ErrorCode,
    /// The error message, or `None` when the code is sufficient.
    pub message: Option<Cow<'static, str>>,
}

/// Maximum message length in bytes. A message may quote request names and values that already fill a string field.
const MAX_MESSAGE_BYTES: usize = 4096;

impl ApiError {
    /// Creates an error with a message, which is truncated if too long.
    pub fn new(code: ErrorCode, message: impl Into<Cow<'static, str>>) -> Self {
        let mut message = message.into();
        if message.len() > MAX_MESSAGE_BYTES {
            let end = message.floor_char_boundary(MAX_MESSAGE_BYTES);
            message.to_mut().truncate(end);
        }
        Self { code, message: Some(message) }
    }

    /// Creates an error with the code's standard message.
    pub fn described(code: ErrorCode) -> Self {
        Self::new(code, code.text())
    }

    /// Creates an error without a message.
    pub const fn code(code: ErrorCode) -> Self {
        Self { code, message: None }
    }
}

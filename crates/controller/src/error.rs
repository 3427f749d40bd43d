//! Errors for a topic, a resource or a whole request.

use std::borrow::Cow;

use milena_config::AlterError;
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
const LONGEST_MESSAGE: usize = 4096;

impl ApiError {
    /// Creates an error with a message, which is truncated if too long.
    pub fn new(code: ErrorCode, message: impl Into<Cow<'static, str>>) -> Self {
        let mut message = message.into();
        if message.len() > LONGEST_MESSAGE {
            let end = message.floor_char_boundary(LONGEST_MESSAGE);
            message.to_mut().truncate(end);
        }
        Self { code, message: Some(message) }
    }

    /// Creates an error without a message.
    pub const fn code(code: ErrorCode) -> Self {
        Self { code, message: None }
    }
}

/// Maximum number of errors per response that carry a message.
const MOST_MESSAGES: usize = 1000;

/// Limits the error messages of one response. Errors past the limit carry only their code, so the response stays small
/// relative to a request with very many partitions.
pub(crate) struct Messages {
    left: usize,
}

impl Messages {
    /// Starts with the full budget.
    pub(crate) fn new() -> Self {
        Self { left: MOST_MESSAGES }
    }

    /// Returns the error's message, or `None` once the limit is reached.
    pub(crate) fn of(&mut self, error: &ApiError) -> Option<Cow<'static, str>> {
        self.left = self.left.checked_sub(1)?;
        error.message.clone()
    }
}

impl From<AlterError> for ApiError {
    fn from(error: AlterError) -> Self {
        Self::new(ErrorCode(error.code()), error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_many_refusals_the_first_ones_have_messages() {
        let (error, mut messages) = (ApiError::new(ErrorCode::INVALID_CONFIG, "m"), Messages::new());
        let told = (0..MOST_MESSAGES + 9).filter(|_| messages.of(&error).is_some());
        assert_eq!(told.count(), MOST_MESSAGES);
        assert!(messages.of(&error).is_none());
    }

    #[test]
    fn a_message_is_never_longer_than_its_field() {
        let error = ApiError::new(ErrorCode::INVALID_CONFIG, "é".repeat(40_000));
        assert_eq!(error.message.unwrap(), "é".repeat(LONGEST_MESSAGE / 2));
    }
}

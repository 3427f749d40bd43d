//! Error messages in responses.

use std::borrow::Cow;

use milena_config::AlterError;
pub(crate) use milena_metadata::ApiError;
use milena_metadata::MAX_NAME_LENGTH;
use milena_protocol::ErrorCode;

/// Maximum number of errors per response that carry a message.
const MAX_MESSAGES: usize = 1000;

/// Limits the error messages of one response. Errors past the limit carry only their code, so the response stays small
/// relative to a request with very many partitions.
pub(crate) struct MessageBudget {
    left: usize,
}

impl MessageBudget {
    /// Starts with the full budget.
    pub(crate) fn new() -> Self {
        Self { left: MAX_MESSAGES }
    }

    /// Returns the error's message, or `None` once the limit is reached.
    pub(crate) fn take(&mut self, error: &ApiError) -> Option<Cow<'static, str>> {
        self.left = self.left.checked_sub(1)?;
        error.message.clone()
    }
}

/// The response's error for a rejected config change.
pub(crate) fn config_error(error: AlterError) -> ApiError {
    ApiError::new(ErrorCode(error.code()), error.to_string())
}

/// Truncates a requested name for use in an error message. No topic has a longer name.
pub(crate) fn truncated(name: &str) -> &str {
    &name[..name.floor_char_boundary(MAX_NAME_LENGTH)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_errors_of_a_response_have_messages() {
        let (error, mut messages) = (ApiError::new(ErrorCode::INVALID_CONFIG, "m"), MessageBudget::new());
        let with_message = (0..MAX_MESSAGES + 9).filter(|_| messages.take(&error).is_some());
        assert_eq!(with_message.count(), MAX_MESSAGES);
        assert!(messages.take(&error).is_none());
    }

    #[test]
    fn a_message_is_never_longer_than_its_field() {
        let error = ApiError::new(ErrorCode::INVALID_CONFIG, "é".repeat(40_000));
        assert_eq!(error.message.unwrap(), "é".repeat(2048));
    }
}

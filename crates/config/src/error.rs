//! Configuration errors: invalid values and rejected alterations. The messages are Kafka's, because tools and
//! application tests match on them.

use thiserror::Error;

/// A configuration value, or a combination of values, that is not allowed.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ConfigError {
    /// A value that does not parse or fails validation.
    #[error("Invalid value {value} for configuration {name}{}", reason.as_ref().map(|r| format!(": {r}")).unwrap_or_default())]
    Invalid {
        /// The configuration's name.
        name: String,
        /// The value as Kafka prints it: `null`, `[a, b]` for lists, `[hidden]` for passwords.
        value: String,
        /// The reason, which Kafka omits in a few cases.
        reason: Option<String>,
    },
    /// A required key that is not set.
    #[error("Missing required configuration \"{name}\" which has no default value.")]
    Missing {
        /// The configuration's name.
        name: String,
    },
    /// A violated rule about one or more keys, with a complete message.
    #[error("{message}")]
    Rule {
        /// The main key of the rule, used to find the setting's origin.
        name: String,
        /// The error message.
        message: String,
    },
}

impl ConfigError {
    /// `Invalid value {value} for configuration {name}: {reason}`.
    pub fn invalid(name: &str, value: impl Into<String>, reason: impl Into<String>) -> Self {
        Self::Invalid { name: name.to_owned(), value: value.into(), reason: Some(reason.into()) }
    }

    /// Creates a rule violation for `name`.
    pub fn rule(name: &str, message: impl Into<String>) -> Self {
        Self::Rule { name: name.to_owned(), message: message.into() }
    }

    /// The same error about the setting `new`.
    pub(crate) fn with_name(mut self, new: &str) -> Self {
        let (Self::Invalid { name, .. } | Self::Missing { name } | Self::Rule { name, .. }) = &mut self;
        new.clone_into(name);
        self
    }

    /// The same error with `reference` in place of the value that it resolved to, which may be a secret.
    pub(crate) fn redacted(self, reference: &str) -> Self {
        match self {
            Self::Invalid { name, reason, .. } => Self::Invalid { name, value: reference.to_owned(), reason },
            other => Self::invalid(other.name(), reference, "The value that it resolves to is not allowed"),
        }
    }

    /// The configuration that the error is about.
    pub fn name(&self) -> &str {
        match self {
            Self::Invalid { name, .. } | Self::Missing { name } | Self::Rule { name, .. } => name,
        }
    }
}

/// A rejected configuration change. It becomes the response's error code and message.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum AlterError {
    /// INVALID_CONFIG (40).
    #[error("{0}")]
    InvalidConfig(String),
    /// INVALID_REQUEST (42).
    #[error("{0}")]
    InvalidRequest(String),
}

impl AlterError {
    /// The protocol's error code.
    pub fn code(&self) -> i16 {
        match self {
            Self::InvalidConfig(_) => 40,
            Self::InvalidRequest(_) => 42,
        }
    }
}

impl From<ConfigError> for AlterError {
    fn from(error: ConfigError) -> Self {
        Self::InvalidConfig(error.to_string())
    }
}

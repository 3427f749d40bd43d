//! Emulates Java behaviour: exception classes and messages, topic patterns and formatting.

#![allow(missing_docs)] // The names of the classes describe the constants.

use std::process::ExitCode;

use milena_cli::output::print_error;
use milena_client::{Error, TopicPattern};
use milena_operations::{ParseError, time};
use milena_protocol::{ErrorCode, Uuid};

use super::{JavaException, ToolError};

pub const ADMIN_COMMAND_FAILED: &str = "org.apache.kafka.server.common.AdminCommandFailedException";
pub const ADMIN_OPERATION: &str = "org.apache.kafka.server.common.AdminOperationException";
pub(crate) const EXECUTION_EXCEPTION: &str = "java.util.concurrent.ExecutionException";
pub const ILLEGAL_ARGUMENT: &str = "java.lang.IllegalArgumentException";
pub const INVALID_CONFIG: &str = "org.apache.kafka.common.errors.InvalidConfigurationException";
pub const IO_EXCEPTION: &str = "java.io.IOException";
pub const KAFKA_EXCEPTION: &str = "org.apache.kafka.common.KafkaException";
pub const LEADER_NOT_AVAILABLE: &str = "org.apache.kafka.common.errors.LeaderNotAvailableException";
pub(crate) const NO_SUCH_FILE: &str = "java.nio.file.NoSuchFileException";
pub const NUMBER_FORMAT: &str = "java.lang.NumberFormatException";
/// The package of the exceptions of jopt-simple, the command-line parser.
pub const OPTIONS: &str = "joptsimple.";
pub const JSON_MAPPING: &str = "com.fasterxml.jackson.databind.JsonMappingException";
pub const PARSE_EXCEPTION: &str = "java.text.ParseException";
pub const RUNTIME: &str = "java.lang.RuntimeException";
/// The tools' own exceptions, distinct from the server's exceptions with the same names.
pub const TOOL_COMMAND_FAILED: &str = "org.apache.kafka.tools.AdminCommandFailedException";
pub const TOOL_OPERATION: &str = "org.apache.kafka.tools.AdminOperationException";
pub(crate) const TIMEOUT: &str = "org.apache.kafka.common.errors.TimeoutException";
pub const UNKNOWN_TOPIC: &str = "org.apache.kafka.common.errors.UnknownTopicOrPartitionException";
pub const UNSUPPORTED_VERSION: &str = "org.apache.kafka.common.errors.UnsupportedVersionException";

/// The states of a consumer group.
pub const CONSUMER_GROUP_STATES: [&str; 8] =
    ["Unknown", "PreparingRebalance", "CompletingRebalance", "Stable", "Dead", "Empty", "Assigning", "Reconciling"];

/// The exception class of an error code.
pub fn class(code: ErrorCode) -> String {
    match code.exception() {
        whole if whole.contains('.') => whole.to_owned(),
        name => format!("org.apache.kafka.common.errors.{name}"),
    }
}

/// The exception that an admin client's future throws.
pub fn exception(error: &Error) -> JavaException {
    let exception = match error {
        Error::Broker { code, message } => JavaException::new(class(*code), message.as_deref().unwrap_or(code.text())),
        Error::Timeout { what, .. } => {
            JavaException::new(TIMEOUT, format!("Timed out waiting for a node assignment. Call: {}", call(what)))
        }
        Error::UnsupportedVersion { api, .. } => {
            JavaException::new(UNSUPPORTED_VERSION, format!("The broker does not support {}", api.name()))
        }
        Error::Authentication { .. } if error.is_tls_failure() => {
            JavaException::new("org.apache.kafka.common.errors.SslAuthenticationException", error.to_string())
        }
        Error::Authentication { .. } => {
            JavaException::new("org.apache.kafka.common.errors.AuthenticationException", error.to_string())
        }
        other => JavaException::new(KAFKA_EXCEPTION, other.to_string()),
    };
    JavaException { from_future: true, ..exception }
}

/// The exception for a failed producer send.
pub(crate) fn send_error(error: &Error, topic: &str) -> JavaException {
    match error {
        Error::Broker { code, message } => JavaException::new(class(*code), message.as_deref().unwrap_or(code.text())),
        Error::Timeout { what, after, .. } if what.starts_with("metadata") => {
            let message = format!("Topic {topic} not present in metadata after {} ms.", after.as_millis());
            JavaException::new(TIMEOUT, message)
        }
        Error::Timeout { .. } => JavaException::new(TIMEOUT, error.to_string()),
        Error::RecordTooLarge { size, limit, key } => JavaException::new(
            "org.apache.kafka.common.errors.RecordTooLargeException",
            format!(
                "The message is {size} bytes when serialized which is larger than {limit}, which is the value of the \
                 {key} configuration."
            ),
        ),
        other => JavaException::new(KAFKA_EXCEPTION, other.to_string()),
    }
}

/// The Java admin client's call name for an API.
fn call(api: &str) -> String {
    match api {
        "Metadata" => "listTopics".to_owned(),
        "ApiVersions" => "describeFeatures".to_owned(),
        "IncrementalAlterConfigs" => "incrementalAlterConfigs".to_owned(),
        other => other[..1].to_lowercase() + &other[1..],
    }
}

/// Sorts items into the iteration order of a Java `HashMap` keyed by `name`.
pub fn hash_order<T>(items: &mut [T], name: impl Fn(&T) -> &str) {
    let buckets = (items.len() * 4).div_ceil(3).next_power_of_two().max(16) as u32;
    let bucket = |item: &T| {
        let hash = name(item).encode_utf16().fold(0u32, |hash, unit| hash.wrapping_mul(31).wrapping_add(unit.into()));
        (hash ^ (hash >> 16)) & (buckets - 1)
    };
    items.sort_by_key(bucket);
}

/// Handles an uncaught exception or a signal like the JVM, and returns the exit code.
pub fn uncaught(error: ToolError) -> ExitCode {
    match error {
        ToolError::Exception(exception) => {
            print_error(&format!("Exception in thread \"main\" {}\n", exception.caught().1))
        }
        ToolError::Stopped(signal) => return signal.code().into(),
        ToolError::Usage(_) | ToolError::Failed(_) | ToolError::Version => {}
    }
    ExitCode::FAILURE
}

/// `Uuid.randomUuid()`.
pub fn random_uuid() -> Uuid {
    Uuid::random(|bytes| getrandom::fill(bytes).expect("every supported system provides random numbers"))
}

/// Formats a number like Java's `%.Nf`.
pub(crate) fn fixed(value: f64, digits: usize) -> String {
    match value {
        _ if value.is_nan() => "NaN".to_owned(),
        _ if value.is_infinite() => "Infinity".to_owned(),
        _ => format!("{value:.digits$}"),
    }
}

/// The exception for an invalid client configuration.
pub fn config(error: &anyhow::Error) -> JavaException {
    JavaException::new(KAFKA_EXCEPTION, format!("{error:#}"))
}

/// Compiles a topic filter: a regular expression that must match the whole name, in which a comma means `|`.
pub fn topic_filter(text: &str) -> Result<TopicPattern, JavaException> {
    let text = text.trim().replace(',', "|").replace(' ', "");
    let text = text.trim_matches(['"', '\'']);
    TopicPattern::new(text).map_err(|_| JavaException::new(RUNTIME, format!("{text} is an invalid regex.")))
}

/// Capitalizes a group type for printing, as in `Classic`.
pub fn group_type(kind: &str) -> String {
    let mut letters = kind.chars();
    letters.next().map(|first| first.to_ascii_uppercase()).into_iter().chain(letters).collect()
}

/// The output of `--validate-regex`.
pub fn validate_regex(text: &str) -> String {
    match milena_re2::Expression::new(text) {
        Ok(_) => format!("The regular expression `{text}` is valid.\n"),
        Err(error) => format!("The regular expression `{text}` is invalid: {error}.\n"),
    }
}

/// The time of `--to-datetime`, in ms since the epoch. Without a zone, it is in UTC.
pub fn datetime(text: &str) -> Result<i64, ParseError> {
    time::datetime(&format!("{text}Z")).or_else(|_| time::datetime(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_is_matched_as_a_whole() {
        let filter = topic_filter("\"a.*, b\"").ok().unwrap();
        assert_eq!(["abc", "b", "xa", "bc"].map(|name| filter.is_match(name)), [true, true, false, false]);
        assert_eq!(topic_filter("a(").unwrap_err().message, "a( is an invalid regex.");
    }

    #[test]
    fn a_regex_is_validated_as_a_subscription_is() {
        assert_eq!(validate_regex(r"[\w-.]"), "The regular expression `[\\w-.]` is valid.\n");
        assert_eq!(validate_regex("["), "The regular expression `[` is invalid: missing closing ].\n");
    }

    #[test]
    fn an_exception_has_the_brokers_message_or_the_error_codes_text() {
        let without_message = exception(&Error::from(ErrorCode::TOPIC_ALREADY_EXISTS));
        assert_eq!(
            without_message.text(),
            "org.apache.kafka.common.errors.TopicExistsException: Topic with this name already exists."
        );
        let with_message = milena_client::check(36, Some("Topic 't' already exists.")).unwrap_err();
        assert_eq!(exception(&with_message).message, "Topic 't' already exists.");
        let quoting = milena_client::check(69, Some("Group a\nb not found.")).unwrap_err();
        assert_eq!(exception(&quoting).message, r"Group a\nb not found.");
    }

    #[test]
    fn names_come_in_the_order_of_their_hashes() {
        // The order in which a Java HashMap prints them.
        let mut names = ["retention.ms", "cleanup.policy", "min.insync.replicas", "segment.ms"];
        hash_order(&mut names, |name| name);
        assert_eq!(names, ["cleanup.policy", "min.insync.replicas", "retention.ms", "segment.ms"]);
    }

    #[test]
    fn types_begin_with_a_capital() {
        assert_eq!(["classic", "", "x"].map(group_type), ["Classic", "", "X"]);
    }
}

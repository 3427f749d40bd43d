//! Rules for topic names, which brokers and controllers share.

use milena_protocol::ErrorCode;
use milena_types::min_isr;

use crate::api_error::ApiError;

/// Maximum topic name length, in UTF-16 units. It leaves space for the partition number in a directory name.
pub const MAX_NAME_LENGTH: usize = 249;
/// The topic of the schema registry, Milena's or Confluent's. It is not internal, because clients may write it.
pub const SCHEMAS_TOPIC: &str = "_schemas";

/// The configs with which Milena creates [`SCHEMAS_TOPIC`].
pub fn schemas_topic_configs(replicas: usize) -> impl Iterator<Item = (&'static str, &'static str)> {
    let configs = [
        ("cleanup.policy", "compact"),
        // An id that a power loss removes would be given to another schema.
        ("flush.messages", "1"),
        ("unclean.leader.election.enable", "false"),
    ];
    // A stored 1 would stay when the topic gets more replicas.
    configs.into_iter().chain((replicas >= min_isr::SAFE_REPLICAS).then_some((min_isr::KEY, "2")))
}

/// Checks the name of a topic.
///
/// # Errors
/// INVALID_TOPIC_EXCEPTION with Kafka's message.
pub fn validate_topic_name(name: &str) -> Result<(), ApiError> {
    let legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    let reason = match name {
        "" => "the empty string is not allowed".to_owned(),
        "." | ".." => format!("'{name}' is not allowed"),
        _ if name.encode_utf16().count() > MAX_NAME_LENGTH => {
            format!("the length of '{name}' is longer than the max allowed length {MAX_NAME_LENGTH}")
        }
        _ if !name.chars().all(legal) => {
            format!("'{name}' contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'")
        }
        _ => return Ok(()),
    };
    Err(ApiError::new(ErrorCode::INVALID_TOPIC_EXCEPTION, format!("Topic name is invalid: {reason}")))
}

/// The topic of the group coordinator.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";
/// The topic of the transaction coordinator.
pub const TRANSACTIONS_TOPIC: &str = "__transaction_state";

/// Whether a topic belongs to a coordinator.
#[inline]
pub fn is_internal(name: &str) -> bool {
    matches!(name, OFFSETS_TOPIC | TRANSACTIONS_TOPIC | "__share_group_state")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(name: &str) -> String {
        validate_topic_name(name).unwrap_err().to_string()
    }

    #[test]
    fn names_of_249_letters_digits_dots_underscores_and_dashes_are_legal() {
        for name in ["a", "_R", "-R", "A.b_c-9", "...", &"x".repeat(249)] {
            assert_eq!(validate_topic_name(name), Ok(()), "{name}");
        }
    }

    #[test]
    fn other_names_are_rejected_with_kafkas_message() {
        let invalid = "INVALID_TOPIC_EXCEPTION(17): Topic name is invalid: ";
        assert_eq!(message(""), format!("{invalid}the empty string is not allowed"));
        assert_eq!(message(".."), format!("{invalid}'..' is not allowed"));
        let long = "x".repeat(250);
        assert_eq!(
            message(&long),
            format!("{invalid}the length of '{long}' is longer than the max allowed length 249")
        );
        for name in ["a/b", "a,b", "토픽", "a b"] {
            let reason = "contains one or more characters other than ASCII alphanumerics, '.', '_' and '-'";
            assert_eq!(message(name), format!("{invalid}'{name}' {reason}"));
        }
    }
}

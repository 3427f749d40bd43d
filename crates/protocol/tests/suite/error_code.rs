//! Error codes.

use milena_protocol::ErrorCode;

#[test]
fn codes_have_kafkas_numbers_and_names() {
    assert_eq!(ErrorCode::NOT_LEADER_OR_FOLLOWER.0, 6);
    assert_eq!(ErrorCode(35), ErrorCode::UNSUPPORTED_VERSION);
    assert_eq!(ErrorCode::UNKNOWN_SERVER_ERROR.to_string(), "UNKNOWN_SERVER_ERROR(-1)");
    assert_eq!(ErrorCode(9999).to_string(), "UNKNOWN(9999)");
    assert!(ErrorCode::ALL.is_sorted() && ErrorCode::ALL.len() == 138);
}

#[test]
fn codes_have_the_texts_and_exceptions_of_java_clients() {
    let code = ErrorCode::TOPIC_ALREADY_EXISTS;
    assert_eq!((code.exception(), code.text()), ("TopicExistsException", "Topic with this name already exists."));
    assert_eq!(ErrorCode(9999).exception(), "UnknownServerException");
}

#[test]
fn only_transient_errors_are_retriable() {
    assert!(ErrorCode::NOT_LEADER_OR_FOLLOWER.is_retriable());
    assert!(!ErrorCode::MESSAGE_TOO_LARGE.is_retriable() && !ErrorCode::NONE.is_retriable());
}

//! Error reporting for commands: the operation, the cause, a suggested fix, and an exit code for the kind of failure.
//!
//! | code | meaning |
//! |---|---|
//! | 0 | success |
//! | 1 | request rejected, or any other failure |
//! | 2 | invalid command line |
//! | 3 | cluster unreachable, or timeout |
//! | 4 | the requested resource does not exist |

pub(crate) mod bootstrap;
pub mod names;
pub(crate) mod rights;

use std::io;

use milena_client::Error;
use milena_operations::cluster_state::UnknownNode;
use milena_operations::reset::PlanError;
use milena_protocol::ErrorCode;
use milena_schema::SchemaError;

use ErrorCode as E;

use crate::output::escape;
use crate::{advertised, invocation};

/// An invalid command line.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Usage(pub String);

/// A requested resource that does not exist.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NotFound(pub String);

/// Independent errors, printed one per line. An indented entry is advice on the error before it.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.join("; "))]
pub struct Multiple(pub Vec<String>);

/// An error about the command line, from a format string and its arguments.
#[macro_export]
macro_rules! usage {
    ($($text:tt)*) => { anyhow::Error::new($crate::failure::Usage(format!($($text)*))) };
}
pub use usage;

/// The error codes for a resource that does not exist.
const NOT_FOUND_CODES: [ErrorCode; 7] = [
    E::UNKNOWN_TOPIC_OR_PARTITION,
    E::GROUP_ID_NOT_FOUND,
    E::TRANSACTIONAL_ID_NOT_FOUND,
    E::RESOURCE_NOT_FOUND,
    E::BROKER_NOT_AVAILABLE,
    E::BROKER_ID_NOT_REGISTERED,
    E::CONTROLLER_ID_NOT_REGISTERED,
];

/// The error codes for a missing ACL.
pub const DENIAL_CODES: [ErrorCode; 4] = [
    E::TOPIC_AUTHORIZATION_FAILED,
    E::GROUP_AUTHORIZATION_FAILED,
    E::CLUSTER_AUTHORIZATION_FAILED,
    E::TRANSACTIONAL_ID_AUTHORIZATION_FAILED,
];

/// The exit code for an error of the client.
pub fn client_error_code(error: &Error) -> u8 {
    match error {
        Error::Config { .. } => 2,
        Error::Connect { .. } | Error::Disconnected { .. } | Error::Timeout { .. } => 3,
        Error::Broker { code, .. } if NOT_FOUND_CODES.contains(code) => 4,
        _ => 1,
    }
}

/// The exit code for an error of a command.
pub fn code(error: &anyhow::Error) -> u8 {
    if has::<Usage>(error) {
        return 2;
    }
    match error.downcast_ref() {
        Some(SchemaError::Config(_)) => return 2,
        Some(SchemaError::Unavailable(_)) => return 3,
        Some(SchemaError::NotFound(_)) => return 4,
        _ => {}
    }
    let is_missing = has::<NotFound>(error) || has::<UnknownNode>(error) || is_file_not_found(error);
    client_error(error).map_or(if is_missing { 4 } else { 1 }, client_error_code)
}

/// Whether a cause is of this type.
fn has<E: std::error::Error + Send + Sync + 'static>(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| cause.is::<E>())
}

/// Whether a cause is a file-not-found error.
fn is_file_not_found(error: &anyhow::Error) -> bool {
    let io_errors = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    io_errors.map(io::Error::kind).any(|kind| kind == io::ErrorKind::NotFound)
}

fn client_error(error: &anyhow::Error) -> Option<&Error> {
    error.chain().find_map(|cause| cause.downcast_ref())
}

/// A client error that a transparent wrapper hides from the chain of causes. Its exit code is 1.
fn wrapped_client_error(error: &anyhow::Error) -> Option<&Error> {
    match error.downcast_ref()? {
        PlanError::Client(error) => Some(error),
        PlanError::NeverCommitted(_) => None,
    }
}

/// Formats an error for the user: the causes on one line, and a suggested fix on the next.
pub fn text(error: &anyhow::Error) -> String {
    let line = |message: &String| format!("milena: {}\n", escape(message));
    let entry = |entry: &String| if entry.starts_with("  ") { format!("{}\n", escape(entry)) } else { line(entry) };
    let mut text = match error.downcast_ref() {
        Some(Multiple(messages)) => messages.iter().map(entry).collect(),
        None => line(&message(error)),
    };
    let advice = match client_error(error).or_else(|| wrapped_client_error(error)) {
        Some(cause) => client_advice(error, cause),
        None => Vec::from_iter(registry_advice(error).map(str::to_owned)),
    };
    for advice in advice {
        text += &format!("  {}\n", escape(&advice));
    }
    text
}

/// The lines of advice on `error`, which the client's error `cause` has caused.
fn client_advice(error: &anyhow::Error, cause: &Error) -> Vec<String> {
    if let Some(advice) = bootstrap::advice(cause) {
        return vec![advice];
    }
    let creates_topic = invocation::current().is_some_and(|it| it.command == "produce" && it.has("create"));
    let typo = names::advice(error, cause.root());
    let fix = match cause.root().code() {
        Some(code) if DENIAL_CODES.contains(&code) => rights::advice(error, code),
        // Only the controller can create the topic.
        Some(E::UNKNOWN_TOPIC_OR_PARTITION | E::LEADER_NOT_AVAILABLE) if creates_topic => advertised::diagnosis(),
        _ if is_unanswered(cause) && typo.is_none() => advertised::diagnosis(),
        _ => None,
    };
    typo.into_iter().chain(fix.or_else(|| advice(cause).map(str::to_owned))).collect()
}

/// A suggested fix for an error of a schema registry.
fn registry_advice(error: &anyhow::Error) -> Option<&'static str> {
    match error.downcast_ref()? {
        error if SchemaError::is_untrusted(error) => Some(
            "A registry has its own TLS settings: set schema.registry.ssl.truststore.location and .type. \
             basic.auth.credentials.source=SASL_INHERIT logs in as the Kafka user.",
        ),
        SchemaError::Rejected(reason) => reference_advice(reason),
        _ => None,
    }
}

/// A suggested fix, if a registry's message is about an undefined type, import or `$ref`.
pub fn reference_advice(message: &str) -> Option<&'static str> {
    milena_schema::names_missing_reference(message)
        .then_some("If another file defines it, register that first and pass --reference NAME=SUBJECT.")
}

/// Whether the error comes from a broker or a controller that never responded.
fn is_unanswered(error: &Error) -> bool {
    match error {
        Error::Partition { cause, .. }
        | Error::Transaction { cause, .. }
        | Error::Timeout { last: Some(cause), .. } => is_unanswered(cause),
        Error::Broker { code, .. } => [E::REQUEST_TIMED_OUT, E::NOT_CONTROLLER].contains(code),
        other => matches!(other, Error::Connect { .. } | Error::Timeout { .. }),
    }
}

/// A suggested fix for a client error.
fn advice(error: &Error) -> Option<&'static str> {
    let code = match error {
        _ if error.is_tls_failure() => {
            return Some(
                "Check that the listener has TLS, that ssl.truststore.location has its current CA, and that its \
                 certificate names this host and has not expired. It may also require ssl.keystore.location.",
            );
        }
        _ if error.needs_tls() => {
            return Some(
                "Pass --command-config a file with security.protocol=SSL or SASL_SSL, such as the admin.properties of \
                 `milena start --secure`. Or is this the HTTPS port of the console or the schema registry?",
            );
        }
        Error::Connect { .. } => {
            return Some("Is that broker running? `milena cluster health` shows those that are down.");
        }
        Error::Timeout { last: Some(last), .. } if last.code() == Some(E::COORDINATOR_NOT_AVAILABLE) => {
            return Some(
                "Check that offsets.topic.replication.factor and transaction.state.log.replication.factor do not \
                 exceed the number of brokers, and that `milena cluster health` shows no offline partition. Otherwise, \
                 increase --timeout.",
            );
        }
        Error::Timeout { last: Some(last), .. } if last.code() == Some(E::LEADER_NOT_AVAILABLE) => {
            E::LEADER_NOT_AVAILABLE
        }
        Error::Timeout { last: Some(last), .. } if last.code() == Some(E::KAFKA_STORAGE_ERROR) => {
            return Some("A broker's disk is full or has failed. `milena doctor` names it, and the remedy.");
        }
        Error::Timeout { last: Some(last), .. } if last.code() == Some(E::NOT_ENOUGH_REPLICAS) => {
            return Some("`milena topic describe` shows the replicas in sync, and whether the topic is read-only.");
        }
        Error::Timeout { last: Some(last), .. } if last.code() == Some(E::UNKNOWN_TOPIC_OR_PARTITION) => {
            E::UNKNOWN_TOPIC_OR_PARTITION
        }
        Error::Authentication { .. } => {
            return Some("Check security.protocol and the sasl.* settings in --command-config.");
        }
        Error::Timeout { .. } | Error::Disconnected { .. } => {
            return Some(
                "The broker may be starting, stopping or overloaded. Increase --timeout to wait longer. A listener \
                 with TLS or SASL needs security.protocol in --command-config.",
            );
        }
        Error::UnsupportedVersion { .. } => {
            return Some("This cluster does not support an API version that the command needs.");
        }
        Error::Broker { code, .. } => *code,
        Error::Partition { cause, .. } | Error::Transaction { cause, .. } => {
            cause.code().filter(|code| DENIAL_CODES.contains(code))?
        }
        _ => return None,
    };
    Some(match code {
        E::UNKNOWN_TOPIC_OR_PARTITION => "`milena topic list` shows the existing topics.",
        E::TOPIC_ALREADY_EXISTS => {
            "Pass --if-not-exists to ignore this error, or add partitions with `milena topic alter`."
        }
        E::BROKER_NOT_AVAILABLE | E::INVALID_REPLICATION_FACTOR => "`milena cluster` shows the available brokers.",
        E::LEADER_NOT_AVAILABLE => {
            "`milena cluster health` shows the offline partitions and the brokers that are down."
        }
        E::GROUP_ID_NOT_FOUND => "`milena group list` shows the existing groups.",
        E::NON_EMPTY_GROUP | E::GROUP_SUBSCRIBED_TO_TOPIC | E::UNKNOWN_MEMBER_ID => {
            "The group is in use: stop its members first. `milena group describe --members` shows them."
        }
        E::TRANSACTIONAL_ID_NOT_FOUND => "`milena txn list` shows the existing transactional ids.",
        E::SECURITY_DISABLED => "ACLs need authorizer.class.name in the settings of every node.",
        _ if DENIAL_CODES.contains(&code) => {
            "The nodes log the denied operation at INFO, and an administrator can see why with `milena acl explain`."
        }
        E::OFFSET_OUT_OF_RANGE => "`milena offsets` shows the start and end offsets of partitions.",
        E::INVALID_CONFIG => "`milena config describe TYPE NAME --all` shows the config names and their values.",
        _ => return None,
    })
}

/// The error and its causes on one line. A cause that the message already includes is not repeated.
pub fn message(error: &anyhow::Error) -> String {
    error.chain().map(ToString::to_string).fold(String::new(), |text, cause| match text.as_str() {
        "" => cause,
        before if cause.is_empty() || before.contains(&cause) => text,
        before => format!("{before}: {cause}"),
    })
}

#[cfg(test)]
mod tests {
    use anyhow::{Context, Error as Any};

    use super::*;

    #[test]
    fn a_cause_that_the_message_includes_is_not_repeated() {
        let full = || Any::msg("No space left on device");
        assert_eq!(
            message(&full().context("writing a: No space left on device")),
            "writing a: No space left on device"
        );
        assert_eq!(message(&full().context("writing a")), "writing a: No space left on device");
        let nested = Err::<(), _>(full()).context("writing a: No space left on device").context("starting");
        assert_eq!(message(&nested.unwrap_err()), "starting: writing a: No space left on device");
    }

    #[test]
    fn an_error_has_a_suggested_fix_and_an_exit_code() {
        let error = Any::from(Error::from(E::UNKNOWN_TOPIC_OR_PARTITION)).context("topic nope");
        let expected =
            "milena: topic nope: UNKNOWN_TOPIC_OR_PARTITION\n  `milena topic list` shows the existing topics.\n";
        assert_eq!(text(&error), expected);
        assert_eq!(code(&error), 4);
        assert_eq!(code(&Any::from(Error::from(E::INVALID_CONFIG))), 1);
        assert_eq!(code(&Any::msg("not a client error")), 1);
        let no_broker = text(&Any::from(Error::from(E::BROKER_NOT_AVAILABLE)).context("broker 9"));
        assert!(
            no_broker.ends_with("BROKER_NOT_AVAILABLE\n  `milena cluster` shows the available brokers.\n"),
            "{no_broker}"
        );
        let without_message = milena_client::check(E::UNKNOWN_TOPIC_OR_PARTITION.0, Some("")).unwrap_err();
        assert_eq!(without_message.to_string(), "UNKNOWN_TOPIC_OR_PARTITION");
        let missing = Err::<(), _>(io::Error::from(io::ErrorKind::NotFound)).context("reading f").unwrap_err();
        assert_eq!((code(&missing), code(&Any::from(io::Error::from(io::ErrorKind::PermissionDenied)))), (4, 1));
        let usage = usage!("`{}`: expected topic:partition", "orders").context("--from");
        assert_eq!((code(&usage), code(&Any::new(NotFound("partition 9".to_owned())))), (2, 4));
        assert_eq!(text(&Any::msg("plain")), "milena: plain\n");
    }

    #[test]
    fn each_error_takes_one_line() {
        assert_eq!(
            text(&Any::msg("a\nmilena: b").context("group \x1b[2J")),
            "milena: group \\u001b[2J: a\\nmilena: b\n"
        );
        let multiple = Multiple(vec!["a\n".to_owned(), "  Fix a.".to_owned(), "b".to_owned()]);
        assert_eq!(text(&multiple.into()), "milena: a\\n\n  Fix a.\nmilena: b\n");
    }

    #[test]
    fn a_tls_failure_is_not_reported_as_a_rejected_login() {
        let cause = milena_client::AuthenticationCause::Tls;
        let failure =
            Error::Authentication { address: "a:1".into(), cause, reason: "TLS handshake failed: expired".into() };
        for error in [failure.clone(), Error::Transaction { fatal: true, cause: failure.into() }] {
            let text = text(&error.into());
            assert!(
                text.contains("ssl.truststore") && !text.contains("sasl") && !text.contains("authenticate"),
                "{text}"
            );
        }
    }

    #[test]
    fn a_timeout_on_a_full_disk_points_to_the_disk() {
        let last = Some(Error::from(E::KAFKA_STORAGE_ERROR).into());
        let timeout = Error::Timeout { what: "a delivery".to_owned(), after: std::time::Duration::ZERO, last };
        assert!(advice(&timeout).unwrap().contains("disk is full"));
    }
}

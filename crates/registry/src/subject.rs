//! Subjects and contexts. A qualified subject is `S` in the default context, and `:.c:S` in the context `.c`. A scope
//! of settings is a subject, or a whole context if the name is empty.

use crate::error::{Code, Result};

pub(crate) const DEFAULT_CONTEXT: &str = ".";
/// The scope whose settings all contexts inherit.
pub(crate) const ALL_CONTEXTS: &str = ":.__GLOBAL:";
/// Matches any context in `subjectPrefix`.
pub(crate) const WILDCARD: &str = ":*:";
const MAX_SUBJECT_BYTES: usize = 4096;

fn split_qualified(subject: &str) -> Option<(&str, &str)> {
    subject.strip_prefix(':').filter(|rest| rest.starts_with('.'))?.split_once(':')
}

/// The context of a subject, such as `.` or `.c`, and its name there.
pub fn split_subject(subject: &str) -> (&str, &str) {
    split_qualified(subject).unwrap_or((DEFAULT_CONTEXT, subject))
}

pub(crate) fn context_of(subject: &str) -> &str {
    split_subject(subject).0
}

pub(crate) fn is_context(scope: &str) -> bool {
    split_subject(scope).1.is_empty()
}

/// The qualified form of `subject`, which is in `context` unless it names its own.
pub(crate) fn qualify(context: &str, subject: &str) -> String {
    if context == DEFAULT_CONTEXT || split_qualified(subject).is_some() {
        subject.trim_start_matches(":.:").to_owned()
    } else {
        format!(":{context}:{subject}")
    }
}

/// Checks a scope that is about to get settings.
pub(crate) fn validate_scope(scope: &str) -> Result<()> {
    if scope.len() > MAX_SUBJECT_BYTES {
        return Err(Code::InvalidSubject.error(format!("A subject has at most {MAX_SUBJECT_BYTES} bytes.")));
    }
    let name = split_subject(scope).1;
    let is_reserved = matches!(name, "__GLOBAL" | "__EMPTY")
        || name.starts_with(WILDCARD)
        || (scope.starts_with(ALL_CONTEXTS) && !name.is_empty());
    if is_reserved {
        invalid(scope, "the name is reserved")
    } else if scope.contains(char::is_control) {
        invalid(scope, "it has a control character")
    } else {
        Ok(())
    }
}

/// Checks a subject that is about to get a version.
pub(crate) fn validate_subject(subject: &str) -> Result<()> {
    if is_context(subject) { invalid(subject, "the name is empty") } else { validate_scope(subject) }
}

fn invalid(subject: &str, cause: &str) -> Result<()> {
    Err(Code::InvalidSubject.error(format!("The subject '{}' is not valid: {cause}.", subject.escape_debug())))
}

//! Clients' regular expressions: topic subscriptions and the ListTransactions filter. Kafka compiles them with RE2/J 1.8.
//!
//! Rust's libraries have another syntax, limit nesting, and copy a Unicode class for each repetition, so that
//! `\pL{1,249}` exceeds any size limit that bounds the matching time. Here a class is one state, however large it is.

mod class;
mod parse;
mod program;
#[cfg(test)]
mod tests;

use program::{MAX_SIZE, Program};

/// Why an expression is rejected. The messages of syntax errors are those that Kafka's clients and tools show.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs)] // The messages describe the variants.
pub enum Error {
    #[error("invalid character class range")]
    ClassRange,
    #[error("invalid escape sequence")]
    Escape,
    #[error("invalid named capture")]
    GroupName,
    #[error("duplicate capture group name")]
    DuplicateGroupName,
    #[error("invalid or unsupported Perl syntax")]
    Flags,
    #[error("invalid nested repetition operator")]
    NestedRepetition,
    #[error("invalid repeat count")]
    RepetitionCount,
    #[error("missing argument to repetition operator")]
    NothingToRepeat,
    #[error("missing closing ]")]
    UnclosedClass,
    #[error("missing closing )")]
    UnclosedGroup,
    #[error("unexpected )")]
    UnopenedGroup,
    #[error("trailing backslash at end of expression")]
    TrailingBackslash,
    #[error("it compiles to more than {MAX_SIZE} states; use fewer alternatives or lower repeat counts")]
    TooLarge,
}

/// A compiled expression that matches entire names.
#[derive(Debug)]
pub struct Expression(Program);

impl Expression {
    /// Compiles an expression, in time and memory that are linear in its length.
    ///
    /// # Errors
    /// The expression is invalid or too large.
    pub fn new(expression: &str) -> Result<Self, Error> {
        parse::parse(expression).map(Self)
    }

    /// Whether the expression matches all of `name`.
    pub fn matches(&self, name: &str) -> bool {
        self.0.matches(name)
    }

    /// Upper bound on the steps of matching a name.
    pub fn steps(&self, name: &str) -> usize {
        self.0.steps_per_character() * (name.len() + 1)
    }
}

/// Escapes each hyphen that follows a class such as `\w`. Java takes it for a hyphen in `[\w-.]`, and Rust's libraries,
/// with which the commands match topics, for an invalid range.
pub fn escape_hyphens(expression: &str) -> String {
    let mut escaped = String::with_capacity(expression.len());
    let mut characters = expression.chars().peekable();
    while let Some(character) = characters.next() {
        escaped.push(character);
        if character == '\\'
            && let Some(name) = characters.next()
        {
            escaped.push(name);
            if "dDsSwW".contains(name) && characters.peek() == Some(&'-') {
                escaped.push('\\');
            }
        }
    }
    escaped
}

//! A regular expression for the whole names of topics, which the client matches itself.

use std::fmt;
use std::sync::Arc;

use milena_pattern::Pattern;
use regex_lite::Regex;

use crate::error::Error;

/// For Milena's own crates: a pattern in Rust's syntax, or else in Java's.
#[doc(hidden)]
#[derive(Clone)]
pub struct TopicPattern {
    text: Arc<str>,
    syntax: Syntax,
}

#[derive(Clone)]
enum Syntax {
    Rust(Regex),
    /// For what only Kafka's consumer accepts, such as `[\w-.]`, `\Q…\E` and look-around.
    Java(Arc<Pattern>),
}

impl TopicPattern {
    /// Compiles a pattern.
    ///
    /// # Errors
    /// [`Error::Config`] if it is valid in neither syntax.
    pub fn new(text: &str) -> Result<Self, Error> {
        // The text is compiled alone first, because the group around it would make `a)|(b` valid.
        let syntax = match Regex::new(text).and_then(|_| Regex::new(&format!("^(?:{text})$"))) {
            Ok(regex) => Syntax::Rust(regex),
            Err(error) => {
                let reason = format!("`{text}` is not a valid regular expression: {error}");
                let java = Pattern::new(text).map_err(|_| Error::config("subscription", reason))?;
                Syntax::Java(Arc::new(java))
            }
        };
        Ok(Self { text: text.into(), syntax })
    }

    /// The pattern as it was given.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Whether the pattern matches all of `topic`.
    pub fn is_match(&self, topic: &str) -> bool {
        match &self.syntax {
            Syntax::Rust(regex) => regex.is_match(topic),
            Syntax::Java(pattern) => pattern.matches(topic).unwrap_or_else(|error| {
                tracing::warn!(topic, pattern = self.as_str(), %error, "the pattern cannot be matched; skipping the topic");
                false
            }),
        }
    }
}

impl fmt::Debug for TopicPattern {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.text.fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_of_either_syntax_match_whole_names() {
        for (pattern, matching, other) in [
            (r"a|b", "b", "ab"),
            (r"(?P<name>t)[[:digit:]]", "t1", "t:"),
            (r"orders\.[\w-.]+", "orders.eu-1.a", "orders."),
            (r"\Qa.b\E.*", "a.b1", "axb1"),
            (r"\pL+", "abc", "a1"),
            (r"(?!internal).*", "orders", "internal-1"),
        ] {
            let compiled = TopicPattern::new(pattern).unwrap();
            assert!(compiled.is_match(matching) && !compiled.is_match(other), "{pattern}");
        }
    }

    #[test]
    fn a_pattern_that_is_valid_in_neither_syntax_is_named() {
        for pattern in ["a(", "p)|(zzz"] {
            let error = TopicPattern::new(pattern).unwrap_err().to_string();
            assert!(error.contains(&format!("`{pattern}` is not a valid regular expression")), "{error}");
        }
    }
}

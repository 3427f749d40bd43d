//! Client-supplied regular expressions: topic subscriptions and the ListTransactions filter.

use regex_lite::{Error, Regex, RegexBuilder};

/// Size limit of a compiled expression, bytes. Search time grows with the number of states times the name's length, and
/// a short pattern can expand to very many states.
const MAX_BYTES: usize = 64 << 10;
/// The size that a smaller expression counts as, bytes.
const MIN_BYTES: usize = 1 << 10;
/// Size of a state of a compiled expression, bytes.
const STATE_BYTES: usize = 32;

/// Returns a predicate that tests whether `expression` matches an entire name.
///
/// # Errors
/// The compiler's message, if the expression is invalid or too large.
pub fn whole_match(expression: &str) -> Result<impl Fn(&str) -> bool + use<>, String> {
    let compiled = Expression::new(expression).map_err(|error| error.to_string())?;
    Ok(move |name: &str| compiled.matches(name))
}

/// A compiled expression that matches entire names.
#[derive(Debug)]
pub(crate) struct Expression {
    regex: Regex,
    /// Upper bound on the compiled size, bytes.
    size: usize,
}

impl Expression {
    pub(crate) fn new(expression: &str) -> Result<Self, Error> {
        // Compile it alone first, to reject patterns such as `a)(b` that are valid only inside the wrapping group.
        compile(expression, MAX_BYTES)?;

        // The library does not report the size, so find the lowest limit that it accepts.
        let whole = format!(r"\A(?:{expression})\z");
        let mut size = MIN_BYTES;
        loop {
            match compile(&whole, size) {
                Err(_) if size < MAX_BYTES => size *= 2,
                compiled => return compiled.map(|regex| Self { regex, size }),
            }
        }
    }

    pub(crate) fn matches(&self, name: &str) -> bool {
        self.regex.is_match(name)
    }

    /// Frees the memory that matching has used. With many capture groups it far exceeds the size limit.
    pub(crate) fn without_cache(self) -> Self {
        // A clone shares the compiled states, but not the cache.
        Self { regex: self.regex.clone(), size: self.size }
    }

    /// Upper bound on the steps of matching a name. In the worst case each state takes a step for each character.
    pub(crate) fn steps(&self, name: &str) -> usize {
        (self.size / STATE_BYTES) * (name.len() + 1)
    }
}

fn compile(expression: &str, max_bytes: usize) -> Result<Regex, Error> {
    RegexBuilder::new(expression).size_limit(max_bytes).build()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_regex_matches_whole_names() {
        let matches = |expression, name| whole_match(expression).unwrap()(name);
        assert!(matches("tx-.*", "tx-1") && matches("a|tx-1", "tx-1"));
        assert!(!matches("tx", "tx-1") && !matches("x-1", "tx-1"));
        for wrong in ["(", "a)(b", "["] {
            assert!(whole_match(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_regex_over_the_size_limit_is_rejected() {
        for large in ["(?:.?){1000}{80}", "(?:a?){10000}", r"\w{20000}"] {
            assert!(whole_match(large).is_err(), "{large}");
        }
        let names: Vec<String> = (10..60).map(|number| format!("some.topic.name-{number}")).collect();
        assert!(whole_match(&names.join("|")).unwrap()("some.topic.name-59"));
    }
}

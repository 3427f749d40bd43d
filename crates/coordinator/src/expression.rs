//! Client-supplied regular expressions: topic subscriptions and the ListTransactions filter.

use regex_lite::{Error, Regex, RegexBuilder};

/// Size limit of a compiled expression, bytes. Search time grows with the number of states times the name's length, and
/// a short pattern can expand to very many states.
const MAX_BYTES: usize = 64 << 10;

/// Returns a predicate that tests whether `expression` matches an entire name.
///
/// # Errors
/// The compiler's message, if the expression is invalid or too large.
pub fn whole_match(expression: &str) -> Result<impl Fn(&str) -> bool + use<>, String> {
    // Compile it alone first, to reject patterns such as `a)(b` that are valid only inside the wrapping group.
    let compiled = compile(expression).and_then(|_| compile(&format!(r"\A(?:{expression})\z")));
    compiled.map(|regex| move |name: &str| regex.is_match(name)).map_err(|error| error.to_string())
}

fn compile(expression: &str) -> Result<Regex, Error> {
    RegexBuilder::new(expression).size_limit(MAX_BYTES).build()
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

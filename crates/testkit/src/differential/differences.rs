//! The table of known differences from Apache Kafka, with reasons. A test checks that `docs/reference/differences.md`
//! documents every difference.

use serde_json::Value;

/// A known difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Difference {
    /// The id of a case or request. A trailing `*` is a wildcard.
    pub(super) id: &'static str,
    /// Text that Milena's outcome, as compact JSON, must contain.
    pub(super) expected_text: &'static str,
    /// Why the difference is kept.
    pub(super) reason: &'static str,
}

impl Difference {
    /// Whether this is the outcome that the table lists for Milena.
    pub(super) fn allows(&self, outcome: &Value) -> bool {
        outcome.to_string().contains(self.expected_text)
    }
}

const TABLE: &str = include_str!("../../data/differences.tsv");

fn rows<const COLUMNS: usize>(table: &str) -> impl Iterator<Item = [&str; COLUMNS]> {
    let rows = table.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    rows.map(|line| line.split('\t').collect::<Vec<_>>().try_into().expect("a row has all columns of its table"))
}

fn all() -> impl Iterator<Item = Difference> {
    rows(TABLE).map(|[id, expected_text, reason]| Difference { id, expected_text, reason })
}

/// Looks up the known difference for a case.
pub(super) fn of(id: &str) -> Option<Difference> {
    all().find(|d| matches(d.id, id))
}

/// A recorded response of Kafka, with the defaults that Milena has changed.
pub(super) fn with_our_defaults(response: &str) -> String {
    ["flush.messages", "log.flush.interval.messages"].iter().fold(response.to_owned(), |response, name| {
        let entry = |value: i64| format!(r#""name":"{name}","value":"{value}""#);
        response.replace(&entry(i64::MAX), &entry(1))
    })
}

fn matches(pattern: &str, id: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == id, |start| id.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_known_difference_is_documented() {
        let documentation =
            std::fs::read_to_string(crate::cache::repository().join("docs/reference/differences.md")).unwrap();
        for difference in all() {
            assert!(
                documentation.contains(difference.reason),
                "docs/reference/differences.md lacks: {}",
                difference.reason
            );
        }
    }

    #[test]
    fn a_trailing_star_matches_any_suffix() {
        assert!(matches("prod.*", "prod.ok") && matches("prod.ok", "prod.ok") && !matches("prod.ok", "prod.okay"));
    }
}

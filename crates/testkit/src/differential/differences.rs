//! Where Milena is known to differ from Apache Kafka, and why. The table is data; `docs/differences.md` tells the same
//! to readers, and a test keeps the two together. Beside it stands the list of recorded cases that are not run.

use serde_json::Value;

/// A known difference.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Difference {
    /// The id of a case or request; a trailing `*` stands for anything.
    pub(super) id: &'static str,
    /// What Milena's outcome contains, as compact JSON.
    pub(super) promised: &'static str,
    /// Why it is kept.
    pub(super) reason: &'static str,
}

impl Difference {
    /// Whether this is the outcome that Milena is said to have.
    pub(super) fn allows(&self, outcome: &Value) -> bool {
        outcome.to_string().contains(self.promised)
    }
}

const TABLE: &str = include_str!("../../data/differences.tsv");
const NOT_RUN: &str = include_str!("../../data/not-run.tsv");

fn rows<const COLUMNS: usize>(table: &str) -> impl Iterator<Item = [&str; COLUMNS]> {
    let rows = table.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    rows.map(|line| line.split('\t').collect::<Vec<_>>().try_into().expect("a row has all columns of its table"))
}

fn all() -> impl Iterator<Item = Difference> {
    rows(TABLE).map(|[id, promised, reason]| Difference { id, promised, reason })
}

/// How a case is known to differ.
pub(super) fn of(id: &str) -> Option<Difference> {
    all().find(|d| matches(d.id, id))
}

/// The reason why a case may have no code here, or need an API that is not served.
pub(super) fn not_run(id: &str) -> Option<&'static str> {
    rows(NOT_RUN).find_map(|[pattern, reason]| matches(pattern, id).then_some(reason))
}

fn matches(pattern: &str, id: &str) -> bool {
    pattern.strip_suffix('*').map_or(pattern == id, |start| id.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_known_difference_is_told_to_readers() {
        let told = std::fs::read_to_string(crate::cache::repository().join("docs/differences.md")).unwrap();
        for difference in all() {
            assert!(told.contains(difference.reason), "docs/differences.md does not say: {}", difference.reason);
        }
    }

    #[test]
    fn a_star_stands_for_anything() {
        assert!(matches("prod.*", "prod.ok") && matches("prod.ok", "prod.ok") && !matches("prod.ok", "prod.okay"));
    }
}

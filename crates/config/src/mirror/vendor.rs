//! Config values that another vendor's broker has and Kafka rejects. No replacement deletes a record that the source keeps.

use std::fmt;

use crate::validator::Validator;
use crate::value::parse_list;
use crate::{Overrides, definition};

/// The `delete.retention.ms` that keeps tombstones for good. Kafka adds it to the current time, which must not overflow.
const KEEP_TOMBSTONES_MS: i64 = i64::MAX / 2;
const MIN_LAG: &str = "min.compaction.lag.ms";
const MAX_LAG: &str = "max.compaction.lag.ms";

/// A value of the source that a copy cannot have.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Adjustment {
    /// The config's name.
    pub key: String,
    /// The source's value.
    pub original: String,
    /// The copy's value. `None` if the config is left out.
    pub replacement: Option<String>,
}

impl fmt::Display for Adjustment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the source's {}={} is not valid in Kafka, and ", self.key, self.original)?;
        match self.replacement.as_deref() {
            None => f.write_str("is left out"),
            Some("") => f.write_str("becomes empty"),
            Some(value) => write!(f, "becomes {value}"),
        }
    }
}

/// Replaces or removes the invalid values of topic configs.
pub(super) fn adjust(values: &mut Overrides) -> Vec<Adjustment> {
    let mut adjustments = Vec::new();
    for (key, original) in std::mem::take(values) {
        let Some(definition) = definition::topic().get(&key) else { continue };
        if definition.parse(&original).is_ok() {
            values.insert(key, original);
            continue;
        }

        let replacement = translate(&key, &definition.validator, &original);
        if let Some(value) = &replacement {
            values.insert(key.clone(), value.clone());
        }
        adjustments.push(Adjustment { key, original, replacement });
    }

    // The minimum wins, because it protects records.
    let lag = |key: &str| values.get(key)?.trim().parse::<i64>().ok();
    if let Some((min, max)) = lag(MIN_LAG).zip(lag(MAX_LAG)).filter(|(min, max)| min > max) {
        values.insert(MAX_LAG.to_owned(), min.to_string());
        let replacement = Some(min.to_string());
        adjustments.push(Adjustment { key: MAX_LAG.to_owned(), original: max.to_string(), replacement });
    }
    adjustments
}

/// Kafka's spelling of an invalid value. Vendors write "no limit" as a negative number, or as one beyond Kafka's type.
fn translate(key: &str, validator: &Validator, text: &str) -> Option<String> {
    let text = text.trim();
    let number = text.parse::<i128>().ok();
    let is_unlimited = number.is_some_and(|number| number != 0);

    match (key, validator) {
        // These are never left out, because the target's default could delete records.
        ("retention.ms" | "retention.bytes", _) => Some("-1".to_owned()),
        ("delete.retention.ms", _) => Some(KEEP_TOMBSTONES_MS.to_string()),
        (_, Validator::List { of: known, .. }) => {
            let entries = parse_list(text);
            let policies = known.iter().copied().filter(|name| entries.iter().any(|it| it.eq_ignore_ascii_case(name)));
            Some(Vec::from_iter(policies).join(","))
        }

        ("compression.type", _) if text.eq_ignore_ascii_case("none") => Some("uncompressed".to_owned()),
        (_, Validator::OneOf(known)) => {
            known.iter().find(|name| name.eq_ignore_ascii_case(text)).map(|name| (*name).to_owned())
        }

        (MIN_LAG, _) if number.is_some_and(i128::is_negative) => Some("0".to_owned()),
        ("max.message.bytes", _) => is_unlimited.then(|| i32::MAX.to_string()),
        _ => is_unlimited.then(|| i64::MAX.to_string()),
    }
}
